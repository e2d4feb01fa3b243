"""An example of each operation."""

from __future__ import annotations

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Backoff, DependsOn, Unique
from cqueue.server.core.types.operations import (
    DropLimit,
    DropQueue,
    NotePush,
    ResumeLimit,
    SetBounds,
    SetLimit,
    SetQueue,
)
from cqueue.server.core.types.settings import LimitSettings

PLAN = ops.ScheduleSettings(ops.Rule(every_ms=60_000), ops.NewJob("A", b"1", "s", ops.Options(tags={"to": "ada"})))
OPERATIONS = [
    SetBounds(1_000, 1_000_000),
    SetQueue(
        "a",
        priorities={"A": 5},
        fairness_weights={"x": 2},
        push_url="https://a.example",
        backoff=Backoff("fixed", 5, 5, 0),
    ),
    SetQueue("a", priorities={"B": 7}, fairness_weights={"y": 3}),
    NotePush("a", "failing", error="500"),
    ops.Enqueue([ops.NewJob("A", b"[1]", "a", ops.Options(tags={"to": "ada"}, unique=Unique("u")))] * 2),
    ops.Enqueue([ops.NewJob("A", b"2", "a")] * 8),
    ops.Enqueue([ops.NewJob("B", b"3", "a", ops.Options(depends_on=DependsOn((2,))))]),
    ops.Dequeue(1, queues=("a",), tags={"to": "ada"}),
    ops.Spawn([ops.Spawning(1, 1, [ops.NewJob("C", b"4", "c", ops.Options(tags={"to": "bob"}))], "parts")]),
    ops.Dequeue(6, queues=("a",), types=("A",)),
    ops.Progress([ops.Report(2, percent=50, note="half")]),
    ops.Extend([ops.Extension(2)]),
    ops.Conclude([ops.Conclusion(1), ops.Conclusion(2, result=b"{}"), ops.Conclusion(99)]),
    ops.Fail([ops.FailedAttempt(3, retryable=False), ops.FailedAttempt(4)]),
    ops.AnswerStep([4, 5], "approval", b"true"),
    ops.SendMessage("default", "ann", "say", b"1", "m1"),
    ops.Release([ops.Held(5)]),
    ops.Redrive([3]),
    ops.Cancel([6, 7]),
    ops.Purge([6]),
    ops.Scoped(("a",), ops.Cancel([8])),
    ops.Idempotent("k", b"f" * 32, ops.Enqueue([ops.NewJob("A", b"4", "b", ops.Options(tags={"to": "eve"}))])),
    ops.Idempotent("k", b"f" * 32, ops.Enqueue([ops.NewJob("A", b"4", "b", ops.Options(tags={"to": "eve"}))])),
    ops.SetSchedule("s", PLAN),
    ops.Plan([ops.Planned("s", 21, 0, (60_000, 120_000))]),
    ops.ChangeSchedule("s", "run"),
    ops.EndLease([ops.EarlyEnd(6, in_ms=5), ops.EarlyEnd(7)]),
    ops.Update([9, 10, 12], ops.Changes(payload=b"5", tags={"to": "bob"}, backoff=Backoff("fixed", 5, 5, 0))),
    DropQueue("b"),
    ops.Update([8], ops.Changes(priority=3)),
    ops.EndLease([ops.EarlyEnd(4)]),
    SetLimit("api", LimitSettings(1, 2_000)),
    ResumeLimit("api"),
    DropLimit("api"),
    ops.Outage(1, 1),
    ops.SetQuota("a*", 1_000_000),
    ops.ResumeAll(),
    ops.NoteArchiver(is_expected=False),
    ops.DropQuota("a*"),
    ops.Erase([1, 9]),
]
