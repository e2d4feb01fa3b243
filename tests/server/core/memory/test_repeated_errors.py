"""An older error that repeats an earlier error of its job keeps only its main line."""

from __future__ import annotations

import pytest

from cqueue.server.core.memory.job_memory import errors_of, shorten_errors, tail
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL, V1_1
from tests.server.core.driver import Driver
from tools.simulation import invariants


def trace(line, frames=10):
    return "Traceback (most recent call last):\n" + '  File "app.py", line 7, in send\n    post()\n' * frames + line


def stored(*errors, level=LEVEL):
    """The errors that a job keeps after it has failed with these."""
    queue = Driver(level)
    queue.enqueue("hook", max_attempts=50)
    for error in errors:
        queue.fail(*queue.dequeue_ids(), error=error, retry_in_ms=0)
    assert invariants.check(queue.machine) == []
    return [change.error for change in errors_of(queue.details(1))]


def test_the_first_the_newest_and_each_distinct_error_stay_whole():
    down, slow = trace("OSError: down"), trace("OSError: slow")
    assert stored(down, down, slow, None, down, slow, down) == [
        down,
        "OSError: down",
        slow,
        None,
        "OSError: down",
        "OSError: slow",
        down,
    ]


def test_level_11_keeps_every_copy():
    assert stored(*[trace("OSError")] * 3, level=V1_1) == [trace("OSError")] * 3


@pytest.mark.parametrize(
    ("first", "second", "is_repeated"),
    [
        ("<Pool object at 0x7f01>", "<Pool object at 0x7f3a9c20>", True),
        ("#<Pool:0x000055d0c0a1b2c3>", "#<Pool:0x000055d0c0a1ffff>", True),
        ("Pool@1b6d3586", "Pool@4554617c", True),
        ("code 0x80070005", "code 0x80070002", False),
        ("<Pool object at 0x7f01> of ada", "<Pool object at 0x7f01> of bob", False),
        ("order 1", "order 2", False),
    ],
)
@pytest.mark.parametrize("frames", [10, 200])
def test_only_addresses_make_no_difference(first, second, is_repeated, frames):
    line, repeated = f"OSError: {second}", trace(f"OSError: {second}", frames)
    expected = line if is_repeated else tail(repeated, constants.OLD_ERROR_CHARS_MAX)
    assert stored(trace(f"OSError: {first}", frames), repeated, "other")[1] == expected


def test_a_long_main_line_keeps_its_start_although_older_errors_keep_their_end():
    error = trace("ValueError: " + "x" * 9_000)
    assert stored(error, error, error)[1] == "ValueError: ".ljust(constants.SHORT_ERROR_CHARS_MAX - 1, "x") + "…"


def test_an_encoded_error_keeps_its_shortest_envelope():
    end = "\n$cqueue:encrypted:key:c2hvcnQ=\nerror: encrypted"
    error = "$cqueue:encrypted:key:" + "QUFB" * 200 + end
    assert stored(error, error, error)[1] == tail(error, constants.SHORT_ERROR_CHARS_MAX)


def test_a_job_without_a_history_has_no_error_to_shorten(queue):
    queue.enqueue("hook")
    assert (shorten_errors(queue.job(1)), queue.job(1).details) == (0, None)
