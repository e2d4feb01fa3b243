"""Runs generated orders while a generated operator repairs them with the advised commands, and finds the faults."""

from __future__ import annotations

import os
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from typing import Any, Final

from cqueue import Job, Refused, testing
from cqueue.testing import LocalQueue
from tests.worker.generated_handlers.orders import QUEUES, ROUNDS, Shop, generate

PROGRAMS: Final = int(os.environ.get("REPAIRS_PROGRAMS", "60"))
TOGETHER: Final = 100
"""Orders that share their queues, and so the changes by filter."""
LAST_ROUNDS_MAX: Final = 12
"""Enough rounds to end every wait of an order, one after the other."""


def faults_of(seeds: range) -> tuple[list[str], Counter[str]]:
    """What went wrong with these orders, and how often each of the operator's commands has changed something."""
    faults: list[str] = []
    commands: Counter[str] = Counter()
    for start in range(0, len(seeds), TOGETHER):
        with testing.queue() as q:
            faults += _Trial(q, seeds[start : start + TOGETHER], commands).run()
    return faults, commands


class _Trial:
    def __init__(self, q: LocalQueue, seeds: range, commands: Counter[str]) -> None:
        self._q, self._shop, self._commands = q, Shop(), commands
        self._chance, self._numbers = random.Random(seeds.start), count()  # noqa: S311 - not for cryptography
        for name in QUEUES[1:]:
            q.configure_queue(name, dead_letter_queue=f"{name}-failed")
        q.enqueue_many(map(generate, seeds))

    def run(self) -> list[str]:
        """Let the workers and the operator take turns. Then only end the waits, until every family has ended."""
        for self._shop.round in range(ROUNDS):
            for family in self._work():
                with suppress(Refused):
                    self._repair(family)
            self._repair_by_filter()
        for _ in range(LAST_ROUNDS_MAX):
            left = [job for family in self._work() for job in family if not _has_ended(job)]
            if not left:
                break
            if ids := [job.id for job in left if job.waiting_for not in {None, "parts"} and not self._is_lost(job)]:
                self._q.update_many(ids, delay_seconds=0)
        return self._shop.faults + [f"job {job.id} of {job.payload} has not ended: it is {job.status}" for job in left]

    def _is_lost(self, job: Job) -> bool:
        return job.id in self._shop.below_cancelled

    def _work(self) -> list[list[Job]]:
        """Run the jobs that are due, and return the families, each with its order first."""
        stopped: set[int | None] = set()
        below = self._shop.below_cancelled = set()
        for job in self._q.iter_jobs():
            below.update([job.id] if job.parent_id in stopped else [])
            stopped.update([job.id] if job.id in below or job.status == "CANCELLED" else [])
        self._q.run_due(self._shop.worker(*QUEUES))
        if self._shop.round % 3 == 2:
            self._q.run_due(self._shop.worker(*QUEUES, "retried-failed"))
        families: dict[int | None, list[Job]] = defaultdict(list)
        for job in self._q.iter_jobs():
            families[job.payload.get("order")].append(job)  # The clean-ups form one more family.
        return list(families.values())

    # -- by id -------------------------------------------------------------------------------------

    def _repair(self, family: list[Job]) -> None:
        """Give at most one command to a family, so that the operator always sees the state that the command meets."""
        commands = list(self._commands_for(family)) if family[0].type == "order" else []
        weights = [weight for weight, *_ in commands]
        if commands and self._chance.random() * 6 < sum(weights):
            [(_, name, call, arguments, options)] = self._chance.choices(commands, weights)
            call(*arguments, **options)
            self._commands[name] += 1

    def _commands_for(self, family: list[Job]) -> Iterator[tuple[float, str, Any, tuple[Any, ...], dict[str, Any]]]:
        """The commands that suit a family, each as its weight, its name, a function, and the function's arguments."""
        q, chance, order = self._q, self._chance, family[0]
        for job in family:
            if not job.is_finished:
                yield 0.3, "cancel", q.cancel, (job.id,), {}
            if _has_ended(job) and job.status != "CONCLUDED" and not job.given_up_by:
                yield 0.7, "redrive", q.redrive_many, ([job.id],), {"skip_handled": True}
            if job.waiting_for == "paid":
                yield 3, "pay", q.answer, (job.id, "paid", True), {}
        asked = [step.name for step in order.steps if step.name.startswith("ask")]
        for wait in [wait for wait in order.waits if "yes" in wait.names]:
            name, value = chance.choice(wait.names), {"question": len(asked) - 1, "number": next(self._numbers)}
            value |= {"typo": 1} if chance.random() < 0.15 else {}
            by_key = {"queue": order.dead_letter_source or order.queue, "unique_key": order.unique_key}
            yield 3, "answer", q.answer, (order.id, name, value), {}
            yield 3, "answer by key", q.answer_where, (name, value), by_key
            yield 3, "end a wait", q.update, (order.id,), {"delay_seconds": 0}
        for step in [step for step in order.steps if isinstance(step.value, dict) and "typo" in step.value]:
            value = {"question": step.value["question"], "number": next(self._numbers)}
            yield 5, "replace an answer", q.answer, (order.id, step.name, value), {"replace": True}
        if _has_ended(order) and isinstance(order.payload["price"], str):
            yield 2, "correct", q.redrive, (order.id,), {"payload": order.payload | {"price": 100}}
        # To repeat the parts of a refunded order would be a decision to ship it after all.
        steps = [step.name for step in order.steps if not step.name.startswith(("parts", "refund"))]
        steps += ["parts"] if order.payload["order"] not in self._shop.refunded else []
        if steps:
            rewind = {"from_step": chance.choice(steps), "drop_answers": chance.random() < 0.2}
            yield (
                0.3 + 2 * (len(asked) > 1) + 4 * (order.waiting_for == "warranty"),
                "rewind",
                q.redrive,
                (order.id,),
                rewind,
            )

    # -- by filter ---------------------------------------------------------------------------------

    def _repair_by_filter(self) -> None:
        q, chance = self._q, self._chance
        queue, half = chance.choice(QUEUES), {"half": str(chance.randrange(2))}
        kind = chance.choice(("ship", "invoice", "pack"))
        redrives = ({"queue": queue}, {"type": kind}, {"type": kind, "status": "CANCELLED"})
        self._apply("redrive by filter", q.redrive_where, skip_handled=True, **chance.choice(redrives))
        match chance.randrange(6):
            case 0:
                self._apply("cancel by filter", q.cancel_where, queue=queue, tags=half)
            case 1:
                self._apply("move back", q.update_where, {"queue": "parked-failed"}, queue="parked", skip_handled=True)
            case 2:
                self._apply(
                    "rewind by filter", q.redrive_where, type="order", tags=half, from_step="ask 0", skip_handled=True
                )

    def _apply(self, name: str, call: Any, *arguments: Any, **options: Any) -> None:
        """Make a change by filter, and compare the result with that of its dry run."""
        foreseen, done = call(*arguments, dry_run=True, **options), call(*arguments, **options)
        self._commands[name] += done.matched
        self._commands.update(done.refused)
        if (foreseen.matched, foreseen.refused, foreseen.kept_answers) != (
            done.matched,
            done.refused,
            done.kept_answers,
        ):
            self._shop.faults.append(f"{name} with {options}: the dry run gave {foreseen}, and the change {done}")


def _has_ended(job: Job) -> bool:
    return job.is_finished or job.dead_letter_source is not None
