"""Lets large uploads take turns. Side by side on a slow link, all of them would time out, or be cut off by a stop.

As many bytes may be under way as have arrived lately, so a fast link with a long delay is still filled.
packages/javascript/src/turns.ts has the same rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeVar

from cqueue.client.transport import hedging
from cqueue.client.transport.sends import UPLOAD_BYTES_MIN

T = TypeVar("T")


class Pace(NamedTuple):
    """The limits for one kind of upload.

    bytes_min: a smaller upload never waits. free_bytes: so much may always be under way, or one upload of any size.
    lately_s: for how long an upload that has arrived counts.
    patience_s: uploads are overtaken if none has ended for this time, and the count of `progress` has not changed.
    """

    bytes_min: int
    free_bytes: int
    lately_s: float
    patience_s: float
    progress: Callable[[], int]


TO_NODES: Final = Pace(UPLOAD_BYTES_MIN, 512 * 1024, 1.0, 1.0, lambda: hedging.shared.upload_steps)
TO_CODECS: Final = Pace(256 * 1024, 4 * 1024 * 1024, 5.0, 10.0, lambda: 0)


def bytes_at_a_time(size_bytes: int, values: int) -> int:
    """How much of a request is under way to a codec, which gets the request's values one after another."""
    return min(size_bytes, max(size_bytes // values, TO_CODECS.bytes_min))


class Turns:
    """The uploads to one destination, which begin in their order."""

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._first_in_line = asyncio.Lock()
        self._ended = asyncio.Event()
        self._under_way: dict[object, int] = {}
        self._arrived_bytes = 0

    async def run(self, size_bytes: int, upload: Callable[[], Awaitable[T]]) -> T:
        """Call `upload` when it is its turn."""
        if size_bytes < self._pace.bytes_min:
            return await upload()
        async with self._first_in_line:
            while not self._has_room(size_bytes):
                await self._wait_or_overtake()
        turn = object()
        self._under_way[turn] = size_bytes
        try:
            result = await upload()
        finally:
            self._under_way.pop(turn, None)
            self._ended.set()
        self._arrived_bytes += size_bytes
        asyncio.get_running_loop().call_later(self._pace.lately_s, self._forget, size_bytes)
        return result

    def _forget(self, size_bytes: int) -> None:
        self._arrived_bytes -= size_bytes

    def _has_room(self, size_bytes: int) -> bool:
        bytes_max = max(self._pace.free_bytes, self._arrived_bytes)
        return not self._under_way or sum(self._under_way.values()) + size_bytes <= bytes_max

    async def _wait_or_overtake(self) -> None:
        progress = self._pace.progress()
        self._ended.clear()
        try:
            async with asyncio.timeout(self._pace.patience_s):
                await self._ended.wait()
        except TimeoutError:
            if self._pace.progress() == progress:
                self._under_way.clear()
