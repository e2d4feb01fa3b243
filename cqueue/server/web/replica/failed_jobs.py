"""Reads the jobs that are failing or have died, for the status and for the groups of failures."""

import time
from bisect import bisect
from collections import Counter
from itertools import chain
from operator import itemgetter
from typing import Final, NamedTuple

from gevent.lock import RLock
from msgspec.structs import replace

from cqueue.server.core.state.failing import FailedTry, failure_of, has_died, is_failing, last_failed_attempt, tries_of
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BLOCKED, CONCLUDED, DEAD, FINISHED, STATUSES, WAITING, Job
from cqueue.server.core.types.operations import Reach
from cqueue.server.core.types.queries import Diagnose, ListJobs
from cqueue.server.core.types.results import Diagnosis
from cqueue.server.web.auth.principal import principal_of
from cqueue.server.web.clusters.links import FORWARDED, HERE
from cqueue.server.web.http import Environ
from cqueue.server.web.replica.client import STALE, ReplicaClient
from cqueue.server.web.schemas import statistics
from cqueue.server.web.schemas.parameters import QueryParameters

READ_S_MAX: Final = 0.5
"""The time limit for reading failed jobs in one request, in seconds. The newest jobs are read first."""
LAST_DEATHS_S_MAX: Final = 0.5
"""After a partial read, the time limit for reading the last dead job of each queue. The next request continues."""
JOBS_MAX: Final = 50_000
"""About so many of the newest failed jobs are read and cached. Beyond that, the result is partial."""
KEPT_RATIO: Final = 20
"""The list of failed jobs is cached for this many times as long as it took to read."""
KEPT_S_MIN: Final = 1.0
CALLERS_MAX: Final = 100
"""How many lists of failed jobs are cached. There is one for each set of queues that callers may access."""
QUEUES_COMPARED_MAX: Final = 10
"""For at most this many queues, concluded jobs are read too, to find what sets the failed jobs apart."""
COMPARED_JOBS: Final = 100


class _Block(NamedTuple):
    """The failed jobs in one range of ids, and by queue, how many jobs in that range wait for a failed job."""

    jobs: list[statistics.FailedJob]
    erred: list[statistics.FailedJob]
    stuck: Counter[str]


_Blocks = dict[tuple[int, int, int], _Block]
"""The blocks by their entry in `Diagnosis.failed_ranges`, which changes whenever one of their failed jobs does."""


