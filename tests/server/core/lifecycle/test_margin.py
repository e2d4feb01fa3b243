"""Work that has begun can finish in a full cluster. At a limit of 64 jobs, each part of the margin holds 8 jobs."""

import pytest

from cqueue.server.core.lifecycle.margin import NO_CAPACITY
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_3, V1_4, V1_5, V1_6
from cqueue.server.core.types.jobs import GroupKeys, Options, Unique
from cqueue.server.core.types.queries import CountLeft, Diagnose
from tests.server.core.driver import given_a_dead_job, is_sound
from tests.server.core.families import DAY_MS, kill, take

MANY = 10**9
TOMORROW = Options(delay_ms=DAY_MS)


@pytest.fixture
def full(shop):
    shop.perform(ops.SetBounds(64, MANY))
    shop.enqueue(*["order"] * 64, tags={"shop": "north"})
    return shop


def spawn(queue, count, /, parent="order", kind="page", step="parts", **new):
    """Let the next job add children, or without a step next jobs. If they are refused, release it as a worker does."""
    lease = take(queue, parent)
    then = {"held": ops.Held(*lease, DAY_MS, step)} if step else {"conclusion": ops.Conclusion(*lease)}
    news = [ops.NewJob(kind, **{"payload": b"null", **new})] * count
    is_added = queue.settle(ops.Spawn([ops.Spawning(*lease, news, step, **then)])) != "queue_full"
    if not is_added:
        queue.release(*lease, 5_000)
    return is_added


def conclude_all(queue, kind):
    queue.perform(ops.Conclude(list(map(ops.Conclusion, queue.dequeue_ids(100, types=(kind,))))))


def test_children_exceed_the_limit_and_go_first_but_a_producer_is_refused(full):
    assert spawn(full, 3)
    assert full.perform(ops.Enqueue([ops.NewJob("mail", b"1")]))[0].code == "queue_full"
    assert full.dequeue_ids(4) == [65, 66, 67, 2]


@pytest.mark.parametrize(("orders", "following"), [(20, 2), (40, 41)])
def test_children_go_first_only_if_the_cluster_is_half_full(shop, orders, following):
    shop.perform(ops.SetBounds(64, MANY))
    shop.enqueue(*["order"] * orders)
    spawn(shop, 3, options=Options(group_keys=GroupKeys(limit="host")))
    assert shop.dequeue_ids() == [following]


def test_an_old_entry_has_no_margin(queue):
    queue.level = V1_3
    queue.perform(ops.SetBounds(64, MANY))
    queue.enqueue(*["order"] * 64)
    assert not spawn(queue, 3)


def test_the_oldest_family_has_its_part_whatever_the_others_hold(full):
    assert spawn(full, 2, kind="chapter")
    assert [spawn(full, 4), spawn(full, 2)] == [True, False]
    assert [spawn(full, 2, "page", "line"), spawn(full, 2, "page", "line")] == [True, False]
    assert [spawn(full, 3, "chapter"), spawn(full, 3, "chapter")] == [True, True]


def test_a_family_may_fill_the_shared_part_while_the_older_one_rests(full):
    assert spawn(full, 2, options=Options(delay_ms=DAY_MS))
    assert spawn(full, 8)


def test_the_customer_of_the_oldest_family_leaves_room_and_holds_no_other_customer_back(shop):
    shop.perform(ops.SetBounds(64, MANY))
    shop.enqueue(*["order"] * 63, group_keys=GroupKeys("slow"))
    shop.enqueue("order", group_keys=GroupKeys("quick"), delay_ms=1_000)
    assert [spawn(shop, 4), spawn(shop, 4)] == [True, False]

    shop.pass_time(1_000)

    assert [spawn(shop, 4), spawn(shop, 4)] == [False, True]
    assert list(shop.machine.state.margin.families) == [1, 64]


def test_an_older_family_that_is_too_large_rests(full):
    assert spawn(full, 1, kind="chapter")
    assert not spawn(full, 9, "chapter")
    assert spawn(full, 8)


