"""Encodes the JSON responses about jobs: single jobs, lists, counts, and a job's history, log and graph."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw, Struct
from msgspec.structs import astuple

from cqueue.client import job_fields, models
from cqueue.server.core.lifecycle.repairs import excused_names
from cqueue.server.core.memory.job_memory import errors_of
from cqueue.server.core.state.failing import (
    failed_step,
    failed_steps,
    is_failing,
    running_steps,
    total_run_ms,
    tries_of,
)
from cqueue.server.core.types.constants import UNATTENDED_MS
from cqueue.server.core.types.fast_fields import fast_fields
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CONCLUDED,
    DEAD,
    FINISHED,
    IN_PROGRESS,
    SCHEDULED,
    Details,
    GroupKeys,
    Job,
    JobLog,
    OpenStep,
)
from cqueue.server.core.types.results import (
    Done,
    Explanation,
    FailingChild,
    Found,
    Graph,
    History,
    Left,
    Node,
    Page,
    Refusal,
    Stats,
    Tally,
)
from cqueue.server.web.schemas.fields import (
    answer_of,
    now_ms,
    shown_attributes,
    shown_seconds,
    shown_time,
    time_if,
    time_text,
)
from cqueue.server.web.schemas.queues import totals_of
from cqueue.text.error_lines import last_line


@fast_fields
class JobAnswer(job_fields.Job, frozen=False, gc=False, omit_defaults=True):  # type: ignore[misc] # is filled step by step
    """A job. Fields that do not apply are omitted. In lists without payloads, `last_error` replaces `errors`."""

    tags: Any = UNSET  # the default of the client would be a new dictionary for each job
    attributes: Any = UNSET


ProgressAnswer = answer_of(job_fields.Progress)
ErrorAnswer = answer_of(job_fields.FailedAttempt, "ErrorAnswer")
StepAnswer = answer_of(job_fields.Step)
StepErrorAnswer = answer_of(job_fields.StepError)
OpenStepAnswer = answer_of(job_fields.OpenStep)
WaitAnswer = answer_of(job_fields.Wait)
ParkingAnswer = answer_of(job_fields.Parking)
TriesAnswer = answer_of(job_fields.Tries)
PageAnswer = answer_of(models.Page)
ChangeAnswer = answer_of(models.Change)
LineAnswer = answer_of(models.LogLine, "LineAnswer")
LogAnswer = answer_of(models.JobLog, "LogAnswer")
ExplanationAnswer = answer_of(models.Explanation)
FailingChildAnswer = answer_of(models.FailingChild)
LocationAnswer = answer_of(models.Location)
TallyAnswer = answer_of(models.Tally)
NodeAnswer = answer_of(models.Node)
GraphAnswer = answer_of(models.Graph)
LeftAnswer = answer_of(models.Left)
StatsAnswer = answer_of(models.Stats)


class JobHistoryAnswer(models.History, frozen=True, omit_defaults=True):
    """The changes of a job, oldest first. forgotten: how many earlier changes are no longer kept."""


class JobsAnswer(Struct):
    """The jobs delivered."""

    jobs: list[JobAnswer]


class CountAnswer(Struct):
    """How many jobs match. If `next` is not null, the count is partial: send `next` as `cursor` to count the rest."""

    matched: int
    next: str | None


decode_found = msgspec.msgpack.Decoder(Refusal | Found).decode
decode_page = msgspec.msgpack.Decoder(Refusal | Page).decode
decode_history = msgspec.msgpack.Decoder(Refusal | History).decode
decode_explanation = msgspec.msgpack.Decoder(Refusal | Explanation).decode
decode_graph = msgspec.msgpack.Decoder(Refusal | Graph).decode
decode_left = msgspec.msgpack.Decoder(Refusal | Left).decode
decode_stats = msgspec.msgpack.Decoder(Refusal | Stats).decode
_encode: Final = msgspec.json.Encoder().encode

_READY: Final = (("next",), ("behind",))
"""The `reasons` in the explanation of a job that is ready and only waits for a consumer to take it."""


def answers_of(jobs: list[Job]) -> list[JobAnswer]:
    """Convert jobs for a response."""
    answers: list[JobAnswer] = []
    created_ms = due_ms = -1
    created_at: Any = ""
    due_at: Any = ""
    for job in jobs:
        status = job.status
        # Most jobs of a batch share their creation time and the end of their lease.
        if job.created_ms != created_ms:
            created_ms = job.created_ms
            created_at = time_text(created_ms)
        lease_token = lease_expires_at = consumer = None
        if status == IN_PROGRESS:
            if job.due_ms != due_ms:
                due_ms = job.due_ms
                due_at = time_text(due_ms)
            lease_token, lease_expires_at, consumer = job.lease_token, due_at, job.consumer
        # Hot path: this is the most expensive line for a batch of jobs. With keywords it takes 1.2 times as long, and
        # setting a field later takes twice as long.
        answer = JobAnswer(
            job.id,
            job.type,
            status,
            job.queue,
            job.priority,
            Raw(job.payload),
            created_at,
            job.attempt,
            job.max_attempts or job.attempts_allowed,
            lease_token,
            lease_expires_at,
            consumer,
        )
        # Hot path: with named conditions, each job takes 20 to 30 more bytecodes.
        if (
            status in FINISHED
            or status == SCHEDULED
            or job.details is not None
            or job.group_keys is not None
            or job.cost
            or job.max_attempts
        ):
            _show_others(answer, job)
        answers.append(answer)
    return answers


def _show_others(answer: Any, job: Job) -> None:
    """Fill in the response fields that a typical job in progress lacks, such as `result`, `run_at` and `tags`."""
    details = job.details
    if job.cost:
        answer.cost = job.cost
    if job.status == IN_PROGRESS:
        if details is not None and details.backoff is not None:
            answer.own_values = ("max_attempts", "backoff") if job.max_attempts else ("backoff",)
        elif job.max_attempts:
            answer.own_values = ("max_attempts",)
    elif job.status in FINISHED:
        answer.finished_at = time_text(job.finished_ms)
        if job.result is not None:
            answer.result = Raw(job.result)
    elif job.status == SCHEDULED:
        answer.run_at = time_text(job.due_ms)
    if details is not None:
        _show_options(answer, details)
        _show_course(answer, job, details)
    if job.group_keys is not None:
        show_group_keys(answer, job.group_keys)


def _show_options(answer: Any, details: Details) -> None:
    """Fill in a job's options and its links to other jobs. Setting a field costs far more than the check before it."""
    if details.slot_ms:
        answer.slot_at = time_text(details.slot_ms)
    if details.unique is not None:
        answer.unique_key = details.unique.key
    if details.rewound_ms:
        answer.rewound_at = time_text(details.rewound_ms)
    if details.successor_id:
        answer.successor_id = details.successor_id
    if details.tags:
        answer.tags = details.tags
    if details.order is not None:
        answer.order_key = details.order.key
    if details.attributes:
        answer.attributes = shown_attributes(details.attributes)
    if details.parents is not None:
        answer.depends_on, answer.on_parent_failure = details.parents.ids, details.parents.on_failure
    if (origin := details.origin) is not None:
        answer.parent_id, answer.payload_updated = origin.parent_id, origin.is_updated
        answer.given_up_by = origin.given_up_by or None
    if (cleanup := details.cleanup) is not None:
        answer.on_failure, answer.cleanup_id = cleanup.type or None, cleanup.job_id or None
        answer.cleanup_of = cleanup.failed_id or None


