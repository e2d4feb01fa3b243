"""The line that a worker logs for the end of each attempt."""

from __future__ import annotations

from asyncio import gather, sleep

import pytest

from cqueue import Dead, Retry
from cqueue.worker.engine import job_lines
from cqueue.worker.outcomes import GivenBack
from tests.worker.timeline import INVALID, play, work

ERRORS = {"fails": Retry(), "hurries": Retry(in_seconds=0), "dies": Dead(), "returns": GivenBack(50)}


async def handle(job, context):
    if job.payload in ERRORS and job.attempt == 1:
        raise ERRORS[job.payload]
    if job.payload == "waits":
        await context.wait_for_async("paid")
    if job.payload == "waits for two":
        await gather(context.wait_for_async("paid"), context.wait_for_async("packed"))
    await sleep(0.25)


def lines_of(script):
    """Play a script, and return its lines about jobs: (the sentence, the field `outcome`)."""
    lines = []

    async def run(line):
        await script(line)
        records = [record for record in line.records if record.name == "cqueue.worker.jobs"]
        lines.extend(
            (record.getMessage(), record.fields.get("outcome", record.fields.get("jobs"))) for record in records
        )

    play(run)
    return lines


def test_each_attempt_that_has_begun_gets_a_line(wording):
    async def script(line):
        line.add("works", *ERRORS, "waits", "waits for two", "works", "works", "works")
        line.start(handle, log_jobs=True, concurrency=1, prefetch=1)
        while line.statuses[-1] == "QUEUED":  # noqa: ASYNC110 - simulated time
            await sleep(0.01)
        assert (await line.stop_after(0))[-1] == "QUEUED"

    sentences, outcomes = zip(*lines_of(script), strict=True)
    assert outcomes == ("done", "failed", "failed", "dead", "done", *["released"] * 3, "done", "done")
    assert sentences == wording


@pytest.mark.parametrize(("since", "outcome"), [("moved", "dead"), ("redriven", "failed"), ("unknown", "failed")])
def test_the_line_of_a_failure_says_only_what_the_queue_knows(since, outcome, wording):
    async def script(line):
        line.add("fails")
        if since == "unknown":
            line.refusals[b"/1"] = INVALID
        else:
            line.responses["1"] = lambda: line.job(1) | ({"queue": "graves"} if since == "moved" else {"errors": []})
        line.start(handle, log_jobs=True)
        await line.stop_after(0.5)

    assert lines_of(script) == [(wording, outcome)]


def test_only_some_failures_in_a_second_cost_a_request(monkeypatch):
    monkeypatch.setattr(job_lines, "LOOKUPS_MAX", 2)

    async def script(line):
        line.start(handle, log_jobs=True)
        for _ in range(2):
            line.add(*["fails"] * 3)
            await sleep(1.5)
        await line.stop_after(0)
        assert [verb for verb, _ in line.requests if verb.isdigit()] == ["1", "2", "4", "5"]

    assert [outcome for _, outcome in lines_of(script)] == ["failed"] * 6


def test_a_stopping_worker_waits_for_the_line_of_its_last_failure():
    async def script(line):
        line.add("fails")
        line.delays_s["/jobs/1"] = 0.8
        line.start(handle, log_jobs=True)
        await line.stop_after(0.1)

    assert [outcome for _, outcome in lines_of(script)] == ["failed"]


@pytest.mark.parametrize(("is_terminal", "log_jobs", "lines"), [(True, None, 10), (False, None, 0), (True, True, 13)])
def test_only_a_terminal_gets_lines_by_default_and_then_sums(monkeypatch, is_terminal, log_jobs, lines):
    monkeypatch.setattr("cqueue.logs.is_terminal", lambda: is_terminal)

    async def script(line):
        line.add(*[0] * 13)
        line.start(work, log_jobs=log_jobs, concurrency=13)
        await line.stop_after(0.1)

    sums = [{"mail done": 3}] if lines == 10 else []
    assert [outcome for _, outcome in lines_of(script)] == ["done"] * lines + sums
