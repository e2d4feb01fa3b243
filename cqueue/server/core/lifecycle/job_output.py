"""The rules for the output of jobs: who writes it, what replaces it, when it ends, and how it is read.

Outputs are kept beside the jobs, in `State.outputs`, so that no answer with a job carries its output. A job only knows
the size, which counts like any other memory of the job. For its output, a dead letter has ended as DEAD: the consumers
of a dead-letter queue neither write nor replace any output.
"""

from cqueue.server.core.lifecycle import eviction
from cqueue.server.core.lifecycle.finished_lists import resized
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.state.output import OUTPUT_BYTES, RUN_BYTES, Output
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEAD, FINISHED, IN_PROGRESS, Job, Status
from cqueue.server.core.types.operations import Report
from cqueue.server.core.types.queries import GetOutput, Position
from cqueue.server.core.types.results import OutputFound, Refusal


def write(state: State, job: Job, report: Report) -> None:
    """Add the output in a report, and then drop the output of the steps whose errors the report has stored."""
    has_output = bool(report.output or report.output_number)
    if job.is_dead_letter or not (has_output or job.output_bytes):
        return
    output = state.outputs.setdefault(job.id, Output(job.id, [(state.now_ms, 0)], job.receives))
    if has_output and not 0 < report.output_number <= output.number:
        if report.output_number > output.number + 1:  # an earlier report has never arrived
            output.is_cut = output.is_full = True
        output.number = report.output_number or output.number
        if not output.is_full:
            most = constants.OUTPUT_BYTES_MAX if _has_capacity(state, job, report) else len(output.lines)
            output.write(report.output, most, state.now_ms)
    errors = report.step_errors or ()
    if failed := {error.name for error in errors if error.value is not None}:
        output.keep(lambda step: step not in failed, state.now_ms)
    _book(state, job, output)
    eviction.trim_quotas(state, [job.queue], eviction.FULL)


def _has_capacity(state: State, job: Job, report: Report) -> bool:
    sizes = [RUN_BYTES + len(part.step) + len(part.lines) for part in report.output]
    added_bytes = sum(sizes) + OUTPUT_BYTES * (not job.output_bytes)
    is_at_quota = eviction.check_quotas(state, {job.queue: added_bytes}, eviction.FULL) is not None
    return not is_at_quota and eviction.evict_to_fit(state, added_bytes, only_concluded=True)


def begin_lease(state: State, job: Job) -> None:
    """Drop the output of the work that runs again, as a job with output is about to be handed out.

    That work is every step without a consumer's result, and after a failure also the job outside of steps.
    """
    if job.is_dead_letter:
        return
    output, receives = state.outputs[job.id], job.receives + 1
    results = {name: step for name, step in steps_of(job).items() if not step.is_error}
    stored = {name for name, step in results.items() if step.attempt}
    kept = stored | {""} if receives == output.receives else stored
    output.keep(kept.__contains__, state.now_ms)
    output.written, output.number, output.receives = 0, 0, receives
    output.is_cut = output.is_cut and bool(stored)  # a stored step does not write its missing chunks again
    output.is_full = output.is_gone = False
    output.due_ms = state.output_ends.move(job.id, output.due_ms, 0)
    _book(state, job, output)


def conclude(state: State, job: Job) -> None:
    """Drop the output outside of steps that the last lease has not repeated, as a job with output is concluded."""
    if not job.is_dead_letter:
        output = state.outputs[job.id]
        output.keep(bool, state.now_ms, output.written)
        output.is_cut |= job.status != IN_PROGRESS  # The chunks that came after the end of the lease were refused.
        _book(state, job, output)


def plan_deletion(state: State, job: Job, retention_ms: int) -> None:
    """Begin the time for which the output of a job is kept, as the job ends."""
    output = state.outputs[job.id]
    if not (output.due_ms or output.is_gone):
        output.due_ms = state.output_ends.move(job.id, 0, state.now_ms + retention_ms)


def expire(state: State, job: Job) -> None:
    """Delete the lines of an output whose time is over, unless its job was redriven meanwhile."""
    output = state.outputs[job.id]
    output.due_ms = 0
    if _end_of(job) is not None:
        output.keep(lambda _: False, state.now_ms)
        output.is_gone = output.is_cut = True
        with resized(state, job):
            _book(state, job, output)


def _book(state: State, job: Job, output: Output) -> None:
    """Count the memory of a changed output, and wake its readers."""
    memory_bytes = output.memory_bytes
    state.account_of(job).grow(memory_bytes - job.output_bytes)
    job.output_bytes = memory_bytes
    state.written_now.append(job.id)


def _end_of(job: Job) -> Status | None:
    return DEAD if job.is_dead_letter else job.status if job.status in FINISHED else None


def read(state: State, job: Job, query: GetOutput) -> OutputFound | Refusal:
    """The output that follows a reader's position. The cut and the end come only with the last lines."""
    output, status = state.outputs.get(job.id) or Output(job.id, [(0, 0)], 0), _end_of(job)
    if query.created_ms not in {0, job.created_ms}:
        return Refusal("gone", f"job {job.id} is no longer kept: a newer job has its id")
    if output.is_gone and status is not None:
        return Refusal("gone", f"the output of job {job.id} is no longer kept")
    start = output.valid_bytes(query.after)
    keep = output.lines.count(b"\n", 0, start) if start < query.after.offset else None
    end = output.lines.find(b"\n", start + constants.OUTPUT_PAGE_BYTES) + 1 or len(output.lines)
    is_last = end == len(output.lines)
    position = Position(output.drops[-1][0], start, query.after.knows_cut and output.is_cut)
    return OutputFound(
        position, keep, bytes(output.lines[start:end]), output.is_cut and is_last, status if is_last else None
    )
