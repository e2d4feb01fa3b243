"""Fairness keys that share the workers' time."""

from __future__ import annotations

from collections import Counter

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_4, V1_5
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.settings import LimitSettings

RUNS_MS = {"slow": 2_000, "fast": 100}


def add(queue, key, count, **keys):
    queue.enqueue(*["hook"] * count, group_keys=GroupKeys(key, **keys))


def work(queue, slots, seconds):
    """Keep some slots busy. Returns how many jobs of each key have started."""
    started, ends_ms = Counter(), {}
    for now_ms in range(0, seconds * 1_000, 100):
        ended = [job_id for job_id, end_ms in ends_ms.items() if end_ms == now_ms]
        queue.perform(ops.Conclude([ops.Conclusion(job_id) for job_id in ended]))
        for job in queue.dequeue(slots - queue.stats().get("IN_PROGRESS", 0)):
            started[job.fairness_key] += 1
            ends_ms[job.id] = now_ms + RUNS_MS[job.fairness_key]
        queue.pass_time(100)
    return started


def next_keys(queue, count):
    return "".join(job.fairness_key or "-" for job in queue.dequeue(count))


@pytest.mark.parametrize(("slots", "weight"), [(1, 1), (8, 1), (8, 3)])
def test_keys_get_time_in_proportion_to_their_weights(queue, slots, weight):
    queue.set_queue(fairness_by="time", fairness_weights={"slow": weight})
    add(queue, "slow", 200)
    add(queue, "fast", 2_000)
    started = work(queue, slots, 40)
    assert 20 * started["slow"] / started["fast"] == pytest.approx(weight, rel=0.15)


def test_a_key_that_is_alone_gets_all_slots_and_owes_only_its_last_runs(queue):
    queue.set_queue(fairness_by="time")
    add(queue, "slow", 200)
    assert work(queue, 4, 20) == {"slow": 40}
    queue.perform(ops.Conclude([ops.Conclusion(job_id) for job_id in range(37, 41)]))
    add(queue, "fast", 400)
    assert work(queue, 4, 10)["slow"] >= 8


@pytest.mark.parametrize("keys", [{}, {"limit": "api"}, {"shared": "api"}])
@pytest.mark.parametrize("rate_milli", [1_000, 3_000])
def test_keys_share_jobs_while_a_rate_is_the_bottleneck(queue, keys, rate_milli):
    queue.set_queue(fairness_by="time", rate_milli=0 if keys else rate_milli, key_rate_milli=rate_milli)
    queue.perform(ops.SetLimit("api", LimitSettings(rate_milli=rate_milli)))
    add(queue, "slow", 100, **keys)
    add(queue, "fast", 100, **keys)
    started = work(queue, 8, 30)
    assert started["slow"] == pytest.approx(started["fast"], rel=0.15)


def test_keys_share_the_time_of_a_concurrency_limit_beside_a_generous_rate(queue):
    queue.set_queue(fairness_by="time", rate_milli=100_000, max_in_progress=2)
    add(queue, "slow", 100)
    add(queue, "fast", 400)
    started = work(queue, 8, 20)
    assert started["fast"] > 15 * started["slow"]


def given_a_long_lease(shop):
    shop.set_queue(fairness_by="time")
    add(shop, "a", 5)
    add(shop, "b", 5)
    shop.dequeue()
    shop.pass_time(1_000)


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        (ops.Conclude([ops.Conclusion(1)]), "bbbb"),
        (ops.Conclude([ops.Conclusion(1, used=1)]), "bbbb"),
        (ops.Fail([ops.FailedAttempt(1)]), "bbbb"),
        (ops.Release([ops.Held(1)]), "bbbb"),
        (ops.Conclude([ops.Conclusion(1, run_ms=3)]), "baba"),
        (ops.Release([ops.Held(1, is_unbegun=True)]), "baba"),
    ],
)
def test_a_run_counts_however_it_is_reported_but_the_wait_of_a_prefetched_job_does_not(shop, report, expected):
    given_a_long_lease(shop)
    shop.perform(report)
    shop.restart()
    assert next_keys(shop, 4) == expected


@pytest.mark.parametrize(("level", "losses", "turns"), [(V1_5, 1, 2), (V1_5, 2, 0), (V1_4, 1, 0)])
def test_a_lost_lease_counts_only_if_the_job_has_lost_its_previous_lease_too(queue, level, losses, turns):
    queue.level = level
    queue.set_queue(fairness_by="time")
    queue.enqueue("export", group_keys=GroupKeys("a"))
    add(queue, "a", 5)
    add(queue, "b", 5)
    for _ in range(losses):
        assert queue.dequeue_ids(types=("export",), lease_ms=1_000) == [1]
        queue.pass_time(1_000)
    assert next_keys(queue, 4).count("a") == turns


def test_a_debt_is_bounded(shop, limit):
    limit(TIME_DEBT_MS_MAX=25)
    given_a_long_lease(shop)
    shop.conclude(1)
    assert next_keys(shop, 3) == "bba"


def test_new_keys_do_not_starve_a_key_with_a_debt(shop):
    shop.set_queue(fairness_by="time")
    shop.enqueue(*["hook"] * 9)
    served = ""
    for key in "abcdefgh":
        [job] = shop.dequeue()
        served += job.fairness_key or "-"
        shop.pass_time(1_000)
        shop.conclude(job.id)
        add(shop, key, 1)
    assert served.count("-") >= 3


def test_debts_end_when_the_keys_share_jobs_again(shop):
    given_a_long_lease(shop)
    shop.conclude(1)
    shop.set_queue(fairness_by="jobs")
    assert next_keys(shop, 6) == "bababa"


def test_debts_end_when_a_consumer_waits_for_a_rate(shop):
    given_a_long_lease(shop)
    shop.conclude(1)
    add(shop, "c", 1)
    shop.set_queue(rate_milli=2_000)
    assert next_keys(shop, 3) == "bc"
    shop.conclude(11)
    shop.pass_time(1_000)
    assert next_keys(shop, 2) == "ba"
