"""Authentication on real nodes: which nodes require it, reloading of tokens and keys, and tickets in a cluster."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from cqueue import Client
from cqueue.errors import Unusable
from cqueue.server.node.config import EXIT_CONFIG, EXIT_NOT_YET, load
from cqueue.server.node.supervisor import bind
from cqueue.server.web.auth import api_tokens
from tests.harness import preloaded
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.https import DevCa
from tests.harness.processes import HOST, Node, environment
from tests.server.node.refused_starts import Situation, refused
from tests.server.web.auth.signing import AUDIENCE, ISSUER, given_jwks, signed
from tests.server.web.callers import Callers
from tests.server.web.routes.event_stream import following
from tests.server.web.stream.client import StreamClient
from tests.support import eventually

ANYWHERE = "0.0.0.0"


@pytest.fixture
def callers(tmp_path: Path) -> Callers:
    """A tokens file with one operator."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    return callers


def status(node: Node, callers: Callers, name: str) -> int:
    """The HTTP status of a request for the job counts."""
    return node.ask("GET", "/jobs/stats", headers=callers.header(name)).status


def workers_of(node: Node) -> list[int]:
    """The pids of a node's web workers: the only children of its child processes."""
    return [pid for child in node.children(node.pid) for pid in node.children(child)]


@pytest.mark.usefixtures("subprocesses")
def test_an_open_address_without_authentication_is_refused() -> None:
    """Exit code 2, and one line with the three ways to continue; loopback addresses need none."""
    for address in (ANYWHERE, "::"):
        code, line = refused(Situation(["--port", "0", "--addr", address]))
        assert code == 2
        for way in ("--tokens FILE", "cqueue token new", "--jwt-issuer", "--insecure", "CQUEUE_INSECURE=1"):
            assert way in line


def test_an_open_address_is_allowed_with_insecure(caplog: pytest.LogCaptureFixture) -> None:
    """As in a container whose published ports limit access. The node logs a warning, unless it has tokens."""
    settings = load({"port": 0, "addr": ANYWHERE}, {"CQUEUE_INSECURE": "1"})
    bind(settings).close()
    assert [record.getMessage() for record in caplog.records] == ["node_open addr=0.0.0.0"]

    bind(load({"port": 0, "addr": ANYWHERE, "tokens": "tokens.toml"}, {})).close()
    assert len(caplog.records) == 1
    with pytest.raises(Unusable, match="--insecure"):
        bind(load({"port": 0, "addr": ANYWHERE}, {"CQUEUE_INSECURE": "no"}))


@pytest.mark.parametrize("addr", ["127.0.0.1", "127.1.2.3", "localhost"])
def test_no_loopback_address_needs_authentication(addr: str) -> None:
    """Other machines cannot reach it."""
    bind(load({"port": 0, "addr": addr}, {})).close()


def test_a_node_with_tokens_requires_one(start_node: StartNode, callers: Callers) -> None:
    """On loopback too, except for health checks."""
    node = start_node(tokens=str(callers.path))
    assert node.ask("GET", "/readyz").status == 200
    assert node.ask("PUT", "/jobs/enqueue").status == 401
    assert status(node, callers, "ann") == 200


@pytest.mark.usefixtures("subprocesses")
def test_unusable_files_are_refused_at_start(callers: Callers, tmp_path: Path, wording) -> None:
    """With one line. The exit code shows a service manager whether to try again."""
    jwt = ["--jwt-issuer", ISSUER, "--jwt-audience", AUDIENCE, "--jwt-jwks", given_jwks(tmp_path, [])]
    callers.path.chmod(0o644)
    for arguments, exit_code in (
        (["--tokens", str(callers.path)], EXIT_NOT_YET),
        (["--tokens", "nowhere"], EXIT_NOT_YET),
        (jwt, EXIT_NOT_YET),
        (jwt[:2], EXIT_CONFIG),
    ):
        code, line = refused(Situation(["--port", "0", *arguments]))
        assert code == exit_code
        assert line == wording


