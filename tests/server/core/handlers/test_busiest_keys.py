"""The list of a queue's busiest keys."""

from __future__ import annotations

from cqueue.server.core.handlers import busiest_keys
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.queries import ListKeys


def add(queue, key, count, **options):
    queue.enqueue(*["hook"] * count, group_keys=GroupKeys(key, key), **options)


def listed(queue):
    return queue.machine.query(ListKeys("default"), queue.machine.now_ms + 5)


def figures(found):
    return [(row.key, row.in_progress, row.queued, row.failing) for row in found.keys]


def test_a_customer_has_one_row_with_running_ready_and_failing_jobs(queue):
    add(queue, "ada", 5)
    queue.dequeue(4)
    queue.fail(1, retry_in_ms=60_000)
    queue.fail(2, retry_in_ms=0)
    queue.pass_time(1_000)
    add(queue, "bob", 9)
    add(queue, "eve", 9, delay_ms=5_000)
    queue.enqueue("hook", queue="other", group_keys=GroupKeys("foreign"))
    queue.enqueue("hook")
    found = listed(queue)
    assert figures(found) == [("ada", 2, 2, 2), ("bob", 0, 9, 0)]
    assert [found.now_ms - row.ready_ms for row in found.keys] == [1_005, 5]
    assert all(row.is_limit_key and row.is_fairness_key for row in found.keys)
    assert not found.is_partial


def test_keys_of_different_jobs_have_their_own_rows(queue):
    for keys in (GroupKeys("ada", "smtp"), GroupKeys("smtp"), GroupKeys("", "smtp")):
        queue.enqueue("hook", group_keys=keys)
    rows = [(row.key, row.is_limit_key, row.queued) for row in listed(queue).keys]
    assert rows == [("smtp", True, 2), ("ada", False, 1), ("smtp", False, 1)]


def test_a_paused_key_is_listed_without_jobs(queue):
    assert listed(queue).code == "queue_not_found"
    queue.perform(ops.SetQueue("default", key_change=ops.KeyChange("ada", paused=True)))
    assert listed(queue).keys[0].override.paused
    add(queue, "bob", 1)
    assert figures(listed(queue)) == [("bob", 0, 1, 0), ("ada", 0, 0, 0)]


def test_a_partial_answer_finds_a_new_backlog_with_its_size_and_its_wait(queue, monkeypatch):
    monkeypatch.setattr(busiest_keys, "JOBS_MAX", 10)
    monkeypatch.setattr(busiest_keys, "TOP_KEYS_MAX", 1)
    for number in range(50):
        add(queue, f"small-{number}", 1)
    add(queue, "large", 1)
    queue.pass_time(1_000)
    add(queue, "large", 99)
    found = listed(queue)
    assert (figures(found), found.is_partial) == ([("large", 0, 100, 0)], True)
    assert found.now_ms - found.keys[0].ready_ms == 1_005


def test_only_some_of_many_retries_are_examined(queue, monkeypatch):
    monkeypatch.setattr(busiest_keys, "JOBS_MAX", 5)
    add(queue, "ada", 50)
    queue.perform(ops.Fail([ops.FailedAttempt(job_id, retry_in_ms=1_000) for job_id in queue.dequeue_ids(50)]))
    found = listed(queue)
    assert found.is_partial
    assert 5 <= found.keys[0].failing <= 15
