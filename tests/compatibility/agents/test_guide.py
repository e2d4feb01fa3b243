"""The examples of the guide on agents, and of its reference."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing

import pytest

from tests.compatibility.agents.provider import words_of
from tests.compatibility.agents.sites import block_with, site_of
from tests.compatibility.libraries.environments import python_of
from tests.harness.processes import START_S
from tests.support import WITHIN_S, eventually

pytestmark = [pytest.mark.agents, pytest.mark.usefixtures("subprocesses")]


REFUND = [["find_order tea"], ["refund_order kettle"], []]


def run_block(site, text, sdk="agents"):
    command = [python_of(sdk), "-c", block_with(text)]
    return subprocess.check_output(command, cwd=site.folder, env=site.variables, timeout=START_S, text=True)


def say(site, text, chat="ann"):
    return site.q.enqueue({"chat": chat, "text": text}, type="reply", order_key=f"chat-{chat}").id


def heard(site):
    """The user's messages in the model's last request."""
    return [each["content"] for each in site.provider.last_messages if each["role"] == "user"]


def stored(site, chat="ann"):
    """The user's messages in the application's database."""
    with closing(sqlite3.connect(site.folder / "chats.db")) as database:
        rows = database.execute("SELECT messages FROM turns WHERE chat = ? ORDER BY rowid", [chat]).fetchall()
    return [json.loads(row)[0]["parts"][0]["content"] for [row] in rows]


def test_the_smallest_agent_answers_with_its_tool(tmp_path):
    with site_of("shop.py", tmp_path, parts=1) as site:
        site.provider.reset([["find_order kettle"], []])
        assert run_block(site, "from shop import ask") == "".join(words_of(1)) + "\n"
        assert site.provider.last_messages[-1]["content"] == "The kettle has shipped."


def test_the_second_agent_streams(tmp_path):
    with site_of("shop.py", tmp_path, parts=2) as site:
        job = site.finish(site.q.enqueue({"question": "Where is my kettle?"}, type="ask").id)
        assert site.text_of(job.id) == job.result == "".join(words_of(0))


@pytest.mark.parametrize("answer", [True, False])
def test_the_note_has_the_question_until_a_person_answers(tmp_path, answer):
    with site_of("shop.py", tmp_path, parts=3) as site:
        q = site.q
        site.provider.reset([["refund_order kettle"], []])
        site.provider.faults["model 1"] = [500]
        job_id = q.enqueue({"question": "Please refund my kettle."}, type="ask").id
        name = eventually(lambda: q.get(job_id).waiting_for)
        assert q.get(job_id).progress.note == 'Allow refund_order with {"item": "kettle"}?'
        q.answer(job_id, name, answer)
        eventually(lambda: q.get(job_id).errors)
        assert q.get(job_id).progress.note == ""
        assert site.finish(job_id).status == "CONCLUDED"
        assert len(q.log(job_id).lines) == int(answer)


@pytest.mark.gate("nodes")
def test_the_chat_streams_refunds_once_and_waits_for_its_approval(tmp_path):
    with site_of("shop.py", tmp_path, "libraries") as site:
        site.provider.reset(REFUND)
        site.provider.faults |= {"model 0": ["kill"], "model 1": [500]}
        assert "/jobs/1/output-events" in run_block(site, "from shop import reply", "libraries")
        job = site.finish(1)
        assert len(site.approvals) == 1
        assert (job.status, site.provider.calls) == ("CONCLUDED", ["model 0"] * 2 + ["model 1"] * 2 + ["model 2"])
        assert [line.text.split()[0] for line in site.q.log(1).lines] == ["refunded"]
        assert site.text_of(1) == "".join(words_of(0) + words_of(1) + words_of(2))
        assert stored(site) == ["Please refund my kettle."]


def test_quick_messages_keep_their_order_and_no_reply_runs_an_old_turn_or_builds_a_client(tmp_path):
    with site_of("counting_shop.py", tmp_path) as site:
        texts = [f"message {number}" for number in range(16)]
        ids = [say(site, text, chat) for text in texts for chat in ("bob", "ann")]
        jobs = [site.finish(job_id) for job_id in ids]
        assert stored(site) == stored(site, "bob") == heard(site) == texts
        assert len(site.provider.calls) == len(jobs)
        assert {tuple(step.name for step in job.steps) for job in jobs} == {("shop 1: model 1", "shop 1: end")}
        assert not (tmp_path / "clients").exists()


def test_a_kill_after_each_step_and_after_the_write_repeats_no_request_and_stores_the_turn_once(tmp_path):
    with site_of("crashing_shop.py", tmp_path) as site:
        site.provider.reset(REFUND)
        first, second = say(site, "one"), say(site, "two")
        jobs = [site.finish(first), site.finish(second)]
        assert [job.status for job in jobs] == ["CONCLUDED"] * 2
        for job in jobs:
            steps = [step.name for step in job.steps if step.attempt]
            assert (tmp_path / f"crashes of {job.id}").read_text().splitlines() == [*steps, "the write"]
        assert len((tmp_path / "refunds").read_text().splitlines()) == len(jobs)
        assert site.provider.calls == ["model 0", "model 1", "model 2"] * 2
        assert stored(site) == heard(site) == ["one", "two"]


def test_the_stop_button_closes_the_stream_and_the_chat_continues(tmp_path):
    with site_of("shop.py", tmp_path) as site:
        site.provider.faults["model 0"] = [None, "hang"]
        ids = [say(site, text) for text in ("one", "two", "three")]
        eventually(lambda: len(site.provider.calls) == 2)
        site.q.cancel(ids[1])
        assert site.provider.has_lost_reader.wait(WITHIN_S)
        assert [site.finish(job_id).status for job_id in ids] == ["CONCLUDED", "CANCELLED", "CONCLUDED"]
        assert site.text_of(ids[2]) == "".join(words_of(0))
        assert stored(site) == heard(site) == ["one", "three"]


def test_the_stop_button_accepts_a_reply_that_has_finished(tmp_path):
    with site_of("shop.py", tmp_path) as site:
        late = "from shop import ask\nhandle = ask.enqueue('Hi')\nhandle.result()\nstop(handle)\nprint(handle.status())"
        command = [python_of("agents"), "-c", f"{block_with('def stop(')}\n{late}"]
        printed = subprocess.check_output(command, cwd=tmp_path, env=site.variables, timeout=START_S, text=True)
        assert printed == "CONCLUDED\n"


@pytest.mark.parametrize("faults", [[], [429]], ids=["approval", "retry"])
def test_a_waiting_reply_holds_back_its_chat_until_it_is_stopped(tmp_path, faults):
    with site_of("shop.py", tmp_path) as site:
        site.provider.reset([["refund_order kettle"], []])
        site.provider.faults["model 0"] = list(faults)
        first, second = say(site, "one"), say(site, "two")
        eventually(lambda: site.q.get(first).status == "SCHEDULED")
        assert site.q.get(second).status == "BLOCKED"
        site.q.cancel(first)
        assert site.finish(second).status == "CONCLUDED"
        assert stored(site) == ["two"]


def test_the_chat_continues_after_a_reply_that_the_provider_has_rejected(tmp_path):
    with site_of("shop.py", tmp_path) as site:
        site.provider.faults["model 0"] = [400]
        failed, later = (site.finish(job_id) for job_id in [say(site, "one"), say(site, "two")])
        assert (failed.status, later.status, stored(site)) == ("DEAD", "CONCLUDED", ["two"])
        assert "scripted 400" in str(failed.errors[-1])


def test_the_example_of_a_test_passes_without_a_request(tmp_path):
    with site_of("shop.py", tmp_path) as site:
        command = [python_of("agents"), "-m", "pytest", "-q", "-p", "cqueue.pytest_plugin", "test_shop.py"]
        printed = subprocess.check_output(command, cwd=tmp_path, env=site.variables, timeout=START_S, text=True)
        assert ("1 passed" in printed, site.provider.calls) == (True, [])


def test_a_deferred_tool_runs_an_agent_as_a_child_job(tmp_path):
    with site_of("research.py", tmp_path) as site:
        site.provider.reset([["investigate tea"], []])
        site.provider.turns_of["tea"] = [[]]
        job = site.finish(site.q.enqueue({"question": "Which tea?"}, type="report").id)
        assert (job.status, site.provider.calls) == ("CONCLUDED", ["model 0", "model 0", "model 1"])
        assert site.provider.last_messages[-1]["content"] == "".join(words_of(0))
