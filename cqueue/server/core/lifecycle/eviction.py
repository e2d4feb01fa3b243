"""Decides whether new data fits into the cluster's memory and into quotas, and evicts finished jobs so that it does.

Data fits if it would fit without the finished jobs that can be deleted. That is decided from the counts of
`memory.accounts` before anything is deleted, so a refused request deletes nothing. Up to feature level 6, jobs
were deleted first, and from the queue with the most jobs instead of the most bytes.

- Within a group of statuses, eviction starts in the queue with the most bytes of that group.
- A concluded dependency of a failed job is evicted last of the concluded jobs, and a failed dependency after its
  dependent.
- Once 99 % of the limit is used, cancelled and expired jobs are deleted until 10 % is available for results, or until
  they take only 10 % themselves. `dead_deleted` reports the expired jobs among them, but not the cancelled ones.
- Jobs that fit into the margin, jobs of transient queues, the only child of a step, and steps evict only concluded
  jobs. A job that does not fit into the margin is treated like an ordinary enqueue, which may evict failed jobs.
"""

from bisect import insort
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from cqueue.server.core.lifecycle.finished_lists import STOPPED, SUCCESSES, oldest
from cqueue.server.core.lifecycle.retention import delete_job
from cqueue.server.core.memory.accounts import RETENTION_LISTS, Quota
from cqueue.server.core.memory.job_memory import (
    BASE_BYTES,
    CHILD_BYTES,
    RESERVED_FOR_NEW_BYTES,
    needed_by,
    options_needed,
    reserved_for,
)
from cqueue.server.core.state import early_deletions
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.grouping import grouped
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import EXPIRED, QUEUED, Job
from cqueue.server.core.types.operations import NewJob
from cqueue.server.core.types.results import Refusal

NEARLY_FULL_PERCENT: Final = 99
_ALL: Final = RETENTION_LISTS - 1
_CONCLUDED: Final = 1
"""How many of a queue's retention lists may be emptied. A result is not worth a job that can be redriven."""


class Share(NamedTuple):
    """How much of a quota a kind of request may fill, and how many of the retention lists it may empty for that.

    cluster_percent: how much of the cluster's limits it may fill. Above 100, it evicts only concluded jobs there, too.
    """

    percent: int
    list_count: int = _CONCLUDED
    cluster_percent: int = 100

    @property
    def has_cluster_margin(self) -> bool:
        """Whether the request may exceed the cluster's limits."""
        return self.cluster_percent > FULL.percent


NEW_WORK: Final = Share(100, _ALL)
"""Only requests that add new work delete jobs that can be redriven. The other shares are for reports on held jobs."""
FULL: Final = Share(100)
PARENTS: Final = Share(constants.QUOTA_PARENTS_PERCENT)
MARGIN: Final = Share(constants.QUOTA_MARGIN_PERCENT)
OF_TRANSIENT: Final = MARGIN._replace(cluster_percent=MARGIN.percent)

Needs = Mapping[str, int]
"""{queue: bytes that a request adds to it}."""


def evict_to_fit(state: State, added_bytes: int, *, only_concluded: bool = False) -> bool:
    """Delete finished jobs so that `added_bytes` fit into the cluster's memory. Returns whether they fit."""
    if state.taken_bytes + added_bytes <= state.max_bytes:
        return True
    list_count = _CONCLUDED if only_concluded else _ALL
    if state.rules.eviction_is_decided_first and not _can_fit(state, added_bytes, list_count):
        return False
    _delete(state, state.queues, list_count, lambda: state.taken_bytes + added_bytes > state.max_bytes)
    return state.rules.eviction_is_decided_first or state.taken_bytes + added_bytes <= state.max_bytes


def _can_fit(state: State, added_bytes: int, list_count: int = _ALL, percent: int = 100) -> bool:
    return (
        state.taken_bytes - sum(state.usage.finished_bytes[:list_count]) + added_bytes
        <= state.max_bytes * percent // 100
    )


