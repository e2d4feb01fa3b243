"""`cqueue restore`, `inspect` and `backup`, with valid, damaged and missing files."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path
from threading import Thread

import pytest

from cqueue.errors import Unusable
from cqueue.server.core.snapshots import skip_given_numbers
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import STATUSES
from cqueue.server.core.types.operations import Dequeue, Enqueue, NewJob
from cqueue.server.node.ipc import encode
from cqueue.server.raft import snapshots
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.file_log_store import FileStore
from cqueue.testing import LocalQueue
from tests.cli.nodes.running import is_refused, run
from tests.harness.processes import CQUEUE, HOST, START_S, Ports, environment
from tests.harness.wording import without_numbers
from tests.server.raft import images

pytestmark = pytest.mark.usefixtures("subprocesses")

INDEX, TERM = 7, 2
NOW_MS = 1_767_323_045_678


def given_backup(path: Path, count: int = 3) -> bytes:
    """Write a backup of `count` jobs, one of them IN_PROGRESS, to `path`. Returns its bytes."""
    machine = StateMachine()
    operations = [encode(Enqueue([NewJob("A", b'"x"')] * count)), encode(Dequeue(1, 300_000))]
    machine.apply(INDEX, log_entry.stamp(log_entry.encode(1, 1, 1, operations), NOW_MS, LEVEL))
    backup = images.encode(INDEX, TERM, machine.snapshot())
    path.write_bytes(backup)
    return backup


def as_restored(backup: bytes) -> bytes:
    """The snapshot that `cqueue restore` makes from a backup."""
    index, term, state = images.decode(backup)
    return images.encode(index, term, b"".join(skip_given_numbers(state)))


def test_inspect_summarises_a_backup(tmp_path: Path) -> None:
    """Index, time, size, digest, and jobs by queue and status, as text or as JSON."""
    backup = given_backup(tmp_path / "b")

    found = json.loads(run("inspect", tmp_path / "b", "--json").stdout)
    shown = run("inspect", tmp_path / "b").stdout.decode()

    counts = {**dict.fromkeys(STATUSES, 0), "QUEUED": 2, "IN_PROGRESS": 1}
    assert len(found.pop("sha256")) == 64
    assert found == {
        "index": INDEX,
        "time": "2026-01-02T03:04:05.678Z",
        "bytes": len(backup),
        "next_id": 4,
        "jobs": 3,
        "history": "unknown",
        "term": 2,
        "queues": {"default": counts},
    }
    assert "2026-01-02T03:04:05.678Z" in shown
    assert "QUEUED 2, IN_PROGRESS 1" in shown


def test_inspect_and_restore_warn_of_a_backup_without_jobs(tmp_path: Path) -> None:
    """Both commands still succeed, because an idle cluster may have no jobs."""
    (tmp_path / "empty").write_bytes(images.encode(INDEX, TERM, StateMachine().snapshot()))
    given_backup(tmp_path / "full")
    inspected = run("inspect", tmp_path / "empty", "--json")
    for done in (inspected, run("restore", tmp_path / "empty", "--data-dir", tmp_path / "data")):
        assert (done.returncode, b"contains no jobs" in done.stderr) == (0, True)
    assert json.loads(inspected.stdout)["jobs"] == 0
    assert run("inspect", tmp_path / "full").stderr == b""


def test_inspect_fails_if_a_backup_has_an_earlier_state_than_an_older_backup(tmp_path: Path) -> None:
    """A damaged older backup only causes a warning, because it would otherwise stop all later backups."""
    older, emptied = tmp_path / "older", tmp_path / "emptied"
    given_backup(older)
    emptied.write_bytes(images.encode(INDEX - 1, TERM, StateMachine().snapshot()))
    refused = run("inspect", emptied, "--after", older)
    assert (refused.returncode, b"the cluster has lost its data" in refused.stderr) == (1, True)
    assert [run("inspect", older, "--after", each).returncode for each in (emptied, older)] == [0, 0]
    mistyped = run("inspect", older, "--after", tmp_path / "mistyped")
    assert (mistyped.returncode, b"does not exist" in mistyped.stderr) == (2, True)

    older.write_bytes(older.read_bytes()[:-1])
    accepted = run("inspect", emptied, "--after", older)
    assert (accepted.returncode, b"was not compared" in accepted.stderr) == (0, True)


def test_inspect_and_restore_read_a_backup_from_stdin(tmp_path: Path) -> None:
    """If the file name is `-`."""
    backup = given_backup(tmp_path / "b")
    assert run("inspect", "-", stdin=backup).stdout == run("inspect", tmp_path / "b").stdout
    assert run("restore", "-", "--data-dir", tmp_path / "data", stdin=backup).returncode == 0
    assert (tmp_path / "data" / "snapshot").read_bytes() == as_restored(backup)


@pytest.mark.parametrize("command", [["inspect"], ["restore", "--data-dir", "data"]], ids=["inspect", "restore"])
@pytest.mark.parametrize(
    "damage",
    [
        "empty",
        "short header",
        "truncated",
        "one byte more",
        "flipped",
        "flipped magic",
        "flipped index",
        "another format",
    ],
)
def test_a_damaged_backup_is_refused(tmp_path: Path, command: Sequence[str], damage: str, wording) -> None:
    """With exit code 1 and one line that names the file. No data directory is created."""
    backup = given_backup(tmp_path / "b")
    middle = len(backup) // 2
    damaged = {
        "empty": b"",
        "short header": backup[:40],
        "truncated": backup[:-1],
        "one byte more": backup + b"\x00",
        "flipped": backup[:middle] + bytes([backup[middle] ^ 1]) + backup[middle + 1 :],
        "flipped magic": bytes([backup[0] ^ 1]) + backup[1:],
        "flipped index": backup[:10] + b"\x01" + backup[11:],
        "another format": images.encode(INDEX, TERM, b"\x99\x02" + backup[snapshots.HEADER_BYTES + 2 :]),
    }[damage]
    path = tmp_path / "damaged"
    path.write_bytes(damaged)

    done = run(*(tmp_path / "data" if word == "data" else word for word in command), path)

    is_refused(done, 1, path)
    assert without_numbers(done.stderr.decode().replace(str(path), "<file>")) == wording
    assert not (tmp_path / "data").exists()


def test_inspect_refuses_a_missing_file(tmp_path: Path) -> None:
    """In one line that names the file."""
    is_refused(run("inspect", tmp_path / "none"), 1, tmp_path / "none", "No such file")


def test_restore_refuses_a_directory_that_is_not_empty(tmp_path: Path) -> None:
    """Its files stay. The message names one of them, and `--force`."""
    given_backup(tmp_path / "b")
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "letter").write_text("dear")

    done = run("restore", tmp_path / "b", "--data-dir", tmp_path / "data")

    is_refused(done, 4, tmp_path / "data", "letter", "--force")
    assert {path.name for path in (tmp_path / "data").iterdir()} <= {"letter", "lock"}


def test_restore_accepts_a_new_volume(tmp_path: Path) -> None:
    """A new file system has a directory `lost+found`."""
    given_backup(tmp_path / "b")
    (tmp_path / "data" / "lost+found").mkdir(parents=True)

    assert run("restore", tmp_path / "b", "--data-dir", tmp_path / "data").returncode == 0


def test_restore_with_force_replaces_only_the_data_of_a_node(tmp_path: Path) -> None:
    """Other files in the directory stay."""
    given_backup(tmp_path / "old", count=5)
    new = given_backup(tmp_path / "new")
    data = tmp_path / "data"
    assert run("restore", tmp_path / "old", "--data-dir", data).returncode == 0
    (data / "letter").write_text("dear")

    assert run("restore", tmp_path / "new", "--data-dir", data, "--force").returncode == 0

    assert (data / "snapshot").read_bytes() == as_restored(new)
    assert (data / "letter").read_text() == "dear"


def test_restore_refuses_a_data_directory_that_it_cannot_create(tmp_path: Path) -> None:
    """Its parent is a file here."""
    given_backup(tmp_path / "b")
    is_refused(run("restore", tmp_path / "b", "--data-dir", tmp_path / "b" / "data"), 4, "--data-dir", tmp_path / "b")


def test_restore_removes_the_members_from_a_snapshot(tmp_path: Path) -> None:
    """A restored node belongs to the cluster in its settings, not to the one that made the snapshot."""
    backup = given_backup(tmp_path / "b")
    _, _, state = images.decode(backup)
    (tmp_path / "snapshot").write_bytes(images.encode(INDEX, TERM, state, b"\x92\x01\x80"))

    assert run("restore", tmp_path / "snapshot", "--data-dir", tmp_path / "data").returncode == 0

    assert (tmp_path / "data" / "snapshot").read_bytes() == as_restored(backup)


@pytest.mark.parametrize("command", [["backup", "file"], ["backup", "-"]])
def test_a_backup_of_an_unreachable_node_leaves_no_file(tmp_path: Path, ports: Ports, command: Sequence[str]) -> None:
    """The exit code is 69, and the message has the address."""
    url = f"http://{HOST}:{ports.reserve()}"
    done = run(*(tmp_path / "file" if word == "file" else word for word in command), "--node", url)
    is_refused(done, 69, url)
    assert list(tmp_path.iterdir()) == []


def test_a_backup_into_a_missing_directory_is_refused(tmp_path: Path, wording) -> None:
    """Before a request is sent."""
    done = run("backup", tmp_path / "no" / "file")
    is_refused(done, 1, tmp_path / "no" / "file")
    assert done.stderr.decode() == wording


def accept_download(listener: socket.socket) -> socket.socket:
    """Drop the request for the names of other clusters, and return the connection that follows it."""
    listener.accept()[0].close()
    return listener.accept()[0]


def test_an_interrupted_backup_leaves_no_file(tmp_path: Path, wording) -> None:
    """The exit code is 69, because a later attempt may succeed."""
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(START_S)

        def serve() -> None:
            connection = accept_download(listener)
            with connection:
                connection.recv(4096)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n" + b"x" * 100)

        server = Thread(target=serve)
        server.start()
        done = run("backup", tmp_path / "b", "--node", f"http://{HOST}:{listener.getsockname()[1]}")
        server.join()
    is_refused(done, 69)
    assert done.stderr.decode() == wording
    assert list(tmp_path.iterdir()) == []


def test_a_backup_that_gets_sigterm_leaves_no_file(tmp_path: Path) -> None:
    """As from `timeout` or a service manager."""
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(START_S)
        command = [*CQUEUE, "backup", str(tmp_path / "b"), "--node", f"http://{HOST}:{listener.getsockname()[1]}"]
        with subprocess.Popen(command, env=environment()) as backup, accept_download(listener):
            assert list(tmp_path.iterdir()) != []
            backup.terminate()
            assert backup.wait(START_S) == 128 + signal.SIGTERM
    assert list(tmp_path.iterdir()) == []


def test_a_node_does_not_start_empty_after_an_interrupted_restore(tmp_path: Path, wording) -> None:
    """The restore can be repeated without --force."""
    given_backup(tmp_path / "b")
    (tmp_path / "data" / "restored.part").mkdir(parents=True)
    with pytest.raises(Unusable) as raised:
        FileStore(tmp_path / "data", "single", "never", SystemClock())
    assert str(raised.value) == wording
    assert run("restore", tmp_path / "b", "--data-dir", tmp_path / "data").returncode == 0


def test_inspect_escapes_unprintable_characters_in_queue_names(tmp_path: Path) -> None:
    """A backup from elsewhere must not control the terminal."""
    machine = StateMachine()
    machine.apply(1, log_entry.encode(1, 1, 1, [encode(Enqueue([NewJob("A", b"1", "\x1b[31m\x9bmail\n")]))]))
    (tmp_path / "b").write_bytes(images.encode(1, 1, machine.snapshot()))

    shown = run("inspect", tmp_path / "b").stdout.decode()

    assert r"queue \x1b[31m\x9bmail\n " in shown
    assert shown.replace("\n", "").isprintable()


def test_only_the_owner_can_read_a_backup(q: LocalQueue, tmp_path: Path) -> None:
    """Also if it replaces a file that others could read."""
    (tmp_path / "b").touch(0o644)
    assert run("backup", tmp_path / "b", "--node", q.address).returncode == 0
    assert (tmp_path / "b").stat().st_mode & 0o777 == 0o600
