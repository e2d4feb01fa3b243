"""The handle of a message follows that message across the renewals of its workflow."""

import asyncio

import pytest

from cqueue import JobFailed, JobNotFinished, context
from cqueue.client.sync_client import Client
from cqueue.worker.outcomes import Dead


@pytest.fixture
def chat(app):
    """The call of a workflow that replies to one message, and then renews itself."""

    @app.task(unique_key="ann")
    def chat() -> str:
        text = context().wait_for("say")
        if text == "die":
            raise Dead("asked to")
        context().write(text)
        context().enqueue_next([chat.call()])
        return text.upper()

    return chat.call()


def events_of(handle, after=None):
    """The events of a handle's output, which have to be the same in async code."""

    async def read():
        return [event async for event in handle.output_async(after)]

    events = list(handle.output(after))
    assert asyncio.run(read()) == events
    return events


def test_each_handle_leads_to_the_result_of_its_own_message(app, q, chat):
    handles = [chat.send("say", text, message_id=f'{text}; ü,"') for text in "abc"]
    q.run_due(app)
    assert [handle.result() for handle in handles] == ["A", "B", "C"]
    assert [asyncio.run(handle.result_async()) for handle in handles] == ["A", "B", "C"]
    assert [(handle.id, handle.status()) for handle in handles] == [(1, "CONCLUDED")] * 3
    assert chat.task.handle(1).result() == "A"


def test_only_a_message_that_was_passed_on_costs_further_reads(app, q, chat, monkeypatch):
    handles = [chat.send("say", text) for text in "ab"]
    q.run_due(app)
    reads, run = [], Client.run
    monkeypatch.setattr(Client, "run", lambda client, call: reads.append(client is app.client) or run(client, call))
    for handle, count in zip(handles, (1, 3), strict=True):
        reads.clear()
        handle.result()
        assert sum(reads) == count


def test_the_errors_of_a_handle_name_the_job_that_has_the_message(app, q, chat):
    chat.send("say", "a")
    unread, fatal = chat.send("other", 1), chat.send("say", "die")
    q.conclude(q.dequeue(), enqueue=[chat.job])
    with pytest.raises(JobNotFinished) as waiting:
        unread.result(0)
    q.fail(q.dequeue(), retryable=False)
    with pytest.raises(JobFailed) as failed:
        fatal.result()
    assert waiting.value.job.id == failed.value.job.id == 2
    assert len(waiting.value.job.steps) == len(failed.value.job.steps) == 3


def test_a_handle_does_not_follow_its_message_to_another_task(app, q):
    @app.task(unique_key="ann")
    def archive() -> int:
        return len(context().wait_for("say"))

    @app.task(unique_key="ann")
    def chat() -> str:
        context().enqueue_next([archive.call()])
        return "closed"

    handle = chat.call().send("say", "late")
    q.run_due(app)
    assert handle.result() == asyncio.run(handle.result_async()) == "closed"
    assert [event.kind for event in events_of(handle)] == ["end"]


def test_the_output_of_a_handle_continues_in_the_successor_from_any_position(app, q, chat):
    first, _, third = [chat.send("say", text) for text in "abc"]
    q.run_due(app)
    assert [event.value for event in events_of(first)] == ["a", None]
    events = events_of(third)
    assert [event.value or event.kind for event in events] == ["a", "drop", "b", "drop", "c", "end"]
    for number, event in enumerate(events[:-1], 1):
        assert events_of(third, event.position) == events[number:]
    with pytest.raises(ValueError, match="after"):
        events_of(first, events[-2].position)
