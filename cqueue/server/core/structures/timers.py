"""Deadlines and counts by time. No step takes long, even if millions of jobs have the same time."""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Final

from cqueue.server.core.structures.grouping import grouped
from cqueue.server.core.structures.sorted_list import SortedList

_BUCKET_BITS: Final = 6
_SPAN_BITS: Final = 16
_UNSORTED_MAX: Final = 16_384
"""The most keys in a bucket that is not sorted yet. Sorting them takes a few milliseconds."""
NEVER_MS: Final = 1 << 62


class _SortedBucket[Timed: (int, str, tuple[str, str])]:
    """The keys of one bucket in the order in which they are due. by_time: {due_ms: keys}, none of them empty."""

    __slots__ = ("by_time",)

    def __init__(self, bucket: dict[Timed, int]) -> None:
        self.by_time: dict[int, SortedList[Timed]] = {}
        for due_ms, keys in grouped(list(bucket.values()), list(bucket)):
            self.add(due_ms, keys)

    def __len__(self) -> int:
        return sum(map(len, self.by_time.values()))

    def __bool__(self) -> bool:
        return bool(self.by_time)

    def items(self) -> Iterator[tuple[Timed, int]]:
        return ((key, due_ms) for due_ms, keys in self.by_time.items() for key in keys)

    def add(self, due_ms: int, keys: list[Timed]) -> None:
        if due_ms not in self.by_time:
            self.by_time[due_ms] = SortedList()
        self.by_time[due_ms].add_all(sorted(keys))

    def discard(self, due_ms: int, key: Timed) -> None:
        if (keys := self.by_time.get(due_ms)) is not None:
            keys.discard(key)
            if not keys:
                del self.by_time[due_ms]

    def take(self, due_ms: int, count_max: int) -> list[Timed]:
        taken = self.by_time[due_ms].take(count_max)
        if not self.by_time[due_ms]:
            del self.by_time[due_ms]
        return taken

    def remove_all(self, due_ms: int, keys: list[Timed]) -> None:
        self.by_time[due_ms].remove_all(sorted(keys))
        if not self.by_time[due_ms]:
            del self.by_time[due_ms]


