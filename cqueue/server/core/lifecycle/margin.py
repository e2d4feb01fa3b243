"""Lets work that has begun finish in a full cluster: children and next jobs may borrow from a margin beyond its limits.

Parents keep their children until they end, so families that each got a part of what they need would wait for each other
for ever. As at a quota (`lifecycle.families`), the oldest family therefore has capacity of its own. But no job dies
here.

- The oldest family may borrow one *part*, which is 1/`constants.MARGIN_SHARE` of each limit.
- All other families share a second part. A family may start to borrow while half of that part is free, and continue
  while a quarter is free. The last quarter is for a family whose older families are all idle, which may take days.
- The children of failed parents may keep a third part. Beyond that, only clean-ups borrow, within all three parts,
  because a failed job cannot be deleted before its clean-up has ended.

A job that gets no loan waits, and holds back the jobs of its type that have not begun (`structures.gates`). That is
rare, because in a crowded cluster, new jobs take the place of their parent in the queue. While all families in
the margin sleep, only the jobs that have not begun can free any capacity, so a type is held back only by very many
waiters.

A slow customer soon has the oldest family. So further parents with that family's fairness key start to borrow
only within the first quarter, and hold their type back only if very many of them wait.

Steps are never refused, so each waiter may have stored large ones. Waiters therefore also hold back their type once
their steps take a part beyond the limit. That leaves their weight as it is, and so wakes no waiter. The steps count
only if a family in the margin can end, and that would help their job. Otherwise the type could stay held for ever.

The numbers and special cases:

- A cluster is crowded once unfinished work takes half of a limit.
- A waiter is released, and its handler runs again when capacity is free, or after `WAITER_GAP_MS` for each waiter. Its
  history keeps only the last try.
- "Very many" waiters are `OVERSIZED_WAITERS_MAX`. That number also applies if a family is too large for the margin.
- A sleeping family keeps its part until it ends, even if the usage falls below the limit. A job with 1,000 or more
  unfinished descendants never counts as sleeping.
- Steps hold a type back only from `LARGE_WAITERS_MIN` waiters on, but then for every fairness key, and even while all
  families sleep. These waiters retry after 100 seconds, or as soon as enough capacity is free.
- While the usage is above the limit, a dequeue for the type of the newest family in the margin gets only as many jobs
  as would fill a part with that family's steps, but at least 8.
- Jobs of transient queues, and the only child of a step, may always exceed both limits by 25 %.
"""

from collections.abc import Iterable, Iterator
from itertools import islice, takewhile
from typing import Final, NamedTuple

from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.lifecycle.families import family_id_of, root_id_of
from cqueue.server.core.lifecycle.finished_lists import SPARED_FAILURES, SUCCESSES
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.memory.job_memory import (
    BASE_BYTES,
    CHILD_BYTES,
    RESERVED_FOR_NEW_BYTES,
    STEP_BYTES,
    forget_last_changes,
    needed_by,
)
from cqueue.server.core.state.margin import Size, Waiter
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.gates import WHOLE_PPM
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED, IN_PROGRESS, QUEUED, Job
from cqueue.server.core.types.operations import Dequeue, Spawning
from cqueue.server.core.types.places import Rejoined
from cqueue.server.core.types.results import Refusal

NO_CAPACITY: Final = "the cluster had no room for the jobs that this job tried to enqueue"
"""The reason in the history of a job that waits for capacity."""
ADMITTED_PERCENT: Final = 1 << 40
"""As `Share.cluster_percent`, this lifts the cluster's limits, unless a lack of disk space has set them to 0."""
NEWCOMER_RANK: Final = 1 << 60
SAME_KEY_RANK: Final = NEWCOMER_RANK + 1
OVERSIZED_RANK: Final = 1 << 61
"""The ranks of waiters whose family has no loan, shares the oldest family's fairness key, or exceeds a whole part."""
WAKING_SLACK: Final = Size(0, 16_384)
"""Waking and leasing take memory, too. A waiter that only just fits would be woken and refused over and over."""
PARTS: Final = 3
WAKING_QUARTERS: Final = 1
STARTING_QUARTERS: Final = 2
CONTINUING_QUARTERS: Final = 3
ALL_QUARTERS: Final = 4
"""Up to how many quarters of the shared part a newcomer is woken, a family starts to borrow, and a family continues."""


class Plan(NamedTuple):
    """What the new jobs of a report add to the cluster, and what they borrow. `loan` is None if they get none."""

    growth: Size
    loan: Size | None
    is_admitted: bool


