"""Counts the memory of each queue, of each quota and of the cluster. `lifecycle.eviction` enforces the limits.

Every change of memory is booked to the `Account` of one queue, which passes it on to the cluster's totals and to the
quotas that match the queue's name. So no count needs a scan. `core.memory.job_memory` says what takes how much.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Container
from typing import Final

from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import reaches

CHANGE_BYTES: Final = 150
"""The bytes counted for each change in a job's history. From feature level 5 on, a job's first change counts twice."""
RETENTION_LISTS: Final = 5
"""The number of a queue's retention lists; see `Queue.retention_lists`. The jobs of the last list are not evicted."""
ListKey = tuple[int, int, str]
"""The sort key of a retention list: (its negated number, its bytes, its queue). The highest key is emptied first."""


class Usage:
    """The totals of the cluster, in the parts that feature levels count differently.

    size: the sum of `job_memory.size` over all jobs. bytes: what that leaves out, such as options and indexes.
    later_bytes: what counts from feature level 4 on: labels of queues, and non-ASCII text in the logs of jobs.
    histories: number of jobs with stored changes.
    finished_bytes: the memory of the finished jobs in each kind of retention list.
    unsorted: the accounts whose `finished_bytes` have changed since `Accounts.retention_lists` sorted them.
    """

    __slots__ = ("bytes", "finished_bytes", "histories", "later_bytes", "size", "unsorted")

    def __init__(self) -> None:
        self.size = self.bytes = self.later_bytes = self.histories = 0
        self.finished_bytes = [0] * RETENTION_LISTS
        self.unsorted: set[str] = set()


class Quota:
    """A limit for the memory of all queues that match a pattern.

    bytes: what these queues and their schedules take, and what is reserved for their jobs.
    finished_bytes: as in `Usage`. reserved: as in `Account`.
    queues: the names of the matching accounts.
    is_exceeded: whether it held more than `max_bytes` when the current log entry began.
    family_id: the job whose descendants have last used the margin for their children; see `eviction.share_of_children`.
    """

    __slots__ = (
        "bytes",
        "family_id",
        "finished_bytes",
        "is_exceeded",
        "margin_bytes",
        "max_bytes",
        "pattern",
        "queues",
        "reserved",
    )

    def __init__(self, pattern: str, max_bytes: int) -> None:
        self.pattern, self.max_bytes = pattern, max_bytes
        self.margin_bytes = self.limit(constants.QUOTA_MARGIN_PERCENT)
        self.bytes = self.reserved = self.family_id = 0
        self.finished_bytes = [0] * RETENTION_LISTS
        self.queues: set[str] = set()
        self.is_exceeded = False

    def limit(self, percent: int) -> int:
        """So many percent of the quota, in bytes."""
        return self.max_bytes * percent // 100


class Account:
    """The memory of one queue: its jobs, their indexes and keys, and its labels.

    finished_bytes: as in `Usage`.
    reserved: the bytes that its unfinished jobs have not used yet; see `job_memory.reserved`. Only quotas count it.
    """

    __slots__ = ("_overfull", "_usage", "bytes", "finished_bytes", "name", "quotas", "reserved")

    def __init__(self, usage: Usage | None = None, overfull: set[str] | None = None, name: str = "") -> None:
        self.name = name
        self._usage = usage or Usage()
        self._overfull = set() if overfull is None else overfull
        self.bytes = 0
        self.finished_bytes = [0] * RETENTION_LISTS
        self.reserved = 0
        self.quotas: tuple[Quota, ...] = ()

    def grow(self, beyond: int = 0, *, size: int = 0, later: int = 0, histories: int = 0) -> None:
        """Book a change of memory, which may be negative, in the parts of `Usage`; `beyond` is its `bytes`."""
        usage, grown = self._usage, size + beyond
        usage.size += size
        usage.bytes += beyond
        if later or histories:
            usage.later_bytes += later
            usage.histories += histories
            grown += later + histories * CHANGE_BYTES
        self.bytes += grown
        for quota in self.quotas:
            quota.bytes += grown
            if quota.bytes > quota.max_bytes:
                self._overfull.add(quota.pattern)

    def reserve(self, grown: int) -> None:
        """Book a change of the memory that is reserved for unfinished jobs."""
        self.reserved += grown
        for quota in self.quotas:
            quota.reserved += grown
            quota.bytes += grown
            if quota.bytes > quota.max_bytes:
                self._overfull.add(quota.pattern)

    def grow_finished(self, rank: int, grown: int) -> None:
        """Book memory that joins one of the queue's retention lists, or leaves it if negative."""
        self.finished_bytes[rank] += grown
        self._usage.finished_bytes[rank] += grown
        self._usage.unsorted.add(self.name)
        for quota in self.quotas:
            quota.finished_bytes[rank] += grown


