"""The life of the replica's process, with stand-ins for its parts: what it sets up, and how it ends."""

from __future__ import annotations

import signal
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cqueue.server.replica import event_loop

pytestmark = pytest.mark.slow


def test_a_stop_drains_hands_over_and_writes_the_log_before_it_closes(monkeypatch):
    parts = Mock()
    consensus, replica = parts.consensus, parts.replica
    for name in ("_StopSignal", "Watchdog", "_IterationTimer", "spare_the_collector", "freeze_long_lived_objects"):
        monkeypatch.setattr(event_loop, name, getattr(parts, name))
    monkeypatch.setattr(event_loop, "prepare", lambda *_: (consensus, replica, parts.inbox))
    monkeypatch.setattr(event_loop, "step", parts.step)
    stop = parts._StopSignal.return_value
    stop.requested, parts.step.side_effect = False, lambda *_: setattr(stop, "requested", True)
    consensus.wait_s_max = replica.wait_s_max = lambda: 0
    consensus.changes.leave.side_effect = [False, True]
    event_loop.run(Mock(), Mock(), parts.on_started, Mock(monotonic_s=count(step=0.1).__next__))
    calls = [name.rpartition(".")[2] for name, *_ in parts.mock_calls]
    before, after = calls[: calls.index("on_started")], calls[calls.index("on_end") + 1 :]
    assert {"wake", "start", "spare_the_collector", "freeze_long_lived_objects"} <= set(before)
    assert after == ["drain", "leave", "poll", "step", "leave", "commit", "close", "destroy"]


def test_only_the_signal_of_the_supervisor_stops_the_replica_and_ends_its_wait():
    earlier, poller = signal.set_wakeup_fd(-1), Mock()
    stop = event_loop._StopSignal()
    with stop._reader, stop._writer:
        try:
            stop.wake(poller)
            assert {signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)} == {signal.SIG_IGN}
            assert callable(signal.getsignal(signal.SIGUSR1))
            signal.raise_signal(signal.SIGUSR1)
            descriptor, read, events = poller.subscribe.call_args.args
            assert (stop.requested, signal.SIGUSR1 in read(descriptor, events)) == (True, True)
        finally:
            signal.set_wakeup_fd(earlier)


def test_the_longest_iteration_of_a_second_is_logged(monkeypatch, caplog):
    now, poller = SimpleNamespace(s=0), SimpleNamespace()
    monkeypatch.setattr(event_loop, "time", SimpleNamespace(monotonic=lambda: now.s, thread_time=lambda: 0))
    timer = event_loop._IterationTimer(poller)
    for poller.woke_s, now.s in ((0, 0.2), (0.3, 0.8), (1, 1.01), (3, 3.01)):
        timer.on_end()
    assert [record.fields["ms"] for record in caplog.records if record.levelname == "WARNING"] == [500]
