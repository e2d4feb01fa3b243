"""What the state machine finds for the status, and how it names what holds a waiting job."""

import pytest

from cqueue.server.core.handlers import spawn
from cqueue.server.core.handlers.diagnosis import LATE_MS, NO_PROGRESS_MS
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.queries import Diagnose, Explain, GetFigures, ListJobs, ScopedQuery
from cqueue.server.core.types.settings import LimitSettings, PushNote
from tests.compatibility import replicated_texts
from tests.server.core.random_logs import random_log

DAY_MS = 86_400_000


def findings(queue, reach=None):
    return [(each.code, each.job_id or each.detail) for each in queue.machine.query(Diagnose(reach)).findings]


def throttle(queue):
    [job_id] = queue.dequeue_ids()
    queue.settle(ops.Release([ops.Held(job_id, pause_ms=1_000)]))


@pytest.mark.parametrize(
    ("settings", "waited_ms", "reasons"),
    [
        ({}, 0, []),
        ({}, LATE_MS, ["late"]),
        ({"max_in_progress": 1}, LATE_MS, ["late", "limited"]),
        ({"rate_milli": 1}, 0, ["limited"]),
        ({"expires_in_ms": 1_000}, 2_000, ["expired"]),
        ({"max_depth": 5}, 0, ["nearly_full"]),
    ],
)
def test_a_queue_with_a_consumer_needs_attention(queue, settings, waited_ms, reasons):
    queue.set_queue(**settings)
    queue.enqueue(*["mail"] * 5)
    queue.dequeue(lease_ms=DAY_MS)
    queue.pass_time(waited_ms)
    assert queue.machine.query(Diagnose()).queues[0].reasons == reasons


def test_only_a_queue_that_is_not_paused_lacks_a_consumer(queue):
    queue.enqueue("mail")
    for paused, reason in ((False, "no_consumer"), (True, "paused")):
        queue.set_queue(paused=paused)
        assert queue.machine.query(Diagnose(), queue.now_ms + 90_000).queues[0].reasons == [reason]


def test_a_job_hangs_unless_it_reports_progress(queue):
    """Also behind a newer lease of an older job, and after a restart. A longer lease is no progress."""
    queue.enqueue("late", "early")
    queue.dequeue(types=("early",), lease_ms=DAY_MS)
    queue.pass_time(NO_PROGRESS_MS)
    queue.dequeue()
    queue.extend(2)
    queue.restart()
    assert (findings(queue), findings(queue, ("other",))) == ([("no_progress", 2)], [])
    queue.conclude(1)
    queue.progress(2, percent=1)
    assert findings(queue) == []


@pytest.mark.parametrize(
    ("keys", "code"),
    [(None, "throttled"), (GroupKeys(limit="ada"), "throttled"), (GroupKeys(shared="bank"), "limit_throttled")],
)
def test_a_pause_and_the_backoff_after_it_are_found(queue, keys, code, wording):
    queue.perform(ops.SetLimit("bank", LimitSettings(consumers_adjust=True)))
    queue.enqueue("mail", group_keys=keys)
    throttle(queue)
    assert findings(queue) == [(code, wording if code == "throttled" else "")]
    queue.pass_time(1_000)
    throttle(queue)
    queue.pass_time(1_000)
    assert (findings(queue), queue.explain(1).reasons) == ([("throttled", wording)], ["delayed", "throttled_again"])


def test_a_missing_limit_and_a_failing_push_target_are_found(queue):
    queue.enqueue("mail", group_keys=GroupKeys(shared="bank"))
    queue.machine.state.queues["default"].push = PushNote("failing", error="500")
    assert findings(queue) == [("push_failing", "500"), ("limit_missing", "default")]


def test_the_last_jobs_whose_new_jobs_were_refused_have_the_reason(queue, monkeypatch):
    monkeypatch.setattr(spawn, "REFUSED_SPAWNS_MAX", 1)
    queue.set_queue("next", max_depth=1)
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", queue="next")
    for job in queue.dequeue(2):
        report = ops.Spawning(job.id, job.lease_token, [ops.NewJob("mail", b"1", "next")])
        assert queue.settle(ops.Spawn([report])) == "queue_full"
        queue.release(job.id, delay_ms=5_000)
    assert findings(queue) == [("spawn_refused", 2)]
    assert queue.explain(2).refusal == replicated_texts.QUEUE_FULL.format(queue="next", max_depth=1)


def test_the_holders_of_a_shared_limit_are_named_only_in_the_callers_queues(queue):
    queue.perform(ops.SetLimit("bank", LimitSettings(max_in_progress=2)))
    for name, shared in (("other", "bank"), ("default", "post"), ("default", "bank"), ("default", "bank")):
        queue.enqueue("mail", queue=name, group_keys=GroupKeys(shared=shared))
        queue.dequeue(queues=(name,))
    assert queue.explain(4).held_by == (1, 3)
    assert queue.machine.query(ScopedQuery(("default",), Explain(4))).held_by == (3,)


