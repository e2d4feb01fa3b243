"""Readers of a job's output on real nodes, their tickets, and `cqueue output`."""

from __future__ import annotations

import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
import urllib3

from cqueue import Client, Refused
from cqueue.server.node.config import Settings
from cqueue.server.web.auth import output_tickets
from cqueue.server.web.auth.authenticator import Access
from tests.harness.fixtures import StartNode
from tests.harness.processes import CQUEUE, environment
from tests.server.web.auth.signing import AUDIENCE, ISSUER, given_jwks, signed
from tests.server.web.callers import Callers
from tests.support import eventually


def test_a_write_wakes_its_reader_and_a_stream_goes_on_after_its_last_event(start_node: StartNode, wording) -> None:
    """A chunk with line breaks in its JSON stays one event. The command prints control characters as text."""
    node = start_node()
    with Client(node.url) as client, ThreadPoolExecutor() as pool:
        client.enqueue()
        job = client.dequeue()
        waiting = pool.submit(client.read_output, 1, wait=60)
        eventually(waiting.running)
        client.progress(job, output=["\x1b[2Jone\n"])
        [first] = waiting.result()
        body = b'{"output": [{"chunks": [{\r\n"two":\n2}]}]}'
        urlopen(f"{node.url}/jobs/1/progress", body).close()  # noqa: S310 - the test's own node
        client.fail(job, retryable=False)
    with urlopen(Request(f"{node.url}/jobs/1/output-events", headers={"Last-Event-ID": first.position})) as stream:  # noqa: S310
        lines = [line for line in stream.read().decode().splitlines() if line.startswith(("data", "event"))]
    assert (lines[:2], '"status":"DEAD"' in lines[2]) == (['data: {"two":2}', "event: end"], True)
    assert node.ask("GET", "/jobs/1/output-events", headers={"Last-Event-ID": "17"}).status == 422
    command = [*CQUEUE, "output", "1", "--node", node.url]
    done = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (1, '\\x1b[2Jone\n{"two":2}\n', wording)


def test_a_ticket_allows_one_output_until_its_token_is_removed(start_node: StartNode, tmp_path: Path) -> None:
    """It outlasts a restart of a single node. A ticket for the events of all jobs is none for output."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    before, token = callers.path.read_text(), callers.add("shop", "producer")
    node = start_node(tokens=str(callers.path), data_dir=str(tmp_path / "data"), workers=1)
    with Client(node.url, token=token) as client:
        client.enqueue_many([{}, {}])
        ticket = client.output_ticket(1).ticket
    assert node.stop() == 0
    node.start_ready()
    other = node.ask("POST", "/tickets", headers=callers.header("ann")).body["ticket"]
    paths = ("/jobs/1/output", "/jobs/2/output", "/jobs/2/output-events", "/jobs/1", "/jobs/1/log", "/events")
    assert [node.ask("GET", f"{path}?ticket={ticket}").status for path in paths] == [200, *[401] * 5]
    assert {node.ask("GET", f"/jobs/1/output?ticket={each}").status for each in (other, ticket[1:], "")} == {401}
    callers.path.write_text(before)
    node.send_signal(signal.SIGHUP)
    eventually(lambda: node.ask("GET", f"/jobs/1/output?ticket={ticket}").status == 401)


def test_a_ticket_outlives_its_jwt_but_not_its_own_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """The JWT of a web application often lasts only minutes."""
    access = Access(Settings(jwt_issuer=ISSUER, jwt_audience=AUDIENCE, jwt_jwks=given_jwks(tmp_path)))
    access.load_keys()
    now_s = int(time.time())
    ticket = output_tickets.issue(access, access.check(signed(exp=now_s + 600)), 1, 17, (now_s + 3_600) * 1000)
    monkeypatch.setattr(time, "time", lambda: now_s + 3_599)
    assert output_tickets.check(access, ticket, 1) == 17
    monkeypatch.setattr(time, "time", lambda: now_s + 3_600)
    with pytest.raises(Refused) as raised:
        output_tickets.check(access, ticket, 1)
    assert str(raised.value) == wording


def test_a_number_that_the_log_cannot_store_is_refused(q) -> None:
    q.enqueue()
    body = {"lease_token": q.dequeue().lease_token, "output_number": 2**53 + 1}
    response = urllib3.request("POST", f"http://{q.address}/jobs/1/progress", json=body)
    assert (response.status, "/output_number" in response.json()["detail"]) == (422, True)
