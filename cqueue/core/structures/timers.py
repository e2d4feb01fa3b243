"""Deadlines and counts by time. No step takes long, even if millions of jobs have the same time."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Final, Generic, TypeVar

from cqueue.core.structures.grouping import grouped
from cqueue.core.structures.sorted_list import SortedList

Timed = TypeVar("Timed", int, str, tuple[str, str])

_SLOT_BITS: Final = 6
_SPAN_BITS: Final = 16
_UNSORTED_MAX: Final = 16_384
"""The most keys in a slot that is not sorted yet. Sorting them takes a few milliseconds."""
NEVER_MS: Final = 1 << 62


class _SortedSlot(Generic[Timed]):
    """The keys of one slot in the order in which they are due. by_time: {due_ms: keys}, none of them empty."""

    __slots__ = ("by_time",)

    def __init__(self, slot: dict[Timed, int]) -> None:
        self.by_time: dict[int, SortedList[Timed]] = {}
        for due_ms, keys in grouped(list(slot.values()), list(slot)):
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


class TimerWheel(Generic[Timed]):
    """Keys, mostly job ids, by due time in ms.

    Attributes:
        from_ms: a lower bound for the earliest due time, which `next_ms` makes exact; `NEVER_MS` if empty.
        spans: {due_ms >> 16: {due_ms >> 6: slot}}. Empty slots are deleted at once, empty spans when they are next.
            Most timers are removed long before they are due, so a slot is a plain {key: due_ms} until it is next or
            large. From then on the slot stays sorted.
        _order: heap of the span numbers.
        _next_slot: number of the next slot; -1: unknown.
    """

    __slots__ = ("_next_slot", "_order", "from_ms", "spans")

    def __init__(self) -> None:
        self.spans: dict[int, dict[int, dict[Timed, int] | _SortedSlot[Timed]]] = {}
        self._order: list[int] = []
        self._next_slot = -1
        self.from_ms = NEVER_MS

    def __iter__(self) -> Iterator[tuple[int, Timed]]:
        """Every `(due_ms, key)`, in no particular order, without removing it."""
        for span in self.spans.values():
            for slot in span.values():
                for key, due_ms in slot.items():
                    yield due_ms, key

    def add(self, due_ms: int, keys: list[Timed]) -> None:
        """Add at least one key, none of which may be present, with the due time `due_ms`."""
        span = self.spans.get(due_ms >> _SPAN_BITS)
        if span is None:
            span = self.spans[due_ms >> _SPAN_BITS] = {}
            heappush(self._order, due_ms >> _SPAN_BITS)
        number = due_ms >> _SLOT_BITS
        slot = span.get(number)
        if slot is None:
            span[number] = dict.fromkeys(keys, due_ms)
        elif isinstance(slot, dict):
            slot.update(dict.fromkeys(keys, due_ms))
            if len(slot) > _UNSORTED_MAX:
                span[number] = _SortedSlot(slot)
        else:
            slot.add(due_ms, keys)
        if due_ms < self.from_ms:  # noqa: PLR1730 - each lease passes here, and a call of `min` is slower
            self.from_ms = due_ms
        if number < self._next_slot:
            self._next_slot = -1

    def discard(self, due_ms: int, key: Timed) -> None:
        """Remove a key if it is present with this due time."""
        span = self.spans.get(due_ms >> _SPAN_BITS)
        if span is None:
            return
        slot = span.get(due_ms >> _SLOT_BITS)
        if slot is None:
            return
        if not isinstance(slot, dict):
            slot.discard(due_ms, key)
        elif slot.get(key) == due_ms:
            del slot[key]
        if not slot:
            del span[due_ms >> _SLOT_BITS]

    def discard_all(self, due_ms: int, keys: list[Timed]) -> None:
        """Remove keys, which must all be present with this due time."""
        span = self.spans[due_ms >> _SPAN_BITS]
        slot = span[due_ms >> _SLOT_BITS]
        if len(keys) == len(slot):
            del span[due_ms >> _SLOT_BITS]
        elif isinstance(slot, dict):
            for key in keys:
                del slot[key]
        else:
            slot.remove_all(due_ms, keys)

    def move(self, key: Timed, before_ms: int, due_ms: int) -> int:
        """Move a key's timer from `before_ms` to `due_ms`, and return `due_ms`. A time of 0 stands for no timer."""
        self.discard(before_ms, key)
        if due_ms:
            self.add(due_ms, [key])
        return due_ms

    def postpone(self, key: Timed, before_ms: int, due_ms: int) -> int:
        """Like `move`, for a key that is present. A short step within an unsorted slot costs one assignment."""
        number = due_ms >> _SLOT_BITS
        if due_ms >= before_ms and number == before_ms >> _SLOT_BITS:
            slot = self.spans[due_ms >> _SPAN_BITS][number]
            if isinstance(slot, dict):
                slot[key] = due_ms
                return due_ms
        return self.move(key, before_ms, due_ms)

    def next_ms(self) -> int | None:
        """The earliest due time, or None. This may sort a slot: call it only once `from_ms` has passed."""
        return None if self._sort_next_slot() is None else self.from_ms

    def count_due(self, now_ms: int) -> int:
        """The number of keys that are due, without those of the current slot of 64 ms."""
        spans = [span for number, span in self.spans.items() if number <= now_ms >> _SPAN_BITS]
        return sum([len(slot) for span in spans for number, slot in span.items() if number < now_ms >> _SLOT_BITS])

    def take_due(self, now_ms: int, count_max: int) -> list[Timed]:
        """Remove and return up to `count_max` keys due at or before `now_ms`: earliest first, then by key."""
        taken: list[Timed] = []
        while self.from_ms <= now_ms and len(taken) < count_max:
            slot = self._sort_next_slot()
            if slot is not None and self.from_ms <= now_ms:
                taken += slot.take(self.from_ms, count_max - len(taken))
                if not slot:
                    del self.spans[self._order[0]][self._next_slot]
        return taken

    def _sort_next_slot(self) -> _SortedSlot[Timed] | None:
        """Return the earliest slot with keys, if any, and make `from_ms` exact."""
        slot = self._find_next_slot()
        if slot is None:
            self.from_ms = NEVER_MS
            return None
        if isinstance(slot, dict):
            slot = self.spans[self._order[0]][self._next_slot] = _SortedSlot(slot)
        self.from_ms = min(slot.by_time)
        return slot

    def _find_next_slot(self) -> dict[Timed, int] | _SortedSlot[Timed] | None:
        """The earliest slot with keys, or None."""
        order = self._order
        spans = self.spans
        if self._next_slot >= 0:
            slot = spans[order[0]].get(self._next_slot)
            if slot is not None:
                return slot
        while order and not spans[order[0]]:
            del spans[heappop(order)]
        self._next_slot = -1
        if not order:
            return None
        span = spans[order[0]]
        self._next_slot = min(span)
        return span[self._next_slot]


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
