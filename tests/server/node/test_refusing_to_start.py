"""When a node cannot start, it reports the reason in one line, with a documented exit code and no traceback."""

from __future__ import annotations

import os
import re
import shutil
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.node.tls import TlsFiles
from cqueue.server.raft import snapshots
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.data_directory import SNAPSHOT
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.raft_log import Journal
from tests.harness.client import NotSent
from tests.harness.fixtures import StartNode
from tests.harness.processes import HOST, START_S, Ports
from tests.server.node.refused_starts import SECRET, Situation, refused
from tests.server.raft import images
from tests.server.raft.authority import Authority
from tests.support import eventually

FAILED: Final = 1
SETTING: Final = 2
TAKEN: Final = 3
DATA: Final = 4
JOURNAL_FILE: Final = "journal/000000000001"
NOT_YET: Final = 69
"""A later start may succeed: the only final code is `SETTING`, as deploy/systemd has it."""
PEER: Final = "127.0.0.1:9"


READS_ALL: Final = "-dac_override,-dac_read_search"
AS_OTHERS_ARE: Final = (
    ["setpriv", f"--bounding-set={READS_ALL}", f"--inh-caps={READS_ALL}"] if os.geteuid() == 0 else []
)
"""Root without its right to read whatever there is (util-linux)."""


class Place:
    """Creates situations, with occupied ports and damaged directories."""

    def __init__(self, directory: Path, ports: Ports, cleanup: ExitStack) -> None:
        self.directory = directory
        self._ports = ports
        self._cleanup = cleanup

    def taken_port(self) -> int:
        """A port that another socket listens on."""
        listener = socket.create_server((HOST, 0))
        self._cleanup.callback(listener.close)
        return int(listener.getsockname()[1])

    def single(self, *arguments: str, **variables: str) -> Situation:
        """A single node."""
        return Situation(["--port", str(self._ports.reserve()), *arguments], variables)

    def member(self, *arguments: str, **variables: str) -> Situation:
        """A member of a cluster of two."""
        return self.single("--peers", PEER, *arguments, **variables)

    def file(self, name: str, content: bytes) -> str:
        """The path of a file with this content."""
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
        return str(path)

    def secret_file(self, name: str, content: bytes) -> str:
        """The path of a file with this content that only its owner may read."""
        path = self.file(name, content)
        Path(path).chmod(0o600)
        return path

    def tls(self, **odd: Any) -> list[str]:
        """The flags for a certificate of this host. odd: its unusual properties."""
        files = self._files(odd)
        return ["--tls-cert", files.cert, "--tls-key", files.key]

    def raft_tls(self, **odd: Any) -> list[str]:
        """The same for the links between nodes."""
        files = self._files(odd)
        return ["--raft-tls-cert", files.cert, "--raft-tls-key", files.key, "--raft-tls-ca", files.ca]

    def _files(self, odd: dict[str, Any]) -> TlsFiles:
        return Authority(self.directory, "odd").given_files(HOST, name="odd-node", **odd)

    def data(self, damage: Callable[[bytes], bytes]) -> str:
        """The path of a data directory whose journal was valid before `damage` changed it."""
        directory = self.directory / "data"
        store = FileStore(directory, "single", "never", SystemClock())
        journal = Journal(store)
        for index in range(1, 101):
            journal.add(b"\0" + b"entry %d " % index * 20, index, 1)
        journal.setCurrentTerm(1, None)
        journal.commit()
        journal._destroy()
        path = directory / JOURNAL_FILE
        path.write_bytes(damage(path.read_bytes()))
        return str(directory)

    def compacted_data(self, *, without: str = "", damage: Callable[[bytes], bytes] = bytes) -> str:
        """The path of a data directory with a damaged snapshot and its journal, `without` one of the two files."""
        directory = self.directory / "data"
        journal = Journal(FileStore(directory, "single", "never", SystemClock()))
        journal.start_over(500, 3)
        journal.setCurrentTerm(3, None)
        journal.set_voter()
        journal.commit()
        journal._destroy()
        images.install(snapshots.FileSnapshots(directory), images.encode(500, 3, StateMachine().snapshot()))
        for path in directory.iterdir():
            if path.name == without:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            elif path.name == SNAPSHOT:
                path.write_bytes(damage(path.read_bytes()))
        return str(directory)

    def foreign_data(self) -> str:
        """The path of a data directory that another node wrote."""
        directory = self.directory / "data"
        FileStore(directory, "10.0.0.1:4000", "never", SystemClock()).close()
        return str(directory)

    def used_data(self) -> str:
        """The path of a data directory that is in use."""
        directory = self.directory / "data"
        self._cleanup.callback(FileStore(directory, "single", "never", SystemClock()).close)
        return str(directory)


