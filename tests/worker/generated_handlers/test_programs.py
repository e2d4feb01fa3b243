"""Generated programs take the same branches with and without interruptions, and no stored step runs again.

`STEPS_PROGRAMS=2000` runs more of them. tests/javascript/test_steps.py runs the same programs on the other worker.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from cqueue.core.types.jobs import Job
from tests.worker.generated_handlers.programs import seeds_for
from tests.worker.generated_handlers.trial import PROGRAMS, faults_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(600 + 5 * PROGRAMS)]

WORKER = [sys.executable, "-m", "tests.worker.generated_handlers.worker"]


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_program_returns_what_it_would_without_a_queue(tmp_path: Path, *, is_interrupted: bool) -> None:
    """Also if its workers are stopped and killed at random points."""
    assert faults_of(WORKER, tmp_path, range(PROGRAMS), is_interrupted=is_interrupted) == []


@pytest.mark.parametrize(
    ("rule", "fault"),
    [
        (1, "began before the errors"),
        (2, "DEAD"),
        (3, "DEAD"),
        (4, "ran 2 times"),
        (5, "'caught', 'another'"),
        (6, "CONCLUDED with"),
    ],
)
def test_a_rule_that_is_switched_off_is_missed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rule: int, fault: str
) -> None:
    """Errors are stored; results give attempts back; names; running steps; stops; numbered waits."""
    if rule == 2:
        monkeypatch.setattr(Job, "counted_attempts", property(lambda job: job.attempt))
    assert fault in "\n".join(faults_of(WORKER, tmp_path, seeds_for(rule), is_interrupted=rule == 5, rule=rule))
