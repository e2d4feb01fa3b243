"""The model's margin beyond the cluster's limits. Each job has its own `loan` and `waiter`, and all sums are new."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from msgspec.structs import replace

from cqueue.server.core.lifecycle.eviction import Share
from cqueue.server.core.lifecycle.margin import (
    ADMITTED_PERCENT,
    NEWCOMER_RANK,
    NO_CAPACITY,
    OVERSIZED_RANK,
    SAME_KEY_RANK,
    WAKING_SLACK,
)
from cqueue.server.core.memory.job_memory import BASE_BYTES, CHILD_BYTES, RESERVED_FOR_NEW_BYTES, STEP_BYTES
from cqueue.server.core.state.margin import Size
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V1_4, V1_5, V1_6
from cqueue.server.core.types.operations import Dequeue, Spawning
from tools.simulation.model.jobs import UNFINISHED, Record, cleanup_of, fairness_key, needed_bytes
from tools.simulation.model.state import State, place


def add_jobs(state: State, job: Record, item: Spawning, share: Share, enqueue: Callable[..., Record]) -> Record:
    """Enqueue the new jobs of a report, if necessary with a loan. A job that gets no room becomes a waiter."""
    if state.rules < V1_4:
        return enqueue(share=share)
    growth = Size(len(item.jobs), sum(needed_bytes(new) + CHILD_BYTES for new in item.jobs))
    fits = growth.fits(free(state))
    loan = None
    inherited = Size()
    last_id = state.last_job_id
    if item.step and not item.offset:
        growth += Size(0, RESERVED_FOR_NEW_BYTES)
    if not item.step and item.conclusion:
        growth -= freed_by(state, job)
        inherited = total([job])
    wanted = (growth + inherited).at_most(growth - free(state))
    if not fits and may_borrow(state, job, wanted - inherited, quarters_for(state, job, item)):
        loan = wanted
    is_admitted = fits or bool(loan)
    if is_admitted:
        share = share._replace(cluster_percent=ADMITTED_PERCENT)
    added = enqueue(share=share)
    if "ids" in added:
        lend(state, job, item, loan, [each for each in added["ids"] if each > last_id])
    elif added["code"] == "queue_full" and not is_admitted and not growth.fits(free(state, only_concluded=False)):
        become_waiter(state, job, item, growth)
    return added


def freed_by(state: State, job: Record) -> Size:
    """The room that the conclusion of a job frees."""
    is_kept = job["origin"] or job["id"] in state.needed_ids()
    return Size(1, 0 if is_kept else BASE_BYTES + len(job["payload"]))


def shares_oldest_key(state: State, job: Record, item: Spawning) -> bool:
    """Whether a parent has the fairness key of the first job of the oldest family."""
    loans = sorted([each["loan"] for each in holders(state)], key=lambda loan: loan["rank"])
    keys = [fairness_key(each) for each in state.jobs if loans and each["id"] == loans[0]["family_id"]]
    is_parent_with_key = bool(item.step and fairness_key(job))
    return is_parent_with_key and fairness_key(job) in keys


def quarters_for(state: State, job: Record, item: Spawning) -> int:
    """How many quarters of the shared part a job may fill as a newcomer."""
    families = {each["loan"]["family_id"] for each in holders(state)}
    is_new_borrower = state.borrower_of(job) not in families
    stays_behind = shares_oldest_key(state, job, item) and is_new_borrower and len(families) > 1
    if are_older_families_idle(state, job) and not stays_behind:
        return 4
    return 1 if shares_oldest_key(state, job, item) else 2


def become_waiter(state: State, job: Record, item: Spawning, growth: Size) -> None:
    """Note that a job waits for so much room."""
    own = holders(state, state.borrower_of(job))
    is_oversized = not (total(own) + growth.at_most(growth - free(state))).fits(part(state, 4))
    without_loan = SAME_KEY_RANK if shares_oldest_key(state, job, item) else NEWCOMER_RANK
    rank = OVERSIZED_RANK if is_oversized else rank_of(own, without_loan)
    job["waiter"] = {"type": job["type"], "token": job["lease_token"], "growth": growth, "rank": rank}
    expects_capacity = state.rules < V1_5 or has_working_family(state)
    job["waiter"]["guards"] = rank < SAME_KEY_RANK and expects_capacity
    waiting = {state.borrower_of(each) for each in state.jobs if each["waiter"]}
    may_end = any(each["loan"]["family_id"] not in waiting for each in holders(state))
    steps_count = state.rules >= V1_6 and rank != OVERSIZED_RANK and may_end
    job["waiter"]["steps"] = millionths_of_steps(state, job) if steps_count else 0
    return_to_own_place(job)


def millionths_of_steps(state: State, job: Record) -> int:
    """The share of a part that the steps of a job take beyond the cluster's limit."""
    excess = max(-free(state, only_concluded=False).bytes, 0)
    taken = min(sum(STEP_BYTES + len(step.value) for _, step in job["steps"]), excess)
    return min(10**6 * taken // (part(state, 4).bytes or 1), 10**6 // constants.LARGE_WAITERS_MIN)


def with_fewer_jobs(state: State, operation: Dequeue) -> Dequeue:
    """Beyond the limit, a dequeue for the newest family's type gets as many jobs as fill a part with such steps."""
    loans = sorted([each["loan"] for each in holders(state)], key=lambda loan: loan["rank"])
    first = state.find(loans[-1]["family_id"]) if loans and state.rules >= V1_6 else None
    if not (first and first["steps"]) or free(state, only_concluded=False).bytes >= 0:
        return operation
    if first["queue"] not in operation.queues or not (operation.types is None or first["type"] in operation.types):
        return operation
    most = part(state, 4).bytes // sum(STEP_BYTES + len(step.value) for _, step in first["steps"])
    return replace(operation, count=min(operation.count, max(most, constants.LARGE_WAITERS_MIN)))


def types_full_of_steps(state: State, queue: str) -> set[str]:
    """The types of a queue whose waiters have a whole part in their steps."""
    sums: Counter[str] = Counter()
    for job in state.jobs:
        if job["waiter"] and job["queue"] == queue:
            sums[job["waiter"]["type"]] += job["waiter"]["steps"]
    return {kind for kind, millionths in sums.items() if millionths >= 10**6}


def has_working_family(state: State) -> bool:
    """Whether a job in the margin is ready or runs, and does not wait for room. Only the newest loans count."""
    members: list[Record] = []
    for holder in sorted(holders(state), key=lambda job: (-job["loan"]["rank"], job["id"])):
        if len(members) >= constants.OLDER_FAMILIES_MAX:
            break
        if len(descendants(state, holder)) >= constants.OLDER_FAMILIES_MAX:
            return True
        members += [holder, *descendants(state, holder)]
    return any(each["status"] in {"QUEUED", "IN_PROGRESS"} and not each["waiter"] for each in members)


def lend(state: State, job: Record, item: Spawning, loan: Size | None, ids: list[int]) -> None:
    """Give the loan to the parent or to the next jobs. In a cluster that is half full, the new jobs go first."""
    new_jobs = [new for new in state.jobs_of(None, *UNFINISHED) if new["id"] in ids]
    if loan or not Size(state.jobs_max // 2, state.bytes_max // 2).fits(free(state, only_concluded=False)):
        ahead = state.root_of(job) if item.step else job
        for new in new_jobs:
            new.update(returns=1, rejoined=(ahead["id"], ahead["created_ms"]))
    if not (loan and new_jobs):
        return
    family_id = state.borrower_of(job)
    if not item.step and len(new_jobs) == 1 and (shared(state) + loan).fits(part(state, 4)):
        family_id = new_jobs[0]["id"]
    owners = [job] if item.step else new_jobs
    rank = rank_of(holders(state, family_id), ids[0])
    for number, owner in enumerate(owners):
        size = total([owner]) + Size((loan.jobs + number) // len(owners), (loan.bytes + number) // len(owners))
        owner["loan"] = {"family_id": family_id, "rank": rank, "size": size}
        return_to_own_place(owner)


def return_to_own_place(job: Record) -> None:
    """Undo that a job has joined the end of the line."""
    if place(job) > (job["id"],):
        job["rejoined"] = None


def free(state: State, *, only_concluded: bool = True) -> Size:
    """The room below the cluster's limits without the finished jobs that may be deleted."""
    kept_bytes = state.taken_bytes() - state.deletable_bytes(only_concluded=only_concluded)
    return Size(state.jobs_max - len(state.jobs_of(None, *UNFINISHED)), state.bytes_max - kept_bytes)


def part(state: State, quarters: int) -> Size:
    """So many quarters of what the oldest family may borrow."""
    return Size(*(most * quarters // (4 * constants.MARGIN_SHARE) for most in (state.jobs_max, state.bytes_max)))


def holders(state: State, family_id: int | None = None) -> list[Record]:
    """The jobs with a loan, of one family or of all."""
    return [job for job in state.jobs if job["loan"] and family_id in {None, job["loan"]["family_id"]}]


def rank_of(owners: list[Record], default: int) -> int:
    """The rank of the oldest family of these jobs, which have loans."""
    return min((int(job["loan"]["rank"]) for job in owners), default=default)


def total(jobs: list[Record]) -> Size:
    """The sum of the loans of these jobs."""
    return sum((job["loan"]["size"] for job in jobs if job["loan"]), Size())


def shared(state: State) -> Size:
    """What all families but the oldest have borrowed."""
    return total([job for job in holders(state) if job["loan"]["rank"] > rank_of(holders(state), 0)])


def may_borrow(state: State, job: Record, added: Size, quarters: int) -> bool:
    """Whether the family of a job may borrow more, if a newcomer may fill so many quarters of the shared part."""
    own = holders(state, state.borrower_of(job))
    if rank_of(own, 0) == rank_of(holders(state), 0):
        fits = (total(own) + added).fits(part(state, 4))
    else:
        fits = (shared(state) + added).fits(part(state, max(quarters, 3) if own else quarters))
    if added.fits(Size()):
        return True
    return fits and is_open(state, job, added)


def is_open(state: State, job: Record, added: Size) -> bool:
    """Whether failed parents keep at most a part. For the family of a clean-up, all three parts count together."""
    failed_bytes = sum(each["failed_bytes"] for each in state.jobs)
    most = part(state, 4).bytes
    first = state.find(state.borrower_of(job))
    is_cleanup = first is not None and cleanup_of(first).failed_id > 0
    if failed_bytes <= most:
        return True
    return is_cleanup and failed_bytes + (total(state.jobs) + added).bytes <= 3 * most


def are_older_families_idle(state: State, job: Record) -> bool:
    """Whether no job of an older family is ready, runs, or waits for room that it could get."""
    rank = rank_of(holders(state, state.borrower_of(job)), NEWCOMER_RANK)
    older = [each for each in holders(state) if each["loan"]["rank"] < rank]
    older += [each for holder in older for each in descendants(state, holder)]
    return len(older) <= constants.OLDER_FAMILIES_MAX and all(
        each["waiter"]["rank"] == OVERSIZED_RANK if each["waiter"] else each["status"] in {"SCHEDULED", "BLOCKED"}
        for each in older
    )


def descendants(state: State, job: Record) -> list[Record]:
    """The descendants of a job that have not ended."""
    own = [each for each in state.jobs if each["origin"] and each["origin"].parent_id == job["id"]]
    unfinished = [each for each in own if each["status"] in UNFINISHED and not each["dead_letter_source"]]
    return unfinished + [each for child in own for each in descendants(state, child)]


def wait_for_room(state: State, job: Record, delay_ms: int) -> None:
    """Release a waiter, and drop its previous try from its history."""
    if [change["error"] for change in job["kept"][-3:]] == [None, NO_CAPACITY, None]:
        job.update(kept=job["kept"][:-3], forgotten=job["forgotten"] + 3)
    waiter = job["waiter"]
    spread_ms = constants.WAITER_GAP_MS * len([each for each in state.jobs if each["waiter"]])
    if waiter["type"] in types_full_of_steps(state, job["queue"]):
        spread_ms = max(spread_ms, constants.WAITER_GAP_MS * constants.OVERSIZED_WAITERS_MAX)
    state.wait_again(job, "release_later", "SCHEDULED", NO_CAPACITY, wait_ms=max(delay_ms, spread_ms))
    job["waiter"] = waiter if job["status"] == "SCHEDULED" else None


def wake_waiters(state: State) -> None:
    """Make the first waiters ready while they would get their room, and only a few waiters are awake."""
    waiters = sorted([job for job in state.jobs if job["waiter"]], key=lambda job: job["waiter"]["rank"])
    for job in [job for job in waiters if job["status"] == "SCHEDULED" and not state.paused_ms]:
        growth = job["waiter"]["growth"]
        awake = [each for each in waiters if each["status"] != "SCHEDULED"]
        has_room = may_borrow(state, job, growth.at_most(growth + WAKING_SLACK - free(state)), 1)
        in_vain = state.rules >= V1_5 and job["waiter"]["guards"] and not awake and not has_working_family(state)
        should_wake = has_room or in_vain
        if not should_wake or len(awake) >= constants.WOKEN_WAITERS_MAX:
            return
        job["due_ms"] = 0
        state.change_status(job, "become_due", "QUEUED")


def guarded_types(state: State, queue: str) -> set[str]:
    """The types of a queue with a waiter that guards its type alone, or with many or large other waiters."""
    waiters = [job["waiter"] for job in state.jobs if job["waiter"] and job["queue"] == queue]
    kinds = [each["type"] for each in waiters]
    many = {kind for kind in kinds if kinds.count(kind) >= constants.OVERSIZED_WAITERS_MAX}
    return many | types_full_of_steps(state, queue) | {each["type"] for each in waiters if each["guards"]}


def guards(state: State, queue: str, types: tuple[str, ...] | None) -> bool:
    """Whether a consumer of these types has to stay for jobs that wait for room."""
    if state.is_paused(queue):
        return False
    return any(not types or kind in types for kind in guarded_types(state, queue))


def closed_types(state: State, queue: str) -> set[str]:
    """The guarded types without a ready job that is a child, has a loan, or has run and kept its place."""
    guarded = guarded_types(state, queue)
    for job in state.jobs_of(queue, "QUEUED") if guarded else ():
        has_kept_place = job["lease_token"] and place(job) <= (job["id"],)
        if job["origin"] or job["loan"] or has_kept_place:
            guarded.discard(job["type"])
    return guarded
