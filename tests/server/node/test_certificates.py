"""Certificates of nodes and clients, their renewal, and handshakes that fail."""

from __future__ import annotations

import os
import re
import signal
import socket
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest

from cqueue.server.web.http.connection import HANDSHAKE_S_MAX
from tests.harness.fixtures import StartNode
from tests.harness.https import ANSWER_S, DevCa, answers, connected, is_let_in, request, shown
from tests.harness.processes import HOST, START_S, Node
from tests.support import eventually

WAIT_S = 40


@pytest.mark.parametrize(
    ("version", "ciphers", "agreed"),
    [
        (ssl.TLSVersion.TLSv1_2, "ECDHE-ECDSA-AES128-GCM-SHA256", "TLSv1.2"),
        (ssl.TLSVersion.TLSv1_2, "ECDHE-ECDSA-AES128-SHA256", None),
        (ssl.TLSVersion.TLSv1_1, "DEFAULT@SECLEVEL=0", None),
    ],
    ids=["1.2", "1.2 without authenticated encryption", "1.1"],
)
@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.TLSv1_1 is deprecated")
def test_outdated_tls_versions_and_ciphers_are_refused(
    start_tls: Callable[..., Node], ca: DevCa, version: ssl.TLSVersion, ciphers: str, agreed: str | None
) -> None:
    """At least TLS 1.2 with forward secrecy and authenticated encryption is required."""
    node = start_tls()
    context = ca.trust()
    context.minimum_version = context.maximum_version = version
    context.set_ciphers(ciphers)
    if agreed is None:
        with pytest.raises(ssl.SSLError, match=r"(?i)alert"):
            connected(node, context)
        eventually(lambda: "handshake_refused host=127.0.0.1" in node.log)
    else:
        with connected(node, context) as connection:
            assert connection.version() == agreed
            connection.sendall(request("GET", "/livez"))
            assert answers(connection, 1) == [b"HTTP/1.1 200 OK"]


# -- reload ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("workers", [1, 3])
def test_new_connections_use_a_renewed_certificate(start_tls: Callable[..., Node], ca: DevCa, workers: int) -> None:
    """After SIGHUP, in every worker, also in later ones; open connections stay open."""
    node = start_tls(workers=workers)
    old = ca.trust()
    before = ca.der
    with connected(node, old) as connection:
        waiting = node.send_waiting({"wait": WAIT_S})
        node.pause()  # It watches the files, and would warn of a certificate whose key is not written yet.
        new = DevCa(ca.directory).trust()
        node.resume()
        node.send_signal(signal.SIGHUP)
        eventually(lambda: node.log.count("tls_loaded") >= 2)
        eventually(lambda: shown(node, new) == ca.der, ignoring=ssl.SSLError)
        assert ca.der != before
        connection.sendall(request("PUT", "/jobs/enqueue"))
        assert answers(connection, 1) == [b"HTTP/1.1 201 CREATED"]
        assert waiting.answer().status == 200
    for pid in node.worker_pids:
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: shown(node, new) == ca.der, within_s=START_S, ignoring=OSError)
    assert "tls_kept" not in node.log


def test_a_renewed_certificate_needs_no_signal(start_tls: Callable[..., Node], ca: DevCa) -> None:
    node, before = start_tls(), ca.der
    new = DevCa(ca.directory)
    assert shown(node, new.trust()) == new.der != before


