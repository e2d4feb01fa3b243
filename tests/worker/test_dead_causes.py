"""An error whose cause is `Dead` is final, because frameworks wrap the errors of tools."""

from __future__ import annotations

from itertools import pairwise

import pytest

from cqueue import Dead, Retry, Worker


def chained(*kinds):
    errors = [kind() for kind in kinds]
    for outer, inner in pairwise(errors):
        outer.__cause__ = inner
    return errors[0]


def circular():
    error = chained(ValueError, KeyError)
    error.__cause__.__cause__ = error
    return error


def within_except():
    error = ValueError()
    error.__context__ = Dead()
    return error


@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize(
    ("make", "runs"),
    [
        (lambda: chained(ValueError, Dead), 1),
        (lambda: chained(ValueError, KeyError, Dead), 1),
        (lambda: ExceptionGroup("", [chained(ValueError, Dead), Dead()]), 1),
        (lambda: ExceptionGroup("", [chained(ValueError, Dead), KeyError()]), 3),
        (lambda: chained(Retry, Dead), 3),
        (lambda: chained(ValueError, Retry, Dead), 3),
        (circular, 3),
        (within_except, 3),
    ],
)
def test_only_an_error_that_wraps_dead_ends_the_job_at_once(q, make, runs, in_step):
    calls = []

    def fail():
        calls.append(None)
        raise make()

    worker = Worker(q.address)
    worker.job(lambda _job, context: context.step("pay", fail) if in_step else fail())
    q.enqueue(max_attempts=3)
    q.run_due(worker, retries=True)
    assert (q.get(1).status, len(calls)) == ("DEAD", runs)
