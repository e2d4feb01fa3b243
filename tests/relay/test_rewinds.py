"""A database that goes back in time gives used ids to new rows. The relay deletes no row that has not arrived."""

import itertools
import json
import random
import sqlite3
import sys
import time
from collections import Counter
from contextlib import closing

import pytest

from cqueue.relay import QUEUE_DEFAULT, Mover, SQLite, kind_of
from tests.relay.databases import File, Server
from tests.support import SEED, eventually

pytestmark = [pytest.mark.relay, pytest.mark.gate("nodes")]

ROUNDS = 6


def payloads(q):
    return [job.payload for job in q.iter_jobs(queue="default", limit=1_000)]


def drain(outbox, q):
    with closing(kind_of(outbox.url)(outbox.url)) as database:
        mover = Mover(database, q)
        while mover.move():
            pass


def rewind_after(outbox, q, *jobs):
    """Move jobs. Then set the position back, and return the id and creation time of each job's former row."""
    outbox.add({"payload": "first"})
    with closing(kind_of(outbox.url)(outbox.url)) as database:
        mover = Mover(database, q)  # a new mover would start a new group of markers, and delete the previous group
        while mover.move():
            pass
        (marker,) = database.execute("SELECT marker FROM cqueue_outbox_position").fetchone()
        outbox.add(*jobs)
        rows = sorted(outbox.rows("id, created_at"))
        assert mover.move()
        database.execute("UPDATE cqueue_outbox_position SET marker = %s", (marker,))
    return rows


def insert(outbox, row, created_at, payload):
    values = f"{row}, '{json.dumps({'payload': payload})}', '{created_at}'"
    with outbox.transaction() as connection:
        connection.execute(f"INSERT INTO cqueue_outbox (id, job, created_at) VALUES ({values})")  # noqa: S608 - of a test


def unconfirmed(caplog):
    return sum(getattr(record, "event", "") == "rows_unconfirmed" for record in caplog.records)


@pytest.mark.parametrize(
    ("payload", "created_at", "sent"),
    [("old", None, []), ("new", None, ["new"]), ("old", "2001-02-03 04:05:06", ["old"])],
    ids=["the same row", "another job", "the same job at another time"],
)
def test_a_row_with_a_listed_id_is_sent_unless_it_has_arrived(outbox, q, caplog, *, payload, created_at, sent):
    [(row, former_at)] = rewind_after(outbox, q, {"payload": "old"})
    insert(outbox, row, created_at or former_at, payload)
    drain(outbox, q)
    assert (payloads(q), outbox.rows(), unconfirmed(caplog)) == (["first", "old", *sent], [(0,)], len(sent))


def test_a_marker_without_a_digest_is_trusted(outbox, q, monkeypatch):
    """Version 1.2 adds such markers, and reads the ids from the payload of any marker."""
    with monkeypatch.context() as patch:
        patch.setattr("cqueue.relay.mover._DIGEST", "unknown")
        [(row, created_at)] = rewind_after(outbox, q, {"payload": "old"})
    insert(outbox, row, created_at, "old")
    drain(outbox, q)
    assert (payloads(q), outbox.rows()) == (["first", "old"], [(0,)])
    assert [job.payload for job in q.iter_jobs(queue=QUEUE_DEFAULT)][-1] == [row]


@pytest.mark.parametrize("job", [{"payload": "old"}, {"max_attempts": 0}], ids=["valid", "invalid"])
def test_a_restore_during_a_turn_loses_no_row(tmp_path, q, monkeypatch, job):
    """SQLite holds no lock between reading rows and deleting them, or setting them aside."""
    outbox = File(tmp_path)
    outbox.add({"payload": "first"})
    drain(outbox, q)
    backups, write = [outbox.back_up()], SQLite.write
    outbox.add(job)

    def restore_and_write(database):
        if backups:
            outbox.restore(backups.pop())
            outbox.add({"payload": "new"})
        return write(database)

    monkeypatch.setattr(SQLite, "write", restore_and_write)
    drain(outbox, q)
    assert (payloads(q)[-1], outbox.rows(), backups) == ("new", [(0,)], [])


