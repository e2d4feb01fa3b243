"""Push targets: which hosts and settings are allowed, and the meaning of a target's responses."""

from __future__ import annotations

import ssl
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from types import SimpleNamespace
from typing import Any

import pytest
from urllib3 import HTTPHeaderDict

from cqueue.server.web.auth.push_hosts import Forbidden, PushHosts
from cqueue.server.web.push.sender import Failed, RetryLater, Sender, Succeeded, answer_of
from tests.server.raft.authority import Authority
from tests.server.web.push.receiver import Receiver
from tests.server.web.web import Web

SECRET = "whsec_" + "A" * 32


@pytest.mark.parametrize(
    ("said", "host", "may"),
    [
        ((), "example.com", False),
        (("example.com",), "Example.COM.", True),
        (("example.com",), "hooks.example.com", False),
        (("*.example.com",), "a.hooks.example.com", True),
        (("*.example.com",), "example.com", False),
        (("*.example.com",), "badexample.com", False),
        (("*",), "anything.example", True),
        (("10.0.0.0/8",), "10.1.2.3", True),
        (("10.0.0.0/8",), "11.1.2.3", False),
        (("fd00::/8",), "fd00::1", True),
    ],
)
def test_a_push_host_has_to_be_listed(said: tuple[str, ...], host: str, may: bool) -> None:  # noqa: FBT001 - a column
    """By its name, by a pattern for all names below another one, by `*`, or by its network."""
    try:
        PushHosts(said).check(host)
    except Forbidden:
        assert not may
    else:
        assert may


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1",
        "10.0.0.1",
        "172.16.0.1",
        "192.168.1.1",
        "169.254.169.254",
        "100.64.0.1",
        "0.0.0.0",
        "224.0.0.1",
        "255.255.255.255",
        "::1",
        "::",
        "fe80::1",
        "fd00::1",
        "ff02::1",
        "fec0::1",
        "::ffff:127.0.0.1",
        "::ffff:10.0.0.1",
        "2002:7f00:1::",
        "64:ff9b::7f00:1",
        "2001:db8::1",
    ],
)
def test_addresses_that_are_not_public_have_to_be_listed(address: str) -> None:
    """Also IPv6 addresses that lead to an IPv4 address which is not public."""
    with pytest.raises(Forbidden) as raised:
        PushHosts(("*",)).addresses_of(address, 80)
    assert "--push-hosts" in str(raised.value)
    assert address in str(raised.value)
    assert PushHosts(("*", address)).addresses_of(address, 80) == [address]


@pytest.mark.parametrize("address", ["8.8.8.8", "2606:4700::1111", "64:ff9b::808:808"])
def test_a_public_address_is_allowed_if_its_host_is_listed(address: str) -> None:
    """The address that is returned is the one that was checked."""
    assert PushHosts(("*",)).addresses_of(address, 443) == [address]


def test_an_invalid_host_name_has_no_address(wording) -> None:
    """An OSError, as for a name that cannot be resolved, so that the attempt fails."""
    with pytest.raises(OSError) as raised:
        PushHosts(("*",)).addresses_of("a..b", 80)
    assert str(raised.value) == wording


@pytest.mark.parametrize(
    ("said", "pointer"),
    [
        ({"push_url": "ftp://127.0.0.1/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://ann:pw@127.0.0.1/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://127.0.0.1/#a", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://127.0.0.1\\@8.8.8.8/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://127.0.0.1:0/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://127.0.0.1:99999/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://[::1/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://[:::]/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://é/", "push_secret": SECRET}, "/push_url"),
        ({"push_url": "http://127.0.0.1/" + "x" * 2_048, "push_secret": SECRET}, "/push_url"),
        ({"push_secret": "tellme"}, "/push_secret"),
        ({"push_secret": "whsec_" + "A" * 33}, "/push_secret"),
        ({"push_secret": "whsec_" + "A" * 88}, "/push_secret"),
        ({"push_timeout_seconds": 0}, "/push_timeout_seconds"),
        ({"push_timeout_seconds": 3_601}, "/push_timeout_seconds"),
        ({"push_concurrency": 0}, "/push_concurrency"),
        ({"push_concurrency": 1_001}, "/push_concurrency"),
    ],
)
def test_an_invalid_target_is_refused_with_a_pointer(web: Web, said: dict[str, Any], pointer: str) -> None:
    """Nothing is changed, and the response does not contain the secret."""
    reply = web.send("PATCH", "/queues/mail", said)
    assert (reply.status, reply.json["code"], reply.json["pointer"]) == (422, "invalid_field", pointer)
    assert said.get("push_secret", SECRET) not in reply.json["detail"]
    assert web.send("GET", "/queues/mail").status == 404


@pytest.mark.parametrize(
    ("said", "pause_s"),
    [("0", 1), ("7", 7), ("99999999999", 3_600), ("soon", None), ("", None), ("-1", None), ("Thu, 01 Jan 1970", None)],
)
def test_retry_after_of_a_target_sets_a_pause_within_limits(said: str, pause_s: float | None, wording) -> None:
    """Without a valid value the response is an ordinary failure."""
    answer = answer_of(503, HTTPHeaderDict({"Retry-After": said}), b"")
    assert answer.error == wording
    assert answer == (Failed(answer.error) if pause_s is None else RetryLater(answer.error, pause_s))


def test_retry_after_of_a_target_may_be_a_date() -> None:
    """RFC 9110, 10.2.3."""
    at = format_datetime(datetime.now(UTC) + timedelta(seconds=100), usegmt=True)
    answer = answer_of(429, HTTPHeaderDict({"Retry-After": at}), b"")
    assert isinstance(answer, RetryLater)
    assert 90 < answer.pause_s <= 100


def test_an_unknown_status_is_reported_by_its_number(wording) -> None:
    """Retry-After sets a pause only with 429 and 503."""
    answer = answer_of(599, HTTPHeaderDict({"Retry-After": "1"}), b"")
    assert (type(answer), answer.error) == (Failed, wording)
    assert answer_of(299, HTTPHeaderDict(), b"") == Succeeded(None)


def test_a_certificate_needs_the_name_of_the_target_and_not_its_address(monkeypatch, tmp_path) -> None:
    files = Authority(tmp_path).given_files("localhost")
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(files.cert, files.key)
    monkeypatch.setattr(
        "cqueue.server.web.push.sender._tls", lambda: ssl.create_default_context(cafile=tmp_path / "ca.pem")
    )
    with Receiver(tls=served) as receiver:
        target = SimpleNamespace(url=receiver.url.replace("127.0.0.1", "localhost"), secret=SECRET, timeout_ms=60_000)
        sender = Sender(target, PushHosts(("localhost", "127.0.0.1")))
        with closing(sender._connect(time.monotonic() + 60)) as connection:
            assert (connection.sock.server_hostname, connection.sock.getpeername()[0]) == ("localhost", "127.0.0.1")
