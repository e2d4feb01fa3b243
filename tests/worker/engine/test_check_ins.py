"""What a worker tells the nodes about itself, and how it steps back. `fleet` tests this with several workers."""

from __future__ import annotations

from asyncio import sleep
from itertools import pairwise
from types import SimpleNamespace

import pytest

from cqueue.client.job_fields import TYPE_DEFAULT
from cqueue.server.core.types.operations import Dequeue
from cqueue.worker.engine import check_ins, health
from cqueue.worker.engine.health import FAILING_S, FORGET_S, LATELY_S, MIXED_STREAK, SUSPECT_STREAK, Health
from cqueue.worker.link import made_up_job
from tests.worker.timeline import CHECK_INS, DEQUEUES, DONE, INVALID, WAITS, play, played, work

MAIL = made_up_job(type="mail")
RETRY = made_up_job(type="mail", id=77, attempt=2, errors=[SimpleNamespace(attempt=1, error=None)])
"""A job that has failed in the same way at another worker."""


def health_after(*outcomes):
    """outcomes: (a job, whether it has failed, how often), all at the time 0."""
    found = Health(may_step_back=True)
    for job, has_failed, count in outcomes:
        for _ in range(count):
            found.note(job, 0, has_failed=has_failed)
    return found


@pytest.mark.parametrize(
    ("outcomes", "now_s", "state"),
    [
        ([(MAIL, True, 2)], 1, "failing"),
        ([(MAIL, True, 2)], FAILING_S, "flaky"),
        ([(MAIL, True, 2)], FORGET_S + 1, None),
        ([(MAIL, False, 1)], LATELY_S + 1, None),
        ([(MAIL, True, 1), (MAIL, False, MIXED_STREAK), (MAIL, True, 2)], 1, "ok"),
        ([(MAIL, True, 1), (MAIL, False, MIXED_STREAK + 1), (MAIL, True, 2)], 1, "failing"),
        ([(MAIL, True, 1), (MAIL, False, 1), (RETRY, True, MIXED_STREAK)], 1, "ok"),
        ([(RETRY, True, SUSPECT_STREAK)], 1, "flaky"),
    ],
)
def test_the_state_of_a_type_follows_from_its_recent_outcomes(outcomes, now_s, state):
    assert health_after(*outcomes).states(now_s).get("mail") == state


def test_failed_retries_keep_a_type_failing_once_it_is():
    found = health_after((MAIL, True, 1), (MAIL, False, 1), (MAIL, True, MIXED_STREAK))
    found.note(RETRY, FAILING_S, has_failed=True)
    assert found.states(FAILING_S + 1) == {"mail": "failing"}


def test_only_a_limited_number_of_types_is_tracked(monkeypatch):
    monkeypatch.setattr(health, "TYPES_MAX", 1)
    assert health_after((MAIL, False, 1), (made_up_job(type="video"), False, 1)).states(0) == {"mail": "ok"}


def test_a_worker_that_has_stepped_back_admits_one_probe_in_each_growing_pause(caplog):
    found = health_after((MAIL, True, SUSPECT_STREAK))
    assert (found.compare(["mail"], 0), found.compare(["mail"], 0)) == (True, False)
    assert found.admits(made_up_job(type="video"), 0)
    assert [found.admits(RETRY, now_s) for now_s in (0.5, 1, 2, 3, 6, 7)] == [False, True, False, True, False, True]
    assert (found.states(7), found.states(FORGET_S + 1)) == ({"mail": "stepped_back"}, {})
    assert (found.probes_s, caplog.text.count("worker_resumes")) == ({}, 1)


async def fails(job, _context):
    await sleep(job.payload)
    raise ValueError


async def step_back(line):
    line.add(*[0] * SUSPECT_STREAK)
    line.advice = {"ok_elsewhere": ["mail"]}
    line.start(fails, concurrency=1, options={"queues": ["default"], "types": ["mail"]})
    await sleep(0.5)
    assert line.logged("worker_steps_back")


