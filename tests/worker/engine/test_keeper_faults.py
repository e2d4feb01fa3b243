"""The lease keeper when its requests fail, and when a handler blocks the worker."""

from __future__ import annotations

import itertools
import os
import signal
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cqueue import Refused, Unavailable
from cqueue.client.models import Outcome
from cqueue.worker.engine import lease_keeper
from cqueue.worker.engine.lease_keeper import BLOCKED, IDS_EACH, PAUSE_S, SILENT_TICKS, LeaseKeeper
from cqueue.worker.processes import held_jobs
from cqueue.worker.processes.held_jobs import BEGUN, ENDING, FREE, NO_EXIT_CODE, STOPPING, TAKEN, HeldJobs, KeeperNotice


class Kept:
    """A keeper of running jobs, and its client. sent: (verb, ids) of each request. errors: of the next requests."""

    def __init__(self, *ids, is_replaceable=False, lease_seconds=60, **options):
        descriptor = held_jobs.create(4)
        self.held = held = HeldJobs(descriptor)
        os.close(descriptor)
        for row, job_id in enumerate(ids):
            held.ids[row], held.tokens[row], held.states[row] = job_id, row + 1, BEGUN
        self.sent, self.errors, self.lines, self.is_cancelled = [], [], [], False
        self.keeper = LeaseKeeper(
            held,
            os.getppid(),
            lease_seconds=lease_seconds,
            consumer=None,
            is_replaceable=is_replaceable,
            client={},
            **options,
        )
        self.keeper._client = self

    def __getattr__(self, name):
        def send(lines, **fields):
            self.sent.append((name.removesuffix("_many"), *(line["id"] for line in lines)))
            self.lines = [line | fields for line in lines]
            if self.errors:
                raise self.errors.pop()
            return [Outcome(line["id"], cancel_requested=self.is_cancelled) for line in lines]

        return send

    def tick(self, now_s, *, is_silent=False):
        """Returns the requests of the keeper at this time."""
        self.sent = []
        if not is_silent:
            self.held.clock[0] = now_s
        for _ in range(SILENT_TICKS + 1 if is_silent else 1):
            self.keeper.tick(now_s)
        return self.sent


@pytest.fixture(autouse=True)
def kill(monkeypatch):
    """Stands in for the kill of the worker, which uses no processor time."""
    monkeypatch.setattr(lease_keeper, "kill_with_programs", Mock())
    monkeypatch.setattr(lease_keeper, "processor_time", lambda _pid: 7)
    return lease_keeper.kill_with_programs


def test_a_silent_cluster_is_asked_again_soon_but_after_the_others(caplog):
    kept, first, second = Kept(1, IDS_EACH), ("extend", 1), ("extend", IDS_EACH)
    for now_s, sent in ((10, [first, second]), (10 + PAUSE_S, [first])):
        kept.errors = [Unavailable("down")]
        assert kept.tick(now_s) == sent
    assert [kept.tick(now_s) for now_s in (20, 21, 30)] == [[second, first], [], [first, second]]
    assert caplog.text.count("extending_failed") == 1


def test_a_lost_lease_is_not_extended_again():
    kept = Kept(1, 2)
    kept.held.answer(0, 1, KeeperNotice.LOST)
    assert kept.tick(10) == [("extend", 2)]


@pytest.mark.parametrize("is_ending", [False, True])
def test_the_leases_of_a_suspended_worker_expire_unless_it_is_ending(is_ending):
    kept = Kept(1)
    kept.held.flags[0] = ENDING * is_ending
    assert [bool(kept.tick(now_s, is_silent=True)) for now_s in (10, 20)] == [True, is_ending]


def test_a_refused_release_is_logged_and_not_repeated(caplog):
    kept = Kept(1)
    kept.held.states[0], kept.errors = TAKEN, [Refused("no", code="forbidden")]
    kept.keeper.settle()
    assert kept.sent == [("release", 1)]
    assert ("settling_failed" in caplog.text, "worker_process_died" in caplog.text) == (True, True)


def test_a_blocked_worker_is_killed_after_the_grace_of_its_healthy_jobs(kill, caplog):
    kept = Kept(1, 2, is_replaceable=True, grace_s=5)
    kept.held.due_s[0], kept.held.max_attempts[0] = 1, 9
    kept.tick(3, is_silent=True)
    assert not kill.called
    kept.tick(8, is_silent=True)
    assert kill.call_count == 1
    kept.held.done[0] = 1  # too late
    kept.keeper.settle()
    assert kept.sent == [("progress", 2), ("release", 2), ("progress", 1), ("fail", 1)]
    assert (BLOCKED in kept.lines[0]["error"], "jobs_handed_back" in caplog.text) == (True, True)


