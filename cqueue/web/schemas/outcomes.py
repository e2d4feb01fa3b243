"""Responses of actions on jobs by id: the outcome for each job, and the next jobs. `settle` has the requests."""

from __future__ import annotations

import msgspec
from msgspec import Struct

from cqueue.client import models
from cqueue.core.jobs import Job
from cqueue.core.results import Outcome, Refusal, Settled
from cqueue.web.schemas.job import JobAnswer, answers_of


class ResultAnswer(models.Outcome, frozen=True, gc=False, omit_defaults=True):
    """The outcome for one job: `status` on success, else the error `code`."""


class ResultsAnswer(Struct):
    """The outcome for each job, in the order of the request."""

    results: list[ResultAnswer]


decode = msgspec.msgpack.Decoder(Refusal | Settled).decode
_encode = msgspec.json.Encoder().encode


def results_json(ids: list[int], settled: Settled) -> bytes:
    """The response for many jobs. `settled` has the outcomes in the order of `ids`."""
    return _encode(ResultsAnswer(list(map(result_answer, ids, settled.outcomes))))


def result_json(job_id: int, outcome: Outcome) -> bytes:
    """The outcome for a single job."""
    return _encode(result_answer(job_id, outcome))


def result_answer(job_id: int, outcome: Outcome) -> ResultAnswer:
    """Convert the outcome for one job."""
    if isinstance(outcome, Refusal):
        return ResultAnswer(job_id, None, outcome.code)
    return ResultAnswer(job_id, outcome.status, None, outcome.cancel_requested, outcome.dependents, outcome.enqueued)


NextAnswer = JobAnswer | list[JobAnswer] | None
"""The next job, or null; with `count` a list."""


class JobAndNextAnswer(Struct):
    """The settled job, and the next one; with `count` a list."""

    job: JobAnswer
    next: NextAnswer


class ResultAndNextAnswer(Struct):
    """The same for a settled job that is no longer kept."""

    job: ResultAnswer
    next: NextAnswer


class ResultsAndNextAnswer(Struct):
    """The outcome for each job, in the order of the request, and the next job; with `count` a list."""

    results: list[ResultAnswer]
    next: NextAnswer


def one_json(ids: list[int], settled: Settled, jobs: list[Job], *, many: bool) -> bytes:
    """The response for one settled job. many: `next` is a list."""
    if settled.job is None:
        result = result_answer(ids[0], settled.outcomes[0])
        return _encode(ResultAndNextAnswer(result, _next(answers_of(jobs), many=many)))
    job, *others = answers_of([settled.job, *jobs])
    return _encode(JobAndNextAnswer(job, _next(others, many=many)))


def many_json(ids: list[int], settled: Settled, jobs: list[Job], *, many: bool) -> bytes:
    """The response for many settled jobs; see `one_json`."""
    results = list(map(result_answer, ids, settled.outcomes))
    return _encode(ResultsAndNextAnswer(results, _next(answers_of(jobs), many=many)))


def _next(answers: list[JobAnswer], *, many: bool) -> NextAnswer:
    return answers if many else answers[0] if answers else None
