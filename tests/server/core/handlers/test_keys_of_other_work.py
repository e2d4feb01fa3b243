"""A unique key drops a call only for a job that will do the same work."""

import pytest

from cqueue.server.core.types.feature_level import V2_0, fingerprint
from cqueue.server.core.types.jobs import Options, Unique
from cqueue.server.core.types.operations import (
    Conclusion,
    Enqueue,
    Held,
    NewJob,
    Progress,
    Release,
    Report,
    Spawn,
    Spawning,
)
from cqueue.server.core.types.queries import Diagnose
from cqueue.server.core.types.results import Enqueued

pytestmark = pytest.mark.usefixtures("soundness")

KEY = Unique("7")
QUEUED = Unique("7", "queued")
WINDOW = Unique("7", "window", 60_000)


def call(kind, payload=b"1", unique=KEY, **options):
    return NewJob(kind, payload, options=Options(unique=unique, **options))


def send(queue, *calls):
    [result] = queue.perform(Enqueue(list(calls)))
    return result


def given_a_parked_job(queue, *, has_step=False, is_unfit=True, **options):
    send(queue, call("ship", **options))
    [job] = queue.dequeue()
    if has_step:
        queue.perform(Progress([Report(job.id, job.lease_token, steps=(("pay", b"1"),))]))
    queue.perform(Release([Held(job.id, job.lease_token, parked="unknown argument", has_unfit_payload=is_unfit)]))


@pytest.mark.parametrize("held", [KEY, QUEUED, WINDOW])
@pytest.mark.parametrize("asked", [KEY, QUEUED])
def test_a_call_is_refused_if_a_job_of_another_type_holds_its_key(queue, held, asked):
    send(queue, call("invoice", unique=held))
    assert send(queue, NewJob("mail", b"1"), call("ship", unique=asked)).code == "unique_key_taken"
    assert queue.stats() == {"QUEUED": 1}


def test_two_types_cannot_have_one_key_in_a_request(queue, wording):
    refusal = send(queue, call("invoice"), call("ship"))
    assert (refusal.code, refusal.detail) == ("unique_key_taken", wording)


@pytest.mark.parametrize("options", [{"shares_key": True}, {"debounce_ms": 0}, {"unique": WINDOW}])
def test_a_lock_a_debounce_and_a_throttle_share_their_keys(queue, options):
    send(queue, call("invoice"))
    assert send(queue, call("ship", **options)).duplicates == [0]


def test_a_repeated_request_may_lack_the_mark_of_a_lock():
    assert fingerprint(Enqueue([call("ship", shares_key=True)])) == fingerprint(Enqueue([call("ship")]))


@pytest.mark.parametrize(
    ("kind", "debounce_ms", "is_cancelled"), [("ship", None, False), ("invoice", None, True), ("ship", 0, True)]
)
def test_a_retry_gives_way_only_to_a_newer_job_that_does_its_work(queue, kind, debounce_ms, is_cancelled):
    send(queue, call("invoice", unique=QUEUED))
    queue.dequeue()
    send(queue, call(kind, unique=QUEUED, debounce_ms=debounce_ms))
    queue.fail(1)
    assert (queue.status(1) == "CANCELLED") == is_cancelled


@pytest.mark.parametrize("unique", [KEY, QUEUED, WINDOW])
def test_a_parked_job_takes_the_arguments_of_a_new_call_and_is_ready(queue, unique):
    given_a_parked_job(queue, unique=unique)
    assert send(queue, call("ship", b"2", unique)) == Enqueued([1], [0], [0])
    queue.restart()
    assert [(job.id, job.payload) for job in queue.dequeue()] == [(1, b"2")]


@pytest.mark.parametrize(
    ("has_step", "new"),
    [(True, call("ship", b"2")), (False, call("ship")), (False, call("invoice", b"2", shares_key=True))],
    ids=["after a step", "same arguments", "another type"],
)
def test_a_parked_job_stays_as_it_is(queue, has_step, new):
    given_a_parked_job(queue, has_step=has_step)
    assert (send(queue, new).replaced, queue.status(1)) == ([], "SCHEDULED")


def test_a_job_that_is_parked_for_another_reason_keeps_its_arguments(queue):
    given_a_parked_job(queue, is_unfit=False)
    assert send(queue, call("ship", b"2", order_key="other")) == Enqueued([1], [0])


def test_a_repeated_start_is_a_duplicate_of_the_job_in_which_its_workflow_has_continued(queue):
    send(queue, call("start"))
    for kind in ("middle", "end"):
        [job] = queue.dequeue()
        conclusion = Conclusion(job.id, job.lease_token)
        queue.perform(Spawn([Spawning(job.id, job.lease_token, [call(kind)], conclusion=conclusion)]))
    queue.restart()
    assert send(queue, call("start"), call("middle")) == Enqueued([3, 3], [0, 1])
    assert send(queue, call("ship")).code == "unique_key_taken"


def test_an_edit_that_waits_for_a_job_replaces_its_next_job_of_another_type(queue):
    edit = call("render", debounce_ms=0, follows_run=True)
    send(queue, edit)
    [job] = queue.dequeue()
    send(queue, edit)
    conclusion = Conclusion(job.id, job.lease_token)
    queue.perform(Spawn([Spawning(job.id, job.lease_token, [call("publish")], conclusion=conclusion)]))
    assert (queue.status(1), [each.id for each in queue.dequeue()]) == ("CONCLUDED", [2])


def test_a_call_that_a_parked_job_cannot_take_is_refused_instead_of_dropped(queue):
    given_a_parked_job(queue)
    assert send(queue, call("ship", b"2", order_key="other")).code == "unique_key_taken"


def test_the_older_rules_drop_both_calls(queue):
    queue.level = V2_0
    given_a_parked_job(queue, is_unfit=False)
    assert send(queue, call("invoice"), call("ship", b"2")) == Enqueued([1, 1], [0, 1], [], {0: "ship"})


def test_the_status_names_a_job_whose_next_job_waits_for_a_taken_key(queue):
    queue.enqueue("order")
    [job] = queue.dequeue()
    send(queue, call("invoice"))
    assert queue.settle(Spawn([Spawning(job.id, job.lease_token, [call("ship")])])) == "unique_key_taken"
    queue.release(job.id, delay_ms=5_000)
    [finding] = queue.machine.query(Diagnose()).findings
    assert (finding.code, finding.job_id) == ("spawn_refused", job.id)