@pytest.mark.parametrize("ends_at_cancel", [0, 1])
def test_a_cancel_ends_a_blocking_handler_only_if_it_may_be_interrupted(ends_at_cancel):
    kept = Kept(1, grace_s=50)
    kept.is_cancelled, kept.held.ends_at_cancel[0], kept.held.due_s[0] = True, ends_at_cancel, 1_000
    kept.tick(10)
    assert kept.tick(12, is_silent=True) == [("fail", 1)] * ends_at_cancel
    assert not kept.held.timed_out[0]


def test_the_leases_of_a_worker_that_computes_are_extended(monkeypatch):
    times = itertools.count()
    monkeypatch.setattr(lease_keeper, "processor_time", lambda _pid: next(times))
    kept = Kept(1)
    assert [kept.tick(now_s, is_silent=True) for now_s in (10, 20, 30)] == [[("extend", 1)]] * 3


def test_a_blocked_worker_without_healthy_jobs_is_killed_before_the_grace_is_over(kill):
    kept = Kept(1, is_replaceable=True, grace_s=50)
    kept.held.due_s[0] = 1
    kept.tick(3, is_silent=True)
    assert (kill.call_count, kept.held.flags[0]) == (1, STOPPING)


def test_the_silence_of_an_idle_worker_does_not_count_against_its_next_job():
    kept = Kept()
    kept.tick(1, is_silent=True)
    kept.held.states[0] = TAKEN
    kept.keeper.tick(1)
    assert not kept.held.answers[0]


def test_a_withdrawn_claim_leaves_the_notice_for_the_next_job_of_the_slot():
    kept = Kept(1)
    held = kept.held
    held.states[0] = TAKEN
    for _ in range(SILENT_TICKS):
        kept.keeper.tick(1)
    assert held.answer_to(0, 1) is KeeperNotice.CLAIMED
    held.tokens[0], held.states[0] = 2, BEGUN
    assert held.answer_to(0, 2) is None, "the claim is about the job that had the slot before"
    held.answer(0, 2, KeeperNotice.LOST)
    kept.keeper.tick(1)
    assert held.answer_to(0, 2) is KeeperNotice.LOST


def test_a_silent_worker_that_runs_no_handler_gets_no_heartbeat(tmp_path):
    kept = Kept(1, heartbeat_file=str(tmp_path / "alive"))
    kept.held.states[0] = TAKEN
    kept.tick(1, is_silent=True)
    assert not (tmp_path / "alive").exists()


class Clock:
    """Stands in for the module `time`. events: {a time: what happens then}."""

    def __init__(self, events):
        self.now_s, self._events, self._looks = 0.0, events, 0

    def monotonic(self):
        self._looks += 1
        assert self._looks < 1_000, "the keeper never pauses"
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds
        self._events.pop(self.now_s, int)()


@pytest.mark.parametrize(("is_replaceable", "state"), [(True, BEGUN), (True, TAKEN), (False, BEGUN)])
def test_a_keeper_extends_leases_until_its_worker_ends_and_then_reports_its_jobs(monkeypatch, is_replaceable, state):
    """The programs of a forked process end first, so that they do not run beside the next attempt."""
    kept, parents = Kept(1, is_replaceable=is_replaceable, lease_seconds=6), [os.getppid()]
    kept.held.states[0] = state
    monkeypatch.setattr(lease_keeper, "time", Clock({2: lambda: parents.append(0)}))
    monkeypatch.setattr(lease_keeper, "os", SimpleNamespace(getppid=lambda: parents[-1]))
    monkeypatch.setattr(lease_keeper, "processor_time", lambda _pid: None)
    monkeypatch.setattr(lease_keeper, "spare_this_process", lambda: kept.sent.append("spared"))
    monkeypatch.setattr(lease_keeper, "end_programs_of", lambda _pid: kept.sent.append("programs"))
    kept.keeper.run()
    programs = ["programs"] * (is_replaceable and state == BEGUN)
    assert kept.sent == ["spared", ("extend", 1), *programs, ("fail" if state == BEGUN else "release", 1)]
    assert kept.held.states[0] == FREE


@pytest.mark.parametrize("code", [-signal.SIGSEGV, 3, NO_EXIT_CODE])
def test_the_error_of_a_crash_has_the_exit_code_if_the_parent_tells_it_in_time(monkeypatch, code, wording):
    kept = Kept(1, is_replaceable=True)
    exit_code = kept.held.exit_code
    exit_code[0] = NO_EXIT_CODE
    monkeypatch.setattr(lease_keeper, "time", Clock({0.5: lambda: exit_code.__setitem__(0, code)}))
    kept.keeper.settle()
    assert kept.lines[0]["error"] == wording


def test_the_end_of_a_worker_without_jobs_costs_no_request_and_no_warning(caplog):
    kept = Kept()
    kept.keeper.settle()
    assert (kept.sent, "worker_process_died" in caplog.text) == ([], False)
