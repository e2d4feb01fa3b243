"""Processes that commands of `cqueue work` leave behind, and how it ends them."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from cqueue.cli.command import Exit
from cqueue.system import sessions
from cqueue.testing import LocalQueue
from tests.cli.running import run
from tests.harness.fixtures import StartCommand
from tests.harness.processes import CQUEUE, Ports, environment
from tests.worker.running import eventually

END_S = 100
AS_FIRST_PROCESS = """
import ctypes, os, sys
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)
os.execv(sys.argv[1], sys.argv[1:])
"""
"""Gives a command the orphans among its descendants, as the first process of a container has them. Source: prctl(2)."""


def command(q: LocalQueue, script: str, *options: str) -> list[str]:
    """`cqueue work` with a shell script."""
    return [*CQUEUE, "work", "--node", q.address, *options, "--", "sh", "-c", script]


def is_there(pid: str) -> bool:
    """Whether the process exists, even as a zombie."""
    return Path("/proc", pid).exists()


def read(path: Path) -> str:
    """The content of a file, once it has any."""
    return eventually(lambda: path.read_text().strip(), ignoring=FileNotFoundError)


def test_a_background_process_does_not_delay_its_job(
    q: LocalQueue, start_command: StartCommand, tmp_path: Path
) -> None:
    """The job is done when its command is; the process continues."""
    added = q.enqueue()
    worker = start_command(command(q, f"sleep 600 & echo $! > {tmp_path}/pid; echo started"))
    pid = read(tmp_path / "pid")
    try:
        eventually(lambda: q.get(added.id).result == "started")
        assert worker.stop() == 0
        assert is_there(pid)
    finally:
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)


@pytest.mark.usefixtures("subprocesses")
def test_background_processes_of_a_failed_attempt_are_ended(q: LocalQueue, tmp_path: Path) -> None:
    """Before the job is retried."""
    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    script = f"""
        test ! -e {tmp_path}/pid || kill -0 $(cat {tmp_path}/pid) || exit 0
        sleep 600 >/dev/null 2>&1 & echo $! > {tmp_path}/pid
        exit 1"""
    done = subprocess.run(command(q, script, "--until-empty"), env=environment(), timeout=END_S, check=False)
    assert done.returncode == 0
    assert q.get(1).status == "CONCLUDED"


def test_all_processes_of_a_command_have_time_to_end(
    q: LocalQueue, start_command: StartCommand, tmp_path: Path
) -> None:
    """Even if its shell ends at once."""
    q.enqueue()
    tidy = f"trap 'sleep 0.3; touch {tmp_path}/tidy; exit' TERM; touch {tmp_path}/begun; while :; do sleep 0.02; done"
    worker = start_command(command(q, f'sh -c "{tidy}" >/dev/null 2>&1; echo over', "--grace", "0"))
    eventually((tmp_path / "begun").exists)
    assert worker.stop() == 0
    assert (tmp_path / "tidy").exists()
    assert q.get(1).status == "QUEUED"


def test_a_command_that_is_stopped_with_its_worker_has_not_failed(
    q: LocalQueue, start_command: StartCommand, tmp_path: Path
) -> None:
    """A service manager such as systemd sends SIGTERM to all processes of a service."""
    q.enqueue()
    worker = start_command(command(q, f"echo $$ > {tmp_path}/pid; exec sleep 600"))
    pid = int(read(tmp_path / "pid"))
    worker.send_signal(signal.SIGTERM)
    eventually(lambda: "worker_stopping" in worker.log)
    os.kill(pid, signal.SIGTERM)
    assert worker.wait() == 0
    assert (q.get(1).status, q.get(1).attempt) == ("QUEUED", 0)


@pytest.mark.usefixtures("subprocesses")
def test_a_process_group_is_ended_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    """As on macOS."""
    monkeypatch.setattr(sessions, "all_pids", lambda: None)
    with subprocess.Popen(["sh", "-c", "trap '' TERM; echo; sleep 600; :"], stdout=-1, start_new_session=True) as shell:
        assert shell.stdout is not None
        shell.stdout.readline()
        for _ in sessions.end(shell.pid, 0.1):
            shell.poll()
        assert shell.wait() == -signal.SIGKILL


@pytest.mark.parametrize("victim", ["supervisor", "worker"])
def test_no_command_outlives_its_worker(
    q: LocalQueue, start_command: StartCommand, tmp_path: Path, victim: str
) -> None:
    """Whichever of the two processes is killed, the other ends the command and itself."""
    q.enqueue()
    started = start_command(command(q, f"echo $$ $PPID > {tmp_path}/pids; sleep 600; echo over"))
    pid, worker = read(tmp_path / "pids").split()
    os.kill(started.pid if victim == "supervisor" else int(worker), signal.SIGKILL)
    eventually(lambda: not is_there(pid))
    eventually(lambda: not is_there(worker))
    assert started.wait() == (-signal.SIGKILL if victim == "supervisor" else 128 + signal.SIGKILL)


def test_orphans_are_reaped(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """By `cqueue work`, as the first process of a container."""
    q.enqueue()
    leaving = command(q, f"sleep 0.1 >/dev/null 2>&1 & echo $! > {tmp_path}/pid")
    worker = start_command([sys.executable, "-c", AS_FIRST_PROCESS, *leaving])
    pid = read(tmp_path / "pid")
    eventually(lambda: not is_there(pid))
    assert worker.stop() == 0


def test_commands_do_not_inherit_ignored_signals(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """A shell ignores signals for background jobs, and `nohup` ignores SIGHUP."""
    script = f"trap 'echo heard; exit' INT; touch {tmp_path}/begun; while test ! -e {tmp_path}/go; do sleep 0.02; done"
    added = q.enqueue()
    ignoring = ["sh", "-c", 'trap "" HUP INT QUIT; exec "$@"', "sh"]
    worker = start_command([*ignoring, *command(q, f"{script}; kill -INT $$")])
    eventually((tmp_path / "begun").exists)
    worker.send_signal(signal.SIGHUP)
    (tmp_path / "go").touch()
    eventually(lambda: q.get(added.id).result == "heard")
    assert "worker_stopping" not in worker.log
    assert worker.stop() == 0


@pytest.mark.usefixtures("subprocesses")
def test_lines_of_commands_do_not_mix(q: LocalQueue, tmp_path: Path) -> None:
    """Each line of concurrent commands is forwarded as a whole."""
    q.enqueue_many([{"type": "slow"}, {"type": "quick"}])
    script = f"""
        cd {tmp_path}; touch $CQUEUE_TYPE; until test -e slow && test -e quick; do sleep 0.02; done
        case $CQUEUE_TYPE in
        slow) printf one- >&2; touch half; until test -e other; do sleep 0.02; done; echo line >&2 ;;
        quick) until test -e half; do sleep 0.02; done; echo another >&2; touch other ;;
        esac"""
    arguments = command(q, script, "--until-empty", "--concurrency", "2")
    done = subprocess.run(arguments, env=environment(), stderr=subprocess.PIPE, text=True, timeout=END_S, check=True)
    assert "one-line\n" in done.stderr
    assert "another\n" in done.stderr


@pytest.mark.usefixtures("subprocesses")
def test_a_closed_stderr_does_not_fail_jobs(q: LocalQueue) -> None:
    """As in `cqueue work … 2>&1 | tee log`, when Ctrl-C has ended `tee`."""
    added = q.enqueue()
    piped = ["sh", "-c", '"$@" 2>&1 | true', "sh", *command(q, "echo words >&2; echo fine", "--until-empty")]
    subprocess.run(piped, env=environment(), timeout=END_S, check=True)
    assert q.get(added.id).result == "fine"


def test_until_empty_fails_without_a_node(ports: Ports, wording) -> None:
    """At once, and with a hint."""
    said = run("work", "--until-empty", "--retry", "0.1", "--", "true", node=f"127.0.0.1:{ports.reserve()}")
    assert said.exit_code == Exit.UNAVAILABLE
    assert said.stderr == wording


def test_sigquit_kills_the_commands_without_a_last_chance(
    q: LocalQueue, start_command: StartCommand, tmp_path: Path
) -> None:
    q.enqueue()
    started = start_command(command(q, f"trap '' TERM; echo $$ > {tmp_path}/pid; sleep 600"))
    pid = read(tmp_path / "pid")
    assert started.stop(signal.SIGQUIT) == 128 + signal.SIGQUIT
    eventually(lambda: not is_there(pid))
    assert "worker_process_ended" not in started.log
