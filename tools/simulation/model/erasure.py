"""The model's erasure, which deletes jobs and all jobs that derive from them, a batch in each log entry."""

from __future__ import annotations

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V1_0
from cqueue.server.core.types.jobs import FINISHED
from cqueue.server.core.types.operations import Erase, Reach
from cqueue.server.core.types.tag_hashes import TagHashes, hash_of
from tools.simulation.model import children, rate_limits
from tools.simulation.model.jobs import Record, cleanup_of, limit_key
from tools.simulation.model.settle import remove
from tools.simulation.model.state import State


def erase(state: State, operation: Erase, _reach: Reach | None) -> Record:
    """Note the jobs to erase."""
    state.erasing = [*state.erasing, *((job_id, operation.tags) for job_id in operation.ids)]
    state.erased_index = state.index
    return {}


def go_on(state: State) -> None:
    """Erase the next batch of jobs, and put their clean-ups, children and next jobs at the end of the list."""
    erased, state.erased_index = [], state.index
    for _ in range(min(state.due_max, constants.ERASED_JOBS_MAX)):
        for job_id, tags in state.erasing[:1]:
            if job := state.find(job_id):
                if is_of_others(state, job, tags):
                    state.erasing = state.erasing[1:]
                    continue
                erased.append(job)
                delete(state, job, tags)
            state.unique_keys = [key for key in state.unique_keys if key["job_id"] != job_id]
            state.erasing = [*state.erasing[1:], *((each["id"], tags) for each in derived_from(state, job_id))]
            state.erased_ids = list(dict.fromkeys([*state.erased_ids, job_id]))
    if not state.erasing:
        state.erased_ids = state.erased_ids[-constants.ERASED_IDS_MAX :]
    for job in filter(limit_key, erased):
        for name in (job["queue"], job["dead_letter_source"]):
            forget_key(state, name, limit_key(job))


def derived_from(state: State, job_id: int) -> list[Record]:
    """The clean-ups, children and next jobs of a job."""
    derived = [each for each in state.jobs if cleanup_of(each).failed_id == job_id]
    derived += [each for each in state.jobs if each["origin"] and each["origin"].parent_id == job_id]
    return derived + [each for each in state.jobs if each["creator_id"] == job_id]


def is_of_others(state: State, job: Record, tags: TagHashes) -> bool:
    """Whether a job belongs to another customer than these tags name, or still works for one."""
    for name in job["tags"].keys() & dict(tags):
        if is_shared(state, job, name, job["tags"][name]) or (name, hash_of(job["tags"][name])) not in tags:
            return True
    return False


def is_shared(state: State, job: Record | None, name: str, value: str) -> bool:
    """Whether a job or one of its ancestors has this tag, and has yet to work for another value of it."""
    if job is None:
        return False
    if (
        name in state.shared_tags.get(job["id"], [])
        and job["status"] not in FINISHED
        and job["tags"].get(name) == value
    ):
        return True
    return is_shared(state, job["origin"] and state.find(job["origin"].parent_id), name, value)


def delete(state: State, job: Record, tags: TagHashes) -> None:
    """Delete a job. An erasure by tags cancels no child that the job still wanted."""
    parent = job["origin"] and job["origin"].is_kept and state.find(job["origin"].parent_id)
    if parent and parent["status"] != "CONCLUDED" and state.rules >= V1_0:
        state.erased_children = [*state.erased_children, job["id"]]
    are_wanted = tags and job["status"] not in {"CANCELLED", "EXPIRED"} and not cleanup_of(job).job_id
    wanted, before = children.ids_of(job) if are_wanted else [], len(state.planned)
    remove(state, job)
    added = [("let_go" if each in wanted else action, each) for action, each in state.planned[before:]]
    state.planned = [*state.planned[:before], *added]


def forget_key(state: State, name: str, key: str) -> None:
    """Forget all about a limit key of the queue `name`, unless a ready or leased job has the key."""
    if key in map(limit_key, state.jobs_of(name, "QUEUED", "IN_PROGRESS")):
        return
    for field in ("buckets", "balances", "old_limits") if state.has_queue(name) else ():
        state.queue(name)[field] = rate_limits.without(state.queue(name)[field], key)
    state.waiters = [each for each in state.waiters if each["limit"] != (name, key)]
    state.missed = {who: each for who, each in state.missed.items() if each["limit"] != (name, key)}
    state.brief = {who: each for who, each in state.brief.items() if each[0] != (name, key)}