@pytest.fixture
def place(subprocesses: None, tmp_path: Path, ports: Ports, cleanup: ExitStack) -> Place:
    """Creates situations in a temporary directory."""
    return Place(tmp_path, ports, cleanup)


def _flipped(data: bytes) -> bytes:
    place = data.index(b"entry 50")
    return data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]


REFUSED: Final[Mapping[str, tuple[int, Callable[[Place], Situation]]]] = {
    "a port that is taken": (TAKEN, lambda place: Situation(["--port", str(place.taken_port())])),
    "an address that is not this machine's": (TAKEN, lambda place: place.single("--insecure", "--addr", "203.0.113.1")),
    "an address that is none": (TAKEN, lambda place: place.single("--addr", "not an address")),
    "a raft port that is taken": (
        TAKEN,
        lambda place: place.member("--raft-addr", f"{HOST}:{place.taken_port()}", CQUEUE_CLUSTER_SECRET=SECRET),
    ),
    "a raft address that is not this machine's": (
        TAKEN,
        lambda place: place.member("--raft-addr", "203.0.113.1:4000", CQUEUE_CLUSTER_SECRET=SECRET),
    ),
    "a raft address that is no name": (
        TAKEN,
        lambda place: place.member("--raft-addr", "nowhere.invalid:4000", CQUEUE_CLUSTER_SECRET=SECRET),
    ),
    "a certificate for the links that is not there": (
        NOT_YET,
        lambda place: place.member(
            "--raft-addr",
            f"{HOST}:10",
            *(part for name in ("cert", "key", "ca") for part in (f"--raft-tls-{name}", "nowhere")),
            CQUEUE_CLUSTER_SECRET=SECRET,
        ),
    ),
    "a certificate for clients that is not there": (
        NOT_YET,
        lambda place: place.single("--tls-cert", "nowhere", "--tls-key", "nowhere"),
    ),
    "a certificate for clients that has expired": (NOT_YET, lambda place: place.single(*place.tls(days=(-9, -2)))),
    "a certificate for clients that is not valid yet": (NOT_YET, lambda place: place.single(*place.tls(days=(2, 9)))),
    "a certificate for the links that is not valid yet": (
        NOT_YET,
        lambda place: place.member(
            "--raft-addr",
            f"{HOST}:10",
            *place.raft_tls(days=(2, 9)),
            CQUEUE_CLUSTER_SECRET=SECRET,
        ),
    ),
    "a file of tokens that is half written": (
        NOT_YET,
        lambda place: place.single("--tokens", place.secret_file("tokens.toml", b'[[token]]\nname = "a')),
    ),
    "a JWKS file that is half written": (
        NOT_YET,
        lambda place: place.single(
            "--jwt-issuer",
            "https://id.example.org",
            "--jwt-audience",
            "cqueue",
            "--jwt-jwks",
            place.file("jwks.json", b'{"keys": [{"kty": "E'),
        ),
    ),
    "a key that is not the certificate's": (
        NOT_YET,
        lambda place: place.single(*place.tls(), "--tls-key", Authority(place.directory).given_files(name="o").key),
    ),
    "a certificate for clients that is none for servers": (
        NOT_YET,
        lambda place: place.single(*place.tls(uses=[ExtendedKeyUsageOID.CLIENT_AUTH])),
    ),
    "a CA of clients that is no certificate": (
        NOT_YET,
        lambda place: place.single(*place.tls(), "--tls-client-ca", place.file("none.pem", b"none")),
    ),
    "a data directory that is a file": (DATA, lambda place: place.single("--data-dir", place.file("file", b""))),
    "a data directory below a file": (
        DATA,
        lambda place: place.single("--data-dir", place.file("file", b"") + "/below"),
    ),
    "a data directory in use": (DATA, lambda place: place.single("--data-dir", place.used_data())),
    "a data directory of another node": (DATA, lambda place: place.single("--data-dir", place.foreign_data())),
    "a journal that is garbage": (
        DATA,
        lambda place: place.single("--data-dir", place.data(lambda _: b"garbage " * 1000)),
    ),
    "a journal that is half written": (
        DATA,
        lambda place: place.single("--data-dir", place.data(lambda data: data[: len(data) // 2])),
    ),
    "a journal with a byte flipped": (DATA, lambda place: place.single("--data-dir", place.data(_flipped))),
    "a journal whose snapshot is gone": (
        DATA,
        lambda place: place.single("--data-dir", place.compacted_data(without=SNAPSHOT)),
    ),
    "a snapshot whose journal is gone": (
        DATA,
        lambda place: place.single("--data-dir", place.compacted_data(without="journal")),
    ),
    "a snapshot that is half written": (
        DATA,
        lambda place: place.single("--data-dir", place.compacted_data(damage=lambda data: data[: len(data) // 2])),
    ),
    "a snapshot that is garbage": (
        DATA,
        lambda place: place.single("--data-dir", place.compacted_data(damage=lambda data: b"garbage!" * len(data))),
    ),
    "a journal that is a file": (
        DATA,
        lambda place: place.single("--data-dir", str(Path(place.file("data/journal", b"")).parent)),
    ),
    "a damaged journal of an earlier version": (
        DATA,
        lambda place: place.single("--data-dir", str(Path(place.file("data/journal.sqlite3", b"x" * 999)).parent)),
    ),
    "peers without a secret": (SETTING, lambda place: place.member("--raft-addr", f"{HOST}:4000")),
    "a secret that is too short": (
        SETTING,
        lambda place: place.member("--raft-addr", f"{HOST}:4000", "--cluster-secret", "x" * 31),
    ),
    "a secret file that is not there": (
        NOT_YET,
        lambda place: place.member("--raft-addr", f"{HOST}:4000", "--cluster-secret-file", "nowhere"),
    ),
    "peers without a raft address": (SETTING, lambda place: place.member(CQUEUE_CLUSTER_SECRET=SECRET)),
    "peers that name this node": (
        SETTING,
        lambda place: place.member("--raft-addr", PEER, CQUEUE_CLUSTER_SECRET=SECRET),
    ),
    "peers without a port": (SETTING, lambda place: place.single("--peers", "node2")),
    "a raft address without a port": (SETTING, lambda place: place.member("--raft-addr", "node1")),
    "a port that is no number": (SETTING, lambda _: Situation(["--port", "http"])),
    "a port out of range": (SETTING, lambda _: Situation(["--port", "65536"])),
    "a log level there is not": (SETTING, lambda place: place.single("--log-level", "loud")),
    "an fsync mode there is not": (SETTING, lambda place: place.single("--fsync", "often")),
    "a variable that is wrong": (SETTING, lambda place: place.single(CQUEUE_WORKERS="many")),
    "elections quicker than heartbeats": (SETTING, lambda place: place.single("--heartbeat-ms", "500")),
    "a key in the file that is no setting": (
        SETTING,
        lambda place: place.single("--config", place.file("cqueue.toml", b"prot = 3000\n")),
    ),
    "a file that is not TOML": (
        SETTING,
        lambda place: place.single("--config", place.file("cqueue.toml", b"port 3000\n")),
    ),
    "a file that is not there": (SETTING, lambda place: place.single("--config", "nowhere.toml")),
    "a file that cannot be read": (SETTING, lambda place: place.single("--config", "/")),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_node_that_cannot_start_reports_why_in_one_line(place: Place, case: str, wording) -> None:
    """Each case of the table: the exit code, and the message."""
    code, situation = REFUSED[case]

    exit_code, line = refused(situation(place))

    assert exit_code == code, line
    # Without the words of the resolver and of the library that reads certificates, and without the free port.
    line = re.sub(r": (\[Errno -\d+\]|Unable to load PEM).*", "", line)
    assert re.sub(r"(?<=203\.0\.113\.1:)\d{5}", "<port>", line) == wording


def test_a_node_starts_from_a_snapshot_and_its_journal(start_node: StartNode, place: Place) -> None:
    """The intact form of what the table damages."""
    node = start_node(data_dir=place.compacted_data())

    assert node.call("PUT", "/jobs/enqueue").body == {"id": 1}
    assert node.status()["applied_index"] > 500


def test_only_members_of_a_cluster_get_the_advice_to_rejoin(place: Place, ports: Ports) -> None:
    """A single node would lose everything by it."""
    directory = place.data(_flipped)

    _, alone = refused(place.single("--data-dir", directory))
    address = ("--raft-addr", f"{HOST}:{ports.reserve()}")
    _, member = refused(place.member("--data-dir", directory, *address, CQUEUE_CLUSTER_SECRET=SECRET))

    assert ("cqueue restore" in alone, "rejoin" in alone) == (True, False)
    assert ("cqueue restore" in member, "cqueue cluster rejoin" in member) == (False, True)


def test_a_refused_data_directory_is_not_changed(place: Place) -> None:
    """Damaged data is neither repaired nor moved."""
    directory = Path(place.data(_flipped))
    before = (directory / JOURNAL_FILE).read_bytes()

    code, _ = refused(place.single("--data-dir", str(directory)))

    assert code == DATA
    assert (directory / JOURNAL_FILE).read_bytes() == before


def test_an_unreadable_data_directory_is_refused(place: Place) -> None:
    """The line names the directory."""
    directory = Path(place.foreign_data())
    directory.chmod(0)

    code, line = refused(place.single("--data-dir", str(directory)), AS_OTHERS_ARE)

    directory.chmod(0o700)
    assert code == DATA
    assert str(directory) in line


def test_a_second_node_does_not_affect_a_running_one(start_node: StartNode, place: Place, tmp_path: Path) -> None:
    """On the same data directory or the same port, it is refused."""
    data_dir = str(tmp_path / "data")
    node = start_node(data_dir=data_dir)
    assert node.call("PUT", "/jobs/enqueue").body == {"id": 1}

    in_use, _ = refused(place.single("--data-dir", data_dir))
    taken, _ = refused(Situation(["--port", str(node.port)]))

    assert (in_use, taken) == (DATA, TAKEN)
    assert node.call("PUT", "/jobs/enqueue").body == {"id": 2}


@pytest.mark.parametrize("peer", ["0.nowhere.invalid:4000", "nowhere.invalid:4000"])
def test_a_node_waits_for_peers_that_cannot_be_resolved(start_node: StartNode, ports: Ports, peer: str) -> None:
    """It is not ready, and logs one warning, whichever of the two nodes connects."""
    node = start_node(
        wait=False,
        variables={"CQUEUE_CLUSTER_SECRET": SECRET},
        raft_addr=f"{HOST}:{ports.reserve()}",
        peers=peer,
        request_timeout_s=2,
    )
    # The warning can come first. Until the replica has started, a write is refused at once, with `not_ready`.
    eventually(lambda: "nowhere.invalid" in node.log and "replica_started" in node.log, within_s=START_S)

    # A write waits for its whole time limit, long enough for the name to be looked up again.
    write = eventually(partial(node.ask, "PUT", "/jobs/enqueue"), within_s=START_S, ignoring=NotSent)
    ready = node.ask("GET", "/readyz")

    assert (write.status, write.body["code"]) == (503, "no_leader")
    assert (ready.status, ready.body["code"]) == (503, "not_ready")
    assert ready.body["detail"]
    assert node.ask("GET", "/livez").status == 200
    warnings = [line for line in node.log.splitlines() if "nowhere.invalid" in line and "WARNING" in line]
    assert len(warnings) == 1
    assert node.stop() == 0
    assert "Traceback" not in node.log
