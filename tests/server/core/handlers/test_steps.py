"""Steps: what a job keeps of the work of its consumers, and what it waits for."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_5, V0_7, V0_8
from cqueue.server.core.types.jobs import Backoff, GroupKeys, Step, Unique
from cqueue.server.core.types.operations import (
    Changes,
    Held,
    NewWait,
    Progress,
    Release,
    Report,
    SetBounds,
    StepError,
    Update,
)
from cqueue.server.core.types.queries import ListJobs
from tests.server.core.driver import LEASE_MS, START_MS, Driver
from tests.simulation.compared import Compared

DAY_MS = 86_400_000


@pytest.fixture
def queue() -> Driver:
    """One job, which a consumer holds."""
    queue = Driver()
    queue.enqueue("order")
    queue.dequeue()
    return queue


def test_steps_come_with_the_job_at_each_hand_out(queue: Driver) -> None:
    """Whatever has ended the lease before, and in the order in which they were stored."""
    queue.progress(1, charge=b'{"id": 1.10}')
    queue.fail(1, retry_in_ms=0)
    queue.dequeue()
    queue.progress(1, reserve=b"2")
    queue.pass_time(LEASE_MS)
    queue.restart()
    [job] = queue.dequeue()
    assert list(((job.details and job.details.steps) or {}).items()) == [
        ("charge", Step(b'{"id": 1.10}', START_MS, 1)),
        ("reserve", Step(b"2", START_MS, 2)),
    ]


@pytest.mark.parametrize(
    ("wait", "kind"),
    [
        (NewWait(("nap",), constants.DELAY_MS_MAX - DAY_MS), "asleep"),
        (NewWait(("approval",), constants.DELAY_MS_MAX), "answer"),
        (NewWait(("yes", "no"), DAY_MS), "answer"),
        (NewWait(("charge",), DAY_MS), "step_retry"),
    ],
)
def test_a_wait_that_cannot_be_a_sleep_is_named_apart(queue, wait, kind):
    queue.settle(Progress([Report(1, step_errors=(StepError("charge", b"{}", will_retry=True),))]))
    queue.settle(Release([Held(1, waits=(wait,))]))
    assert (queue.explain(1).reasons, queue.explain(1).reason) == (["asleep"], kind)
    assert queue.page(show="summary").reasons == {1: kind}


def test_the_first_value_of_a_step_stays(queue: Driver) -> None:
    """A report can be repeated; one with another value is refused as a whole."""
    assert queue.progress(1, charge=b"1") == "IN_PROGRESS"
    assert queue.progress(1, charge=b"1") == "IN_PROGRESS"
    assert queue.progress(1, percent=50, reserve=b"1", charge=b"2") == "step_exists"
    assert queue.settle(Progress([Report(1, steps=(("a", b"1"), ("a", b"2")))])) == "step_exists"
    assert (queue.steps(1), queue.details(1).percent) == ({"charge": b"1"}, None)


def test_a_job_sleeps_without_a_lease_and_without_an_attempt(queue: Driver) -> None:
    """Then it has the step for which it waited."""
    assert queue.release(1, delay_ms=DAY_MS, wait_for="nap") == "SCHEDULED"
    assert (queue.details(1).waits_for, queue.explain(1).reasons) == ("nap", ["asleep"])
    queue.pass_time(DAY_MS - 1)
    assert queue.dequeue() == []
    queue.pass_time(1)
    assert [job.attempt for job in queue.dequeue()] == [1]
    assert (queue.steps(1), queue.details(1).waits_for) == ({"nap": b"null"}, "")


def test_an_answer_wakes_the_job_that_waits_for_it(queue: Driver) -> None:
    """Another one is kept, and does not."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    assert queue.answer(1, "address", b'"Rome"') == "SCHEDULED"
    assert queue.answer(1, "approval", b"true") == "QUEUED"
    assert queue.steps(1) == {"address": b'"Rome"', "approval": b"true"}
    assert (queue.details(1).steps or {})["approval"].attempt == 0


def test_an_answer_that_comes_first_is_kept(queue: Driver) -> None:
    """The job then does not wait."""
    assert queue.answer(1, "approval", b"true") == "IN_PROGRESS"
    assert queue.release(1, delay_ms=DAY_MS, wait_for="approval") == "QUEUED"
    assert queue.steps(1) == {"approval": b"true"}