class Accounts:
    """All accounts and quotas. An account outlives its queue while unique keys stay taken there.

    overfull: the patterns of the quotas that may be exceeded. Only these can need deletions.
    _lists, _lists_of: the keys of all retention lists with jobs, in order and by queue, as of the last sorting.
    """

    def __init__(self, usage: Usage, queues: Container[str]) -> None:
        self._usage, self._queues = usage, queues
        self.by_queue: dict[str, Account] = {}
        self.quotas: dict[str, Quota] = {}
        self.overfull: set[str] = set()
        self._lists: list[ListKey] = []
        self._lists_of: dict[str, list[ListKey]] = {}

    def of(self, queue: str) -> Account:
        """The account of a queue, which is opened if necessary."""
        account = self.by_queue.get(queue)
        if account is None:
            quotas = self.quotas_of(queue)
            account = self.by_queue[queue] = Account(self._usage, self.overfull, queue)
            account.quotas = quotas
            for quota in quotas:
                quota.queues.add(queue)
        return account

    def grow(self, queue: str, beyond: int = 0) -> None:
        """Book memory to a queue that may not exist, and close its account if nothing is left of the queue."""
        account = self.of(queue)
        account.grow(beyond)
        if not account.bytes and queue not in self._queues:
            self._sort_lists(queue)
            del self.by_queue[queue]
            for quota in account.quotas:
                quota.queues.remove(queue)

    def retention_lists(self, queues: Collection[str], list_count: int) -> list[ListKey]:
        """The sorted keys of the first `list_count` retention lists of these queues, as far as the lists have jobs.

        A full cluster needs this order for each job that grows, so only the changed queues are sorted again.
        """
        for queue in list(self._usage.unsorted):
            self._sort_lists(queue)
        if queues is self._queues:
            return self._lists[bisect_left(self._lists, (1 - list_count,)) :]
        of_queues = [key for key in self._lists if key[2] in queues]
        return [key for key in of_queues if -key[0] < list_count]

    def _sort_lists(self, queue: str) -> None:
        self._usage.unsorted.discard(queue)
        for key in self._lists_of.pop(queue, ()):
            del self._lists[bisect_left(self._lists, key)]
        for rank, size in enumerate(self.by_queue[queue].finished_bytes):
            if size:
                self._lists_of.setdefault(queue, []).append((-rank, size, queue))
                insort(self._lists, (-rank, size, queue))

    def quotas_of(self, queue: str) -> tuple[Quota, ...]:
        """The quotas that match the name of a queue, by pattern."""
        account = self.by_queue.get(queue)
        if account is not None:
            return account.quotas
        return tuple([quota for pattern, quota in self.quotas.items() if reaches((pattern,), queue)])

    def grow_schedule(self, queue: str, grown: int) -> None:
        """Book the memory of a schedule to the quotas of its queue. The cluster's limit does not include schedules."""
        for quota in self.quotas_of(queue):
            quota.bytes += grown
            self.overfull.add(quota.pattern)

    def add_quota(self, pattern: str, max_bytes: int, schedules: list[tuple[str, int]]) -> None:
        """Add a quota with a new pattern, and count what it covers. schedules: (queue, bytes) of each schedule."""
        quota = Quota(pattern, max_bytes)
        self.quotas = dict(sorted({**self.quotas, pattern: quota}.items()))
        quota.bytes = sum([taken for queue, taken in schedules if reaches((pattern,), queue)])
        for queue, account in self.by_queue.items():
            if reaches((pattern,), queue):
                account.quotas = tuple(sorted([*account.quotas, quota], key=lambda each: each.pattern))
                quota.queues.add(queue)
                quota.bytes += account.bytes + account.reserved
                quota.reserved += account.reserved
                for rank, taken in enumerate(account.finished_bytes):
                    quota.finished_bytes[rank] += taken
        self.overfull.add(pattern)

    def drop_quota(self, pattern: str) -> None:
        """Delete a quota, which must exist."""
        quota = self.quotas.pop(pattern)
        self.overfull.discard(pattern)
        for account in [self.by_queue[queue] for queue in quota.queues]:
            account.quotas = tuple([each for each in account.quotas if each is not quota])
