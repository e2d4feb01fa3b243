"""The status names a failing task, or its stored errors, as the cause of a backlog or of a full quota."""

from __future__ import annotations

import threading
from datetime import UTC, datetime

import pytest

from cqueue import Worker
from cqueue.status_problems import KINDS, problem, with_full_cluster, with_large_steps
from cqueue.text.formatting import size_text
from tests.worker.running import eventually, running


def problem_of(q, *codes):
    return next((each for each in q.status().problems if each.code in codes), None)


def test_a_full_queue_names_the_failing_type_that_holds_the_slots(q):
    q.enqueue_many([{"type": "webhook"}] * 2)
    q.fail_many(q.dequeue_many(2), error="timeout", retry_in_seconds=0)
    q.enqueue_many([{"type": "mail"}] * 2)
    q.configure_queue("default", max_depth=2)
    over, worker = threading.Event(), Worker(q.address, concurrency=2, prefetch=0)
    for kind in ("webhook", "mail"):
        worker.job(kind)(lambda *_: over.wait())
    with running(worker):
        try:
            eventually(lambda: "webhook" in problem_of(q, "queue_full").message)
            assert problem_of(q, "queue_full").advice != KINDS["queue_full"].advice
            assert q.explain(3).busy_with == "webhook"
        finally:
            over.set()


def test_a_full_quota_says_how_much_of_it_is_stored_errors(q):
    q.enqueue_many([{"type": "webhook"}] * 2)
    q.fail_many(q.dequeue_many(2), error="x" * 60_000, retry_in_seconds=600)
    q.set_quota("default", max_bytes=125_000)
    found = problem_of(q, "quota_full", "quota_near")
    assert size_text(120_600) in found.message
    assert found.advice != KINDS[found.code].advice


@pytest.mark.parametrize("fitting_bytes", [0, 1 << 30])
def test_a_higher_limit_is_advised_only_if_it_fits(fitting_bytes, wording):
    now = datetime.now(UTC)
    full = problem("limit_full", "bytes", now, detail="", remedy="")
    refused = problem("spawn_refused", "default", now, job_id=1, detail="")
    [advice] = {each.advice for each in with_full_cluster([full, refused], fitting_bytes)}
    assert ("--max-bytes" in advice, "more memory" in advice) == (fitting_bytes > 0, fitting_bytes == 0)
    assert advice == wording


@pytest.mark.parametrize(
    ("code", "subject"), [("limit_full", "bytes"), ("limit_near", "memory"), ("queue_late", "a"), ("jobs_refused", "a")]
)
def test_neither_consumers_nor_a_higher_limit_are_advised_when_steps_fill_the_memory(code, subject):
    found = problem(code, subject, datetime.now(UTC), detail="", remedy="Add consumers, or raise --max-bytes.")
    advice = with_large_steps(found, "orders", "review").advice
    assert [word in advice for word in ("orders", "review", "more memory", "purge")] == [True] * 4
    assert [word in advice for word in ("consumers", "workers", "--max-bytes")] == [False] * 3
