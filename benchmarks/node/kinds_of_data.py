"""Every kind of data that a job, a key or a queue can hold, and how to fill a state machine with it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from benchmarks.harness.load import WrongAnswer
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import Attribute, Backoff, DependsOn, GroupKeys, Job, Options, Unique
from cqueue.server.core.types.results import Refusal, Settled

DAY_MS: Final = 86_400_000
_START_MS: Final = 1_700_000_000_000


def text(chars: int, letter: str = "x") -> str:
    """A text of this length."""
    return letter * chars


def json_text(size: int) -> bytes:
    """A JSON string of this size."""
    return b'"' + b"x" * (size - 2) + b'"'


PAYLOAD: Final = json_text(100)


class Filler:
    """Applies operations to a state machine as a replica does, each in a log entry of its own."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self._index = 0
        self.perform(ops.SetQueue("default", retention_jobs=10_000_000))

    def perform(self, *operations: ops.Operation) -> Any:
        """Apply the operations, none of which may be refused, and return the result of the last one."""
        self._index += 1
        entry = log_entry.encode(1, self._index, self._index, list(map(msgspec.msgpack.encode, operations)))
        stamped = log_entry.stamp(entry, _START_MS + self._index, LEVEL)
        results = self.machine.apply(self._index, stamped).results or []
        for result in results:
            outcomes = result.outcomes if isinstance(result, Settled) else [result]
            refusals = [outcome for outcome in outcomes if isinstance(outcome, Refusal)]
            if refusals:
                raise WrongAnswer(refusals[0].detail)
        return results[-1]

    def lease(self, count: int, options: Options | None = None) -> list[Job]:
        """Add jobs, and return them leased."""
        self.perform(ops.Enqueue([ops.NewJob("order", PAYLOAD, options=options)] * count))
        return self.dequeue(count)

    def dequeue(self, count: int, kind: str = "order") -> list[Job]:
        """Lease ready jobs."""
        dequeue = ops.Dequeue(count, DAY_MS, "worker-1", types=(kind,), knows_step_errors=True)
        jobs: list[Job] = self.perform(dequeue).jobs
        if len(jobs) != count:
            raise WrongAnswer(f"a dequeue of {count} jobs got {len(jobs)}")
        return jobs

    def put_to_sleep(self, jobs: list[Job]) -> None:
        """Let leased jobs wait for an answer."""
        wait = ops.NewWait(("approval",), DAY_MS)
        self.perform(ops.Release([ops.Held(job.id, job.lease_token, waits=(wait,)) for job in jobs]))


Fill = Callable[[Filler, range], None]
"""Adds one item of a kind for each number."""


def waiting(options_of: Callable[[int], Options | None] = lambda _: None, payload: bytes = PAYLOAD) -> Fill:
    """Waiting jobs. `options_of` gives the options of the n-th job."""

    def fill(filler: Filler, numbers: range) -> None:
        filler.perform(ops.Enqueue([ops.NewJob("mail", payload, options=options_of(n)) for n in numbers]))

    return fill


def in_queue_with(fill: Fill, **settings: Any) -> Fill:
    """The same in a queue with these settings."""

    def fill_queue(filler: Filler, numbers: range) -> None:
        if numbers.start == 0:
            filler.perform(ops.SetQueue("default", **settings))
        fill(filler, numbers)

    return fill_queue


def reporting(**report: Any) -> Fill:
    """Jobs that have sent this report, and then wait for an answer."""

    def fill(filler: Filler, numbers: range) -> None:
        jobs = filler.lease(len(numbers))
        for job in jobs:
            filler.perform(ops.Progress([ops.Report(job.id, job.lease_token, **report)], omits_job=True))
        filler.put_to_sleep(jobs)

    return fill


def steps(count: int, size: int, name: str = "step") -> Fill:
    """Sleeping jobs with so many steps of this size."""
    stored = tuple((f"{name} {n}", json_text(size)) for n in range(count))
    return reporting(steps=stored, step_errors=(), step_times=tuple((name, 500) for name, _ in stored))


def failed(error: str, attempts: int = 1, *, is_dead: bool = True) -> Fill:
    """Jobs that have failed so often. Unless they are dead, they wait for a retry."""

    def fill(filler: Filler, numbers: range) -> None:
        jobs = filler.lease(len(numbers), Options(max_attempts=100))
        for attempt in range(1, attempts):
            failures = [ops.FailedAttempt(job.id, None, f"{error} {attempt}", retry_in_ms=0) for job in jobs]
            filler.perform(ops.Fail(failures))
            filler.dequeue(len(jobs))
        filler.perform(ops.Fail([ops.FailedAttempt(job.id, None, error, not is_dead, DAY_MS) for job in jobs]))

    return fill


