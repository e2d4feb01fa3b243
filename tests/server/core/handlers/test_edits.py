"""A debounce without a scope is added behind a job that has begun, instead of being dropped."""

from hashlib import sha256

import pytest

from cqueue.server.core.types.feature_level import LEVEL, V1_7, fingerprint
from cqueue.server.core.types.jobs import Options, Unique
from cqueue.server.core.types.operations import (
    Conclusion,
    Enqueue,
    NewJob,
    Progress,
    Report,
    SendMessage,
    Spawn,
    Spawning,
    StepError,
)
from tests.server.core.driver import LEASE_MS, Driver

pytestmark = pytest.mark.usefixtures("soundness")

KEY = Unique("index 7")


def edit_of(version, **options):
    given = {"unique": KEY, "debounce_ms": 0, "follows_run": True, **options}
    return NewJob("index", b"%d" % version, options=Options(**given))


def edit(queue, *versions, **options):
    """Enqueue edits in one request, and return their ids."""
    [enqueued] = queue.perform(Enqueue([edit_of(version, **options) for version in versions]))
    return enqueued.ids


def given_a_run(queue, **options):
    edit(queue, 1, **options)
    assert queue.dequeue_ids() == [1]


def test_the_last_edit_during_a_run_starts_after_that_run(queue):
    given_a_run(queue)
    assert edit(queue, 2, 3) == [2, 2]
    queue.restart()
    assert edit(queue, 4) == [2]
    assert queue.dequeue() == []
    queue.conclude(1)
    assert [job.payload for job in queue.dequeue(9)] == [b"4"]
    assert edit(queue, 5) == [3]
    assert queue.status(3) == "BLOCKED"


def test_a_message_reaches_the_edit_if_the_last_lease_of_the_run_has_just_ended(queue):
    given_a_run(queue, max_attempts=1)
    edit(queue, 2)
    queue.now_ms += LEASE_MS
    [sent] = queue.perform(SendMessage("default", KEY.key, "note", b"7", "m1"))
    assert sent.outcomes[0].receiver_id == 2


def test_an_edit_shares_its_request_with_other_jobs(queue):
    given_a_run(queue)
    [enqueued] = queue.perform(Enqueue([NewJob("other", b"0"), edit_of(2, follows_run=False), edit_of(3)]))
    assert (enqueued.ids, queue.job(3).payload) == ([2, 1, 3], b"3")


def test_edits_that_meet_no_run_have_no_order_key(queue):
    assert edit(queue, 1) == edit(queue, 2) == [1]
    assert (queue.job(1).payload, queue.job(1).order_key) == (b"2", "")


def test_an_edit_replaces_a_run_that_fails_and_starts_no_cleanup(queue):
    given_a_run(queue, on_failure="undo")
    edit(queue, 2)
    queue.fail(1)
    assert [job.status for job in queue.page().jobs] == ["CANCELLED", "QUEUED"]


@pytest.mark.parametrize("is_during_run", [False, True])
@pytest.mark.parametrize(
    ("steps", "statuses"), [((), ["CANCELLED", "QUEUED"]), ((("a", b"1"),), ["SCHEDULED", "BLOCKED"])]
)
def test_an_edit_replaces_a_workflow_that_has_only_a_failed_step(queue, steps, statuses, is_during_run):
    edit(queue, 1)
    [job] = queue.dequeue(knows_step_errors=True)
    failed = StepError("render", b'"e"', will_retry=True)
    queue.settle(Progress([Report(1, job.lease_token, steps=steps, step_errors=(failed,))]))
    if is_during_run:
        edit(queue, 2)
    queue.fail(1)
    edit(queue, 2)
    assert queue.statuses(1, 2) == statuses


def test_an_edit_still_follows_the_run_after_an_earlier_edit_was_cancelled(queue):
    given_a_run(queue)
    edit(queue, 2)
    queue.cancel(2)
    assert edit(queue, 3) == [3]
    assert queue.status(3) == "BLOCKED"
    queue.fail(1)
    assert queue.statuses(1, 3) == ["CANCELLED", "QUEUED"]


