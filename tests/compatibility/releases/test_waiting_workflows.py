"""Workflows of the previous version, waiting or with unread messages, finish after a rolling upgrade under load."""

import sys
from functools import partial

import pytest

from cqueue import Client
from cqueue.server.core.types.feature_level import LEVEL
from tests.compatibility.releases.upgrades import restart
from tests.support import eventually

ORDERS = """
from cqueue import App, context

app = App()

def act(what, number):
    with open("effects", "a") as effects:
        effects.write(f"{what} {number}\\n")
    if what == "card":
        raise ConnectionError

@app.task
def pack(number: int) -> None:
    context().step("pack", act, "pack", number)

@app.task
def order(number: int) -> None:
    try:
        context().step("card", act, "card", number)
    except ConnectionError:
        context().step("invoice", act, "invoice", number)
    context().gather("parcels", [pack.call(number)])
    context().wait_for("paid")
    for turn in range(2):
        note = context().wait_for("note")
        context().step(f"note {turn}", act, f"note {turn} {note}", number)
    context().sleep("cooling-off", 1)
    context().step("ship", act, "ship", number)
"""
EACH_ROUND = 50
CARD_TRIES = 5
"""By default, a failing step is tried so often before the task gets its error."""


@pytest.mark.long
@pytest.mark.timeout(900)
def test_each_step_runs_once(start_cluster, start_command, older, tmp_path):
    """Each round adds orders, sends each a note, and pays half. Meanwhile, a node restarts, and last the worker."""
    cluster = start_cluster(durable=True, variables=older)
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    (tmp_path / "orders.py").write_text(ORDERS)
    command = ["env", "-C", str(tmp_path), sys.executable, "-m", "cqueue", "worker", "orders:app"]
    old_worker = start_command(command, {**older, "CQUEUE_NODE": nodes})

    def replace_worker():
        start_command(command, {"CQUEUE_NODE": nodes})
        assert old_worker.stop() == 0

    orders = []
    with Client(nodes, timeout_s=120) as client:
        for upgrade in [*(partial(restart, node, {}) for node in cluster.nodes), replace_worker]:
            numbers = range(len(orders), len(orders) + EACH_ROUND)
            orders += client.enqueue_many([{"type": "order", "payload": {"number": each}} for each in numbers])
            eventually(lambda first=orders[-EACH_ROUND]: client.get(first).waiting_for == "paid", within_s=120)
            for order in orders[-EACH_ROUND:]:
                client.send("note", "early", job=order)
            client.answer_many(orders[-EACH_ROUND + 1 :: 2], "paid", value=True)
            upgrade()
        eventually(lambda: {node.status()["level"] for node in cluster.nodes} == {LEVEL})
        for order in orders:
            client.send("note", "late", job=order)
        client.answer_many(orders[::2], "paid", value=True)
        eventually(lambda: {job.status for job in client.iter_jobs()} == {"CONCLUDED"}, within_s=300)

    effects = [*["card"] * CARD_TRIES, "invoice", "pack", "note 0 early", "note 1 late", "ship"]
    expected = [f"{what} {number}" for what in effects for number in range(len(orders))]
    assert sorted((tmp_path / "effects").read_text().splitlines()) == sorted(expected)
