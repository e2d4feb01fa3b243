"""A job with `on_failure` gets one clean-up when it fails, and cannot run again unnoticed once that has begun."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_6, V0_7, level_of
from cqueue.server.core.types.jobs import Attribute, DependsOn, GroupKeys, Options, Unique
from tests.compatibility import replicated_texts
from tests.server.core.driver import LEASE_MS, Driver
from tests.simulation.compared import Compared

UNDONE: Final = Options(on_failure="undo")


def take(queue: Compared, kind: str) -> tuple[int, int]:
    """The id and the lease token of the next job of this type."""
    [job] = queue.dequeue(types=(kind,))
    return job.id, job.lease_token


def dead_order(queue: Compared) -> None:
    """Let job 1 die. Its clean-up is job 2."""
    queue.enqueue("order", on_failure="undo")
    queue.fail(*take(queue, "order"), retryable=False)


def start_child(queue: Compared, parent: tuple[int, int], kind: str, options: Options | None = None) -> None:
    """Give a leased job one child."""
    queue.settle(ops.Spawn([ops.Spawning(*parent, [ops.NewJob(kind, b"null", options=options)], "parts")]))


ENDS: Final[dict[str, Callable[[Compared], Any]]] = {
    "fails": lambda queue: queue.fail(*take(queue, "order")),
    "loses its worker": lambda queue: (take(queue, "order"), queue.pass_time(LEASE_MS)),
    "is cancelled": lambda queue: queue.cancel(1),
    "expires": lambda queue: queue.pass_time(9_000),
}


@pytest.mark.parametrize("end", ENDS)
def test_a_job_that_ends_without_success_gets_one_cleanup(shop: Compared, end: str) -> None:
    """The clean-up has the job's attributes, depends on the job, and does not expire with its queue's setting."""
    attributes = {"tenant": Attribute("String", "ada")}
    shop.set_queue(expires_in_ms=9_000, retention_jobs=0)
    shop.enqueue("order", on_failure="undo", max_attempts=1, attributes=attributes)
    ENDS[end](shop)
    shop.pass_time(60_000)

    cleanup = shop.job(2)
    assert (cleanup.type, cleanup.status, cleanup.payload) == ("undo", "QUEUED", b'{"job_id":1}')
    assert (shop.details(2).attributes, shop.job(1).cleanup.job_id, shop.status(3)) == (attributes, 2, "not_found")
    shop.conclude(*take(shop, "undo"))
    assert shop.status(1) == "gone"


def test_a_success_and_a_purge_start_no_cleanup(shop: Compared) -> None:
    """Neither does a job that a debounced enqueue replaces; it gets the `on_failure` of the new request."""
    shop.enqueue("order", "order", on_failure="undo")
    shop.conclude(*take(shop, "order"))
    shop.purge(2)
    for kind in ("undo", "refund"):
        shop.enqueue("order", on_failure=kind, unique=Unique("k"), debounce_ms=0)
    assert (shop.job(3).cleanup.type, shop.status(4)) == ("refund", "not_found")


def test_the_cleanup_waits_for_the_lease_and_for_all_descendants(shop: Compared) -> None:
    """A cancelled child ends at once, while the grandchild still runs."""
    shop.enqueue("order", on_failure="undo")
    order = take(shop, "order")
    start_child(shop, order, "ship")
    start_child(shop, ship := take(shop, "ship"), "label")
    shop.release(*ship, 60_000, "parts")
    label = take(shop, "label")

    shop.cancel(1)
    assert shop.status(4) == "not_found"
    shop.release(*order)
    shop.pass_time(1)
    assert (shop.statuses(1, 2, 3, 4), shop.explain(4).reasons) == (
        ["CANCELLED", "CANCELLED", "IN_PROGRESS", "BLOCKED"],
        ["cleanup_waits"],
    )
    shop.conclude(*label)
    assert shop.status(4) == "QUEUED"


def test_the_cleanup_starts_when_the_link_to_a_running_grandchild_is_purged(shop: Compared) -> None:
    """That needs `force`. The purge cancels the grandchild, whose end could no longer reach the clean-up."""
    shop.enqueue("order", on_failure="undo")
    start_child(shop, order := take(shop, "order"), "ship")
    start_child(shop, ship := take(shop, "ship"), "label")
    take(shop, "label")
    for job in (ship, order):
        shop.fail(*job, retryable=False)
    assert shop.status(4) == "BLOCKED"
    shop.settle(ops.Purge([2], force=True))
    assert shop.status(4) == "QUEUED"


def test_a_late_conclusion_is_refused_once_there_is_a_cleanup(shop: Compared) -> None:
    """Although the queue accepts late conclusions."""
    shop.set_queue(accept_late_conclude=True)
    shop.enqueue("order", on_failure="undo", max_attempts=1)
    order = take(shop, "order")
    shop.pass_time(LEASE_MS)
    assert shop.conclude(*order) == "lease_lost"


def test_a_redrive_cancels_a_cleanup_that_has_not_begun(shop: Compared) -> None:
    """That clean-up can never run, and a second failure adds a new one."""
    dead_order(shop)
    assert (shop.redrive(1), shop.status(2), shop.redrive(2)) == ("QUEUED", "CANCELLED", "not_dead")
    shop.cancel(1)
    assert (shop.status(3), shop.redrive(2)) == ("QUEUED", "not_dead")


def test_a_redrive_needs_force_once_the_cleanup_has_begun(shop: Compared) -> None:
    """Even that is refused while the clean-up runs. A clean-up that has failed can be redriven itself."""
    dead_order(shop)
    undo, forced = take(shop, "undo"), ops.Redrive([1], force=True)
    assert shop.settle(forced) == "cleanup_begun"
    shop.fail(*undo, retryable=False)
    assert (shop.redrive(1), shop.redrive(2)) == ("cleanup_begun", "QUEUED")
    assert (shop.settle(forced), shop.status(2)) == ("QUEUED", "CANCELLED")


def test_a_dead_letter_is_cleaned_up_in_the_queue_in_which_it_failed(shop: Compared) -> None:
    """It gets no second clean-up in the dead-letter queue, and can leave that queue only by a redrive."""
    shop.set_queue(dead_letter_queue="failed")
    shop.enqueue("order", on_failure="undo", unique=Unique("k"))
    shop.fail(*take(shop, "order"), retryable=False)
    assert (shop.update(1, queue="archive"), shop.status(2)) == ("cleanup_pending", "QUEUED")
    shop.conclude(*take(shop, "undo"))
    shop.enqueue("order", queue="failed", unique=Unique("k"), debounce_ms=0)
    assert (shop.cancel(1), shop.redrive(1), shop.status(3)) == ("CANCELLED", "QUEUED", "not_found")

    assert (shop.update(1, queue="other"), shop.redrive(1)) == ("cleanup_begun", "cleanup_begun")
    assert (shop.settle(ops.Redrive([1], force=True)), shop.job(1).queue) == ("QUEUED", "default")


def leased_dead_letter(queue: Driver) -> tuple[int, int]:
    """Let job 1 move to the queue `failed`, and lease it there. Its clean-up is job 2."""
    queue.set_queue(dead_letter_queue="failed")
    dead_order(queue)
    [job] = queue.dequeue(queues=("failed",))
    return job.id, job.lease_token


@pytest.mark.parametrize("adds", ["step", "child"])
def test_a_dead_letter_with_a_cleanup_dies_if_its_consumer_continues_it(shop: Compared, adds: str) -> None:
    """A consumer that only reports the dead letter may still log, and conclude it."""
    lease = leased_dead_letter(shop)
    assert shop.progress(*lease, note="reporting") == "IN_PROGRESS"
    if adds == "step":
        assert shop.progress(*lease, ship=b"1") == "lease_lost"
    else:
        start_child(shop, lease, "ship")
    assert (shop.statuses(1, 2, 3), shop.steps(1)) == (["DEAD", "QUEUED", "not_found"], {})
    assert shop.changes(1)[-1].error == replicated_texts.UNDONE.format(cleanup=2)


def test_a_dead_letter_with_a_cleanup_moves_to_no_second_dead_letter_queue(shop: Compared) -> None:
    """A redrive from there would return the job to the first one, and cancel its clean-up for good."""
    lease = leased_dead_letter(shop)
    shop.set_queue("failed", dead_letter_queue="archive")
    assert (shop.fail(*lease, retryable=False), shop.job(1).queue) == ("DEAD", "failed")
    assert (shop.redrive(1), shop.job(1).queue, shop.status(2)) == ("QUEUED", "failed", "QUEUED")


def test_a_dead_letter_with_a_cleanup_could_continue_at_level_7() -> None:
    queue = Driver(V0_7)
    assert queue.progress(*leased_dead_letter(queue), ship=b"1") == "IN_PROGRESS"


def charged_dead_letter(queue: Driver) -> None:
    """Let job 1 store the step `charge`, and move to the queue `failed`. Its clean-up is job 2."""
    queue.set_queue(dead_letter_queue="failed", max_attempts=1)
    queue.enqueue("order", on_failure="undo")
    queue.progress(*take(queue, "order"), charge=b"1")
    queue.fail(1)


def test_a_dead_letter_keeps_its_steps_until_its_cleanup_has_succeeded(shop: Compared) -> None:
    """A finished dead letter is redriven within its dead-letter queue, so its clean-up is still owed."""
    charged_dead_letter(shop)
    assert (shop.update(1, from_step="charge"), shop.update(1, priority=1)) == ("cleanup_pending", "QUEUED")
    shop.cancel(1)
    lease = take(shop, "undo")
    assert shop.settle(ops.Redrive([1], "charge", force=True)) == "cleanup_pending"
    shop.fail(*lease, retryable=False)
    assert (shop.redrive(1, "charge"), shop.steps(1)) == ("cleanup_pending", {"charge": b"1"})
    shop.redrive(2)
    shop.conclude(*take(shop, "undo"))
    assert (shop.redrive(1, "charge"), shop.steps(1)) == ("QUEUED", {})


def test_a_dead_letter_can_move_back_from_a_step_because_that_cancels_its_cleanup(shop: Compared) -> None:
    charged_dead_letter(shop)
    assert (shop.redrive(1, "charge"), shop.steps(1), shop.status(2)) == ("QUEUED", {}, "CANCELLED")


def test_a_dead_letter_could_lose_its_steps_before_its_cleanup_at_level_7() -> None:
    queue = Driver(V0_7)
    charged_dead_letter(queue)
    assert (queue.update(1, from_step="charge"), queue.steps(1)) == ("QUEUED", {})


def test_a_parent_that_is_redriven_skips_children_whose_cleanup_has_begun(shop: Compared) -> None:
    """The outcome counts them. A dependent with such a clean-up stays cancelled, too."""
    shop.enqueue("order")
    start_child(shop, order := take(shop, "order"), "ship", UNDONE)
    shop.enqueue("mail", on_failure="undo", depends_on=DependsOn((1,)))
    shop.fail(*take(shop, "ship"), retryable=False)
    shop.fail(*order, retryable=False)
    for _ in range(2):
        shop.conclude(*take(shop, "undo"))

    [settled] = shop.perform(ops.Redrive([1]))
    assert (settled.outcomes[0].skipped, shop.statuses(1, 2, 3)) == (1, ["QUEUED", "DEAD", "CANCELLED"])


def test_a_child_does_not_run_again_beside_the_cleanup_of_its_parent(shop: Compared) -> None:
    """A redrive of the parent runs both again."""
    shop.enqueue("order", on_failure="undo")
    start_child(shop, order := take(shop, "order"), "ship")
    shop.fail(*take(shop, "ship"), retryable=False)
    shop.fail(*order, retryable=False)
    assert shop.redrive(2) == "cleanup_begun"
    assert shop.settle(ops.Redrive([2], force=True)) == "QUEUED"
    shop.fail(*take(shop, "ship"), retryable=False)
    assert (shop.redrive(1), shop.statuses(2, 3)) == ("QUEUED", ["QUEUED", "CANCELLED"])


def test_a_child_needs_force_once_its_parent_with_a_cleanup_has_given_it_up(shop: Compared) -> None:
    """A refunded parent that is deleted must not leave its shipment behind for the next redrive of the queue."""
    shop.enqueue("order", on_failure="undo")
    start_child(shop, order := take(shop, "order"), "ship")
    for job in (take(shop, "ship"), order):
        shop.fail(*job, retryable=False)
    shop.conclude(*take(shop, "undo"))
    shop.purge(1)
    assert (shop.redrive(2), shop.settle(ops.Redrive([2], force=True))) == ("cleanup_begun", "QUEUED")


def test_the_cleanup_waits_for_a_running_child_that_was_replaced(shop: Compared) -> None:
    """The parent has forgotten that child's step. A second group of children ends first."""
    shop.enqueue("order", on_failure="undo")
    start_child(shop, order := take(shop, "order"), "ship")
    ship = take(shop, "ship")
    shop.release(*order, 60_000, "parts")
    shop.redrive(1, "parts")
    start_child(shop, order := take(shop, "order"), "pack")
    shop.purge(3)
    shop.fail(*order, retryable=False)
    assert shop.status(4) == "BLOCKED"
    shop.conclude(*ship)
    assert shop.status(4) == "QUEUED"


