"""`cqueue work`: the input of a command, and the outcome of its job."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

import pytest

from cqueue.client.models import Job
from cqueue.client.requests.request import Request
from cqueue.testing import LocalQueue
from cqueue.worker import subprocess_handler
from cqueue.worker.outcomes import ERROR_CHARS_MAX
from tests.harness.fixtures import StartCommand
from tests.harness.processes import CQUEUE, Command, environment
from tests.worker.running import eventually

LEASE_S = "3"
END_S = 100
ENDS: list[tuple[str, str, str | None, object]] = [
    ("cat", "CONCLUDED", None, {"to": "ada"}),
    ("true", "CONCLUDED", None, None),
    ("echo done; echo well", "CONCLUDED", None, "done\nwell"),
    ("echo '{\"a\": 1'", "CONCLUDED", None, '{"a": 1'),
    ("printf '1%%\\r2%%\\r\\n\\r\\n'", "CONCLUDED", None, "1%\r2%"),
    ("printf '1%%\\r'", "CONCLUDED", None, "1%\r"),
    ("printf '\\351t\\351'", "CONCLUDED", None, "été"),
    ("printf '\"\\351t\\351\"'", "CONCLUDED", None, '"été"'),
    ("echo 1e999", "CONCLUDED", None, "1e999"),
    ("echo not now >&2; exit 75", "SCHEDULED", "not now", None),
    ("echo nonsense >&2; exit 65", "DEAD", "nonsense", None),
    ("echo part; echo why >&2; exit 3", "SCHEDULED", "3: why", None),
    ("printf 'tr\\350s' >&2; exit 3", "SCHEDULED", "3: très", None),
    ("exit 1", "SCHEDULED", "1", None),
    ("kill -9 $$", "SCHEDULED", "SIGKILL", None),
    ("kill -40 $$", "SCHEDULED", "40", None),
]
"""A script, and the status, a part of the error, and the result of its job."""


def work(q: LocalQueue, script: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `cqueue work` with a shell script until the queue is empty."""
    return run(q, ["--until-empty", *options, "--", "sh", "-c", script])