def _show_course(answer: Any, job: Job, details: Details) -> None:
    """Fill in what has happened to a job, and what it waits for."""
    if job.status not in FINISHED:
        if details.expires_ms:
            answer.expires_at = time_text(details.expires_ms)
        if details.cancel_requested_ms or details.waits_for:
            answer.cancel_requested, answer.waiting_for = details.cancel_requested_ms > 0, details.waits_for or None
        if details.run_at_ms and job.status == BLOCKED:
            answer.run_at = time_text(details.run_at_ms)
    if details.dead_letter_source:
        answer.dead_letter_source = details.dead_letter_source
    if details.progress_ms:
        answer.progress = ProgressAnswer(shown_time(details.progress_ms), details.percent, details.note)
    if (parking := details.parking) is not None:
        answer.parked = ParkingAnswer(parking.reason, shown_time(parking.since_ms), shown_time(job.started_ms))
    if details.steps or details.waits:
        _show_steps(answer, details)
    if details.changes or details.uncounted_attempts:
        answer.uncounted_attempts = details.uncounted_attempts
        answer.errors = tuple(
            [
                ErrorAnswer(each.attempt, each.event, shown_time(each.at_ms), each.error, each.consumer)
                for each in errors_of(details)
            ]
        )


def _with_tries(jobs: list[Job]) -> list[JobAnswer]:
    """Convert jobs that a client has read or listed. A dequeue has no `tries`, so that its repetition is the same."""
    answers: list[Any] = answers_of(jobs)
    for job, answer in zip(jobs, answers, strict=True):
        if job.details is not None:
            answer.tries = _tries_of(job)
    return answers


