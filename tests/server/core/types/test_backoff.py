"""Backoff: how long a job waits, and that every replica computes the same."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, Backoff, delay_ms

KINDS = st.sampled_from(["fixed", "linear", "exponential"])
MS = st.integers(0, constants.DELAY_MS_MAX)
ATTEMPTS = st.integers(1, constants.ATTEMPTS_MAX_MAX)
IDS = st.integers(1, 2**63 - 1)


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("fixed", [100, 100, 100, 100, 100, 100]),
        ("linear", [100, 200, 300, 400, 500, 600]),
        ("exponential", [100, 200, 400, 800, 1_000, 1_000]),
    ],
)
def test_each_kind_of_backoff_grows_up_to_its_cap(kind: str, expected: list[int]) -> None:
    """Exact to the millisecond without jitter."""
    backoff = Backoff(kind, 100, 1_000)  # type: ignore[arg-type]
    assert [delay_ms(backoff, 7, attempt) for attempt in range(1, 7)] == expected


@given(backoff=st.builds(Backoff, KINDS, MS, MS, st.integers(0, 100)), job_id=IDS, attempt=ATTEMPTS)
def test_jitter_shortens_a_backoff_by_at_most_its_percentage(backoff: Backoff, job_id: int, attempt: int) -> None:
    """The result is never negative and never above the cap."""
    whole_ms = delay_ms(replace(backoff, jitter_percent=0), job_id, attempt)
    wait_ms = delay_ms(backoff, job_id, attempt)
    assert 0 <= whole_ms - wait_ms <= whole_ms * backoff.jitter_percent // 100
    assert 0 <= wait_ms <= whole_ms <= backoff.cap_ms


def test_jitter_spreads_jobs_that_failed_together() -> None:
    """Evenly over its whole range, and differently for each attempt of a job."""
    backoff = Backoff("fixed", 1_000, 1_000, 50)
    waits = [delay_ms(backoff, job_id, 1) for job_id in range(1, 2_001)]
    tenths = [sum(500 + 50 * n <= wait < 550 + 50 * n for wait in waits) for n in range(10)]
    assert min(tenths) > 130
    assert max(tenths) < 270
    assert len({delay_ms(backoff, 1, attempt) for attempt in range(1, 21)}) > 15


def test_jitter_is_the_same_on_every_replica() -> None:
    """These figures are part of the log's format: replicas with others would diverge."""
    of = ((1, 1), (1, 2), (2, 1), (10**12, 5))
    assert [delay_ms(BACKOFF_DEFAULT, job_id, attempt) for job_id, attempt in of] == [985, 1_879, 965, 15_863]
