"""The demo of `cqueue dev`: a small shop that fills the dashboard, and counts whether any of its jobs gets lost.

The shop is an ordinary application. It has plain tasks, a workflow with steps, children and a sleep, a schedule, and
one task that keeps failing. Its queues begin with `demo`, so that it takes no jobs from the user.
"""

import itertools
import logging
import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from cqueue.client.sync_client import Client
from cqueue.errors import CqueueError, Refused
from cqueue.tasks.app import App
from cqueue.tasks.contexts import context

_ORDER_S: Final = 0.5
"""The time between two orders."""
_RESTOCK_ORDERS: Final = 20
"""After so many orders the shop calls its supplier, who never answers."""
_LEASE_S: Final = 5
"""A short lease, so that jobs whose dequeue response was lost are retried soon."""
_COUNT_S: Final = 1.0
_LOST: Final = frozenset({"not_found", "gone"})
_CUSTOMERS: Final = ("ada", "grace", "alan", "edsger", "barbara")


def _work(seconds: float) -> None:
    time.sleep(seconds * random.lognormvariate(0, 0.5))


def _shop(app: App) -> Callable[[int], list[int]]:
    """Define the tasks. Returns a function that places an order, and returns the ids of the jobs that it has added."""

    @app.task(queue="demo-mail")
    def send_receipt(order: int, to: str) -> str:
        _work(0.08)
        return f"sent the receipt for order {order} to {to}"

    @app.task
    def pack_item(order: int, item: int) -> str:
        _work(0.15)
        return f"parcel {order}-{item}"

    @app.task
    def fulfil_order(order: int, items: int) -> None:
        context().step("charge", lambda: _work(0.1))
        context().gather("pack", [pack_item.call(order, item) for item in range(items)])
        context().sleep("await pickup", 3)
        context().step("ship", lambda: _work(0.05))

    @app.task(queue="demo-stock", max_attempts=4, backoff={"kind": "exponential", "seconds": 5})
    def restock(article: str) -> None:
        _work(0.1)
        raise TimeoutError(f"the supplier did not confirm {article} (this task of the demo always fails)")

    @app.task(every_seconds=60)
    def report_sales() -> None:
        _work(0.5)

    def place(order: int) -> list[int]:
        to = f"{_CUSTOMERS[order % len(_CUSTOMERS)]}@example.org"
        added = [fulfil_order.enqueue(order, items=1 + order % 3), send_receipt.enqueue(order, to)]
        restocks = [restock.enqueue(f"article {order % 97}")] if order % _RESTOCK_ORDERS == 0 else []
        return [job.id for job in (*added, *restocks)]

    return place


class _Ledger:
    """Counts the shop's jobs. A job counts as done only after a node has confirmed that it is finished."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.open: list[int] = []
        self._done = self._lost = 0

    def count(self) -> str:
        """Look up the unfinished jobs, and return a line with the counts."""
        with suppress(CqueueError):
            self._look_up()
        pending = len(self.open)
        added = self._done + pending + self._lost
        return f"{added:,} enqueued, {self._done:,} done, {pending:,} pending, {self._lost:,} lost"

    def _look_up(self) -> None:
        for job_id in list(self.open):
            try:
                if not self._client.get(job_id).is_finished:
                    continue
                self._done += 1
            except Refused as error:
                if error.code not in _LOST:
                    raise
                self._lost += 1
            self.open.remove(job_id)


def run(nodes: Sequence[str]) -> NoReturn:
    """Run the shop on these nodes, and print its counts when they change, until the process is killed."""
    logging.disable()  # The dashboard shows the failures, and the terminal belongs to the nodes.
    app = App(*nodes, name="demo", queue="demo")
    place, ledger = _shop(app), _Ledger(Client(*nodes))

    def sell() -> None:
        for order in itertools.count(1_000):
            with suppress(CqueueError):
                ledger.open.extend(place(order))
            time.sleep(_ORDER_S)

    worker = app.worker(concurrency=8, lease_seconds=_LEASE_S, consumer="demo", fork=False)
    for body in (sell, worker.run):
        threading.Thread(target=body, daemon=True).start()
    printed = ""
    while True:
        counts = ledger.count()
        if counts != printed:
            print(counts, flush=True)  # noqa: T201 - read by the process that started it
            printed = counts
        time.sleep(_COUNT_S)
