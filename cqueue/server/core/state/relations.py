"""Indexes of related jobs: parents and the jobs that depend on them (children), order keys, and unique keys.

These are indexes: `cqueue.server.core.handlers.blocking` decides what follows for jobs that wait for others.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterable, Iterator, Sized
from itertools import islice, starmap, takewhile
from typing import Final, cast

from msgspec import Struct
from msgspec.msgpack import Decoder
from msgspec.structs import replace

from cqueue.server.core.memory.accounts import Accounts
from cqueue.server.core.memory.job_memory import ORDER_KEY_BYTES, UNIQUE_KEY_BYTES
from cqueue.server.core.memory.shared_pages import SortedRows, keep_utf8, utf8_bytes
from cqueue.server.core.structures.id_sets import Few, Ids, add_id, discard_id, each_of, ids_of, with_id, without_id
from cqueue.server.core.structures.job_table import ById
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.types.jobs import DEAD, FINISHED, QUEUED, REDRIVABLE, Job, Parents, Status, Unique


class Ended(Struct, array_like=True, frozen=True, gc=False):
    """A job that has ended or was redriven, and whose children have not all been notified.

    status: how the job ended; None if it was purged while unfinished, QUEUED if it was redriven.
    last: the id of the newest child to notify.
    notified: the id of the newest child notified so far.
    """

    job_id: int
    status: Status | None
    last: int
    notified: int = 0


class _Children(Struct, gc=False):
    """The ids of the jobs that depend on one job, and how many of them are unfinished or ended without success."""

    ids: Ids
    unfinished: int = 0
    redrivable: int = 0
    cleanup_ids: tuple[int, ...] = ()

    @property
    def last(self) -> int:
        """The id of the newest child."""
        return _last(self.ids)

    def after(self, job_id: int) -> int | None:
        """The lowest id above `job_id`, or None."""
        if isinstance(self.ids, SortedList):
            return self.ids.after(job_id)
        return next((other for other in ids_of(self.ids) if other > job_id), None)


def _last(ids: Ids) -> int:
    return ids.last if isinstance(ids, SortedList) else ids_of(ids)[-1]


class Dependencies:
    """For each job, the jobs that depend on it (its children). Rebuilt from `jobs.Parents`, so not in snapshots.

    ended: jobs whose children are to be notified, in order.
    """

    __slots__ = ("_children", "ended")

    def __init__(self) -> None:
        self._children: ById[_Children] = ById()
        self.ended: deque[Ended] = deque()

    def load(self, job: Job) -> None:
        """Add a job from a snapshot, or a new clean-up. Jobs must be added in order of id."""
        if job.parents is not None:
            self.add(job.id, job.parents)
            for parent_id in job.parents.ids:
                self.count(parent_id, job.status not in FINISHED, job.status in REDRIVABLE)
                if parent_id == job.cleanup.failed_id:
                    self._children[parent_id].cleanup_ids += (job.id,)

    def add(self, job_id: int, parents: Parents) -> None:
        """Register a job with its parents. Add jobs in order of id, and call `count` for each parent afterwards."""
        for parent_id in parents.ids:
            children = self._children.get(parent_id)
            if children is None:
                self._children.put(parent_id, _Children(job_id))
            else:
                children.ids = with_id(children.ids, job_id)

    def forget(self, job_id: int, parents: Parents) -> None:
        """Remove a deleted job."""
        for parent_id in parents.ids:
            children = self._children[parent_id]
            left = without_id(children.ids, job_id)
            if left is None:
                self._children.remove(parent_id)
            else:
                children.ids = left
            if job_id in children.cleanup_ids:
                children.cleanup_ids = tuple([each for each in children.cleanup_ids if each != job_id])

    def count(self, parent_id: int, unfinished: int, redrivable: int) -> None:
        """Add to the numbers of a job's unfinished and redrivable children, or subtract from them."""
        children = self._children[parent_id]
        children.unfinished += unfinished
        children.redrivable += redrivable

    def is_needed(self, job_id: int) -> bool:
        """Whether an unfinished job depends on the job `job_id`."""
        children = self._children.get(job_id)
        return children is not None and children.unfinished > 0

    def redrivable(self, job_id: int) -> int:
        """How many of the jobs that depend on it have ended without success."""
        children = self._children.get(job_id)
        return 0 if children is None else children.redrivable

    def children(self, job_id: int, count_max: int | None = None) -> list[int]:
        """The ids of the jobs that depend on it, ascending: all of them, or the first `count_max`."""
        children = self._children.get(job_id)
        return [] if children is None else list(islice(each_of(children.ids), count_max))

    def cleanups(self, job_id: int) -> tuple[int, ...]:
        """The ids of the stored clean-ups of a job, which may itself be deleted."""
        children = self._children.get(job_id)
        return () if children is None else children.cleanup_ids

    def parents_among(self, ids: list[int]) -> list[int]:
        """Those of `ids` on which a stored job depends."""
        return self._children.among(ids)

    def end(self, job_id: int, status: Status | None) -> None:
        """Schedule the notification of the job's children that it has ended."""
        if self.is_needed(job_id):
            self.ended.append(Ended(job_id, status, self._children[job_id].last))

    def redriven(self, job_id: int) -> None:
        """Schedule the notification of the job's children that it was redriven."""
        children = self._children.get(job_id)
        if children is not None:
            self.ended.append(Ended(job_id, QUEUED, children.last))

    def to_notify(self, ended: Ended) -> Iterator[int]:
        """The ids of the children still to notify, ascending. Children may be deleted during the iteration."""
        children = self._children.get(ended.job_id)
        child_id = children and children.after(ended.notified)
        while children and child_id and child_id <= ended.last:
            yield child_id
            child_id = children.after(child_id)


