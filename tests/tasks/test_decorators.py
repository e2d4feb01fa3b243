"""A decorated task gets its arguments as in a plain call."""

from functools import wraps

import pytest

from cqueue import App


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


@pytest.mark.parametrize("defaults", [None, "1.1"])
@pytest.mark.parametrize("decorator", [supplies_first, supplies_by_name, converts])
def test_a_job_has_the_result_of_the_plain_call(q, decorator, defaults):
    q.immediate, task = True, App(defaults=defaults).task(decorator(pair))
    assert task.enqueue(5).result() == task(5)


@pytest.mark.parametrize(("defaults", "positional"), [("1.0", []), ("1.1", [5])])
def test_with_older_defaults_a_decorator_that_reads_its_keywords_still_gets_them(q, defaults, positional):
    q.immediate = True
    assert App(defaults=defaults).task(shows_call(pair)).enqueue(5).result()[1] == positional


def test_a_call_that_the_decorator_cannot_take_is_refused():
    with pytest.raises(TypeError, match="user_id"):
        App().task(converts(pair)).call(first=5)
