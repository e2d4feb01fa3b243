"""TLS on the links between nodes: which certificates are accepted, and how refusals are reported."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from cqueue.errors import Unusable
from cqueue.server.node.config import EXIT_CONFIG
from cqueue.server.node.tls import TlsFiles
from cqueue.server.raft import transport
from cqueue.server.raft.tls import Certificates
from tests.server.raft.authority import Authority, pem_of
from tests.server.raft.linked import (
    ATTACKER,
    LinkClock,
    Linked,
    given_connection,
    given_nodes,
    is_hung_up,
    turn_until,
)

Pair = tuple[Linked, Linked]
Logs = pytest.LogCaptureFixture
A: Final = "127.0.0.1"
B: Final = "127.0.0.2"


@pytest.fixture
def clock() -> LinkClock:
    """The nodes' timers."""
    return LinkClock()


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    """The CA of the cluster."""
    return Authority(tmp_path)


@contextmanager
def given_nodes_with(clock: LinkClock, files: dict[str, TlsFiles | None]) -> Iterator[Pair]:
    """Two nodes with these files by host; None: no TLS. They have not connected yet."""

    def certificates(host: str) -> Certificates | None:
        found = files[host]
        return None if found is None else Certificates(found, host, clock)

    with given_nodes(clock, certificates=certificates) as nodes:
        yield nodes


def given_each(authority: Authority) -> dict[str, TlsFiles | None]:
    """A certificate for each node."""
    return {host: authority.given_files(host, name=host) for host in (A, B)}


def refused(logs: Logs) -> list[str]:
    """The log lines about refused links."""
    return [line for line in logs.messages if line.startswith("link_refused")]


def test_nodes_exchange_messages_over_tls(clock: LinkClock, authority: Authority) -> None:
    """Messages larger than a TLS record arrive unchanged, in both directions."""
    with given_nodes_with(clock, given_each(authority)) as nodes:
        a, b = nodes
        turn_until(nodes, lambda: a.peers and b.peers)
        for size in (0, 1, 16_384, 100_000, 700_000):
            a.tell(b.node_id, {"type": "n", "data": b"a" * size})
            b.tell(a.node_id, {"type": "n", "data": b"b" * size})
            turn_until(nodes, lambda: a.received and b.received)
            assert a.received.pop() == (b.node_id, {"type": "n", "data": b"b" * size})
            assert b.received.pop() == (a.node_id, {"type": "n", "data": b"a" * size})


def test_a_node_with_tls_and_one_without_log_the_mismatch(
    clock: LinkClock, authority: Authority, caplog: Logs, wording
) -> None:
    """The accepting node logs the cause; the connecting one refers to that log."""
    files = authority.given_files(A, B)
    with given_nodes_with(clock, {A: files, B: None}) as nodes:
        turn_until(nodes, lambda: len(refused(caplog)) == 2)
        b_id = nodes[0].node_id
        assert refused(caplog)[0] == wording
        assert refused(caplog)[1].startswith(f"link_refused host={b_id} reason=")
    caplog.clear()
    with given_nodes_with(clock, {A: None, B: files}) as nodes:
        turn_until(nodes, lambda: len(refused(caplog)) == 2)
        assert refused(caplog)[0] == wording
        assert refused(caplog)[1] == wording


@pytest.mark.parametrize("whose", [A, B])
def test_a_certificate_of_another_ca_is_refused(
    clock: LinkClock, authority: Authority, tmp_path: Path, caplog: Logs, whose: str, *, wording
) -> None:
    """On either side, even with the right secret."""
    directory = tmp_path / "theirs"
    directory.mkdir()
    theirs = Authority(directory).given_files(whose)
    with given_nodes_with(clock, {**given_each(authority), whose: theirs}) as nodes:
        turn_until(nodes, lambda: refused(caplog) and not nodes[1].transport._attempts)
        assert refused(caplog)[0].partition(": ")[0] == wording  # the rest is from OpenSSL
        assert (nodes[0].peers, nodes[1].peers) == (set(), set())


@pytest.mark.parametrize("whose", [A, B])
def test_a_certificate_is_valid_for_its_own_host_only(
    clock: LinkClock, authority: Authority, caplog: Logs, whose: str, wording
) -> None:
    """A node cannot impersonate another one with its own certificate and the secret."""
    elsewhere = authority.given_files("127.0.0.9", name="elsewhere")
    certificates = {host: Certificates(found, host, clock) for host, found in given_each(authority).items() if found}
    certificates[whose] = Certificates(elsewhere, "127.0.0.9", clock)
    with given_nodes(clock, certificates=lambda host: certificates[host]) as nodes:
        turn_until(nodes, lambda: refused(caplog) and not nodes[1].transport._attempts)
        assert whose in refused(caplog)[0].partition("reason=")[2]
        assert refused(caplog)[0].partition(": ")[0] == wording  # the rest is from OpenSSL
        assert (nodes[0].peers, nodes[1].peers) == (set(), set())


