"""The reports of a consumer on a job that it holds: their schemas, and how each becomes an item of an operation."""

from collections.abc import Collection
from typing import Annotated

import msgspec
from msgspec import UNSET, Meta, Raw, UnsetType

from cqueue.server.core.memory.job_memory import tail
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import AMOUNT_MAX, Backoff, Options
from cqueue.server.core.types.operations import (
    Conclusion,
    EarlyEnd,
    Extension,
    FailedAttempt,
    Held,
    NewWait,
    Report,
    StepError,
    Written,
)
from cqueue.server.web.http import request_body
from cqueue.server.web.http.request_body import SHALLOW_BYTES
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.fields import place


class HeldBody(NullableBody):
    """The fields of every request about a leased job. Entries of an array `jobs` also have the job's `id`."""

    lease_token: fields.LeaseToken | UnsetType = UNSET

    @classmethod
    def refuses_null(cls, _given: Collection[str]) -> Collection[str]:
        """A report without its token could end the attempt of another consumer."""
        return ("lease_token",)


class EndBody(HeldBody):
    """The fields of every request with which a consumer ends its work on a leased job."""

    run_seconds: fields.RunSeconds | UnsetType = UNSET
    used: fields.Cost | UnsetType = UNSET


class ConcludeBody(EndBody):
    """The job is done."""

    result: fields.Result | UnsetType = UNSET


class WaitBody(NullableBody):
    """Lets a job sleep until it is sent an answer under one of `names`, for at most `seconds` (default 366 days)."""

    names: Annotated[list[fields.StepName], Meta(min_length=1, max_length=constants.STEPS_MAX)]
    seconds: fields.Seconds | UnsetType = UNSET
    answers_seen: Annotated[int, Meta(ge=0, le=constants.STEPS_MAX, examples=[0])] = 0
    number: Annotated[int, Meta(ge=0, le=constants.STEPS_MAX, examples=[0])] = 0


