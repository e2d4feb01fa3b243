"""Every property of a job meets every change of a job: one job, several in one operation, and all that match a filter.

Both come from the table in `lifecycle.job_changes`. The naive model, which states the rules in its own way, decides
what is right, also for what happens to the jobs later.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pytest
from msgspec.structs import replace

from cqueue.server.core.lifecycle.job_changes import PROPERTIES, RULES, JobChange, Property
from cqueue.server.core.state.relations import UniqueKeys
from cqueue.server.core.types.feature_level import LEVEL, V0_3, V0_4
from cqueue.server.core.types.jobs import WAITING, Attribute, Backoff, DependsOn, GroupKeys, Job, Status, Unique
from cqueue.server.core.types.operations import (
    Changes,
    Conclude,
    Conclusion,
    Enqueue,
    Fail,
    FailedAttempt,
    Held,
    NewJob,
    Options,
    Redrive,
    Release,
    Scoped,
    Update,
)
from cqueue.server.core.types.queries import GetJob
from cqueue.server.core.types.rules import Rules
from tests.server.core.driver import word
from tests.simulation.compared import Compared
from tools.simulation.model import show

HOUR_MS: Final = 3_600_000
WORKED: Final[tuple[Property, ...]] = ("attempt", "receive_count", "progress", "log", "errors", "steps")
"""Properties that a job gets while a consumer works on it."""
CHANGING: Final[tuple[Property, ...]] = (*WORKED[:-1], "delay_seconds", "unique_key", "unique_seconds")
"""Properties that also change by themselves, or that no query shows."""
GIVEN: Final[dict[Property, Callable[[int], dict[str, Any]]]] = {
    "type": lambda _: {},
    "payload": lambda _: {},
    "priority": lambda _: {"priority": 7},
    "tags": lambda _: {"tags": {"to": "ann"}},
    "attributes": lambda _: {"attributes": {"shop": Attribute("String", "north")}},
    "fairness_key": lambda _: {"group_keys": GroupKeys("ann")},
    "limit_key": lambda _: {"group_keys": GroupKeys("", "smtp")},
    "shared_limit": lambda _: {"group_keys": GroupKeys(shared="api")},
    "order_key": lambda _: {"order_key": "o"},
    "backoff": lambda _: {"backoff": Backoff("fixed", 3_000, 3_000)},
    "lease_seconds": lambda _: {"lease_ms": 7_000},
    "max_attempts": lambda _: {"max_attempts": 2},
    "expires_in_seconds": lambda _: {"expires_in_ms": 90_000},
    "delay_seconds": lambda _: {"delay_ms": 1_000},
    "unique_key": lambda n: {"unique": Unique(f"k{n}", ("queued", "unfinished")[n % 2])},
    "unique_seconds": lambda n: {"unique": Unique(f"k{n}", "window", 100_000)},
    "on_failure": lambda _: {"on_failure": "undo"},
    "cost": lambda _: {"cost": 40},
    "depends_on": lambda _: {"depends_on": DependsOn((1,))},
    **dict.fromkeys(WORKED, lambda _: {}),
}
"""The options with which the n-th job gets the property."""
FIELDS: Final[dict[Property, str]] = {
    **dict.fromkeys(("fairness_key", "limit_key", "shared_limit"), "group_keys"),
    "order_key": "order",
    "lease_seconds": "lease_ms",
    "expires_in_seconds": "expires_ms",
    "depends_on": "parents",
}
"""Where a query shows a property, if the name differs."""
BACKOFF: Final = Backoff("linear", 1_000, 9_000)
QUEUES: Final = ("work", "other", "dead")
PARENT: Final = 1


class Jobs(Compared):
    """Three jobs with a property, and one that depends on the first. way: how an operation on them is sent."""

    def __init__(self, given: Property, change: JobChange, way: str, level: int = LEVEL) -> None:
        super().__init__()
        self.way, self.level = way, level
        self.set_queue("work", lease_ms=20_000, max_attempts=3, expires_in_ms=300_000, accept_late_conclude=True)
        self.set_queue("other", lease_ms=30_000, max_attempts=5, expires_in_ms=200_000)
        self.set_queue("dead", lease_ms=40_000, max_attempts=1)
        self.enqueue("parent", queue="parents")
        self.dequeue(queues=("parents",))
        has_parent = change in {"parent failed", "parent returned"}
        more = {"depends_on": DependsOn((PARENT,))} if has_parent else {}
        self.options = [{"unique": Unique(f"k{n}")} | GIVEN[given](n) | more for n in range(3)]
        self.ids = self.request()
        self.enqueue("child", queue="other", depends_on=DependsOn((self.ids[0],)))
        if not has_parent:
            self.conclude(PARENT)
        self.pass_time(1_000)
        if given in WORKED:
            for job_id in self.dequeue_ids(3, queues=("work",)):
                steps = {"charge": b"1"} if given == "steps" else {}
                self.progress(job_id, percent=50, note="half", log=("one", "two"), **steps)
                self.fail(job_id, error="broken", retry_in_ms=0)

    def request(self) -> list[int]:
        """Enqueue the three jobs; a repetition changes nothing while their unique keys are taken."""
        # A debounce changes their type, after which only a request that shares its key is a repetition.
        options = [Options(**each, shares_key=self.level == LEVEL and "unique" in each) for each in self.options]
        [result] = self.perform(Enqueue([NewJob("mail", b"1", "work", each) for each in options]))
        ids: list[int] = result.ids
        return ids

    def shown(self, name: Property) -> list[object]:
        """A property of each job. An update of the payload excuses the steps, but keeps their values."""
        if name == "steps":
            return [self.steps(job_id) for job_id in self.ids]
        return self._shown(name)

    def _shown(self, name: Property) -> list[object]:
        """What a query shows of a property of each job."""
        if name == "on_failure":
            return [self.job(job_id).cleanup.type for job_id in self.ids]
        return [show(self.machine.query(GetJob(job_id))).get(FIELDS.get(name, name)) for job_id in self.ids]

    def live_on(self) -> None:
        """Let consumers take and lose the jobs until all have ended, and compare each step with the model."""
        self.compare()
        self.request()
        for _ in range(4):
            taken = self.dequeue_ids(9, queues=QUEUES, lease_ms=0)
            self.pass_time(10_000)
            for job_id in taken[1:]:
                self.conclude(job_id)
            self.pass_time(30_000)
            self.compare()
        self.conclude(self.ids[0], self.job(self.ids[0]).lease_token)
        self.pass_time(HOUR_MS)
        self.compare()

    def groups(self, ids: list[int], queue: str = "work", *statuses: Status) -> list[list[int]]:
        """The ids of each operation. A list can have any order, and a filter gives that of the ids."""
        if self.way == "singly":
            return [[job_id] for job_id in ids]
        found = self.page(queue=queue, statuses=statuses).jobs if self.way == "filter" else []
        return [[job.id for job in found] or ids[::-1]]

    def lease(self) -> list[list[int]]:
        """Let a consumer have as many of the jobs as possible; the ids of each operation on them."""
        ids = self.dequeue_ids(9, queues=("work",), lease_ms=0)
        return self.groups(ids, "work", "IN_PROGRESS") if ids else []


def retry(jobs: Jobs) -> None:
    """They fail, with attempts left."""
    for ids in jobs.lease():
        jobs.perform(Fail([FailedAttempt(job_id, None, "broken", retry_in_ms=500) for job_id in ids]))


def release(jobs: Jobs) -> None:
    """Their consumer returns them."""
    for ids in jobs.lease():
        jobs.perform(Release([Held(job_id, None, 500) for job_id in ids]))


def lose_lease(jobs: Jobs) -> None:
    """Their consumer is gone."""
    jobs.lease()
    jobs.pass_time(20_000)


def die(jobs: Jobs) -> None:
    """They fail for good, one after the other if they have to."""
    for _ in jobs.ids:
        for ids in jobs.lease():
            jobs.perform(Fail([FailedAttempt(job_id, None, "broken", retryable=False) for job_id in ids]))


def redrive(jobs: Jobs) -> None:
    """They get all their attempts again."""
    die(jobs)
    for ids in jobs.groups(jobs.ids, "work", "DEAD"):
        jobs.perform(Redrive(ids))


def dead_letter(jobs: Jobs) -> None:
    """They move to the dead-letter queue, if their lease was lost only if that was the last."""
    jobs.set_queue("work", dead_letter_queue="dead")
    for _ in range(3 if jobs.way == "singly" else 0):
        lose_lease(jobs)
    die(jobs)


def move(jobs: Jobs, queue: str = "work", to: str = "other") -> None:
    """An operator moves them to another queue."""
    for ids in jobs.groups(jobs.ids, queue, *sorted(WAITING)):
        jobs.perform(Update(ids, Changes(queue=to)))


def move_back(jobs: Jobs) -> None:
    """They return from the dead-letter queue."""
    dead_letter(jobs)
    move(jobs, "dead", "work")


def update(jobs: Jobs) -> None:
    """A client changes options."""
    changes = Changes(
        3, payload=b"9", tags={"to": "bob"}, expires_in_ms=50_000, max_attempts=4, backoff=BACKOFF, lease_ms=8_000
    )
    for ids in jobs.groups(jobs.ids, "work", *sorted(WAITING)):
        jobs.perform(Update(ids, changes))


def debounce(jobs: Jobs) -> None:
    """Newer requests with the same unique keys replace them."""
    options = Options(2, 2_000, 0, 70_000, 9_000, 7, BACKOFF, None, {"to": "bob"}, GroupKeys("bob"), debounce_ms=0)
    options = replace(options, on_failure="other", cost=5) if jobs.level == LEVEL else options
    news = [NewJob("sms", b"9", "work", replace(options, unique=each["unique"])) for each in jobs.options]
    for group in [[new] for new in news] if jobs.way == "singly" else [news]:
        jobs.perform(Enqueue(group))


def lose_parent(jobs: Jobs) -> None:
    """A job that they depend on fails."""
    jobs.fail(PARENT, retryable=False)


def regain_parent(jobs: Jobs) -> None:
    """It is redriven."""
    lose_parent(jobs)
    jobs.redrive(PARENT)


CHANGES: Final[dict[JobChange, Callable[[Jobs], None]]] = {
    "retry": retry,
    "release": release,
    "lost lease": lose_lease,
    "redrive": redrive,
    "dead letter": dead_letter,
    "move": move,
    "move back": move_back,
    "update": update,
    "debounce": debounce,
    "parent failed": lose_parent,
    "parent returned": regain_parent,
}


@pytest.mark.slow
@pytest.mark.parametrize("way", ["singly", "batch", "filter"])
@pytest.mark.parametrize("change", RULES)
@pytest.mark.parametrize("given", PROPERTIES)
def test_each_change_treats_each_property_as_the_table_and_the_model_say(
    given: Property, change: JobChange, way: str
) -> None:
    """The model also decides about the rest of their lives."""
    jobs = Jobs(given, change, way)
    before = jobs.shown(given)
    CHANGES[change](jobs)
    if given not in CHANGING:
        rule = RULES[change]
        is_kept = given not in {*rule.restarts, *rule.stops, *rule.of_request}
        assert (jobs.shown(given) == before) == is_kept, f"{before} became {jobs.shown(given)}"
    jobs.live_on()


def test_an_upgrade_lets_no_job_wait_for_a_dead_letter() -> None:
    """Version 0.3 ran it after the conclusion there; now it is cancelled like the others."""
    queue = Compared()
    queue.level = V0_3
    queue.set_queue("work", dead_letter_queue="dead")
    [parent] = queue.enqueue("parent", queue="work")
    [child] = queue.enqueue("child", depends_on=DependsOn((parent,)))
    queue.dequeue(queues=("work",))
    queue.fail(parent, retryable=False)
    assert queue.status(child) == "BLOCKED"
    queue.level = LEVEL
    queue.dequeue(queues=("dead",))
    queue.conclude(parent)
    assert queue.status(child) == "CANCELLED"
    queue.compare()


OLD_RULES: Final = {
    "jobs that depend on a dead letter wait": (
        "dead_letter_fails_dependents",
        "type",
        "dead letter",
        "CANCELLED",
    ),
    "a job with a delay can expire before it is due": (
        "copied_expiry_starts_when_due",
        "delay_seconds",
        "lost lease",
        "expires_ms",
    ),
    "redriven jobs run in the order of the request": ("older_job_overtakes_unbegun", "order_key", "redrive", "BLOCKED"),
    "the last attempt cannot be concluded late": (
        "late_conclude_undoes_failure",
        "type",
        "lost lease",
        "lease_lost",
    ),
}
"""{what was wrong: (the rule, a property and a change that show it, a word of the difference)}."""


@pytest.mark.parametrize("fault", OLD_RULES)
def test_the_model_finds_an_old_rule(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    """For entries of version 0.4, one rule goes back to version 0.3."""
    rule, given, change, difference = OLD_RULES[fault]
    monkeypatch.setattr(Rules, rule, False)
    with pytest.raises(AssertionError, match=difference):
        meet(given, change, V0_4)


def test_the_model_finds_unique_seconds_that_end_with_a_dead_letter(monkeypatch: pytest.MonkeyPatch) -> None:
    """The key no longer counts for its queue, and the next request would run at once."""
    monkeypatch.setattr(UniqueKeys, "follow", lambda keys, job, _queue, _now_ms, **_: keys.release(job, in_window=True))
    with pytest.raises(AssertionError, match=r"bytes|duplicates"):
        meet("unique_seconds", "dead letter")


@pytest.mark.parametrize(
    ("change", "given", "difference"),
    [
        ("move back", "lease_seconds", "lease_ms"),
        ("debounce", "expires_in_seconds", "expires_ms"),
        ("debounce", "attributes", "attributes"),
    ],
)
def test_the_model_finds_an_old_row_in_the_table(
    monkeypatch: pytest.MonkeyPatch, change: JobChange, given: Property, difference: str
) -> None:
    """A dead letter lost its own lease time when it moved back, and a debounced job kept most of the first request."""
    monkeypatch.setattr(Rules, "debounce_replaces_options" if change == "debounce" else "moves_keep_own_values", False)
    with pytest.raises(AssertionError, match=difference):
        meet(given, change, V0_4)


def test_the_model_finds_receives_that_count_anew_in_each_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients of SQS see them."""
    monkeypatch.setattr(Job, "receives", property(lambda job: job.attempt))
    with pytest.raises(AssertionError, match="receives"):
        meet("receive_count", "dead letter")


def meet(given: Property, change: JobChange, level: int = LEVEL) -> None:
    """Let a property meet a change, without a look at the table."""
    jobs = Jobs(given, change, "batch", level)
    CHANGES[change](jobs)
    jobs.live_on()


@pytest.mark.parametrize("accepts", [True, False])
def test_the_last_consumer_of_a_dead_letter_needs_no_access_to_its_queue(*, accepts: bool) -> None:
    """For a late conclusion, access to the queue of its lease is enough."""
    jobs = Compared()
    jobs.set_queue("work", dead_letter_queue="dead", accept_late_conclude=accepts)
    jobs.enqueue("mail", queue="work", max_attempts=1)
    [held] = jobs.dequeue(queues=("work",), lease_ms=1_000)
    jobs.pass_time(1_000)
    for token in (None, held.lease_token):
        [settled] = jobs.perform(Scoped(("work",), Conclude([Conclusion(1, token)])))
    assert word(settled.outcomes[0]) == ("CONCLUDED" if accepts else "lease_lost")
