"""Real nodes with the libraries of `make lowest` or `make newest`, and programs that use them."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from contextlib import closing
from pathlib import Path

import pytest
import urllib3

from cqueue import AsyncClient, Client, relay
from tests.compatibility.libraries.environments import ROOT
from tests.harness.fixtures import StartCluster, StartCommand, StartNode
from tests.harness.processes import START_S
from tests.relay.databases import Server

pytestmark = pytest.mark.lowest


def test_streams_of_a_cluster_deliver_jobs_after_the_death_of_the_leader(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3)
    urls = [node.url for node in cluster.nodes]
    with Client(*urls, timeout_s=START_S) as client:
        first, second = client.enqueue(queue="blocking"), client.enqueue(queue="async")
        with client.stream(queue="blocking") as stream:
            assert next(iter(stream)).id == first.id
    cluster.leader().kill()

    async def receive() -> int:
        async with AsyncClient(*urls, timeout_s=START_S) as client, client.stream(queue="async") as stream:
            return (await anext(aiter(stream))).id

    assert asyncio.run(receive()) == second.id


def test_a_node_describes_its_routes_and_validates_their_requests(start_node: StartNode) -> None:
    """Older versions of msgspec know no `Literal[True]`, and those of websockets check no request line."""
    node = start_node()
    with urllib3.PoolManager() as pool:
        document = pool.request("GET", f"{node.url}/openapi.json").json()
        assert document["paths"].keys() == json.loads((ROOT / "docs/openapi.json").read_bytes())["paths"].keys()
        assert pool.request("GET", f"{node.url}/docs").status == 200
        refusals = [
            pool.request("POST", f"{node.url}/cluster/bootstrap", json={"force": each}) for each in (False, True)
        ]
        assert [each.json()["code"] for each in refusals] == ["invalid_field", "no_cluster"]

    headers = f"Host: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: {'A' * 22}==\r\n"
    headers += "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: cqueue.v1\r\n"
    for version, status in (("1.1", b"101"), ("1.0", b"400")):
        with socket.create_connection(("127.0.0.1", node.port), START_S) as connection:
            connection.sendall(f"GET /stream HTTP/{version}\r\n{headers}\r\n".encode())
            assert connection.recv(1024).split()[1] == status


DJANGO_RELAY = """
import django
from django.conf import settings
from django.core.management import call_command
database = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}
settings.configure(INSTALLED_APPS=["cqueue.django"], DATABASES={"default": database}, USE_TZ=True)
django.setup()
call_command("migrate")
from cqueue import Client
from cqueue.django import outbox
from cqueue.relay.in_worker import WorkerRelay
database = outbox.DjangoDatabase("default")
database.wait()  # begins to listen
database.wait()
outbox.store([b'{"type": "from Django"}'], "default", None)
assert WorkerRelay(outbox.DjangoSource("default"), Client(), "cqueue-relay").move_all()
"""


def test_relays_wait_for_rows_of_postgresql_and_move_them(start_node: StartNode, start_command: StartCommand) -> None:
    """Before version 3.2, psycopg cannot wait for a notification with a time limit."""
    node = start_node()
    with closing(Server()) as server, closing(relay.PostgreSQL(server.url)) as database, Client(node.url) as client:
        database.wait()
        server.add({"type": "from a row"})
        mover = relay.Mover(database, client)
        while mover.move():
            pass

        database.execute("CREATE DATABASE shop")
        command = start_command([sys.executable, "-c", DJANGO_RELAY], {"CQUEUE_NODE": node.url, **server.variables})
        assert command.wait(START_S) == 0, command.log
        assert [job.type for job in client.iter_jobs(queue="default")] == ["from a row", "from Django"]


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_calls_follow_the_transactions_of_sqlalchemy(
    kind: str, start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    program = Path(__file__).parent / "programs" / "transactions.py"
    arguments = [sys.executable, str(program), kind, str(tmp_path / "shop.db"), "4"]
    command = start_command(arguments, {"CQUEUE_NODE": start_node().url})
    assert command.wait(START_S) == 0, command.log
