"""Keeps the record of a job's tries: the sum of its runs, and its failures since its last progress.

`state.failing` reads the record. A job that is concluded in its first run never gets one. Each function that takes
`before` needs `tries_of` the job from before the operation changed the job's steps or waits.
"""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from cqueue.server.core.lifecycle.steps import outcomes_of, steps_of
from cqueue.server.core.state.failing import failed_step, recovered, tries_of
from cqueue.server.core.state.state import State
from cqueue.server.core.state.statistics import run_ms_of
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Details, Job, OpenStep, Tries
from cqueue.server.core.types.operations import NewWait, Report, StepError


def end_run(state: State, job: Job, before: Tries, reported_ms: int | None) -> None:
    """Add the run under a lease that is about to end. reported_ms: how long the handler ran, if its consumer says."""
    if state.rules.jobs_record_tries:
        run_ms = before.run_ms + run_ms_of(job, state.now_ms, reported_ms)
        job.with_details().tries = replace(before, run_ms=run_ms, lease_token=job.lease_token)


def fail_attempt(state: State, job: Job, reported_ms: int | None) -> None:
    """Record that the attempt of a leased job has failed, unless the job is about to be cancelled."""
    if not state.rules.jobs_record_tries:
        return
    by_status = state.rules.each_error_finds_its_group
    if job.details is None:  # In an outage, most failures are the first one of a plain job.
        run_ms = run_ms_of(job, state.now_ms, reported_ms)
        job.details = details = Details()
        details.tries = Tries(
            run_ms,
            job.lease_token,
            has_failed=True,
            is_failing=True,
            failures=1,
            since_ms=state.now_ms,
            by_status=by_status,
        )
        return
    tries = tries_of(job)
    if not job.cancel_requested:
        tries = replace(_with_failure(state, job, tries, ""), by_status=by_status)
    end_run(state, job, tries, reported_ms)


def note_steps(state: State, job: Job, before: Tries, *, has_progress: bool, failed: Iterable[str] = ()) -> None:
    """Record the steps that a consumer has just stored. failed: the names of those with a new failed try."""
    has_recovered = has_progress and before.is_failing
    tries = recovered(before) if has_recovered else before
    if before.is_failing or failed:
        state.jobs.mark(job.id, state.index)
    if not state.rules.jobs_record_tries:
        return
    for name in failed:
        if earlier := steps_of(job)[name].retries - 1:
            tries = _still_retrying(job, tries, name, earlier)
        tries = _with_failure(state, job, tries, name)
        if state.statistics is not None:
            state.statistics.step_failed(job, failed_step(job, name).group(job.type), state.now_ms, state.rules)
    if tries is not before:
        job.with_details().tries = tries


def note_open_steps(state: State, job: Job, report: Report) -> None:
    """Record which steps are running or have failed the attempt, after the steps of a report are stored."""
    record = job.with_details().tries
    before = () if record is None else record.open_steps
    may_change = before or report.running_steps or report.step_errors
    if not may_change or not state.rules.steps_have_times:
        return
    new = _opened_by(state, job, report)
    replaced = {*new, *dict(report.steps), *(error.name for error in report.step_errors or ())}
    kept = [step for step in before if step.name not in replaced]
    if new or report.steps:  # Until then, the step in which an earlier attempt has failed is the latest news.
        kept = [step for step in kept if step.lease_token == job.lease_token]
    failed_first = sorted([*kept, *new.values()], key=lambda step: step.run_ms is None)
    after = tuple(failed_first[: constants.OPEN_STEPS_MAX])
    if after != before:
        job.with_details().tries = replace(tries_of(job), open_steps=after)


def _opened_by(state: State, job: Job, report: Report) -> dict[str, OpenStep]:
    """The running and the failed steps in a report. The report that a step runs may arrive after the step's result."""
    times = dict(report.step_times)
    errors = report.step_errors or ()
    ending = [error.name for error in errors if _fails_attempt(error, report)]
    failed = {name: times[name] for name in ending if name in times}
    return {
        name: OpenStep(name, job.lease_token, max(state.now_ms - run_ms, job.started_ms), failed.get(name))
        for name, run_ms in (*report.running_steps, *failed.items())
        if not outcomes_of(steps_of(job), name)
    }


def _fails_attempt(error: StepError, report: Report) -> bool:
    """Whether the step of this error runs again in the next attempt."""
    return error.value is None or (error.will_retry and report.tries_are_attempts)


def with_waits(job: Job, wanted: Collection[NewWait]) -> Tries:
    """The record that a leased job has once these waits begin. A new wait is progress, unless a retry is awaited."""
    tries = tries_of(job)
    retried = [wait.names[0] for wait in wanted if is_retry(job, wait.names)]
    if retried:
        return _still_retrying(job, tries, retried[0], steps_of(job)[retried[0]].retries)
    if not tries.is_failing:
        return tries
    running = {wait.names: wait.number for wait in job.with_details().waits}
    has_new_wait = any(running.get(wait.names, -1) < wait.number for wait in wanted)
    return recovered(tries) if has_new_wait else tries


def _still_retrying(job: Job, tries: Tries, name: str, failures: int) -> Tries:
    """Let a job be failing at the step `name` again, if the progress of another branch has ended that."""
    if tries.is_failing:
        return tries
    since_ms = tries.since_ms or steps_of(job)[name].at_ms
    return replace(tries, has_failed=True, is_failing=True, failures=max(failures, 1), since_ms=since_ms, step=name)


def is_retry(job: Job, names: tuple[str, ...]) -> bool:
    """Whether a wait for these names is the backoff of a step."""
    step = steps_of(job).get(names[0])
    return len(names) == 1 and step is not None and step.kind == "retry"


def _with_failure(state: State, job: Job, tries: Tries, step: str) -> Tries:
    if tries.has_failed and state.statistics is not None:
        state.statistics.failed_again(job)
    since_ms = tries.since_ms if tries.failures else state.now_ms
    return replace(tries, has_failed=True, is_failing=True, failures=tries.failures + 1, since_ms=since_ms, step=step)
