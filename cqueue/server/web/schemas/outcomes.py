"""Responses to actions on jobs by id, such as conclude or fail. `settle` has the requests.

A response has the outcome for each job. If the request had the field `next`, it also has newly dequeued jobs.
"""

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cqueue.client import models
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.results import Outcome, Previewed, Refusal, Settled
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.job import JobAnswer, answers_of


class ResultAnswer(models.Outcome, frozen=True, gc=False, omit_defaults=True):
    """The outcome for one job: `status` on success, else the error `code`."""


class ResultsAnswer(Struct, omit_defaults=True):
    """The outcome for each job, in the order of the request.

    cancelled_descendants: in a dry run, how many children and grandchildren would be cancelled.
    cancelled_dependents: in a dry run, how many other jobs would be cancelled because they depend on these jobs.
    started_cleanups: in a dry run, how many clean-ups would be added.
    """

    results: list[ResultAnswer]
    cancelled_descendants: fields.Count = 0
    cancelled_dependents: fields.Count = 0
    started_cleanups: fields.Count = 0


decode = msgspec.msgpack.Decoder(Refusal | Settled).decode
decode_previewed = msgspec.msgpack.Decoder(Refusal | Previewed).decode
_encode = msgspec.json.Encoder().encode
NO_RESULTS = _encode(ResultsAnswer([]))


def results_json(ids: list[int], settled: Settled) -> bytes:
    """The response for many jobs. `settled` has the outcomes in the order of `ids`."""
    return _encode(ResultsAnswer(list(map(result_answer, ids, settled.outcomes, strict=False))))


def preview_json(ids: list[int], previewed: Previewed) -> bytes:
    """The response for a dry run with ids."""
    results, repeated = map(result_answer, ids, previewed.outcomes, strict=False), previewed.repeated_steps
    with_steps = [replace(each, repeated_steps=repeated.get(each.id, ())) for each in results]
    descendants = set(previewed.descendants).difference(ids)
    dependents = set(previewed.dependents).difference(ids, descendants)
    return _encode(ResultsAnswer(with_steps, len(descendants), len(dependents), len(previewed.with_cleanups)))


def result_json(job_id: int, outcome: Outcome) -> bytes:
    """The outcome for a single job."""
    return _encode(result_answer(job_id, outcome))


def result_answer(job_id: int, outcome: Outcome) -> ResultAnswer:
    """Convert the outcome for one job."""
    if isinstance(outcome, Refusal):
        return ResultAnswer(job_id, None, outcome.code)
    # Hot path: with keywords, this takes 1.35 times as long.
    return ResultAnswer(
        job_id,
        outcome.status,
        None,
        outcome.cancel_requested,
        outcome.dependents,
        outcome.enqueued,
        outcome.skipped,
        outcome.repeated,
        outcome.given_up_by or None,
        outcome.kept_answers,
    )


NextAnswer = JobAnswer | list[JobAnswer] | None
"""The jobs dequeued for a request's field `next`: one job or null, or a list if `next` had a `count`."""


class JobAndNextAnswer(Struct):
    """The concluded, failed or released job, and the next job to work on (a list if `next` had a `count`)."""

    job: JobAnswer
    next: NextAnswer


class ResultAndNextAnswer(Struct):
    """The outcome for a job that is no longer stored, and the next job to work on (a list if `next` had a `count`)."""

    job: ResultAnswer
    next: NextAnswer


class ResultsAndNextAnswer(Struct):
    """The outcome for each job, in request order, and the next job to work on (a list if `next` had a `count`)."""

    results: list[ResultAnswer]
    next: NextAnswer


def one_json(ids: list[int], settled: Settled, jobs: list[Job], *, many: bool) -> bytes:
    """Encode the result of an action on one job, with the dequeued `jobs` as `next`: a list if `many` is true."""
    if settled.job is None:
        result = result_answer(ids[0], settled.outcomes[0])
        return _encode(ResultAndNextAnswer(result, _next(answers_of(jobs), many=many)))
    job, *others = answers_of([settled.job, *jobs])
    return _encode(JobAndNextAnswer(job, _next(others, many=many)))


def many_json(ids: list[int], settled: Settled, jobs: list[Job], *, many: bool) -> bytes:
    """Encode the outcomes of an action on many jobs, with the dequeued `jobs` as `next`: a list if `many` is true."""
    results = list(map(result_answer, ids, settled.outcomes, strict=False))
    return _encode(ResultsAndNextAnswer(results, _next(answers_of(jobs), many=many)))


def _next(answers: list[JobAnswer], *, many: bool) -> NextAnswer:
    return answers if many else answers[0] if answers else None
