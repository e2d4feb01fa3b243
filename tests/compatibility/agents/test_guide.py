"""The examples of the guide on agents, and of its reference."""

from __future__ import annotations

import subprocess

import pytest

from tests.compatibility.agents.provider import words_of
from tests.compatibility.agents.sites import block_with, site_of
from tests.compatibility.libraries.environments import python_of
from tests.harness.processes import START_S
from tests.support import WITHIN_S, eventually

pytestmark = [pytest.mark.agents, pytest.mark.usefixtures("subprocesses")]


@pytest.mark.gate("nodes")
def test_the_chat_streams_charges_once_and_waits_for_its_approval(tmp_path):
    with site_of("shop.py", tmp_path, "libraries") as site:
        site.provider.reset([["charge_card tea"], ["refund_order kettle"], []])
        site.provider.faults |= {"model 0": ["kill"], "model 1": [500]}
        command = [python_of("libraries"), "-c", block_with("from shop import chat")]
        printed = subprocess.check_output(command, cwd=tmp_path, env=site.variables, timeout=START_S, text=True)
        assert "/jobs/1/output-events" in printed
        assert site.finish(1).waiting_for == "say"
        assert len(site.approvals) == 1
        site.q.advance(3_601)
        job = site.finish(1)
        assert (job.status, site.provider.calls) == ("CONCLUDED", ["model 0"] * 2 + ["model 1"] * 2 + ["model 2"])
        assert [line.text.split()[0] for line in site.q.log(1).lines] == ["charged", "refunded"]
        assert site.text_of(1) == "".join(words_of(0) + words_of(1) + words_of(2))


def test_the_stop_button_closes_the_stream_and_the_chat_continues(tmp_path):
    with site_of("replies.py", tmp_path) as site:
        q, provider = site.q, site.provider
        provider.faults["model 0"] = [None, "hang"]
        chat = q.enqueue({}, type="stoppable_chat").id
        for text in ("one", "two", "three"):
            q.send("say", text, job=chat)
        eventually(lambda: len(provider.calls) == 2)
        q.cancel_where(parent_id=chat)
        assert provider.has_lost_reader.wait(WITHIN_S)
        assert site.finish(chat).waiting_for == "say"
        replies = sorted(q.list_jobs(parent_id=chat).jobs, key=lambda job: job.id)
        assert [job.status for job in replies] == ["CONCLUDED", "CANCELLED", "CONCLUDED"]
        assert site.text_of(replies[-1].id) == "".join(words_of(0))
        assert [each["content"] for each in provider.last_messages if each["role"] == "user"] == ["one", "three"]


def test_a_failed_reply_is_not_taken_for_a_stop(tmp_path):
    with site_of("replies.py", tmp_path) as site:
        site.provider.faults["model 0"] = [400]
        chat = site.q.enqueue({}, type="stoppable_chat").id
        site.q.send("say", "one", job=chat)
        eventually(lambda: site.provider.calls)
        job = site.finish(chat)
        assert job.status == "DEAD"
        assert "scripted 400" in str(job.errors[-1])


def test_a_deferred_tool_runs_an_agent_as_a_child_job(tmp_path):
    with site_of("research.py", tmp_path) as site:
        site.provider.reset([["investigate tea"], []])
        site.provider.turns_of["tea"] = [[]]
        job = site.finish(site.q.enqueue({"question": "Which tea?"}, type="report").id)
        assert (job.status, site.provider.calls) == ("CONCLUDED", ["model 0", "model 0", "model 1"])
        assert site.provider.last_messages[-1]["content"] == "".join(words_of(0))