def test_a_relay_notices_that_its_file_was_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr("cqueue.relay.sqlite.POLL_S", 0)
    outbox = File(tmp_path)
    with closing(SQLite(outbox.url)) as database:
        database.wait()
        outbox.back_up().replace(tmp_path / "orders.db")
        with pytest.raises(sqlite3.OperationalError):
            database.wait()


class Shop:
    """Commits numbered orders, each with its job. No number is used twice, even after a restore."""

    def __init__(self, outbox, chance):
        self._outbox, self._chance, self._numbers = outbox, chance, itertools.count()
        with outbox.transaction() as connection:
            connection.execute("CREATE TABLE orders (number INTEGER)")

    def write(self):
        for _ in range(self._chance.randint(1, 4)):
            with self._outbox.transaction() as connection:
                for number in itertools.islice(self._numbers, self._chance.randint(1, 30)):
                    job = json.dumps({"payload": number})
                    connection.execute(f"INSERT INTO orders VALUES ({number})")  # noqa: S608 - of a test
                    connection.execute(f"INSERT INTO cqueue_outbox (job) VALUES ('{job}')")  # noqa: S608 - as above

    def write_and_wait(self):
        self.write()
        eventually(lambda: self._outbox.rows() == [(0,)])

    def orders(self):
        with closing(self._outbox.connect()) as connection:
            return Counter(number for (number,) in connection.execute("SELECT number FROM orders").fetchall())


def kill_before_deleting(outbox, relays, chance):
    """Kill relays while a lock keeps them from deleting the rows that they send meanwhile."""
    with outbox.transaction() as connection:
        connection.execute("UPDATE cqueue_outbox SET created_at = created_at")
        time.sleep(chance.uniform(0, 0.8))  # the moment of the fault; the test passes with any
        victims = chance.sample(relays, chance.randint(1, len(relays)))
        for relay in victims:
            relay.kill()
    for relay in victims:
        relay.start()


@pytest.fixture(params=["sqlite", "postgresql"])
def own_outbox(request, tmp_path):
    """A database that no other test uses."""
    if request.param == "sqlite":
        yield File(tmp_path)
    else:
        with closing(Server()) as server:
            yield server


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("rewinds", [False, True], ids=["kills", "kills and rewinds"])
def test_each_row_of_the_final_database_becomes_a_job(own_outbox, q, start_command, rewinds):
    """Exactly one job, unless the database went back in time. `TEST_SEED` chooses other faults."""
    outbox, chance = own_outbox, random.Random(SEED)  # noqa: S311 - the same faults again
    command = [sys.executable, "-m", "cqueue", "relay", "--node", q.address]
    relays = [start_command(command, {"CQUEUE_DATABASE": outbox.url}) for _ in range(2)]
    shop, backups = Shop(outbox, chance), []
    shop.write_and_wait()
    for round_ in range(ROUNDS):
        shop.write()
        if rewinds:
            backups.append(outbox.back_up())
        shop.write()
        kill_before_deleting(outbox, relays, chance)
        if rewinds and round_ % 2 and isinstance(outbox, Server):
            with outbox.standby() as standby:
                shop.write()
            shop.write_and_wait()
            outbox.fail_over(standby)
        elif rewinds:
            shop.write_and_wait()
            outbox.restore(chance.choice(backups))
        shop.write_and_wait()
        jobs = Counter(payloads(q))
        assert shop.orders() - jobs == Counter()
        assert rewinds or jobs == shop.orders()


def test_a_table_without_creation_times_is_relayed_with_a_warning(outbox, q, caplog, cleanup):
    def rename(old, new):
        with outbox.transaction() as connection:
            connection.execute(f"ALTER TABLE cqueue_outbox RENAME COLUMN {old} TO {new}")

    rename("created_at", "added_at")
    cleanup.callback(rename, "added_at", "created_at")
    outbox.add({"payload": "old"})
    drain(outbox, q)
    assert (payloads(q), outbox.rows(), caplog.text.count("outbox_without_created_at")) == (["old"], [(0,)], 1)