@pytest.mark.parametrize("wish", [{}, {"types": ("order", "page")}, {"tags": {"shop": "north"}}, {"weights": (1,)}])
def test_a_waiter_holds_back_its_type_until_it_gets_its_room(full, wish):
    assert [spawn(full, 8), spawn(full, 8)] == [True, False]
    pages = full.dequeue_ids(8)
    assert is_sound(full)
    assert full.dequeue_ids(9, **wish) == []
    assert full.explain(2).reasons == ["delayed", "spawn_refused"]
    assert full.explain(3).reasons == ["next", "cluster_full"]
    assert full.machine.query(CountLeft(ops.Dequeue(1, **wish))).ready

    full.perform(ops.Conclude(list(map(ops.Conclusion, pages))))
    assert full.dequeue_ids(9, **wish) == [1]
    full.conclude(1)
    assert spawn(full, 8, queue="others")
    assert full.dequeue_ids(2, **wish) == [3, 4]


@pytest.mark.parametrize(("level", "delivered"), [(V1_5, [4]), (V1_4, [])])
def test_a_waiter_holds_nothing_back_while_all_families_in_the_margin_sleep(queue, level, delivered):
    queue.level = level
    queue.perform(ops.SetBounds(64, MANY))
    queue.enqueue(*["order"] * 64)
    assert [spawn(queue, 8, options=TOMORROW) for _ in range(3)] == [True, True, False]
    queue.restart()
    assert queue.dequeue_ids() == delivered


def test_many_waiters_hold_back_their_type_although_all_families_sleep(full, limit):
    limit(OVERSIZED_WAITERS_MAX=3)
    assert [spawn(full, 8, options=TOMORROW) for _ in range(5)] == [True, True, False, False, False]
    assert full.dequeue_ids() == []


@pytest.mark.parametrize(("examined", "delivered"), [(9, [4]), (8, [])])
def test_any_number_of_families_can_sleep_but_a_huge_family_counts_as_awake(full, limit, examined, delivered):
    assert [spawn(full, 8, options=TOMORROW) for _ in range(2)] == [True, True]
    limit(OLDER_FAMILIES_MAX=examined)
    assert not spawn(full, 8)
    assert full.dequeue_ids() == delivered


def test_a_family_that_waits_for_the_room_of_sleeping_families_holds_nothing_back(full):
    assert [spawn(full, count, options=TOMORROW) for count in (8, 6)] == [True, True]
    assert spawn(full, 1, kind="order")
    assert [spawn(full, 4), spawn(full, 4)] == [False, False]
    assert full.dequeue_ids() == [5]


def test_a_waiter_tries_again_and_opens_its_gate_as_soon_as_the_families_have_gone_to_sleep(full):
    assert [spawn(full, 1), spawn(full, 4, options=TOMORROW), spawn(full, 8)] == [True, True, False]
    full.release(*take(full, "page"), DAY_MS)
    assert not spawn(full, 8)
    assert full.dequeue_ids() == [4]


@pytest.mark.parametrize("change", [ops.Cancel([2]), ops.Purge([2]), ops.Update([2], ops.Changes(delay_ms=9))])
def test_a_waiter_that_an_operator_takes_away_holds_nothing_back(full, change):
    assert [spawn(full, 8), spawn(full, 8)] == [True, False]
    full.perform(change)
    assert take(full, "order")[0] == 3


def test_a_family_that_is_too_large_waits_without_growing_until_the_limit_is_raised(full, wording):
    sizes = set()
    for _ in range(4):
        full.pass_time(5_000)
        assert not spawn(full, 9)
        sizes.add(full.machine.state.taken_bytes)
    assert len(sizes) == 1
    assert [change.error for change in full.details(1).changes] == [None, NO_CAPACITY]
    assert full.explain(1).refusal == wording
    assert take(full, "order")[0] == 2
    full.perform(ops.SetBounds(100, MANY))
    assert take(full, "order")[0] == 1