def concluded(result: bytes | None, options_of: Callable[[int], Options | None] = lambda _: None) -> Fill:
    """Jobs that have succeeded."""

    def fill(filler: Filler, numbers: range) -> None:
        running(options_of)(filler, numbers)
        first_id = filler.machine.state.next_id - len(numbers)
        filler.perform(ops.Conclude([ops.Conclusion(first_id + at, None, result, 500) for at in range(len(numbers))]))

    return fill


def running(options_of: Callable[[int], Options | None] = lambda _: None) -> Fill:
    """Leased jobs."""

    def fill(filler: Filler, numbers: range) -> None:
        waiting(options_of)(filler, numbers)
        filler.dequeue(len(numbers), "mail")

    return fill


def children(count: int, at_once: int = 0) -> Fill:
    """Parents that wait for so many children."""

    def fill(filler: Filler, numbers: range) -> None:
        for job in filler.lease(len(numbers)):
            held = ops.Held(job.id, job.lease_token, DAY_MS, "parts")
            news = [ops.NewJob("part", PAYLOAD)] * count
            filler.perform(
                ops.Spawn([ops.Spawning(job.id, job.lease_token, news, "parts", 0, None, held, (), 0, at_once)])
            )

    return fill


def own_types(filler: Filler, numbers: range) -> None:
    """Jobs that each have another type."""
    filler.perform(ops.Enqueue([ops.NewJob(f"type-{n:08}", PAYLOAD) for n in numbers]))


def dependents(filler: Filler, numbers: range) -> None:
    """Jobs that each depend on a job of their own."""
    first = ops.NewJob("scan", PAYLOAD)
    news = []
    for at in range(len(numbers)):
        news += [first, ops.NewJob("mail", PAYLOAD, options=Options(depends_on=DependsOn((-2 * at,))))]
    filler.perform(ops.Enqueue(news))


def cancelled(filler: Filler, numbers: range) -> None:
    """Jobs that were cancelled while they waited."""
    ids = filler.perform(ops.Enqueue([ops.NewJob("mail", PAYLOAD)] * len(numbers))).ids
    filler.perform(ops.Cancel(ids))


def returned(filler: Filler, numbers: range) -> None:
    """Ready jobs that their failures have sent to the back of the queue."""
    kind = f"order-{numbers.start}"
    filler.perform(ops.Enqueue([ops.NewJob(kind, PAYLOAD, options=Options(max_attempts=100))] * len(numbers)))
    for _ in range(3):
        jobs = filler.dequeue(len(numbers), kind)
        filler.perform(ops.Fail([ops.FailedAttempt(job.id, None, "busy", retry_in_ms=1) for job in jobs]))


def messages(filler: Filler, numbers: range) -> None:
    """Waiting jobs with ten unread messages."""
    ids = filler.perform(ops.Enqueue([ops.NewJob("chat", PAYLOAD)] * len(numbers))).ids
    for n in range(10):
        filler.perform(ops.AnswerStep(ids, "message", PAYLOAD, message_id=f"message-{n:08}"))


def labels(filler: Filler, numbers: range) -> None:
    """Queues with fifty labels."""
    for n in numbers:
        filler.perform(ops.SetQueue(f"queue-{n}", labels={f"label-{k}": text(200) for k in range(50)}))


def queues(filler: Filler, numbers: range) -> None:
    """Queues with a job that has a large payload, so that few queues fill the memory."""
    options = Options(group_keys=GroupKeys("customer"))
    filler.perform(ops.Enqueue([ops.NewJob("mail", json_text(10_000), f"queue-{n}", options) for n in numbers]))


def idempotent(filler: Filler, numbers: range) -> None:
    """Waiting jobs that were each added with an `Idempotency-Key`."""
    enqueue = ops.Enqueue([ops.NewJob("mail", PAYLOAD)])
    filler.perform(*[ops.Idempotent(f"{n:036}", bytes(32), enqueue, "shop") for n in numbers])


def _fairness(n: int) -> Options:
    return Options(group_keys=GroupKeys(f"customer-{n:08}"))


def _limit(n: int) -> Options:
    return Options(group_keys=GroupKeys(limit=f"host-{n:08}"))


def _both(n: int) -> Options:
    return Options(group_keys=GroupKeys(f"customer-{n:08}", f"host-{n:08}"))


def _unique(n: int) -> Options:
    return Options(unique=Unique(f"order-{n:08}"))


def _window(n: int) -> Options:
    return Options(unique=Unique(f"order-{n:08}", "window", DAY_MS))


def _everything(n: int) -> Options:
    return Options(
        unique=Unique(f"order-{n:08}"),
        group_keys=GroupKeys(f"customer-{n:08}", f"host-{n:08}"),
        order_key=f"account-{n:08}",
        tags={"order": f"{n:08}"},
        expires_in_ms=DAY_MS + n,
    )


_WIDE: Final = "語"
_LINES: Final = ops.Written("", b'"token"\n' * 250)

