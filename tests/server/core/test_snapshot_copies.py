"""Measures the memory pages that the process of a snapshot copies, for every kind of data in the state."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from benchmarks.node.kinds_of_data import KINDS
from benchmarks.node.memory import Usage
from cqueue.server.core.types.jobs import GroupKeys, Unique
from cqueue.server.node.memory import JOBS_PERCENT, MIB
from tools.pages import ROOT

MEASURE = """
import json, sys
from benchmarks.node.memory import measure
print(json.dumps(dict(measure(sys.argv[2:], int(sys.argv[1])))))
"""
NOISE_BYTES = MIB
LONG_KEYS = ["a long unique key", "a unique key in Japanese"]
"""A snapshot copies a thousand keys at a time, which for these is more than `NOISE_BYTES` in a small state."""
OTHERS = [kind for kind in KINDS if kind not in LONG_KEYS]
GROUPS = [
    (48, LONG_KEYS),
    (12, OTHERS[::4]),
    *(pytest.param(12, OTHERS[start::4], marks=pytest.mark.release) for start in range(1, 4)),
]

OPTION_BYTES = 500
BUSY_KEY_BYTES = 1_500
WIDE_CHAR_BYTES = 8
QUEUE_BYTES = 35 * 1024
FURTHER_BYTES = {
    "a long unique key": 2 * 250,
    "a lease and a limit key": BUSY_KEY_BYTES,
    "a success with a rate": BUSY_KEY_BYTES,
    "a unique key in Japanese": 100 * (WIDE_CHAR_BYTES + 2 * 3),
    "both keys in Japanese": 200 * WIDE_CHAR_BYTES,
    "an attribute in Japanese": 2_000 * WIDE_CHAR_BYTES,
    "an error with an emoji": 2_000 * WIDE_CHAR_BYTES,
    "three shortened errors": 2 * 4_096 * WIDE_CHAR_BYTES,
    "a note": 100 * WIDE_CHAR_BYTES,
    "20 log lines in Japanese": 2_000 * WIDE_CHAR_BYTES,
    "a queue of its own": QUEUE_BYTES,
}
"""What docs/production/sizing.md adds for a job of each kind, besides `OPTION_BYTES`."""


def allowed_by_guide(kind, usage):
    if kind == "labels of queues":
        return usage.counted * JOBS_PERCENT // 100 + usage.counted // 20_000 * QUEUE_BYTES
    is_plain = kind == "nothing else" or kind.startswith(("a payload", "a result"))
    job_bytes = 0 if is_plain else OPTION_BYTES + FURTHER_BYTES.get(kind, 0)
    return usage.counted * JOBS_PERCENT // 100 + usage.jobs * job_bytes


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(("mib", "kinds"), GROUPS, ids=range(len(GROUPS)))
def test_a_snapshot_copies_no_more_than_a_node_keeps_free_and_the_sizing_guide_allows(mib, kinds):
    """The estimate is at most a few hundred bytes and 3 % for each job, so no page with its data may be copied."""
    command = [sys.executable, "-c", MEASURE, str(mib), *kinds]
    printed = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    measured = {kind: Usage(*usage) for kind, usage in json.loads(printed).items()}
    assert list(measured) == kinds
    assert {kind: each for kind, each in measured.items() if each.copied > each.estimated + NOISE_BYTES} == {}
    needed = {kind: each.taken + each.copied - NOISE_BYTES for kind, each in measured.items()}
    assert {kind: each for kind, each in measured.items() if needed[kind] > allowed_by_guide(kind, each)} == {}


def test_the_estimate_does_not_grow_with_the_data_of_a_job(queue):
    before = queue.machine.snapshot_copied_bytes()
    queue.enqueue("mail", payload=b"1" * 1_000_000)
    assert queue.machine.snapshot_copied_bytes() - before < 50_000


@pytest.mark.parametrize("fairness_by", ["jobs", "time"])
def test_the_estimate_is_the_same_after_a_restart_and_falls_when_keys_go(queue, fairness_by):
    queue.set_queue(fairness_by=fairness_by)
    empty = queue.machine.snapshot_copied_bytes()
    ids = [queue.enqueue("mail", unique=Unique(key), group_keys=GroupKeys(key, key))[0] for key in ("ann", "語")]
    filled = queue.machine.snapshot_copied_bytes()
    queue.restart()
    assert queue.machine.snapshot_copied_bytes() == filled > empty
    for job_id in ids:
        queue.purge(job_id)
    assert queue.machine.snapshot_copied_bytes() == empty
