"""The adapter and each recipe, as the manual prints them, repeat no finished request or tool."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import ExitStack
from datetime import timedelta

import pytest

from tests.compatibility.agents.provider import words_of
from tests.compatibility.agents.sites import site_of
from tests.support import eventually

pytestmark = pytest.mark.agents

FRAMEWORKS = {
    "pydantic-ai": ("with_pydantic_ai.py", None),
    "agents-sdk": ("with_agents_sdk.py", "from durable_agents import"),
    "langchain": ("with_langchain.py", "from durable_langchain import"),
    "ai-sdk": ("with-ai-sdk.mjs", 'from "./durable-ai.mjs"'),
}
ORDER = [["charge tea", "charge cup"], ["charge pot", "refund pan"], []]
ONCE = Counter(["model 0", "model 1", "model 2", *ORDER[0], *ORDER[1]])
TEXT = "".join(word for turn in range(3) for word in words_of(turn))


def only(*names):
    return pytest.mark.parametrize("site", names, indirect=True)


each_framework = only(*FRAMEWORKS)


@pytest.fixture(scope="module")
def sites(tmp_path_factory, subprocesses):
    with ExitStack() as stack:
        yield {
            name: stack.enter_context(site_of(program, tmp_path_factory.mktemp(name), usage=usage))
            for name, (program, usage) in FRAMEWORKS.items()
        }


@pytest.fixture
def site(request, sites):
    started = sites[request.param]
    started.provider.reset(ORDER)
    yield started
    started.q.cancel_where(queue="default")


def enqueue(site, task="ask"):
    return site.q.enqueue({"question": "Tea, please."}, type=task).id


def check_order(site, job, *repeated):
    assert job.status == "CONCLUDED", job.errors
    assert Counter(site.provider.calls) == ONCE + Counter(repeated)
    assert site.text_of(job.id) == TEXT
    assert len(site.approvals) == 1
    assert [message["role"] for message in site.provider.last_messages].count("tool") == 4


@each_framework
def test_only_the_interrupted_calls_run_again_after_kills(site):
    places = ["model 0", "charge cup", "model 1", "refund pan", "model 2"]
    site.provider.faults |= {place: ["kill"] for place in places}
    job_id = enqueue(site)

    def wait_for_the_parallel_tool():
        if site.provider.calls.count("model 0") == 2:
            eventually(lambda: any("charge" in step.name for step in site.q.get(job_id).steps))

    def approve_after_a_kill():
        site.kill()
        return True

    site.provider.before_kill = wait_for_the_parallel_tool
    check_order(site, site.finish(job_id, approve_after_a_kill), *places)


@each_framework
def test_failed_requests_are_retried_and_their_text_is_dropped(site):
    site.provider.faults |= {"model 0": [429] * 3, "model 1": ["break"], "model 2": [500] * 7}
    check_order(site, site.finish(enqueue(site)), *["model 0"] * 3, "model 1", *["model 2"] * 7)


@each_framework
def test_a_rejected_request_is_sent_once(site):
    site.provider.faults["model 0"] = [400] * 30
    assert (site.finish(enqueue(site)).status, site.provider.calls) == ("DEAD", ["model 0"])


@only("agents-sdk")
def test_a_request_that_is_rejected_within_its_stream_is_sent_once(site):
    site.provider.faults["model 0"] = ["reject"] * 30
    assert (site.finish(enqueue(site)).status, site.provider.calls) == ("DEAD", ["model 0"])


@each_framework
def test_parallel_approvals_get_their_own_answers(site):
    site.provider.reset([["refund tea", "refund cup", "charge pot"], []])
    job = site.finish(enqueue(site), iter([True, False]).__next__)
    kinds = Counter(place.split()[0] for place in site.provider.calls)
    assert (job.status, kinds, len(set(site.approvals))) == ("CONCLUDED", {"model": 2, "refund": 1, "charge": 1}, 2)


@each_framework
def test_a_chat_keeps_its_history_through_a_kill(site):
    site.provider.reset([["charge tea"], []])
    site.provider.faults["model 1"] = [None, "kill"]
    job_id = enqueue(site, "chat")
    for text in ("one", "two", "three"):
        site.q.send("say", text, job=job_id)
    assert site.finish(job_id).status == "CONCLUDED"
    assert Counter(site.provider.calls) == {"model 0": 3, "charge tea": 3, "model 1": 4}
    assert [each["content"] for each in site.provider.last_messages if each["role"] == "user"] == [
        "one",
        "two",
        "three",
    ]


@pytest.mark.parametrize(
    ("site", "task", "down"),
    [
        *((name, "ask", ("model 1",)) for name in FRAMEWORKS),
        ("pydantic-ai", "ask", ("charge",)),
        ("pydantic-ai", "ask_with_spare", ("model 1", "spare 1")),
        ("langchain", "ask", ("charge",)),
        ("agents-sdk", "ask_strictly", ("charge",)),
    ],
    indirect=["site"],
)
def test_an_outage_of_ten_minutes_kills_no_agent_with_parallel_tools(site, task, down):
    site.provider.reset([["charge tea", "charge cup", "charge pot"], []])
    end = site.q.now + timedelta(minutes=10)
    site.provider.is_down = lambda place: place.startswith(down) and site.q.now < end
    job = site.finish(enqueue(site, task))
    assert (job.status, site.q.now > end) == ("CONCLUDED", True), job.errors[-1]
    assert sorted(site.provider.calls) == ["charge cup", "charge pot", "charge tea", "model 0", "model 1"]


@only("pydantic-ai", "langchain")
def test_a_fallback_is_asked_at_once(site):
    site.provider.reset([[]])
    site.provider.faults["model 0"] = [503]
    job = site.finish(enqueue(site, "ask_with_spare"))
    assert (job.status, job.attempt, site.provider.calls) == ("CONCLUDED", 1, ["model 0", "spare 0"])


@only("pydantic-ai")
def test_retry_after_is_obeyed_before_and_after_the_last_try_of_a_step(site):
    site.provider.reset([[]])
    site.provider.faults["model 0"] = [429] * 7
    begun = site.q.now
    assert site.finish(enqueue(site)).status == "CONCLUDED"
    assert site.q.now - begun >= timedelta(seconds=7 * 300)


@pytest.mark.parametrize("status", [500, 410], ids=["error", "Dead"])
@pytest.mark.parametrize(
    ("site", "task"), [("agents-sdk", "ask"), ("langchain", "ask_leniently"), ("ai-sdk", "ask")], indirect=["site"]
)
def test_a_tool_whose_error_goes_to_the_model_runs_once(site, task, status):
    site.provider.reset([["charge tea"], []])
    site.provider.faults |= {"charge tea": [status] * 9, "model 1": [500]}
    assert site.finish(enqueue(site, task)).status == "CONCLUDED"
    assert site.provider.calls == ["model 0", "charge tea", "model 1", "model 1"]
    assert "done" not in json.dumps(site.provider.last_messages[-1])


@pytest.mark.parametrize(
    ("site", "task"), [("pydantic-ai", "ask"), ("agents-sdk", "ask_strictly"), ("langchain", "ask")], indirect=["site"]
)
def test_dead_from_a_tool_ends_the_job(site, task):
    site.provider.reset([["charge tea"], []])
    site.provider.faults["charge tea"] = [410] * 30
    assert (site.finish(enqueue(site, task)).status, site.provider.calls) == ("DEAD", ["model 0", "charge tea"])