class FailedJobsReader:
    """Reads and caches the failed jobs.

    The replicated state only counts past failures. This class reads the jobs themselves, so redriven and deleted jobs
    are left out. It reads only the ranges of ids in which a failed job has changed. Even that can be slow, so a result
    also serves requests that accept stale data, for a multiple of the time that it took.
    """

    def __init__(self, replica: ReplicaClient) -> None:
        self._replica = replica
        self._kept: dict[Reach | None, tuple[float, statistics.FailedJobs | None, _Blocks]] = {}
        self._errors: dict[int, tuple[str, str]] = {}
        self._lock = RLock()

    def read(
        self, environ: Environ, given: QueryParameters, *, is_current: bool = False
    ) -> tuple[Diagnosis, statistics.FailedJobs, int]:
        """The health and the failed jobs of the caller's queues, at least as new as `given` requires, and the index.

        is_current: the caller has just made a linearizable read, so the result has to be as new as this node's state.
        """
        reach = principal_of(environ).queues
        # The failed jobs are in this cluster, even if their queue or the cursor before them belongs to another one.
        environ = environ | {FORWARDED: HERE}
        diagnosis, index = self._replica.query(environ, statistics.decode_diagnosis, Diagnose(), given)
        with self._lock:
            until_s, found, blocks = self._kept.pop(reach, (0.0, None, {}))
            begun_s = time.monotonic()
            may_be_old = given.consistency == "stale" and not is_current and begun_s < until_s
            least = (given.min_index or 0) if may_be_old else float("inf")
            if found is None or (found.at_index < least and blocks.keys() != set(diagnosis.failed_ranges)):
                found, blocks = self._read(environ, diagnosis, index, blocks, found.usual if found else {})
                now_s = time.monotonic()
                until_s = now_s + max(KEPT_S_MIN, KEPT_RATIO * (now_s - begun_s))
            self._kept[reach] = until_s, found, blocks
            if len(self._kept) > CALLERS_MAX:
                del self._kept[next(iter(self._kept))]
            return diagnosis, found, index

    def _read(
        self,
        environ: Environ,
        diagnosis: Diagnosis,
        index: int,
        known: _Blocks,
        usual: dict[str, frozenset[statistics.Trait]],
    ) -> tuple[statistics.FailedJobs, _Blocks]:
        until_s, has_blocked = time.monotonic() + READ_S_MAX, any(queue.blocked for queue in diagnosis.queues)
        blocks: _Blocks = {}
        jobs: list[statistics.FailedJob] = []
        erred: list[statistics.FailedJob] = []
        stuck: Counter[str] = Counter()
        for key in sorted(diagnosis.failed_ranges, reverse=True):
            if max(len(jobs), len(erred)) < JOBS_MAX and (key in known or time.monotonic() < until_s):
                block = blocks[key] = known.get(key) or self._read_block(environ, *key[:2], has_blocked=has_blocked)
                jobs += block.jobs
                erred += block.erred
                stuck.update(block.stuck)
        is_all = len(blocks) == len(diagnosis.failed_ranges)
        if not is_all:
            last_deaths = self._read_last_deaths(environ, diagnosis, blocks, known)
            blocks |= last_deaths
            for block in last_deaths.values():
                jobs += block.jobs
                erred += block.erred
        self._errors.clear()
        most = dict(Counter([job.queue for job in chain(jobs, erred) if job.traits]).most_common(QUEUES_COMPARED_MAX))
        usual = {queue: usual[queue] for queue in list(usual)[1:] if queue in most}  # each read renews the oldest
        usual |= {queue: self._usual(environ, queue) for queue in most if queue not in usual}
        return statistics.FailedJobs(
            jobs=jobs, usual=usual, is_all=is_all, at_index=index, stuck=stuck, erred=erred
        ), blocks

    def _read_last_deaths(self, environ: Environ, diagnosis: Diagnosis, read: _Blocks, known: _Blocks) -> _Blocks:
        """Read the last dead job of each queue as a block of its own, unless the blocks in `read` have that job.

        Otherwise a flood of failures in one queue would hide the deaths in all other queues.
        """
        until_s = time.monotonic() + LAST_DEATHS_S_MAX
        ranges = sorted(diagnosis.failed_ranges)
        blocks: _Blocks = {}
        for job_id in sorted([queue.last_dead_id for queue in diagnosis.queues if queue.last_dead_id], reverse=True):
            at = bisect(ranges, job_id, key=itemgetter(0)) - 1
            if at < 0 or ranges[at] in read:
                continue
            key = job_id, job_id, ranges[at][2]
            if key in known:
                blocks[key] = known[key]
            elif time.monotonic() < until_s:
                blocks[key] = self._read_block(environ, job_id, job_id, has_blocked=False)
        return blocks

    def _read_block(self, environ: Environ, first_id: int, last_id: int, *, has_blocked: bool) -> _Block:
        def jobs_of(query: ListJobs) -> list[Job]:
            query = replace(query, after=max(first_id - 1, 0), until=last_id, count=constants.PAGE_JOBS_MAX)
            return [job for page, _ in self._replica.pages(environ, query, STALE, float("inf")) for job in page.jobs]

        statuses = tuple(status for status in STATUSES if status not in FINISHED - {DEAD})
        failed = jobs_of(ListJobs(statuses=statuses, show="summary", has_failed=True, or_failing=True))
        stuck = jobs_of(ListJobs(statuses=(BLOCKED,), show="summary", has_failed_parent=True)) if has_blocked else []
        stuck = [job for job in stuck if not _is_outbox_marker(job)]
        block = _Block([], [], Counter([job.queue for job in stuck]))
        for job in reversed(failed):
            self._add(job, block)
        return block

    def _add(self, job: Job, block: _Block) -> None:
        current, attempt = failure_of(job), last_failed_attempt(job)
        if current is not None:
            block.jobs.append(self._record_of(job, current))
        if attempt is not None:
            block.erred.append(block.jobs[-1] if attempt == current else self._record_of(job, attempt))

    def _record_of(self, job: Job, failed: FailedTry) -> statistics.FailedJob:
        details, tries = job.with_details(), tries_of(job)
        event = "" if failed.step else details.changes[-1].event
        key = hash((job.type, failed.error, failed.step, failed.by_status))
        known = self._errors.get(key)  # parsing an error is the slowest part
        failure, line = self._errors[key] = known or failed.group(job.type)
        source = details.dead_letter_source if job.status in WAITING else ""  # as in the filter `died_from`
        is_dead = has_died(job)
        is_lost_for_good = is_dead and event == "lose_last_lease"
        is_parked_by_failure = tries.failures > 0 and details.parking is not None and not is_dead
        if failed.is_poll:
            attempts, first_ms = int(is_dead), failed.at_ms
        else:
            attempts, first_ms = tries.failures + is_parked_by_failure, tries.since_ms or failed.at_ms
        consumer = job.consumer if failed.step else details.changes[-1].consumer
        cleanup_id = job.id if job.cleanup.failed_id else 0
        lost_leases = details.lost_leases + is_lost_for_good if event.startswith("lose_") else 0
        return statistics.FailedJob(
            failure=failure,
            queue=source or job.queue,
            is_dead=is_dead,
            is_dead_letter=bool(source),
            error=line,
            at_ms=failed.at_ms,
            traits=_traits_of(job, consumer),
            cleanup_id=cleanup_id,
            id=job.id,
            type=job.type,
            attempts=attempts,
            first_ms=first_ms,
            lost_leases=lost_leases,
            is_of_schedule=details.slot_ms > 0,
            is_waiting=job.status in WAITING and not is_dead,
            is_parked=details.parking is not None,
        )

    def _usual(self, environ: Environ, queue: str) -> frozenset[statistics.Trait]:
        """Return the tags and consumers that most of the queue's newest concluded, or else sleeping, jobs have."""
        query = ListJobs(queue=queue, count=COMPARED_JOBS, newest_first=True, statuses=(CONCLUDED,), show="summary")
        page, _ = next(self._replica.pages(environ, query, STALE, READ_S_MAX))
        jobs = page.jobs or healthy_sleepers(self._replica, environ, ListJobs(queue=queue, count=COMPARED_JOBS), 0)
        return frozenset(statistics.frequent([_traits_of(job, job.consumer) for job in jobs]))


def healthy_sleepers(replica: ReplicaClient, environ: Environ, query: ListJobs, seconds: float) -> list[Job]:
    """The newest jobs of a query that sleep or wait, and are not failing. Reads one page, and more for `seconds`."""
    query = replace(query, is_asleep=True, newest_first=True, show="summary")
    pages = replica.pages(environ | {FORWARDED: HERE}, query, STALE, seconds)
    sleepers = [job for page, _ in pages for job in page.jobs]
    return [job for job in sleepers if not is_failing(job)]


def _is_outbox_marker(job: Job) -> bool:
    """Whether a job is a marker of `cqueue.relay`, which is blocked by design."""
    return job.type == "marker" and "after" in job.tags


def _traits_of(job: Job, consumer: str | None) -> tuple[statistics.Trait, ...]:
    tags = [("tag", f"{name}:{value}") for name, value in job.tags.items()]
    return (*tags, *([("consumer", consumer)] if consumer else []))
