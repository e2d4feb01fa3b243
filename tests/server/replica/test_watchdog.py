"""The rounds of the watchdog's thread. `tests.server.node.test_vitals` has the times after which a replica hangs."""

from __future__ import annotations

import os
from contextlib import suppress
from types import SimpleNamespace

import pytest

from cqueue.server.node import vitals
from cqueue.server.replica import watchdog
from cqueue.server.replica.watchdog import PROBE_AFTER_ROUNDS, ROUND_S, WAITING_S_MAX, Watchdog


class Time:
    """Stands in for the module `time`. The process uses no CPU time, and ends after some rounds."""

    def __init__(self, rounds):
        self.now_s, self._rounds = 1.0, iter(range(rounds))

    def monotonic(self):
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds
        assert self.now_s < 1_000, "the rounds do not end"

    def process_time(self):
        next(self._rounds)
        return 0.0


@pytest.fixture
def watch(monkeypatch):
    """Returns a function that runs a watchdog for some rounds in this thread, and returns the time that has passed."""

    def run(rounds, iteration, data_dir=""):
        time = Time(rounds)
        for module in (vitals, watchdog):
            monkeypatch.setattr(module, "time", time)
        monkeypatch.setattr(vitals, "of_node", vitals.Vitals())
        with suppress(StopIteration):
            Watchdog(iteration, data_dir).start()
        return time.now_s - 1.0

    monkeypatch.setattr(watchdog, "Thread", lambda target, **_: SimpleNamespace(start=target))
    return run


@pytest.mark.parametrize(
    ("iteration", "hangs"), [(object, False), (int, True)], ids=["new iterations", "one iteration"]
)
def test_a_loop_that_hangs_is_logged_once_and_a_running_loop_never(watch, logged, iteration, hangs):
    assert watch(100, iteration) == 100 * ROUND_S
    assert vitals.of_node.is_replica_hung == hangs
    assert logged["replica_hung"] == [{"seconds": pytest.approx(WAITING_S_MAX, abs=1)}] * hangs


def test_only_a_long_iteration_makes_the_watchdog_write_to_the_disk(watch, tmp_path, monkeypatch):
    synced_bytes = []
    disk = SimpleNamespace(fsync=lambda descriptor: synced_bytes.append(os.fstat(descriptor).st_size))
    monkeypatch.setattr(watchdog, "os", disk)
    watch(1 + PROBE_AFTER_ROUNDS, int, str(tmp_path))
    assert synced_bytes == [1]