@played(DEQUEUES, WAITS, CHECK_INS)
async def test_a_worker_that_has_stepped_back_leaves_the_last_retry_of_a_job_to_others(line):
    await step_back(line)
    line.add(0, max_attempts=2)
    line.intervene("fail", line.node.apply(Dequeue(1)).jobs[0].id, retry_in_seconds=0)
    assert (await line.stop_after(2))[-1] == "QUEUED"
    assert len(line.sent("release")) == 1


@played(CHECK_INS)
async def test_a_worker_resumes_when_the_nodes_refuse_its_check_ins(line):
    await step_back(line)
    line.refusals[b"health"] = INVALID
    await line.stop_after(0.5)
    assert line.logged("worker_resumes")


@played(CHECK_INS)
async def test_a_failing_worker_goes_on_when_its_check_in_finds_no_leader(line):
    line.add(*[0] * (SUSPECT_STREAK + 1))
    line.refusals[b"health"] = (503, "no_leader")
    line.start(fails, concurrency=1)
    assert "QUEUED" not in await line.stop_after(1.5)


@played(CHECK_INS)
async def test_a_failure_during_a_check_in_is_told_soon_although_the_worker_is_idle(line):
    line.add(*[0] * SUSPECT_STREAK)
    line.delays_s["check-in"] = 0.2
    line.start(fails, concurrency=1)
    await sleep(0.7)
    line.add(0.01, 0.2)
    await sleep(0.8)
    told = len(line.sent("check-in"))
    await sleep(2)
    assert len(line.sent("check-in")) == told == 3
    await line.stop_after(0)


@played(CHECK_INS)
async def test_the_failures_of_cancelled_jobs_say_nothing_about_a_worker(line):
    line.add(1.5, 1.5)
    line.start(fails, {"is_async": False})
    await sleep(0.1)
    for job_id in line.ids:
        line.intervene("cancel", job_id)
    await line.stop_after(2)
    assert {state for body in line.sent("check-in") for state in body.get("health", {}).values()} == {"ok"}


def test_a_warning_of_a_type_without_a_worker_says_what_to_do(wording):
    async def script(line):
        line.advice = {"unserved": {"default": ["mail", "mails", TYPE_DEFAULT], "other": ["mail"]}}
        line.start(work, options={"queues": ["default"], "types": ["mail"], "tags": {"zone": "a"}})
        await line.stop_after(11)
        assert [" ".join(fields.values()) for fields in line.logged("no_worker_for_type")] == wording

    play(script)


def test_a_worker_does_not_warn_of_the_jobs_that_it_takes_itself():
    async def script(line):
        line.advice = {"unserved": {"default": ["mail"], "other": ["mail"]}}
        line.start(work, options={"queues": ["default"], "types": ["mail"]})
        await line.stop_after(11)
        assert [fields["queue"] for fields in line.logged("no_worker_for_type")] == ["other"]

    play(script)


def test_a_busy_worker_offers_its_prefetched_jobs_once_in_a_tick_and_only_after_the_backlog():
    async def script(line):
        line.add(*[0.012] * 80)
        line.start(work, prefetch=None, concurrency=1)
        assert await line.stop_after(1.5) == [DONE] * 80
        offers_s = [time_s for time_s, text in line.notes if "waiting=[queue" in text]
        takes_s = [time_s for time_s, text in line.notes if text == "(job 50 begins)"]
        assert takes_s[0] < offers_s[0]
        assert min(later - earlier for earlier, later in pairwise(offers_s)) >= check_ins.TICK_S

    play(script, [CHECK_INS])


def test_a_worker_resumes_when_a_probe_succeeds():
    found = health_after((MAIL, True, SUSPECT_STREAK))
    found.compare(["mail"], 0)
    found.note(MAIL, 0, has_failed=False)
    assert not found.avoids("mail", 0)