def test_an_answer_can_be_repeated_until_the_job_is_forgotten(queue: Driver) -> None:
    """Also with other white space. Another value is refused."""
    queue.answer(1, "approval", b"true")
    assert queue.answer(1, "approval", b"false") == "step_exists"
    queue.answer(1, "note", b'["a b"]')
    assert queue.answer(1, "note", b'[ "a b" ]') == "IN_PROGRESS"
    assert [queue.answer(1, "note", other) for other in (b'["ab"]', b"no JSON")] == ["step_exists"] * 2
    queue.release(1)
    queue.dequeue()
    queue.conclude(1)
    assert queue.answer(1, "approval", b"true") == "CONCLUDED"
    assert queue.answer(1, "address", b"1") == "already_finished"


@pytest.mark.parametrize(
    ("level", "first", "second", "outcome"),
    [
        (8, b'{"ok":true,"by":[{"a":1,"b":1e400}]}', b'{"by": [{"b":1e400,"a":1}], "ok": true}', "step_exists"),
        (8, b'{"a":1,"b":true}', b'{"b":1,"a":true}', "QUEUED"),
        (8, b'{"a":1,"b":"1"}', b'{"b":1,"a":"1"}', "QUEUED"),
        (8, b"[1,2]", b"[2,1]", "QUEUED"),
        (8, b"0.10000000000000000001", b"0.10000000000000000002", "QUEUED"),
        (8, b'"a"', b'"\xff"', "QUEUED"),
        (7, b'{"a":1,"b":2}', b'{"b":2,"a":1}', "QUEUED"),
        (7, b"1", b"no JSON", "QUEUED"),
    ],
)
def test_only_a_new_value_answers_the_next_wait(level: int, first: bytes, second: bytes, outcome: str) -> None:
    """From feature level 8 on, another order of keys makes no new value."""
    queue = Driver(level)
    queue.enqueue("claim")
    queue.dequeue()
    queue.answer(1, "approval", first)
    second_wait = NewWait(("approval",), DAY_MS, answers_seen=1)
    assert queue.settle(Release([Held(1, waits=(second_wait,))])) == "SCHEDULED"
    assert queue.answer(1, "approval", second) == outcome


def test_a_job_that_waits_until_an_operator_lets_it_run_has_no_answer(queue: Driver) -> None:
    """As if the time were over."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    assert queue.update(1, delay_ms=0) == "QUEUED"
    assert queue.steps(1) == {"approval": b"null"}


def test_a_job_can_start_again_from_a_step(queue: Driver) -> None:
    """It forgets what was stored later, and no longer waits."""
    queue.progress(1, charge=b"1", reserve=b"2")
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    assert queue.update(1, from_step="ship") == "step_not_found"
    assert queue.update(1, from_step="reserve") == "QUEUED"
    assert queue.steps(1) == {"charge": b"1"}
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert queue.redrive(1, "ship") == "step_not_found"
    assert queue.status(1) == "DEAD"
    assert queue.redrive(1, "charge") == "QUEUED"
    assert queue.steps(1) == {}


def test_a_job_can_wait_again_for_the_same_step(queue: Driver) -> None:
    """An operator gives people more time."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    assert queue.update(1, from_step="approval", delay_ms=1_000) == "SCHEDULED"
    queue.pass_time(1_000)
    assert queue.steps(1) == {}


