"""A decorated task gets its arguments as in a plain call."""

from contextlib import suppress
from functools import cache, wraps
from unittest.mock import Mock

import pytest

from cqueue import App, context


def supplies_first(function):
    return wraps(function)(lambda *args, **kwargs: function("database", *args, **kwargs))


def supplies_by_name(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, second="database", **kwargs))


def converts(function):
    return wraps(function)(lambda user_id: function({"id": user_id}, None))


def shows_call(function):
    return wraps(function)(lambda *args, **kwargs: function(len(kwargs) + len(kwargs), list(args)))


def pair(first, second):
    return [first, second]


@pytest.mark.parametrize("decorator", [supplies_first, supplies_by_name, converts])
def test_a_job_has_the_result_of_the_plain_call(q, decorator):
    q.immediate, task = True, App().task(decorator(pair))
    assert task.enqueue(5).result() == task(5)


def test_a_decorator_that_reads_its_keywords_gets_a_positional_argument_as_such(q):
    q.immediate = True
    assert App().task(shows_call(pair)).enqueue(5).result()[1] == [5]


def test_a_call_that_the_decorator_cannot_take_is_refused():
    with pytest.raises(TypeError, match="user_id"):
        App().task(converts(pair)).call(first=5)


def test_a_value_that_would_get_the_type_of_another_parameter_is_refused(q):
    @App().task
    @supplies_first
    def pay(_database, amount: float, user: int) -> str:
        return f"{amount} {user}"

    q.immediate = True
    with pytest.raises(TypeError, match="keyword"):
        pay.enqueue(1.5, 7)
    assert pay.enqueue(amount=1.5, user=7).result() == "1.5 7"


def retries_for_ever(function):
    @wraps(function)
    def retrying(**arguments):
        while True:
            with suppress(Exception):
                return function(**arguments)

    return retrying


@pytest.mark.parametrize(("in_step", "status", "ships"), [(True, "CONCLUDED", 2), (False, "DEAD", 1)])
def test_a_retrying_decorator_around_steps_neither_loops_nor_repeats_a_step(q, in_step, status, ships):
    app, done = App(), []

    def ship():
        done.append("ship")
        if done.count("ship") == 1:
            raise ConnectionError

    @app.task
    @retries_for_ever
    def order() -> None:
        context().step("charge", lambda: done.append("charge"))
        context().step("ship", ship) if in_step else ship()

    handle = order.enqueue()
    for _ in range(2):
        q.run_due(app)
        q.advance(60)
    assert (handle.status(), done) == (status, ["charge", *["ship"] * ships])


def without_wraps(function):
    return lambda *args: function(*args)  # noqa: PLW0108 - the wrapper is the subject


@pytest.mark.parametrize(
    "decorator", [supplies_first, cache, without_wraps, lambda task: without_wraps(supplies_first(task))]
)
def test_a_worker_refuses_a_decorator_above_the_task(app, monkeypatch, decorator):
    monkeypatch.setitem(globals(), "pair", decorator(app.task(pair)))
    with pytest.raises(TypeError, match=r"pair\(\): a worker would skip the decorator above @app.task; put it below"):
        app.worker()


@pytest.mark.parametrize(
    "named", [lambda task: task, lambda task: task.__wrapped__, lambda task: App().task(task), Mock, lambda _: None]
)
def test_a_task_runs_if_its_name_stands_for_no_wrapper(app, q, monkeypatch, named):
    task = app.task(pair)
    monkeypatch.setitem(globals(), "pair", named(task))
    handle = task.enqueue(1, 2)
    q.run_due(app)
    assert handle.result(0) == [1, 2]