def check_memory(
    state: State, news: list[NewJob], *, has_options: bool, are_linked: bool = False, share: Share = NEW_WORK
) -> Refusal | None:
    """The refusal if the jobs do not fit into `share` of their quotas, or into the cluster; otherwise None.

    are_linked: the jobs are children or next jobs.
    Once the jobs are stored, the caller calls `trim`. Up to feature level 6, this check deletes finished jobs itself.
    """
    extra_bytes = are_linked * CHILD_BYTES
    added_bytes = needed(state, news) + len(news) * extra_bytes
    if has_options and state.rules.memory_counts_options:
        added_bytes += options_needed(news)
    is_near = state.accounts.quotas and not has_space(
        state, {new.queue for new in news}, added_bytes + reserved_for(news)
    )
    if is_near and (refusal := check_quotas(state, needs_of(news, extra_bytes), share)):
        return refusal
    if state.taken_bytes + added_bytes <= state.max_bytes:
        return None
    if share.has_cluster_margin:
        return None if _can_fit(state, added_bytes, _CONCLUDED, share.cluster_percent) else cluster_full(state)
    fits = _can_fit if state.rules.eviction_is_decided_first else evict_to_fit
    return None if fits(state, added_bytes) else cluster_full(state)


def cluster_full(state: State) -> Refusal:
    """The refusal at the cluster's limit."""
    return Refusal("queue_full", f"the jobs of the cluster take up {state.max_bytes} bytes, the most they may")


def needed(state: State, news: list[NewJob]) -> int:
    """Memory that new jobs will take without their options, in bytes."""
    job_bytes = BASE_BYTES if state.rules.memory_counts_options else constants.JOB_BYTES
    total = len(news) * job_bytes
    for new in news:
        total += len(new.payload)
    return total


def needs_of(news: list[NewJob], extra_bytes: int = 0) -> dict[str, int]:
    """The bytes that new jobs need in the quotas of each queue, with `extra_bytes` more for each job."""
    by_queue = grouped([new.queue for new in news], news)
    return {queue: needed_by(alike) + reserved_for(alike) + len(alike) * extra_bytes for queue, alike in by_queue}


def has_space(state: State, queues: Iterable[str], added_bytes: int) -> bool:
    """Whether `added_bytes` fit into each quota of these queues without a deletion; a quick check for batches."""
    for queue in queues:
        for quota in state.accounts.quotas_of(queue):
            if quota.bytes + added_bytes > quota.max_bytes:
                return False
    return True


def check_quotas(state: State, needs: Needs, share: Share = NEW_WORK, source: str | None = None) -> Refusal | None:
    """The refusal if the data does not fit into `share` of each quota of its queues; otherwise None.

    source: the queue from which the data moves. Its quotas have counted the data already.
    """
    counted = () if source is None else state.accounts.quotas_of(source)
    for quota, added_bytes in by_quota(state, needs).items():
        if quota not in counted and kept_bytes(quota, share) + added_bytes > quota.limit(share.percent):
            is_too_large = share == NEW_WORK and added_bytes > quota.max_bytes
            why = f"is smaller than the {added_bytes} bytes of this request" if is_too_large else "is used up"
            return Refusal("queue_full", f"the quota {quota.pattern!r} of {quota.max_bytes} bytes {why}")
    return None


def by_quota(state: State, needs: Needs) -> dict[Quota, int]:
    """The bytes that a request adds to each quota."""
    added: dict[Quota, int] = {}
    for queue, added_bytes in needs.items():
        for quota in state.accounts.quotas_of(queue):
            added[quota] = added.get(quota, 0) + added_bytes
    return added


def kept_bytes(quota: Quota, share: Share) -> int:
    """What a quota holds without the finished jobs that a request with this share may delete."""
    return quota.bytes - sum(quota.finished_bytes[: share.list_count])