def test_a_job_waits_for_the_turn_of_another_consumer(queue):
    queue.perform(ops.SetLimit("bank", LimitSettings(max_in_progress=1)))
    queue.enqueue("mail", "sms", "mail", group_keys=GroupKeys(shared="bank"))
    assert (queue.dequeue_ids(types=("mail",)), queue.dequeue_ids(types=("sms",))) == ([1], [])
    queue.conclude(1)
    assert (queue.explain(2).reasons, queue.explain(3).reasons) == (["next"], ["next", "other_turn"])


def test_a_list_selects_by_key_and_cuts_previews_between_characters(queue):
    for key in ("ada", "bob"):
        queue.enqueue("mail", payload=f'"{"é" * 200}"'.encode(), order_key=key)
    [job] = queue.page(keys={"order_key": "bob"}, show="preview").jobs
    assert (job.id, job.payload) == (2, b'"\\"' + b"\\u00e9" * 99 + b'\\u2026"')


def test_the_attempts_of_some_queues_are_read_without_the_other_figures(queue):
    queue.enqueue("mail")
    queue.enqueue("mail", queue="other")
    queue.fail(*queue.dequeue_ids())
    found = queue.machine.query(GetFigures(attempts_of=frozenset({"default"})))
    [(number, name, _)] = found.names
    assert (name, dict(found.periods[-1].figures())[number].failed) == ("default", 1)


@pytest.mark.parametrize("seed", range(4))
def test_no_failed_job_changes_without_a_new_mark(seed):
    """Otherwise the status would keep showing what it has cached."""
    machine, known, marks = StateMachine(), ([], []), []
    failed = ListJobs(has_failed=True, show="summary", count=1000)
    for index, entry in enumerate(random_log(seed, [LEVEL], 200).entries, 1):
        machine.apply(index, entry)
        jobs = [job for job in machine.query(failed).jobs if job.status not in {"CONCLUDED", "CANCELLED", "EXPIRED"}]
        stuck = [(job.id, job.queue) for job in machine.query(ListJobs(has_failed_parent=True)).jobs]
        shown = [
            (job.id, job.queue, job.type, job.status == "DEAD", job.is_dead_letter and job.status, job.details.changes)
            for job in jobs
        ]
        assert (shown, stuck) == known or machine.state.jobs.marked() != marks, index
        known, marks = (shown, stuck), machine.state.jobs.marked()


def test_a_move_to_an_existing_queue_creates_none(queue):
    queue.enqueue("A")
    move = ops.Update([1], ops.Changes(queue="gone"), must_exist=True)
    assert (queue.settle(move), queue.has_queue("gone")) == ("queue_not_found", False)
    queue.perform(ops.SetQueue("gone", labels={"a": "b"}))
    assert queue.settle(move) == "QUEUED"


def test_a_change_for_an_existing_queue_creates_none(queue):
    [refusal] = queue.perform(ops.SetQueue("gone", labels={"a": "b"}, must_exist=True))
    assert (refusal.code, queue.has_queue("gone")) == ("queue_not_found", False)


def test_the_jobs_behind_the_order_key_of_a_job_that_keeps_failing_are_counted(queue):
    queue.enqueue("a", "b", "c", order_key="ada", max_attempts=9)
    for behind in (0, 0, 0, 0, 2):
        queue.pass_time(60_000)
        queue.fail(*queue.dequeue_ids(), error="refused")
        assert queue.machine.query(Diagnose()).queues[0].behind_retries == behind
    [job] = queue.page(show="summary", has_failed=True, is_retrying=True).jobs
    assert [(each.attempt, each.error) for each in job.details.changes] == [(5, "refused")]
    assert job.details.tries.since_ms == queue.now_ms - 4 * 60_000


def test_the_dead_jobs_of_a_transient_queue_need_no_attention(queue):
    for name in ("replies", "replies.transient"):
        queue.enqueue("reply", queue=name)
        queue.fail(*queue.dequeue_ids(queues=(name,)), retryable=False)
    dead = {each.queue: each.dead for each in queue.machine.query(Diagnose()).queues}
    assert (dead["replies"], dead["replies.transient"]) == (1, 0)


def test_the_jobs_behind_a_job_that_polls_are_not_counted(queue):
    queue.enqueue("a", "b", order_key="ada", max_attempts=9)
    for _ in range(6):
        queue.pass_time(1_000)
        queue.fail(*queue.dequeue_ids(), error="not yet", retry_in_ms=1_000)
    assert queue.machine.query(Diagnose()).queues[0].behind_retries == 0
