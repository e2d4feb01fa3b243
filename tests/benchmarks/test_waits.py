"""The arithmetic of the benchmark of waits."""

from __future__ import annotations

import pytest

from benchmarks.production import waits


def test_in_an_ideal_queue_only_calls_without_a_free_slot_wait() -> None:
    plan = [waits.Call(0, 2)] * (waits.SLOTS + 1)
    assert list(waits.summary("", plan, waits.ideal(plan)).values()) == [0, 2_000]


def test_an_ideal_queue_uses_all_slots_for_a_backlog() -> None:
    assert waits.summary("", waits.BACKLOG, waits.ideal(waits.BACKLOG)) == {"": pytest.approx(100)}


def test_each_bar_compares_cqueue_with_its_own_yardstick() -> None:
    values = {"cqueue": 8.0, "Celery": 10.0, waits.IDEAL: 4.0}
    found = {(what, name): value for what, *_ in [*waits.BARS, [waits._IN_USE]] for name, value in values.items()}
    assert [figure.measured for figure in waits._figures(found)[-4:]] == [0.8, 0.8, 2, 0.8]
