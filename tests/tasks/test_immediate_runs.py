"""With `immediate`, a call starts no process, and runs only the apps that have something to do."""

from __future__ import annotations

import pytest

from cqueue import App, context
from cqueue.worker.engine.keeper_process import KeeperProcess


@pytest.mark.parametrize("is_in_this_process", [True, False])
def test_only_a_node_in_another_process_needs_a_lease_keeper(q, app, monkeypatch, is_in_this_process):
    spawned = []

    def spawn(keeper):
        spawned.append(keeper)
        raise OSError("not in this test")

    monkeypatch.setattr(KeeperProcess, "_spawn", spawn)
    monkeypatch.setattr(q._node, "is_in_this_process", is_in_this_process)
    q.immediate = True
    assert app.task(name="five")(lambda: 5).enqueue().result() == 5
    assert bool(spawned) != is_in_this_process


def test_an_app_without_ready_calls_does_not_open_its_lifespan(q, app):
    q.immediate, models, opened = True, App(name="models", queue="models"), []

    @models.lifespan
    def load():
        opened.append("model")
        yield

    embed = models.task(name="embed")(lambda: 3)
    assert embed.enqueue().result() == 3
    assert app.task(name="five")(lambda: 5).enqueue().result() == 5
    later = embed.using(queue="other", delay_seconds=3600).enqueue()
    assert opened == ["model"]
    q.advance(3600)
    assert (later.status(), opened) == ("CONCLUDED", ["model", "model"])


@pytest.mark.parametrize("verb", ["gather", "enqueue_next"])
def test_a_task_adds_jobs_for_a_second_app(q, app, verb):
    q.immediate, seen = True, []
    embed = App(name="models", queue="models").task(name="embed")(lambda: seen.append("embed"))

    @app.task
    def document() -> None:
        if verb == "gather":
            context().gather("embed", [embed.call()])
        else:
            context().enqueue_next([embed.call()])

    assert document.enqueue().status() == "CONCLUDED"
    assert seen == ["embed"]


def test_the_result_of_a_finished_call_does_not_wait_for_a_worker(q, app, monkeypatch):
    q.immediate, waited = True, []
    handle = app.task(name="five")(lambda: 5).enqueue()
    monkeypatch.setattr(q, "wait", lambda job_id, _timeout_s: waited.append(job_id) or q.get(job_id))
    assert (handle.result(), waited) == (5, [])
