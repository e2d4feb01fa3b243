"""Divides the capacity of a quota between families, so that the oldest family can finish, or dies with the reason.

Parents keep their children until they end. So families that each got a part of what they need would wait for each other
for ever. The oldest family may fill the quota and its margin. The others add children only while the children of all
families take at most half of the capacity that other jobs leave.
"""

from itertools import chain, islice, takewhile

from cqueue.server.core.lifecycle.eviction import FULL, MARGIN, Share, by_quota, check_quotas, kept_bytes, needs_of
from cqueue.server.core.memory.accounts import Quota
from cqueue.server.core.memory.job_memory import CHILD_BYTES
from cqueue.server.core.state.children import Family
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BLOCKED, FINISHED, Job
from cqueue.server.core.types.operations import NewJob
from cqueue.server.core.types.results import Refusal


def share_of_children(state: State, parent: Job, children: list[NewJob]) -> Share | Refusal:
    """How much of their quotas children may fill. `queue_full`: the parent waits; `lease_lost`: it has to die."""
    needs, root_id = needs_of(children, CHILD_BYTES), root_id_of(state, parent)
    for quota, added_bytes in by_quota(state, needs).items():
        family = state.families.setdefault(root_id, Family())
        family.granted.setdefault(quota.pattern, 0)
        kept, name = kept_bytes(quota, MARGIN), f"the quota {quota.pattern!r} of {quota.max_bytes} bytes"
        free_bytes = quota.margin_bytes - kept - added_bytes
        if free_bytes >= min(state.family_bytes[quota.pattern], kept) + added_bytes:
            continue
        if added_bytes > quota.margin_bytes:
            return Refusal(
                "lease_lost",
                f"the job's children need {added_bytes} bytes, which exceeds {name} plus its margin; raise the quota",
            )
        older_ids = _older_ids(state, quota, root_id)
        if free_bytes < 0 and not older_ids and _is_stuck(family, -free_bytes, state.now_ms):
            return Refusal(
                "lease_lost",
                f"the job's children do not fit: {name} is used up, and its usage is not dropping; raise the quota",
            )
        if free_bytes < 0 or not all(_sleeps(state, each) for each in older_ids):
            return Refusal(
                "queue_full",
                f"{name} is used up, or its remaining capacity is reserved for the children of an older job",
            )
    return MARGIN if check_quotas(state, needs, FULL) else FULL


def record_children(state: State, parent: Job, children: list[NewJob]) -> None:
    """Count the children that `share_of_children` has admitted."""
    for quota, added_bytes in by_quota(state, needs_of(children, CHILD_BYTES)).items():
        family = state.families[root_id_of(state, parent)]
        family.granted[quota.pattern] += added_bytes
        family.lacked_bytes = 0
        state.family_bytes[quota.pattern] += added_bytes


def root_id_of(state: State, parent: Job) -> int:
    """The id of the oldest ancestor that has not ended, or else of the job itself."""
    unfinished = [job for job in state.lineage(parent) if job.status not in FINISHED]
    return min([job.id for job in unfinished if not job.is_dead_letter], default=parent.id)


def family_id_of(state: State, job: Job) -> int:
    """The family for which a job borrows from the cluster's margin. Next jobs may continue their creator's family."""
    root_id, loans = root_id_of(state, job), state.margin.loans
    loan = loans.get(job.id, loans.get(root_id))
    return root_id if loan is None else loan.family_id


def _older_ids(state: State, quota: Quota, root_id: int) -> list[int]:
    """The roots of the quota's oldest families, as far as they are older than this one."""
    older = takewhile(lambda each: each != root_id, state.families)
    of_quota = (each for each in older if quota.pattern in state.families[each].granted)
    return list(islice(of_quota, constants.OLDER_FAMILIES_MAX))


def _sleeps(state: State, root_id: int) -> bool:
    """Whether all unfinished jobs of a family sleep, which may take days, or wait for the places of those that do."""
    jobs = (state.jobs[job_id] for job_id in chain([root_id], state.children.unfinished_descendants(root_id)))
    return all(map(_sleeps_or_needs_place, jobs))


def _sleeps_or_needs_place(job: Job) -> bool:
    if job.details and job.details.waits_for:
        return True
    return job.status == BLOCKED and job.needs_place


def _is_stuck(family: Family, lacked_bytes: int, now_ms: int) -> bool:
    """Record how many bytes the oldest family lacks. Returns whether that has not become less for a long time."""
    if not 0 < family.lacked_bytes <= lacked_bytes:
        family.lacked_bytes, family.lacked_ms = lacked_bytes, now_ms
    return now_ms >= family.lacked_ms + constants.FAMILY_STUCK_MS
