"""Moves rows to the queue, each exactly once, while everything is killed and restarted."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import pytest
from click.testing import CliRunner

from cqueue import Client, testing
from cqueue.cli import main
from cqueue.relay import QUEUE_DEFAULT, Mover, PostgreSQL, kind_of
from cqueue.testing import LocalQueue
from tests.harness.fixtures import StartCluster, StartCommand, StartNode
from tests.harness.processes import START_S, Command, Ports, environment
from tests.relay.databases import Outbox, Server
from tests.support import eventually

pytestmark = [pytest.mark.relay, pytest.mark.gate("nodes")]

CHAOS_ROUNDS: Final = int(os.environ.get("RELAY_ROUNDS", "8"))
DAY_S: Final = 86_400
StartRelay = Callable[..., Command]


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue, for one test."""
    with testing.queue() as queue:
        yield queue


@pytest.fixture
def relay(outbox: Outbox, q: LocalQueue, start_command: StartCommand) -> StartRelay:
    """Starts a relay between the database and the queue."""

    def start(*options: str) -> Command:
        command = [sys.executable, "-m", "cqueue", "relay", "--node", q.address, *options]
        return start_command(command, {"CQUEUE_DATABASE": outbox.url})

    return start


def payloads(q: LocalQueue) -> list[object]:
    """The payloads of all jobs that the relay has moved, by id."""
    return [job.payload for job in q.iter_jobs(queue="default", limit=1_000)]


