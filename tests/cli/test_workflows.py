"""The commands send messages, and show the step that a workflow is in."""

import pytest
import urllib3

from cqueue.cli import output
from tests.cli.running import at, good
from tests.worker.steps.running import worker_of


def report(q, **fields):
    assert urllib3.request("POST", f"http://{q.address}/jobs/1/progress", json=fields).status == 200


def test_answer_sends_messages_by_id_and_by_key(q):
    q.enqueue(unique_key="ann")
    for words in ([1, "--message"], [1, "--message-id=a"], ["--unique-key=ann", "--message-id=a"]):
        assert at(q, "answer", *words, "say", "7").rows == [["1"]]
    assert good(at(q, "show", 1)).rows[-2:] == [["unread say", "7"], ["unread say#2", "7"]]


def test_show_and_the_client_name_the_successor_that_has_got_the_unread_message(q):
    q.enqueue(unique_key="ann")
    job = q.dequeue()
    at(q, "answer", 1, "--message-id=a", "say", "7")
    assert q.conclude(job, enqueue=[{"unique_key": "ann"}]).successor_id == 2
    assert ["successor_id", "2"] in good(at(q, "show", 1)).rows
    assert (q.get(1).steps, q.get(2).successor_id) == ((), None)
    assert [step.message_id for step in q.get(2).steps] == ["a"]


@pytest.mark.parametrize("words", ["--unique-key=bob say 7", "--type=chat say 7", "--replace 1 say 7", "1 say null"])
def test_a_message_that_is_not_sent_is_an_error(q, wording, words):
    q.enqueue(type="chat")
    said = at(q, "answer", "--message", *words.split())
    assert said.exit_code
    assert said.stderr == wording
    assert q.get(1).steps == ()


def test_show_and_explain_name_the_running_and_then_the_failed_step(q, wording):
    q.enqueue()
    job = q.dequeue()
    report(q, running_steps=[{"name": "bill", "seconds": 2}])
    assert "running step bill since" in dict(good(at(q, "show", 1)).rows)
    assert good(at(q, "explain", 1)).rows[0][2] == wording
    q.fail(job, retry_in_seconds=600)
    assert ["failed in step", "bill"] in good(at(q, "show", 1)).rows
    assert good(at(q, "explain", 1)).rows[0][2] == wording


def test_explain_counts_the_unread_messages_of_a_cancelled_job(q):
    q.send("say", "hi", job=q.enqueue())
    q.cancel(1)
    assert good(at(q, "explain", 1)).rows[0][2].endswith("unread messages: 1")


def test_a_terminal_shows_durations_and_no_bookkeeping(q, monkeypatch):
    q.enqueue()
    job = q.dequeue()
    steps = [{"name": "pages#gathered", "value": None}, {"name": "fetch", "value": 1}]
    report(q, steps=steps, step_times=[{"name": "fetch", "seconds": 5}])
    q.release(job, wait_for="nap", delay_seconds=0)
    for_scripts = good(at(q, "show", 1)).stdout
    monkeypatch.setattr(output, "for_person", lambda: True)
    for_people = good(at(q, "show", 1)).stdout
    assert "fetch (5.0 s)" in for_people
    for words in ("timed out", "#gathered"):
        assert words in for_scripts
        assert words not in for_people


def test_show_and_explain_say_which_try_of_a_step_has_failed(q):
    def handler(_job, context):
        context.step("ship", lambda: 1 / 0)

    q.enqueue(backoff={"kind": "fixed", "seconds": 60})
    for _ in range(2):
        q.advance(60)
        q.run_due(worker_of(q, handler, fork=False))
    assert "ship (try 2)" in at(q, "show", 1).stdout
    assert "failed in the step ship (try 2)" in at(q, "explain", 1).stdout
