"""The model's retries that new work brings forward, and its jobs that keep losing their worker."""

from __future__ import annotations

from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V1_1, V1_6
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, Backoff, delay_ms
from cqueue.server.core.types.operations import AnswerStep, Dequeue
from tools.simulation.model.children import groups_of
from tools.simulation.model.jobs import Record, counted_attempts, is_backing_off
from tools.simulation.model.state import State


def backoff_of(state: State, job: Record) -> Backoff:
    """The backoff that holds for a job."""
    backoff: Backoff = job["backoff"] or state.settings(job["queue"])["backoff"]
    return backoff


def plan_retry(state: State, job: Record, chosen_ms: int | None, failures: int) -> int:
    """The wait after a failed attempt. After an early attempt, the job waits no longer than it would have."""
    regular_ms, job["retry_ms"] = job["retry_ms"], 0
    if chosen_ms is not None:
        return chosen_ms
    failures = max(failures, counted_attempts(job))
    due_ms = state.now_ms + delay_ms(backoff_of(state, job), job["id"], failures)
    if job["started_ms"] < regular_ms < due_ms:
        due_ms = max(regular_ms, state.now_ms)
    is_long = failures > constants.FIRM_RETRIES
    if is_long and backoff_of(state, job) == BACKOFF_DEFAULT and state.rules >= V1_1:
        job["retry_ms"] = due_ms
    return due_ms - state.now_ms


def gives_way(job: Record) -> bool:
    """Whether new work ends the job's backoff."""
    return bool(job["retry_ms"] and job["status"] == "SCHEDULED" and is_backing_off(job))


def bring_forward(state: State, job: Record | None) -> None:
    """Give a job, or the first job of its order key, an attempt that does not count, if its backoff gives way."""
    if job and job["order"] and job["status"] == "BLOCKED":
        line = [each for each in state.ordered_jobs() if (each["queue"], each["order"]) == (job["queue"], job["order"])]
        job = next((each for each in line if not each["is_held_back"]), None)
    if not (job and gives_way(job) and counted_attempts(job)):
        return
    due_ms = max(job["started_ms"] + constants.EARLY_GAP_MS, state.now_ms)
    if due_ms < job["due_ms"]:
        job.update(due_ms=due_ms, uncounted_attempts=job["uncounted_attempts"] + 1)
        if due_ms == state.now_ms:
            job["due_ms"] = 0
            state.change_status(job, "become_due", "QUEUED")


def follow_message(state: State, job: Record, answer: AnswerStep) -> None:
    """A new message is new work, and a plain answer is not."""
    if answer.message_id and state.rules >= V1_6:
        bring_forward(state, job)


def bring_forward_with_children(state: State, job: Record | None) -> None:
    """The same for a job and for its newest children."""
    ids = sorted(each for group in groups_of(job).values() for each in group) if job else []
    for each in [job, *map(state.find, ids[::-1][: constants.EARLY_CHILDREN_MAX])]:
        bring_forward(state, each)


def suspect_wait_ms(state: State, operation: Dequeue, job: Record) -> int:
    """How long a worker's dequeue delays a job that has lost two leases in a row: for its backoff, or for a gap."""
    if job["lost_leases"] < constants.SUSPECT_LEASES or not operation.knows_step_errors:
        return 0
    alike = jobs_with(state, operation, losses_of(job))
    span_ms = constants.SUSPECT_SPANS_MS[losses_of(job) - constants.SUSPECT_LEASES]
    runs_ms = [state.now_ms - each["started_ms"] for each in alike if each["status"] == "IN_PROGRESS"]
    backoff_ms, last = 0, job["history"][-1]
    if last["event"] == "lose_lease":
        backoff = replace(backoff_of(state, job), jitter_percent=0)
        backoff_ms = max(last["at_ms"] + delay_ms(backoff, job["id"], counted_attempts(job)) - state.now_ms, 0)
    if not backoff_ms and min(runs_ms, default=span_ms) >= span_ms // len(alike):
        return 0
    place = 1 + [each["status"] for each in alike].count("SCHEDULED")
    count = len(alike + jobs_with(state, operation, losses_of(job) - 1))
    return backoff_ms + min(2 * span_ms * place // count + 1, constants.SUSPECT_PLACE_MS_MAX * place)


def losses_of(job: Record) -> int:
    """The leases that a job has lost in a row, as far as they make a difference."""
    return int(min(job["lost_leases"], constants.SUSPECT_LEASES + len(constants.SUSPECT_SPANS_MS) - 1))


def jobs_with(state: State, operation: Dequeue, losses: int) -> list[Record]:
    """The jobs in the queues of a dequeue that have lost this many leases, and are neither blocked nor finished."""
    found = state.jobs_of(None, "SCHEDULED", "QUEUED", "IN_PROGRESS")
    return [job for job in found if job["queue"] in operation.queues and losses_of(job) == losses > 0]