def test_the_dependents_of_a_job_with_a_cleanup_do_not_run_without_it(shop: Compared) -> None:
    """That also holds for their own dependents. A forced redrive of the job brings them all back."""
    shop.enqueue("order", on_failure="undo")
    for parent_id in (1, 2):
        shop.enqueue("ship", depends_on=DependsOn((parent_id,)))
    shop.fail(*take(shop, "order"), retryable=False)
    shop.conclude(*take(shop, "undo"))
    assert [shop.redrive(job_id) for job_id in (1, 2, 3)] == ["cleanup_begun"] * 3
    shop.settle(ops.Redrive([1], force=True))
    assert shop.statuses(1, 2, 3) == ["QUEUED", "BLOCKED", "BLOCKED"]


def test_a_cleanup_is_not_lost_to_a_purge_by_filter_or_to_an_expiry(shop: Compared) -> None:
    """If it dies, it still keeps the failed job, so that it can be redriven."""
    dead_order(shop)
    assert {shop.settle(ops.Purge([2], by_filter=True)), shop.update(2, expires_in_ms=1)} == {"cleanup_pending"}
    shop.fail(*take(shop, "undo"), retryable=False)
    assert shop.purge(1) == "cleanup_pending"


def test_a_failed_job_is_purged_only_with_force_until_its_cleanup_has_ended(shop: Compared) -> None:
    """The clean-up is then cancelled, because it could not read the job."""
    dead_order(shop)
    assert shop.purge(1) == "cleanup_pending"
    shop.settle(ops.Purge([1], force=True))
    assert shop.statuses(1, 2) == ["gone", "CANCELLED"]