class TimerWheel[Timed: (int, str, tuple[str, str])]:
    """Keys, mostly job ids, by due time in ms.

    Attributes:
        from_ms: a lower bound for the earliest due time, which `next_ms` makes exact; `NEVER_MS` if empty.
        spans: {due_ms >> 16: {due_ms >> 6: bucket}}. Empty buckets are deleted at once, empty spans when they are next.
            Most timers are removed long before they are due, so a bucket is a plain {key: due_ms} until it is next or
            large. From then on the bucket stays sorted.
        _order: heap of the span numbers.
        _next_bucket: number of the next bucket; -1: unknown.
    """

    __slots__ = ("_next_bucket", "_order", "from_ms", "spans")

    def __init__(self) -> None:
        self.spans: dict[int, dict[int, dict[Timed, int] | _SortedBucket[Timed]]] = {}
        self._order: list[int] = []
        self._next_bucket = -1
        self.from_ms = NEVER_MS

    def __iter__(self) -> Iterator[tuple[int, Timed]]:
        """Every `(due_ms, key)`, in no particular order, without removing it."""
        for span in self.spans.values():
            for bucket in span.values():
                for key, due_ms in bucket.items():
                    yield due_ms, key

    def add(self, due_ms: int, keys: list[Timed]) -> None:
        """Add at least one key, none of which may be present, with the due time `due_ms`."""
        span = self.spans.get(due_ms >> _SPAN_BITS)
        if span is None:
            span = self.spans[due_ms >> _SPAN_BITS] = {}
            heappush(self._order, due_ms >> _SPAN_BITS)
        number = due_ms >> _BUCKET_BITS
        bucket = span.get(number)
        if bucket is None:
            span[number] = dict.fromkeys(keys, due_ms)
        elif isinstance(bucket, dict):
            bucket.update(dict.fromkeys(keys, due_ms))
            if len(bucket) > _UNSORTED_MAX:
                span[number] = _SortedBucket(bucket)
        else:
            bucket.add(due_ms, keys)
        if due_ms < self.from_ms:  # noqa: PLR1730 - each lease passes here, and a call of `min` is slower
            self.from_ms = due_ms
        if number < self._next_bucket:
            self._next_bucket = -1

    def discard(self, due_ms: int, key: Timed) -> None:
        """Remove a key if it is present with this due time."""
        span = self.spans.get(due_ms >> _SPAN_BITS)
        if span is None:
            return
        bucket = span.get(due_ms >> _BUCKET_BITS)
        if bucket is None:
            return
        if not isinstance(bucket, dict):
            bucket.discard(due_ms, key)
        elif bucket.get(key) == due_ms:
            del bucket[key]
        if not bucket:
            del span[due_ms >> _BUCKET_BITS]

    def discard_all(self, due_ms: int, keys: list[Timed]) -> None:
        """Remove keys, which must all be present with this due time."""
        span = self.spans[due_ms >> _SPAN_BITS]
        bucket = span[due_ms >> _BUCKET_BITS]
        if len(keys) == len(bucket):
            del span[due_ms >> _BUCKET_BITS]
        elif isinstance(bucket, dict):
            for key in keys:
                del bucket[key]
        else:
            bucket.remove_all(due_ms, keys)

    def move(self, key: Timed, before_ms: int, due_ms: int) -> int:
        """Move a key's timer from `before_ms` to `due_ms`, and return `due_ms`. A time of 0 stands for no timer."""
        self.discard(before_ms, key)
        if due_ms:
            self.add(due_ms, [key])
        return due_ms

    def postpone(self, key: Timed, before_ms: int, due_ms: int) -> int:
        """Like `move`, for a key that is present. A short step within an unsorted bucket costs one assignment."""
        number = due_ms >> _BUCKET_BITS
        if due_ms >= before_ms and number == before_ms >> _BUCKET_BITS:
            bucket = self.spans[due_ms >> _SPAN_BITS][number]
            if isinstance(bucket, dict):
                bucket[key] = due_ms
                return due_ms
        return self.move(key, before_ms, due_ms)

    def next_ms(self) -> int | None:
        """The earliest due time, or None. This may sort a bucket: call it only once `from_ms` has passed."""
        return None if self._sort_next_bucket() is None else self.from_ms

    def count_due(self, now_ms: int) -> int:
        """The number of keys that are due, without those of the current bucket of 64 ms."""
        spans = [span for number, span in self.spans.items() if number <= now_ms >> _SPAN_BITS]
        buckets = [each for span in spans for each in span.items()]
        return sum([len(bucket) for number, bucket in buckets if number < now_ms >> _BUCKET_BITS])

    def take_due(self, now_ms: int, count_max: int) -> list[Timed]:
        """Remove and return up to `count_max` keys due at or before `now_ms`: earliest first, then by key."""
        taken: list[Timed] = []
        while self.from_ms <= now_ms and len(taken) < count_max:
            bucket = self._sort_next_bucket()
            if bucket is not None and self.from_ms <= now_ms:
                taken += bucket.take(self.from_ms, count_max - len(taken))
                if not bucket:
                    del self.spans[self._order[0]][self._next_bucket]
        return taken

    def _sort_next_bucket(self) -> _SortedBucket[Timed] | None:
        """Return the earliest bucket with keys, if any, and make `from_ms` exact."""
        bucket = self._find_next_bucket()
        if bucket is None:
            self.from_ms = NEVER_MS
            return None
        if isinstance(bucket, dict):
            bucket = self.spans[self._order[0]][self._next_bucket] = _SortedBucket(bucket)
        self.from_ms = min(bucket.by_time)
        return bucket

    def _find_next_bucket(self) -> dict[Timed, int] | _SortedBucket[Timed] | None:
        """The earliest bucket with keys, or None."""
        order = self._order
        spans = self.spans
        if self._next_bucket >= 0:
            bucket = spans[order[0]].get(self._next_bucket)
            if bucket is not None:
                return bucket
        while order and not spans[order[0]]:
            del spans[heappop(order)]
        self._next_bucket = -1
        if not order:
            return None
        span = spans[order[0]]
        self._next_bucket = min(span)
        return span[self._next_bucket]


class TimeCounts:
    """How many jobs there are for each time in ms. _spans: {at_ms >> 16: {at_ms: jobs}}, none of them empty."""

    __slots__ = ("_spans",)

    def __init__(self) -> None:
        self._spans: dict[int, dict[int, int]] = {}

    def add(self, at_ms: int, jobs: int) -> None:
        """Add `jobs` to the count for the time `at_ms`."""
        span = self._spans.get(at_ms >> _SPAN_BITS)
        if span is None:
            self._spans[at_ms >> _SPAN_BITS] = {at_ms: jobs}
        else:
            span[at_ms] = span.get(at_ms, 0) + jobs

    def remove(self, at_ms: int, jobs: int) -> None:
        """Subtract `jobs` from the count for the time `at_ms`, which must be present."""
        span = self._spans[at_ms >> _SPAN_BITS]
        left = span[at_ms] - jobs
        if left:
            span[at_ms] = left
        elif len(span) > 1:
            del span[at_ms]
        else:
            del self._spans[at_ms >> _SPAN_BITS]

    @property
    def first(self) -> int:
        """The earliest time that has jobs, or 0 if there are no jobs."""
        return min(self._spans[min(self._spans)]) if self._spans else 0