def scrape(port: int) -> str:
    """The metrics of a relay."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
        return str(answer.read(), "utf-8")


def test_each_committed_row_becomes_a_job(outbox: Outbox, q: LocalQueue, relay: StartRelay) -> None:
    """In their order, with all options. What was rolled back does not."""
    outbox.add({"payload": 1, "tags": {"a": "é"}}, *({"payload": number} for number in range(2, 2_500)))
    with suppress(ZeroDivisionError), outbox.transaction() as connection:
        connection.execute("""INSERT INTO cqueue_outbox (job) VALUES ('{"payload": 0}')""")
        1 / 0  # noqa: B018
    assert relay("--until-empty").wait() == 0
    assert payloads(q) == list(range(1, 2_500))
    assert next(q.iter_jobs(tags={"a": "é"})).payload == 1
    assert outbox.rows() == [(0,)]


def test_a_running_relay_moves_new_rows(outbox: Outbox, q: LocalQueue, relay: StartRelay) -> None:
    """Until SIGTERM."""
    running = relay()
    for number in range(3):
        outbox.add({"payload": number})
        eventually(lambda number=number: payloads(q) == list(range(number + 1)))
    assert running.stop() == 0


def test_a_row_with_the_unique_key_of_another_type_is_set_aside(
    outbox: Outbox, q: LocalQueue, relay: StartRelay
) -> None:
    keyed = [{"payload": number, "type": kind, "unique_key": "7"} for number, kind in enumerate(("invoice", "ship"))]
    outbox.add(*keyed, {"payload": 2})
    running = relay()
    eventually(lambda: payloads(q) == [0, 2])
    eventually(lambda: outbox.rows() == [(1,)])
    assert "job of another type" in outbox.rows("error")[0][0]
    running.stop()


def test_a_bad_row_is_set_aside_and_stops_no_other(
    outbox: Outbox, q: LocalQueue, relay: StartRelay, ports: Ports
) -> None:
    """With its error, which metrics count. Once it is corrected, it follows."""
    bad = [{"max_attempts": 0}, {"depends_on": [99]}, {"depends_on": [{"position": 0}]}, "5"]
    outbox.add({"payload": 1}, *bad, {"payload": 2})
    port = ports.reserve()
    running = relay("--metrics", f"127.0.0.1:{port}")
    eventually(lambda: payloads(q) == [1, 2])
    eventually(lambda: outbox.rows() == [(4,)])
    errors = [error for _, error in sorted(outbox.rows("id, error"))]
    assert (errors[0].startswith("/max_attempts: "), "99" in errors[1]) == (True, True)
    assert errors[2].startswith("depends_on: ")
    assert "JSON" in errors[3]
    eventually(lambda: "cqueue_outbox_rows_set_aside 4\n" in scrape(port), ignoring=OSError)
    assert "cqueue_outbox_rows 0\n" in scrape(port)
    with outbox.transaction() as connection:
        connection.execute("""UPDATE cqueue_outbox SET job = '{"payload": 3}', error = NULL""")
    eventually(lambda: payloads(q) == [1, 2, 3, 3, 3, 3])
    running.stop()


def test_a_row_that_is_nested_too_deeply_stops_no_other(q: LocalQueue, outbox: Outbox, relay: StartRelay) -> None:
    with outbox.transaction() as connection:
        deep = "[" * 5_000 + "]" * 5_000
        connection.execute(f"""INSERT INTO cqueue_outbox (job) VALUES ('{{"payload": {deep}}}')""")  # noqa: S608
    outbox.add({"payload": 1})
    running = relay()
    eventually(lambda: payloads(q) == [1])
    eventually(lambda: outbox.rows() == [(1,)])
    running.stop()


def test_metrics_count_the_rows_while_no_node_responds(
    outbox: Outbox, start_command: StartCommand, ports: Ports
) -> None:
    """The relay waits for the nodes meanwhile."""
    outbox.add({"payload": 1})
    node, port = ports.reserve(), ports.reserve()
    options = ["--node", f"127.0.0.1:{node}", "--metrics", f"127.0.0.1:{port}"]
    start_command([sys.executable, "-m", "cqueue", "relay", *options], {"CQUEUE_DATABASE": outbox.url})
    text = eventually(lambda: scrape(port), within_s=START_S, ignoring=OSError)
    assert "cqueue_outbox_rows 1\n" in text
    assert "cqueue_outbox_oldest_age_seconds 0\n" not in text


def test_a_full_queue_holds_up_no_other(outbox: Outbox, q: LocalQueue, relay: StartRelay) -> None:
    """Its rows follow in their order, as far as there is room. More rows wait than ever fit at a time."""
    q.configure_queue("small", max_depth=3)
    outbox.add(*({"payload": number, "queue": "small"} for number in range(20)), {"payload": 20})
    running = relay("--until-empty")
    eventually(lambda: payloads(q) == [20])
    done: list[object] = []
    while len(done) < 20:
        for job in q.dequeue_many(2, queue="small", wait=10):
            done.append(job.payload)
            q.conclude(job)
    assert done == list(range(20))
    assert running.wait() == 0


def test_a_relay_that_hangs_loses_its_turn(postgresql: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """To another one."""
    monkeypatch.setattr("cqueue.relay.postgresql.HELD_S", 1)
    take = "SELECT marker FROM cqueue_outbox_position FOR UPDATE SKIP LOCKED"
    hangs, other = (PostgreSQL(postgresql.url) for _ in range(2))
    with closing(hangs), closing(other), suppress(PostgreSQL.errors()), hangs.turn():
        hangs.execute(take)
        assert other.execute(take).fetchone() is None
        eventually(lambda: other.execute(take).fetchone())


def test_old_positions_are_deleted(outbox: Outbox, q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """In groups, whichever relay added them."""
    monkeypatch.setattr("cqueue.relay.mover._GROUP_MAX", 3)
    left = []
    with closing(kind_of(outbox.url)(outbox.url)) as database:
        relays = [Mover(database, q) for _ in range(2)]
        for number in range(20):
            outbox.add({"payload": number})
            while relays[number // 5 % 2].move():
                pass
            left.append(q.get_queue(QUEUE_DEFAULT).jobs["BLOCKED"])
    assert payloads(q) == list(range(20))
    assert 1 < max(left) <= 3
    assert len(list(q.iter_jobs(queue=QUEUE_DEFAULT))) == left[-1]


def test_a_relay_that_returns_after_a_day_finds_out_what_arrived(
    outbox: Outbox, q: LocalQueue, relay: StartRelay
) -> None:
    """Also of rows with a `unique_key`, whose jobs are done and forgotten by then. Nodes have forgotten all keys."""
    outbox.add({"payload": 0})
    assert relay("--until-empty").wait() == 0
    outbox.add({"payload": 1, "unique_key": "a"}, {"payload": 2})
    with closing(outbox.connect()) as connection:
        connection.execute("BEGIN")
        connection.execute("UPDATE cqueue_outbox SET created_at = created_at")  # the relay cannot delete the rows
        killed = relay()
        eventually(lambda: payloads(q) == [0, 1, 2])
        killed.kill()
        connection.execute("ROLLBACK")
    for job in q.dequeue_many(3):
        q.conclude(job)
    q.purge_queue("default")
    q.advance(30 * DAY_S)
    outbox.add({"payload": 3, "unique_key": "a"})
    assert relay("--until-empty").wait() == 0
    assert payloads(q) == [3]
    assert outbox.rows() == [(0,)]


def test_a_queue_that_has_lost_its_jobs_gets_the_rows_that_remain(
    outbox: Outbox, start_node: StartNode, start_command: StartCommand
) -> None:
    """A node in memory was started again."""
    node = start_node()
    command = [sys.executable, "-m", "cqueue", "relay", "--node", node.url, "--until-empty"]
    for number in range(2):
        outbox.add({"payload": number})
        relay = start_command(command, {"CQUEUE_DATABASE": outbox.url})
        assert relay.wait() == 0, relay.log
        with Client(node.url) as client:
            assert [job.payload for job in client.iter_jobs(queue="default")] == [number]
        node.kill()
        node.start_ready()


def test_errors_are_explained(outbox: Outbox, q: LocalQueue, start_command: StartCommand) -> None:
    """On one line."""
    for url, options, message in (
        ("", (), "CQUEUE_DATABASE"),
        ("mysql://a", (), "postgresql://"),
        ("sqlite:////tmp/none/here.db", (), "unable to open database file"),
        (outbox.url, ("--metrics", "a"), "--metrics"),
    ):
        command = start_command([sys.executable, "-m", "cqueue", "relay", *options], {"CQUEUE_DATABASE": url})
        assert command.wait() in {1, 2}
        assert message in command.log
        assert "Traceback" not in command.log


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("count", [1, 3])
def test_no_row_is_lost_or_doubled_under_faults(
    count: int, outbox: Outbox, start_cluster: StartCluster, start_command: StartCommand
) -> None:
    """Relays and programs are killed at any moment, database and nodes restart. RELAY_ROUNDS=200 takes longer."""
    with outbox.transaction() as connection:
        connection.execute("CREATE TABLE orders (program INTEGER, number INTEGER)")
    nodes = start_cluster(count, durable=True, patient=False).nodes
    urls = [node.url for node in nodes]
    command = [sys.executable, "-m", "cqueue", "relay", "--node", ",".join(urls)]
    program = [sys.executable, "-m", "tests.relay.program", outbox.url]
    processes = [start_command(command, {"CQUEUE_DATABASE": outbox.url}) for _ in range(2)]
    processes += [start_command([*program, str(number)]) for number in range(2)]
    chance = random.Random(7)  # noqa: S311 - the same faults again
    for round_ in range(CHAOS_ROUNDS):
        if round_ % 3 == 2:
            chance.choice(processes).pause()
        victim = chance.choice([*processes, *processes, *nodes, outbox])
        if isinstance(victim, Outbox):
            victim.restart()
        else:
            victim.kill()
            victim.start()
        for process in processes:
            process.resume()
        before = orders_in(outbox)
        eventually(lambda before=before: orders_in(outbox) > before)
    for node in nodes:
        node.wait_ready()
    for process in processes[2:]:
        process.kill()
    eventually(lambda: outbox.rows() == [(0,)])
    with closing(outbox.connect()) as connection:
        written = sorted(connection.execute("SELECT program, number FROM orders").fetchall())
    with Client(*urls) as client:
        moved = [tuple(job.payload) for job in client.iter_jobs(queue="default", limit=1_000)]
    assert sorted(moved) == written
    for number in range(2):
        assert [payload for payload in moved if payload[0] == number] == [row for row in written if row[0] == number]


def orders_in(outbox: Outbox) -> int:
    """How many orders there are; 0 while the database restarts."""
    with suppress(outbox.down), closing(outbox.connect()) as connection:
        found: int = connection.execute("SELECT COUNT(*) FROM orders").fetchone()[0]
        return found
    return 0


def test_rows_wait_while_the_token_lacks_their_queue(outbox: Outbox, start_node: StartNode, tmp_path: Path) -> None:
    """The rows of other queues are moved meanwhile."""
    file, tokens = str(tmp_path / "tokens.toml"), []
    for queue in ("shop", "mail"):
        options = ["--file", file, "--role", "operator", "--queues", queue, "--queues", QUEUE_DEFAULT]
        tokens.append(CliRunner().invoke(main, ["token", "new", "--name", queue, *options]).stdout.strip())
    address = f"127.0.0.1:{start_node(tokens=file).port}"
    outbox.add({"queue": "mail"}, {"queue": "shop"}, {"queue": "mail"})
    for token, expected in zip(tokens, ((1, [(None,)] * 2), (0, [])), strict=True):
        variables = environment(CQUEUE_DATABASE=outbox.url, CQUEUE_NODE=address, CQUEUE_TOKEN=token)
        code = subprocess.call([sys.executable, "-m", "cqueue", "relay", "--until-empty"], env=variables, timeout=120)
        assert (code, outbox.rows("error")) == expected


def test_a_relay_goes_on_after_its_tables_were_emptied(outbox: Outbox, q: LocalQueue) -> None:
    """As by Django's command `flush`."""
    with closing(kind_of(outbox.url)(outbox.url)) as database:
        mover = Mover(database, q)
        for number in range(2):
            outbox.add({"payload": number})
            while mover.move():
                pass
            assert len(database.execute("SELECT marker FROM cqueue_outbox_position").fetchall()) == 1
            if number == 0:
                database.execute("DELETE FROM cqueue_outbox_position")
    assert payloads(q) == [0, 1]


def test_a_relay_listens_only_without_a_pooler(
    postgresql: Server, q: LocalQueue, ports: Ports, start_command: StartCommand
) -> None:
    """The pooler would lend the listening connection to other programs."""
    port, channels = ports.reserve(), "SELECT pg_listening_channels()"
    start_command(postgresql.pooler(port))
    url = f"postgresql://postgres@127.0.0.1:{port}/postgres"
    with closing(eventually(lambda: PostgreSQL(url), within_s=START_S, ignoring=postgresql.down)) as pooled:
        assert pooled.execute(channels).fetchall() == []
        postgresql.add({"payload": 1})
        pooled.wait()
        mover = Mover(pooled, q)
        while mover.move():
            pass
    assert payloads(q) == [1]
    with closing(PostgreSQL(postgresql.url)) as direct:
        assert direct.execute(channels).fetchall() == [("cqueue_outbox",)]
