"""Writes the jobs of a backup as JSON lines: the finished jobs of a period, or the jobs of a moment as new jobs."""

from collections.abc import Generator, Iterable, Iterator
from typing import Final

import msgspec
from msgspec import Struct

from cqueue.errors import Unusable
from cqueue.server.archive.folder import Chain, Folder, time_after
from cqueue.server.archive.moments import Until, Warn, first_state, replaying, snapshots_before
from cqueue.server.core.types.jobs import CONCLUDED, FINISHED, SCHEDULED, Details, Job, Options
from cqueue.server.core.types.operations import NewJob
from cqueue.server.raft.pysyncobj_base import REGULAR
from cqueue.server.replica.bugs import apply_all
from cqueue.server.web.schemas.enqueue import template_fields
from cqueue.server.web.schemas.fields import time_text
from cqueue.server.web.schemas.job import job_json

_NO_DETAILS: Final = Details()


class JobFilter(Struct, frozen=True):
    """Selects jobs. An empty field matches every job."""

    ids: frozenset[int] = frozenset()
    queue: str = ""
    statuses: list[str] = []
    types: list[str] = []
    tags: dict[str, str] = {}

    def matches(self, job: Job) -> bool:
        """Whether the job passes all filters."""
        if self.ids and job.id not in self.ids:
            return False
        if self.statuses and job.status not in self.statuses:
            return False
        if self.types and job.type not in self.types:
            return False
        return self.queue in {"", job.queue} and self.tags.items() <= job.tags.items()


def _line(data: bytes) -> bytes:
    """Payloads keep the white space of their producers. In JSON, a line break can be nothing but white space."""
    return data.replace(b"\n", b" ").replace(b"\r", b" ") + b"\n"


def finished_lines(folder: Folder, from_ms: int, until: Until, which: JobFilter, warn: Warn) -> Iterator[bytes]:
    """Yield each job that finished in a period once, with its last end.

    A job that has failed may be redriven and end again, so such jobs stay in memory and come last.

    Raises:
        Unusable: the export is incomplete, because a file cannot be used.
    """
    failed: dict[tuple[int, int], bytes] = {}  # by id and creation time, because ids repeat after a loss of data
    problems: list[str] = []
    with replaying(folder):
        for job in _ends(folder, from_ms, until, problems, warn):
            failed.pop((job.id, job.created_ms), None)
            if job.status in FINISHED and job.finished_ms >= from_ms and which.matches(job):
                if job.status == CONCLUDED:
                    yield _line(job_json(job))
                else:
                    failed[job.id, job.created_ms] = _line(job_json(job))
    yield from failed.values()
    if problems or not folder.snapshots:
        raise Unusable("; ".join(problems) or f"{folder.path}: the folder contains no backup")


def _ends(folder: Folder, from_ms: int, until: Until, problems: list[str], warn: Warn) -> Iterator[Job]:
    """Yield a job whenever it has ended. At the end of each chain, also yield the jobs that are unfinished then."""
    reached = (0, 0)
    for chain in folder.chains(problems, next(snapshots_before(folder, Until(from_ms - 1)), 0)):
        if not until.includes(chain.start.position.index, chain.start.time_ms):
            return
        if reached[0]:
            warn(f"jobs deleted between {time_text(reached[0])} and {time_text(chain.start.time_ms)} are missing")
        reached, is_over = yield from _ends_in(chain, reached, until)
        if is_over:
            return


def _ends_in(
    chain: Chain, reached: tuple[int, int], until: Until
) -> Generator[Job, None, tuple[tuple[int, int], bool]]:
    """See `_ends`. `reached` is the time and index of the last replayed entry; it is returned with whether to stop."""
    machine = first_state(chain)
    state, is_over = machine.state, False
    yield from (job for job in state.jobs if (job.finished_ms, job.finished_index) > reached)
    for entry in chain.entries():
        if is_over := not until.includes(entry.index, time_after(entry, state.now_ms)):
            break
        if entry.command[:1] == REGULAR:
            apply_all(machine, [entry])
            ended = [
                state.jobs.get(job_id) or state.gone_now.get(job_id) for job_id in dict.fromkeys(state.finished_now)
            ]
            yield from filter(None, ended)
    yield from (job for job in state.jobs if job.status not in FINISHED)
    return (state.now_ms, state.index), is_over


def _run_at_ms(job: Job) -> int:
    """The end of the delay that a producer or an operator has asked for; 0 if there is none.

    A job that has run may sleep, wait for an answer or back off. A new job has no reason to wait that long.
    """
    details = job.details or _NO_DETAILS
    if job.lease_token:
        return details.run_at_ms if details.is_postponed and not job.has_steps else 0
    return job.due_ms if job.status == SCHEDULED else details.run_at_ms


def as_new_jobs(jobs: Iterable[Job]) -> Iterator[bytes]:
    """Encode jobs as lines for `cqueue enqueue --file`, with their options and without their history."""
    for job in jobs:
        details = job.details or _NO_DETAILS
        options = Options(
            priority=job.priority,
            expires_in_ms=max(details.expires_in_ms, 0),
            lease_ms=job.lease_ms,
            max_attempts=job.max_attempts,
            backoff=details.backoff,
            unique=details.unique,
            tags=details.tags,
            group_keys=job.group_keys,
            order_key=details.order.key if details.order else "",
            attributes=details.attributes,
            on_failure=job.cleanup.type,
            cost=job.cost,
            cleanup_max_attempts=job.cleanup.max_attempts,
            cleanup_backoff=job.cleanup.backoff,
        )
        fields = template_fields(NewJob(job.type, job.payload, details.dead_letter_source or job.queue, options))
        if run_at_ms := _run_at_ms(job):
            fields["run_at"] = time_text(run_at_ms)
        yield _line(msgspec.json.encode({name: value for name, value in fields.items() if value is not None}))
