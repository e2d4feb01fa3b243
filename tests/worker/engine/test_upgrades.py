"""A worker waits while its cluster has too low a feature level, and says why."""

from __future__ import annotations

from asyncio import sleep

import pytest

from cqueue import logs
from tests.worker.timeline import DONE, play, work


@pytest.fixture(autouse=True)
def _no_earlier_warnings():
    logs.warned.clear()


def warnings_of(line):
    return [(record.event, record.fields["why"]) for record in line.records if record.levelname == "WARNING"]


def test_a_worker_logs_once_why_a_node_refuses_its_dequeues_and_resumes_after_the_upgrade():
    async def script(line):
        line.refusals[b"lease_seconds"] = (503, "not_upgraded", "the level is 12")
        line.add(0)
        line.start(work)
        await sleep(60)
        assert line.statuses == ["QUEUED"]
        line.refusals.clear()
        assert await line.stop_after(10) == [DONE]
        [(event, why)] = warnings_of(line)
        assert (event, "the level is 12" in why) == ("cluster_not_upgraded", True)

    play(script)


def test_a_worker_takes_no_jobs_while_its_check_ins_show_a_low_level(wording):
    async def script(line):
        line.advice = {"level": 16, "watch": False}
        line.start(work)
        await sleep(30)
        line.add(0)
        await sleep(30)
        assert line.statuses == ["QUEUED"]
        line.advice = {}
        assert await line.stop_after(10) == [DONE]
        [(event, why)] = warnings_of(line)
        assert (event, why) == ("cluster_not_upgraded", wording)

    play(script)
