"""An outcome that a node refuses is sent again in a plainer form, so that its job is never left without a report."""

from __future__ import annotations

import pytest

from cqueue import Parked, Throttled
from cqueue.text.error_lines import last_line
from cqueue.worker import outcomes
from cqueue.worker.outcomes import ERROR_CHARS_MAX_BEFORE, PARKED_BEFORE_S, UPGRADE_S

SIMPLE = {"names": ["paid"], "seconds": 5.0}
SEVERAL_NAMES = {"names": ["yes", "no"], "seconds": 9.0}


def forms_of(ending):
    """The verb and the fields of each plainer form. An error is replaced by its length, or by 0 if it is short."""
    forms = []
    while ending := outcomes.plainer(ending):
        is_long = len(ending.fields.get("error", "")) >= ERROR_CHARS_MAX_BEFORE
        length = {"error": len(ending.fields["error"]) * is_long} if "error" in ending.fields else {}
        forms.append((ending.verb, {**ending.fields, **length}))
    return forms


def delayed(seconds):
    failure = {"error": 0, "retry_in_seconds": max(seconds, UPGRADE_S)}
    return [("release", {"delay_seconds": seconds}), ("fail", failure), ("fail", {"error": 0})]


@pytest.mark.parametrize(
    ("ending", "forms"),
    [
        (outcomes.raised(Throttled(7)), delayed(7)),
        (outcomes.raised(Parked("other code")), delayed(PARKED_BEFORE_S)),
        (outcomes.waiting([SEVERAL_NAMES]), delayed(UPGRADE_S)),
        (
            outcomes.waiting([SEVERAL_NAMES, SIMPLE]),
            [("release", {"wait_for": "paid", "delay_seconds": 5.0}), *delayed(UPGRADE_S)],
        ),
        (
            outcomes.failed("x" * (ERROR_CHARS_MAX_BEFORE + 1), retryable=False),
            [
                ("fail", {"error": ERROR_CHARS_MAX_BEFORE, "retryable": False}),
                ("fail", {"error": ERROR_CHARS_MAX_BEFORE}),
            ],
        ),
    ],
    ids=["throttled", "parked", "several names", "several waits", "long error"],
)
def test_each_outcome_ends_as_a_plain_failure(ending, forms):
    assert forms_of(ending) == forms


def test_a_field_that_cannot_be_encoded_fails_at_once_and_not_in_the_request_of_other_jobs():
    with pytest.raises(TypeError):
        outcomes.failed("error", retry_in_seconds=object())


@pytest.mark.parametrize(("frames", "chars"), [(9_000, 9), (9, 90_000), (9_000, 90_000)])
def test_a_long_error_keeps_the_name_of_its_exception(frames, chars):
    trace = "Traceback (most recent call last):\n" + '  File "app.py"\n' * frames + "ValueError: " + "x" * chars
    error = outcomes.failed(trace).fields["error"]
    assert (len(error), last_line(error)) == (outcomes.ERROR_CHARS_MAX, last_line(trace))
