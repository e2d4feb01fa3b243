"""A node notices errors that recur and a replica that hangs, and its log never stops it."""

import json
import logging
import os
from types import SimpleNamespace

import pytest
import urllib3

from cqueue import logs
from cqueue.server.node import log_output, vitals
from cqueue.server.replica import watchdog
from cqueue.server.replica.watchdog import COMPUTING_S_MAX, WAITING_S_MAX, Watchdog


@pytest.fixture
def clock(monkeypatch):
    """New vitals, on a clock that the test moves."""
    clock = SimpleNamespace(now_s=1.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(vitals, "time", clock)
    monkeypatch.setattr(watchdog, "time", clock)
    monkeypatch.setattr(vitals, "of_node", vitals.Vitals())
    return clock


@pytest.mark.parametrize(
    ("count", "every_s", "quiet_s", "recurs"),
    [(2, 1, 0, False), (3, 1, 29, True), (3, 1, 31, False), (9, 600, 601, True), (9, 7_200, 0, False)],
)
def test_an_error_recurs_until_it_has_stayed_away_for_longer_than_usual(clock, count, every_s, quiet_s, recurs):
    for _ in range(count):
        clock.now_s += every_s
        vitals.of_node.note_error("snapshot_failed")
    clock.now_s += quiet_s
    assert vitals.of_node.recurring_errors() == ["snapshot_failed"] * recurs


def test_errors_that_happen_once_do_not_hide_one_that_recurs(clock):
    for number in range(2 * vitals.ERRORS_MAX):
        clock.now_s += 1
        vitals.of_node.note_error(f"error_{number}")
        vitals.of_node.note_error("request_failed")
    assert vitals.of_node.recurring_errors() == ["request_failed"]


def hangs_after(seconds, clock, *, cpu_share=0.0, data_dir=""):
    """Whether a replica counts as hung after one iteration has taken so long."""
    dog = Watchdog(lambda: 1, data_dir)
    for second in range(int(seconds)):
        clock.now_s += 1
        dog.check(second * cpu_share)
    return vitals.of_node.is_replica_hung


def test_an_iteration_may_compute_for_much_longer_than_it_may_wait(clock):
    assert not hangs_after(WAITING_S_MAX - 2, clock)
    assert hangs_after(WAITING_S_MAX + 2, clock)
    assert not hangs_after(COMPUTING_S_MAX - 30, clock, cpu_share=0.5)
    assert hangs_after(COMPUTING_S_MAX + 2, clock, cpu_share=0.5)


def test_a_replica_whose_process_is_stopped_hangs(clock):
    assert not hangs_after(1, clock)
    clock.now_s += WAITING_S_MAX + 1
    assert vitals.of_node.is_replica_hung


@pytest.mark.parametrize(("sync_s", "hangs"), [(0, True), (3_600, False)])
def test_a_replica_that_waits_for_a_stalled_disk_does_not_hang(clock, tmp_path, monkeypatch, sync_s, hangs):
    def sync(_descriptor):
        clock.now_s += sync_s
        assert not vitals.of_node.is_replica_hung

    monkeypatch.setattr(watchdog, "os", SimpleNamespace(fsync=sync))
    assert hangs_after(WAITING_S_MAX + 2, clock, data_dir=str(tmp_path)) == hangs


def test_lines_for_a_full_pipe_are_dropped_and_counted(clock, cleanup, monkeypatch):
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    monkeypatch.setattr(log_output, "_STDERR", writer)
    monkeypatch.setattr(log_output, "WAIT_S_MAX", 0.0)
    handler = log_output.NodeLog(logs._json_line)
    for descriptor in {reader, writer, handler._descriptor}:
        cleanup.callback(os.close, descriptor)

    def log(name, count):
        for _ in range(count):
            handler.emit(logging.makeLogRecord({"name": name, "levelno": logging.INFO, "msg": "x" * 9_000}))

    log("cqueue.server.web", 200)
    log(logs.AUDIT, 1)
    assert vitals.of_node.recurring_errors() == ["audit_lines_dropped", "log_lines_dropped"]
    data = os.read(reader, 1 << 21)
    handler.flush()
    *lines, report = map(json.loads, (data + os.read(reader, 1 << 21)).splitlines())
    assert (report["event"], report["count"] + len(lines), report["audit"]) == ("log_lines_dropped", 201, 1)


def test_livez_fails_while_the_replica_hangs(q, clock):
    assert urllib3.request("GET", f"http://{q.address}/livez").status == 200
    vitals.of_node.vouch_for_replica(-1)
    assert urllib3.request("GET", f"http://{q.address}/livez", retries=False).status == 503