def test_a_full_cluster_and_a_full_quota_have_room_for_the_cleanups(shop: Compared) -> None:
    """It was counted at the enqueue."""
    shop.enqueue("order", "order", on_failure="undo", attributes={"tenant": Attribute("String", "ada")})
    shop.perform(ops.SetQuota("*", 1 << 20))
    state = shop.machine.state
    taken = state.taken_bytes, state.accounts.quotas["*"].bytes
    shop.perform(ops.SetBounds(2, taken[0]), ops.SetQuota("*", taken[1]), ops.Cancel([1, 2]))

    assert shop.statuses(3, 4) == ["QUEUED", "QUEUED"]
    assert (state.taken_bytes <= taken[0], state.accounts.quotas["*"].bytes <= taken[1]) == (True, True)


def test_a_search_can_leave_out_cleanups(shop: Compared) -> None:
    """A cancel by filter uses that, or it would cancel the clean-ups that it has just caused."""
    dead_order(shop)
    assert [job.id for job in Driver.page(shop, without_cleanups=True).jobs] == [1]


def test_cleanups_need_feature_level_7() -> None:
    """A new leader may still write entries of the level before."""
    new = ops.NewJob("order", b"null", options=UNDONE)
    assert {level_of(ops.Enqueue([new])), level_of(ops.Spawn([ops.Spawning(1, 1, [new])]))} == {V0_7}
    assert Driver(V0_6).perform(ops.Enqueue([new]))[0].code == "not_upgraded"