def test_an_unusable_certificate_leaves_the_old_one_in_use(start_tls: Callable[..., Node], ca: DevCa, wording) -> None:
    """The reason is logged; once the new one is usable, it is loaded without a second signal."""
    node = start_tls(workers=2)
    trust, before = ca.trust(), ca.der
    node.pause()  # It watches the files, and must not see the new key while that is whole.
    new = DevCa(ca.directory)
    key = Path(new.key).read_bytes()
    Path(new.key).write_bytes(key[: len(key) // 2])
    node.resume()
    node.send_signal(signal.SIGHUP)
    eventually(lambda: "tls_kept" in node.log, within_s=START_S)
    for pid in node.worker_pids:
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: shown(node, trust) == before, within_s=START_S, ignoring=OSError)
    reason = re.findall(r" tls_kept reason='(.*)", node.log)[0]
    assert ": ".join(reason.split(": ")[:3]) == wording  # the rest is from the library
    Path(new.key).write_bytes(key)
    eventually(lambda: node.log.count("tls_loaded") >= 2, within_s=START_S)
    eventually(lambda: shown(node, new.trust()) == new.der, within_s=START_S, ignoring=OSError)


# -- refused connections -----------------------------------------------------------------------------------


def test_plain_http_is_answered_with_a_hint(start_tls: Callable[..., Node]) -> None:
    """Other input gets no answer."""
    node = start_tls()
    with socket.create_connection((HOST, node.port), timeout=ANSWER_S) as connection:
        connection.sendall(request("GET", "/livez"))
        answer = connection.makefile("rb").read()
    head, _, body = answer.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 400 ")
    assert f"Content-Length: {len(body)}".encode() in head
    assert b"https://" in body
    with socket.create_connection((HOST, node.port), timeout=ANSWER_S) as connection:
        connection.sendall(b"\x00\x00\x00\x0acqueue2\n")
        assert b"HTTP" not in connection.makefile("rb").read()
    assert node.log.count("handshake_refused host=127.0.0.1") == 1
    assert "Traceback" not in node.log


def test_a_client_that_only_checks_the_port_causes_no_warning(start_tls: Callable[..., Node]) -> None:
    """A load balancer's health check does that every few seconds."""
    node = start_tls(workers=1)
    with socket.create_connection((HOST, node.port), timeout=ANSWER_S) as connection:
        connection.shutdown(socket.SHUT_WR)
        connection.makefile("rb").read()
    assert node.call("GET", "/livez").status == 200
    assert "handshake_refused" not in node.log


def test_slow_handshakes_are_ended_and_delay_no_other_client(start_tls: Callable[..., Node], wording) -> None:
    """Ten clients send nothing, and ten stop in the middle."""
    node = start_tls(workers=1)
    silent = [socket.create_connection((HOST, node.port), timeout=HANDSHAKE_S_MAX + ANSWER_S) for _ in range(20)]
    try:
        for connection in silent[:10]:
            connection.sendall(b"\x16\x03\x01")
        assert node.call("PUT", "/jobs/enqueue").status == 201
        for connection in silent:
            assert connection.recv(1) == b""
    finally:
        for connection in silent:
            connection.close()
    assert re.findall(r" handshake_refused .*?reason=(.*)", node.log)[0] == wording


def test_client_certificates_are_required_if_configured(start_node: StartNode, ca: DevCa, tmp_path: Path) -> None:
    """Without one, or with one of another CA, both ends report the reason."""
    clients, others = DevCa(tmp_path / "clients"), DevCa(tmp_path / "others")
    node = start_node(tls=ca.trust(clients), **ca.flags, tls_client_ca=clients.ca)
    assert node.call("PUT", "/jobs/enqueue").status == 201
    for context, words in (
        (ca.trust(), "certificate required"),
        (ca.trust(others), "unknown ca"),
    ):
        with pytest.raises(ssl.SSLError, match=words):
            is_let_in(node, context)
    eventually(lambda: "handshake_refused host=127.0.0.1" in node.log)
    assert node.call("GET", "/jobs/1").status == 200


def test_old_client_certificates_are_refused_after_a_change_of_the_ca(
    start_node: StartNode, ca: DevCa, tmp_path: Path
) -> None:
    """SIGHUP reloads the CA of client certificates too."""
    clients = DevCa(tmp_path / "clients")
    before = ca.trust(clients)
    node = start_node(tls=before, **ca.flags, tls_client_ca=clients.ca)
    after = ca.trust(DevCa(clients.directory))
    node.send_signal(signal.SIGHUP)
    eventually(lambda: node.log.count("tls_loaded") >= 2)
    eventually(lambda: is_let_in(node, after), ignoring=OSError)
    with pytest.raises(ssl.SSLError, match="unknown ca"):
        is_let_in(node, before)
