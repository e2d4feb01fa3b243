"""The model's child jobs that their family has given up, or whose failure an ancestor has handled."""

from __future__ import annotations

from msgspec.structs import replace

from cqueue.server.core.types.feature_level import V0_9
from cqueue.server.core.types.operations import Redrive, Update
from tools.simulation.model import children
from tools.simulation.model.jobs import REDRIVABLE, Record, cleanup_of, show_job
from tools.simulation.model.records import Records


def ancestor_of(state: Records, job: Record) -> int:
    """The id of the nearest ancestor that has given a job up, or 0."""
    parent = job["origin"] and state.find(job["origin"].parent_id)
    if not parent or job["origin"].given_up_by:
        return int(job["origin"].given_up_by) if job["origin"] else 0
    has_stopped = parent["status"] in {"CANCELLED", "EXPIRED"} or parent["cancel_requested_ms"]
    return int(parent["id"]) if has_stopped or cleanup_of(parent).job_id else ancestor_of(state, parent)


def show(state: Records, job: Record) -> Record:
    """The job as a response shows it, with the ancestor that has given it up."""
    return show_job(job) | {"origin": job["origin"] and replace(job["origin"], given_up_by=ancestor_of(state, job))}


def has_handled_failure(job: Record) -> bool:
    """Whether a job has the step `NAME#handled`, and no result for `NAME`."""
    results = [f"{name}#handled" for name, step in job["steps"] if not step.is_error]
    return any(name.endswith("#handled") and name not in results for name, _ in job["steps"])


def has_handled_below(state: Records, job: Record) -> bool:
    """Whether a failed child that the job still awaits has handled a failure, or has such a child itself."""
    found = [state.find(child_id) for name in children.unused(job) for child_id in children.groups_of(job)[name]]
    failed = [child for child in found if child and (child["dead_letter_source"] or child["status"] in REDRIVABLE)]
    return any(has_handled_failure(child) or has_handled_below(state, child) for child in failed)


def is_handled(state: Records, job: Record) -> bool:
    """Whether a job, or one of its ancestors, has handled a failure, or is a child that its parent no longer awaits."""
    if has_handled_failure(job):
        return True
    if not job["origin"]:
        return False
    parent = state.find(job["origin"].parent_id)
    if parent is None or parent["status"] == "CONCLUDED":
        return True
    awaited = [child_id for name in children.unused(parent) for child_id in children.groups_of(parent)[name]]
    return job["id"] not in awaited or is_handled(state, parent)


def why_skipped(state: Records, job: Record, operation: Redrive | Update | None) -> str | None:
    """The error code if an operation that would run a job again has to skip the job."""
    if operation and operation.by_filter and state.rules >= V0_9 and ancestor_of(state, job):
        return "given_up"
    is_skipped = operation and operation.skip_handled and (is_handled(state, job) or has_handled_below(state, job))
    return "handled" if is_skipped else None
