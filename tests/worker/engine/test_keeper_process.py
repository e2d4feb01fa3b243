"""How a worker starts and ends the process of its lease keeper. A shell script stands in for the keeper's Python."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import closing

import pytest

from cqueue.system.process_calls import status_of
from cqueue.worker.engine import keeper_process
from cqueue.worker.engine.keeper_process import KeeperProcess
from cqueue.worker.plan import Plan
from cqueue.worker.processes import held_jobs
from cqueue.worker.settings import Settings
from tests.worker.running import END_S, eventually

pytestmark = pytest.mark.usefixtures("subprocesses")


@pytest.fixture
def new_keeper(monkeypatch, tmp_path):
    def new_keeper(script="exec sleep 600"):
        (path := tmp_path / "python").write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        monkeypatch.setattr(sys, "executable", str(path))
        return KeeperProcess(Plan({}, Settings(lease_seconds=1)), held_jobs.create(1), {}, None)

    return new_keeper


def test_a_keeper_is_started_again_only_if_it_has_ended(new_keeper, caplog):
    with closing(new_keeper()) as keeper:
        assert keeper.ensure()
        first = keeper._pid
        assert (keeper.ensure(), keeper._pid) == (True, first)
        os.kill(first, signal.SIGKILL)
        eventually(lambda: keeper.ensure() and keeper._pid != first)
    assert status_of(keeper._pid) is None
    assert [line for line in caplog.messages if "lease_keeper" in line] == [f"lease_keeper_ended pid={first}"]


def test_a_keeper_leaves_no_file_open(new_keeper, monkeypatch):
    opened, create = [], keeper_process.memory_file
    monkeypatch.setattr(keeper_process, "memory_file", lambda: opened.append(create()) or opened[-1])
    with closing(new_keeper()) as keeper:
        keeper.ensure()
    for descriptor in (*opened, keeper._descriptor):
        with pytest.raises(OSError):
            os.fstat(descriptor)


def test_a_worker_does_not_wait_for_a_keeper_that_ends_during_its_start(new_keeper):
    with closing(new_keeper("exit 1")) as keeper:
        asyncio.run(asyncio.wait_for(keeper.ready(), END_S))
        assert status_of(keeper._pid) is None


def test_a_worker_without_an_executable_goes_on_without_a_keeper(new_keeper, monkeypatch, caplog):
    with closing(new_keeper()) as keeper:
        monkeypatch.setattr(sys, "executable", None)
        assert [keeper.ensure(), keeper.ensure()] == [False, False]
    assert caplog.text.count("lease_keeper_not_started") == 1


def test_the_keeper_is_a_new_program_where_a_fork_is_not_safe(new_keeper, monkeypatch, tmp_path):
    monkeypatch.setattr(keeper_process, "IS_FORK_SAFE", False)
    monkeypatch.delattr(os, "fork")
    with closing(new_keeper(f"touch {tmp_path}/begun")) as keeper:
        keeper.fork()
        eventually((tmp_path / "begun").exists)


FORKING = """
import gc, os, signal, sys
from cqueue.worker.settings import Settings
from cqueue.worker.plan import Plan
from cqueue.worker.engine import keeper_process
from cqueue.worker.processes import held_jobs
from tests.harness.patches import patch

def tell(who):
    streams = [os.path.samestat(os.fstat(number), os.stat(os.devnull)) for number in (0, 1)]
    is_blocked = signal.SIGTERM in signal.pthread_sigmask(signal.SIG_BLOCK, ())
    print(who, is_blocked, gc.isenabled(), *streams, file=sys.stderr)

patch(keeper_process.LeaseKeeper, run=lambda _: tell("keeper"))
os.dup2(os.pipe()[0], 0)
keeper_process.KeeperProcess(Plan({}, Settings(lease_seconds=1)), held_jobs.create(1), {}, None).fork()
os.wait()
tell("worker")
"""


def test_a_forked_keeper_ignores_stop_signals_and_holds_no_pipe_of_its_worker(start_command):
    """Nor does it collect garbage, which would copy the memory that it shares."""
    program = start_command([sys.executable, "-c", FORKING])
    assert program.wait() == 0
    assert program.log.splitlines() == ["keeper True False True True", "worker False True False False"]


def test_with_short_leases_a_worker_waits_until_its_keeper_can_extend_them(q):
    keeper = KeeperProcess(Plan({}, Settings(lease_seconds=1)), held_jobs.create(1), {"nodes": [q.address]}, None)
    with closing(keeper):
        asyncio.run(asyncio.wait_for(keeper.ready(), END_S))
        assert keeper.held.flags[2]
