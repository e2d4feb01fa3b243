"""Estimates how much memory the process of a snapshot needs beside the replica, which keeps that much free.

That process copies the page of each object that it refers to; see `memory.shared_pages`. The constants are upper bounds
for CPython on x86-64, which a test measures. They are no part of the log format, and decide nothing in the state.
"""

from typing import TYPE_CHECKING, Final

from cqueue.server.core.handlers.idempotency import IdempotencyStore
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types import constants

if TYPE_CHECKING:
    from collections.abc import Sized

_JOB_BYTES: Final = 210
"""For a job whose block does not fit into the encoder's buffer."""
_LARGE_JOB_DATA_BYTES: Final = 900
"""The least data that the jobs of such a block have on average."""
_FINISHED_JOB_BYTES: Final = 45
_KEY_BYTES: Final = 50
"""For a unique key or a fairness key, in addition to its text."""
_TEXT_PERCENT: Final = 150
"""For the text of such a key, in percent of its UTF-8."""
_ORDER_KEY_BYTES: Final = 100
_BUSY_KEY_BYTES: Final = 1_000
"""For a limit key that has leased jobs, a pause, or a token bucket that is not full."""
_RECORD_BYTES: Final = 500
"""For any other item of a list in a snapshot."""
_OUTPUT_BYTES: Final = 1_000
_QUEUE_BYTES: Final = 12_000
_NEIGHBOURS_SHARE: Final = 32
"""The copied pages also hold other objects. They take at most 1/_NEIGHBOURS_SHARE of the size of the jobs."""


def copied_bytes(state: State, keys: IdempotencyStore) -> int:
    """The most memory that a snapshot of this state takes, without the few megabytes of its buffers."""
    data_bytes = state.bytes - len(state.jobs) * constants.JOB_BYTES
    large_jobs = min(len(state.jobs), data_bytes // _LARGE_JOB_DATA_BYTES)
    total = state.taken_bytes // _NEIGHBOURS_SHARE
    total += large_jobs * _JOB_BYTES
    total += (len(state.jobs) - state.live) * _FINISHED_JOB_BYTES
    total += _of_keys(len(state.uniques), state.uniques.text_bytes)
    total += len(state.order_keys) * _ORDER_KEY_BYTES
    total += len(state.outputs) * _OUTPUT_BYTES
    total += _count_records(state, keys) * _RECORD_BYTES
    return total + sum(map(_of_queue, state.queues.values()))


def _of_keys(count: int, text_bytes: int) -> int:
    return count * _KEY_BYTES + text_bytes * _TEXT_PERCENT // 100


def _count_records(state: State, keys: IdempotencyStore) -> int:
    collections: tuple[Sized, ...] = (
        keys,
        state.jobs.places,
        state.schedules,
        state.dependencies.ended,
        state.children.sweeps,
        state.families,
        state.refused_spawns,
        state.margin.loans,
        state.erasing,
        state.erased_ids,
    )
    return sum(map(len, collections))


def _of_queue(queue: Queue) -> int:
    if not isinstance(queue.ready, FairQueue):
        return _QUEUE_BYTES
    keys = queue.ready.keys
    flow_bytes = _of_keys(len(keys.flows), keys.text_bytes)
    if queue.settings.fairness_by == "time":
        flow_bytes *= 2  # `Turns.paces` lists the keys again
    return _QUEUE_BYTES + flow_bytes + keys.busy_count * _BUSY_KEY_BYTES
