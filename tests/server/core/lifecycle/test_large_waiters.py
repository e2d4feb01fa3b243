"""The steps of the jobs that wait for room cannot make a full cluster outgrow its memory."""

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_5, V1_6
from cqueue.server.core.types.jobs import GroupKeys, Options
from tests.server.core.driver import Driver, is_sound
from tests.server.core.families import DAY_MS

MANY = 10**9
PAYLOAD = b"1" * 3_000
CHECKS = [ops.NewJob("check", PAYLOAD, options=Options(delay_ms=DAY_MS))] * 3


def fill(queue, orders=100, **options):
    """Add orders, and make the cluster's limit what they take."""
    queue.enqueue(*["order"] * orders, payload=PAYLOAD, **options)
    queue.perform(ops.SetBounds(MANY, queue.machine.state.taken_bytes))
    return queue


def work(queue, step_bytes, children=CHECKS):
    """Let each order that is delivered store a step, and add children or wait for room. Returns the refused ids."""
    refused = []
    while ids := queue.dequeue_ids(types=("order",)):
        lease = ids[0], queue.job(ids[0]).lease_token
        queue.settle(ops.Progress([ops.Report(*lease, steps=(("quote", b"1" * step_bytes),))]))
        item = ops.Spawning(*lease, children, "checks", held=ops.Held(*lease, DAY_MS, "checks"))
        if queue.settle(ops.Spawn([item])) == "queue_full":
            queue.release(*lease, 5_000)
            refused += ids
    return refused


def percent(queue):
    state = queue.machine.state
    return 100 * state.taken_bytes // state.max_bytes


def test_waiters_hold_back_their_type_once_their_steps_take_a_part(shop):
    assert len(work(fill(shop), 4_000)) == 10
    shop.restart()
    assert shop.explain(90).reasons[-1] == "cluster_full"
    assert percent(shop) < 150


def test_all_orders_stored_their_steps_at_level_14():
    older = fill(Driver(V1_5))
    assert len(work(older, 4_000)) > 90
    assert percent(older) > 250


def test_waiters_are_retried_no_more_often_than_at_level_14():
    retries = {}
    for level in (V1_5, V1_6):
        queue = fill(Driver(level))
        waiters = len(work(queue, 4_000))
        count = 0
        for _ in range(300):
            queue.pass_time(1_000)
            count += len(work(queue, 4_000))
        assert len(queue.machine.state.margin.waiters) == waiters
        assert is_sound(queue)
        retries[level] = count / waiters
    assert 0 < retries[V1_6] <= retries[V1_5]


def test_the_waiters_of_one_customer_with_small_steps_hold_back_no_other_customer(shop):
    quick = shop.enqueue("order", group_keys=GroupKeys("quick"), delay_ms=1_000)
    assert len(work(fill(shop, group_keys=GroupKeys("slow")), 100)) > 90
    shop.pass_time(1_000)
    assert work(shop, 100) == []
    assert quick[0] in shop.machine.state.margin.families


def test_fewer_than_eight_waiters_hold_nothing_back_however_large_their_steps(shop):
    assert len(work(fill(shop), 100_000)) == 8


def test_steps_that_fit_below_the_limit_hold_nothing_back(shop):
    shop.enqueue(*["order"] * 20)
    shop.perform(ops.SetBounds(20, 800_000))
    assert len(work(shop, 20_000)) == 20


def test_waiters_that_are_too_large_for_the_margin_hold_back_no_backlog(shop):
    """Only the backlog can free their room, so a closed gate would stay closed."""
    assert len(work(fill(shop), 6_000, children=CHECKS * 30)) == 100


def test_waiters_hold_back_no_backlog_while_only_failed_parents_take_the_margin(shop):
    parents = shop.enqueue(*["import"] * 2, payload=PAYLOAD)
    fill(shop)
    for parent in parents:
        assert shop.dequeue_ids(types=("import",)) == [parent]
        lease = parent, shop.job(parent).lease_token
        shop.settle(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("row", PAYLOAD)] * 8, "rows")]))
        shop.fail(parent, retryable=False)
    assert shop.machine.state.margin.failed.keys() == set(parents)
    assert len(work(shop, 6_000)) == 100


def test_waiters_hold_back_no_backlog_while_all_families_wait_themselves(shop):
    parents = shop.enqueue(*["import"] * 2, payload=PAYLOAD)
    fill(shop)
    for parent in parents:
        assert shop.dequeue_ids(types=("import",)) == [parent]
        lease = parent, shop.job(parent).lease_token
        shop.settle(ops.Spawn([ops.Spawning(*lease, CHECKS * 3, "first")]))
        assert shop.settle(ops.Spawn([ops.Spawning(*lease, CHECKS * 30, "second")])) == "queue_full"
        shop.release(*lease, 5_000)
    assert list(shop.machine.state.margin.families) == parents
    assert len(work(shop, 6_000, children=CHECKS * 3)) == 100


def test_free_room_wakes_the_waiters_and_opens_their_gate(shop):
    waiters = work(fill(shop), 4_000)
    shop.perform(ops.SetBounds(MANY, MANY))
    assert shop.status(waiters[0]) == "QUEUED"
    assert work(shop, 4_000) == []
    assert len(shop.machine.state.children.by_parent) == 100


@pytest.mark.parametrize(
    ("step_bytes", "limit", "wish", "delivered"),
    [
        (3_000, None, {}, 11),
        (90_000, None, {"types": ("order", "mail")}, 8),
        (10, None, {}, 40),
        (3_000, MANY, {}, 40),
        (3_000, None, {"types": ("mail",)}, 40),
    ],
)
def test_beyond_the_limit_a_batch_has_as_many_jobs_as_would_fill_a_part_with_their_steps(
    shop, step_bytes, limit, wish, delivered
):
    shop.enqueue(*["mail"] * 40, priority=900)
    fill(shop, 90)
    [job_id] = shop.dequeue_ids(types=("order",))
    lease = job_id, shop.job(job_id).lease_token
    shop.settle(ops.Progress([ops.Report(*lease, steps=(("quote", b"1" * step_bytes),))]))
    shop.settle(ops.Spawn([ops.Spawning(*lease, CHECKS, "checks", held=ops.Held(*lease, DAY_MS, "checks"))]))
    if limit:
        shop.perform(ops.SetBounds(MANY, limit))
    assert len(shop.dequeue_ids(40, **wish)) == delivered
