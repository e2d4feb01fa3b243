"""After an outage, the holders of leases get time to renew them."""

from __future__ import annotations

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import V0_6, V0_7, V0_8, level_of
from cqueue.server.core.types.id_ranges import TIMED_TOKENS, token_after_outage
from cqueue.server.core.types.operations import Outage, SetQueue
from cqueue.server.node.ipc import encode
from tests.server.core.driver import Driver


def holding(lease_ms: int) -> Driver:
    """A queue whose job 1 has one attempt, and is leased."""
    queue = Driver()
    queue.enqueue("mail", max_attempts=1)
    queue.dequeue(lease_ms=lease_ms)
    return queue


def be_down(queue: Driver, length_ms: int) -> None:
    """Let an outage pass, which the leader then logs."""
    queue.now_ms += length_ms
    queue.perform(Outage(queue.now_ms, length_ms))


def lasts_for(queue: Driver, length_ms: int) -> bool:
    """Whether the lease of job 1 ends exactly so long from now."""
    queue.pass_time(length_ms - 1)
    before = queue.job(1).status
    queue.pass_time(1)
    return (before, queue.job(1).status) == ("IN_PROGRESS", "DEAD")


@pytest.mark.parametrize(
    ("lease_ms", "used_ms", "outage_ms", "left_ms"),
    [(10_000, 9_000, 3_000, 3_000), (4_000, 0, 60_000, 4_000), (50_000, 0, 90_000, 30_000), (50_000, 0, 1_000, 49_000)],
)
def test_no_lease_expires_for_as_long_as_the_outage_took(
    lease_ms: int, used_ms: int, outage_ms: int, left_ms: int
) -> None:
    """The limits are the lease's own length and 30 seconds. A lease that lasts longer anyway gains nothing."""
    queue = holding(lease_ms)
    queue.pass_time(used_ms)
    be_down(queue, outage_ms)
    queue.restart()

    assert lasts_for(queue, left_ms)


def test_the_length_of_an_extended_lease_is_that_of_the_extension() -> None:
    """A snapshot keeps that length."""
    queue = holding(20_000)
    queue.pass_time(15_000)
    queue.extend(1, lease_ms=2_000)
    queue.restart()
    be_down(queue, 60_000)

    assert lasts_for(queue, 2_000)


def test_a_holder_that_renews_outlasts_any_number_of_outages() -> None:
    """It can also report progress, and conclude its job."""
    queue = holding(4_000)
    for _ in range(3):
        be_down(queue, 60_000)
        queue.pass_time(3_000)
        assert (queue.progress(1, percent=5), queue.extend(1, lease_ms=4_000)) == ("IN_PROGRESS", "IN_PROGRESS")

    assert queue.conclude(1) == "CONCLUDED"
    assert queue.machine.state.grace.allowed_ms == {}


def test_a_conclusion_in_a_batch_forgets_the_length_of_the_lease() -> None:
    """Otherwise the record would stay for ever."""
    queue = holding(4_000)
    be_down(queue, 60_000)

    assert queue.conclude(1, queue.job(1).lease_token) == "CONCLUDED"
    assert queue.machine.state.grace.allowed_ms == {}


def test_frequent_elections_do_not_keep_the_lease_of_a_dead_consumer() -> None:
    """All outages together add at most the length of the lease."""
    queue = holding(4_000)
    for _ in range(12):
        be_down(queue, 900)
        queue.pass_time(100)

    assert queue.job(1).status == "DEAD"


@pytest.mark.parametrize(("served_ms", "left_ms"), [(300, 4_000), (2_000, 3_000)])
@pytest.mark.parametrize("outage_ms", [8_000, 60_000])
def test_only_time_with_a_leader_uses_up_the_time_to_renew(served_ms: int, left_ms: int, outage_ms: int) -> None:
    """The node crashes again before the holder could renew. That costs the lease at least a second."""
    queue = holding(5_000)
    be_down(queue, outage_ms)
    queue.pass_time(served_ms)
    be_down(queue, outage_ms)

    assert lasts_for(queue, left_ms)


def test_an_outage_cannot_have_begun_before_the_last_entry() -> None:
    """A restarted node does not know when the outage began, and reports all the time that it cannot account for."""
    queue = holding(10_000)
    queue.pass_time(9_500)
    queue.now_ms += 2_000
    queue.perform(Outage(queue.now_ms, queue.now_ms))
    queue.perform(Outage(queue.now_ms, queue.now_ms))

    assert lasts_for(queue, 2_000)


def test_outages_need_feature_level_7() -> None:
    """Below that level an extension stores nothing, so that the state equals that of older nodes."""
    queue = Driver(V0_6)
    queue.enqueue("mail")
    queue.dequeue()
    queue.extend(1)

    assert (level_of(Outage(1, 1)), queue.machine.state.grace.allowed_ms) == (V0_7, {})


def test_a_cluster_that_was_rolled_back_repeats_no_lease_token() -> None:
    queue = holding(10_000)
    queue.enqueue("mail")
    snapshot, tokens = queue.machine.snapshot(), []
    for _ in range(2):
        queue.machine = StateMachine.restore(snapshot)
        be_down(queue, 1_000)
        queue.dequeue()
        tokens.append(queue.job(2).lease_token)
    assert 1 < tokens[0] < tokens[1] - 1_000


def test_tokens_do_not_jump_without_an_earlier_entry_or_if_they_follow_the_time() -> None:
    assert [token_after_outage(1, 0, 5), token_after_outage(TIMED_TOKENS, 1, 5)] == [1, TIMED_TOKENS]


def test_a_repair_runs_no_timer() -> None:
    queue = holding(10_000)
    queue.machine.state.now_ms += 20_000
    queue.machine.repair([SetQueue("mail", paused=True)])
    assert (queue.job(1).status, queue.machine.state.queues["mail"].settings.paused) == ("IN_PROGRESS", True)


def test_tokens_do_not_jump_before_level_9() -> None:
    machine = StateMachine()
    for index in (1, 2):
        entry = log_entry.encode(0, 0, 0, [encode(Outage(index * 1_000, 500))])
        machine.apply(index, log_entry.stamp(entry, index * 1_000, V0_8))
    assert machine.state.next_token == 1
