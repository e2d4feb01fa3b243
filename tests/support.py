"""Helpers for the tests of several folders. They are independent of cqueue."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import NoReturn

import pytest

SEED = int(os.environ.get("TEST_SEED", "1"))
"""Determines the order of the tests and all that they draw at random, so that a commit always runs the same tests."""
SHARED = "shared"
"""The name for a thread that serves many tests, and so may outlive the test during which it was started."""
WITHIN_S = 60.0
"""Far above what anything here takes alone: other programs may use the processors."""
_POLL_S_MIN, _POLL_S_MAX = 0.02, 0.1
"""A long wait asks less often, which leaves the processors to what it waits for."""


def eventually[T](
    predicate: Callable[[], T],
    *,
    within_s: float = WITHIN_S,
    ignoring: type[Exception] | tuple[type[Exception], ...] = (),
) -> T:
    """Call `predicate` until its result is true, and return that result.

    It is called at least once, and once more after the timeout, so that a machine that was suspended
    in between does not fail a test. An exception listed in `ignoring` counts as a false result.

    Raises:
        AssertionError: the result was still false after `within_s` seconds.
    """
    deadline_s, poll_s = time.monotonic() + within_s, _POLL_S_MIN
    last: T | Exception | None = None
    while True:
        over = time.monotonic() > deadline_s
        try:
            last = answer = predicate()
            if answer:
                return answer
        except ignoring as error:
            last = error
        if over:
            name = getattr(predicate, "__qualname__", repr(predicate))
            raise AssertionError(f"still not so after {within_s} s: {name} (last: {last!r})")
        time.sleep(poll_s)
        poll_s = min(1.1 * poll_s, _POLL_S_MAX)


def do_without(what: str) -> NoReturn:
    """Skip a test for the reason `what`; on CI, fail instead, so that a test that never runs is noticed."""
    if os.environ.get("CI") == "true":
        pytest.fail(f"{what}; on CI this test must run", pytrace=False)
    pytest.skip(what)
