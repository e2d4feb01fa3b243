"""Tasks send and read messages, and report the step that they are in."""

import asyncio
from contextlib import suppress

import pytest
from gevent import get_hub

from cqueue import App, Encryption, JobFailed, Refused, context, testing
from cqueue.client.sync_client import Client
from cqueue.client.transport.async_http import Http as AsyncHttp
from cqueue.client.transport.blocking_http import Http
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.worker.engine.attempts import Attempts
from cqueue.worker.engine.reporter import Reporter
from cqueue.worker.steps import step_times
from tests.support import eventually


def one_turn(app, heard, before_the_end=int):
    """The call of a workflow that reads one message, and has a successor if another message is unread."""

    @app.task(unique_key="ann")
    def chat() -> None:
        heard.append(context().wait_for("say"))
        context().enqueue_next([chat.call()], if_unread="say")
        before_the_end()

    return chat.call()


def test_a_message_that_arrives_after_the_last_wait_gets_a_successor(app, q):
    heard = []
    call = one_turn(app, heard, lambda: call.send("say", "late", message_id="late"))
    call.send("say", "first")
    q.run_due(app)
    assert heard == ["first", "late"]
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED"] * 2


def test_a_repeated_message_does_not_start_an_ended_workflow_again(app, q):
    heard = []
    call = one_turn(app, heard)
    for message_id, job_id, duplicate in (("a", 1, False), ("a", 1, True), ("b", 2, False)):
        handle = asyncio.run(call.send_async("say", message_id, message_id=message_id))
        assert (handle.id, handle.duplicate) == (job_id, duplicate)
        q.run_due(app)
    assert heard == ["a", "b"]


def test_a_handle_reaches_the_successor_until_the_workflow_ends(app, q):
    @app.task(unique_key="plan")
    def subscription() -> None:
        if not context().wait_for("cancel", 60):
            context().enqueue_next([subscription.call()])

    handle = subscription.enqueue()
    q.run_due(app)
    q.advance(60)
    q.run_due(app)
    handle.send("cancel", True)
    q.run_due(app)
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED"] * 2
    with pytest.raises(Refused) as refusal:
        asyncio.run(handle.send_async("cancel", True))
    assert refusal.value.code == "no_receiver"


def test_a_cancel_by_key_reaches_the_successor_of_a_job_that_concludes_meanwhile(q, monkeypatch):
    q.enqueue(unique_key="ann")
    running, pages = [q.dequeue()], ReplicaClient.pages

    def renewing(*arguments):
        found = list(pages(*arguments))
        if running:
            get_hub().threadpool.apply(q.conclude, [running.pop()], {"enqueue": [{"unique_key": "ann"}]})
        return found

    monkeypatch.setattr(ReplicaClient, "pages", renewing)
    assert q.cancel_where(queue="default", unique_key="ann").matched == 1
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED", "CANCELLED"]


def test_a_wait_for_several_names_takes_the_earliest_and_reads_cost_no_request(app, q, monkeypatch):
    reported, store_step = [], Reporter.store_step
    monkeypatch.setattr(Reporter, "store_step", lambda *args: reported.append(args[-1].name) or store_step(*args))

    @app.task
    def cart() -> list[str]:
        return [context().step(f"turn {n}", str, context().wait_for_any(["add", "drop"])[0]) for n in range(4)]

    handle, names = cart.enqueue(), ["drop", "add", "add", "drop"]
    for name in names:
        handle.send(name, 1)
    q.run_due(app)
    assert handle.result() == names
    assert reported == [f"turn {number}" for number in range(4)]
    assert [step.was_awaited for step in handle.job().steps if step.message_id] == [True] * 4


def test_a_job_that_goes_back_to_sleep_has_reported_its_message(app, q):
    @app.task
    def counter() -> None:
        while context().wait_for("add"):
            pass

    counter.enqueue().send("add", 1)
    q.run_due(app)
    job = q.get(1)
    assert (job.waiting_for, job.steps[0].was_awaited, job.progress) == ("add", True, None)


def test_the_loser_of_a_race_leaves_its_message_unread(app, q):
    @app.task
    async def race() -> None:
        waits = [asyncio.create_task(context().wait_for_async(name)) for name in "ab"]
        _, [loser] = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        loser.cancel()

    handle = race.enqueue()
    for name in "ba":
        handle.send(name, 1)
    q.run_due(app)
    assert {step.name: step.was_awaited for step in handle.job().steps} == {"b": True, "a": False}
    assert "answer_unread" in [problem.code for problem in q.status().problems]


def test_a_conclusion_that_waits_for_room_keeps_its_condition(app, q):
    @app.task(unique_key="ann")
    def chat() -> None:
        context().enqueue_next([{"queue": "audit"}])
        context().enqueue_next([chat.call()], if_unread=["say"])

    q.configure_queue("audit", max_depth=1)
    blocker = q.enqueue(queue="audit")
    chat.enqueue()
    q.run_due(app)
    q.purge(blocker)
    q.advance(60)
    q.run_due(app)
    assert [(job.queue, job.status) for job in q.iter_jobs()] == [("default", "CONCLUDED"), ("audit", "QUEUED")]


