"""A poison job kills no healthy job, and lost machines delay no job for long."""

from __future__ import annotations

from functools import partial

import pytest

from cqueue.server.core.types import constants
from tests.worker.fleet.crashes import one_poison_job, two_lost_machines
from tests.worker.fleet.scenarios import simulate

LONG = pytest.mark.long


@pytest.mark.parametrize("attempts", [5, pytest.param(25, marks=LONG)])
@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize(
    "setup",
    [
        {"healthy": 7},
        {"healthy": 7, "restart_s": 60},
        {"healthy": 199},
        pytest.param({"healthy": 199, "slots": 200}, marks=LONG),
        pytest.param({"healthy": 199, "prefetch": 1_000}, marks=LONG),
        pytest.param({"healthy": 199, "batch": 50}, marks=LONG),
    ],
    ids=str,
)
@pytest.mark.slow
def test_the_healthy_jobs_beside_a_poison_job_finish_within_ten_minutes(setup, workers, attempts, record_property):
    for seed in (1, 2):
        slowest_s = max(simulate(seed, partial(one_poison_job, workers=workers, attempts=attempts, **setup), nodes=1))
        record_property("slowest_s", slowest_s)
        assert slowest_s < 600


@LONG
@pytest.mark.timeout(1800)  # A minute of processor time, beside tests with dozens of busy processes.
@pytest.mark.parametrize(
    "setup",
    [
        {"count": 8, "job_s": 3_600},
        {"count": 800, "job_s": 60, "batch": 100},
        {"count": 1_000, "job_s": 10, "prefetch": 1_000},
    ],
    ids=str,
)
def test_two_lost_machines_delay_no_job_by_ten_further_minutes(setup, monkeypatch, record_property):
    apart = simulate(1, partial(two_lost_machines, **setup), nodes=1)
    monkeypatch.setattr(constants, "SUSPECT_LEASES", 99)
    together = simulate(1, partial(two_lost_machines, **setup), nodes=1)
    delay_s = max(late - early for late, early in zip(apart, together, strict=True))
    record_property("delay_s", delay_s)
    assert 0 < delay_s < 600
