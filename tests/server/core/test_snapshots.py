"""Snapshots: they contain the whole state, and equal logs give equal snapshots."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import batched, groupby

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.core.snapshots import (
    BLOCK_BYTES_MAX,
    RESTORE_SKIPS,
    SNAPSHOT_FORMAT,
    Snapshot,
    UnreadableSnapshot,
    skip_given_numbers,
)
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST
from cqueue.server.core.types.jobs import STATUSES, DependsOn, GroupKeys, Options, Unique
from cqueue.server.core.types.operations import (
    Dequeue,
    Enqueue,
    Idempotent,
    NewJob,
    Progress,
    Report,
    SetBounds,
)
from cqueue.server.core.types.queries import Explain, GetHistory, GetJob, GetQueue, GetStats, ListJobs, ListQueues
from tests.compatibility.releases.recordings import record, replay
from tests.server.core.driver import LEASE_MS, Driver, batch, encode
from tests.server.core.families import gather
from tests.server.core.random_logs import random_log
from tools.simulation import invariants

STATISTICS = Snapshot.__struct_fields__.index("statistics")


def given_a_queue_with_a_past() -> Driver:
    """Jobs in every status and with every option, two queues, sessions and Idempotency-Keys."""
    queue = Driver()
    queue.enqueue("mail", "scan", "TIME_CRITICAL", "mail", "mail", "mail", payload='"é"'.encode())
    [third] = queue.dequeue(lease_ms=1_000, consumer="ann")
    queue.pass_time(1_000)
    assert queue.status(third.id) == "QUEUED"
    queue.set_queue("a", paused=True, priorities={"mail": 3}, retention_jobs=5)
    queue.enqueue("mail", "mail", queue="a", tags={"to": "ann"}, unique=Unique("k"), max_attempts=2)
    queue.enqueue("mail", queue="a", unique=Unique("l", "window", 9_000), expires_in_ms=50_000, delay_ms=7_000)
    queue.enqueue("mail", expires_in_ms=1)
    queue.pass_time(1)
    queue.dequeue(3, lease_ms=5_000, consumer="bob")
    queue.fail(1, error="no", retryable=False)
    queue.fail(2, error="later", retry_in_ms=30_000)
    queue.progress(3, percent=5, note="half")
    queue.dequeue(2, lease_ms=2_000)
    queue.conclude(4, result=b'{"n": 1}')
    queue.cancel(5)
    queue.cancel(queue.enqueue("mail", queue="a")[0])
    queue.enqueue("mail", depends_on=DependsOn((2, 4), "block"))
    queue.apply(batch(1, Dequeue(1, 5_000, "bob"), session=12))
    queue.perform(Idempotent("key", b"fingerprint", Dequeue(1, 5_000, "cid", ("a",))), SetBounds(1_000, 1_000_000))
    counts = {status: n for queue_ in ("default", "a") for status, n in queue.stats(queue_).items()}
    assert counts.keys() == set(STATUSES)
    return queue


SNAPSHOT = given_a_queue_with_a_past().machine.snapshot()


def test_a_restored_state_machine_equals_the_original(limit: Callable[..., None]) -> None:
    """Its snapshot has the same bytes, it violates no invariant, and it hands out the same jobs next."""
    limit(SWEEP_JOBS_MAX=1)
    first, second = given_a_queue_with_a_past(), given_a_queue_with_a_past()
    second.machine = StateMachine.restore(first.machine.snapshot())
    assert invariants.check(second.machine) == []
    assert second.machine.snapshot() == first.machine.snapshot()
    for queue in (first, second):
        queue.pass_time(LEASE_MS)
        queue.set_queue("a", paused=False)
    for _ in range(4):
        assert encode(first.dequeue(queues=("a", "default"))) == encode(second.dequeue(queues=("a", "default")))
        assert second.machine.snapshot() == first.machine.snapshot()


def test_an_empty_state_machine_can_be_restored() -> None:
    """A node that has just started can be asked for a snapshot."""
    machine = StateMachine.restore(StateMachine().snapshot())
    assert machine.snapshot() == StateMachine().snapshot()
    assert invariants.check(machine) == []


def test_a_cluster_restored_from_a_backup_reuses_no_id_and_no_lease_token() -> None:
    """Not even those that were assigned after the backup. Every node computes the same state."""
    lost = given_a_queue_with_a_past()
    backup = lost.machine.snapshot()
    restored = Driver()
    restored.machine = StateMachine.restore(b"".join(skip_given_numbers(backup)))
    restored.now_ms, restored.number, restored.log = lost.now_ms, lost.number, list(lost.log)
    assert invariants.check(restored.machine) == []
    for queue in (lost, restored):
        queue.pass_time(LEASE_MS)
        queue.enqueue("mail")
    before, after = lost.dequeue(9), restored.dequeue(9)
    assert [job.type for job in after] == [job.type for job in before]
    assert [job.lease_token for job in after] == [job.lease_token + RESTORE_SKIPS for job in before]
    assert restored.enqueue("mail")[0] == lost.enqueue("mail")[0] + RESTORE_SKIPS
    assert restored.cancel(5) == "CANCELLED"
    assert b"".join(skip_given_numbers(backup)) == b"".join(skip_given_numbers(backup))
    assert invariants.check(restored.machine) == []


def test_a_snapshot_contains_its_index_in_the_log() -> None:
    """A restored state machine continues with the next entry."""
    queue = given_a_queue_with_a_past()
    assert StateMachine.restore(queue.machine.snapshot()).applied_index == len(queue.log)


def test_queries_do_not_change_the_state() -> None:
    """Nor do `available`, `next_due_ms` and `snapshot`."""
    queue = given_a_queue_with_a_past()
    before = queue.machine.snapshot()
    for query in (GetStats(), ListJobs(), ListJobs(tags={"to": "ann"}), ListQueues(), GetQueue("a")):
        queue.machine.query(query)
    for job_id in range(12):
        for query in (GetJob(job_id), GetHistory(job_id), Explain(job_id)):
            queue.machine.query(query)
    queue.machine.available(Dequeue(1, tags={"to": "ann"}), 5)
    queue.machine.next_due_ms()
    assert queue.machine.snapshot() == before


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.slow
def test_equal_logs_give_equal_snapshots_whatever_the_hash_seed() -> None:
    """Two processes apply a log of each level, and a log that rises through all. This process restores in between."""
    levels = range(LEVEL_FIRST, LEVEL + 1)
    logs = [random_log(0, levels, 400), *(random_log(level, [level], 200) for level in levels)]
    for one, other in zip(*(record(logs, {"PYTHONHASHSEED": seed}) for seed in "12"), strict=True):
        assert encode(one) == encode(other)
        assert replay(one, LEVEL, restores=True) == []


@pytest.mark.parametrize("layout", [0, SNAPSHOT_FORMAT + 1])
def test_a_snapshot_of_another_format_is_unreadable(layout: int, wording) -> None:
    """The error names this format and the one that can be read."""
    parts = msgspec.msgpack.decode(SNAPSHOT)
    with pytest.raises(UnreadableSnapshot) as raised:
        StateMachine.restore(encode([layout, *parts[1:]]))
    assert str(raised.value).replace(str(layout), "<found>", 1).replace(str(SNAPSHOT_FORMAT), "<known>") == wording


def test_a_truncated_snapshot_is_unreadable() -> None:
    """Whatever its length."""
    for length in range(len(SNAPSHOT)):
        with pytest.raises(UnreadableSnapshot):
            StateMachine.restore(SNAPSHOT[:length])


def test_a_snapshot_with_an_unknown_status_is_unreadable(wording) -> None:
    """Otherwise jobs with that status would be lost without an error."""
    assert b"\xa6QUEUED" in SNAPSHOT
    with pytest.raises(UnreadableSnapshot) as raised:
        StateMachine.restore(SNAPSHOT.replace(b"\xa6QUEUED", b"\xa6PAUSED"))
    assert str(raised.value).partition(":")[0] == wording


def test_a_snapshot_with_invalid_utf_8_is_unreadable(wording) -> None:
    """Here in the type of a job."""
    with pytest.raises(UnreadableSnapshot) as raised:
        StateMachine.restore(SNAPSHOT.replace(b"scan", b"sc\xff\xfe"))
    assert str(raised.value).partition(":")[0] == wording


def test_a_snapshot_with_damaged_statistics_is_unreadable(wording) -> None:
    """They are encoded on their own."""
    parts = msgspec.msgpack.decode(SNAPSHOT)
    assert isinstance(parts[STATISTICS], bytes)
    parts[STATISTICS] = b"\xc1"
    with pytest.raises(UnreadableSnapshot) as raised:
        StateMachine.restore(encode(parts))
    assert str(raised.value).partition(":")[0] == wording


@given(at=st.integers(0, len(SNAPSHOT) - 1), byte=st.integers(0, 255))
def test_a_damaged_snapshot_raises_no_other_exception(at: int, byte: int) -> None:
    """Whichever byte is wrong, it is restored or unreadable."""
    with suppress(UnreadableSnapshot):
        StateMachine.restore(SNAPSHOT[:at] + bytes([byte]) + SNAPSHOT[at + 1 :])


def test_a_snapshot_with_a_job_of_an_unknown_queue_is_unreadable(wording) -> None:
    """It has to contain the queue of each job."""
    name = encode("default")
    assert SNAPSHOT.count(name) > 2
    with pytest.raises(UnreadableSnapshot) as raised:
        StateMachine.restore(SNAPSHOT.replace(name, encode("defaulT"), 1))
    assert str(raised.value) == wording


@pytest.mark.parametrize(("jobs", "payload_bytes"), [(3, 1), (70_000, 1), (1_000, 20_000)])
def test_a_snapshot_is_encoded_in_small_pieces(queue: Driver, jobs: int, payload_bytes: int) -> None:
    """Together they are one msgpack array in its shortest form, whatever the number and the size of the jobs."""
    queue.enqueue(*["mail"] * jobs, payload=b"1" * payload_bytes)
    queue.purge(2)
    pieces = list(queue.machine.snapshot_pieces())
    whole = b"".join(pieces)
    assert max(map(len, pieces)) <= BLOCK_BYTES_MAX
    assert encode(msgspec.msgpack.decode(whole)) == whole
    assert list(StateMachine.restore(whole).state.jobs) == list(queue.machine.state.jobs)


@pytest.mark.parametrize("count", [6, 20])
def test_a_job_with_large_steps_is_encoded_step_by_step(queue, count):
    queue.enqueue("mail")
    value = b'"%b"' % (b"v" * 750_000)
    queue.dequeue()
    for number in range(count):
        queue.settle(Progress([Report(1, steps=((f"page {number}", value),))]))
    [job] = queue.machine.state.jobs
    pieces = list(queue.machine.snapshot_pieces())
    assert max(map(len, pieces)) < 2 * len(value)
    assert encode(job) in b"".join(pieces)


def test_restored_jobs_share_their_equal_values(queue: Driver) -> None:
    """As they did before, so that a restart takes no more memory."""
    queue.enqueue("mail", "mail")
    queue.dequeue(2, consumer="mailer-1")
    queue.restart()
    first, second = queue.machine.state.jobs
    for name in ("type", "queue", "priority", "created_ms", "consumer", "started_ms", "due_ms"):
        assert getattr(first, name) is getattr(second, name), name


def test_a_node_that_has_loaded_a_snapshot_explains_a_refused_spawn_like_the_others(queue):
    queue.perform(SetBounds(1, 1_000_000))
    queue.enqueue("order")
    gather(queue, "order", "ship", "invoice")
    queue.release(1, delay_ms=5_000)
    before = queue.explain(1)
    queue.restart()
    assert "spawn_refused" in before.reasons
    assert queue.explain(1) == before


def test_jobs_of_mixed_sizes_with_gaps_between_them_are_restored(queue):
    sizes = [10, 3_000_000, 10, 5_000_000, *[2_000] * 5_000, 1_000_000, 10]
    for size, alike in groupby(sizes):
        queue.enqueue(*["mail" for _ in alike], payload=b"1" * size)
    for job_id in (1, 3, 500, 501, 4_096, len(sizes)):
        queue.purge(job_id)
    jobs = list(queue.machine.state.jobs)
    queue.restart()
    assert list(queue.machine.state.jobs) == jobs


def test_many_keys_are_encoded_in_order_and_in_small_pieces(queue):
    keys = [f"{number * 7_919 % 5_000:0120}" for number in range(5_000)]
    for some in batched(keys, 500, strict=True):
        options = [Options(unique=Unique(key), group_keys=GroupKeys(key)) for key in some]
        queue.perform(Enqueue([NewJob("mail", b"1", options=each) for each in options]))
    pieces = list(queue.machine.snapshot_pieces())
    snapshot = msgspec.msgpack.decode(b"".join(pieces), type=Snapshot)
    assert max(map(len, pieces)) < 300_000
    assert [taken.key for taken in snapshot.uniques] == sorted(keys)
    assert [key for key, _, _ in snapshot.queues[0].turns.flows] == sorted(keys)
