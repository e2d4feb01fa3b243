"""The model's clean-ups, which are added when a job with `on_failure` has failed."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cqueue.core.jobs import Cleanup
from cqueue.simulation.model import children
from cqueue.simulation.model.jobs import FINISHED, REDRIVABLE, WAITING, Record, cleanup_of

if TYPE_CHECKING:
    from cqueue.simulation.model.state import State


def is_busy(state: State, job_id: int) -> bool:
    """Whether a job has an unfinished descendant."""
    job = state.find(job_id)
    groups = children.groups_of(job).values() if job else ()
    return any(children.unfinished(state, ids) or any(is_busy(state, each) for each in ids) for ids in groups)


def why_no_redrive(state: State, job: Record, *, force: bool = False) -> str | None:
    """The error code if a clean-up keeps a job from running again, or if the job is an obsolete clean-up."""
    failed = state.find(cleanup_of(job).failed_id)
    if cleanup_of(job).failed_id and (failed is None or cleanup_of(failed).job_id != job["id"]):
        return "not_dead"
    failed = None if job["dead_letter_source"] and job["status"] in FINISHED else job
    while failed is not None:
        cleanup = state.find(cleanup_of(failed).job_id) or {"status": "gone", "lease_token": 1}
        needs_force = cleanup["lease_token"] or (failed is not job and cleanup["status"] != "BLOCKED")
        if cleanup_of(failed).job_id and (cleanup["status"] == "IN_PROGRESS" or (needs_force and not force)):
            return "cleanup_begun"
        failed = failed["origin"] and state.find(failed["origin"].parent_id)
    return None


def skipped_children(state: State, job: Record) -> int:
    """How many failed children of a job cannot run again with it."""
    found = [state.find(child_id) for name in children.unused(job) for child_id in children.groups_of(job)[name]]
    failed = [child for child in found if child and (child["dead_letter_source"] or child["status"] in REDRIVABLE)]
    return len([child for child in failed if why_no_redrive(state, child)])


def withdraw(state: State, job: Record, fate: str) -> None:
    """Cancel the clean-up of a job that has not failed after all, or was purged."""
    cleanup = state.find(cleanup_of(job).job_id)
    if cleanup_of(job).job_id:
        job["cleanup"] = Cleanup(job["cleanup"].type)
    if cleanup is not None and cleanup["status"] in WAITING:
        state.finish(cleanup, "cancel", "CANCELLED", f"job {job['id']} was {fate}")
