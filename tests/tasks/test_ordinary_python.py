"""What programs write without thinking of a queue is accepted, and their mistakes get errors that say what to do."""

import enum
import functools
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from types import MappingProxyType
from typing import Any, Literal

import pytest

from cqueue import App, Retry, Worker, context
from cqueue.testing import LocalQueue
from tests.worker.running import eventually, running


class Html(str):
    """A rendered template."""

    __slots__ = ()

    def __str__(self) -> str:
        return self


class Event(enum.Enum):
    """What a `Literal` chooses from."""

    CREATED = "created"
    DELETED = "deleted"


@dataclass
class Change:
    """A class with such a `Literal`."""

    event: Literal[Event.CREATED]


class Session:
    """A class that JSON cannot describe."""


def test_subclasses_of_plain_types_and_literals_of_enums_arrive(app: App, q: LocalQueue, wording) -> None:
    """As arguments, keys, steps and results. A subclass is kept if the annotation names it."""

    @app.task
    def mail(plain: str, html: Html, names: dict[str, str], change: Change, event: Literal[Event.CREATED, 1]) -> str:
        assert (type(plain), type(html), names, change.event, event) == (str, Html, {"a": "b"}, *[Event.CREATED] * 2)
        return Html(context().step("render", lambda: Html("<p>")))

    others = Html("x"), Html("y"), MappingProxyType({Html("a"): Html("b")}), Change(Event.CREATED)
    handle = mail.using(max_attempts=1).enqueue(*others, Event.CREATED)
    q.run_due(app)
    assert handle.result(0) == "<p>"
    with pytest.raises(TypeError) as raised:
        mail.enqueue(*others, Event.DELETED)
    assert str(raised.value) == wording


def test_none_is_the_default_and_a_timedelta_is_a_time(q: LocalQueue) -> None:
    """For apps, tasks, calls, workers, retries and the clock of the test."""
    app, hour = App(queue="own", name=None, request_timeout_s=None), timedelta(hours=1)

    @app.task(queue=None, priority=7, final=None, cron=None, timeout_s=hour)
    def twice() -> int:
        if context().job.attempt == 1:
            raise Retry(in_seconds=hour)
        return 2

    handle = twice.using(priority=None, delay_seconds=None).enqueue()
    worker = app.worker(concurrency=None, grace_s=hour, lease_seconds=hour)
    q.run_due(worker)
    assert (handle.status(), worker.settings["concurrency"], worker.settings["grace_s"]) == ("SCHEDULED", 8, 3600)
    q.advance(hour)
    q.run_due(worker)
    assert (handle.result(0), handle.job().queue, handle.job().priority) == (2, "own", 7)
    for wrong in (math.inf, math.nan):
        with pytest.raises(ValueError, match="100 years"):
            q.advance(wrong)


def test_a_decorator_supplies_arguments(app: App, q: LocalQueue) -> None:
    """By position or by name."""

    def with_session(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            return function(Session(), *args, tenant="north", **kwargs)

        return wrapper

    @app.task
    @with_session
    def archive(session: Session, order_id: int, tenant: str) -> str:
        return f"{type(session).__name__} {order_id} {tenant}"

    handle = archive.enqueue(17)
    q.run_due(app)
    assert handle.result(0) == "Session 17 north"


def test_an_unusable_annotation_is_reported_early(
    app: App, q: LocalQueue, caplog: pytest.LogCaptureFixture, wording
) -> None:
    """At the start of a worker, even after `dictConfig` has disabled its loggers, and at the first enqueue."""

    @app.task
    def broken(sessions: list[Session]) -> None: ...

    @app.task
    def fine(session: Session | None = None) -> None: ...

    handle = fine.enqueue()
    logging.getLogger("cqueue.tasks.app_worker").disabled = True
    q.run_due(app)
    assert (handle.status(), caplog.text.count("task_unusable type=broken")) == ("CONCLUDED", 1)
    with pytest.raises(TypeError) as raised:
        broken.enqueue([])
    assert str(raised.value) == wording


def test_a_schedule_has_arguments(app: App, q: LocalQueue) -> None:
    """They are converted like those of a call."""

    @app.task(every_seconds=60, arguments={"age": timedelta(days=7)})
    def purge(age: timedelta) -> int:
        return age.days

    q.run_due(app)
    q.advance(61)
    q.run_due(app)
    assert {job.result for job in q.iter_jobs(status="CONCLUDED")} == {7}


@pytest.mark.parametrize("option", ["soft_time_limit", "bind"])
def test_an_option_of_celery_names_ours(app: App, option: str, wording) -> None:
    """Or says what replaces it."""
    with pytest.raises(TypeError) as raised:
        app.task(**{option: 1})
    assert str(raised.value) == wording


def test_run_due_follows_calls_into_other_queues(app: App, q: LocalQueue) -> None:
    """But it does not run dead letters again."""
    q.configure_queue("second", dead_letter_queue="letters")

    @app.task(final=LookupError)
    def hop(to: str | None) -> None:
        runs.append(context().job.queue)
        if to is None:
            raise LookupError
        hop.using(queue=to).enqueue(None)

    runs: list[str] = []
    hop.using(queue="first").enqueue("second")
    q.run_due(app)
    assert (runs, q.get_queue("letters").depth) == (["first", "second"], 1)


@pytest.mark.parametrize(("task", "is_reported"), [("cleanup", True), ("publish", False)])
def test_a_worker_reports_another_app_that_takes_its_tasks(
    q: LocalQueue, caplog: pytest.LogCaptureFixture, task: str, *, is_reported: bool
) -> None:
    """Sharing a queue is no error while the names of the tasks differ."""

    def worker_of(name: str, task: str) -> Worker:
        app = App(name=name)
        app.task(name=task)(lambda: None)
        return app.worker()

    def waiting() -> int:
        return sum(bool(consumer.waits_in) for consumer in q.consumers().consumers)

    with running(worker_of("blog", task)):
        eventually(lambda: waiting() == 1)
        with running(worker_of("store", "cleanup")):
            eventually(lambda: waiting() == 2)
    assert ("other_app_takes_tasks app=blog queue=default type=cleanup" in caplog.text) == is_reported


@dataclass
class Receipt:
    total: OnlyForCheckers  # noqa: F821 - as if imported under TYPE_CHECKING


@pytest.mark.parametrize("names_type", [False, True])
def test_a_step_does_not_run_if_a_field_of_its_result_cannot_be_resolved(q, names_type):
    app, charges = App(), []

    def charge() -> Receipt:
        charges.append(1)
        return Receipt(1)

    @app.task
    def buy() -> None:
        if names_type:
            context().step_as("charge", Receipt, charge)
        else:
            context().step("charge", charge)

    call = buy.enqueue()
    q.run_due(app)
    error = q.get(call.id).errors[0].error
    assert charges == []
    assert all(name in error for name in ("Receipt", "OnlyForCheckers", "TYPE_CHECKING"))