def plan(state: State, job: Job, item: Spawning) -> Plan:
    """Decide whether the new jobs of a report fit into the cluster or its margin, without evicting a failed job."""
    growth = Size(len(item.jobs), needed_by(item.jobs) + len(item.jobs) * CHILD_BYTES)
    if growth.fits(_free(state)):
        return Plan(growth, None, is_admitted=True)
    inherited = Size()
    if item.step and not item.offset:
        growth += Size(0, RESERVED_FOR_NEW_BYTES)  # for the steps and the history of the parent
    elif not item.step and item.conclusion is not None:
        is_kept = job.origin is not None or state.dependencies.is_needed(job.id)
        growth -= Size(1, 0 if is_kept else BASE_BYTES + len(job.payload))
        inherited = state.margin.size_of(job.id)
    loan = (growth + inherited).at_most(growth - _free(state))
    shares_oldest_key = _shares_oldest_key(state, job, item)
    is_admitted = _is_admitted(state, family_id_of(state, job), loan - inherited, shares_oldest_key=shares_oldest_key)
    return Plan(growth, loan if is_admitted else None, is_admitted)


def _is_admitted(state: State, family_id: int, added: Size, *, shares_oldest_key: bool) -> bool:
    """Whether a family may take `added` from the margin."""
    quarters = WAKING_QUARTERS if shares_oldest_key else STARTING_QUARTERS
    if _may_borrow(state, family_id, added, quarters):
        return True
    families = state.margin.families
    is_new_borrower = family_id not in families
    # Otherwise the idle families of a slow customer would fill the shared part, one after another.
    stays_behind = shares_oldest_key and is_new_borrower and len(families) != 1
    return not stays_behind and _may_overtake(state, family_id, added)


def _shares_oldest_key(state: State, job: Job, item: Spawning) -> bool:
    """Whether a parent has the fairness key of the oldest family. Refusing next jobs would repeat their handler."""
    if not item.step or not job.fairness_key:
        return False
    oldest = state.jobs.get(next(iter(state.margin.families), 0))
    return oldest is not None and oldest.fairness_key == job.fairness_key


def _free(state: State, lists: int = SUCCESSES + 1) -> Size:
    """The free capacity below the cluster's limits if so many retention lists were emptied. It may be negative."""
    kept_bytes = state.taken_bytes - sum(state.usage.finished_bytes[:lists])
    return Size(state.max_jobs - state.live, state.max_bytes - kept_bytes)