def test_a_waiting_workflow_keeps_its_messages_and_is_followed(queue):
    given_a_run(queue)
    queue.release(1, wait_for="approval")
    assert edit(queue, 2) == [2]
    [sent] = queue.perform(SendMessage("default", KEY.key, "approval", b"true", "m1"))
    assert sent.outcomes[0].receiver_id == 1
    assert [job.id for job in queue.page(queue="default", unique_key=KEY.key, is_for_answer=True).jobs] == [1]
    assert queue.dequeue_ids(9) == [1]


def test_an_order_key_of_the_edits_replaces_only_the_default_order(queue):
    given_a_run(queue, order_key="ada")
    assert edit(queue, 2, order_key="bob") == [2]
    assert (queue.job(1).order_key, queue.status(2)) == ("ada", "QUEUED")


def test_the_default_order_key_avoids_one_that_is_taken(queue):
    given_a_run(queue)
    queue.enqueue("other", order_key=f"edits {sha256(KEY.key.encode()).hexdigest()[:16]}")
    assert edit(queue, 2) == [3]
    queue.conclude(1)
    assert queue.statuses(2, 3) == ["QUEUED", "QUEUED"]


@pytest.mark.parametrize(
    ("of_run", "of_call"),
    [({}, {"follows_run": False}), ({"unique": Unique(KEY.key, "window", 60_000), "follows_run": False}, {})],
    ids=["explicit scope", "window"],
)
def test_a_scope_or_window_still_drops_the_call(queue, of_run, of_call):
    given_a_run(queue, **of_run)
    assert edit(queue, 2, **of_call) == [1]


@pytest.mark.parametrize(("edits", "payload"), [((), b"9"), ((2,), b"2")])
def test_a_next_job_continues_its_creator_but_replaces_no_newer_edit(queue, edits, payload):
    given_a_run(queue)
    for version in edits:
        edit(queue, version)
    queue.perform(Spawn([Spawning(1, queue.job(1).lease_token, [edit_of(9)], conclusion=Conclusion(1))]))
    assert [job.payload for job in queue.dequeue(9)] == [payload]


def test_the_edit_that_takes_the_place_of_a_next_job_gets_the_unread_messages(queue):
    given_a_run(queue)
    edit(queue, 2)
    queue.perform(SendMessage("default", KEY.key, "note", b"7", "m1"))
    queue.perform(Spawn([Spawning(1, queue.job(1).lease_token, [edit_of(9)], conclusion=Conclusion(1))]))
    assert (queue.steps(1), queue.steps(2), queue.details(1).successor_id) == ({}, {"note": b"7"}, 2)


def test_a_job_that_has_waited_across_the_upgrade_takes_edits_and_is_followed():
    queue = Driver(V1_7)
    given_a_run(queue)
    assert edit(queue, 2) == [1]
    queue.release(1)
    queue.level = LEVEL
    assert edit(queue, 3) == queue.dequeue_ids() == [1]
    assert edit(queue, 4) == [2]
    assert queue.status(2) == "BLOCKED"


def test_an_edit_has_the_fingerprint_that_it_had_in_the_last_release():
    assert fingerprint(Enqueue([edit_of(1)])) == fingerprint(Enqueue([edit_of(1, follows_run=False)]))


def test_a_message_reaches_an_edit_that_waits_behind_a_job_without_its_key(queue):
    queue.enqueue("import", order_key="shop")
    assert queue.dequeue_ids() == [1]
    edit(queue, 1, order_key="shop")
    [sent] = queue.perform(SendMessage("default", KEY.key, "note", b"7", "m1"))
    assert (queue.status(2), sent.outcomes[0].receiver_id) == ("BLOCKED", 2)


def test_a_new_job_has_no_progress_that_an_edit_must_wait_for(queue):
    queue.enqueue("index")
    assert not queue.job(1).has_progress


def test_a_job_that_waits_for_an_answer_has_progress_that_an_edit_must_wait_for(queue):
    given_a_run(queue)
    queue.release(1, delay_ms=60_000, wait_for="approval")
    assert queue.job(1).has_progress