def test_a_client_without_a_certificate_is_refused(clock: LinkClock, authority: Authority, caplog: Logs) -> None:
    """Both ends need one, and TLS 1.3."""
    with given_nodes_with(clock, given_each(authority)) as nodes:
        a, b = nodes
        turn_until(nodes, lambda: a.peers and b.peers)
        for version in (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            context.minimum_version = context.maximum_version = version
            connection = given_connection(a)
            incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            stranger = context.wrap_bio(incoming, outgoing)
            closed = False
            while not closed:
                try:
                    stranger.do_handshake()
                except ssl.SSLWantReadError:
                    pass
                except ssl.SSLError:
                    break
                connection.send(outgoing.read())
                a.turn(0.001)
                try:
                    data = connection.recv(65536)
                except BlockingIOError:
                    continue
                except ConnectionError:
                    break
                closed = not data
                incoming.write(data)
            turn_until(nodes, lambda: not a.transport._unauthenticated)
            clock.now_s += 10
        assert "peer did not return a certificate" in refused(caplog)[0]
        assert "unsupported protocol" in refused(caplog)[1]
        assert a.peers == {b.node_id}


@pytest.mark.parametrize(
    "data", [b"", b"\x16\x03\x01\xff\xff" + b"x" * 100_000, b"\x15\x03\x01\0\2\2\0", b"\0\0\0\x30cqueue2\n"]
)
def test_invalid_input_at_a_tls_port_only_closes_its_connection(
    clock: LinkClock, authority: Authority, caplog: Logs, data: bytes
) -> None:
    """Silence, an oversized record, an alert, or a plain greeting; each is logged once."""
    with given_nodes_with(clock, given_each(authority)) as nodes:
        a, b = nodes
        turn_until(nodes, lambda: a.peers and b.peers)
        connection = given_connection(a)
        connection.send(data)
        turn_until(nodes, lambda: a.transport._unauthenticated or refused(caplog))
        a.turn(0.001)
        clock.now_s += transport.HANDSHAKE_S_MAX
        turn_until(nodes, lambda: is_hung_up(connection))
        assert len(refused(caplog)) == 1
        assert refused(caplog)[0].startswith(f"link_refused host={ATTACKER} ")
        a.tell(b.node_id, {"type": "still here"})
        turn_until(nodes, lambda: b.received)


def test_a_certificate_does_not_replace_the_secret(
    clock: LinkClock, authority: Authority, caplog: Logs, wording
) -> None:
    """It proves an address, not a membership."""
    files = given_each(authority)
    with given_nodes(
        clock,
        certificates=lambda host: Certificates(files[host], host, clock),  # type: ignore[arg-type]
        secrets=("s" * 32, "t" * 32),
    ) as nodes:
        turn_until(nodes, lambda: refused(caplog))
        assert refused(caplog)[0] == wording


def test_new_links_use_renewed_certificates(clock: LinkClock, authority: Authority, caplog: Logs) -> None:
    """Without a restart; open links stay open."""
    caplog.set_level("INFO")
    files = given_each(authority)
    with given_nodes_with(clock, files) as nodes:
        a, b = nodes
        turn_until(nodes, lambda: a.peers and b.peers)
        assert len([line for line in caplog.messages if line.startswith("raft_tls_loaded")]) == 2
        for host in (A, B):
            authority.given_files(host, name=host)
        a.tell(b.node_id, {"type": "by the old link"})
        turn_until(nodes, lambda: b.received)
        peer = next(node for node in b._others if node.id == a.node_id)
        b.transport.dropNode(peer)
        b.transport.addNode(peer)
        turn_until(nodes, lambda: not a.peers)
        clock.now_s += 1
        turn_until(nodes, lambda: a.peers and b.peers)
        assert len([line for line in caplog.messages if line.startswith("raft_tls_loaded")]) == 4


def test_unusable_files_leave_the_old_certificates_in_use(clock: LinkClock, authority: Authority, caplog: Logs) -> None:
    """A certificate may be written before its key; that is logged once."""
    files = authority.given_files(A)
    certificates = Certificates(files, A, clock)
    key = Path(files.key).read_bytes()
    before = certificates.accept()._tls.context
    authority.given_files(A)
    new_key = Path(files.key).read_bytes()
    Path(files.key).write_bytes(key)
    assert certificates.accept()._tls.context is before
    assert certificates.accept()._tls.context is before
    kept = [line for line in caplog.messages if line.startswith("raft_tls_kept")]
    assert len(kept) == 1
    assert "--raft-tls-key" in kept[0]
    Path(files.key).unlink()
    assert certificates.accept()._tls.context is before
    Path(files.key).write_bytes(new_key)
    assert certificates.accept()._tls.context is not before


def refusal(files: TlsFiles, host: str = A) -> str:
    """The error message for these files."""
    with pytest.raises(Unusable) as caught:
        Certificates(files, host, LinkClock())
    assert caught.value.exit_code == EXIT_CONFIG
    return caught.value.detail


@pytest.mark.parametrize("name", ["cert", "key", "ca"])
def test_an_unreadable_file_is_reported_with_its_setting(
    authority: Authority, tmp_path: Path, name: str, wording
) -> None:
    """Missing, a directory, or not PEM."""
    files = authority.given_files(A)
    paths = {"cert": files.cert, "key": files.key, "ca": files.ca}
    nothing = tmp_path / "nothing.pem"
    assert refusal(TlsFiles(**{**paths, name: str(nothing)})) == wording
    assert refusal(TlsFiles(**{**paths, name: str(tmp_path)})) == wording
    nothing.write_bytes(b"-----BEGIN NOTHING-----\n")
    message = refusal(TlsFiles(**{**paths, name: str(nothing)}))
    assert ": ".join(message.split(": ")[:3]) == wording  # the rest is from the library


def test_a_wrong_or_encrypted_key_is_refused(authority: Authority, wording) -> None:
    """The node does not ask for a password."""
    files = authority.given_files(A)
    other = ec.generate_private_key(ec.SECP256R1())
    Path(files.key).write_bytes(pem_of(other))
    assert refusal(files) == wording
    Path(files.key).write_bytes(pem_of(other, b"password"))
    assert refusal(files) == wording


@pytest.mark.parametrize("days", [(-9, -2), (2, 9)], ids=["expired", "future"])
def test_a_certificate_outside_its_validity_period_is_refused(
    authority: Authority, tmp_path: Path, days: tuple[int, int], wording
) -> None:
    """The node's own, and the CA's."""
    assert refusal(authority.given_files(A, days=days)) == wording
    assert refusal(authority.given_files(A, days=days)).startswith("--raft-tls-cert: ")
    old = Authority(tmp_path, "old", days=days)
    assert refusal(old.given_files(A)) == wording
    assert refusal(old.given_files(A)).startswith("--raft-tls-ca: ")


def test_a_certificate_that_peers_would_refuse_is_refused_at_start(
    authority: Authority, tmp_path: Path, wording
) -> None:
    """From another CA, for another host, for no host, or for servers only."""
    files = authority.given_files("node2", "*.example.org")
    assert refusal(files) == wording
    assert refusal(files, "node3.example.com") == wording
    Certificates(files, "node2", LinkClock())
    Certificates(files, "Node3.Example.org", LinkClock())
    assert refusal(authority.given_files()) == wording
    other = Authority(tmp_path, "other")
    assert refusal(TlsFiles(files.cert, files.key, str(other.path)), "node2") == wording
    servers_only = authority.given_files(A, uses=[ExtendedKeyUsageOID.SERVER_AUTH])
    assert refusal(servers_only) == wording
    Certificates(authority.given_files(A, uses=[]), A, LinkClock())


class SetClock(LinkClock):
    """A clock whose date is `days` later than the real one."""

    days = 0

    def wall_ms(self) -> int:
        """See `cqueue.server.raft.clock.Clock`."""
        return super().wall_ms() + self.days * 86_400_000


def test_a_certificate_is_used_once_it_becomes_valid(tmp_path: Path) -> None:
    """Its files have not changed since they were refused."""
    clock = SetClock()
    authority = Authority(tmp_path, days=(-1, 9))
    files = authority.given_files("node1")
    certificates = Certificates(files, "node1", clock)
    before = certificates.accept()._tls.context
    authority.given_files("node1", days=(2, 9))
    assert certificates.accept()._tls.context is before

    clock.days = 3
    clock.now_s += 1

    assert certificates.accept()._tls.context is not before


def test_a_node_whose_certificate_is_refused_learns_that_from_its_peer(clock, authority, tmp_path, caplog, wording):
    (tmp_path / "theirs").mkdir()
    theirs = Authority(tmp_path / "theirs").given_files(A)
    with given_nodes_with(clock, {**given_each(authority), A: theirs}) as nodes:
        turn_until(nodes, lambda: len(refused(caplog)) == 2)
        assert refused(caplog)[1].partition(": ")[0] == wording  # the rest is from OpenSSL