def test_every_worker_reloads_tokens_on_sighup(start_node: StartNode, callers: Callers) -> None:
    """Added tokens work and removed ones do not, without a restart."""
    node = start_node(tokens=str(callers.path), workers=2)
    first = callers.path.read_text()
    callers.add("bob", "viewer")
    callers.path.write_text(callers.path.read_text().replace(first, ""))
    assert status(node, callers, "bob") == 401
    eventually(lambda: len(workers_of(node)) == 2)
    workers = workers_of(node)

    node.send_signal(signal.SIGHUP)

    eventually(lambda: [status(node, callers, "bob") for _ in range(9)] == [200] * 9)
    eventually(lambda: {status(node, callers, "ann") for _ in range(9)} <= {401, 429})
    assert workers_of(node) == workers
    assert "access_renewed" in node.log


def test_a_stream_of_events_ends_with_its_token(start_node: StartNode, callers: Callers) -> None:
    """Its caller gets no more events, and no new connection."""
    before = callers.path.read_text()
    callers.add("bob", "viewer")
    node = start_node(tokens=str(callers.path), workers=1)
    with following(node, **callers.header("bob")) as stream:
        node.ask("PUT", "/jobs/enqueue", headers=callers.header("ann"))
        assert stream.event()[1]["event"] == "enqueue"
        callers.path.write_text(before)
        node.send_signal(signal.SIGHUP)
        eventually(lambda: status(node, callers, "bob") == 401)
        node.ask("PUT", "/jobs/enqueue", headers=callers.header("ann"))
        _, end = stream.event()
    assert (end["event"], end["code"]) == ("end", "invalid_token")


def test_a_web_socket_ends_with_its_token(start_node: StartNode, callers: Callers) -> None:
    """Its client holds no more jobs, and learns why."""
    before = callers.path.read_text()
    callers.add("bob", "consumer")
    node = start_node(tokens=str(callers.path), workers=1)
    with StreamClient(node.port, headers=callers.header("bob")) as client:
        assert client.ask("subscribe", {"credit": 1})["status"] == 200
        callers.path.write_text(before)
        node.send_signal(signal.SIGHUP)
        code, reason = client.closed()
    assert (code, reason.partition(":")[0]) == (4401, "invalid_token")


def test_all_access_ends_when_a_token_is_replaced_under_its_name(start_node: StartNode, callers: Callers) -> None:
    """A WebSocket, events, a waiting dequeue and a ticket end. A client with a token file takes the new token."""
    before, file = callers.path.read_text(), callers.path.with_name("bob.token")
    file.write_text(callers.add("bob", "operator"))
    node, leaked = start_node(tokens=str(callers.path), workers=1), callers.header("bob")
    ticket = node.ask("POST", "/tickets", headers=leaked).body["ticket"]
    with (
        ThreadPoolExecutor() as pool,
        StreamClient(node.port, headers=leaked) as web_socket,
        following(node, **leaked) as events,
        Client(node.url, token_file=file).stream(credit=0) as renewed,
    ):
        renewed.cancel_many([1])
        waiting = pool.submit(node.ask, "POST", "/jobs/dequeue", {"wait": 60}, leaked)
        eventually(lambda: node.ask("GET", "/cluster", headers=leaked).body["consumers_waiting"])
        callers.path.write_text(before)
        file.write_text(callers.add("bob", "operator"))
        node.send_signal(signal.SIGHUP)
        assert web_socket.closed()[0] == 4401
        assert events.event()[1]["code"] == "invalid_token"
        eventually(lambda: not node.ask("GET", "/cluster", headers=callers.header("ann")).body["consumers_waiting"])
        assert renewed.enqueue().id == 1
        assert waiting.result().status == 204
    assert node.ask("GET", f"/events?ticket={ticket}").status == 401


