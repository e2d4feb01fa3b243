"""Transfers enter through the outbox and run as workflows, while all parts of the bank fail at random."""

import random
import subprocess
import time
from collections import Counter
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from cqueue import Client
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import START_S, environment
from tests.relay.databases import Server
from tests.support import SEED, eventually

pytestmark = pytest.mark.frameworks

PROGRAMS = Path(__file__).parent / "programs"
LEASE_S = 2
UNFINISHED = ["QUEUED", "SCHEDULED", "IN_PROGRESS"]


class Bank:
    """PostgreSQL, three nodes, two web processes and two workers."""

    def __init__(self, request, transfers, **variables):
        cleanup, start = request.getfixturevalue("cleanup"), request.getfixturevalue("start_command")
        server = cleanup.enter_context(closing(Server()))
        with server.connect() as connection:
            connection.execute("CREATE DATABASE bank")
        url = server.url.replace("///postgres", "///bank")
        self.database = cleanup.enter_context(psycopg.connect(url, autocommit=True))
        self.cluster = request.getfixturevalue("start_cluster")(durable=True, patient=False)
        addresses = [f"{node.host}:{node.port}" for node in self.cluster.nodes]
        self.client = cleanup.enter_context(Client(*addresses))
        self.transfers, self.random = transfers, random.Random(SEED)  # noqa: S311 - no secret
        variables |= server.variables | {"CQUEUE_NODE": ",".join(addresses), "PYTHONPATH": f"{ROOT}:{PROGRAMS}"}
        variables["BANK_FOLDER"] = str(request.getfixturevalue("tmp_path"))
        python, script = python_of("libraries"), str(PROGRAMS / "transfers.py")
        subprocess.run([python, script, "migrate"], env=environment(**variables), check=True, timeout=START_S)
        worker = [python, "-m", "cqueue", "worker", "transfers:app", "--concurrency=8", f"--lease-seconds={LEASE_S}"]
        self.workers = [start(worker, variables) for _ in range(2)]
        self.webs = [start([python, script, str(first), str(transfers), "0.01"], variables) for first in (1, 2)]

    def count(self, table):
        return self.database.execute(f"SELECT count(*) FROM {table}").fetchone()[0]  # noqa: S608 - of a test

    def is_done(self):
        if self.count("transfers") < self.transfers or self.count("cqueue_outbox"):
            return False
        return not self.client.count_jobs(queue="default", status=UNFINISHED) and not self.count("cqueue_outbox")

    def kill_web_process(self):
        self._restart(self.random.choice(self.webs))

    def kill_worker(self):
        self._restart(self.random.choice(self.workers))

    def kill_leader(self):
        self._restart(self.cluster.leader())
        self.cluster.wait_ready()

    def kill_connections(self):
        others = "datname = 'bank' AND pid <> pg_backend_pid()"
        self.database.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")  # noqa: S608

    def pause_worker(self):
        worker = self.random.choice(self.workers)
        worker.pause()
        time.sleep(2 * LEASE_S)
        worker.resume()

    def _restart(self, command):
        command.close()
        command.start()

    def run(self, entries_per_fault):
        """Cause one fault after another, each once the bank has made progress. Returns how often each has occurred."""
        faults = [self.kill_web_process, self.kill_worker, self.kill_leader, self.kill_connections, self.pause_worker]
        caused = Counter()
        while True:
            for fault in self.random.sample(faults, len(faults)):
                wanted = self.count("entries") + entries_per_fault
                eventually(lambda wanted=wanted: self.count("entries") >= wanted or self.is_done(), within_s=300)
                if self.is_done():
                    return caused
                fault()
                caused[fault.__name__] += 1

    def wrong_transfers(self):
        """{number: its entries} of each transfer that is not booked exactly once, or was booked without a commit."""
        entries = {number: [] for number in range(1, self.transfers + 1)}
        for number, kind in self.database.execute("SELECT * FROM entries ORDER BY kind"):
            entries.setdefault(number, []).append(kind)
        return {number: kinds for number, kinds in entries.items() if number < 0 or kinds != entries_of(number)}

    def balance(self):
        return self.database.execute("SELECT sum(balance) FROM accounts").fetchone()[0]


def entries_of(number):
    if number % 50 == 0:
        return ["debit", "refund"]
    return ["credit", "debit", "notice"] if number % 10 == 0 else ["credit", "debit"]


def outcome_of(request, library, steps, transfers, entries_per_fault, **variables):
    bank = Bank(request, transfers, BANK_LIBRARY=library, BANK_STEPS=steps, **variables)
    faults = bank.run(entries_per_fault)
    wrong, balance = bank.wrong_transfers(), bank.balance()
    print(f"{library}, {steps}: {len(wrong)} of {transfers} wrong, balance {balance}, after {dict(faults)}")  # noqa: T201
    assert not bank.client.count_jobs(queue="default", status="DEAD")
    return wrong, balance


@pytest.mark.usefixtures("start_cluster")
@pytest.mark.parametrize("library", [pytest.param("sqlalchemy", marks=pytest.mark.gate("clusters")), "django"])
def test_a_few_transfers_are_booked_exactly_once(request, library):
    assert outcome_of(request, library, "transaction", 300, 40, BANK_FATAL="3") == ({}, 0)


@pytest.mark.usefixtures("start_cluster")
def test_plain_steps_book_a_transfer_twice_if_their_worker_dies_after_the_commit(request):
    wrong, _ = outcome_of(request, "sqlalchemy", "plain", 20, 1_000, BANK_FATAL="3")
    assert wrong[3] == ["credit", "debit", "debit"]


@pytest.mark.long
@pytest.mark.timeout(1_800)
@pytest.mark.usefixtures("start_cluster")
@pytest.mark.parametrize("library", ["sqlalchemy", "django"])
def test_ten_thousand_transfers_are_booked_exactly_once(request, library):
    assert outcome_of(request, library, "transaction", 10_000, 400) == ({}, 0)


@pytest.mark.long
@pytest.mark.timeout(1_800)
@pytest.mark.usefixtures("start_cluster")
def test_the_same_faults_make_plain_steps_book_twice(request):
    wrong, _ = outcome_of(request, "sqlalchemy", "plain", 10_000, 400)
    assert wrong
