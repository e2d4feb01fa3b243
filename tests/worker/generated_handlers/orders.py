"""Generates orders as JSON, and has the handlers that run them and note what must never happen.

An order gathers its parts, asks its questions, and books its price. A part is a job that may have parts of its own.

    failure     what a failed part causes: the order "dies", "refunds" in its handler, or "cleans up" with a refund
    questions   for each question, the names of the answers that it waits for
    price       a number, or a text, of which the order dies until an operator corrects the payload
    parts       of the type "pack" (has parts), "ship", or "invoice" (waits for a payment)
    down_until  the round of the trial from which a part no longer fails
"""

from __future__ import annotations

import random
from typing import Any, Final

from cqueue import ChildrenFailed, Context, Dead, Job, Worker

QUEUES: Final = ("plain", "parked", "retried")
"""`parked` and `retried` have dead-letter queues. The ordinary handlers also run the dead letters of `retried`."""
ROUNDS: Final = 10
"""For so many rounds, the operator acts at random."""
WAIT_S: Final = 86_400


def generate(seed: int) -> dict[str, Any]:
    """The job of the order with this number."""
    chance = random.Random(seed)  # noqa: S311 - not for cryptography
    queue = chance.choice(QUEUES)
    # Only a person can tell whether a part is still wanted after its order has refunded it, and a worker cannot.
    failure = chance.choice(("dies", "cleans up") + ("refunds",) * 2 * (queue != "retried"))

    def part(kind: str, *parts: dict[str, Any]) -> dict[str, Any]:
        payload = {"order": seed, "down_until": chance.choice((0, 0, 2, 4)) * (not parts), "parts": parts}
        # A shipment that is due starts before its order can decide to refund it.
        return {"queue": queue, "type": kind, "payload": payload, "priority": 0 if kind == "ship" else 500}

    parts = [part("ship"), *[part("invoice")] * chance.randint(0, 1)]
    if chance.random() < 0.4:
        parts = [part("pack", *parts), *[part("invoice")] * chance.randint(0, 1)]
    questions = [chance.choice((["yes"], ["yes", "no"]))] * chance.randint(0, 3)
    payload = {"order": seed, "failure": failure, "parts": parts, "questions": questions}
    job = {"queue": queue, "type": "order", "unique_key": str(seed), "tags": {"half": str(seed % 2)}}
    job |= {"on_failure": "undo"} if failure == "cleans up" else {}
    return job | {"payload": payload | {"price": chance.choice((100, 100, "100"))}}


class Shop:
    """The handlers of orders, and what they have done.

    below_cancelled: the ids of the jobs that have a cancelled ancestor at present.
    """

    def __init__(self) -> None:
        self.round = 0
        self.shipped: set[int] = set()
        self.refunded: set[int] = set()
        self.below_cancelled: set[int] = set()
        self.faults: list[str] = []

    def worker(self, *queues: str) -> Worker:
        """A worker that runs one job at a time."""
        worker = Worker(queues=list(queues), concurrency=1)
        worker.job("order")(self._order)
        worker.job("undo")(lambda _job, context: self._refund(context.parents()[0].payload["order"]))
        for kind in ("pack", "ship", "invoice"):
            worker.job(kind)(self._part)
        return worker

    def _order(self, job: Job, context: Context) -> None:
        order = job.payload
        try:
            context.gather("parts", order["parts"])
        except ChildrenFailed:
            if order["failure"] != "refunds":
                raise
            context.step("refund", self._refund, order["order"])
        for number, names in enumerate(order["questions"]):
            context.step(f"ask {number}", lambda: None)
            _, answer = context.wait_for_any(names, WAIT_S) or (None, {"question": number})
            if answer["question"] != number:
                self.faults.append(f"order {order['order']}: question {number} has read the answer {answer}")
            if "typo" in answer:
                raise Dead("the answer does not fit")
        if isinstance(order["price"], str):
            raise Dead("the price is no number")
        context.sleep("warranty", WAIT_S)

    def _refund(self, order: int) -> None:
        if order not in self.shipped:
            self.refunded.add(order)

    def _part(self, job: Job, context: Context) -> None:
        order = job.payload["order"]
        if job.id in self.below_cancelled:
            self.faults.append(f"order {order}: its {job.type} has started below a cancelled job")
        if self.round < job.payload["down_until"]:
            raise Dead("the carrier is down")
        if job.type == "pack":
            context.gather("parts", job.payload["parts"])
        elif job.type == "invoice":
            context.wait_for("paid", WAIT_S)
        else:
            self.shipped.add(order)
            if order in self.refunded:
                self.faults.append(f"order {order}: it is both refunded and shipped")
