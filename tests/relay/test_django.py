"""Stores tasks of Django in PostgreSQL."""

from __future__ import annotations

import os
import signal
from contextlib import closing
from pathlib import Path

import pytest

from cqueue import Client
from tests.compatibility.libraries.project_copy import Project
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import START_S
from tests.relay.databases import Server
from tests.support import eventually

pytestmark = pytest.mark.relay

ENQUEUE = """
from contextlib import suppress
from django.db import transaction
from shop import tasks

add = tasks.add.using(backend="outbox")
with suppress(ZeroDivisionError), transaction.atomic():
    add.enqueue(0)
    1 / 0
with transaction.atomic():
    print(add.enqueue({number}).status)
"""


FORKS = """
from django.db import connection
from shop.background import app, backend_pid

connection.settings_dict["CONN_MAX_AGE"] = None
own = backend_pid()
print("the parent has", own, flush=True)
app.worker(processes=2, concurrency=1, cleanup_s=600).run()
print("the parent still has it:", backend_pid() == own)
"""


@pytest.mark.gate("nodes")
def test_each_process_of_an_app_has_working_connections_of_its_own(
    postgresql: Server, start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """After a query before the fork. No job fails when the database has dropped the connections.

    A time limit cancels the query that it interrupts, and the task's cleanup can use the database.
    """
    node = start_node()
    project = Project("django", tmp_path, node, start=start_command, DATABASE="postgres", **postgresql.variables)
    worker = project.start("shell", "-v", "0", "-c", FORKS)
    with Client(node.url) as client, closing(postgresql.connect()) as connection:

        def connections() -> set[int]:
            added = client.enqueue_many([{"queue": "typed", "type": "backend_pid", "max_attempts": 1}] * 20)
            return {client.result(job, START_S) for job in added}

        first = connections()
        assert int(worker.log.split("the parent has ")[1].split()[0]) not in first
        for pid in first:
            connection.execute("SELECT pg_terminate_backend(%s, 60000)", (pid,))
        assert connections().isdisjoint(first)

        assert client.wait(client.enqueue(queue="typed", type="slow_query"), START_S).status == "DEAD"
        connection.execute("SELECT FROM cleaned_up")
        sleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        eventually(lambda: not connection.execute(sleeping).rowcount)
    assert (worker.stop(), "the parent still has it: True" in worker.log) == (0, True)


def test_a_task_runs_if_its_transaction_commits(
    postgresql: Server, start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """Not after a rollback. The worker goes on when its relay was killed, and the database restarted."""
    with closing(postgresql.connect()) as connection:
        connection.execute("CREATE DATABASE shop")
    node = start_node()
    project = Project("django", tmp_path, node, start=start_command, DATABASE="shop", **postgresql.variables)
    project.run("migrate")
    worker = project.start("cqueue_worker", "--backend", "outbox")
    eventually(lambda: "Ctrl-C" in worker.log, within_s=START_S)
    with Client(node.url) as client:

        def run(number: int) -> None:
            assert "READY" in project.run("shell", "-v", "0", "-c", ENQUEUE.format(number=number))
            eventually(lambda: [job.result for job in client.iter_jobs(queue="default")] == list(range(1, number + 1)))

        run(1)
        postgresql.restart()
        run(2)
        [relay] = [pid for child in worker.children(worker.pid) for pid in worker.children(child)]
        os.kill(relay, signal.SIGKILL)
        run(3)
        assert worker.stop() == 0
        worker.wait_gone()

        worker = project.start("cqueue_worker", "--backend", "outbox", "--max-jobs", "1", "--no-preload")
        run(4)
        run(5)  # by the relay of a replacement
    assert worker.stop() == 0
    worker.wait_gone()


WALKS = """
from io import StringIO
from django.core.management import call_command
from django.db import connection
from cqueue import Client
from cqueue.django import outbox
from cqueue.relay import Mover

def run(*arguments):
    call_command(*arguments, stdout=(printed := StringIO()))
    return printed.getvalue()

def store(number):
    outbox.store([b'{{"payload": %d}}' % number], "default", None)

def move():
    while mover.move():
        pass

run("migrate")
run("makemigrations", "cqueue", "--check", "--dry-run")
mover = Mover(outbox.DjangoDatabase("default"), Client({node!r}))
store(1)
move()
store(2)
run("dumpdata", "--all")
run("dumpdata", "--output", {dump!r})
run("remove_stale_contenttypes", "--noinput", "--include-stale-apps")
connection.cursor().execute(run("sqlsequencereset", "cqueue", "--no-color"))
move()

run("flush", "--noinput")
store(3)
move()
store(4)  # has the id that the row of the dump has
run("loaddata", {dump!r}, "--exclude", "auth", "--exclude", "contenttypes")
move()
"""


def test_commands_that_walk_over_all_models_work_and_lose_no_task(
    postgresql: Server, start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """One relay runs throughout. The task that waited during the dump is sent again when the dump is loaded."""
    node = start_node()
    with closing(postgresql.connect()) as connection:
        connection.execute("CREATE DATABASE walks")
    project = Project("django", tmp_path, node, start=start_command, DATABASE="walks", **postgresql.variables)
    project.run("shell", "-v", "0", "-c", WALKS.format(node=node.url, dump=str(tmp_path / "dump.json")))
    with Client(node.url) as client:
        assert [job.payload for job in client.iter_jobs(queue="default")] == [1, 2, 3, 4, 2]


SHARES = """
import psycopg
from django.core.management import call_command
from django.db import connection, transaction
from cqueue import Client
from cqueue.django import outbox
from cqueue.relay import Mover, PostgreSQL

call_command("migrate", verbosity=0)
other, notified = psycopg.connect({url!r}, autocommit=True), []
other.add_notify_handler(notified.append)
other.execute("LISTEN cqueue_outbox")
with other.transaction():
    other.execute("SELECT " + outbox.NOTIFY)
    outbox.store([b'{{"payload": 1}}'], "default", None)
outbox.store([b'{{"payload": 2}}'], "default", None)
other.execute("NOTIFY cqueue_outbox")
assert [each.pid == other.info.backend_pid for each in notified] == [True, False, True], notified

client = Client({node!r})
mover = Mover(outbox.DjangoDatabase("default"), client)
while mover.move():
    pass
outbox.store([b'{{"payload": 3}}'], "default", None)
with transaction.atomic():  # as if the relay died before its commit
    mover.move()
    transaction.set_rollback(True)
mover = Mover(PostgreSQL({url!r} + "&options=-cTimeZone%3DAsia/Tokyo"), client)
while mover.move():
    pass
"""


def test_djangos_outbox_notifies_once_at_a_time_and_shares_its_markers_with_the_command(
    postgresql: Server, start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """Both relays compute the same digest, also in different time zones."""
    node = start_node()
    with closing(postgresql.connect()) as connection:
        connection.execute("CREATE DATABASE shares")
    project = Project("django", tmp_path, node, start=start_command, DATABASE="shares", **postgresql.variables)
    url = postgresql.url.replace("///postgres", "///shares")
    project.run("shell", "-v", "0", "-c", SHARES.format(node=node.url, url=url))
    with Client(node.url) as client:
        assert [job.payload for job in client.iter_jobs(queue="default")] == [1, 2, 3]