class _Waitlist(Struct, gc=False):
    """The unfinished jobs with one order key: `first` may run (0 once it has ended), and the `others` wait."""

    first: int
    others: Ids | None = None


class OrderKeys:
    """For each queue and order key, the waitlist of unfinished jobs: the first may run, and the others are BLOCKED.

    A waitlist is ordered by `Job.order_position`, also when a redriven job returns to it.

    _cleanups: the sorted positions of the clean-ups in each waitlist that has any.
    ended: names of the waitlists whose first job has ended, in order; empty between two operations.
    """

    __slots__ = ("_accounts", "_cleanups", "_waitlists", "ended")

    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self._waitlists: Sharded[str, _Waitlist] = Sharded()
        self._cleanups: dict[str, list[tuple[int, int]]] = {}
        self.ended: list[str] = []

    def __len__(self) -> int:
        return len(self._waitlists)

    def queues(self) -> Iterator[str]:
        """The queue of each waitlist."""
        return (name.partition("\0")[0] for name in self._waitlists)

    def is_taken(self, queue: str, key: str) -> bool:
        """Whether an order key has a waitlist."""
        return self._waitlists.get(name_of(queue, key)) is not None

    def first_of(self, queue: str, key: str) -> int:
        """The id of the first job with an order key; 0 if there is none."""
        waitlist = self._waitlists.get(name_of(queue, key))
        return 0 if waitlist is None else waitlist.first

    def enter(self, job: Job) -> bool:
        """Add an unfinished job to the waitlist of its order key. Returns whether the job is first, and so may run."""
        name = name_of(job.queue, job.order_key)
        if job.cleanup.failed_id:
            insort(self._cleanups.setdefault(name, []), job.order_position)
        waitlist = self._waitlists.get(name)
        if waitlist is None:
            self._waitlists.put(name, _Waitlist(job.id))
            self._accounts.grow(job.queue, ORDER_KEY_BYTES)
            return True
        waitlist.others = with_id(waitlist.others, job.id)
        return False

    def overtake(self, job: Job) -> None:
        """Move a job to the front of its waitlist. The job that was first waits again."""
        waitlist = self._waitlists[name_of(job.queue, job.order_key)]
        waitlist.others = with_id(without_id(waitlist.others, job.id), waitlist.first)
        waitlist.first = job.id

    def leave(self, job: Job) -> None:
        """Remove a job that has ended."""
        name = name_of(job.queue, job.order_key)
        waitlist = self._waitlists[name]
        if job.cleanup.failed_id:
            del self._cleanups[name][bisect_left(self._cleanups[name], job.order_position)]
            if not self._cleanups[name]:
                del self._cleanups[name]
        if waitlist.first == job.id:
            waitlist.first = 0
            self.ended.append(name)
        else:
            waitlist.others = without_id(waitlist.others, job.id)

    def advance(self, name: str) -> int | None:
        """Make the next job the first of its waitlist, and return its id; None: the waitlist is empty."""
        waitlist = self._waitlists[name]
        job_id = next(iter(each_of(waitlist.others)), None)
        if job_id is None:
            self._waitlists.remove(name)
            self._accounts.grow(name.partition("\0")[0], -ORDER_KEY_BYTES)
        else:
            if name in self._cleanups:
                _, job_id = min((job_id, job_id), self._cleanups[name][0])
            waitlist.others = without_id(waitlist.others, job_id)
            waitlist.first = job_id
        return job_id

    def first(self, job: Job) -> int:
        """The id of the first job on the waitlist of the unfinished `job`."""
        return self._waitlists[name_of(job.queue, job.order_key)].first

    def count_behind(self, job: Job) -> int:
        """How many jobs wait behind a job that is the first of its order key."""
        others = self._waitlists[name_of(job.queue, job.order_key)].others
        return len(cast("Sized", each_of(others)))

    def is_held_back(self, job: Job) -> bool:
        """Whether an unfinished job has to wait for another one with its order key."""
        return bool(job.order_key) and self.first(job) != job.id

    def dump(self) -> list[int]:
        """For a snapshot, the id of the first job of each waitlist on which other jobs wait."""
        return sorted(waitlist.first for waitlist in self._waitlists.values() if waitlist.others is not None)

    def load(self, jobs: Iterable[Job], firsts: list[int]) -> None:
        """Rebuild the waitlists from the jobs of a snapshot. `firsts` is the result of `dump`."""
        with_key = [job for job in jobs if job.order_key]
        ordered = [job for job in with_key if job.status not in FINISHED]
        known = frozenset(firsts)
        for job in sorted(ordered, key=lambda job: job.id not in known):
            self.enter(job)