KINDS: Final[dict[str, Fill]] = {
    "nothing else": waiting(),
    "a payload of 4 bytes": waiting(payload=b"null"),
    "a payload of 1 kB": waiting(payload=json_text(1_000)),
    "a payload of 2 kB": waiting(payload=json_text(2_000)),
    "a payload of 10 kB": waiting(payload=json_text(10_000)),
    "a payload of 100 kB": waiting(payload=json_text(100_000)),
    "a cost of its own": waiting(lambda n: Options(cost=1_000 + n)),
    "a priority of its own": waiting(lambda n: Options(priority=1_000 + n)),
    "a type of its own": own_types,
    "its own retries": waiting(lambda _: Options(max_attempts=25, lease_ms=DAY_MS, backoff=Backoff("fixed", 999, 999))),
    "a delay": waiting(lambda n: Options(delay_ms=DAY_MS + n)),
    "an expiry": waiting(lambda n: Options(expires_in_ms=DAY_MS + n)),
    "its queue's expiry": in_queue_with(waiting(), expires_in_ms=DAY_MS),
    "a clean-up": waiting(lambda _: Options(on_failure="refund")),
    "a job that it depends on": dependents,
    "a unique key": waiting(_unique),
    "a long unique key": waiting(lambda n: Options(unique=Unique(f"{n:0250}"))),
    "a unique key in Japanese": waiting(lambda n: Options(unique=Unique(f"{text(100, _WIDE)}{n}"))),
    "a unique key with a window": waiting(_window),
    "a debounce": waiting(lambda n: Options(unique=Unique(f"order-{n:08}"), delay_ms=DAY_MS, debounce_ms=0)),
    "an order key of its own": waiting(lambda n: Options(order_key=f"account-{n:08}")),
    "an order key for two jobs": waiting(lambda n: Options(order_key=f"account-{n // 2:08}")),
    "a shared tag": waiting(lambda _: Options(tags={"shop": "north"})),
    "a tag of its own": waiting(lambda n: Options(tags={"order": f"{n:08}"})),
    "16 tags of its own": waiting(lambda n: Options(tags={f"t{k}": f"{n:08}.{k}" for k in range(16)})),
    "a tag in Japanese": waiting(lambda n: Options(tags={"name": f"{text(100, _WIDE)}{n}"})),
    "an attribute": waiting(lambda _: Options(attributes={"trace": Attribute("String", text(55))})),
    "an attribute in Japanese": waiting(
        lambda _: Options(attributes={"text": Attribute("String", text(2_000, _WIDE))})
    ),
    "a shared fairness key": waiting(lambda n: Options(group_keys=GroupKeys(f"customer-{n % 20}"))),
    "a fairness key of its own": waiting(_fairness),
    "both keys in Japanese": waiting(lambda n: Options(group_keys=GroupKeys(*2 * [f"{text(100, _WIDE)}{n}"]))),
    "a fairness key that shares time": in_queue_with(waiting(_fairness), fairness_by="time"),
    "a fairness key with ageing": in_queue_with(waiting(_fairness), ageing_ms=1_000),
    "a limit key of its own": waiting(_limit),
    "a limit key with a rate": in_queue_with(waiting(_limit), key_rate_milli=1, key_rate_burst=1),
    "both keys of its own": waiting(_both),
    "a shared limit of its own": waiting(lambda n: Options(group_keys=GroupKeys(shared=f"api-{n:08}"))),
    "all keys of its own": waiting(_everything),
    "a lease": running(),
    "a lease and a limit key": in_queue_with(running(_limit), key_rate_milli=1, key_rate_burst=1),
    "a success": concluded(None),
    "a success with a unique key": concluded(None, _window),
    "a success with a rate": in_queue_with(concluded(None, _limit), key_rate_milli=1, key_rate_burst=1),
    "a result of 2 kB": concluded(json_text(2_000)),
    "a cancel": cancelled,
    "a short error": failed("the mailbox is full"),
    "a retry": failed("the mailbox is full", is_dead=False),
    "three returns": returned,
    "an error of 2 kB": failed(text(2_000)),
    "five errors of 2 kB": failed(text(2_000), 5),
    "three shortened errors": failed(text(5_000), 3),
    "an error with an emoji": failed(text(2_000) + "💥"),
    "a note": reporting(percent=50, note=text(100, _WIDE)),
    "20 log lines": reporting(log=(text(100),) * 20),
    "20 log lines in Japanese": reporting(log=(text(100, _WIDE),) * 20),
    "output of 2 kB": reporting(output=(_LINES,), output_number=1),
    "a wait": steps(0, 0),
    "10 steps of 100 B": steps(10, 100),
    "10 steps of 2 kB": steps(10, 2_000),
    "10 errors of steps": reporting(step_errors=tuple(ops.StepError(f"step {n}", json_text(500)) for n in range(10))),
    "10 messages": messages,
    "a child": children(1),
    "20 children, two at once": children(20, 2),
    "an idempotency key": idempotent,
    "a queue of its own": queues,
    "labels of queues": labels,
}
"""{what a job has besides 100 bytes of payload: how to add such jobs}."""