def test_a_cleanup_that_has_died_stays_where_it_can_be_redriven(shop: Compared) -> None:
    """It moves to no dead-letter queue, and no purge by a filter deletes it."""
    dead_order(shop)
    shop.set_queue(dead_letter_queue="failed")
    assert shop.fail(*take(shop, "undo"), retryable=False) == "DEAD"
    assert (shop.settle(ops.Purge([2], by_filter=True)), shop.redrive(2)) == ("cleanup_pending", "QUEUED")


def test_a_child_is_not_purged_while_a_cleanup_has_to_wait_for_its_children(shop: Compared) -> None:
    """The grandchild would ship the order after the refund."""
    shop.enqueue("order", on_failure="undo")
    start_child(shop, take(shop, "order"), "pack")
    start_child(shop, pack := take(shop, "pack"), "ship")
    shop.release(*pack)
    ship = take(shop, "ship")
    assert shop.purge(2) == "cleanup_pending"
    shop.conclude(*ship)
    assert shop.purge(2) == "QUEUED"


def test_a_cleanup_takes_the_position_of_its_job_in_the_order(shop: Compared) -> None:
    """Whether that job was the first of its key or not, and also after a restart."""
    shop.enqueue(*["turn"] * 5, on_failure="undo", order_key="chat")
    for job_id in (4, 1, 3):
        shop.cancel(job_id)
    shop.restart()
    ran = []
    while jobs := shop.dequeue(count=9):
        [job] = jobs
        ran.append((job.type, job.cleanup.failed_id or job.id))
        shop.conclude(job.id, job.lease_token)
    assert ran == [("undo", 1), ("turn", 2), ("undo", 3), ("undo", 4), ("turn", 5)]