class Taken(Struct, array_like=True, frozen=True, gc=False):
    """A unique key of a queue, and the job that holds it.

    until_ms: the end of the key's time window; 0 if the key has no window.
    is_left: the job was deleted or has moved to another queue, but the key stays taken.
    """

    queue: str
    key: str
    job_id: int
    until_ms: int
    is_left: bool = False


TakenRow = tuple[str, str, int, int, bool]
"""The fields of a `Taken`, which are encoded alike, and sort by queue and key."""
_ROWS_BY_NAME: Final = Decoder(dict[str, TakenRow])
_ROWS: Final = Decoder(list[TakenRow])


class UniqueKeys:
    """The unique keys that are taken, and the job that holds each: at most one job per key and queue.

    The scope of a key (`jobs.Unique`) determines how long it is taken. A key with a window can outlive its job.

    - A moved job takes its key along, and a key with a window also stays taken in the old queue. A purge frees the key
      in the job's last queue, and deleting a queue frees all its keys. A debounce does not change a key's scope or
      window.
    - The automatic move to a dead-letter queue succeeds even if another job has the key there. That job keeps the key.
    - A job of the scope `queued` that returns is cancelled if a new job has taken its key, unless it has dependents or
      steps, or the new job is CANCELLED or EXPIRED.

    _taken: {queue and key, see `name_of`: entry}. windows: when the windows end, by the same names.
    text_bytes: the size of these names in UTF-8.
    _left: {job id: names of the keys that stay taken although the job was deleted or has moved away}.
    _left_names: the same names in order, so that those of one queue are adjacent.
    _leased: {name: ids of the jobs in progress}, for keys that only waiting jobs hold.
    """

    __slots__ = ("_accounts", "_leased", "_left", "_left_names", "_taken", "text_bytes", "windows")

    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self._taken: Sharded[str, Taken] = Sharded()
        self.text_bytes = 0
        self.windows: TimerWheel[str] = TimerWheel()
        self._left: ById[tuple[str, ...]] = ById()
        self._left_names: SortedList[str] = SortedList()
        self._leased: Sharded[str, Few] = Sharded()

    def __len__(self) -> int:
        return len(self._taken)

    def queues(self) -> Iterator[str]:
        """The queue of each key that is taken."""
        return (taken.queue for taken in self._taken.values())

    def holder(self, queue: str, key: str, now_ms: int) -> int | None:
        """The id of the job that holds `key`, or None."""
        taken = self._taken.get(name_of(queue, key))
        # The sweep is limited per entry, so that an expired window may still be here.
        if taken is None or (taken.until_ms and taken.until_ms <= now_ms):
            return None
        return taken.job_id

    def take(self, queue: str, key: str, job_id: int, until_ms: int) -> None:
        """Let `job_id` hold `key`, which must be free, expired, or held by a job that is being replaced."""
        name = name_of(queue, key)
        taken = Taken(queue, key, job_id, until_ms)
        before = self._taken.add(name, taken)
        if before is None:
            self._accounts.grow(queue, UNIQUE_KEY_BYTES)
            self.text_bytes += utf8_bytes(name)
        else:
            self.windows.discard(before.until_ms, name)
            self._unlist(before)
            self._taken.put(name, taken)
        if until_ms:
            self.windows.add(until_ms, [name])

    def take_for(self, job: Job, unique: Unique, now_ms: int) -> None:
        """Take the key of a new or redriven job."""
        until_ms = now_ms + unique.window_ms if unique.scope == "window" else 0
        self.take(job.queue, unique.key, job.id, until_ms)

    def follow(self, job: Job, queue: str, now_ms: int, *, returns: bool = True) -> None:
        """Let a job take its key in the queue to which it is about to move, unless another job has it there.

        A key's time window continues until its end, in both queues. With `returns`, the job also takes the key in a
        queue where the key is still taken from the job's own earlier stay.
        """
        unique = job.details and job.details.unique
        if not unique:
            return
        taken = self._taken.get(name_of(job.queue, unique.key))
        until_ms = taken.until_ms if taken is not None and taken.job_id == job.id else 0
        self.release(job)
        free_for = {None, job.id} if returns else {None}
        if (unique.scope != "window" or until_ms > now_ms) and self.holder(queue, unique.key, now_ms) in free_for:
            self.take(queue, unique.key, job.id, until_ms)

    def take_again(self, job: Job, now_ms: int) -> None:
        """Take the key of a job that returns to a waiting status, unless it is taken or has a window."""
        unique = job.details and job.details.unique
        if unique and unique.scope != "window" and self.holder(job.queue, unique.key, now_ms) is None:
            self.take(job.queue, unique.key, job.id, 0)

    def other_holder(self, job: Job, now_ms: int) -> int | None:
        """The id of another job that holds the unique key of `job`; None if the key is free or `job` holds it."""
        unique = job.details and job.details.unique
        holder = self.holder(job.queue, unique.key, now_ms) if unique else None
        return None if holder == job.id else holder

    def release(self, job: Job, *, in_window: bool = False) -> None:
        """Free a job's unique key if the job holds it. A key with a time window is freed only if `in_window` is set."""
        unique = job.details and job.details.unique
        if not unique or (unique.scope == "window" and not in_window):
            return
        taken = self._taken.get(name_of(job.queue, unique.key))
        if taken is not None and taken.job_id == job.id:
            self.free(taken)

    def sweep(self, now_ms: int, count_max: int) -> None:
        """Free up to `count_max` keys whose window has ended."""
        for name in self.windows.take_due(now_ms, count_max):
            self._remove(name)

    def lease(self, job: Job, unique: Unique) -> None:
        """Record that a job is leased, if its unique key has the scope `queued` and so is free for a newer job."""
        if unique.scope == "queued":
            add_id(self._leased, name_of(job.queue, unique.key), job.id)

    def end_lease(self, job: Job, unique: Unique) -> None:
        """Record that a job is no longer in progress."""
        if unique.scope == "queued":
            discard_id(self._leased, name_of(job.queue, unique.key), job.id)

    def leased(self, queue: str, key: str) -> tuple[int, ...]:
        """The ids of the leased jobs with this unique key in the scope `queued`, which frees it during a lease."""
        if not self._leased:
            return ()
        return ids_of(self._leased.get(name_of(queue, key)))

    def leave(self, queue: str, key: str, job_id: int) -> None:
        """Mark a unique key as left behind if the job, which was deleted or has moved away, still holds it."""
        name = name_of(queue, key)
        taken = self._taken.get(name)
        if taken is not None and taken.job_id == job_id and not taken.is_left:
            self._taken.put(name, replace(taken, is_left=True))
            self._left.put(job_id, (*(self._left.get(job_id) or ()), name))
            self._left_names.add(name)

    def left_by(self, job_id: int) -> list[Taken]:
        """The unique keys that a job still holds in queues from which it was deleted or has moved away."""
        return [self._taken[name] for name in self._left.get(job_id) or ()]

    def left_in(self, queue: str) -> list[Taken]:
        """The unique keys of a queue that are still taken although their jobs were deleted or have moved away."""
        prefix = name_of(queue, "")
        names = takewhile(lambda name: name.startswith(prefix), self._left_names.since(prefix))
        return [self._taken[name] for name in names]

    def free(self, taken: Taken) -> None:
        """Free a key, whatever its scope."""
        name = name_of(taken.queue, taken.key)
        self._remove(name)
        if taken.until_ms:
            self.windows.discard(taken.until_ms, name)

    def _unlist(self, taken: Taken) -> None:
        if taken.is_left:
            own = name_of(taken.queue, taken.key)
            self._left_names.remove(own)
            self._left.put(taken.job_id, tuple([name for name in self._left[taken.job_id] if name != own]))
            if not self._left[taken.job_id]:
                self._left.remove(taken.job_id)

    def _remove(self, name: str) -> None:
        taken = self._taken[name]
        self._unlist(taken)
        self._accounts.grow(taken.queue, -UNIQUE_KEY_BYTES)
        self._taken.remove(name)
        self.text_bytes -= utf8_bytes(name)

    def entries(self) -> list[Taken]:
        """All entries, by queue and key."""
        return list(starmap(Taken, self.dump()))

    def dump(self) -> SortedRows[TakenRow]:
        """The same for a snapshot."""
        rows = SortedRows(_ROWS)
        for part in self._taken.copied_values(_ROWS_BY_NAME):
            rows.add(part)
        return rows

    def load(self, taken: Iterable[Taken]) -> None:
        """Restore from a snapshot."""
        for each in taken:
            keep_utf8(each.key)
            self.take(each.queue, each.key, each.job_id, each.until_ms)
            if each.is_left:
                self.leave(each.queue, each.key, each.job_id)


