"""An operator pauses, resumes or limits one limit key."""

from __future__ import annotations

import pytest

from cqueue.server.core.structures import searches
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_4, level_of, without_ignorable
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.queries import CountLeft, Diagnose
from cqueue.server.core.types.settings import KeyLimits

ADA, BOB = GroupKeys(limit="ada"), GroupKeys(limit="bob")


def change(queue, key="ada", **changes):
    return queue.perform(ops.SetQueue("default", key_change=ops.KeyChange(key, **changes)))[0]


def test_a_pause_holds_later_jobs_and_outlasts_a_restart_and_a_resume_of_the_queue(shop):
    change(shop, paused=True)
    shop.enqueue("hook", group_keys=ADA)
    shop.enqueue("hook", group_keys=ADA, delay_ms=900_000)
    shop.enqueue("hook", group_keys=BOB)
    shop.set_queue(paused=False, key_max_in_progress=5)
    shop.restart()
    assert shop.queue_state().runnable == 1
    assert shop.dequeue_ids(9) == [3]
    assert [shop.explain(job_id).reasons for job_id in (1, 2)] == [["next", "key_paused"], ["delayed", "key_paused"]]
    assert [(each.code, each.detail) for each in shop.machine.query(Diagnose()).findings] == [("key_paused", "ada")]
    shop.compare()
    assert change(shop, paused=False).settings.key_overrides == {}
    assert ("default", None) in shop.machine.state.ready_now
    assert shop.dequeue_ids(9) == [1]


@pytest.mark.parametrize(("own", "started"), [(1, 1), (3, 3), (0, 4), (None, 2)])
def test_the_limit_of_a_key_replaces_that_of_its_queue_and_outlasts_a_pause(shop, own, started):
    shop.set_queue(key_max_in_progress=2)
    for keys in (ADA, BOB):
        shop.enqueue(*["hook"] * 4, group_keys=keys)
    change(shop, paused=True)
    change(shop, limits=KeyLimits(own))
    assert shop.dequeue_ids(9) == [5, 6]
    change(shop, paused=False)
    assert len(shop.dequeue(9)) == started


def test_the_rate_of_a_key_outlasts_a_restart(shop):
    shop.enqueue(*["hook"] * 6, group_keys=ADA)
    change(shop, limits=KeyLimits(rate_milli=2_000))
    assert shop.dequeue_ids(9) == [1, 2]
    shop.restart()
    shop.pass_time(500)
    assert shop.dequeue_ids(9) == [3]
    change(shop, limits=KeyLimits())
    assert shop.dequeue_ids(9) == [4, 5, 6]


def test_a_resume_ends_the_throttling_of_only_its_key(shop):
    for keys in (ADA, BOB):
        shop.enqueue("hook", group_keys=keys)
    for _ in range(2):
        shop.pass_time(1_000)
        shop.perform(ops.Release([ops.Held(job_id, pause_ms=1_000) for job_id in shop.dequeue_ids(2)]))
    change(shop, paused=False)
    assert shop.dequeue_ids(2) == [1]


def test_an_erasure_resumes_no_key(shop):
    change(shop, paused=True)
    shop.perform(ops.Erase(shop.enqueue("hook", group_keys=ADA)))
    shop.enqueue("hook", group_keys=ADA)
    assert shop.dequeue() == []


def test_the_number_of_overrides_is_limited(shop, limit):
    limit(KEY_OVERRIDES_MAX=1)
    change(shop, paused=True)
    assert change(shop, "bob", paused=True).code == "too_many_limits"
    assert list(change(shop, "bob", paused=False).settings.key_overrides) == ["ada"]
    assert change(shop, limits=KeyLimits(1)).settings.key_overrides["ada"].paused


@pytest.mark.parametrize("wish", [{}, {"types": ("hook",)}, {"tags": {"a": "1"}}, {"tags": {"a": "1", "b": "1"}}])
def test_a_worker_that_runs_until_empty_does_not_wait_for_a_paused_key(queue, wish):
    change(queue, paused=True)
    for keys in (ADA, ADA, BOB):
        queue.enqueue("hook", group_keys=keys, tags={"a": "1", "b": "1"})
    left = queue.machine.query(CountLeft(ops.Dequeue(1, **wish)))
    assert (left.ready, left.paused) == (1, 2)


def test_jobs_count_as_ready_until_a_search_has_examined_them(queue, limit, monkeypatch):
    limit(LOOK_JOBS_MAX=1)
    monkeypatch.setattr(searches, "_FILL_JOBS", 1)
    change(queue, paused=True)
    queue.enqueue(*["hook"] * 9, group_keys=ADA, tags={"a": "1", "b": "1"})
    left = queue.machine.query(CountLeft(ops.Dequeue(1, tags={"a": "1", "b": "1"})))
    assert (left.ready, left.paused) == (1, 0)


@pytest.mark.parametrize("fields", [{"key_change": ops.KeyChange("ada", paused=True)}, {"fairness_by": "time"}])
def test_a_cluster_with_older_members_must_refuse_the_change(fields):
    assert level_of(without_ignorable(ops.SetQueue("default", **fields))) == V1_4


def test_a_paused_key_does_not_hide_that_other_keys_lack_a_worker(shop):
    change(shop, paused=True)
    shop.enqueue("hook", group_keys=ADA)
    shop.pass_time(900_000)
    shop.enqueue("hook", group_keys=BOB)
    assert [reason for each in shop.machine.query(Diagnose()).queues for reason in each.reasons] == []
    shop.pass_time(900_000)
    assert shop.machine.query(Diagnose()).queues[0].reasons == ["late", "no_consumer"]
