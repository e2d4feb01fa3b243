"""The handler of `cqueue work` without a worker: the input, the output and the end of one command."""

from __future__ import annotations

import asyncio
import io
import sys
import threading

import pytest

from cqueue import Cancelled, Context, Retry, system
from cqueue.system.sessions import RunningSessions
from cqueue.worker import subprocess_handler
from cqueue.worker.link import made_up_job
from cqueue.worker.subprocess_handler import Program
from tests.worker.running import END_S

pytestmark = pytest.mark.usefixtures("subprocesses")


@pytest.fixture
def run(monkeypatch):
    """Runs a command for a job, and returns the result. beside: runs meanwhile, with the handler's task."""
    monkeypatch.setattr(subprocess_handler, "OUTPUT_S_MAX", 2 * END_S)
    transports, execute = [], Program._execute

    async def noted(*arguments):
        transport, protocol = await execute(*arguments)
        transports.append(transport)
        return transport, protocol

    async def handle(command, payload=None, *, is_stopping=False, beside=None):
        running, stopping, errors = RunningSessions(1), threading.Event(), []
        asyncio.get_running_loop().set_exception_handler(lambda _loop, error: errors.append(error))
        if is_stopping:
            stopping.set()
        program = Program(["sh", "-c", command] if isinstance(command, str) else command, 600, {}, running, stopping)
        task = asyncio.create_task(program.run(made_up_job(payload=payload), Context()))
        async with asyncio.timeout(END_S):
            if beside:
                await beside(task)
            await asyncio.wait([task])
            await until(lambda: all(transport.is_closing() for transport in transports))
        assert not errors
        return task.result()

    monkeypatch.setattr(Program, "_execute", noted)
    return lambda *arguments, **options: asyncio.run(handle(*arguments, **options))


async def until(is_so):
    while not is_so():  # noqa: ASYNC110 - another process changes this
        await asyncio.sleep(0.005)


def test_a_command_need_not_read_its_payload(run):
    assert run("exec >&- 2>&-; sleep 0.05", "x" * 200_000) is None


def test_output_that_only_resembles_json_is_a_string(run):
    assert run(r"""printf '"\377"'""") == '"\xff"'


def test_stderr_is_passed_on_at_once_and_to_its_last_byte(run, monkeypatch):
    written = io.BytesIO()
    monkeypatch.setattr(sys, "stderr", io.TextIOWrapper(io.BufferedWriter(written)))
    run(r"printf 'one\ntwo' >&2")
    assert written.getvalue() == b"one\ntwo"


@pytest.mark.parametrize(("is_stopping", "polls", "error"), [(False, 1, Retry), (True, 10**9, Cancelled)])
def test_a_command_that_sigterm_ends_has_failed_unless_its_worker_stops(run, monkeypatch, is_stopping, polls, error):
    monkeypatch.setattr(subprocess_handler, "_STOPPING_POLLS", polls)
    with pytest.raises(error):
        run("kill $$", is_stopping=is_stopping)


def test_a_second_cancellation_kills_a_command_that_ignores_sigterm(run, tmp_path):
    async def cancel_twice(task):
        for name in ("begun", "asked"):
            await until((tmp_path / name).exists)
            task.cancel()

    with pytest.raises(asyncio.CancelledError):
        run(f"cd {tmp_path}; trap ': > asked' TERM; : > begun; while :; do sleep 0.01; done", beside=cancel_twice)


def test_only_unix_runs_a_script_without_an_interpreter_line(run, monkeypatch, tmp_path):
    (script := tmp_path / "script").write_text("echo 1")
    script.chmod(0o755)
    monkeypatch.setattr(system, "IS_UNIX", False)
    with pytest.raises(OSError):
        run([str(script)])
