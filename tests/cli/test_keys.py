"""Commands that find, pause and limit one customer."""

from __future__ import annotations

import shlex

import pytest

from tests.cli.running import at, good, run

ADA = "ada/é & co"


def add(q, key, count, **options):
    q.enqueue_many([{"queue": "hooks", "limit_key": key, "fairness_key": key, **options}] * count)


def test_the_customer_who_holds_the_slots_is_named_and_limited(q, wording):
    good(at(q, "configure", "hooks", "fairness_by=time", "max_in_progress=2"))
    add(q, ADA, 5)
    held = q.dequeue_many(2, queue="hooks")
    add(q, "bob", 1)
    assert good(at(q, "explain", 6)).rows[0][2] == wording
    assert q.explain(3).busy_limit_key is None
    good(at(q, "configure", "hooks", "--limit-key", ADA, "max_in_progress=1", "rate_per_second=2.5"))
    first = good(at(q, "keys", "hooks")).rows[0]
    assert first[:4] + first[5:] == [ADA, "limit, fairness", "2", "3", "0", "max_in_progress=1 rate_per_second=2.5"]
    q.conclude(held[0])
    assert q.dequeue(queue="hooks").limit_key == "bob"
    good(at(q, "configure", "hooks", "--limit-key", ADA, "max_in_progress=null"))
    first = good(at(q, "keys", "hooks", "--json")).values[0]
    assert ("max_in_progress" in first, first["rate_per_second"]) == (False, 2.5)


def test_a_key_stays_paused_until_the_command_that_the_status_names(q, wording):
    q.configure_queue("hooks", expires_in_seconds=600)
    assert at(q, "pause", "hooks", "--limit-key", ADA).stderr == wording
    add(q, ADA, 1, delay_seconds=600)
    add(q, ADA, 1)
    add(q, "bob", 1)
    assert at(q, "resume", "hooks").stderr == wording
    for text in ("[queues.hooks]\nmax_attempts = 2", "[queues]"):
        assert run("apply", "-", "--prune", node=q.address, stdin=text).exit_code == 0
    assert [job.limit_key for job in q.dequeue_many(9, queue="hooks")] == ["bob"]
    assert [row[2] for row in good(at(q, "explain", 1, 2)).rows] == wording
    [problem] = q.status().problems
    good(at(q, *shlex.split(problem.command)[1:]))
    assert q.dequeue(queue="hooks").limit_key == ADA


@pytest.mark.parametrize(
    "words",
    [
        ("pause", "hooks", "--limit-key", ""),
        ("pause", "hooks", "--limit-key", "a\nb"),
        ("configure", "hooks", "--limit-key", "ada", "max_depth=1"),
        ("configure", "hooks", "--limit-key", "ada", "max_in_progress=-1"),
        ("configure", "hooks", "fairness_by=cost"),
        ("keys", "hooks"),
    ],
)
def test_a_mistake_is_named_and_changes_nothing(q, words, wording):
    said = at(q, *words)
    assert said.exit_code != 0
    assert said.stderr == wording
    assert not list(q.iter_queues())


def test_another_task_that_fills_the_limit_of_a_customer_is_named_with_the_remedy(q, wording):
    good(at(q, "configure", "hooks", "key_max_in_progress=2"))
    add(q, "ada", 3, type="hook")
    add(q, "bob", 2, type="mail")
    q.dequeue_many(4, queue="hooks")
    add(q, "ada", 1, type="mail")
    assert [q.explain(job_id).busy_with for job_id in (3, 6)] == [None, "hook"]
    assert good(at(q, "explain", 6)).rows[0][2] == wording
