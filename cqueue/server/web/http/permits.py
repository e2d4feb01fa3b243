"""Permits for large requests, so that a web process and its replica work on a limited number of bytes at a time.

A request asks for its permit only when all of its body has arrived in the spool, so a slow sender holds up no other.
Source: docs/contributing/adr/0022-data-in-transit.md.
"""

import time
from bisect import insort
from collections.abc import Callable
from math import inf
from typing import Any, Final

import gevent
from gevent.event import Event

from cqueue.server.node.spool import no_memory

PERMIT: Final = "cqueue.permit"
"""Key in the WSGI environment for the `Permit` of a request with a large body."""
PASSING_BYTES_PER_S: Final = 1024 * 1024
"""For each so many bytes of its size, a request lets those pass that arrive within the next second."""
RUNNING_BYTES_MAX: Final = 2 * 1024 * 1024
"""The highest budget of a process. A small request can wait for so much: two batches of 10,000 jobs take 0.2 s."""
HURRY_S: Final = 0.05


class Permit:
    """The place of one request in `Permits`. on_begin: called in the event loop if the permit begins after a wait."""

    __slots__ = ("_permits", "due_s", "has_begun", "on_begin", "owner", "size")

    def __init__(self, permits: Permits, size: int, owner: object, on_begin: Callable[[], None]) -> None:
        self._permits = permits
        self.size, self.owner, self.on_begin = size, owner, on_begin
        self.due_s = time.monotonic() + size / PASSING_BYTES_PER_S
        self.has_begun = False

    def end(self) -> None:
        """End the permit, or the wait for it. Only the first call has an effect."""
        self._permits.remove(self)


class Permits:
    """The large requests of one web process. A request above the budget runs alone.

    waiting: the requests whose permit has not begun, the next one first.

    Args:
        wait_s_max: how long `wait` waits.
        hurry: called with the owners of the running permits while others wait, to end their waits for a job.
    """

    def __init__(
        self,
        budget_bytes: float = inf,
        wait_s_max: float | None = None,
        hurry: Callable[[set[object]], None] = lambda _owners: None,
    ) -> None:
        self._budget_bytes, self._wait_s_max, self._hurry = budget_bytes, wait_s_max, hurry
        self.waiting: list[Permit] = []
        self._running: set[Permit] = set()
        self._running_bytes = 0
        self._hurrying: Any = None

    def has_capacity(self, size: int) -> bool:
        """Whether a permit for so many bytes would begin at once, without passing another."""
        return not self.waiting and self._fits(size)

    def ask(self, size: int, owner: object, on_begin: Callable[[], None] = lambda: None) -> Permit:
        """Return a permit for so many bytes, which has begun or waits. The caller has to end it."""
        permit = Permit(self, size, owner, on_begin)
        is_next = not self.waiting or permit.due_s < self.waiting[0].due_s
        if is_next and self._fits(size):
            self._begin(permit)
            return permit
        insort(self.waiting, permit, key=lambda each: each.due_s)
        if not self._hurrying:
            self._hurrying = gevent.spawn(self._keep_hurrying)
        return permit

    def wait(self, size: int, owner: object) -> Permit:
        """Block this greenlet until its permit has begun. Raises `Unavailable` if that takes too long."""
        begun = Event()
        permit = self.ask(size, owner, begun.set)
        try:
            if not permit.has_begun:
                begun.wait(self._wait_s_max)
            if not permit.has_begun:
                raise no_memory()  # noqa: TRY301 - the permit also ends if the greenlet is killed
        except BaseException:
            permit.end()
            raise
        return permit

    def remove(self, permit: Permit) -> None:
        """Forget a permit, and begin those that fit now."""
        if permit in self._running:
            self._running.remove(permit)
            self._running_bytes -= permit.size
        elif permit in self.waiting:
            self.waiting.remove(permit)
        while self.waiting and self._fits(self.waiting[0].size):
            following = self.waiting.pop(0)
            self._begin(following)
            gevent.get_hub().loop.run_callback(following.on_begin)

    def _fits(self, size: int) -> bool:
        return not self._running or self._running_bytes + size <= self._budget_bytes

    def _begin(self, permit: Permit) -> None:
        permit.has_begun = True
        self._running.add(permit)
        self._running_bytes += permit.size

    def _keep_hurrying(self) -> None:
        while self.waiting:
            self._hurry({permit.owner for permit in self._running})
            gevent.sleep(HURRY_S)


of_process = Permits()
"""The permits of this process. A web process of a node replaces them when it starts."""
