"""Job ids and lease tokens of clusters that answer as one."""

from __future__ import annotations

import pytest

from cqueue.server.core.snapshots import skip_given_numbers
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.feature_level import level_of
from cqueue.server.core.types.id_ranges import IDS_EACH, NUMBER_MAX, TIMED_TOKENS, first_id, number_of
from cqueue.server.core.types.operations import Dequeue, SetBounds
from tests.server.core.driver import Driver

NOW_MS = 1_800_000_000_000
SOUTH = SetBounds(1_000, 1_000_000, first_id(1))


def test_ids_begin_with_the_number_of_their_cluster() -> None:
    """Cluster 0 keeps 1, 2, 3; and all ids are exact in JavaScript."""
    assert first_id(0) == 1
    assert [number_of(first_id(number)) for number in (0, 1, NUMBER_MAX)] == [0, 1, NUMBER_MAX]
    assert (NUMBER_MAX + 1) * IDS_EACH < 2**53
    assert (level_of(SOUTH), level_of(SetBounds(1, 1))) == (4, 1)


def test_ids_and_lease_tokens_only_grow(queue: Driver) -> None:
    """Repeating the operation changes nothing."""
    queue.perform(SetBounds(1_000, 1_000_000, first_id(0)))
    assert queue.enqueue("a") == [1]
    queue.perform(SOUTH)
    assert queue.enqueue("a") == [first_id(1)]
    queue.perform(SOUTH)
    assert queue.enqueue("a") == [first_id(1) + 1]


def test_lease_tokens_follow_the_time_so_that_a_queue_can_go_to_any_cluster(queue: Driver) -> None:
    """A resource that has seen a token of one cluster accepts the next one of another."""
    north, south = queue, Driver()
    north.perform(SetBounds(1_000, 1_000_000, first_id(0)))
    south.perform(SOUTH)
    tokens = []
    for step, each in enumerate((south, south, north, south, north)):
        each.enqueue("a")
        each.now_ms = NOW_MS + step
        [found] = each.perform(Dequeue(1))
        tokens.append(found.jobs[0].lease_token)
    assert tokens == sorted(set(tokens))
    assert tokens[0] > TIMED_TOKENS


def test_restores_stay_in_the_range_of_their_cluster(queue: Driver) -> None:
    """Even hundreds of them; each skips ids that may have been given since the backup."""
    queue.perform(SOUTH)
    data, last_id = queue.machine.snapshot(), first_id(1)
    for _ in range(130):
        data = b"".join(skip_given_numbers(data))
        state = StateMachine.restore(data).state
        assert state.next_id > last_id + 100
        assert number_of(state.next_id) == 1
        last_id = state.next_id
    assert state.next_token == queue.machine.state.next_token


@pytest.mark.parametrize("count", [1, 2])
def test_a_cluster_without_others_counts_tokens_from_one(queue: Driver, count: int) -> None:
    """As it always did."""
    queue.enqueue("a", "a")
    queue.now_ms = NOW_MS
    [found] = queue.perform(Dequeue(count))
    assert [job.lease_token for job in found.jobs] == [1, 2][:count]