@pytest.mark.parametrize(("key", "conditions"), [("bob", ["say"]), ("ann", ["say", None]), ("ann", [True])])
def test_a_mistake_with_if_unread_shows_without_a_message(app, q, wording, key, conditions):
    @app.task(unique_key="ann")
    def chat() -> None:
        for condition in conditions:
            context().enqueue_next([chat.using(unique_key=key).call()], if_unread=condition)

    handle = chat.enqueue()
    with suppress(JobFailed):
        q.run_due(app)
    assert handle.status() == "DEAD"
    assert handle.job().errors[-1].error.splitlines()[-1] == wording


@pytest.mark.parametrize(
    ("value", "receiver"),
    [
        (1, {}),
        (1, {"job": 1, "queue": "a"}),
        (1, {"start": {}}),
        (1, {"start": {"unique_key": "a", "unique_scope": "queued"}}),
        (None, {"start": {"unique_key": "a"}}),
    ],
)
def test_an_invalid_message_starts_nothing(q, wording, value, receiver):
    with pytest.raises((TypeError, ValueError)) as error:
        q.send("say", value, **receiver)
    assert str(error.value) == wording
    assert q.count_jobs() == 0


def test_sending_gives_up_if_a_finished_job_keeps_the_key(q):
    q.cancel(q.enqueue(unique_key="ann", unique_seconds=600))
    with pytest.raises(Refused) as refusal:
        q.send("say", 1, start={"unique_key": "ann"})
    assert refusal.value.code == "no_receiver"


def test_messages_are_encrypted_with_the_key_of_their_job_and_erased_with_it():
    codec = Encryption({"of-ann": bytes(32)}, default=None, choose=lambda job: "of-ann" if job.type == "chat" else None)
    app, heard = App(codec=codec), []
    call = one_turn(app, heard)
    with testing.queue(codec=codec) as q, Client(q.address) as keyless:
        call.send("say", "secret", message_id="a").send("say", "secret")
        q.run_due(app)
        call.send("say", "secret", message_id="a")
        assert heard == ["secret"] * 2
        assert ["of-ann" in step.value for job in keyless.iter_jobs() for step in job.steps] == [True] * 2
        q.erase([1])
        assert q.count_jobs() == 0


@pytest.mark.slow
def test_a_job_names_its_running_step_and_then_its_failed_step(app, q, monkeypatch):
    monkeypatch.setattr(step_times, "SLOW_S", 0)
    running = []

    def bill() -> None:
        eventually(lambda: (tries := q.get(1).tries) and tries.running_steps)
        running.extend(step.name for step in q.get(1).tries.running_steps)
        raise ConnectionError

    @app.task(backoff=600)
    def export() -> None:
        context().step("fetch", int)
        context().step("bill", bill)

    export.enqueue()
    q.run_due(app)
    job = q.get(1)
    assert running == [step.name for step in job.tries.failed_steps] == ["bill"]
    assert None not in (job.steps[0].run_seconds, job.tries.failed_steps[0].run_seconds)


def test_each_new_message_restarts_the_time_limit_and_a_replayed_one_does_not(app, q, monkeypatch):
    restarts, restart = [], Attempts.restart_time_limit

    def noting(held, attempt, now_s):
        restart(held, attempt, now_s)
        restarts.append(attempt.due_s == now_s + 3600 < held.table.due_s[attempt.row])

    monkeypatch.setattr(Attempts, "restart_time_limit", noting)

    @app.task(timeout_s=3600, interrupt="always")
    def chat() -> None:
        for turn in range(4):
            context().step(f"reply {turn}", str, context().wait_for("say"))

    handle = chat.enqueue()
    for count in (2, 4):
        handle.send("say", 1)
        handle.send("say", 2)
        q.run_due(app)
        assert restarts == [True] * count


def test_the_reason_for_parking_names_the_malformed_message(app, q):
    @app.task
    def cart() -> None:
        for _ in range(4):
            context().wait_for_as("add", int)

    handle = cart.enqueue()
    for cents in (100, 200, "3.00", 400):
        handle.send("add", cents)
    q.run_due(app)
    assert "the step add#3 " in handle.job().parked.reason


@pytest.mark.parametrize("codec", [None, Encryption({"one": bytes(32)}, default="one")], ids=["plain", "encrypted"])
def test_calls_that_need_no_steps_download_none(codec, monkeypatch):
    app, large = App(codec=codec), []
    send, send_async = Http.send, AsyncHttp.send

    def noted(request, reply):
        if len(getattr(reply, "body", b"")) > 50_000:
            large.append(request.target.partition("?")[0])
        return reply

    async def noting_async(http, request):
        return noted(request, await send_async(http, request))

    monkeypatch.setattr(Http, "send", lambda http, request: noted(request, send(http, request)))
    monkeypatch.setattr(AsyncHttp, "send", noting_async)

    @app.task
    def child() -> None:
        pass

    @app.task(unique_key="ann")
    def agent() -> int:
        context().step("think", lambda: "x" * 100_000)
        context().gather("tools", [child.call()])
        context().enqueue_next([{"queue": "audit"}])
        return context().wait_for("say")

    with testing.queue(codec=codec) as q:
        monkeypatch.setattr(type(q), "_raise_if_stuck", lambda *_: None)  # Only a test queue reads the job for this.
        handle = agent.enqueue()
        q.run_due(app)
        agent.call().send("say", 1)
        handle.send("say", 2)
        q.run_due(app)
        assert (handle.status(), handle.result(), app.client.result(handle.id)) == ("CONCLUDED", 1, 1)
        assert [target for target in large if target.startswith("/jobs/1")] == []
        assert handle.job().steps[0].value == "x" * 100_000
        assert large[-1] == "/jobs/1"