def test_a_job_from_the_end_of_the_line_waits_at_its_own_place(shop):
    shop.perform(ops.SetBounds(8, MANY))
    shop.enqueue("order", *["mail"] * 7)
    for _ in range(2):
        shop.fail(*take(shop, "order"), retry_in_ms=1)
        shop.pass_time(1)
    assert not spawn(shop, 9)
    shop.pass_time(5_000)
    assert shop.dequeue_ids() == [1]


def test_next_jobs_hold_their_loan_until_they_end(full):
    assert [spawn(full, count, step="") for count in (9, 5, 2)] == [True, True, False]
    conclude_all(full, "page")
    assert take(full, "order")[0] == 3


def test_a_job_can_hand_a_large_payload_on_to_one_next_job(shop):
    payload = b"1" * 20_000
    shop.enqueue(*["order"] * 10, payload=payload)
    shop.perform(ops.SetBounds(MANY, shop.machine.state.taken_bytes))
    assert all(spawn(shop, 1, step="", payload=payload) for _ in range(10))


def test_a_duplicate_borrows_nothing(full):
    assert all(spawn(full, 2, step="", options=Options(unique=Unique("k"))) for _ in range(3))
    assert list(full.machine.state.margin.loans) == [65]


def test_a_waiter_is_replaced_by_a_newer_job_with_its_unique_key(shop):
    shop.perform(ops.SetBounds(2, MANY))
    shop.enqueue("order", unique=Unique("k", "queued"))
    lease = take(shop, "order")
    shop.enqueue("order", unique=Unique("k", "queued"))
    assert shop.settle(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("page", b"1")] * 2, "parts")])) == "queue_full"
    assert shop.release(*lease, 5_000) == "CANCELLED"


def test_the_margin_evicts_no_dead_job(shop):
    dead = given_a_dead_job(shop, payload=b"1" * 50_000)
    shop.enqueue("order")
    shop.perform(ops.SetBounds(MANY, shop.machine.state.taken_bytes))
    assert spawn(shop, 3)
    assert shop.status(dead) == "DEAD"


def test_a_job_that_only_a_full_queue_refuses_holds_nothing_back(shop):
    given_a_dead_job(shop, payload=b"1" * 50_000)
    shop.set_queue("small", max_depth=20)
    shop.enqueue("mail", queue="small")
    shop.enqueue("order")
    shop.perform(ops.SetBounds(MANY, shop.machine.state.taken_bytes))
    assert not spawn(shop, 20, step="", queue="small")
    assert not shop.machine.state.margin.waiters


def test_the_children_of_dead_parents_close_the_margin_until_they_are_purged(shop):
    shop.enqueue(*["order"] * 3)
    shop.enqueue("ballast", payload=b"1" * 100_000)
    shop.perform(ops.SetBounds(MANY, shop.machine.state.taken_bytes))
    for _ in range(2):
        assert spawn(shop, 10)
        conclude_all(shop, "page")
        kill(shop, "order")
    assert not spawn(shop, 10)
    shop.purge(1)
    assert spawn(shop, 10)


def test_children_that_come_in_several_requests_add_up_to_one_loan(full):
    lease, news = take(full, "order"), [ops.NewJob("page", b"null")] * 2
    for offset in (0, 2):
        full.settle(ops.Spawn([ops.Spawning(*lease, news, "parts", offset=offset)]))
    assert full.machine.state.margin.size_of(1).jobs == 4


def test_the_resting_families_of_one_customer_do_not_fill_the_shared_part(shop):
    shop.perform(ops.SetBounds(64, MANY))
    shop.enqueue(*["order"] * 63, group_keys=GroupKeys("slow"))
    shop.enqueue("invoice", group_keys=GroupKeys("quick"))
    assert [spawn(shop, 2, options=Options(delay_ms=DAY_MS)) for _ in range(3)] == [True, True, False]
    assert spawn(shop, 4, "invoice")


