"""The work of one log entry does not grow with the backlog, for any operation and any setting of a queue.

While a node applies an entry, it serves nobody and sends no heartbeat. The work is the number of lines of Python that
run, so the speed of the machine does not matter.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, get_args

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Backoff, GroupKeys, Options, Unique
from cqueue.server.core.types.settings import LimitSettings, QueueSettings
from tests.server.core.driver import START_MS, Driver
from tests.simulation.work import counting_lines

SMALL: Final = 50
LARGE: Final = 250
"""Jobs of each kind in the backlog."""
STEP_JOBS: Final = 10
"""What one entry may process of a long task, instead of hundreds or thousands."""
DELAY_MS: Final = 1_000
HOUR_MS: Final = 3_600_000

HELD, DEAD, WAITING = 1, 2, 3
"""The ids of three jobs that every backlog has."""
NEW: Final = ops.NewJob("mail", b"1")
SCHEDULE: Final = ops.ScheduleSettings(ops.Rule(every_ms=HOUR_MS), NEW)

SETTINGS: Final[dict[str, Any]] = {
    **dict.fromkeys(("paused", "require_lease_token", "accept_late_conclude"), True),
    **dict.fromkeys(("lease_ms", "retention_ms", "ageing_ms", "push_timeout_ms", "delay_ms", "wait_ms"), 1_000),
    **dict.fromkeys(("max_attempts", "max_depth", "retention_jobs", "max_in_progress", "push_concurrency"), 2),
    **dict.fromkeys(("rate_milli", "rate_burst", "key_max_in_progress", "key_rate_milli", "key_rate_burst"), 2),
    "max_steps_bytes": 1_000,
    "fairness_by": "time",
    "key_change": ops.KeyChange("smtp", paused=True),
    **dict.fromkeys(("cost_milli", "cost_burst", "key_cost_milli", "key_cost_burst", "output_retention_ms"), 2_000),
    "backoff": Backoff("fixed", 5, 5, 0),
    "dead_letter_queue": "dead",
    "expires_in_ms": HOUR_MS,
    "fairness_weights": {"7": 5},
    "labels": {"team": "mail"},
    "priorities": {"mail": 7},
    "push_secret": "secret",
    "push_url": "http://localhost/jobs",
    "reach": ("default",),
}
OPERATIONS: Final[list[ops.Operation]] = [
    ops.AnswerStep([WAITING], "step", b"1"),
    ops.Cancel([WAITING]),
    ops.SendMessage("default", "key", "step", b"1", "m1"),
    ops.ChangeSchedule("hourly", "run"),
    ops.Conclude([ops.Conclusion(HELD)]),
    ops.Dequeue(3),
    ops.Dequeue(3, types=("mail",), tags={"for": "all"}),
    ops.ResumeLimit("smtp"),
    ops.DropLimit("smtp"),
    ops.DropQueue("default"),
    ops.EndLease([ops.EarlyEnd(HELD)]),
    ops.Enqueue([NEW]),
    ops.Erase([HELD, DEAD, WAITING]),
    ops.Extend([ops.Extension(HELD, None, HOUR_MS)]),
    ops.Fail([ops.FailedAttempt(HELD)]),
    ops.Idempotent("key", bytes(32), ops.Enqueue([NEW])),
    ops.NotePush("default", "taking"),
    ops.Plan([]),
    ops.Progress([ops.Report(HELD)]),
    ops.Purge([WAITING]),
    ops.Redrive([DEAD]),
    ops.Release([ops.Held(HELD)]),
    ops.Scoped(("default",), ops.Cancel([WAITING])),
    ops.Outage(START_MS + HOUR_MS, HOUR_MS),
    ops.ResumeAll(),
    ops.NoteArchiver(is_expected=True),
    ops.DropQuota("*"),
    ops.SetQuota("*", 1 << 30),
    ops.SetBounds(1, 1),
    ops.SetLimit("smtp", LimitSettings(max_in_progress=9)),
    ops.SetSchedule("hourly", SCHEDULE),
    ops.Spawn([ops.Spawning(HELD, 1, [NEW], "parts", held=ops.Held(HELD, 1, HOUR_MS, "parts"))]),
    ops.Update([WAITING], ops.Changes(priority=1)),
    ops.Update([WAITING], ops.Changes(queue="other")),
]
Backlogs = list[tuple[Driver, bytes]]


def given_backlog(size: int) -> Driver:
    """One queue with so many jobs of each kind: finished, delayed, and ready with each kind of key."""
    queue = Driver()
    queue.perform(ops.SetLimit("smtp", LimitSettings(max_in_progress=1)), ops.SetSchedule("hourly", SCHEDULE))
    queue.enqueue("first", "first", "later")
    queue.dequeue(2, lease_ms=HOUR_MS)
    queue.fail(DEAD, retryable=False)
    queue.enqueue(*["done"] * size)
    queue.perform(ops.Conclude([ops.Conclusion(job.id) for job in queue.dequeue(size, types=("done",))]))
    for key in map(str, range(size)):
        kinds = (
            None,
            Options(delay_ms=HOUR_MS),
            Options(delay_ms=DELAY_MS),
            Options(delay_ms=DELAY_MS, group_keys=GroupKeys(key, key)),
            Options(group_keys=GroupKeys(shared="smtp")),
            Options(tags={"customer": key}, unique=Unique(key)),
        )
        queue.perform(ops.Enqueue([ops.NewJob("mail", b"1", "default", options) for options in kinds]))
    queue.now_ms += DELAY_MS
    finish_due_work(queue)
    return queue


def finish_due_work(queue: Driver) -> None:
    """Apply entries until nothing is due."""
    while (due_ms := queue.machine.next_due_ms()) is not None and due_ms <= queue.now_ms:
        queue.pass_time(0)


@pytest.fixture(scope="module")
def backlogs() -> Iterator[Backlogs]:
    """A small and a large backlog, each with its snapshot."""
    with pytest.MonkeyPatch.context() as patch:
        for name in ("SWEEP_JOBS_MAX", "DUE_JOBS_MAX", "ROOM_JOBS_MAX"):
            patch.setattr(constants, name, STEP_JOBS)
        yield [(queue, queue.machine.snapshot()) for queue in map(given_backlog, (SMALL, LARGE))]


def lines_run(queue: Driver, operation: ops.Operation) -> int:
    """The work of the entry with this operation, and of the next entry, which may go on with it."""
    counts = []
    with counting_lines(counts):
        queue.perform(operation)
        queue.pass_time(0)
    return counts[0]


def growth(backlogs: Backlogs, *operations: ops.Operation) -> float:
    """The highest ratio of the work in the large backlog to that in the small one, for operations in turn."""
    work = []
    for queue, snapshot in backlogs:
        queue.machine = StateMachine.restore(snapshot)
        work.append([])
        for operation in operations:
            finish_due_work(queue)
            work[-1].append(lines_run(queue, operation))
    return max(large / small for small, large in zip(*work, strict=True))


def test_every_operation_and_setting_is_measured() -> None:
    """Add a new one to the tables above."""
    assert {type(operation) for operation in OPERATIONS} | {ops.SetQueue} == set(get_args(ops.Operation))
    assert {"queue", "must_exist", "set_to_default", *SETTINGS} == set(ops.SetQueue.__struct_fields__)


@pytest.mark.slow
@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda operation: type(operation).__name__)
def test_the_work_of_an_operation_does_not_grow(backlogs: Backlogs, operation: ops.Operation) -> None:
    """The large backlog has five times as many jobs."""
    assert growth(backlogs, operation) < 1.3


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTINGS)
def test_the_work_of_a_setting_does_not_grow(backlogs: Backlogs, name: str) -> None:
    """Neither when it is set, nor when it gets its default again."""
    default = getattr(QueueSettings(), name, None)
    changes = [ops.SetQueue("default", **{name: value}) for value in (SETTINGS[name], default)]
    assert growth(backlogs, *changes) < 1.3
