"""Holds large requests back while the cluster is busy with earlier ones. Does no I/O.

Without this limit, a burst fills slow links for longer than a request may wait. Every request then times out after it
has used the links, and its repetition uses them again. Here a large request waits before it is proposed, where giving
it up costs nothing, and small requests, such as the extensions of leases, pass it.
"""

from math import inf
from typing import Final, NamedTuple

from cqueue.server.replica.requests import Request

LARGE_BYTES: Final = 32 * 1024
"""A request of this size is large."""
BYTES_MIN: Final = 256 * 1024
"""The size of the window without a recent measurement. One request may always be under way, whatever its size."""
BACKLOG_S: Final = 1.0
"""The window holds what the cluster has lately committed in this time, plus the time that its disks take."""
GROWTH_MAX: Final = 8
"""The window holds at most so many times the measured bytes, because a link may pass a short burst at a higher rate."""
MEASURED_S: Final = 5.0
"""A measurement counts for this long."""


class Flight(NamedTuple):
    """The large requests of one batch. ended_bytes: the bytes of all batches that had ended when this one began."""

    bytes: int
    ended_bytes: int


class Window:
    """Decides when this node proposes a large request.

    waiting: the requests that are held back, in order. They exist only while a large request is under way.
    _channels: the `channel` of each of those requests.
    _admitted_bytes: the size of the large requests in the batch that is being built.
    """

    def __init__(self) -> None:
        self.waiting: list[Request] = []
        self._channels: set[int] = set()
        self._admitted_bytes = self._flying_bytes = self._ended_bytes = 0
        self._bytes_max = 0.0
        self._measured_s = -inf

    def admits(self, request: Request, now_s: float) -> bool:
        """Whether a request may join the batch that is being built. If not, the request waits here."""
        size = len(request.encoded)
        if size < LARGE_BYTES and (not request.channel or request.channel not in self._channels):
            return True
        if not self.waiting and self._has_capacity(size, now_s):
            self._admitted_bytes += size
            return True
        request.is_held_back = True
        self.waiting.append(request)
        self._channels.add(request.channel)
        return False

    def _has_capacity(self, size: int, now_s: float) -> bool:
        used_bytes = self._flying_bytes + self._admitted_bytes
        measured_bytes = self._bytes_max if now_s < self._measured_s + MEASURED_S else 0
        return not used_bytes or used_bytes + size <= max(measured_bytes, BYTES_MIN)

    def begin(self) -> Flight | None:
        """Count the admitted requests as under way. Returns None if none of them is large."""
        if not self._admitted_bytes:
            return None
        flight = Flight(self._admitted_bytes, self._ended_bytes)
        self._flying_bytes += flight.bytes
        self._admitted_bytes = 0
        return flight

    def end(self, flight: Flight, taken_s: float, disks_s: float, now_s: float) -> tuple[list[Request], list[Request]]:
        """Measure a batch that has ended.

        Returns the waiting requests: those that may try again, and those that would not be committed in time.
        """
        self._flying_bytes -= flight.bytes
        self._ended_bytes += flight.bytes
        passed_bytes = self._ended_bytes - flight.ended_bytes
        backlog_s = BACKLOG_S + disks_s
        links_s = max(taken_s - disks_s, backlog_s / GROWTH_MAX)
        self._bytes_max = passed_bytes * backlog_s / links_s
        self._measured_s = now_s
        in_time: list[Request] = []
        too_late: list[Request] = []
        for request in self.waiting:
            needed_s = taken_s * min(len(request.encoded) / flight.bytes, 1)
            (in_time if now_s + needed_s < request.until_s() else too_late).append(request)
        self.waiting.clear()
        self._channels.clear()
        return in_time, too_late