def test_a_clean_up_gets_children_although_dead_parents_have_closed_the_margin(shop):
    shop.enqueue(*["order"] * 3, on_failure="undo")
    shop.enqueue("ballast", payload=b"1" * 100_000)
    shop.perform(ops.SetBounds(MANY, shop.machine.state.taken_bytes))
    for _ in range(2):
        assert spawn(shop, 10)
        conclude_all(shop, "page")
        kill(shop, "order")
    assert [spawn(shop, 10), spawn(shop, 2, "undo")] == [False, True]


def test_cancelled_jobs_that_fill_the_memory_leave_a_share_to_results(shop):
    dead = given_a_dead_job(shop)
    flood, mails = shop.enqueue(*["import"] * 20, payload=b"1" * 5_000), shop.enqueue("mail", "mail")
    shop.perform(ops.Cancel(flood))
    shop.perform(ops.SetBounds(MANY, shop.machine.state.taken_bytes))
    for _ in mails:
        shop.perform(ops.Conclude([ops.Conclusion(*take(shop, "mail"), b"1" * 4_000)]))
    shop.pass_time(1)
    assert [shop.status(each) for each in (dead, flood[3], *mails)] == ["DEAD", "CANCELLED", "CONCLUDED", "CONCLUDED"]
    assert (shop.machine.state.jobs.get(flood[0]), reported_deletions(shop)) == (None, {})


@pytest.mark.parametrize(("level", "expire"), [(V1_6, True), (V1_5, False)])
def test_jobs_that_results_displace_are_reported_if_they_have_expired_or_at_level_14(queue, level, expire):
    queue.level = level
    flood = queue.enqueue(*["import"] * 20, payload=b"1" * 5_000, expires_in_ms=int(expire))
    queue.enqueue("mail")
    queue.pass_time(1)
    queue.perform(ops.Cancel(flood))
    queue.perform(ops.SetBounds(MANY, queue.machine.state.taken_bytes))
    conclude_all(queue, "mail")
    queue.pass_time(1)
    assert list(reported_deletions(queue)) == ["default"]


def reported_deletions(queue):
    findings = queue.machine.query(Diagnose(None)).findings
    return {each.subject: each.detail for each in findings if each.code == "dead_deleted"}


def given_expired_payouts_beside_a_backlog(queue):
    queue.enqueue("payout", "payout", queue="payouts", payload=b"1" * 2_000, expires_in_ms=1)
    queue.enqueue("mail")
    conclude_all(queue, "mail")
    queue.enqueue(*["import"] * 20, payload=b"1" * 5_000)
    queue.pass_time(1)
    queue.perform(ops.SetBounds(MANY, queue.machine.state.taken_bytes))
    queue.pass_time(1)


@pytest.mark.parametrize(("level", "kept"), [(V1_5, 2), (V1_4, 0)])
def test_results_do_not_displace_a_few_expired_jobs_because_of_a_backlog(queue, level, kept):
    queue.level = level
    given_expired_payouts_beside_a_backlog(queue)
    assert [job.status for job in queue.machine.state.jobs].count("EXPIRED") == kept
    assert reported_deletions(queue) == {}


def test_the_status_reports_the_expired_jobs_that_a_producer_has_evicted(shop, wording):
    given_expired_payouts_beside_a_backlog(shop)
    shop.enqueue("import", payload=b"1" * 4_000)
    shop.restart()
    assert reported_deletions(shop) == wording


def test_a_waiter_is_not_woken_for_room_that_its_waking_would_use_up(shop):
    state = shop.machine.state
    shop.enqueue("order")
    shop.perform(ops.SetBounds(MANY, state.taken_bytes))
    assert not spawn(shop, 9)
    shop.perform(ops.SetBounds(MANY, state.taken_bytes + state.margin.waiters[1].growth.bytes))
    assert shop.status(1) == "SCHEDULED"
    shop.perform(ops.SetBounds(MANY, MANY))
    assert shop.status(1) == "QUEUED"
