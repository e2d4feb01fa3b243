"""Time and randomness of a simulation: one clock, one event queue, one random generator, no processes or threads."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import AbstractContextManager
from heapq import heappop, heappush
from typing import Any, Final

from cqueue.forking import Failed

START_S: Final = 1_000.0
START_WALL_MS: Final = 1_700_000_000_000


class World:
    """Runs events in the order of their time, then of their creation.

    now_s: simulated monotonic seconds. trace: (seconds since the start, line), printed for a failing seed.
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)  # noqa: S311 - must be reproducible
        self.now_s = START_S
        self.trace: list[tuple[float, str]] = []
        self._events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._count = 0

    def after(self, delay_s: float, event: Callable[..., None], *args: Any) -> None:
        """Schedule `event(*args)` in `delay_s` seconds."""
        self._count += 1
        heappush(self._events, (self.now_s + delay_s, self._count, event, args))

    def run_until(self, end_s: float) -> None:
        """Run all events that are due by `end_s`."""
        events = self._events
        while events and events[0][0] <= end_s:
            self.now_s, _, event, args = heappop(events)
            event(*args)
        self.now_s = end_s

    def log(self, line: str) -> None:
        """Add a line to the trace."""
        self.trace.append((self.now_s - START_S, line))

    def expo(self, mean_s: float) -> float:
        """A random duration in seconds, exponentially distributed with the given mean."""
        return self.random.expovariate(1 / mean_s)


class NodeClock:
    """A node's clock: simulated monotonic time, and a wall clock that may be wrong and may jump.

    skew_ms: the error of the wall clock. far_ms: an additional, large and temporary error.
    """

    def __init__(self, world: World, skew_ms: int) -> None:
        self._world = world
        self.skew_ms = skew_ms
        self.far_ms = 0

    def monotonic_s(self) -> float:
        """The simulated monotonic time in seconds, which is the same on all nodes."""
        return self._world.now_s

    def wall_ms(self) -> int:
        """The node's wall clock in ms since the epoch, including its simulated errors."""
        return START_WALL_MS + int((self._world.now_s - START_S) * 1000) + self.skew_ms + self.far_ms

    def travelled_ms(self) -> int:
        """How far tests have moved the clock forward: always 0 in a simulation."""
        return 0


class Inline:
    """A `cqueue.forking.Work` that computes at once: a simulation must not depend on real processes."""

    def __init__(self, body: Callable[[], bytes]) -> None:
        self._found: bytes | Failed
        try:
            self._found = body()
        except OSError as error:
            self._found = Failed(str(error))

    def found(self) -> bytes | None:
        """Return the result of the computation, or raise `Failed` if it failed."""
        if isinstance(self._found, Failed):
            raise self._found
        return self._found

    def end(self) -> None:
        """Do nothing, because the computation has already finished and cannot be aborted."""


class Child(Inline):
    """A `cqueue.forking.Child` that takes some simulated time, on average `mean_s` seconds."""

    def __init__(self, world: World, body: Callable[[], bytes], mean_s: float) -> None:
        super().__init__(body)
        self._world = world
        self._due_s = world.now_s + world.expo(mean_s)

    def found(self) -> bytes | None:
        """Return the result, or None until the simulated duration has passed. Raises `Failed` if the work failed."""
        return super().found() if self._due_s <= self._world.now_s else None


class Thread:
    """A `threading.Thread` that does its work after some simulated time, or when it is waited for.

    context: a context manager that is entered around the work, except when `join` runs the work early.
    """

    def __init__(
        self, world: World, context: Callable[[], AbstractContextManager[None]], body: Callable[[], None], mean_s: float
    ) -> None:
        self._world = world
        self._context = context
        self._body: Callable[[], None] | None = body
        self._mean_s = mean_s

    def start(self) -> None:
        """Begin the work."""
        self._world.after(self._world.expo(self._mean_s), self._run)

    def _run(self) -> None:
        with self._context():
            self.join()

    def join(self) -> None:
        """Do the work now, unless it is done."""
        body, self._body = self._body, None
        if body is not None:
            body()

    def is_alive(self) -> bool:
        """Whether the work is not done."""
        return self._body is not None

    def end(self) -> None:
        """Discard the work if it has not run yet, as when the thread's process ends."""
        self._body = None
