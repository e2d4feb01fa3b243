"""Typos and the habits of other libraries get hints, and invalid options are refused where they are written."""

from __future__ import annotations

import json
from contextlib import closing
from datetime import timedelta
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from click.testing import CliRunner

from cqueue import App, Worker
from cqueue.cli import main
from cqueue.text import hints


def test_python_gives_hints(wording):
    app = App()
    task = app.task(name="a")(lambda: 1)
    mistakes = (
        lambda: task.delay(1),
        lambda: task.handle(1).get(),
        lambda: task.handle(1).result(timeout=1),
        lambda: app.client.result(1, timeout=1),
        lambda: app.task(retries=3),
        lambda: app.task(backoff={"delay": 1}),
        lambda: app.conf,
        lambda: app.other,
        lambda: App("shop", broker="redis://"),
        lambda: Worker(threads=3),
        lambda: Worker(concurrency="3"),
    )
    messages = []
    for mistake in mistakes:
        with pytest.raises((AttributeError, TypeError, ValueError)) as raised:
            mistake()
        messages.append(str(raised.value))
    assert [*messages, hints.for_unreachable("http://shop")] == wording


def test_the_error_for_timeout_seconds_suggests_timeout_s():
    with pytest.raises(TypeError, match=r"timeout_seconds; did you mean timeout_s\?"):
        App().task(timeout_seconds=5)
    with pytest.raises(TypeError, match=r"timeout_seconds; did you mean timeout_s\?"):
        Worker(timeout_seconds=5)


def test_python_names_the_remedy_for_the_habits_of_other_libraries(wording):
    app = App()

    @app.task
    def add(x, y=1):
        return x + y

    def timed(function):
        def wrapper():
            return function()

        return wrapper

    async def send():
        pass

    app.task(timed(int))
    with closing(send()) as forgotten:
        mistakes = (
            lambda: app.enqueue_in(timedelta(seconds=10), add, 5),
            lambda: app.AsyncResult(1),
            lambda: add.enqueue(args=(5, 5)),
            lambda: add.enqueue(5, countdown=10),
            lambda: add.enqueue(5, z=10),
            lambda: add.enqueue(forgotten),
            lambda: app.task(timed(str)),
        )
        messages = []
        for mistake in mistakes:
            with pytest.raises((AttributeError, TypeError, ValueError)) as raised:
                mistake()
            messages.append(str(raised.value))
    assert messages == wording


def test_http_gives_hints(cqueue_queue, wording):
    def send(method, path, body=None, **headers):
        request = Request(f"http://{cqueue_queue.address}{path}", body and json.dumps(body).encode(), headers)
        request.method = method
        try:
            with urlopen(request) as response:  # noqa: S310 - the test's own node
                return response.url.rpartition("/")[2]
        except HTTPError as error:
            with error:
                return json.load(error)["detail"]

    bodies = [{"delay": 1}, [{"maxAttempts": 1}], {"priorty": 1}, {"url": "a"}, {"backoff": {"type": "fixed"}}]
    messages = [send("PUT", "/jobs/enqueue", body) for body in bodies]
    messages += [send("POST", "/jobs/dequeue", {"timeout": 1}), send("POST", "/jobs"), send("GET", "/jobs?state=a")]
    assert messages == wording
    assert send("GET", "/jobs?status=queued") == "jobs?status=queued"
    assert send("GET", "/", Accept="text/html,application/xhtml+xml") == "ui"
    assert send("GET", "/", Accept="text/html, image/gif, */*; q=.2") == ""


def test_commands_give_hints(tmp_path, monkeypatch, wording):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hello.py").touch()
    commands = (
        "worker hello.py",
        "-A hello worker",
        "worker hello --burst",
        "worker hello high",
        "enqueue --retries 3",
        "worker",
    )
    assert [CliRunner().invoke(main, each).stderr.splitlines()[-1] for each in commands] == wording
