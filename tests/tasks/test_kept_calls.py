"""With `keep_unsent_s`, calls outlast an outage of the nodes in the memory of their process."""

from __future__ import annotations

import subprocess
import sys
import threading
from typing import Any

import pytest
from sqlalchemy.orm import Session

from cqueue import App, Client, NotSent, OutcomeUnknown, Refused, Unavailable
from cqueue.tasks import kept_calls
from cqueue.testing import LocalQueue
from tests.client.traced import with_features
from tests.support import eventually
from tests.tasks.notes import numbers_in, task_of

__all__ = ["with_features"]


@pytest.fixture
def is_back(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Until this event is set, each enqueue takes effect, but its response is lost."""
    event, run = threading.Event(), Client.run

    def lossy(client: Client, request: Any) -> Any:
        result = run(client, request)
        if request.target == "/jobs/enqueue" and not event.is_set():
            raise OutcomeUnknown("the response was lost")
        return result

    monkeypatch.setattr(Client, "run", lossy)
    monkeypatch.setattr(kept_calls, "PAUSE_S", 0.01)
    return event


def test_kept_calls_arrive_once_and_in_order(q, is_back, caplog, wording, with_features):
    """A refusal is logged if the call was kept, and raised otherwise."""
    note = task_of(with_features(App)(keep_unsent_s=600))
    with Session() as session, session.begin():
        handles = [note.using(on_commit=session).enqueue(number) for number in (1, 2)]
    note.using(depends_on=[99]).enqueue(3)
    last = note.using(depends_on=handles).enqueue(4)
    with pytest.raises(NotSent) as raised:
        last.status()
    assert str(raised.value) == wording
    is_back.set()
    eventually(lambda: not note.app._kept.get().is_sending)
    assert (numbers_in(note.app.client), last.id, caplog.text.count("call_given_up")) == ([1, 2, 4], 3, 1)
    with pytest.raises(Refused):
        note.using(depends_on=[99]).enqueue(5)


@pytest.mark.usefixtures("q", "is_back")
def test_the_store_is_bounded_in_time_and_size(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, wording
) -> None:
    """Each call that is given up is an error in the log."""
    monkeypatch.setattr(kept_calls, "BYTES_MAX", 2_500)
    note = task_of(app := App(keep_unsent_s=0.05))
    with app.collect():
        handles = [note.enqueue(0), note.enqueue(1), note.using(key="apart").enqueue(2)]
    eventually(lambda: caplog.text.count("call_given_up") == 3)
    for handle in handles:
        with pytest.raises(NotSent) as raised:
            handle.status()
        assert str(raised.value) == wording


def test_a_job_fails_instead_of_keeping_its_calls(q: LocalQueue, is_back: threading.Event) -> None:
    """Its retry is safer than the memory of a worker."""
    note = task_of(app := App(keep_unsent_s=600))
    is_back.set()
    handle = app.task(name="caller", max_attempts=1)(lambda: note.enqueue(1).is_sent).enqueue()
    is_back.clear()
    q.run_due(app)
    assert handle.status() == "DEAD"


@pytest.mark.parametrize("code", ["queue_full", "no_leader"])
def test_a_request_that_may_have_arrived_is_repeated_unchanged(q, with_features, monkeypatch, code):
    """Although its repetition is put off, and has another trace, and the encryption has a new key."""
    app, run, sent = with_features(App)(keep_unsent_s=600), Client.run, []
    errors = [OutcomeUnknown("the response was lost"), Unavailable("later", code=code)]

    def failing(client, request):
        result = run(client, request)
        if request.target == "/jobs/enqueue":
            sent.append(request.key)
            for codec in app.codec:
                monkeypatch.setattr(codec, "_default", "new")
            if errors:
                raise errors.pop(0)
        return result

    monkeypatch.setattr(Client, "run", failing)
    monkeypatch.setattr(kept_calls, "PAUSE_S", 0.01)
    note = task_of(app)
    with app.collect():
        handles = [note.enqueue(1), note.enqueue(2)]
    eventually(lambda: not app._kept.get().is_sending)
    assert [handle.id for handle in handles] == [job.id for job in q.iter_jobs()] == [1, 2]
    assert sent == 3 * sent[:1]


EXITING = """
import atexit, sys
from cqueue import App, Client, Unavailable
from cqueue.tasks import kept_calls

def down(*_): raise Unavailable("down")
run, Client.run, kept_calls.EXIT_S = Client.run, down, float(sys.argv[2])
App(sys.argv[1], keep_unsent_s=600).task(name="note")(lambda number: None).enqueue(1)
if kept_calls.EXIT_S:
    atexit.register(setattr, Client, "run", run)
"""


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(("wait_s", "arrived"), [("60", [1]), ("0", [])])
def test_a_process_that_exits_sends_or_logs_its_calls(q: LocalQueue, wait_s: str, arrived: list[int]) -> None:
    """Depending on whether a node is back in time."""
    done = subprocess.run(
        [sys.executable, "-c", EXITING, q.address, wait_s], capture_output=True, text=True, check=True
    )
    assert (numbers_in(q), "call_given_up" in done.stderr) == (arrived, not arrived)
