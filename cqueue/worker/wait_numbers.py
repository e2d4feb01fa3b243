"""Numbers the waits of one call of a handler, so that the n-th wait under a name gets the n-th outcome of that name.

Waits are numbered in the order of their calls. But a handler may go on without a wait that it has called, because that
wait was cancelled or has lost a race. The next wait under the name then takes over its number: otherwise the next
answer would go to the abandoned wait. Nothing marks the loser of a race, so an open wait counts as given up if the
handler has got another outcome since its call.
"""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class WaitCall:
    """One call of `wait_for` or `sleep` by a handler.

    numbers: for each name that it waits for, the number of the outcome that it gets, counted from 1.
    outcomes: how many outcomes of steps and waits the handler had got before this call.
    given_up: how many earlier waits for the same outcome the handler has abandoned.
    """

    numbers: dict[str, int]
    outcomes: int
    given_up: int = 0


class WaitNumbers:
    """Numbers a handler's waits under each name. `ended` has, for each name, the number of the last finished wait."""

    def __init__(self) -> None:
        self.ended: Counter[str] = Counter()
        self._open: list[WaitCall] = []
        self._given_up: Counter[str] = Counter()
        self._lock = threading.Lock()

    @contextmanager
    def waiting(self, names: Iterable[str], outcomes: int, *, may_take_over: bool) -> Iterator[WaitCall]:
        """Keep a wait open during the `with` block, and yield it with its number under each of its names.

        outcomes: how many outcomes of steps and waits the handler has got so far.
        may_take_over: whether this wait may get the number of an open wait that the handler has abandoned.
        """
        call = WaitCall({}, outcomes)
        with self._lock:
            for name in dict.fromkeys(names):
                last = next((each for each in reversed(self._open) if name in each.numbers), None)
                takes_over = last is not None and may_take_over and last.outcomes < outcomes
                before = 0 if last is None else last.numbers[name] - takes_over
                call.numbers[name] = max(before, self.ended[name]) + 1
                self._given_up[name] += takes_over
                call.given_up = max(call.given_up, self._given_up[name])
            self._open.append(call)
        try:
            yield call
        except asyncio.CancelledError:
            self._given_up.update(call.numbers.keys())
            raise
        finally:
            with self._lock:
                self._open.remove(call)

    def end(self, call: WaitCall, names: Iterable[str]) -> None:
        """Record that a wait has used its outcome under each of these names, so the next wait gets the next one."""
        with self._lock:
            for name in names:
                self.ended[name] = max(self.ended[name], call.numbers[name])
                self._given_up[name] = 0