class FailBody(EndBody):
    """The attempt failed."""

    error: fields.ErrorText | UnsetType = UNSET
    retryable: fields.Flag = True
    retry_in_seconds: fields.Delay | UnsetType = UNSET
    waits: Annotated[list[WaitBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    failures: Annotated[int, Meta(ge=0, le=constants.ATTEMPTS_MAX_MAX, examples=[0])] = 0


class ReadBody(NullableBody):
    """An answer without `was_awaited` that the program has read. after: the step that the program had got before it."""

    name: fields.StepName
    after: fields.StepName | UnsetType = UNSET


class ReleaseBody(EndBody):
    """The job goes back to its queue, for other consumers after `delay_seconds`. This does not count as an attempt."""

    delay_seconds: fields.Delay | UnsetType = UNSET
    wait_for: fields.StepName | UnsetType = UNSET
    waits: Annotated[list[WaitBody], Meta(min_length=1, max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    begun: fields.Flag = True
    pause_seconds: fields.SecondsAboveZero | UnsetType = UNSET
    pause_queue: fields.Flag = False
    parked: fields.ParkedReason | UnsetType = UNSET
    unfit_payload: fields.Flag = False
    answers_read: Annotated[list[ReadBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET


class ExtendBody(HeldBody):
    """The lease is extended: it ends `lease_seconds` from now, by default after the job's usual lease time."""

    lease_seconds: fields.LeaseSeconds | UnsetType = UNSET


class EndLeaseBody(HeldBody):
    """The lease ends after `in_seconds`, by default now, as if it had expired: the attempt counts."""

    in_seconds: Annotated[float, Meta(ge=0, le=constants.LEASE_MS_MAX // 1000, examples=[5])] = 0


class StepBody(NullableBody):
    """A step: a value that the job stores under a name. The first value stored under a name is never replaced."""

    name: fields.StepName
    value: fields.StepValue


class StepErrorBody(NullableBody):
    """The error of a failed step of a job. An `error` of null removes the stored error."""

    name: fields.StepName
    error: fields.StepValue
    will_retry: fields.Flag = False


class OutputBody(NullableBody):
    """Chunks of output. `step` names the step that wrote them, and is omitted for output outside of steps.

    A `step` without chunks says that the consumer has passed that stored step, so that later chunks follow its output.
    """

    chunks: list[fields.Chunk] = []  # noqa: RUF012 - msgspec copies it
    step: fields.StepName | UnsetType = UNSET


class StepTimeBody(NullableBody):
    """For how long the function of a step has run."""

    name: fields.StepName
    seconds: fields.RunSeconds


class DefaultsBody(NullableBody):
    """The options that the consumer's code declares for this type of job.

    The job stores each option, unless it has a value of its own, or its queue's setting differs from the default.
    """

    max_attempts: fields.Attempts | UnsetType = UNSET
    backoff: fields.BackoffBody | UnsetType = UNSET
    on_failure: fields.TypeName | UnsetType = UNSET
    cleanup_max_attempts: fields.Attempts | UnsetType = UNSET
    cleanup_backoff: fields.BackoffBody | UnsetType = UNSET


class ProgressBody(HeldBody):
    """The job's progress. Omitted fields keep their last value. log: lines to add to the job's log.

    A consumer that stores step errors sends `step_errors`, even if empty, whenever it sends `steps`.
    """

    percent: Annotated[float, fields.about("0 to 100; rounded down", 40, ge=0, lt=101)] | UnsetType = UNSET
    note: fields.Note | UnsetType = UNSET
    log: (
        Annotated[list[str], Meta(max_length=constants.LOG_REPORT_LINES_MAX, examples=[["page 1 of 3"]])] | UnsetType
    ) = UNSET
    steps: Annotated[list[StepBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    step_errors: Annotated[list[StepErrorBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    output: Annotated[list[OutputBody], Meta(max_length=constants.OUTPUT_RUNS_MAX)] | UnsetType = UNSET
    output_number: Annotated[int, Meta(ge=1, le=AMOUNT_MAX, examples=[1])] | UnsetType = UNSET
    used: fields.Cost | UnsetType = UNSET
    defaults: DefaultsBody | UnsetType = UNSET
    answers_read: Annotated[list[ReadBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    step_times: Annotated[list[StepTimeBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    running_steps: Annotated[list[StepTimeBody], Meta(max_length=constants.STEPS_MAX)] | UnsetType = UNSET
    tries_are_attempts: fields.Flag = False


def _token(body: HeldBody) -> int | None:
    return None if body.lease_token is UNSET else body.lease_token


def _run_ms(body: EndBody) -> int | None:
    seconds = body.run_seconds
    return None if seconds is UNSET else round(seconds * 1000)


def _used(body: EndBody | ProgressBody) -> int | None:
    return None if body.used is UNSET else body.used


def conclusion(job_id: int, body: ConcludeBody, array: str | None, position: int) -> Conclusion:
    """Convert the request for one job to its entry in a `Conclude` operation."""
    token = body.lease_token
    raw = body.result
    result = None if raw is UNSET else bytes(raw)
    if result is not None and len(result) > SHALLOW_BYTES:
        request_body.check_nesting(result, place(position, array), "result")
    if body.run_seconds is UNSET and body.used is UNSET:  # the two calls would take a fiftieth of a job's time
        return Conclusion(job_id, None if token is UNSET else token, result)
    return Conclusion(job_id, _token(body), result, _run_ms(body), _used(body))


def failed(job_id: int, body: FailBody, array: str | None, position: int) -> FailedAttempt:
    """Convert the request for one job to its entry in a `Fail` operation."""
    retry_in_ms = None if body.retry_in_seconds is UNSET else fields.delay_ms(body.retry_in_seconds)
    if retry_in_ms is not None and not body.retryable:
        raise request_body.invalid_field(
            f"{place(position, array)}/retry_in_seconds", "cannot be set when `retryable` is false"
        )
    error = None if body.error is UNSET else tail(body.error, constants.ERROR_CHARS_MAX)
    waits = _waits(body.waits, f"{place(position, array)}/waits") if body.waits else ()
    run_ms, used = _run_ms(body), _used(body)
    # Hot path: with keywords, a failure takes 300 more instructions.
    return FailedAttempt(job_id, _token(body), error, body.retryable, retry_in_ms, run_ms, used, waits, body.failures)


def held(job_id: int, body: ReleaseBody, array: str | None, position: int) -> Held:
    """Convert the request for one job to its entry in a `Release` operation."""
    convert = _released if body.parked is UNSET else _parked
    item = convert(job_id, body, array, position)
    return msgspec.structs.replace(item, run_ms=_run_ms(body), answers_read=_read(body))


def _read(body: ReleaseBody | ProgressBody) -> tuple[tuple[str, str], ...]:
    answers = body.answers_read or ()
    return tuple([(each.name, each.after or "") for each in answers])


def _parked(job_id: int, body: ReleaseBody, array: str | None, position: int) -> Held:
    """Convert a release that sets a job aside, which the consumer's code cannot continue; see `handlers.parking`.

    Here `delay_seconds` is no wait, but the longest time until the next try. `unfit_payload` says that the code rejects
    the job's payload.
    """
    has_wait = (body.wait_for, body.waits) != (UNSET, UNSET)
    has_pause = body.pause_seconds is not UNSET or body.pause_queue
    if has_wait or has_pause or not body.begun:
        why = "cannot be combined with a wait (`wait_for`, `waits`), a pause or `begun`; omit those fields"
        raise request_body.invalid_field(f"{place(position, array)}/parked", why)
    item = Held(job_id, _token(body), fields.delay_ms(body.delay_seconds), used=_used(body))
    return msgspec.structs.replace(item, parked=body.parked or "", has_unfit_payload=body.unfit_payload)


def _released(job_id: int, body: ReleaseBody, array: str | None, position: int) -> Held:
    """Convert any other release. It has to be of exactly one of these kinds.

    pause_seconds   the job was throttled; this pauses its limit, or with `pause_queue` its whole queue
    begun: false    no handler has begun the job, so it returns to its old place
    waits           the job sleeps until the first of these waits ends
    wait_for        the job sleeps until this answer comes, and `delay_seconds` is the timeout
    none of these   the job is ready again after `delay_seconds`
    """
    if body.unfit_payload:
        raise request_body.invalid_field(f"{place(position, array)}/unfit_payload", "this field requires `parked`")
    has_wait = (body.delay_seconds, body.wait_for, body.waits) != (UNSET, UNSET, UNSET)
    used = _used(body)
    if body.pause_seconds is not UNSET or body.pause_queue:
        if body.pause_seconds is UNSET:
            raise request_body.invalid_field(
                f"{place(position, array)}/pause_seconds", "the field is required when `pause_queue` is set"
            )
        if has_wait or not body.begun:
            why = (
                "cannot be combined with a delay (`delay_seconds`), a wait (`wait_for`, `waits`) or `begun`; "
                "omit those fields"
            )
            raise request_body.invalid_field(f"{place(position, array)}/pause_seconds", why)
        return Held(
            job_id, _token(body), used=used, pause_ms=fields.ms(body.pause_seconds), pauses_queue=body.pause_queue
        )
    if not body.begun:
        if has_wait:
            why = "`begun: false` requeues the job at once, so omit `delay_seconds`, `wait_for` and `waits`"
            raise request_body.invalid_field(f"{place(position, array)}/begun", why)
        return Held(job_id, _token(body), is_unbegun=True)
    delay_ms = fields.delay_ms(body.delay_seconds)
    if body.waits is not UNSET:
        pointer = f"{place(position, array)}/waits"
        if body.wait_for is not UNSET or body.delay_seconds is not UNSET:
            raise request_body.invalid_field(pointer, "cannot be combined with `wait_for` or `delay_seconds`")
        return Held(job_id, _token(body), waits=_waits(body.waits, pointer), used=used)
    if body.wait_for is UNSET:
        return Held(job_id, _token(body), delay_ms, used=used)
    step = fields.check_printable(body.wait_for, f"{place(position, array)}/wait_for")
    return Held(
        job_id, _token(body), constants.DELAY_MS_MAX if body.delay_seconds is UNSET else delay_ms, step, used=used
    )


def _waits(bodies: list[WaitBody], pointer: str) -> tuple[NewWait, ...]:
    return tuple([_wait(body, place(at, pointer)) for at, body in enumerate(bodies)])


def _wait(body: WaitBody, pointer: str) -> NewWait:
    names = [fields.check_printable(name, f"{pointer}/names/{at}") for at, name in enumerate(body.names)]
    delay_ms = constants.DELAY_MS_MAX if body.seconds is UNSET else fields.ms(body.seconds)
    return NewWait(tuple(dict.fromkeys(names)), delay_ms, body.answers_seen, body.number)


def extension(job_id: int, body: ExtendBody, _array: str | None, _position: int) -> Extension:
    """Convert the request for one job to its entry in an `Extend` operation."""
    return Extension(job_id, _token(body), fields.ms(body.lease_seconds))


def early_end(job_id: int, body: EndLeaseBody, _array: str | None, _position: int) -> EarlyEnd:
    """Convert the request for one job to its entry in an `EndLease` operation."""
    return EarlyEnd(job_id, _token(body), fields.ms(body.in_seconds))


def report(job_id: int, body: ProgressBody, array: str | None, position: int) -> Report:
    """Convert the request for one job to its entry in a `Progress` operation."""
    percent = None if body.percent is UNSET else int(body.percent)
    note = None if body.note is UNSET else body.note
    log = () if body.log is UNSET else tuple([line[: constants.LOG_LINE_CHARS_MAX] for line in body.log])
    pointer = place(position, array)
    has_steps = body.steps is not UNSET or body.step_errors is not UNSET
    steps, errors = _steps(body, pointer) if has_steps else ((), None)
    output = tuple([_written(part, f"{pointer}/output/{at}") for at, part in enumerate(body.output or ())])
    number = body.output_number or 0
    defaults = _defaults(body.defaults, pointer) if body.defaults else None
    read = _read(body)
    for at, step in enumerate(body.running_steps or ()):
        fields.check_printable(step.name, f"{pointer}/running_steps/{at}/name")
    return Report(
        id=job_id,
        lease_token=_token(body),
        percent=percent,
        note=note,
        log=log,
        steps=steps,
        step_errors=errors,
        output=output,
        output_number=number,
        used=_used(body),
        defaults=defaults,
        answers_read=read,
        step_times=_times(body.step_times),
        running_steps=_times(body.running_steps),
        tries_are_attempts=body.tries_are_attempts,
    )


def _times(steps: list[StepTimeBody] | UnsetType) -> tuple[tuple[str, int], ...]:
    return tuple([(step.name, round(step.seconds * 1000)) for step in steps]) if steps else ()


def _defaults(body: DefaultsBody, pointer: str) -> Options:
    def backoff(name: str) -> Backoff | None:
        given = getattr(body, name)
        return fields.backoff_of(given, f"{pointer}/defaults/{name}") if given else None

    return Options(
        max_attempts=fields.given_or(body.max_attempts, 0),
        backoff=backoff("backoff"),
        on_failure=fields.check_printable(body.on_failure, f"{pointer}/defaults/on_failure") if body.on_failure else "",
        cleanup_max_attempts=body.cleanup_max_attempts or 0,
        cleanup_backoff=backoff("cleanup_backoff"),
    )


def _written(body: OutputBody, pointer: str) -> Written:
    """Check a part of the output, and put each of its chunks on one line."""
    lines = []
    for raw in body.chunks:
        chunk = bytes(raw)
        if len(chunk) > SHALLOW_BYTES:
            request_body.check_nesting(chunk, pointer, "chunks")
        lines.append(chunk.translate(None, b"\r\n") + b"\n")  # JSON has line breaks only between its tokens
    return Written("" if body.step is UNSET else fields.check_printable(body.step, f"{pointer}/step"), b"".join(lines))


def _steps(body: ProgressBody, pointer: str) -> tuple[tuple[tuple[str, bytes], ...], tuple[StepError, ...] | None]:
    """Return the step results and the step errors in a progress report. Refuse a step name that occurs twice."""
    names: set[str] = set()

    def checked(name: str, value: Raw, at: str, field: str) -> tuple[str, bytes]:
        if name in names:
            raise request_body.invalid_field(
                f"{at}/name", "an earlier step has this name; the steps in one request need unique names"
            )
        names.add(name)
        return step_of(name, value, at, field)

    steps = []
    errors = []
    for position, step in enumerate(body.steps or ()):
        steps.append(checked(step.name, step.value, f"{pointer}/steps/{position}", "value"))
    for position, failure in enumerate(body.step_errors or ()):
        name, value = checked(failure.name, failure.error, f"{pointer}/step_errors/{position}", "error")
        errors.append(StepError(name, None if value == b"null" else value, failure.will_retry))
    return tuple(steps), None if body.step_errors is UNSET else tuple(errors)


def step_of(name: str, raw: Raw, pointer: str = "", field: str = "value") -> tuple[str, bytes]:
    """Check and return the name and JSON value of the step at `pointer`. `field` names the value in errors."""
    value = bytes(raw)
    if len(value) > SHALLOW_BYTES:
        request_body.check_nesting(value, pointer, field)
    return fields.check_printable(name, f"{pointer}/name"), value
