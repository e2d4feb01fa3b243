"""The invariants: a consistent state violates none, and each violation is reported."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from cqueue.server.core.handlers.idempotency import ClientSession, Remembered
from cqueue.server.core.handlers.receipts import Added
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.relations import Taken
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures.id_sets import few_of
from cqueue.server.core.structures.ready_queue import PriorityLists
from cqueue.server.core.structures.searches import Search, Tag
from cqueue.server.core.types.jobs import Change, DependsOn, Job, Parents, Unique
from tests.server.core.driver import LEASE_MS, START_MS, Driver
from tools.simulation import invariants

HELD_UNTIL_MS = START_MS + 10 + LEASE_MS
DELAYED_UNTIL_MS = START_MS + 500_000
EXPIRES_MS = START_MS + 900_000
WINDOW_ENDS_MS = START_MS + 800_000


def given_a_sound_queue() -> StateMachine:
    """Jobs in every status.

    1 is concluded, 2 dead, 3 and 4 in progress (4 has a cancel request), 5 and 6 queued, 7 scheduled, 8 cancelled.
    5 has a tag, an expiry time and the unique key k; 6 has the key l with a window. There are one session and two
    Idempotency-Keys.
    """
    queue = Driver()
    queue.enqueue(*["mail"] * 4)
    queue.enqueue("mail", tags={"to": "ann"}, expires_in_ms=900_000, unique=Unique("k"))
    queue.enqueue("mail", unique=Unique("l", "window", 800_000))
    queue.enqueue("mail", delay_ms=500_000)
    queue.enqueue("mail", queue="a", payload=b"")
    queue.now_ms += 10
    queue.dequeue(4)
    queue.conclude(1)
    queue.now_ms += 10
    queue.fail(2, retryable=False)
    queue.cancel(4)
    queue.cancel(8)
    queue.machine.keys._remember(Remembered("first", b"", 1, 2, Added(1, 1)), None)
    queue.machine.keys._remember(Remembered("early", b"", 2, 2, Added(1, 1)), None)
    assert queue.statuses(*range(1, 9)) == [
        "CONCLUDED",
        "DEAD",
        *["IN_PROGRESS"] * 2,
        *["QUEUED"] * 2,
        "SCHEDULED",
        "CANCELLED",
    ]
    return queue.machine


def job(machine: StateMachine, job_id: int) -> Job:
    """The job with this id."""
    return machine.state.jobs[job_id]


def default(machine: StateMachine) -> Queue:
    """The default queue, which has most of the jobs."""
    return machine.state.queues["default"]


def spoil(job_id: int, **fields: Any) -> Callable[[StateMachine], None]:
    """Change fields of a job without its indexes."""

    def breach(machine: StateMachine) -> None:
        for name, value in fields.items():
            setattr(job(machine, job_id), name, value)

    return breach


def swap_finished(machine: StateMachine) -> None:
    """Order the finished jobs wrongly: the later one first."""
    default(machine).finished[0].discard(1)
    default(machine).finished[2].add([1])


def lose_a_job(machine: StateMachine) -> None:
    """Remove job 3 from the stored jobs, but not from the indexes."""
    machine.state.jobs.take([3])


def mix_up_the_order(machine: StateMachine) -> None:
    """Put job 5 behind job 6."""
    default(machine).ready.types["mail"]._by_priority[500]._parts = [[6, 5]]


def take_the_best(machine: StateMachine) -> None:
    """Take job 5 from the ready jobs without handing it out."""
    default(machine).ready.take(1, None)


def misfile(machine: StateMachine) -> None:
    """Replace job 3 by a copy with another id."""
    machine.state.jobs._blocks[0] = list(machine.state.jobs._blocks[0])
    machine.state.jobs._blocks[0][3] = replace(job(machine, 3), id=33)


def take_key(key: str, job_id: int, queue: str = "default") -> Callable[[StateMachine], None]:
    """Take a unique key for a job that does not have it."""
    return lambda machine: machine.state.uniques.take(queue, key, job_id, 0)


def add_a_line_of_none(machine: StateMachine) -> None:
    """Add an empty line of ready jobs with a wrong size."""
    default(machine).ready.types["scan"] = lists = PriorityLists("scan")
    lists._size = 1


def keep_a_queue_for_nothing(machine: StateMachine) -> None:
    """Store a queue that has neither jobs nor settings."""
    machine.state.queues["b"] = machine.state.new_queue("b")


def add_changes(*changes: Change) -> Callable[[StateMachine], None]:
    """Add changes to the history of job 4."""

    def add(machine: StateMachine) -> None:
        job(machine, 4).with_details().changes += changes

    return add


def let_a_window_go(machine: StateMachine) -> None:
    """Remove the timer of a unique key that is still taken."""
    machine.state.uniques.windows.take_due(WINDOW_ENDS_MS, 1)


def add_a_window(machine: StateMachine) -> None:
    """Add a timer for a unique key that is not taken."""
    machine.state.uniques.windows.add(WINDOW_ENDS_MS, ["x"])


def forget_a_found_job(machine: StateMachine) -> None:
    """Remember of a search that it found nothing."""
    search = Search((Tag("to", "ann"),), ("mail",))
    default(machine).ready.searches.complete(search.key).clear()


def loosen_a_unique_key(machine: StateMachine) -> None:
    """Give job 5 another unique key than the one that it has taken."""
    details = job(machine, 5).with_details()
    details.unique = Unique("other")


BREACHES: list[Callable[[StateMachine], object]] = [
    lambda m: setattr(m.state, "next_id", 8),
    misfile,
    lose_a_job,
    lambda m: default(m).counts.update({"QUEUED": 3}),
    lambda m: m.state.queues["a"].counts.pop("QUEUED"),
    forget_a_found_job,
    lambda m: setattr(m.state, "live", 6),
    lambda m: setattr(m.state.usage, "size", 1),
    lambda m: setattr(m.state.jobs, "_size", 9),
    lambda m: setattr(job(m, 6).with_details(), "note", "late"),
    take_the_best,
    lambda m: default(m).ready.discard_tags(job(m, 5)),
    lambda m: default(m).ready.append("mail", 500, [9]),
    lambda m: default(m).ready.put_back(job(m, 3)),
    lambda m: default(m).ready.append("scan", 500, [6]),
    lambda m: default(m).ready.put_back(job(m, 6)),
    lambda m: m.state.due.discard(HELD_UNTIL_MS, 3),
    lambda m: m.state.due.add(HELD_UNTIL_MS, [5]),
    lambda m: m.state.due.discard(DELAYED_UNTIL_MS, 7),
    lambda m: m.state.expiries.discard(EXPIRES_MS, 5),
    lambda m: m.state.expiries.add(EXPIRES_MS, [3]),
    lambda m: default(m).finished[0].discard(1),
    lambda m: default(m).finished[0].add([8]),
    lambda m: default(m).finished[0].add([9]),
    swap_finished,
    mix_up_the_order,
    lambda m: setattr(default(m).ready, "_size", 3),
    lambda m: setattr(default(m).ready.types["mail"], "_size", 3),
    lambda m: setattr(m.state.usage, "bytes", 1),
    add_a_line_of_none,
    spoil(3, lease_token=4),
    lambda m: setattr(m.state, "next_token", 4),
    spoil(5, lease_token=-1),
    spoil(3, lease_token=0),
    spoil(3, attempt=6, max_attempts=5),
    spoil(5, attempt=5, max_attempts=5),
    spoil(7, attempt=5, max_attempts=5),
    spoil(5, attempt=-1),
    spoil(7, created_ms=START_MS + 21),
    spoil(3, started_ms=START_MS + 21),
    spoil(5, created_index=99),
    spoil(3, finished_index=9),
    spoil(8, finished_index=0),
    spoil(5, result=b""),
    spoil(5, due_ms=5),
    lambda m: setattr(job(m, 5).with_details(), "cancel_requested_ms", 5),
    add_changes(Change("release", "QUEUED", START_MS, 99)),
    add_changes(Change("release", "QUEUED", START_MS + 20, 1)),
    lambda m: m.state.queues.update(b=m.state.queues.pop("a")),
    keep_a_queue_for_nothing,
    lambda m: setattr(default(m), "retention_due_ms", 0),
    lambda m: m.state.retention.discard(default(m).retention_due_ms, "default"),
    lambda m: m.state.retention.add(9_000_000, ["x"]),
    lambda m: m.state.pushed.update(a=default(m).settings),
    take_key("x", 99),
    take_key("x", 3),
    take_key("k", 5, "a"),
    loosen_a_unique_key,
    take_key("l", 6, "default"),
    let_a_window_go,
    add_a_window,
    lambda m: setattr(m.state.due, "_next_bucket", -1) or m.state.due._order.clear(),
    lambda m: m.sessions.dump()[0].applied.extend([50, 50]),
    lambda m: m.sessions.dump()[0].applied.append(1),
    lambda m: m.keys._remember(Remembered("late", b"", 1, 1, Added(1, 1)), None),
    lambda m: setattr(m.keys, "weight", 5),
    lambda m: m.keys._remember(Remembered("s.1", b"", 1, 1, Added(1, 1), 1), ClientSession("s", 2)),
]


def test_a_consistent_state_violates_no_invariant() -> None:
    """Neither does an empty one."""
    assert invariants.check(given_a_sound_queue()) == []
    assert invariants.check(StateMachine()) == []


@pytest.mark.parametrize("breach", BREACHES)
def test_each_violation_is_reported(breach: Callable[[StateMachine], object], wording) -> None:
    """With the violations that follow from it, and no others."""
    machine = given_a_sound_queue()
    breach(machine)
    assert invariants.check(machine) == wording


def test_a_unique_key_that_is_taken_beyond_its_scope_is_reported(wording) -> None:
    """The scope is `queued`, but the job is in progress."""
    queue = Driver()
    queue.enqueue("mail", unique=Unique("k", "queued"))
    queue.dequeue()
    queue.machine.state.uniques.take("default", "k", 1, 0)
    assert queue.machine.state.uniques.entries() == [Taken("default", "k", 1, 0)]
    assert invariants.check(queue.machine) == wording


@pytest.mark.parametrize(
    "bounds",
    [
        {"QUEUES_MAX": 1},
        {"CHANGES_KEPT_MAX": 1},
        {"KEYS_BYTES_MAX": 1},
        {"SESSIONS_MAX": 0},
    ],
)
def test_an_exceeded_limit_is_reported(limit: Callable[..., None], bounds: dict[str, int], wording) -> None:
    """On queues, changes of a job, Idempotency-Keys and sessions."""
    machine = given_a_sound_queue()
    limit(**bounds)
    assert invariants.check(machine)[0] == wording


def test_every_invariant_has_a_docstring() -> None:
    """It describes what is checked."""
    assert all(invariant.__doc__ for invariant in invariants.INVARIANTS)


def given_a_sound_graph() -> StateMachine:
    """2 waits for 1; 3 is concluded, and 4, which depends on it, is ready."""
    queue = Driver()
    queue.enqueue("mail")
    queue.enqueue("mail", depends_on=DependsOn((1,)))
    queue.enqueue("mail", queue="a")
    queue.dequeue(queues=("a",))
    queue.conclude(3)
    queue.enqueue("mail", depends_on=DependsOn((3,)))
    assert queue.statuses(1, 2, 3, 4) == ["QUEUED", "BLOCKED", "CONCLUDED", "QUEUED"]
    return queue.machine


def change_parents(job_id: int, ids: tuple[int, ...], waits_for: tuple[int, ...]) -> Callable[[StateMachine], None]:
    """Change the parents of a job without the index of children."""

    def change(machine: StateMachine) -> None:
        job(machine, job_id).with_details().parents = Parents(ids, "cancel", waits_for)

    return change


@pytest.mark.parametrize(
    "breach",
    [
        change_parents(2, (1,), ()),
        change_parents(4, (3,), (1,)),
        change_parents(2, (1,), (3,)),
        change_parents(4, (1,), ()),
        lambda m: m.state.dependencies.count(1, -1, 0),
    ],
)
def test_each_violation_in_a_graph_is_reported(breach: Callable[[StateMachine], object], wording) -> None:
    """In a state with jobs that depend on others."""
    machine = given_a_sound_graph()
    assert invariants.check(machine) == []
    breach(machine)
    assert invariants.check(machine) == wording


def given_a_sound_line() -> StateMachine:
    """1 to 3 have the same order key: 1 is ready, 2 and 3 wait for their turn. 4, with another key, waits for 1."""
    queue = Driver()
    queue.enqueue("mail", "mail", "mail", order_key="o")
    queue.enqueue("mail", order_key="p", depends_on=DependsOn((1,)))
    assert queue.statuses(1, 2, 3, 4) == ["QUEUED", "BLOCKED", "BLOCKED", "BLOCKED"]
    return queue.machine


def reverse_the_line(machine: StateMachine) -> None:
    """Put job 3 before job 2."""
    machine.state.order_keys._waitlists["default\0o"].others = few_of((3, 2))


def leave_without_a_next(machine: StateMachine) -> None:
    """Let job 1 leave its line, without another first job."""
    machine.state.order_keys.leave(job(machine, 1))


@pytest.mark.parametrize(
    "breach",
    [
        reverse_the_line,
        lambda m: m.state.order_keys.overtake(job(m, 3)),
        leave_without_a_next,
        lambda m: m.state.order_keys.leave(job(m, 3)),
    ],
)
def test_each_violation_of_an_order_is_reported(breach: Callable[[StateMachine], object], wording) -> None:
    """In a state with jobs that have order keys."""
    machine = given_a_sound_line()
    assert invariants.check(machine) == []
    breach(machine)
    assert invariants.check(machine) == wording
