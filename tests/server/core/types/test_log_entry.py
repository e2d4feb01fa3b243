"""Log entries: their format, the order of operations in them, and the division of long operations."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST
from cqueue.server.core.types.jobs import Attribute, Backoff, GroupKeys, Unique
from cqueue.server.core.types.log_entry import FORMAT, JOBS_MAX, TICK, UnreadableEntry, count_of, is_long, part_of, rank
from cqueue.server.core.types.operations import (
    Cancel,
    Changes,
    Conclude,
    Conclusion,
    Dequeue,
    DropQueue,
    EarlyEnd,
    EndLease,
    Enqueue,
    Extend,
    Extension,
    Fail,
    FailedAttempt,
    Held,
    Idempotent,
    NewJob,
    Operation,
    Options,
    PerJob,
    Progress,
    Purge,
    Redrive,
    Release,
    Report,
    Scoped,
    SetBounds,
    SetQueue,
    Update,
)
from cqueue.server.core.types.queries import Query
from cqueue.server.core.types.results import Result
from tests.server.core.driver import Driver, batch, encode
from tools.simulation.invariants import check

# Log entries as bytes: encoding, decoding, and errors for entries that cannot be read.


U64 = st.integers(0, 2**64 - 1)
IDS = st.integers(-(2**63), 2**64 - 1)
TEXTS = st.text(max_size=5)
JSONS = st.binary(max_size=5)
TOKENS = st.none() | IDS
AMOUNTS = st.integers(0, 2**53)
MAYBE = st.none() | AMOUNTS
QUEUES = st.text(min_size=1, max_size=5)
BACKOFFS = st.builds(
    Backoff, st.sampled_from(["fixed", "linear", "exponential"]), AMOUNTS, AMOUNTS, st.integers(0, 100)
)
UNIQUES = st.builds(Unique, TEXTS, st.sampled_from(["queued", "unfinished", "window"]), AMOUNTS)
TAGS = st.none() | st.dictionaries(TEXTS, TEXTS, max_size=2)
OPTIONS = st.builds(
    Options,
    MAYBE,
    *[AMOUNTS] * 5,
    st.none() | BACKOFFS,
    st.none() | UNIQUES,
    TAGS,
    debounce_ms=MAYBE,
    order_key=TEXTS,
    attributes=st.none() | st.dictionaries(TEXTS, st.builds(Attribute, TEXTS, TEXTS), max_size=2),
)
CHANGES = st.builds(
    Changes,
    MAYBE,
    MAYBE,
    st.none() | JSONS,
    TAGS,
    MAYBE,
    st.none() | st.integers(1, 2**53),
    st.none() | BACKOFFS,
    MAYBE,
)
NAMES = st.lists(TEXTS, max_size=3).map(tuple)
FLAGS = st.none() | st.booleans()


def some(each: st.SearchStrategy[Any]) -> st.SearchStrategy[list[Any]]:
    """Lists of up to three."""
    return st.lists(each, max_size=3)


PER_JOB = st.one_of(
    st.builds(Conclude, some(st.builds(Conclusion, IDS, TOKENS, st.none() | JSONS))),
    st.builds(Fail, some(st.builds(FailedAttempt, IDS, TOKENS, st.none() | TEXTS, st.booleans(), MAYBE))),
    st.builds(Release, some(st.builds(Held, IDS, TOKENS))),
    st.builds(Extend, some(st.builds(Extension, IDS, TOKENS, AMOUNTS))),
    st.builds(EndLease, some(st.builds(EarlyEnd, IDS, TOKENS, AMOUNTS))),
    st.builds(Progress, some(st.builds(Report, IDS, TOKENS, MAYBE, st.none() | TEXTS, NAMES))),
    st.builds(Cancel, some(IDS)),
    st.builds(Redrive, some(IDS)),
    st.builds(Purge, some(IDS)),
    st.builds(Update, some(IDS), CHANGES),
)
UNKEYED = st.one_of(
    st.builds(Enqueue, st.lists(st.builds(NewJob, TEXTS, JSONS, QUEUES, st.none() | OPTIONS), min_size=1, max_size=3)),
    st.builds(Dequeue, st.integers(0, 1_000), AMOUNTS, st.none() | TEXTS, NAMES, st.none() | NAMES, TAGS),
    PER_JOB,
    st.builds(Scoped, NAMES, PER_JOB),
    st.builds(
        SetQueue,
        QUEUES,
        FLAGS,
        FLAGS,
        MAYBE,
        MAYBE,
        st.none() | BACKOFFS,
        st.none() | st.dictionaries(TEXTS, AMOUNTS, max_size=2),
        MAYBE,
        MAYBE,
        MAYBE,
    ),
    st.builds(DropQueue, QUEUES),
)
OPERATIONS = UNKEYED | st.builds(Idempotent, TEXTS, JSONS, UNKEYED, TEXTS) | st.builds(SetBounds, AMOUNTS, AMOUNTS)
SAMPLE = log_entry.stamp(
    batch(
        3,
        Enqueue([NewJob("mail", b'{"to": "ann"}'), NewJob("é", b"null")]),
        Dequeue(2, 60_000, "ann"),
        Conclude([Conclusion(1, 2, b"null")]),
        session=9,
        done_below=2,
    ),
    1_000_000,
    LEVEL,
)


@given(stamp_ms=U64, session=U64, number=U64, done_below=U64, operations=st.lists(OPERATIONS, max_size=4))
def test_a_stamped_entry_is_decoded_to_what_was_encoded(
    stamp_ms: int, session: int, number: int, done_below: int, operations: list[Operation]
) -> None:
    """Over the whole range of the header, for every kind of operation."""
    unstamped = batch(number, *operations, session=session, done_below=done_below)
    assert log_entry.decode(unstamped) == (0, session, number, done_below, operations)
    stamped = log_entry.stamp(unstamped, stamp_ms, LEVEL)
    assert log_entry.decode(stamped) == (stamp_ms, session, number, done_below, operations)
    assert len(stamped) == len(unstamped)


def test_a_new_timestamp_replaces_the_old_one() -> None:
    """A leader stamps entries that another leader has stamped but could not commit."""
    assert log_entry.stamp(log_entry.stamp(SAMPLE, 5, LEVEL), 7, LEVEL) == log_entry.stamp(SAMPLE, 7, LEVEL)


@pytest.mark.parametrize(("level", "layout"), [(1, 1), (2, 1), (3, 2), (4, 3), (5, 4), (6, 5), (7, 6), (8, 7)])
def test_the_format_of_an_entry_follows_the_agreed_feature_level(level: int, layout: int) -> None:
    """The format decides which rules apply, whatever another leader wrote before."""
    for before in (LEVEL_FIRST, LEVEL):
        assert log_entry.stamp(log_entry.stamp(SAMPLE, 5, before), 7, level)[0] == layout


def test_a_tick_has_no_session_and_no_operations() -> None:
    """It only advances the time."""
    assert log_entry.decode(log_entry.stamp(TICK, 12, LEVEL)) == (12, 0, 0, 0, [])


def test_encoded_operations_are_copied_into_a_batch() -> None:
    """They are not decoded for that."""
    operations = [encode(Dequeue(1, 1_000)), encode(Conclude([Conclusion(1)]))]
    assert log_entry.encode(1, 1, 1, operations).endswith(b"".join(operations))


@pytest.mark.parametrize("layout", [0, FORMAT + 1, 255])
def test_an_entry_of_another_format_is_unreadable(layout: int, wording) -> None:
    """The error names this format and the highest one that can be read."""
    with pytest.raises(UnreadableEntry) as raised:
        log_entry.decode(bytes([layout]) + SAMPLE[1:])
    assert str(raised.value).replace(str(layout), "<found>", 1).replace(str(FORMAT), "<known>") == wording


@pytest.mark.parametrize("length", range(len(SAMPLE)))
def test_a_truncated_entry_is_unreadable(length: int) -> None:
    """Whatever its length."""
    with pytest.raises(UnreadableEntry):
        log_entry.decode(SAMPLE[:length])


def test_an_entry_with_extra_bytes_at_its_end_is_unreadable(wording) -> None:
    """They are not ignored, because their meaning is unknown."""
    with pytest.raises(UnreadableEntry) as raised:
        log_entry.decode(SAMPLE + b"\x00")
    assert str(raised.value).partition(":")[0] == wording


def test_an_entry_with_an_unknown_operation_is_unreadable(wording) -> None:
    """A later version wrote it. A replica that skipped it would diverge from the others."""
    with pytest.raises(UnreadableEntry) as raised:
        log_entry.decode(log_entry.encode(1, 1, 1, [encode([99, "of a later version"])]))
    assert str(raised.value).partition(":")[0] == wording


def test_an_entry_with_invalid_utf_8_is_unreadable(wording) -> None:
    """Here in the type of a job."""
    with pytest.raises(UnreadableEntry) as raised:
        log_entry.decode(SAMPLE.replace(b"mail", b"ma\xff\xfe"))
    assert str(raised.value).partition(":")[0] == wording


@given(at=st.integers(0, len(SAMPLE) - 1), byte=st.integers(0, 255))
def test_a_damaged_entry_raises_no_other_exception(at: int, byte: int) -> None:
    """Whichever byte is wrong, it is decoded or unreadable."""
    damaged = SAMPLE[:at] + bytes([byte]) + SAMPLE[at + 1 :]
    with suppress(UnreadableEntry):
        log_entry.decode(damaged)


@given(st.binary(max_size=80))
def test_random_bytes_raise_no_other_exception(noise: bytes) -> None:
    """With and without a valid header."""
    for data in (noise, SAMPLE[:33] + noise):
        with suppress(UnreadableEntry):
            log_entry.decode(data)


def test_an_unreadable_entry_changes_nothing(queue: Driver) -> None:
    """Neither the index nor the time."""
    queue.enqueue("mail")
    before = queue.machine.snapshot()
    with pytest.raises(UnreadableEntry):
        queue.machine.apply(2, log_entry.stamp(batch(2), queue.now_ms + 60_000, LEVEL) + b"\x00")
    assert queue.machine.snapshot() == before


def test_the_tags_of_operations_and_queries_do_not_change() -> None:
    """Existing logs and other versions use them: add lines here, but change none."""
    assert {each.__name__: each.__struct_config__.tag for each in (*get_args(Operation), *get_args(Query))} == {
        "Enqueue": 1,
        "Dequeue": 2,
        "Conclude": 3,
        "Idempotent": 4,
        "Fail": 5,
        "Release": 6,
        "Extend": 7,
        "Progress": 8,
        "Cancel": 9,
        "Redrive": 10,
        "Purge": 11,
        "SetQueue": 12,
        "DropQueue": 13,
        "SetBounds": 14,
        "Scoped": 15,
        "SetSchedule": 16,
        "ChangeSchedule": 17,
        "Plan": 18,
        "Update": 19,
        "Outage": 27,
        "Erase": 31,
        "SetQuota": 28,
        "DropQuota": 29,
        "ListQuotas": 90,
        "EndLease": 20,
        "AnswerStep": 25,
        "Spawn": 26,
        "SendMessage": 34,
        "SetLimit": 21,
        "DropLimit": 22,
        "ResumeAll": 32,
        "NoteArchiver": 33,
        "ResumeLimit": 30,
        "NotePush": 24,
        "GetJob": 65,
        "GetStats": 66,
        "ListJobs": 67,
        "GetHistory": 68,
        "Explain": 69,
        "GetQueue": 70,
        "ListQueues": 71,
        "ScopedQuery": 72,
        "GetSchedule": 73,
        "ListSchedules": 74,
        "GetParents": 76,
        "GetGraph": 77,
        "GetLimit": 78,
        "ListLimits": 79,
        "GetFigures": 84,
        "ListFailures": 85,
        "ListConsumers": 86,
        "ListNamesInUse": 87,
        "GetPlacement": 97,
        "CountLeft": 88,
        "GetChildren": 89,
        "GetOutput": 91,
        "Diagnose": 92,
        "Preview": 93,
        "TraceJobs": 94,
        "ListKeys": 95,
    }
    tags = [each.__struct_config__.tag for each in get_args(Result)]
    assert len(tags) == len(set(tags))


# The order of operations that share a log entry.


def test_operations_of_each_type_have_a_place_of_their_own() -> None:
    """A batch then has them in a row. The place depends only on the type, and on a scope or key around it."""
    plain = [Conclude([]), Enqueue([])]
    scoped = [Scoped(("q",), each) for each in plain]
    keyed = [Idempotent("k", b"", each) for each in plain + scoped]
    assert len(set(map(rank, plain + scoped + keyed))) == 8
    assert rank(Dequeue(1)) == rank(Dequeue(900, queues=("q",) * 20))


def test_reports_on_a_job_are_before_its_end_and_dequeues_are_last() -> None:
    """As most clients send them, with or without a scope and a key."""
    scoped, keyed = Scoped(("q",), Progress([])), Idempotent("k", b"", Dequeue(1))
    sent = [Extend([]), scoped, Conclude([]), Enqueue([]), Idempotent("k", b"", Enqueue([])), Dequeue(1), keyed]
    assert sorted(sent, key=rank) == sent


# Operations on many jobs are done in several log entries.


MANY_IDS = list(range(1, 601))


def test_parts_have_all_jobs_in_their_order() -> None:
    """And everything else of the operation."""
    whole = Update(MANY_IDS, Changes(priority=3))
    parts = [part_of(whole, begin) for begin in (0, 250, 500)]
    assert [len(part.ids) for part in parts] == [250, 250, 100]
    assert [*chain(*(part.ids for part in parts))] == MANY_IDS
    assert {part.changes for part in parts} == {whole.changes}
    assert count_of(whole) == 600


def test_each_part_has_a_key_of_its_own() -> None:
    """The first one has that of the whole, and all have its fingerprint."""
    keyed = Idempotent("k", b"f", Scoped(("mail",), Conclude([Conclusion(each) for each in range(1, 1_101)])), "ann")
    assert is_long(keyed)
    first, second = part_of(keyed, 0), part_of(keyed, 1_000)
    assert (first.key, second.key) == ("k", "k\n\n1000")
    assert (second.fingerprint, second.caller, second.operation.reach) == (b"f", "ann", ("mail",))
    assert [job.id for job in second.operation.operation.jobs] == list(range(1_001, 1_101))


@pytest.mark.parametrize("operation", [Cancel(MANY_IDS[:250]), Enqueue([NewJob("A", b"1")] * 10_000)])
def test_short_and_indivisible_operations_stay_whole(operation: Operation) -> None:
    """All jobs of an enqueue are added, or none."""
    assert not is_long(operation)


def test_every_operation_on_jobs_can_be_divided() -> None:
    """None may do 10,000 in one log entry."""
    assert set(JOBS_MAX) == set(get_args(PerJob))
    assert max(JOBS_MAX.values()) * 10 <= constants.SETTLE_JOBS_MAX


@pytest.mark.parametrize("options", [{"group_keys": GroupKeys("ann")}, {"group_keys": GroupKeys("", "smtp")}])
def test_of_very_many_jobs_with_keys_the_last_become_ready_in_later_entries(
    queue: Driver, limit: Callable[..., None], options: dict[str, Any]
) -> None:
    """All are added with the first one, and in the order of their ids. Nothing is due in the end."""
    limit(INDEX_JOBS_MAX=2, SWEEP_JOBS_MAX=2)
    queue.enqueue(*"ABCDEF", **options)
    assert [queue.status(job_id) for job_id in range(1, 7)] == [*["QUEUED"] * 2, *["SCHEDULED"] * 4]
    assert queue.machine.makes_ready_soon(("default",))
    assert queue.dequeue_ids(9) == [1, 2, 3, 4]
    assert queue.dequeue_ids(9) == [5, 6]
    assert not queue.machine.makes_ready_soon(("default",))
    assert check(queue.machine) == []


def test_jobs_with_the_same_tags_become_ready_at_once(queue: Driver, limit: Callable[..., None]) -> None:
    """They are indexed together. Each change of tags within a request counts."""
    limit(INDEX_JOBS_MAX=1)
    queue.enqueue(*"ABC", tags={"to": "x"})
    assert queue.dequeue_ids(9) == [1, 2, 3]
    options = [Options(tags={"to": to}) for to in "xxyy"]
    queue.perform(Enqueue([NewJob("A", b"1", options=each) for each in options]))
    assert queue.statuses(4, 5, 6, 7) == [*["QUEUED"] * 2, *["SCHEDULED"] * 2]
