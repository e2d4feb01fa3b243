"""Handles `Erase`: deletes jobs with their descendants, next jobs and clean-ups, and all that was copied from them.

An erasure goes from the top down, a batch of jobs in each log entry. A job is deleted before the jobs that derive
from it are looked up, so it cannot add any more. Until the last job is gone, no dependent or child learns of the end of
another job: it would be cancelled, and that would start its clean-up.

An erasure by tags spares the jobs of other customers, with all that derives from them; see `is_spared`.

The files of the members still have the bytes afterwards; `replica.erasures` takes care of these. A late report
or answer for an erased job brings bytes back into the log, so it counts as one more erasure; see `settle.settle_one`.
"""

from cqueue.server.core.handlers.blocking import cancel_cleanup, doomed_dependents
from cqueue.server.core.lifecycle import queue_limits, transitions
from cqueue.server.core.state.children import groups_of
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.id_sets import each_of
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import CANCELLED, CONCLUDED, EXPIRED, FINISHED, IN_PROGRESS, Job
from cqueue.server.core.types.operations import Erase
from cqueue.server.core.types.queries import TraceJobs
from cqueue.server.core.types.results import Accepted, Traced
from cqueue.server.core.types.tag_hashes import TagHashes, hash_of


def begin(state: State, operation: Erase) -> Accepted:
    """Note the jobs to erase. `go_on` deletes the first of them at the end of this log entry."""
    state.erasing += operation.ids
    state.erasing_tags += [operation.tags] * len(operation.ids)
    state.erased_index = state.index
    return Accepted()


def go_on(state: State) -> None:
    """Erase the next jobs. After the last job, remove the errors of all deleted jobs from events and statistics."""
    limit_keys: set[tuple[str, str]] = set()
    for _ in range(min(state.due_max, constants.ERASED_JOBS_MAX)):
        if not state.erasing:
            break
        job_id, tags = state.erasing[0], state.erasing_tags.popleft()
        if (job := state.jobs.get(job_id)) is not None:
            if is_spared(state, job, tags):
                state.erasing.popleft()
                continue
            if job.limit_key:
                limit_keys.update([(name, job.limit_key) for name in (job.queue, _source_of(job))])
            _delete(state, job, tags)
        for taken in state.uniques.left_by(job_id):
            state.uniques.free(taken)
        state.erased_ids[state.erasing.popleft()] = None
        derived = derived_ids(state, job_id)
        state.erasing += derived
        state.erasing_tags += [tags] * len(derived)
    if state.rules.erasure_spares_shared_limits:
        limit_keys = {(queue, key) for queue, key in limit_keys if queue}  # without a queue, a key is a shared limit
    queue_limits.forget_unused_keys(state, sorted(limit_keys))
    state.erased_index, state.erased_ms = state.index, state.now_ms
    if not state.erasing:
        state.forget_errors(None)
        if len(state.erased_ids) > constants.ERASED_IDS_MAX:
            state.erased_ids = dict.fromkeys(list(state.erased_ids)[-constants.ERASED_IDS_MAX :])


def is_spared(state: State, job: Job, tags: TagHashes) -> bool:
    """Whether a job has another value of one of the tags, or has yet to do the work of a duplicate with one."""
    own = [(name, hashed) for name, hashed in tags if name in job.tags]
    return any(hash_of(job.tags[name]) != hashed or _is_shared(state, job, name) for name, hashed in own)


def _is_shared(state: State, job: Job, name: str) -> bool:
    """Whether a job, or an ancestor with the same value of the tag, is unfinished and also works for another value."""
    shared = state.erasure_notes.shared_tags
    for each in state.lineage(job):
        is_shared = name in shared.get(each.id, ()) and each.status not in FINISHED
        if is_shared and each.tags.get(name) == job.tags[name]:
            return True
    return False


def _delete(state: State, job: Job, tags: TagHashes) -> None:
    """Delete a job, and note that for its parent. Its spared children run on, unless the job had given them up."""
    parent = _needing_parent(state, job)
    if parent is not None and state.rules.erasures_have_notes:
        state.erasure_notes.erased_children.setdefault(parent.id, []).append(job.id)
    has_given_up = job.status in {CANCELLED, EXPIRED} or job.cleanup.job_id
    sweeps_before = len(state.children.sweeps)
    transitions.purge(state, job)
    if tags and not has_given_up:
        state.children.let_go_instead(groups_of(job).values(), sweeps_before)
    cancel_cleanup(state, job.cleanup.job_id, f"job {job.id} was purged")


def _needing_parent(state: State, job: Job) -> Job | None:
    """The parent of a job, if that parent may still ask for the job's outcome."""
    if job.origin is None or not job.origin.is_kept:
        return None
    parent = state.jobs.get(job.origin.parent_id)
    return parent if parent is not None and parent.status != CONCLUDED else None


def _source_of(job: Job) -> str:
    return job.details.dead_letter_source if job.details else ""


def derived_ids(state: State, job_id: int) -> list[int]:
    """The ids of the stored clean-ups, children and next jobs of a job, which may itself be deleted."""
    child_ids = state.children.ids_of(job_id) if state.children.is_parent(job_id) else ()
    return [*state.dependencies.cleanups(job_id), *child_ids, *each_of(state.next_jobs.get(job_id))]


def _stored_or_linked(state: State, ids: list[int]) -> list[int]:
    """The ids without those of deleted jobs from which no stored job derives, such as most jobs of a purge."""
    linked = {*state.dependencies.parents_among(ids), *state.next_jobs.among(ids)}
    linked.update(filter(state.children.by_parent.__contains__, ids))
    linked.update([job.id for job in state.jobs.stored(ids)])
    return [job_id for job_id in ids if job_id in linked]


def trace(state: State, query: TraceJobs) -> Traced:
    """Answer `TraceJobs`, without changing the state."""
    pending, traced = _stored_or_linked(state, query.ids), Traced()
    seen: set[int] = set()
    while pending and len(seen) < constants.PAGE_JOBS_MAX:
        if (job_id := pending.pop()) in seen:
            continue
        seen.add(job_id)
        job = state.jobs.get(job_id)
        if job is not None and is_spared(state, job, query.tags):
            traced.spared.append(job_id)
            continue
        pending += derived_ids(state, job_id)
        if job is not None:
            _add_traced(state, job, traced)
    traced.left = pending
    traced.gathers = _gathers_of(state, traced)
    return traced


def _add_traced(state: State, job: Job, traced: Traced) -> None:
    """Add a job to the answer, with what its erasure means for other jobs."""
    traced.ids.append(job.id)
    traced.dependents += doomed_dependents(state, job.id, constants.LOOK_JOBS_MAX)
    if job.status == IN_PROGRESS:
        traced.running.append(job.id)
    if parent := _needing_parent(state, job):
        traced.parents.append(parent.id)
    if task_id := job.tags.get("task_id"):
        traced.task_ids.append(task_id)
    attributes = (job.details and job.details.attributes) or {}
    if "celery_chord" in attributes and job.status not in FINISHED:
        traced.chords.append(attributes["celery_chord"].value)


def _gathers_of(state: State, traced: Traced) -> list[tuple[int, str]]:
    """The steps under which parents have the traced jobs. A task of Celery never asks for the results of children."""
    not_of_celery = [job for job in state.jobs.some(traced.ids) if "task_id" not in job.tags]
    groups = {job.origin.group for job in not_of_celery if job.origin}
    gathers = []
    for parent in state.jobs.some(sorted(set(traced.parents))):
        gathers += [(parent.id, name) for name, ranges in groups_of(parent).items() if ranges[0][0] in groups]
    return gathers
