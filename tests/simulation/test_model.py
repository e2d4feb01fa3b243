"""Compares the state machine with the simple model of the queue, driven by log entries.

Entries contain batches of several operations, valid and invalid tokens, and batches that arrive late, twice, out of
order or from a forgotten session; time jumps, or is set back. A second replica applies the same entries, and is
sometimes replaced by a restored snapshot.
"""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from cqueue.server.core.structures import id_sets, sharded
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST
from tests.simulation.against_model import QueueAgainstModel

IN_GATE = {(LEVEL_FIRST, 1), (LEVEL - 1, 1), (LEVEL, 1)}
"""The release check has the other cases. In the gate, the recorded logs cover the older levels."""
CASES = [
    pytest.param(level, slice_jobs, marks=[pytest.mark.gate("in-process")] if (level, slice_jobs) in IN_GATE else [])
    for level in range(LEVEL_FIRST, LEVEL + 1)
    for slice_jobs in (1, 1_000)
]


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("level", "slice_jobs"), CASES)
def test_the_state_machine_agrees_with_the_model(monkeypatch: pytest.MonkeyPatch, level: int, slice_jobs: int) -> None:
    """For random sequences of entries, in a cluster that starts at `level`."""
    monkeypatch.setattr(sharded, "_PART_KEYS", 2)
    monkeypatch.setattr(id_sets, "FEW_MAX", 2)
    monkeypatch.setattr(id_sets, "OWN_MAX", 1)
    small = {
        "CHANGES_KEPT_MAX": 5,
        "CHILDREN_MAX": 4,
        "DEQUEUE_PAYLOAD_BYTES_MAX": 24,
        "FIRM_RETRIES": 0,
        "EARLY_GAP_MS": 100,
        "KEYS_BYTES_MAX": 2_500,
        "KEYS_WEIGHT_MAX": 12,
        "KEY_MS": 2_500,
        "INDEX_JOBS_MAX": 1,
        "LABELS_CHARS_MAX": 30,
        "LOG_LINES_MAX": 4,
        "LOOK_JOBS_MAX": 3,
        "OLD_ERROR_CHARS_MAX": 8,
        "SHORT_ERROR_CHARS_MAX": 4,
        "PAUSES_MAX": 2,
        "QUEUES_MAX": 3,
        "ROOM_JOBS_MAX": 2,
        "SCHEDULES_MAX": 2,
        "SESSION_KEYS_MAX": 2,
        "SESSIONS_MAX": 2,
        "SHARED_LIMITS_MAX": 2,
        "SUSPECT_LEASES": 1,
        "SWEEP_JOBS_MAX": slice_jobs,
        "SWEEP_SLOTS_MAX": slice_jobs,
        "UNIQUE_KEYS_MAX": 3,
    }
    for name, value in small.items():
        monkeypatch.setattr(constants, name, value)
    examples = settings().max_examples // (12 if level == LEVEL else 50)
    run_state_machine_as_test(
        lambda: QueueAgainstModel(level), settings=settings(max_examples=examples, stateful_step_count=200)
    )
