"""Answers `ListKeys`: which limit keys and fairness keys have the most running, ready and failing jobs in a queue.

No index is kept for this query, because every job would pay for it. The query examines a bounded number of jobs to
find the keys, and takes their numbers of ready jobs from the counters that dequeues need anyway.
"""

from heapq import nlargest
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import Final

from cqueue.server.core.state.failing import is_failing
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types.jobs import IN_PROGRESS, QUEUED, SCHEDULED, Job
from cqueue.server.core.types.queries import ListKeys
from cqueue.server.core.types.results import KeysFound, KeyState, Refusal

JOBS_MAX: Final = 500
"""How many jobs are examined of each sort: running jobs, the oldest ready jobs, retries, and a sample of all jobs."""
BLOCKS_MAX: Final = 4
"""How many blocks of ids are searched for retries: those in which failed jobs have changed last."""
TOP_KEYS_MAX: Final = 10
"""How many keys of each kind are listed for each of `_COUNTS`."""
_COUNTS: Final = ("in_progress", "queued", "failing")
_STATUSES: Final = frozenset((IN_PROGRESS, QUEUED, SCHEDULED))
_counts_of: Final = attrgetter(*_COUNTS)


def list_keys(state: State, query: ListKeys) -> KeysFound | Refusal:
    """The busiest keys of a queue, and all limit keys with an override; those with the most running jobs first."""
    queue = state.queues.get(query.queue)
    if queue is None:
        return Refusal("queue_not_found", f"there is no queue {query.queue}")
    jobs, is_partial = _examined(state, queue)
    limits = _Tally(queue, is_limit=True)
    fair = _Tally(queue, is_limit=False)
    for job in jobs:
        if job.group_keys is not None:
            fails = is_failing(job)
            limits.add(job.group_keys.limit, job, fails=fails)
            fair.add(job.group_keys.fairness, job, fails=fails)
    for key, override in queue.settings.key_overrides.items():
        limits.row(key).override = override
    rows: list[KeyState] = []
    for key in sorted({*limits.top_keys(), *fair.top_keys(), *queue.settings.key_overrides}):
        rows += _joined(limits.finish(key), fair.finish(key))
    return KeysFound(sorted(rows, key=_counts_of, reverse=True), is_partial, state.now_ms)


def _joined(limit: KeyState | None, fair: KeyState | None) -> list[KeyState]:
    """The rows of one name. A customer is usually both keys of the same jobs, and then gets a single row."""
    if limit is not None and fair is not None and (limit.queued, limit.failing) == (fair.queued, fair.failing):
        # Beyond `JOBS_MAX` leases, only the limit key knows all of its running jobs.
        limit.is_fairness_key = fair.in_progress <= limit.in_progress
        fair = None if limit.is_fairness_key else fair
    return [row for row in (limit, fair) if row is not None]


def _examined(state: State, queue: Queue) -> tuple[list[Job], bool]:
    """The jobs to examine, each once, and whether jobs that would count may be missing."""
    retries, has_all_retries = _retries(state, queue)
    jobs = state.jobs.some([*islice(queue.leased, JOBS_MAX), *islice(queue.ready.ids(), JOBS_MAX)]) + retries
    if has_all_retries and max(len(queue.leased), len(queue.ready)) <= JOBS_MAX:
        return jobs, False
    return list({job.id: job for job in jobs + _sample(state, queue)}.values()), True


def _retries(state: State, queue: Queue) -> tuple[list[Job], bool]:
    """SCHEDULED jobs of the queue that may be failing, and whether there are no others."""
    if not queue.counts[SCHEDULED]:
        return [], True
    marked = state.jobs.marked()
    found: list[Job] = []
    for first, last, _ in nlargest(BLOCKS_MAX, marked, key=itemgetter(2)):
        block = filter(None, state.jobs.find_run(list(range(first, last + 1))))
        found += [job for job in block if job.status == SCHEDULED and job.queue == queue.name and job.lease_token]
        if len(found) > JOBS_MAX:
            return found[:JOBS_MAX], False
    return found, len(marked) <= BLOCKS_MAX or len(found) == queue.counts[SCHEDULED]


def _sample(state: State, queue: Queue) -> list[Job]:
    """The queue's part of an even sample of all jobs. It finds the keys with large backlogs, however new these are."""
    blocks = state.jobs.blocks()
    step = sum(map(len, blocks)) // JOBS_MAX | 1  # odd, because keys often alternate
    sample = chain.from_iterable([block[number % step :: step] for number, block in enumerate(blocks)])
    jobs = islice(filter(None, sample), 2 * JOBS_MAX)
    of_queue = [job for job in jobs if job.queue == queue.name]
    return [job for job in of_queue if job.status in _STATUSES]


class _Tally:
    """The counts of either the limit keys or the fairness keys. _examples: one examined job of each key."""

    def __init__(self, queue: Queue, *, is_limit: bool) -> None:
        self._ready = queue.ready if isinstance(queue.ready, FairQueue) else None
        self._is_limit = is_limit
        self._rows: dict[str, KeyState] = {}
        self._examples: dict[str, Job] = {}

    def row(self, key: str) -> KeyState:
        """The row of a key. A new row has the counts that the queue keeps."""
        if key in self._rows:
            return self._rows[key]
        row = self._rows[key] = KeyState(key, self._is_limit, not self._is_limit)
        if self._ready is None:
            return row
        if not self._is_limit:
            flow = self._ready.keys.flows.get(key)
            row.queued = 0 if flow is None else flow.ready
        elif limiter := self._ready.keys.limiters.get(key):
            row.in_progress = limiter.held
            row.queued = limiter.waiting
        return row

    def add(self, key: str, job: Job, *, fails: bool) -> None:
        """Count a job for its key, if it has one."""
        if not key:
            return
        row = self.row(key)
        self._examples[key] = job
        row.failing += fails
        if job.status == QUEUED:
            _note_wait(row, job)
        elif job.status == IN_PROGRESS and not self._is_limit:
            row.in_progress += 1

    def top_keys(self) -> list[str]:
        """The keys with the highest values of each count."""
        keys = []
        for count_of in map(attrgetter, _COUNTS):
            keys += [row.key for row in nlargest(TOP_KEYS_MAX, filter(count_of, self._rows.values()), key=count_of)]
        return keys

    def finish(self, key: str) -> KeyState | None:
        """The row of a key, if there is one, with the wait of its next job, which may not have been examined."""
        job = None
        if self._ready is not None and key in self._examples:
            job = self._ready.next_like(self._examples[key])
        if job is not None:
            _note_wait(self._rows[key], job)
        return self._rows.get(key)


def _note_wait(row: KeyState, job: Job) -> None:
    ready_ms = job.ready_ms
    if not row.ready_ms or ready_ms < row.ready_ms:
        row.ready_ms = ready_ms