def share_of_children(state: State, parent: Job, children: list[NewJob]) -> Share:
    """How much of their quotas children may fill, up to feature level 7. `lifecycle.families` has the later rule.

    An old family gets extra capacity. If even that is full, one family at a time may use the margin, until each of its
    descendants has ended or sleeps. The caller then calls `lend_margin`.
    """
    if not state.accounts.quotas:
        return FULL
    root = state.lineage(parent)[-1]
    if state.now_ms < root.created_ms + constants.PARENT_WAIT_MS:
        return FULL
    if check_quotas(state, needs_of(children, CHILD_BYTES), PARENTS) is None:
        return PARENTS
    others = {quota.family_id for new in children for quota in state.accounts.quotas_of(new.queue)} - {0, root.id}
    unfinished = (state.jobs[job_id] for other in others for job_id in state.children.unfinished_descendants(other))
    do_all_sleep = all(job.details and job.details.waits_for for job in unfinished)
    return MARGIN if do_all_sleep else PARENTS


def check_redrive(state: State, job: Job) -> Refusal | None:
    """The refusal if a job and the dependents that return with it cannot reserve their memory in their quotas again."""
    needs = Counter({job.queue: RESERVED_FOR_NEW_BYTES} if job.finished_index else {})
    if state.accounts.quotas and state.rules.redrive_counts_dependents:
        seen = {job.id}
        needs += _needs_of_dependents(state, [job.id], seen)
        if quotas := by_quota(state, needs).keys():
            # Dependents return over several log entries, so those of earlier redrives may not be counted yet.
            earlier_ids = [each.job_id for each in state.dependencies.ended if each.status == QUEUED]
            earlier = _needs_of_dependents(state, earlier_ids, seen)
            needs.update({name: size for name, size in earlier.items() if quotas & state.accounts.quotas_of(name)})
    return check_quotas(state, needs, PARENTS)


def _needs_of_dependents(state: State, pending_ids: list[int], seen: set[int]) -> Counter[str]:
    """The bytes for the jobs that were cancelled because of these jobs, also indirectly. Skips and extends `seen`."""
    needs: Counter[str] = Counter()
    while pending_ids:
        for job in filter(None, state.jobs.find(state.dependencies.children(pending_ids.pop()))):
            if job.id not in seen and job.was_cancelled_by_parent:
                seen.add(job.id)
                pending_ids.append(job.id)
                needs[job.queue] += RESERVED_FOR_NEW_BYTES
    return needs


def lend_margin(state: State, parent: Job, children: list[NewJob]) -> None:
    """Record that the family of `parent` has added children in the margin of their quotas."""
    family_id = state.lineage(parent)[-1].id
    for queue in {new.queue for new in children}:
        for quota in state.accounts.quotas_of(queue):
            quota.family_id = family_id


def trim(state: State, queues: Collection[str], share: Share = NEW_WORK) -> None:
    """After these queues have grown, delete finished jobs until their quotas and the cluster are within the limits."""
    trim_quotas(state, queues, share)
    if state.rules.eviction_is_decided_first:
        evict_to_fit(state, 0, only_concluded=share.has_cluster_margin)


def trim_quotas(state: State, queues: Collection[str], share: Share = NEW_WORK) -> None:
    """Delete finished jobs until the quotas of these queues are within `share`, if that can be reached."""
    if not state.accounts.overfull:
        return
    for queue in sorted(queues):
        for quota in state.accounts.quotas_of(queue):
            if quota.bytes > quota.max_bytes and kept_bytes(quota, share) <= quota.limit(share.percent):
                _trim_quota(state, quota, quota.limit(share.percent), share.list_count)


def _trim_quota(state: State, quota: Quota, most_bytes: int, list_count: int) -> None:
    if quota.bytes > most_bytes and any(quota.finished_bytes[:list_count]):
        _delete(state, quota.queues, list_count, lambda: quota.bytes > most_bytes)


