"""The client's address of a request that a proxy has forwarded."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path

import pytest

from cqueue.server.web.http.connection import set_client_address
from cqueue.server.web.serving.admission import FAILURES_MAX, address_key
from tests.server.web.callers import Callers, SecuredApp, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web
from tests.support import eventually

PROXIES = ("10.0.0.0/8", "fd00::/8")


def found(peer: str, **headers: str) -> str:
    """The client's address in a request that came over a connection from `peer`."""
    environ = {"REMOTE_ADDR": peer, **{f"HTTP_{name.upper()}": value for name, value in headers.items()}}
    set_client_address(environ, [ip_network(proxy) for proxy in PROXIES])
    return environ["REMOTE_ADDR"]


@pytest.mark.parametrize(
    ("peer", "listed", "client"),
    [
        ("10.0.0.1", "192.0.2.7", "192.0.2.7"),
        ("10.0.0.1", "192.0.2.7, 10.0.0.2", "192.0.2.7"),
        ("10.0.0.1", "198.51.100.1, 192.0.2.7,10.0.0.2", "192.0.2.7"),
        ("10.0.0.1", "10.0.0.3, 10.0.0.2", "10.0.0.3"),
        ("10.0.0.1", "192.0.2.7:4711", "192.0.2.7"),
        ("::ffff:10.0.0.1", "192.0.2.7", "192.0.2.7"),
        ("fd00::1", "[2001:db8::7]:4711", "2001:db8::7"),
        ("fd00::1", "2001:db8::7", "2001:db8::7"),
        ("10.0.0.1", "192.0.2.7, unknown", "10.0.0.1"),
        ("10.0.0.1", "192.0.2.7, unknown, 10.0.0.2", "10.0.0.2"),
        ("10.0.0.1", "", "10.0.0.1"),
        ("192.0.2.9", "198.51.100.1", "192.0.2.9"),
        ("", "198.51.100.1", ""),
    ],
)
def test_the_client_is_the_last_address_that_is_not_a_trusted_proxy(peer: str, listed: str, client: str) -> None:
    """The client may have sent those before it. On a connection without a trusted proxy the header is ignored."""
    assert found(peer, x_forwarded_for=listed) == client


@pytest.mark.parametrize(
    ("forwarded", "client"),
    [
        ("for=192.0.2.7", "192.0.2.7"),
        ('For="[2001:db8::7]:4711";proto=https', "2001:db8::7"),
        ("for=198.51.100.1, proto=https;for=192.0.2.7;by=10.0.0.2, for=10.0.0.2", "192.0.2.7"),
        ('for=192.0.2.7;host="a;for=198.51.100.1"', "192.0.2.7"),
        ("for=198.51.100.1, proto=https", "10.0.0.1"),
        ('for="198.51.100.1, for=192.0.2.7', "10.0.0.1"),
        ("for=_hidden", "10.0.0.1"),
        ("", "10.0.0.1"),
    ],
)
def test_the_header_forwarded_is_read_in_the_same_way(forwarded: str, client: str) -> None:
    """RFC 7239. A malformed header is ignored: the client's part may hide what a proxy appended."""
    assert found("10.0.0.1", forwarded=forwarded) == client
    assert found("192.0.2.9", forwarded=forwarded) == "192.0.2.9"


def test_x_forwarded_for_takes_precedence_over_forwarded() -> None:
    """Most proxies set only the former, and pass on the latter as the client sent it."""
    assert found("10.0.0.1", x_forwarded_for="192.0.2.7", forwarded="for=198.51.100.1") == "192.0.2.7"


def test_ipv4_clients_of_an_ipv6_socket_are_distinguished() -> None:
    """Their mapped addresses are in one /64, by which IPv6 clients are counted."""
    assert address_key("::ffff:192.0.2.7") == address_key("192.0.2.7") != address_key("::ffff:192.0.2.8")


@pytest.fixture
def secured(own_replica: StandInReplica, tmp_path: Path) -> Iterator[SecuredApp]:
    """An application with authentication behind a proxy on this machine."""
    callers = Callers(tmp_path)
    callers.add("viewer", "viewer")
    with given_secured_app_with_replica(callers, own_replica, trusted_proxies=("127.0.0.1",)) as secured:
        yield secured


def test_clients_behind_a_trusted_proxy_are_counted_separately(secured: SecuredApp) -> None:
    """After too many wrong tokens one client has to wait, another one does not."""
    wrong = {"Authorization": "Bearer wrong"}
    for status in (*[401] * FAILURES_MAX, 429):
        reply = secured.call(None, "GET", "/jobs/stats", headers={**wrong, "X-Forwarded-For": "192.0.2.7"})
        assert reply.status_code == status
    reply = secured.call(None, "GET", "/jobs/stats", headers={**wrong, "X-Forwarded-For": "192.0.2.8"})
    assert reply.status_code == 401


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(("proxies", "address"), [("127.0.0.1", "192.0.2.7"), ("", "127.0.0.1")])
def test_the_log_has_the_clients_address(own_replica: StandInReplica, proxies: str, address: str) -> None:
    """In the audit log and the access log. Without `--trusted-proxies` it is the address of the connection."""
    settings: dict[str, int | str] = {"access_log": "1", "trusted_proxies": proxies}
    web = Web(own_replica, own_replica.path.parent, settings)
    try:
        web.start()
        for _ in range(2):
            web.request("POST", "/queues/mail/pause", None, {"X-Forwarded-For": "192.0.2.7", "X_Forwarded_For": "::1"})
        eventually(lambda: web.log.count("path=/queues/mail/pause status=200") == 2)
        lines = [line for line in web.log.splitlines() if "/queues/mail/pause" in line and " address=" in line]
    finally:
        web.stop()
    assert [line.partition(" address=")[2].split()[0] for line in lines] == [address] * 4
