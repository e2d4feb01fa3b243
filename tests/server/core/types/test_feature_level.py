"""Feature levels of operations, and fingerprints that are the same in all versions."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cqueue.server.core.types.feature_level import (
    ADDITIONS,
    LEVEL,
    LEVEL_FIRST,
    fingerprint,
    level_of,
    without_ignorable,
)
from cqueue.server.core.types.jobs import Backoff, DependsOn, GroupKeys, Unique
from cqueue.server.core.types.operations import (
    AnswerStep,
    Cancel,
    Changes,
    ChangeSchedule,
    ClientOperation,
    Conclude,
    Conclusion,
    Dequeue,
    DequeueKey,
    EndLease,
    Enqueue,
    Fail,
    FailedAttempt,
    Held,
    Idempotent,
    NewJob,
    NotePush,
    Operation,
    Options,
    Progress,
    Purge,
    Redrive,
    Release,
    Report,
    Rule,
    ScheduleSettings,
    Scoped,
    SetQueue,
    SetSchedule,
    Update,
)
from tests.server.core.swarm.requests import fields_after

# Feature levels: which operations each version can read.


UNIQUE = Unique("k")
VERSIONS = Path(__file__).parents[4] / "docs" / "contributing/formats.md"


def test_the_documentation_describes_every_level() -> None:
    """The page says what each level is for, from the first one on."""
    rows = re.findall(r"^\| (\d+) \|", VERSIONS.read_text(encoding="utf-8"), re.MULTILINE)
    assert [int(row) for row in rows] == list(range(LEVEL_FIRST, LEVEL + 1))


def test_added_fields_are_declared_in_their_order_at_the_end_of_their_struct() -> None:
    """Structs are arrays in the log, so a field anywhere else would change the meaning of old entries."""
    for added in ADDITIONS:
        later, names = fields_after(added.level - 1, added.kind), list(added.kind.__struct_fields__)
        assert names[len(names) - len(later) :] == later


def test_an_operation_without_later_fields_has_the_first_level() -> None:
    """Later fields count only if they differ from their defaults."""
    old = Enqueue([NewJob("a", b"1"), NewJob("a", b"1", options=Options(priority=1, tags={"a": "b"}))])
    assert {level_of(each) for each in (old, Idempotent("k", b"", old), Dequeue(1), SetQueue("q", paused=True))} == {1}
    assert level_of(Scoped(("a*",), Cancel([1]))) == LEVEL_FIRST


@pytest.mark.parametrize(
    "operation",
    [
        Dequeue(1, weights=(2,)),
        Enqueue([NewJob("a", b"1", options=Options(group_keys=GroupKeys("ann")))]),
        SetQueue("a", ageing_ms=1),
        ChangeSchedule("nightly", "run"),
        SetSchedule("nightly", ScheduleSettings(Rule("@daily"), NewJob("a", b"1"))),
        SetSchedule(
            "nightly", ScheduleSettings(Rule("@daily"), NewJob("a", b"1", options=Options(group_keys=GroupKeys("ann"))))
        ),
        NotePush("a", "taking"),
    ],
)
def test_operations_and_fields_of_the_second_level_require_it(operation: Operation) -> None:
    """And not the third: they are logged as soon as all members can read level 2."""
    assert level_of(operation) == 2


@pytest.mark.parametrize(
    "operation",
    [
        Update([1], Changes(priority=1)),
        EndLease([]),
        Progress([Report(1, percent=1), Report(2, log=("a",))]),
        Enqueue([NewJob("a", b"1"), NewJob("a", b"1", options=Options(order_key="o"))]),
        Enqueue([NewJob("a", b"1", options=Options(unique=UNIQUE, debounce_ms=0))]),
        SetSchedule("nightly", ScheduleSettings(Rule("@daily"), NewJob("a", b"1", options=Options(order_key="o")))),
        SetQueue("a", delay_ms=0),
        SetQueue("a", expires_in_ms=0),
        SetQueue("a", wait_ms=0),
        SetQueue("a", accept_late_conclude=False),
        SetQueue("a", dead_letter_queue=""),
        Purge([1], force=True),
    ],
)
def test_operations_and_fields_of_the_third_level_require_it(operation: Operation) -> None:
    """Also for a caller that may use only some queues, and with an idempotency key."""
    assert level_of(operation) == 3
    if isinstance(operation, Enqueue | Update | EndLease | Progress):
        assert level_of(Idempotent("k", b"", Scoped(("a*",), operation))) == 3


def test_operations_and_fields_of_the_fourth_level_require_it() -> None:
    """The same operations without them do not."""
    assert level_of(Release([Held(1, 2), Held(2, 3, delay_ms=1)])) == 4
    assert level_of(Release([Held(1, 2)])) == LEVEL_FIRST
    assert level_of(Dequeue(1, key=DequeueKey("b7", 1, 0))) == 4
    assert level_of(Update([1], Changes(lease_ms=5))) == 5


@pytest.mark.parametrize(
    "operation",
    [
        AnswerStep([1], "approval", b"true"),
        Progress([Report(1, percent=1), Report(2, steps=(("charge", b"3"),))]),
        Release([Held(1, 2, wait_for="approval")]),
        Redrive([1], from_step="ship"),
        Update([1], Changes(from_step="ship")),
    ],
)
def test_steps_require_the_fifth_level(operation: Operation) -> None:
    """Until then, nodes refuse them with `not_upgraded`."""
    assert level_of(operation) == 5


@pytest.mark.parametrize(
    ("operation", "simpler"),
    [
        (Dequeue(1, key=DequeueKey("b7", 1, 0)), Dequeue(1)),
        (SetQueue("a", paused=True, reach=("a*",)), SetQueue("a", paused=True)),
        (Cancel([1]), Cancel([1])),
    ],
)
def test_older_members_get_operations_without_what_they_need_not_know(
    operation: ClientOperation, simpler: Operation
) -> None:
    """A caller with some queues can change them, and a named dequeue gets jobs, while a cluster is being upgraded."""
    assert without_ignorable(operation) == simpler
    assert without_ignorable(Idempotent("k", b"", operation)) == Idempotent("k", b"", simpler)
    assert level_of(simpler) == LEVEL_FIRST


@pytest.mark.parametrize(
    "operation",
    [
        Progress([Report(1, percent=1, note="half")]),
        Enqueue([NewJob("a", b"1", options=Options(unique=UNIQUE))]),
        SetQueue("a", priorities={}),
        Purge([1]),
    ],
)
def test_the_same_operations_without_these_fields_do_not(operation: Operation) -> None:
    """A cluster that is being upgraded goes on with them."""
    assert level_of(operation) == LEVEL_FIRST


# Nodes of different versions recognise a repeated request by the same fingerprint.


_OPTIONS = Options(
    priority=1,
    delay_ms=5,
    backoff=Backoff("fixed", 1, 2),
    unique=Unique("k"),
    tags={"a": "b"},
    group_keys=GroupKeys("a", "b"),
    depends_on=DependsOn((1,)),
)
_URGENT = NewJob("a", b"1", options=Options(priority=1))


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (Enqueue([NewJob("a", b"1")]), "13242f9355fdc3a1"),
        (Enqueue([NewJob("a", b"1"), NewJob("a", b"1", options=_OPTIONS)]), "8675da6f027ab02a"),
        (SetQueue("q", paused=True, push_concurrency=3), "52993239de959364"),
        (Dequeue(1), "6913412cf9c18975"),
        (Conclude([Conclusion(1, 2, b"3")]), "0e409f5cb4afecc9"),
        (Progress([Report(1, 2, 3)]), "93b7e3fb5697d326"),
        (Scoped(("a",), Enqueue([_URGENT])), "945519d81ce3bfd3"),
        (SetSchedule("s", ScheduleSettings(Rule(every_ms=1_000), _URGENT)), "7de99b9c8260ea54"),
        (ChangeSchedule("s", "run"), "156a7b8f870ff067"),
        (Cancel([1]), "84f0285ae8e9c148"),
        (Purge([1]), "c43acbf8c3b71997"),
        (SetQueue("q", reach=("a",)), fingerprint(SetQueue("q")).hex()[:16]),
        (Scoped(("a",), Fail([FailedAttempt(1)])), "2f451dacb3b942d9"),
        (Release([Held(1, 2)]), "6a71c1685c652420"),
    ],
)
def test_the_fingerprint_is_that_of_version_0_2(operation: ClientOperation, expected: str) -> None:
    """As computed by a node of that version, which sends an enqueue without the caller's queues."""
    assert fingerprint(operation).hex()[:16] == expected


