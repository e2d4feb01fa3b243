"""How many jobs a node lets the dequeue of a worker take. All workers have four slots."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.operations import Conclude, Conclusion, Enqueue, NewJob, Options
from cqueue.server.core.types.queries import GetJob
from cqueue.server.node import ipc
from cqueue.server.replica import dispatcher
from cqueue.server.replica.dispatcher import PATIENCE_S, Offer
from tests.server.replica.simulated import (
    DEQUEUE,
    ENQUEUE,
    NODE,
    Asked,
    Tap,
    alone,
    answered,
    consensus_of,
    do,
    job_ids,
    keyed,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    until,
    waiting_dequeue,
)
from tests.server.replica.workers import SLOTS, Worker


def jobs(count, **options):
    return Enqueue([NewJob("A", b"null", options=Options(**options) if options else None)] * count)


@alone
@pytest.mark.parametrize(
    ("ready", "other", "silent_s", "share"),
    [
        (4, {}, 0, 2),
        (4, {"types": ("A", "B")}, 0, 2),
        (4, {"types": ("B",)}, 0, 4),
        (4, {}, 2 * PATIENCE_S, 4),
        (16, {}, 0, 8),
    ],
    ids=["equal", "other types too", "only other types", "silent", "a backlog"],
)
def test_a_worker_leaves_jobs_for_a_worker_that_is_between_two_dequeues(calm, ready, other, silent_s, share):
    Worker(calm, "other", **other).poll()
    do(calm, NODE, jobs(ready))
    let_pass(calm, silent_s)
    assert len(job_ids(Worker(calm, "asking").poll())) == share


@alone
def test_among_too_many_workers_a_dequeue_gets_an_equal_part(calm, monkeypatch):
    monkeypatch.setattr(dispatcher, "COMPARED_MAX", 1)
    Worker(calm, "other").poll()
    do(calm, NODE, jobs(4))
    assert len(job_ids(Worker(calm, "asking").poll(busy=SLOTS - 1))) == 4 // 2


@alone
@pytest.mark.parametrize("due", [1, 3])
def test_of_equal_workers_the_older_dequeue_gets_a_single_job_and_the_name_decides_about_more(calm, due):
    """All members divide several jobs, and so must choose in the same way."""
    older, _ = Worker(calm, "z").wait(), Worker(calm, "a").wait()
    do(calm, NODE, jobs(due, delay_ms=10))
    until(calm, lambda: older.reply, PATIENCE_S)
    assert job_ids(older) == [1]


@alone
def test_the_jobs_that_a_report_lets_through_are_shared_with_a_worker_that_has_a_type_in_common(calm):
    reporting = Worker(calm, "reporting", types=("A",))
    do(calm, NODE, jobs(2, order_key="one"), jobs(2, order_key="two"))
    assert job_ids(reporting.poll()) == [1, 3]
    waiting = Worker(calm, "waiting", types=("A", "B")).wait()
    operate(calm, NODE, Conclude([Conclusion(1), Conclusion(3)]))
    assert len(job_ids(reporting.poll(ended=2))) == 1
    until(calm, lambda: waiting.reply, 2 * PATIENCE_S)


@alone
def test_a_worker_that_was_woken_for_a_repeated_enqueue_gets_the_next_job_in_its_entry(calm):
    do(calm, NODE, keyed("k", ENQUEUE), DEQUEUE)
    waiting = Worker(calm, "waiting").wait()
    do(calm, NODE, keyed("k", ENQUEUE))
    assert waiting.reply is None
    added = operate(calm, NODE, ENQUEUE)
    answered(calm, added)
    assert (job_ids(waiting), waiting.answer[1]) == ([2], added.answer[1])


@alone
def test_a_dequeue_gets_its_share_of_the_jobs_that_are_on_their_way_to_the_log(calm):
    Worker(calm, "other").poll()
    operate(calm, NODE, jobs(4))
    assert job_ids(Worker(calm, "asking").poll()) == [1, 2]


@alone
def test_the_dequeues_of_one_worker_have_one_share_together(calm):
    eager = Worker(calm, "eager")
    first, spare, other = eager.wait(), eager.wait(channel=1), Worker(calm, "other").wait()
    do(calm, NODE, jobs(2))
    assert (job_ids(first), spare.reply, job_ids(other)) == ([1], None, [2])


@alone
def test_a_plain_dequeue_does_not_overtake_the_older_dequeue_of_a_worker(calm):
    older, plain = Worker(calm, "older").wait(), waiting_dequeue(calm, NODE)
    do(calm, NODE, ENQUEUE)
    assert (job_ids(older), plain.reply) == ([1], None)


@alone
def test_a_plain_dequeue_takes_its_turn_although_a_busy_worker_has_waited_longer(calm):
    Worker(calm, "busy").wait(busy=1)
    plain, idle = waiting_dequeue(calm, NODE), Worker(calm, "idle").wait()
    do(calm, NODE, ENQUEUE)
    assert (job_ids(plain), idle.reply) == ([1], None)


@alone
def test_a_plain_dequeue_gets_a_job_of_a_burst_that_older_workers_could_take_whole(calm):
    asked = [Worker(calm, "one").wait(), Worker(calm, "two").wait(), waiting_dequeue(calm, NODE)]
    do(calm, NODE, jobs(21))
    assert [len(job_ids(each)) for each in asked] == [10, 10, 1]


@alone
def test_a_job_is_divided_once_among_workers_that_also_have_queues_of_their_own(calm, monkeypatch):
    asked = [Worker(calm, name, queues=("default", name)).wait() for name in "abcdef"]
    offers = []
    monkeypatch.setattr(dispatcher, "Offer", lambda *given: offers.append(given) or Offer(*given))
    do(calm, NODE, ENQUEUE)
    assert (job_ids(asked[0]), len(offers)) == ([1], 1)


@alone
def test_a_deep_backlog_needs_no_division(calm, monkeypatch):
    Worker(calm, "other").poll()
    do(calm, NODE, jobs(1_000))
    offers = []
    monkeypatch.setattr(dispatcher, "Offer", lambda *given: offers.append(given))
    assert (len(job_ids(Worker(calm, "asking").poll())), offers) == (20, [])


@alone
def test_waits_that_are_over_leave_nothing_behind(calm):
    replica = replica_of(calm, NODE)
    asked = [waiting_dequeue(calm, NODE), Worker(calm, "worker").wait(1)]
    do(calm, NODE, jobs(2))
    asked.append(Asked(calm, NODE, ipc.QUERY, ipc.encode(GetJob(1)), 20_000))
    do(calm, NODE, Conclude([Conclusion(1)]))
    asked.append(Worker(calm, "later", types=("A",)).wait())
    operate(calm, NODE, ENQUEUE)
    answered(calm, *asked)
    assert [name for name, kept in vars(replica._waiting).items() if isinstance(kept, dict) and kept] == []


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["cancel", "timeout"])
def test_the_share_of_a_dequeue_that_has_failed_is_offered_to_a_worker_with_other_types(calm, cause):
    leader, follower, _ = leader_and_others(calm)
    busy = Worker(calm, "busy", follower, types=("A", "B")).wait(busy=SLOTS - 1)
    idle = Worker(calm, "idle", follower).wait(wait_ms=3_000)
    Tap(calm, leader, "apply_command", holds=True)
    do(calm, leader, ENQUEUE)
    let_pass(calm, 2 * PATIENCE_S)
    assert (idle.request.proposed, busy.request.parked) == (True, True)
    if cause == "cancel":
        replica_of(calm, follower).cancel(idle.request)
    else:
        answered(calm, idle)
    until(calm, lambda: not busy.request.parked, 2 * PATIENCE_S)


@alone
def test_a_single_node_logs_no_dequeue_of_a_worker_that_finds_nothing(calm):
    index = replica_of(calm, NODE).index
    assert Worker(calm, "polling").poll().answer[1] == index


@pytest.mark.slow
def test_a_worker_that_has_got_its_last_response_waits_without_a_log_entry(calm):
    worker = Worker(calm, "waiting")
    worker.poll()
    assert worker.ask().request.parked


@alone
def test_a_repeated_dequeue_takes_the_place_of_the_one_that_waits(calm):
    worker = Worker(calm, "repeating")
    first, second = worker.wait(), worker.wait()
    assert job_ids(first) == []
    do(calm, NODE, ENQUEUE)
    assert job_ids(second) == [1]


@pytest.mark.slow
def test_a_repeated_dequeue_takes_the_share_of_the_one_that_is_in_the_log(calm):
    """The worker has given up the first dequeue, and so the log releases its job."""
    Worker(calm, "other").poll(busy=SLOTS)
    do(calm, NODE, ENQUEUE)
    worker = Worker(calm, "repeating")
    worker.ask()
    second = worker.ask()
    assert list(replica_of(calm, NODE).roster.by_key["repeating.0"].asking) == [second.request]
    answered(calm, second)
    assert job_ids(second) == [1]


@pytest.mark.slow
def test_a_job_does_not_wait_for_a_worker_whose_dequeue_is_already_in_the_log(calm):
    leader, follower, _ = leader_and_others(calm)
    idle, busy = Worker(calm, "idle", follower).wait(1), Worker(calm, "busy", follower).wait(busy=SLOTS - 1)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    for _ in range(2):
        added = operate(calm, follower, ENQUEUE)
        let_pass(calm, 0.01)
    proposals.release()
    answered(calm, added)
    assert (job_ids(idle), job_ids(busy), busy.answer[1]) == ([1], [2], added.answer[1])


@pytest.fixture
def frozen(calm):
    """An idle worker waits at a frozen follower, and a job is ready. Returns a worker of the other follower."""
    _, follower, other = leader_and_others(calm)
    Worker(calm, "frozen", other).wait()
    calm.nodes[other].paused_until_s = calm.world.now_s + 60
    do(calm, follower, ENQUEUE)
    return Worker(calm, "busy", follower)


@pytest.mark.slow
@pytest.mark.parametrize(("ended", "expected"), [(0, [1]), (1, [])])
def test_a_poll_gets_the_job_of_a_less_busy_worker_unless_it_comes_with_a_report(frozen, ended, expected):
    assert job_ids(frozen.poll(busy=SLOTS - 1, ended=ended)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("busy", [SLOTS - 1, SLOTS])
def test_a_waiting_worker_leaves_a_job_to_a_less_busy_worker_only_for_a_moment(calm, frozen, busy):
    asked = frozen.ask(busy=busy)
    let_pass(calm, 0.8 * PATIENCE_S)
    assert asked.reply is None
    let_pass(calm, 0.7 * PATIENCE_S)
    assert job_ids(asked) == [1]


@pytest.mark.slow
def test_a_node_that_has_left_a_job_to_another_worker_does_not_spin_after_it_has_lost_its_leader(calm, frozen):
    leader, follower, _ = leader_and_others(calm)
    asked = frozen.ask(busy=SLOTS - 1)
    until(calm, lambda: asked.request.parked)
    let_pass(calm, 0.02)
    calm.crash(leader, wipe=False)
    consensus_of(calm, follower)._leader = None  # as if its election timeout had ended just now
    let_pass(calm, 2 * PATIENCE_S)
    assert replica_of(calm, follower).wait_s_max() > 0


@pytest.mark.slow
def test_a_worker_gets_only_its_free_slots_of_the_jobs_that_it_had_left_to_a_worker_that_stops(calm, frozen):
    _, follower, _ = leader_and_others(calm)
    do(calm, follower, ENQUEUE)
    asked = frozen.ask(busy=SLOTS - 1)
    until(calm, lambda: asked.request.parked)
    let_pass(calm, 0.01)
    calm.nodes[follower].paused_until_s = calm.world.now_s + PATIENCE_S
    replica_of(calm, follower).roster.note_load(ipc.Load("frozen", busy=0, slots=0))
    answered(calm, asked)
    assert job_ids(asked) == [1]
