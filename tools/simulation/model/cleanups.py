"""The model's clean-ups, which are added when a job with `on_failure` has failed."""

from __future__ import annotations

from cqueue.server.core.types.feature_level import V0_8
from tools.simulation.model import children
from tools.simulation.model.jobs import FINISHED, REDRIVABLE, Record, cleanup_of
from tools.simulation.model.records import Records


def is_busy(state: Records, job_id: int) -> bool:
    """Whether a job has an unfinished descendant."""
    own = [job for job in state.jobs if job["origin"] and job["origin"].parent_id == job_id]
    groups = [[each["id"] for each in own if each["origin"].group == job["origin"].group] for job in own]
    return any(children.unfinished(state, ids) for ids in groups) or any(is_busy(state, job["id"]) for job in own)


def is_undone(state: Records, job: Record) -> bool:
    """Whether a job that is marked as undone still lacks its parent, or a job that it depends on."""
    awaited = [state.outcome(parent_id) for parent_id in (job["parents"].waits_for if job["parents"] else ())]
    is_alone = (job["origin"] and not job["origin"].is_kept) or not {None, *REDRIVABLE}.isdisjoint(awaited)
    return cleanup_of(job).is_undone and bool(is_alone)


def drop_action(state: Records, job: Record | None) -> str:
    """What happens to the children that a job gives up: "undo" in a family with a clean-up, and otherwise "drop"."""
    if job is None or cleanup_of(job).type or cleanup_of(job).is_undone:
        return "drop" if job is None else "undo"
    return drop_action(state, job["origin"] and state.find(job["origin"].parent_id))


def is_below_cleanup(state: Records, job: Record) -> bool:
    """Whether one of the stored ancestors of a job has `on_failure`."""
    parent = job["origin"] and state.find(job["origin"].parent_id)
    return bool(parent and (cleanup_of(parent).type or is_below_cleanup(state, parent)))


def why_no_purge(state: Records, job: Record, *, by_filter: bool) -> str | None:
    """The error code if a job is a clean-up that a filter must not delete, or if its clean-up may still need it."""
    is_owed = by_filter and cleanup_of(job).failed_id and job["status"] not in {"CONCLUDED", "CANCELLED"}
    is_needed = state.status(cleanup_of(job).job_id) not in {None, "CONCLUDED", "CANCELLED"}
    return (
        "cleanup_pending"
        if is_owed or is_needed or (is_below_cleanup(state, job) and is_busy(state, job["id"]))
        else None
    )


def why_no_rewind(state: Records, job: Record, *, loses_steps: bool) -> str | None:
    """The error code if a job that stays a dead letter would lose steps that its clean-up may still need."""
    is_needed = state.status(cleanup_of(job).job_id) not in {None, "CONCLUDED", "CANCELLED"}
    is_refused = loses_steps and job["dead_letter_source"] and is_needed and state.rules >= V0_8
    return "cleanup_pending" if is_refused else None


def why_no_redrive(state: Records, job: Record, *, force: bool = False) -> str | None:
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
        if is_undone(state, failed) and not force:
            return "cleanup_begun"
        failed = failed["origin"] and state.find(failed["origin"].parent_id)
    return None


def skipped_children(state: Records, job: Record) -> int:
    """How many failed children of a job cannot run again with it."""
    found = [state.find(child_id) for name in children.unused(job) for child_id in children.groups_of(job)[name]]
    failed = [child for child in found if child and (child["dead_letter_source"] or child["status"] in REDRIVABLE)]
    return len([child for child in failed if why_no_redrive(state, child)])