@pytest.mark.parametrize(
    ("operation", "other"),
    [
        (Enqueue([NewJob("a", b"1", options=Options(order_key="k"))]), Enqueue([NewJob("a", b"1", options=Options())])),
        (SetQueue("q", wait_ms=1), SetQueue("q")),
        (SetQueue("q", labels={}), SetQueue("q")),
        (Purge([1], force=True), Purge([1])),
        (Progress([Report(1, log=("a",))]), Progress([Report(1)])),
        (Release([Held(1, delay_ms=1)]), Release([Held(1)])),
    ],
)
def test_newer_fields_count(operation: ClientOperation, other: ClientOperation) -> None:
    """A request that differs only in them is another one."""
    assert fingerprint(operation) != fingerprint(other)


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (Release([Held(1, wait_for="a")]), "32b4f8d7f06bcdb8"),
        (Progress([Report(1, steps=(("a", b"1"),))]), "34a45d46886c586e"),
        (Dequeue(1, key=DequeueKey("a", 1, 0), knows_step_errors=True), "3fbf0b42d930e5ce"),
        (Update([1], Changes(from_step="a")), "870b5e65c1004af1"),
    ],
)
def test_the_fingerprint_is_that_of_version_0_5(operation: ClientOperation, expected: str) -> None:
    """As computed by a node of that version, which ignores the header `Consumer-Knows`."""
    assert fingerprint(operation).hex()[:16] == expected


def test_level_5_does_without_what_a_consumer_knows() -> None:
    """But it keeps the key of a dequeue, and cannot store errors of steps."""
    keyed = Dequeue(1, key=DequeueKey("a", 1, 0))
    assert without_ignorable(Dequeue(1, key=keyed.key, knows_step_errors=True), 5) == keyed
    assert level_of(Progress([Report(1, step_errors=())])) == 6