def _part(state: State, quarters: int = ALL_QUARTERS) -> Size:
    divisor = ALL_QUARTERS * constants.MARGIN_SHARE
    return Size(state.max_jobs * quarters // divisor, state.max_bytes * quarters // divisor)


def _borrowed_by(state: State, family_id: int) -> Size:
    family = state.margin.families.get(family_id)
    return Size() if family is None else family.size


def _fits_shared_part(state: State, added: Size, quarters: int) -> bool:
    shared = state.margin.size - _borrowed_by(state, next(iter(state.margin.families), 0))
    return (shared + added).fits(_part(state, quarters))


def _may_borrow(state: State, family_id: int, added: Size, quarters: int) -> bool:
    """Whether a family may borrow more. quarters: how much of the shared part it may fill, even as a newcomer."""
    families = state.margin.families
    if added.fits(Size()):
        return True
    if state.margin.failed_bytes > _part(state).bytes and not _is_cleanup_that_fits(state, family_id, added):
        return False
    if family_id == next(iter(families), family_id):
        return (_borrowed_by(state, family_id) + added).fits(_part(state))
    if family_id in families:
        quarters = max(quarters, CONTINUING_QUARTERS)
    return _fits_shared_part(state, added, quarters)


def _is_cleanup_that_fits(state: State, family_id: int, added: Size) -> bool:
    first = state.jobs.get(family_id)
    if first is None or not first.cleanup.failed_id:
        return False
    return state.margin.failed_bytes + state.margin.size.bytes + added.bytes <= PARTS * _part(state).bytes


def _may_overtake(state: State, family_id: int, added: Size) -> bool:
    """Whether a family may fill the shared part, because all older families are idle. Too many jobs count as busy."""
    if not _may_borrow(state, family_id, added, ALL_QUARTERS):
        return False
    families = state.margin.families
    holder_ids = (each for older in takewhile(family_id.__ne__, families) for each in families[older].holder_ids)
    ids = _with_descendants(state, holder_ids)
    are_idle = all(_is_idle(state, state.jobs[job_id]) for job_id in islice(ids, constants.OLDER_FAMILIES_MAX))
    return are_idle and next(ids, None) is None


def _with_descendants(state: State, job_ids: Iterable[int]) -> Iterator[int]:
    for job_id in job_ids:
        yield job_id
        yield from state.children.unfinished_descendants(job_id)


def _is_idle(state: State, job: Job) -> bool:
    """Whether a job will not free any capacity soon, and does not wait for capacity that it could get."""
    if job.id in state.margin.waiters:
        return state.margin.waiters[job.id].rank == OVERSIZED_RANK
    return job.status not in {QUEUED, IN_PROGRESS}


def record(state: State, job: Job, item: Spawning, loan: Size | None, new_ids: list[int]) -> None:
    """Record the loan for the jobs that a report has added. In a crowded cluster, let these jobs go first."""
    is_crowded = not Size(state.max_jobs // 2, state.max_bytes // 2).fits(_free(state, SPARED_FAILURES))
    if loan is None and not is_crowded:
        return
    added = [each for each in state.jobs.stored(new_ids) if each.status not in FINISHED]
    if not added:
        return
    family_id = family_id_of(state, job)
    rank = new_ids[0]
    if loan is not None and item.step:
        state.margin.lend(job.id, family_id, rank, loan)
        _return_to_own_place(state, job)
    elif loan is not None and len(added) == 1 and _fits_shared_part(state, loan, ALL_QUARTERS):
        family_id = added[0].id  # Otherwise an endless chain would stay the oldest family for ever.
    # A next job takes the id of its creator as its place. With the creator's place, a chain could stay ahead for ever.
    ahead = state.jobs[root_id_of(state, job)] if item.step else job
    for number, new in enumerate(added):
        with transitions.unindexed(state, new, is_ready=True):
            state.jobs.places.put(new.id, Rejoined(ahead.id, ahead.created_ms, new.id))
            if loan is not None and not item.step:
                own = Size((loan.jobs + number) // len(added), (loan.bytes + number) // len(added))
                state.margin.lend(new.id, family_id, rank, own)


def _return_to_own_place(state: State, job: Job) -> None:
    """Bring a leased job forward from the back of the queue, where a closed gate could keep it."""
    if state.jobs.place_of(job) > job.id:
        state.jobs.places.put(job.id, job.id)


def refuse(state: State, job: Job, item: Spawning, growth: Size) -> Refusal | None:
    """Let a job without a loan wait for capacity. Returns None if a limit other than the cluster's has refused it."""
    free = _free(state, SPARED_FAILURES)
    if growth.fits(free):
        return None
    family_id = family_id_of(state, job)
    rank = NEWCOMER_RANK
    weight = constants.OVERSIZED_WAITERS_MAX
    why = "is in use"
    if state.margin.failed_bytes > _part(state).bytes:
        why = "is taken by the children of failed parents: redrive or purge these parents"
    loan = growth.at_most(growth - _free(state))
    is_oversized = not (_borrowed_by(state, family_id) + loan).fits(_part(state))
    if is_oversized:
        rank = OVERSIZED_RANK
        weight = 1
        why = "is too small for this job's family"
    elif family_id in state.margin.families:
        rank = state.margin.families[family_id].rank
    elif _shares_oldest_key(state, job, item):
        rank = SAME_KEY_RANK
        weight = 1
    if weight > 1 and state.rules.sleepers_hold_back_no_type and _are_all_families_idle(state, job):
        weight = 1
    job.with_details()  # so that its end takes no path for plain jobs
    steps_ppm = _steps_ppm(state, job, free)
    if steps_ppm and (is_oversized or _do_all_families_wait(state, job)):
        steps_ppm = 0  # Only the backlog can free capacity for this job, and so must not be held back.
    state.add_waiter(
        job,
        Waiter(
            type=job.type, lease_token=job.lease_token, growth=growth, rank=rank, weight=weight, steps_ppm=steps_ppm
        ),
    )
    _return_to_own_place(state, job)
    limit = f"--max-jobs of {state.max_jobs}" if growth.jobs > free.jobs else f"--max-bytes of {state.max_bytes}"
    return Refusal("queue_full", f"the cluster has reached its {limit}, and the margin for work that has begun {why}")


def _do_all_families_wait(state: State, refused: Job) -> bool:
    """Whether each family in the margin waits for capacity itself, so that none of them will end and free any."""
    margin = state.margin
    if len(margin.families) > len(margin.waiters) + 1:
        return False
    waiting = {family_id_of(state, state.jobs[job_id]) for job_id in (refused.id, *margin.waiters)}
    return waiting.issuperset(margin.families)


def _steps_ppm(state: State, job: Job, free: Size) -> int:
    """How much of a part the steps of a waiter take. Steps that fit below the cluster's limit count nothing."""
    if not state.rules.steps_of_waiters_count or free.bytes >= 0:
        return 0
    ppm = WHOLE_PPM * min(_steps_bytes(job), -free.bytes) // max(_part(state).bytes, 1)
    return min(ppm, WHOLE_PPM // constants.LARGE_WAITERS_MIN)


def _steps_bytes(job: Job) -> int:
    return sum([STEP_BYTES + len(step.value) for step in steps_of(job).values()])


def deliveries_max(state: State, operation: Dequeue) -> int:
    """How many jobs a dequeue may lease. A closed gate cannot stop the jobs that a worker has prefetched.

    Beyond the cluster's limit, that is as many jobs as would fill a part with steps like those of the newest family.
    """
    if operation.count <= constants.LARGE_WAITERS_MIN or not state.rules.steps_of_waiters_count:
        return operation.count
    newest = state.jobs.get(next(reversed(state.margin.families), 0))
    if newest is None or newest.queue not in operation.queues or _free(state, SPARED_FAILURES).bytes >= 0:
        return operation.count
    is_wanted = operation.types is None or newest.type in operation.types
    steps_bytes = _steps_bytes(newest)
    if not (is_wanted and steps_bytes):
        return operation.count
    fitting = max(_part(state).bytes // steps_bytes, constants.LARGE_WAITERS_MIN)
    return min(operation.count, fitting)


def _are_all_families_idle(state: State, refused: Job) -> bool:
    """Whether no job in the margin is ready or runs, except to ask for capacity.

    Only the newest loans are examined, each as a whole, because its jobs have no order. A very large loan is busy.
    """
    most = constants.OLDER_FAMILIES_MAX
    examined = 0
    families = reversed(state.margin.families.values())
    for holder_id in (each for family in families for each in sorted(family.holder_ids)):
        for number, job_id in enumerate(_with_descendants(state, [holder_id])):
            needs_capacity = job_id == refused.id or job_id in state.margin.waiters
            if number == most:
                return False
            if not needs_capacity and not _is_idle(state, state.jobs[job_id]):
                return False
            examined += 1
        if examined >= most:
            break
    return True


def was_refused(state: State, job: Job) -> bool:
    """Whether the new jobs of a leased job were refused for lack of capacity under this lease."""
    waiter = state.margin.waiters.get(job.id)
    return waiter is not None and waiter.lease_token == job.lease_token


def wait_for_capacity(state: State, job: Job, delay_ms: int) -> None:
    """Release a job that `was_refused`. Its history keeps only the last try.

    The more jobs wait, the longer is the delay. Otherwise their tries could keep workers from freeing capacity.
    """
    waiter = state.margin.waiters[job.id]
    changes = job.with_details().changes[-3:]
    if [change.error for change in changes] == [None, NO_CAPACITY, None]:  # a lease, its release, and the delay's end
        forget_last_changes(job, len(changes), state.account_of(job))
    waiters = len(state.margin.waiters)
    if state.queues[job.queue].gates.is_full_of_steps(waiter.type):  # Each try moves all steps, so few count as many.
        waiters = max(waiters, constants.OVERSIZED_WAITERS_MAX)
    spread_ms = min(waiters * constants.WAITER_GAP_MS, constants.PARKED_MS_MAX)
    transitions.requeue(state, job, "release_later", max(delay_ms, spread_ms), NO_CAPACITY)
    if job.status not in FINISHED:  # A newer job with its unique key may have replaced it.
        state.add_waiter(job, waiter)


def wake_waiters(state: State) -> None:
    """At the end of a log entry, end the delay of the first waiters if their new jobs would fit now.

    A newcomer is woken only when much capacity is free, because a refusal of next jobs makes their handler run again.
    """
    margin = state.margin
    while margin.asleep and len(margin.waiters) - len(margin.asleep) < constants.WOKEN_WAITERS_MAX:
        job = state.jobs[margin.asleep.first[1]]
        growth = margin.waiters[job.id].growth
        loan = growth.at_most(growth + WAKING_SLACK - _free(state))
        has_capacity = _may_borrow(state, family_id_of(state, job), loan, WAKING_QUARTERS)
        if not has_capacity and not _guards_in_vain(state, job):
            return
        transitions.requeue(state, state.writable(job), "become_due")


def _guards_in_vain(state: State, job: Job) -> bool:
    """Whether a waiter holds back its type for families that have gone to sleep. Its next try ends that."""
    margin = state.margin
    if not state.rules.sleepers_hold_back_no_type or margin.waiters[job.id].weight == 1:
        return False
    return len(margin.asleep) == len(margin.waiters) and _are_all_families_idle(state, job)