def test_a_bad_file_on_sighup_changes_nothing(start_node: StartNode, callers: Callers) -> None:
    """The reason is logged, and new workers use the old tokens; a corrected file is loaded again."""
    node = start_node(tokens=str(callers.path), workers=1)
    good = callers.path.read_text()
    callers.path.write_text(good + "[[token]]\n")

    node.send_signal(signal.SIGHUP)

    eventually(lambda: "access_kept" in node.log)
    assert status(node, callers, "ann") == 200
    [worker] = workers_of(node)
    os.kill(worker, signal.SIGKILL)
    eventually(lambda: workers_of(node) not in ([worker], []), within_s=30)
    eventually(lambda: status(node, callers, "ann") == 200, within_s=30, ignoring=Exception)
    assert "access_renewed" not in node.log

    callers.path.write_text(good)
    callers.add("bob", "viewer")
    node.send_signal(signal.SIGHUP)
    eventually(lambda: status(node, callers, "bob") == 200)


def test_metrics_show_when_credentials_expire_and_that_a_reload_has_failed(
    start_node: StartNode, callers: Callers, tmp_path: Path
) -> None:
    """A token that has expired already does not count."""
    now, ca = datetime.now(UTC).replace(microsecond=0), DevCa(tmp_path / "ca")
    for days in (-1, 3, 9):
        api_tokens.append(callers.path, api_tokens.new(f"for {days}", ["viewer"], ["*"], now + timedelta(days))[1])
    node = start_node(tokens=str(callers.path), workers=1, tls=ca.trust(ca), **ca.flags)

    def metric(series: str) -> float:
        text = node.ask("GET", "/metrics", headers=callers.header("ann")).data.decode()
        return float(text.partition(f"\n{series} ")[2].partition("\n")[0])

    assert metric("cqueue_token_expiry_timestamp_seconds") == (now + timedelta(3)).timestamp()
    assert metric('cqueue_certificate_expiry_timestamp_seconds{port="http"}') > now.timestamp()
    good = callers.path.read_text()
    for content, has_failed in ((good + "[[token]]\n", True), (good, False)):
        assert metric("cqueue_reload_failed") != has_failed
        callers.path.write_text(content)
        node.send_signal(signal.SIGHUP)
        eventually(lambda has_failed=has_failed: metric("cqueue_reload_failed") == has_failed)


def test_sighup_is_ignored_without_authentication(start_node: StartNode) -> None:
    """It does not end the node."""
    node = start_node()
    node.send_signal(signal.SIGHUP)
    assert node.call("PUT", "/jobs/enqueue").status == 201
    assert workers_of(node)


def test_jwts_are_accepted_and_new_keys_loaded_on_sighup(start_node: StartNode, tmp_path: Path) -> None:
    """In real processes, which gevent has patched, without a warning."""
    keys = json.loads(Path(given_jwks(tmp_path)).read_text())["keys"]
    jwks = given_jwks(tmp_path, keys[1:])
    node = start_node(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=jwks)

    def shown(token: str) -> int:
        return node.ask("GET", "/jobs/stats", headers={"Authorization": f"Bearer {token}"}).status

    assert (shown(signed("ec")), shown(signed("rsa"))) == (200, 401)

    given_jwks(tmp_path, keys[:1])
    node.send_signal(signal.SIGHUP)

    # Repeated requests with a token that is not accepted yet would be limited like attempts to guess one.
    eventually(lambda: shown(signed("ec")) == 401)
    assert shown(signed("rsa")) == 200
    assert "Warning" not in node.log


def test_a_ticket_is_valid_on_every_node(start_cluster: StartCluster, callers: Callers) -> None:
    """It gives access to the events of its caller's queues only."""
    callers.add("bob", "viewer", queues=("mail-*",))
    cluster = start_cluster(tokens=str(callers.path))
    one, _, other = cluster.nodes
    for queue in ("mail-1", "secret-plans", "mail-2"):
        added = one.ask("PUT", "/jobs/enqueue", {"queue": queue}, headers=callers.header("ann"))
        assert added.status == 201

    ticket = one.ask("POST", "/tickets", headers=callers.header("bob")).body["ticket"]
    changes = _events(other, f"/events?after=0.0&ticket={ticket}", 2)

    assert [change["queue"] for change in changes] == ["mail-1", "mail-2"]
    for node in cluster.nodes:
        assert ticket not in node.log


