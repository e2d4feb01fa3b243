"""The model's blocked jobs, which wait for their dependencies ("parents") or for older jobs with their order key."""

from __future__ import annotations

from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_4
from tools.simulation.model import children, cleanups
from tools.simulation.model.jobs import UNFINISHED, Record, cleanup_of, needs_place
from tools.simulation.model.state import State


def start_next(state: State) -> None:
    """For each order key whose active job has ended, unblock the oldest job that waits with that key."""
    ended, state.ended_orders = state.ended_orders, []
    for queue, key in ended:
        waiting = [job for job in state.ordered_jobs() if (job["queue"], job["order"]) == (queue, key)]
        if waiting:
            waiting[0]["is_held_back"] = False
            go_on(state, waiting[0])


def go_on(state: State, job: Record) -> None:
    """Let a BLOCKED job become ready, or wait for its delay, unless it still waits for other jobs."""
    is_held_back = job["is_held_back"] or cleanups.is_busy(state, cleanup_of(job).failed_id)
    if not is_held_back and not needs_place(job) and not (job["parents"] and job["parents"].waits_for):
        start(state, job)


def start(state: State, job: Record) -> None:
    """Let a BLOCKED job become ready, or wait for its delay."""
    is_due = job["run_at_ms"] <= state.now_ms
    state.change_status(job, *(("unblock", "QUEUED") if is_due else ("delay", "SCHEDULED")))
    job["due_ms"] = 0 if is_due else job["run_at_ms"]


def siblings_in_flight(state: State, child: Record) -> list[Record]:
    """The children of the same step that were released, and have not ended."""
    bounded = [job for job in state.jobs if needs_place(job) and job["origin"].group == child["origin"].group]
    return [job for job in bounded if job["status"] in UNFINISHED and job["status"] != "BLOCKED"]


def release_children(state: State) -> None:
    """Start each BLOCKED child that has a place, the oldest first, unless the children of its step are changing."""
    if state.erasing:
        return
    blocked = [job for job in state.jobs if job["status"] == "BLOCKED" and needs_place(job)]
    for child in sorted(blocked, key=lambda job: (job["origin"].group, job["id"])):
        is_changing = any(action != "retire" and each in child["sibling_ids"] for action, each in state.planned)
        if len(siblings_in_flight(state, child)) < child["origin"].at_once and not is_changing:
            start(state, child)
            children.plan_redrive(state, child)


def follow_up(state: State) -> None:
    """Update the blocked jobs whose dependency, sibling or predecessor with the same order key has just ended."""
    if not state.erasing:
        notify_children(state)
    start_next(state)
    release_children(state)


def notify_children(state: State) -> None:
    """Notify the jobs that depend on finished or redriven jobs, up to the limit per log entry."""
    while state.notifications:
        parent = state.notifications[0]
        while parent["children"]:
            child = state.find(parent["children"][0])
            if child is not None and state.rules >= V0_4 and state.examined == constants.LOOK_JOBS_MAX:
                return
            state.examined += child is not None
            if child is not None and is_affected(child, parent):
                if state.notified == state.due_max:
                    return
                state.notified += 1
                if parent["status"] == "redriven":
                    block_again(state, child)
                else:
                    update_child(state, child, {parent["id"]: parent["status"]})
            del parent["children"][0]
        del state.notifications[0]


def is_affected(child: Record, parent: Record) -> bool:
    """Whether news of `parent` affects `child`: the child is blocked on it, or was cancelled and may now return."""
    if parent["id"] not in child["parents"].waits_for:
        return False
    if parent["status"] == "redriven":
        return child["status"] == "CANCELLED" and bool(child["cancelled_by_parent"])
    return bool(child["status"] == "BLOCKED")


def update_child(state: State, child: Record, finished: dict[int, str | None]) -> None:
    """Unblock or cancel a BLOCKED job according to its `finished` parents, {id: status, or None if purged}."""
    parents = child["parents"]
    failed = [cleanup_of(job) for job in state.jobs if finished.get(job["id"], "CONCLUDED") != "CONCLUDED"]
    if parents.on_failure != "run" and any(each.job_id or each.is_undone for each in failed):
        child["cleanup"] = replace(cleanup_of(child), is_undone=True)
    for parent_id, status in finished.items():
        if status != "CONCLUDED" and parents.on_failure == "cancel":
            fate = "was purged" if status is None else f"is {status}"
            state.finish(child, "cancel", "CANCELLED", f"it depends on job {parent_id}, which {fate}")
            child["cancelled_by_parent"] = True
            return
    done = {parent_id for parent_id, status in finished.items() if status == "CONCLUDED" or parents.on_failure == "run"}
    waits_for = tuple(parent_id for parent_id in parents.waits_for if parent_id not in done)
    child["parents"] = replace(parents, waits_for=waits_for)
    go_on(state, child)


def block_again(state: State, child: Record) -> None:
    """Revive a job that a parent's failure cancelled, if no parent is failed now and its unique key is free."""
    statuses = {parent_id: state.outcome(parent_id) for parent_id in child["parents"].waits_for}
    may_return = state.may_take_key(child) and not cleanups.why_no_redrive(state, child)
    if {None, "DEAD", "CANCELLED", "EXPIRED"}.isdisjoint(statuses.values()) and may_return:
        state.revive(child, "BLOCKED")
        update_child(state, child, {parent_id: each for parent_id, each in statuses.items() if each == "CONCLUDED"})