def trim_results(state: State) -> None:
    """Before each log entry, delete concluded jobs where results have exceeded a margin or the cluster's limit."""
    accounts = state.accounts
    if accounts.overfull:
        for pattern in sorted(accounts.overfull):
            quota = accounts.quotas[pattern]
            _trim_quota(state, quota, quota.margin_bytes, _CONCLUDED)
            quota.is_exceeded = quota.bytes > quota.max_bytes
            if not quota.is_exceeded:
                accounts.overfull.discard(pattern)
    if 100 * state.taken_bytes > NEARLY_FULL_PERCENT * state.max_bytes:
        _free_share_of_successes(state)
        if state.taken_bytes > state.max_bytes:
            _delete(state, state.queues, _CONCLUDED, lambda: state.taken_bytes > state.max_bytes)


def _free_share_of_successes(state: State) -> None:
    """Delete cancelled and expired jobs until results have their share, or each result would push out the last one.

    Those jobs keep an equal share. If they take less, it is a backlog that leaves no memory for the results.
    """
    finished_bytes = state.usage.finished_bytes
    share_bytes = state.max_bytes // constants.SUCCESSES_SHARE

    def is_over() -> bool:
        if state.rules.results_spare_few_failures and finished_bytes[STOPPED] <= share_bytes:
            return False
        return state.taken_bytes - finished_bytes[SUCCESSES] > state.max_bytes - share_bytes

    has_both_kinds = finished_bytes[SUCCESSES] and finished_bytes[STOPPED]
    if has_both_kinds and state.rules.successes_keep_share and is_over():
        _delete(state, state.queues, STOPPED + 1, is_over, first_list=STOPPED)


def _delete(
    state: State, queues: Collection[str], list_count: int, is_over: Callable[[], bool], first_list: int = 0
) -> None:
    """Delete finished jobs of these queues while `is_over`: successes first, from the queue where they take the most.

    This stops after about `constants.ROOM_JOBS_MAX` jobs, and leaves the rest to later requests.
    """
    if len(state.jobs) == state.live:
        return
    deleted = 0
    fullest = _sorted_places(state, queues, list_count)
    while is_over() and deleted < constants.ROOM_JOBS_MAX and fullest:
        at, _, name = place = fullest.pop()
        if -at < first_list:
            continue
        if place not in _places(state, name, list_count):
            continue  # The list has changed, and is in `fullest` again under its new size.
        jobs = oldest(state, state.queues[name], -at, constants.SWEEP_JOBS_MAX)
        dependencies = [job.parents for job in jobs if job.parents]
        parents = state.jobs.stored([parent_id for each in dependencies for parent_id in each.ids])
        for job in jobs:
            if not is_over():
                break
            _note_deletion(state, job, is_for_results=first_list == STOPPED)
            delete_job(state, job)
            deleted += 1
        # Parents that are no longer spared have joined the lists of their queues.
        for changed in {name, *(parent.queue for parent in parents)}:
            if changed in queues:
                for place in _places(state, changed, list_count):
                    insort(fullest, place)


def _note_deletion(state: State, job: Job, *, is_for_results: bool) -> None:
    """Record an eviction for the status. The eviction of a cancelled job is no problem."""
    is_reported = job.status == EXPIRED or (is_for_results and not state.rules.cancelled_jobs_go_unreported)
    if state.rules.results_spare_few_failures and is_reported:
        early_deletions.note(state.early_deletions, job.queue, "memory", state.now_ms, is_dead=False)
    else:
        state.note_early_deletion([job], "memory")


def _sorted_places(state: State, queues: Collection[str], list_count: int) -> list[tuple[int, int, str]]:
    # A quota with a small share of all queues sorts its own lists faster.
    if state.rules.eviction_goes_by_bytes and 20 * len(queues) > len(state.queues):
        return state.accounts.retention_lists(queues, list_count)
    return sorted([place for name in queues for place in _places(state, name, list_count)])


def _places(state: State, name: str, list_count: int) -> list[tuple[int, int, str]]:
    """Sort keys for the first `list_count` retention lists of a queue. The highest key is emptied first."""
    queue = state.queues.get(name)
    if queue is None:
        return []
    sizes = (
        queue.account.finished_bytes if state.rules.eviction_goes_by_bytes else list(map(len, queue.retention_lists))
    )
    return [(-at, size, name) for at, size in enumerate(sizes[:list_count]) if size]