def test_a_job_that_was_cancelled_while_it_waited_waits_anew(queue: Driver) -> None:
    """It has no step for that."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    queue.cancel(1)
    assert queue.redrive(1) == "QUEUED"
    assert queue.steps(1) == {}


def test_a_dead_letter_returns_with_its_steps_from_one_of_them() -> None:
    """An operator corrects the program, and lets it repeat the step that was wrong."""
    queue = Driver()
    queue.set_queue("orders", dead_letter_queue="dead")
    queue.enqueue("order", queue="orders")
    queue.dequeue(queues=("orders",))
    queue.progress(1, charge=b"1", ship=b"2")
    queue.fail(1, retryable=False)
    assert queue.redrive(1, "ship") == "QUEUED"
    assert (queue.job(1).queue, queue.steps(1)) == ("orders", {"charge": b"1"})


@pytest.mark.parametrize("scope", ["queued", "unfinished"])
def test_a_newer_request_replaces_no_job_with_steps(scope: str) -> None:
    """Half of an order is not done for another one."""
    queue = Driver()
    unique = Unique("k", scope)  # type: ignore[arg-type] # one of both
    queue.enqueue("order", unique=unique)
    queue.dequeue()
    newer = queue.enqueue("order", unique=unique) if scope == "queued" else []
    queue.release(1, delay_ms=DAY_MS, wait_for="nap")
    assert queue.statuses(1, *newer) == ["SCHEDULED", *("QUEUED" for _ in newer)]
    queue.cancel(2)
    queue.update(1, queue="other")
    queue.enqueue("order", unique=unique, queue="other", payload=b"2", debounce_ms=0)
    assert queue.job(1).payload == b"null"


def test_a_request_that_a_sleeping_job_may_miss_gets_a_job_of_its_own() -> None:
    """With a key that only waiting jobs hold, as requests that come while a job runs."""
    queue = Driver()
    index = {"unique": Unique("document-7", "queued"), "debounce_ms": 0}
    queue.enqueue("index", **index)
    queue.dequeue()
    queue.release(1, delay_ms=DAY_MS, wait_for="nap")
    assert queue.enqueue("index", payload=b"2", **index) == [2]
    assert queue.enqueue("index", payload=b"3", **index) == [2]
    queue.pass_time(DAY_MS)
    assert [job.payload for job in queue.dequeue(3)] == [b"null", b"3"]


def test_a_sleeping_job_keeps_the_turn_of_its_order_key() -> None:
    """Also if an older one returns."""
    queue = Driver()
    queue.enqueue("order", "order", "order", order_key="ann")
    queue.cancel(1)
    assert queue.dequeue_ids(3) == [2]
    queue.release(2, delay_ms=DAY_MS, wait_for="nap")
    assert queue.redrive(1) == "BLOCKED"
    assert queue.dequeue() == []
    queue.pass_time(DAY_MS)
    assert queue.dequeue_ids(3) == [2]


def test_a_sleeping_job_goes_on_sleeping_behind_others() -> None:
    """With its order key, in the queue to which it moves. An answer may come before its turn."""
    queue = Driver()
    queue.enqueue("order", queue="new", order_key="ann")
    queue.enqueue("order", order_key="ann")
    queue.dequeue()
    queue.release(2, delay_ms=DAY_MS, wait_for="approval")
    assert queue.update(2, queue="new") == "BLOCKED"
    assert queue.explain(2).reasons == ["order", "asleep"]
    queue.answer(2, "approval", b"true")
    assert queue.explain(2).reasons == ["order"]


def test_a_job_has_a_limited_number_of_steps(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """And of bytes in them. To wait for another one is refused, too."""
    monkeypatch.setattr(constants, "STEPS_MAX", 2)
    queue.set_queue(max_steps_bytes=6)
    assert queue.progress(1, a=b"1", b=b"1", c=b"1") == "steps_full"
    assert queue.progress(1, a=b"1234567") == "steps_full"
    assert queue.progress(1, a=b"1", b=b"1") == "IN_PROGRESS"
    assert queue.answer(1, "c", b"1") == "steps_full"
    assert queue.release(1, wait_for="c") == "steps_full"
    assert queue.release(1, wait_for="a") == "QUEUED"


def test_steps_count_for_the_memory_limit(queue: Driver) -> None:
    """Without room, the reports of consumers are stored, and answers for which jobs wait, but no others."""
    queue.perform(SetBounds(9, queue.machine.state.taken_bytes))
    assert queue.answer(1, "approval", b"1") == "queue_full"
    assert queue.progress(1, charge=b"1") == "IN_PROGRESS"
    assert queue.machine.state.taken_bytes > queue.machine.state.max_bytes
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    assert queue.answer(1, "address", b"1") == "queue_full"
    assert queue.answer(1, "approval", b"1") == "QUEUED"


# -- waits -----------------------------------------------------------------------------------------


def wait(queue: Driver, *waits: NewWait) -> str:
    """Release the job with these waits."""
    return queue.settle(Release([Held(1, waits=waits)]))


def test_a_timeout_does_not_use_up_the_name(queue: Driver) -> None:
    """The job waits again, and a late answer goes to its next wait."""
    for _ in range(2):
        assert queue.release(1, delay_ms=DAY_MS, wait_for="approval") == "SCHEDULED"
        queue.pass_time(DAY_MS)
        queue.dequeue()
    assert queue.answer(1, "approval", b"null") == "IN_PROGRESS"
    assert queue.release(1, delay_ms=DAY_MS, wait_for="approval") == "QUEUED"
    steps = queue.details(1).steps or {}
    assert {name: step.is_timeout for name, step in steps.items()} == {
        "approval": True,
        "approval#2": True,
        "approval#3": False,
    }


def test_a_job_that_waits_again_takes_another_answer(queue: Driver) -> None:
    """An equal answer may be a repetition, so it is refused, unless it has the number of the wait."""
    queue.answer(1, "part", b"50")
    assert wait(queue, NewWait(("part",), DAY_MS, answers_seen=1)) == "SCHEDULED"
    assert queue.answer(1, "part", b"50") == "step_exists"
    assert queue.answer(1, "part", b"20") == "QUEUED"
    queue.dequeue()
    wait(queue, NewWait(("part",), DAY_MS, answers_seen=2))
    assert queue.answer(1, "part#3", b"50") == "QUEUED"
    assert queue.steps(1) == {"part": b"50", "part#2": b"20", "part#3": b"50"}
    assert [change.event for change in queue.details(1).changes[-2:]] == ["answer", "become_due"]


def test_a_job_sleeps_until_its_first_wait_ends(queue: Driver) -> None:
    """The others keep their ends. An answer ends a wait for several names, and a timeout is one for each of them."""
    either, nap, late = (
        NewWait(("paid", "withdrawn"), DAY_MS),
        NewWait(("nap",), 1_000),
        NewWait(("a", "b"), 2 * DAY_MS),
    )
    wait(queue, either, nap, late)
    assert queue.details(1).waits_for == "nap"
    assert [job.id for job in queue.machine.query(ListJobs(waiting_for="withdrawn")).jobs] == [1]
    queue.pass_time(1_000)
    queue.restart()
    queue.dequeue()
    wait(queue, either, late)
    assert queue.job(1).due_ms == START_MS + DAY_MS
    assert queue.answer(1, "withdrawn", b"1") == "QUEUED"
    queue.dequeue()
    wait(queue, late)
    queue.pass_time(2 * DAY_MS)
    assert queue.steps(1) == {"nap": b"null", "withdrawn": b"1", "a": b"null", "b": b"null"}


def test_a_redrive_does_not_move_the_end_of_a_wait(queue: Driver) -> None:
    """An update by id does."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    queue.update(1, delay_ms=2 * DAY_MS)
    queue.pass_time(DAY_MS)
    queue.cancel(1)
    queue.redrive(1)
    queue.dequeue()
    queue.release(1, delay_ms=DAY_MS // 2, wait_for="approval")
    assert queue.job(1).due_ms == START_MS + 2 * DAY_MS


def test_an_update_moves_the_wait_that_it_names(queue: Driver) -> None:
    """The job then sleeps until the first of its waits ends."""
    wait(queue, NewWait(("a",), 1_000), NewWait(("b",), 2_000))
    queue.update(1, delay_ms=DAY_MS)
    assert (queue.details(1).waits_for, queue.job(1).due_ms) == ("b", START_MS + 2_000)
    assert queue.settle(Update([1], Changes(delay_ms=0), which_wait="a")) == "QUEUED"
    assert queue.steps(1) == {"a": b"null"}


def test_a_wait_with_a_higher_number_has_its_own_end(queue: Driver) -> None:
    """The consumer has given up the earlier wait for that name."""
    wait(queue, NewWait(("paid",), 9 * DAY_MS), NewWait(("nap",)))
    queue.dequeue()
    wait(queue, NewWait(("paid",), DAY_MS, number=1))
    assert [each.ends_ms for each in queue.details(1).waits] == [START_MS + DAY_MS]


def test_an_update_can_skip_a_job_that_sleeps(queue: Driver) -> None:
    """As those by a filter do."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    assert queue.settle(Update([1], Changes(delay_ms=0), which_wait="")) == "asleep"


# -- repairs ---------------------------------------------------------------------------------------


def test_below_level_9_starting_again_gives_answers_the_numbers_of_forgotten_timeouts() -> None:
    """An answer that is named is forgotten."""
    queue = Driver(V0_8)
    queue.enqueue("order")
    queue.dequeue()
    queue.progress(1, label=b"1")
    queue.release(1, wait_for="paid")
    queue.answer(1, "paid", b"100")
    queue.answer(1, "address", b"2")
    assert queue.update(1, from_step="label") == "QUEUED"
    assert queue.steps(1) == {"paid": b"100", "address": b"2"}
    queue.update(1, from_step="paid")
    assert queue.steps(1) == {"address": b"2"}


def test_a_job_that_can_be_redriven_takes_answers(queue: Driver) -> None:
    """One that ends its wait does not start it. Making room for an answer does not delete the job."""
    queue.release(1, delay_ms=DAY_MS, wait_for="approval")
    queue.cancel(1)
    queue.perform(SetBounds(9, queue.machine.state.taken_bytes))
    assert queue.answer(1, "address", b"1") == "queue_full"
    assert queue.answer(1, "approval", b"true") == "CANCELLED"
    assert (queue.redrive(1), queue.details(1).waits) == ("QUEUED", ())


def test_a_dead_letter_that_returns_forgets_the_waits_of_its_other_handler(queue: Driver) -> None:
    """Those of its own handler go on."""
    queue.set_queue("default", dead_letter_queue="dead")
    wait(queue, NewWait(("paid",), 2 * DAY_MS), NewWait(("nap",)))
    queue.dequeue()
    queue.fail(1, retryable=False)
    queue.dequeue(queues=("dead",))
    queue.release(1, delay_ms=DAY_MS, wait_for="review")
    assert queue.redrive(1) == "QUEUED"
    assert ([each.names for each in queue.details(1).waits], list(queue.steps(1))) == ([("paid",)], ["nap"])


def test_an_answer_finds_its_job_by_the_unique_key() -> None:
    """The holder of the key, or else those that had it, also in the dead-letter queue."""
    queue = Driver()
    queue.set_queue("default", dead_letter_queue="dead")
    query = ListJobs(queue="default", unique_key="k", is_for_answer=True)
    queue.enqueue("order", unique=Unique("k"))
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert [job.id for job in queue.machine.query(query).jobs] == [1]
    queue.enqueue("order", unique=Unique("k"))
    assert [job.id for job in queue.machine.query(query).jobs] == [2]


# -- errors and attempts ---------------------------------------------------------------------------


def failed(queue: Driver, name: str, error: bytes | None = b"0", *, job_id: int = 1, will_retry: bool = False) -> str:
    """Store the error of a step, or remove it."""
    return queue.settle(Progress([Report(job_id, step_errors=(StepError(name, error, will_retry),))]))


def test_a_new_result_gives_the_attempts_back() -> None:
    """The backoff starts again, too. Errors, answers and repeated results change nothing."""
    queue = Driver()
    queue.enqueue("agent", max_attempts=2, backoff=Backoff("exponential", 1_000, DAY_MS))
    for number in range(4):
        queue.dequeue()
        queue.progress(1, **{f"turn {number}": b"1"})
        assert queue.fail(1) == "SCHEDULED"
        assert queue.update(1, max_attempts=2) == "SCHEDULED"
        queue.pass_time(1_000)
    queue.dequeue()
    queue.progress(1, **{"turn 3": b"1"})
    queue.answer(1, "approval", b"1")
    failed(queue, "card")
    assert (queue.fail(1), queue.job(1).attempt) == ("DEAD", 5)
    queue.redrive(1)
    assert queue.job(1).counted_attempts == 0


def test_an_error_is_replaced_or_removed(queue: Driver) -> None:
    """By another error, a result or an answer. It replaces none of these two."""
    for name in "abcd":
        failed(queue, name)
    failed(queue, "a", b"1")
    queue.progress(1, b=b"2")
    queue.answer(1, "c", b"3")
    failed(queue, "d", None)
    assert (failed(queue, "b"), failed(queue, "c", None)) == ("step_exists", "IN_PROGRESS")
    assert queue.steps(1) == {"a": b"1", "b#errors": b"0", "b": b"2", "c": b"3"}


def test_the_errors_of_a_step_stay_in_the_place_of_the_first_one(queue: Driver) -> None:
    """Starting again from a later step keeps them, and starting from that step forgets them."""
    failed(queue, "card")
    queue.progress(1, wallet=b"1", mail=b"2")
    failed(queue, "card", b"3")
    queue.progress(1, card=b"4")
    queue.release(1)
    queue.update(1, from_step="mail")
    assert queue.steps(1) == {"card#errors": b"3", "wallet": b"1"}
    queue.dequeue(knows_step_errors=True)
    queue.progress(1, card=b"5")
    queue.release(1)
    queue.update(1, from_step="card")
    assert queue.steps(1) == {}


def test_an_answer_that_replaces_an_error_wakes_the_job(queue: Driver) -> None:
    """Its consumer may no longer need what it waits for."""
    failed(queue, "card")
    queue.release(1, delay_ms=DAY_MS, wait_for="transfer")
    assert queue.answer(1, "card", b"1") == "QUEUED"


def test_the_backoff_of_a_step_leaves_no_timeout(queue: Driver) -> None:
    """That would look like its result."""
    failed(queue, "card", will_retry=True)
    queue.release(1, delay_ms=DAY_MS, wait_for="card")
    queue.pass_time(DAY_MS)
    assert (queue.status(1), queue.steps(1)) == ("QUEUED", {"card": b"0"})


@pytest.mark.parametrize("keys", [None, GroupKeys("ann", "api")])
@pytest.mark.parametrize("wish", [{}, {"types": ("order",)}, {"tags": {"to": "ann"}}])
def test_a_job_with_errors_goes_only_to_consumers_that_know_them(keys: GroupKeys | None, wish: dict) -> None:
    """Others get the jobs behind it, and this one when its error is gone."""
    queue = Driver()
    queue.enqueue("order", "order", "order", tags={"to": "ann"}, group_keys=keys)
    for job in queue.dequeue(2):
        failed(queue, "card", job_id=job.id)
        queue.release(job.id)
    queue.restart()
    assert queue.explain(1).reasons == ["next", "step_errors"]
    assert queue.machine.state.queues["default"].depth_of("order") == 3
    assert queue.dequeue_ids(3, **wish) == [3]
    queue.answer(2, "card", b"1")
    assert queue.dequeue_ids(3, **wish) == [2]
    assert queue.dequeue_ids(3, knows_step_errors=True, **wish) == [1]


def test_entries_of_level_5_are_decided_as_they_were() -> None:
    """A timeout uses up its name, a dead job takes no answer, and starting again forgets answers."""
    queue = Driver(level=V0_5)
    queue.enqueue("order", max_attempts=2)
    queue.dequeue()
    queue.progress(1, label=b"[1]")
    assert queue.progress(1, label=b"[ 1 ]") == "step_exists"
    queue.release(1, wait_for="nap")
    assert queue.answer(1, "nap", b"1") == "step_exists"
    queue.dequeue()
    queue.release(1, delay_ms=DAY_MS, wait_for="paid")
    assert queue.answer(1, "paid", b"1") == "QUEUED"
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert queue.answer(1, "more", b"1") == "already_finished"
    queue.redrive(1, "label")
    assert queue.steps(1) == {}


def test_a_wait_of_level_5_ends_after_the_upgrade() -> None:
    """A `null` of that level counts as a timeout."""
    queue = Driver(level=V0_5)
    queue.enqueue("order")
    queue.answer(1, "paid", b"null")
    queue.dequeue()
    queue.release(1, delay_ms=DAY_MS, wait_for="nap")
    queue.level = V0_5 + 1
    queue.pass_time(DAY_MS)
    assert queue.answer(1, "paid", b"1") == "QUEUED"
    assert queue.steps(1) == {"paid": b"null", "nap": b"null", "paid#2": b"1"}


@pytest.mark.parametrize(("level", "name"), [(V0_7, "ok"), (V0_8, "ok#2")])
def test_a_rewind_to_an_answer_does_not_give_the_next_answer_to_its_wait(level: int, name: str) -> None:
    queue = Compared()
    queue.level = level
    queue.enqueue("order")
    queue.answer(1, "ok", b"1")
    queue.answer(1, "ok#2", b"2")
    queue.update(1, from_step="ok")
    assert queue.steps(1) == {name: b"2"}
    queue.compare()


@pytest.mark.parametrize(("will_retry", "uncounted"), [(True, 0), (False, 1)])
def test_only_the_final_error_of_a_step_with_tries_gives_the_attempts_back(queue, will_retry, uncounted):
    queue.fail(1)
    queue.pass_time(DAY_MS)
    queue.dequeue()
    errors = (StepError("ship", b"0", will_retry=will_retry),)
    queue.settle(Progress([Report(1, step_errors=errors, tries_are_attempts=True)]))
    assert queue.job(1).with_details().uncounted_attempts == uncounted


@pytest.mark.parametrize("will_retry", [True, False])
def test_a_search_finds_the_error_of_a_step(queue: Driver, *, will_retry: bool) -> None:
    error = StepError("charge", b'{"message": "card declined"}', will_retry)
    queue.perform(Progress([Report(1, queue.job(1).lease_token, step_errors=(error,))]))
    assert [job.id for job in queue.page(text="Declined").jobs] == [1]
    assert not queue.page(text="accepted").jobs