def _events(node: Node, path: str, count: int) -> list[dict[str, Any]]:
    """The first `count` events of a stream."""
    with socket.create_connection((node.host, node.port), 30) as connection, connection.makefile("rb") as stream:
        connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
        assert b" 200 " in stream.readline()
        found = []
        while len(found) < count:
            line = stream.readline()
            assert line
            if line.startswith(b"data: "):
                found.append(json.loads(line[6:]))
        return found


def test_commands_send_the_configured_token(start_node: StartNode, callers: Callers, tmp_path: Path) -> None:
    """From a file or the environment, never from the command line; without one, the error says how."""
    node = start_node(tokens=str(callers.path))
    file = tmp_path / "token"
    file.write_text(callers.secrets["ann"] + "\n")
    url = f"http://{HOST}:{node.port}"

    def run(*arguments: str, **variables: str) -> tuple[int, str]:
        done = preloaded.run(["cluster", "status", "--node", url, *arguments], environment(**variables))
        return done.returncode, done.stderr.decode()

    assert run("--token-file", str(file))[0] == 0
    assert run(CQUEUE_TOKEN=callers.secrets["ann"])[0] == 0
    code, said = run()
    assert code == 1
    assert "--token-file" in said
    assert run("--token-file", "nowhere")[0] == 2
    for wrong in ("", "two words", "é"):
        file.write_text(wrong)
        assert run("--token-file", str(file))[0] == 2


def logged(node: Node, event: str) -> str:
    """Wait for an event in the node's log, and return its field `why`."""
    return eventually(lambda: re.search(rf" {event} .*?why=(.*)\n", node.log))[1]


def test_an_emptied_tokens_file_locks_callers_out_only_if_it_says_so(
    start_node: StartNode, callers: Callers, wording
) -> None:
    node = start_node(tokens=str(callers.path), workers=1)
    callers.path.write_text("")
    node.send_signal(signal.SIGHUP)
    assert logged(node, "access_kept") == wording
    assert status(node, callers, "ann") == 200

    callers.path.write_text("token = []")
    node.send_signal(signal.SIGHUP)
    eventually(lambda: status(node, callers, "ann") == 401)


def test_a_reload_reports_settings_that_need_a_restart(
    start_node: StartNode, callers: Callers, tmp_path: Path, wording
) -> None:
    settings = tmp_path / "cqueue.toml"
    settings.write_text("")
    node = start_node(config=str(settings))
    settings.write_text(f'tokens = "{callers.path}"')
    node.send_signal(signal.SIGHUP)
    assert logged(node, "settings_kept") == wording
    eventually(lambda: b"cqueue_reload_failed 1" in node.ask("GET", "/metrics").data)


def test_reloads_during_the_start_do_not_end_the_node(start_node: StartNode, callers: Callers) -> None:
    node = start_node(wait=False, variables={"PYTHONPROFILEIMPORTTIME": "1"}, tokens=str(callers.path), workers=1)
    eventually(lambda: "click" in node.log, within_s=60)

    def has_started() -> bool:
        node.send_signal(signal.SIGHUP)
        return f":{node.port}/ui" in node.log

    eventually(has_started, within_s=60)
    callers.add("bob", "viewer")
    node.send_signal(signal.SIGHUP)
    node.wait_ready()
    eventually(lambda: "bob" in node.log, within_s=60)
    eventually(lambda: status(node, callers, "bob") == 200, within_s=60)


def test_only_the_first_of_an_archivers_reads_is_audited(start_node: StartNode) -> None:
    node = start_node()
    with closing(HTTPConnection(HOST, node.port)) as connection:
        for path in ("log", "log", "log", "backup"):
            connection.request("GET", f"/cluster/{path}")
            connection.getresponse().read()
    eventually(lambda: "GET /cluster/backup" in node.log)
    assert node.log.count("GET /cluster/log") == 1