class DeadDebounced:
    """The debounced jobs that are DEAD or dead letters, by their key and the queue in which they died.

    A redrive starts only the newest job of each key, because that job has the payload that was asked for last.
    """

    __slots__ = ("_ids",)

    def __init__(self) -> None:
        self._ids: Sharded[str, Ids] = Sharded()

    def add(self, job: Job) -> None:
        """Add a job to the index if it is debounced, and is DEAD or a dead letter."""
        if name := self._name_of(job):
            self._ids.put(name, with_id(self._ids.get(name), job.id))

    def discard(self, job: Job) -> None:
        """Remove a job from the index. Call this before the job is deleted, revived or moved."""
        if name := self._name_of(job):
            left = without_id(self._ids[name], job.id)
            if left is None:
                self._ids.remove(name)
            else:
                self._ids.put(name, left)

    def newer_than(self, job: Job) -> int | None:
        """The id of the newest dead debounced job with the same key as `job`; None if none is newer than `job`."""
        newest = _last(self._ids[name]) if (name := self._name_of(job)) else job.id
        return None if newest == job.id else newest

    @staticmethod
    def _name_of(job: Job) -> str:
        details = job.details
        if details is None or details.unique is None or not details.is_debounced:
            return ""
        died_in = details.dead_letter_source or (job.queue if job.status == DEAD else "")
        return died_in and name_of(died_in, details.unique.key)


def name_of(queue: str, key: str) -> str:
    """Join a queue name and a unique or order key into one index key. Neither part contains control characters."""
    return f"{queue}\0{key}"
