"""Reads data without writing to its memory pages, which the process of a snapshot shares with the replica.

Python changes the reference count of each object that it looks at, and the kernel then has to copy that object's page.
The encoder of msgspec only reads, except for the texts that `keep_utf8` is for.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator
from itertools import chain, pairwise
from typing import Any, Final

import msgspec

_RANGES: Final = 64
"""The number of ranges into which `SortedRows` divides its rows. It decodes one range at a time."""

_encode: Final = msgspec.msgpack.Encoder().encode


def keep_utf8(texts: object) -> None:
    """Let each text in `texts` store its UTF-8 now. Call this when a text that is not ASCII joins the state.

    Python stores the UTF-8 of such a text in the text when it is first encoded. In a snapshot's process, that would
    copy the text's page and add the UTF-8: 12 kB for a job with 20 short lines of Japanese in its log.
    """
    _encode(texts)


def utf8_bytes(text: str) -> int:
    """The size of a text in UTF-8. This also does what `keep_utf8` does."""
    if text.isascii():
        return len(text)
    keep_utf8(text)
    return len(text.encode())


def copy_of[T](data: object, decoder: msgspec.msgpack.Decoder[T]) -> T:
    """A copy that Python may look at, made without a reference to any of the objects within `data`."""
    return decoder.decode(_encode(data))


class SortedRows[Row: tuple[Any, ...]](Collection[Row]):
    """Rows in ascending order, which are kept encoded. As objects, they would take five times the memory."""

    def __init__(self, decoder: msgspec.msgpack.Decoder[list[Row]]) -> None:
        self._decoder = decoder
        self._count = 0
        self._bounds: list[Row] = []
        self._ranges: list[list[bytes]] = []

    def add(self, rows: list[Row]) -> None:
        """Add some rows. The first rows decide the bounds of the ranges, so they should be a random sample."""
        if not rows:
            return
        rows = sorted(rows)
        if not self._ranges:
            spacing = max(len(rows) // _RANGES, 1)
            self._bounds = rows[spacing::spacing]
            self._ranges = [[] for _ in range(len(self._bounds) + 1)]
        cuts = [bisect_left(rows, bound) for bound in self._bounds]
        spans = pairwise([0, *cuts, len(rows)])
        for encoded, (start, end) in zip(self._ranges, spans, strict=True):
            encoded.append(_encode(rows[start:end]))
        self._count += len(rows)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(map(self._decode_range, self._ranges))

    def __contains__(self, row: object) -> bool:
        return any(each == row for each in self)

    def _decode_range(self, encoded: list[bytes]) -> list[Row]:
        return sorted(chain.from_iterable(map(self._decoder.decode, encoded)))