def _tries_of(job: Job) -> job_fields.Tries | None:
    tries = tries_of(job)
    if not any((tries.lease_token, tries.is_failing, tries.is_partial, tries.open_steps)):
        return None
    run_s, ready_at = shown_seconds(total_run_ms(job)), shown_time(job.ready_ms)
    running, failed = _open_steps(running_steps(job)), _open_steps(failed_steps(job))
    if not is_failing(job):
        return TriesAnswer(run_s, tries.is_partial, ready_at, running_steps=running, failed_steps=failed)
    error = failed_step(job, tries.step).error if tries.step else None
    return TriesAnswer(
        run_seconds=run_s,
        is_partial=tries.is_partial,
        ready_at=ready_at,
        failing_since=shown_time(tries.since_ms),
        failures=tries.failures,
        step=tries.step or None,
        error=error,
        running_steps=running,
        failed_steps=failed,
    )


def _open_steps(steps: list[OpenStep]) -> tuple[job_fields.OpenStep, ...]:
    return tuple([OpenStepAnswer(step.name, shown_time(step.started_ms), _seconds(step.run_ms)) for step in steps])


def _seconds(run_ms: int | None) -> float | None:
    return None if run_ms is None else shown_seconds(run_ms)


def _show_steps(answer: Any, details: Details) -> None:
    """Fill in the job's stored steps, step errors and waits.

    Errors are kept out of `steps`, because consumers take every entry there for a success.
    """
    steps, errors = [], []
    for name, step in (details.steps or {}).items():
        stored = name, Raw(step.value), shown_time(step.at_ms), step.attempt
        if step.is_error:
            errors.append(StepErrorAnswer(*stored, step.kind == "retry", step.retries, _seconds(step.run_ms)))
        else:
            has_children = step.kind == "children"
            with_errors = step.kind == "result" or has_children
            flags = step.is_timeout, with_errors, has_children, step.was_awaited
            steps.append(StepAnswer(*stored, *flags, step.retries, step.message_id or None, _seconds(step.run_ms)))
    answer.steps, answer.step_errors = tuple(steps), tuple(errors)
    answer.excused_steps = excused_names(details)
    if answer.status != CONCLUDED:
        answer.waits = tuple([WaitAnswer(wait.names, shown_time(wait.ends_ms)) for wait in details.waits])


def show_group_keys(answer: Any, keys: GroupKeys) -> None:
    """Set the fields of a response for the keys and the shared limit of a job."""
    answer.fairness_key, answer.limit_key = keys.fairness or UNSET, keys.limit or UNSET
    if keys.shared:
        answer.shared_limit, answer.limit_weight = keys.shared, keys.weight


def job_json(job: Job, outcome: Done | None = None) -> bytes:
    """Encode one job. The `outcome` of a change says which other jobs the request cancelled, added or skipped."""
    answer: Any = answers_of([job])[0]
    if outcome is not None:
        answer.cancelled_dependents, answer.enqueued = outcome.dependents, outcome.enqueued
        answer.skipped_children = outcome.skipped
        answer.repeated_answers, answer.kept_answers = outcome.repeated, outcome.kept_answers
    return _encode(answer)


def found_json(job: Job) -> bytes:
    """Encode the response of `GET /jobs/{id}`."""
    return _encode(_with_tries([job])[0])


def jobs_json(jobs: list[Job]) -> bytes:
    """The response to a dequeue with `count`."""
    return _encode(JobsAnswer(answers_of(jobs)))


def page_json(
    jobs: list[Job],
    cursor: str | None,
    *,
    gone: Sequence[int] = (),
    unfinished: int = 0,
    erased: Sequence[int] = (),
) -> bytes:
    """Encode one page of whole jobs.

    gone: in a list of parents or children, the ids of those that are no longer stored.
    unfinished: in a list of children, how many of all the children have not ended yet.
    erased: in a list of children, those of `gone` that were erased.
    """
    return _encode(PageAnswer(tuple(_with_tries(jobs)), cursor, tuple(gone), unfinished, tuple(erased)))


