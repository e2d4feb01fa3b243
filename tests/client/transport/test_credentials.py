"""Tokens and certificates that are renewed while a client runs."""

from __future__ import annotations

import asyncio
import signal
import ssl
from pathlib import Path

import pytest

from cqueue import AsyncClient, Client, Worker
from cqueue.client.requests import jobs
from cqueue.client.sync_client import drive
from cqueue.client.transport.retry import RetryPolicy
from cqueue.client.transport.sends import Lost, Response, Send, SendOutcome
from cqueue.errors import OutcomeUnknown, Refused
from tests.client.transport.listener import listening
from tests.harness.fixtures import StartNode
from tests.server.raft.authority import Authority
from tests.server.web.callers import Callers
from tests.support import eventually
from tests.worker.running import running

ADDED = Response(201, {}, b'{"id": 1}')
REFUSED = Response(401, {}, b'{"code": "invalid_token", "detail": "unknown"}')


def enqueue_during_renewal(path: Path, replies: list[SendOutcome], sent: list[str]) -> None:
    """Enqueue a job, and note its tokens in `sent`. The token in the file is replaced during the first request."""

    def send(request: Send) -> SendOutcome:
        sent.append(request.headers["Authorization"].removeprefix("Bearer "))
        path.write_text("new\n")
        return replies.pop(0)

    path.write_text("old\n")
    drive(RetryPolicy(("a:1", "b:1", "c:1"), token_file=path).attempts(jobs.enqueue()), send)


def test_a_refused_token_is_replaced_once_for_each_renewal(tmp_path: Path) -> None:
    """If the other nodes refuse the new token, too, the caller gets that refusal."""
    sent: list[str] = []
    enqueue_during_renewal(tmp_path / "token", [REFUSED, ADDED], sent)
    with pytest.raises(Refused):
        enqueue_during_renewal(tmp_path / "token", [REFUSED] * 3, sent)
    assert sent == ["old", "new", "old", "new", "new"]


def test_a_call_in_doubt_keeps_its_token(tmp_path: Path) -> None:
    """With the token of another caller, the node would add the job a second time."""
    sent: list[str] = []
    with pytest.raises(OutcomeUnknown):
        enqueue_during_renewal(tmp_path / "token", [Lost("timed out"), REFUSED], sent)
    assert sent == ["old", "old"]


def test_the_last_token_is_used_while_its_file_is_unusable(tmp_path: Path, wording) -> None:
    """Only a client that has never had a token refuses the file."""
    path, first = tmp_path / "token", "first"
    with pytest.raises(ValueError) as raised:
        Client(token_file=path)
    assert str(raised.value) == wording
    with listening(answers=9) as listener, Client(listener.address, token=first, token_file=path) as client:
        client.enqueue()
        for content in ("second\n", "", "two words", "third"):
            path.write_text(content)
            client.enqueue()
    tokens = [head.partition(b"Bearer ")[2].split()[0] for head in listener.heads]
    assert tokens == [b"first", b"second", b"second", b"second", b"third"]


def test_a_worker_reports_with_the_renewed_token(start_node: StartNode, tmp_path: Path) -> None:
    """The token with which it has taken the job is removed while the handler runs."""
    callers, file = Callers(tmp_path), tmp_path / "token"
    new = callers.add("new", "operator")
    without_old = callers.path.read_text()
    file.write_text(callers.add("old", "consumer"))
    node = start_node(tokens=str(callers.path), workers=1)
    worker = Worker(node.url, token_file=file)

    @worker.job("renew")
    def renew(_job: object, _context: object) -> None:
        file.write_text(new)
        callers.path.write_text(without_old)
        node.send_signal(signal.SIGHUP)
        eventually(lambda: node.ask("GET", "/whoami", headers=callers.header("old")).status == 401)

    with Client(node.url, token=new) as client:
        job = client.enqueue(type="renew")
        worker.run(until_empty=True)
        assert client.get(job).status == "CONCLUDED"


def test_a_running_worker_waits_for_a_token_that_is_renewed_late(
    start_node: StartNode, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The old token is removed before the file has the new one."""
    callers, file = Callers(tmp_path), tmp_path / "token"
    new = callers.add("new", "operator")
    without_old = callers.path.read_text()
    file.write_text(callers.add("old", "consumer"))
    node = start_node(tokens=str(callers.path), workers=1)
    worker = Worker(node.url, token_file=file)
    worker.job()(lambda _job, _context: "done")
    with Client(node.url, token=new) as client, running(worker):
        assert client.result(client.enqueue()) == "done"
        callers.path.write_text(without_old)
        node.send_signal(signal.SIGHUP)
        eventually(lambda: "taking_failed" in caplog.text)
        file.write_text(new)
        assert client.result(client.enqueue()) == "done"


def test_a_new_connection_uses_the_renewed_certificate(tmp_path: Path) -> None:
    """While the key is missing, the old certificate is used."""
    authority = Authority(tmp_path, "ca")
    files, own = authority.given_files("127.0.0.1"), authority.given_files("client", name="client", days=(-2, -1))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.path))
    tls.load_cert_chain(files.cert, files.key)
    tls.verify_mode = ssl.CERT_REQUIRED
    with listening(answers=9, tls=tls) as listener:
        client = Client(
            f"https://{listener.address}", ca_file=str(authority.path), cert_file=own.cert, key_file=own.key, keys=False
        )
        with pytest.raises(OutcomeUnknown):  # TLS 1.3 reports the expired certificate only after the request
            client.enqueue()
        authority.given_files("client", name="client")
        with client:
            client.enqueue()
        Path(own.key).write_text("")
        with client:
            client.enqueue()
    assert len(listener.heads) == 2


def test_the_clients_of_a_process_load_the_cas_of_the_system_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each load would stop the event loop of a program that has a client for each request."""
    authority = Authority(tmp_path, "ca")
    files = authority.given_files("127.0.0.1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(files.cert, files.key)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.path))
    loads, load = [], ssl.SSLContext.set_default_verify_paths
    monkeypatch.setattr(ssl.SSLContext, "set_default_verify_paths", lambda context: loads.append(load(context)))
    with listening(answers=9, tls=tls) as listener:
        for _ in range(2):
            asyncio.run(AsyncClient(f"https://{listener.address}").enqueue())
            with Client(f"https://{listener.address}") as client:
                client.enqueue()
    assert len(loads) == 1
