"""Rows that are sorted while they stay encoded."""

from __future__ import annotations

from itertools import batched

import pytest
from msgspec.msgpack import Decoder

from cqueue.server.core.memory.shared_pages import SortedRows


@pytest.mark.parametrize("count", [0, 1, 70, 5_000])
@pytest.mark.parametrize("is_shuffled", [True, False])
def test_rows_come_in_order_however_they_were_added(count, is_shuffled):
    ordered = [(f"key-{number:05}", number) for number in range(count)]
    added = [ordered[number * 7_919 % count] for number in range(count)] if is_shuffled else ordered
    rows = SortedRows(Decoder(list[tuple[str, int]]))
    rows.add([])
    for part in batched(added, 300, strict=False):
        rows.add(list(part))
    assert (len(rows), list(rows)) == (count, ordered)
    assert (("key-00000", 0) in rows) == (count > 0)