def test_a_redriven_job_takes_its_position_back_from_its_cleanup(shop: Compared) -> None:
    """The next job of the key keeps waiting."""
    shop.enqueue("turn", "turn", on_failure="undo", order_key="chat")
    shop.fail(*take(shop, "turn"), retryable=False)
    shop.redrive(1)
    assert [shop.status(job_id) for job_id in (1, 2, 3)] == ["QUEUED", "BLOCKED", "CANCELLED"]


@pytest.mark.parametrize(("key", "attempts", "expected"), [("", 0, (6, 20)), ("ada", 3, (7, 3))])
def test_a_cleanup_has_the_turn_of_its_job_and_its_own_retries(
    shop: Compared, key: str, attempts: int, expected: tuple[int, int]
) -> None:
    """It goes before the backlog, unless it would take the turns of other fairness keys."""
    keys = GroupKeys(key) if key else None
    shop.enqueue("order", on_failure="undo", priority=7, group_keys=keys, cleanup_max_attempts=attempts)
    shop.fail(*take(shop, "order"), retryable=False)
    assert (shop.job(2).priority, shop.job(2).max_attempts, shop.job(2).fairness_key) == (*expected, key)


def test_a_cleanup_has_no_keys_and_no_retries_of_its_own_at_level_7() -> None:
    """A member of version 0.7 has to compute the same job."""
    queue = Driver(V0_7)
    queue.enqueue("turn", on_failure="undo", order_key="chat")
    queue.cancel(1)
    assert (queue.job(2).order_key, queue.job(2).max_attempts) == ("", 0)