def summaries_json(page: Page, cursor: str | None) -> bytes:
    """Encode one page of jobs without payloads. They have `started_at`, `reason`, and `last_error` for `errors`."""
    answers: list[Any] = _with_tries(page.jobs)
    for job, answer in zip(page.jobs, answers, strict=True):
        answer.reason = page.reasons.get(job.id)
        answer.step_errors = ()
        if job.status in {IN_PROGRESS, CONCLUDED, DEAD} and job.lease_token:
            answer.started_at = time_text(job.started_ms)
        if answer.errors:
            answer.last_error, answer.errors = last_line(answer.errors[-1].error or ""), ()
    return _encode(PageAnswer(tuple(answers), cursor))


def left_json(own: Left, others: Sequence[bytes]) -> bytes:
    """Encode the counts of unfinished jobs for `POST /jobs/left`, adding the responses of other clusters to `own`."""
    parts = [astuple(own), *(astuple(msgspec.json.decode(body, type=models.Left)) for body in others)]
    return _encode(LeftAnswer(*map(sum, zip(*parts, strict=True))))


def count_json(matched: int, cursor: str | None) -> bytes:
    """Encode the response of `GET /jobs/count`. `cursor` is None if all matching jobs were counted."""
    return _encode(CountAnswer(matched, cursor))


def history_json(job_id: int, history: History) -> bytes:
    """The changes of a job."""
    changes = [
        ChangeAnswer(
            event=change.event,
            status=change.status,
            at=shown_time(change.at_ms),
            index=change.index,
            attempt=change.attempt,
            lease_token=change.lease_token,
            consumer=change.consumer,
            error=change.error,
        )
        for change in history.changes
    ]
    return _encode(JobHistoryAnswer(job_id, tuple(changes), history.forgotten))


def log_json(job: Job) -> bytes:
    """The log of a job."""
    log = (job.details and job.details.log) or JobLog()
    lines = [LineAnswer(shown_time(line.at_ms), line.attempt, line.text) for line in log.lines]
    return _encode(LogAnswer(tuple(lines), log.forgotten))


def explanation_json(job_id: int, found: Explanation) -> bytes:
    """Explains why a job is not running."""
    reasons, until = tuple(found.reasons), time_if(found.until_ms)
    if reasons in _READY and now_ms() - found.attended_ms >= UNATTENDED_MS:
        reasons = (*reasons, "no_consumer")
    waits_for, unset_limit = tuple(found.waits_for), found.unset_limit or None
    gathers = {name: _tally(tally) for name, tally in found.gathers.items()}
    more = _tally(found.children), gathers, tuple(found.paused_queues), found.held_by, found.refusal or None
    first = job_id, found.status, reasons, until, found.ahead, waits_for, unset_limit
    finer = None if found.reason in {"", *reasons} else found.reason
    last = found.parked or None, found.busy_with or None, _failing(found.failing_child), finer
    busy_keys = found.busy_limit_key or None, found.busy_fairness_key or None
    location = LocationAnswer(found.frames, found.frames_age_ms / 1000) if found.frames else None
    return _encode(ExplanationAnswer(*first, *more, *last, *busy_keys, location))


def _failing(child: FailingChild | None) -> models.FailingChild | None:
    if child is None:
        return None
    return FailingChildAnswer(child.id, child.type, child.status, child.attempt, last_line(child.error))


def _tally(tally: Tally | None) -> Any:
    return tally and TallyAnswer(
        total=tally.total,
        concluded=tally.concluded,
        failed=tally.failed,
        unfinished=tally.unfinished,
        first_failed=tuple(tally.first_failed),
        cancelled=tally.cancelled,
    )


def graph_json(job_id: int, graph: Graph) -> bytes:
    """Encode the graph of the jobs that are connected to a job as dependencies or children."""
    return _encode(GraphAnswer(job_id, tuple(map(_node, graph.jobs)), graph.is_whole))


def _node(node: Node) -> Any:
    return NodeAnswer(
        id=node.id,
        type=node.type,
        status=node.status,
        queue=node.queue,
        depends_on=node.depends_on,
        parent_id=node.parent_id or None,
        children=_tally(node.children),
        reason=node.reason or None,
    )


def stats_json(stats: Stats) -> bytes:
    """Encode the response of `GET /jobs/stats`: the numbers of jobs by status and by queue."""
    totals, oldest, ready = totals_of(stats.totals), time_if(stats.oldest_ms), time_if(stats.ready_ms)
    return _encode(
        StatsAnswer(
            jobs=stats.counts,
            total=sum(stats.counts.values()),
            queues=stats.queues,
            totals=totals,
            oldest_created_at=oldest,
            oldest_ready_at=ready,
        )
    )