def run(q: LocalQueue, arguments: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Run `cqueue work` until it ends."""
    return subprocess.run(
        [*CQUEUE, "work", "--node", q.address, *arguments],
        env=environment(),
        capture_output=True,
        text=True,
        errors="replace",
        timeout=END_S,
        check=False,
    )


@pytest.mark.usefixtures("subprocesses")
def test_the_exit_code_decides_the_outcome(q: LocalQueue, tmp_path: Path, wording) -> None:
    """The result is stdout and the error is stderr, byte for byte."""
    for number, (script, *_) in enumerate(ENDS):
        (tmp_path / str(number)).write_text(script)
    types = [str(number) for number in range(len(ENDS))]
    added = q.enqueue_many([{"payload": {"to": "ada"}, "type": name, "backoff": {"seconds": 3600}} for name in types])
    done = work(q, f". {tmp_path}/$CQUEUE_TYPE")
    assert done.returncode == 0, done.stderr
    jobs = [q.get(job.id) for job in added]
    errors = [job.errors[0].error if job.errors else None for job in jobs]
    assert [(job.status, job.result) for job in jobs] == [(status, result) for _, status, _, result in ENDS]
    for error, (_, _, part, _) in zip(errors, ENDS, strict=True):
        assert part in error if part else error is None
    assert list(filter(None, errors)) == wording
    for job in jobs:
        assert job.status == "CONCLUDED" or f'"id":{job.id},' in done.stderr, "a person finds the job that failed"


@pytest.mark.usefixtures("subprocesses")
def test_a_command_can_let_its_job_wait_for_an_answer(q: LocalQueue) -> None:
    """It releases the job itself. What its exit code says then is too late, and no reason for a warning."""
    added = q.enqueue(max_attempts=1)
    wait = f"{shlex.join(CQUEUE)} release $CQUEUE_JOB_ID:$CQUEUE_LEASE_TOKEN --wait-for approval"
    script = f"{shlex.join(CQUEUE)} show $CQUEUE_JOB_ID --json | grep -o '\"value\":[a-z]*' || {wait}"
    assert "lease_lost" not in work(q, script).stderr
    assert q.get(added.id).waiting_for == "approval"
    q.answer(added.id, "approval", value=True)
    work(q, script)
    assert q.get(added.id).result == '"value":true'


@pytest.mark.usefixtures("subprocesses")
def test_json_is_stored_as_it_was_written(q: LocalQueue) -> None:
    """Without line breaks."""
    added = q.enqueue()
    work(q, "printf '{\n \"price\": 1.10}\n'")
    assert b'"result":{"price":1.10}' in q.run(Request("GET", f"/jobs/{added.id}", bytes))


@pytest.mark.usefixtures("subprocesses")
def test_a_command_gets_its_job_in_the_environment(q: LocalQueue) -> None:
    """Clients that it starts use the same node."""
    added = q.enqueue(2**70, type="mail", queue="out", tags={"shop": "north"}, max_attempts=7)
    names = ["JOB_ID", "TYPE", "QUEUE", "ATTEMPT", "MAX_ATTEMPTS", "LEASE_TOKEN", "TAGS", "NODE"]
    script = 'printf "%s\\n" "$(cat)" ' + " ".join(f'"$CQUEUE_{name}"' for name in names)
    assert work(q, script, "--queue", "other", "--queue", "out/3").returncode == 0
    token = next(change.lease_token for change in q.history(added.id).changes if change.event == "hand_out")
    expected = [str(2**70), str(added.id), "mail", "out", "1", "7", str(token), '{"shop":"north"}', q.address]
    assert q.get(added.id).result == "\n".join(expected)


@pytest.mark.usefixtures("subprocesses")
def test_a_script_needs_no_interpreter_line(q: LocalQueue, tmp_path: Path) -> None:
    """The shell runs it, as with `xargs` and `find`."""
    script = tmp_path / "send.sh"
    script.write_text("echo sent $1\n")
    script.chmod(0o700)
    added = q.enqueue()
    assert run(q, ["--until-empty", "--", str(script), "mail"]).returncode == 0
    assert q.get(added.id).result == "sent mail"


@pytest.mark.usefixtures("subprocesses")
def test_stdout_and_stderr_are_limited(q: LocalQueue, wording) -> None:
    """Too long a stdout makes the job DEAD; of stderr the end is kept."""
    big, loud, deaf = q.enqueue_many([{"type": "big"}, {"type": "loud"}, {"type": "deaf", "payload": "x" * 200_000}])
    script = f"""
        case $CQUEUE_TYPE in
        big) head -c {subprocess_handler.RESULT_BYTES_MAX + 1} /dev/zero ;;
        loud) head -c 1000000 /dev/zero | tr '\\0' x >&2; echo last >&2; exit 1 ;;
        deaf) exec <&-; echo ok ;;
        esac"""
    done = work(q, script)
    assert (q.get(big.id).status, q.get(big.id).errors[0].error) == ("DEAD", wording)
    error = q.get(loud.id).errors[0].error
    assert error is not None
    assert re.sub("xx+", "<x>", error) == wording
    assert error.endswith("xlast")
    assert ERROR_CHARS_MAX - 100 < len(error) <= ERROR_CHARS_MAX
    assert q.get(deaf.id).result == "ok"
    assert done.stderr.count("x") >= 1_000_000, "what it says is passed on"


@pytest.mark.realtime
def test_a_timeout_ends_all_processes_of_a_command(q: LocalQueue, tmp_path: Path) -> None:
    """With SIGTERM, then with SIGKILL."""
    added = q.enqueue(max_attempts=1)
    # `timeout` leaves the process group.
    script = f"trap '' TERM; timeout 600 sleep 600 & echo $$ $! > {tmp_path}/pids; wait; wait; sleep 600"
    assert work(q, script, "--timeout", "0.5", "--kill-after", "0.2").returncode == 0
    assert (q.get(added.id).status, "0.5 s" in (q.get(added.id).errors[0].error or "")) == ("DEAD", True)
    for pid in (tmp_path / "pids").read_text().split():
        eventually(lambda pid=pid: not Path("/proc", pid).exists())


def start(start_command: StartCommand, q: LocalQueue, script: str, *options: str) -> Command:
    """Start `cqueue work` with a shell script."""
    arguments = [*CQUEUE, "work", "--node", q.address, "--lease-seconds", LEASE_S, *options, "--", "sh", "-c", script]
    return start_command(arguments)


def until_begun(path: Path) -> str:
    """What the command wrote after it had started."""
    return eventually(path.read_text, ignoring=FileNotFoundError)


@pytest.mark.usefixtures("still_clock")
def test_a_cancelled_job_ends_its_command(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """With SIGTERM, which it can handle; its lease was extended until then."""
    begun, ended = tmp_path / "begun", tmp_path / "ended"
    worker = start(
        start_command, q, f"trap 'echo ended > {ended}; exit 0' TERM; echo $$ > {begun}; while :; do sleep 0.05; done"
    )
    added = q.enqueue()
    until_begun(begun)
    first = q.get(added.id).lease_expires_at
    q.advance(1)
    eventually(lambda: q.get(added.id).lease_expires_at > first + timedelta(seconds=0.5))
    q.cancel(added.id)
    job: Job = eventually(lambda: (job := q.get(added.id)).is_finished and job)  # type: ignore[assignment]
    assert (job.status, job.attempt) == ("CANCELLED", 1)
    assert ended.read_text() == "ended\n"
    assert worker.stop() == 0


@pytest.mark.usefixtures("still_clock")
def test_a_lost_lease_ends_its_command(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """Its result is discarded."""
    begun = tmp_path / "begun"
    worker = start(start_command, q, f"echo $$ > {begun}; exec sleep 600")
    added = q.enqueue(max_attempts=1)
    pid = until_begun(begun).strip()
    q.advance(60)
    eventually(lambda: not Path("/proc", pid).exists())
    assert q.get(added.id).status == "DEAD"
    assert worker.stop() == 0


@pytest.mark.usefixtures("still_clock")
def test_a_signal_lets_a_command_finish(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """After the grace period the command is ended, and its job released."""
    begun, go = tmp_path / "begun", tmp_path / "go"
    script = f"echo $$ > {begun}; until test -e {go}; do sleep 0.02; done; echo finished"
    added = q.enqueue()
    worker = start(start_command, q, script)
    until_begun(begun)
    # As from a closed terminal or a process manager: several signals, to the process and to its group.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        worker.send_signal(number)
        worker.send_signal_to_group(number)
    eventually(lambda: "worker_stopping" in worker.log)
    go.touch()
    assert worker.wait() == 0
    assert q.get(added.id).result == "finished"

    begun.unlink()
    go.unlink()
    added = q.enqueue()
    worker = start(start_command, q, script, "--grace", "0")
    pid = until_begun(begun).strip()
    assert worker.stop() == 0
    assert not Path("/proc", pid).exists()
    assert (q.get(added.id).status, q.get(added.id).attempt) == ("QUEUED", 0)


@pytest.mark.usefixtures("still_clock")
def test_a_second_signal_kills_the_command(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """Although it runs in a separate session."""
    begun = tmp_path / "begun"
    q.enqueue()
    worker = start(start_command, q, f"trap '' TERM INT; echo $$ > {begun}; while :; do sleep 600; done")
    pid = until_begun(begun).strip()
    worker.send_signal(signal.SIGTERM)

    def has_ended() -> bool:
        # Signals that arrive together with the first one count as one.
        worker.send_signal(signal.SIGINT)
        return not worker.processes()

    eventually(has_ended)
    assert worker.wait() == 128 + signal.SIGINT
    eventually(lambda: not Path("/proc", pid).exists())


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    ("arguments", "code"),
    [(["--", "no-such-program"], 2), ([], 2), (["--queue", "..", "--until-empty", "--", "true"], 1)],
)
def test_invalid_arguments_are_refused(q: LocalQueue, arguments: list[str], code: int, wording) -> None:
    """In one line, with an exit code."""
    done = run(q, arguments)
    assert done.returncode == code
    assert done.stderr.splitlines()[-1] == wording
    assert "Traceback" not in done.stderr


@pytest.mark.usefixtures("subprocesses")
def test_an_invalid_address_is_refused() -> None:
    """The error names the option."""
    done = subprocess.run(
        [*CQUEUE, "work", "--node", "ftp://x", "--", "true"],
        env=environment(),
        capture_output=True,
        text=True,
        timeout=END_S,
        check=False,
    )
    assert done.returncode == 2
    assert "--node" in done.stderr


def test_a_worker_takes_no_further_job_after_its_supervisor_was_killed(
    start_command: StartCommand, q: LocalQueue, tmp_path: Path
) -> None:
    """The worker ends the commands that are running, so it would use up an attempt of each job that it took."""
    begun = tmp_path / "begun"
    _, waiting = q.enqueue(), q.enqueue()
    supervisor = start(start_command, q, f"echo $PPID > {begun}; exec sleep 600")
    worker_pid = until_begun(begun).strip()
    supervisor.stop(signal.SIGKILL)
    eventually(lambda: not Path("/proc", worker_pid).exists())
    assert (q.get(waiting).status, q.get(waiting).attempt) == ("QUEUED", 0)


@pytest.mark.usefixtures("subprocesses")
def test_a_command_sees_equal_numbers_only_in_its_last_attempt(q: LocalQueue) -> None:
    call = {"unique_key": "sync", "max_attempts": 7}
    q.enqueue(None, **call)
    for _ in range(5):
        q.fail(q.dequeue(), retry_in_seconds=0)
    q.fail(q.dequeue())
    q.enqueue(None, **call)  # brings an early attempt
    q.advance(20)
    while q.get(1).status != "DEAD":
        work(q, "echo $CQUEUE_ATTEMPT/$CQUEUE_MAX_ATTEMPTS >&2; exit 75")
        q.advance(3_600)
    assert [each.error.split()[-1] for each in q.get(1).errors[-2:]] == ["7/8", "8/8"]
