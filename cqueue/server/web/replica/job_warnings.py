"""The warnings of the status about single jobs: those that keep failing, and those that keep losing their worker."""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime

from msgspec.structs import replace

from cqueue.client.models import StatusProblem
from cqueue.server.core.types.constants import RETRYING_ATTEMPTS, SUSPECT_LEASES
from cqueue.server.core.types.results import Diagnosis
from cqueue.server.web.schemas.statistics import FailedJob, by_failure
from cqueue.status_problems import problem


def warnings_of(jobs: Iterable[FailedJob], diagnosis: Diagnosis, *, reads_jobs: bool) -> Iterator[StatusProblem]:
    """At most one warning of each kind for each queue. reads_jobs: whether the caller may see errors and types."""
    lost: defaultdict[str, list[FailedJob]] = defaultdict(list)
    failing: defaultdict[str, list[FailedJob]] = defaultdict(list)
    for job in jobs:
        if job.is_parked or (job.is_dead and not job.has_died_lately(diagnosis.now_ms)):
            continue
        if job.lost_leases >= SUSPECT_LEASES:
            lost[job.queue].append(job)
        elif job.attempts - job.is_dead >= RETRYING_ATTEMPTS:  # a dead job keeps a warning up, but begins none
            failing[job.queue].append(job)
    for of_queue in lost.values():
        yield _worker_lost(of_queue, names_type=reads_jobs)
    behind = {each.queue: each.behind_retries for each in diagnosis.queues}
    for queue, of_queue in failing.items():
        found = _retrying(of_queue, behind.get(queue, 0))
        yield found if reads_jobs else replace(found, error=None, command=None, jobs={})


def _worker_lost(jobs: list[FailedJob], *, names_type: bool) -> StatusProblem:
    worst = max(jobs, key=lambda job: (not job.is_dead, job.lost_leases, job.at_ms))
    detail = f"Job {worst.id} ({worst.type})" if names_type else f"Job {worst.id}"
    detail += f" has lost its worker {worst.lost_leases} times in a row"
    if worst.is_dead:
        detail += ", and is dead"
    if len(jobs) > 1:
        detail += f". In all, {len(jobs):,} jobs have lost their workers repeatedly"
    return problem("worker_lost", worst.queue, _since(jobs), job_id=worst.id, detail=detail)


def _retrying(jobs: list[FailedJob], behind: int) -> StatusProblem:
    """The warning for a queue, with the error that most of its retried jobs have."""
    queue, alive = jobs[0].queue, [job for job in jobs if not job.is_dead]
    group = max(by_failure(alive or jobs).values(), key=len)
    detail = "1 job has" if len(group) == 1 else f"{len(group):,} jobs have"
    detail += f" failed {min(job.attempts for job in group)} times or more"
    if others := len(alive or jobs) - len(group):
        detail += f" with this error (and {others:,} with other errors, which `cqueue failures` lists)"
    detail += ", and will be retried" if alive else ", and died within the last day"
    if behind:
        detail += f", with {behind:,} waiting behind for the same order key"
    which = {"status": ["SCHEDULED"], "failing": ["true"], "failing_with": [group[0].failure]}
    found = problem("jobs_retrying", queue, _since(jobs), which, detail=detail, error=group[0].error)
    if alive:
        return found
    advice = "Fix the cause of the error, and then redrive the dead jobs, or purge them."
    command = shlex.join(["cqueue", "failures", "--queue", queue])
    return replace(found, advice=advice, command=command, jobs={"failing_with": which["failing_with"]})


def _since(jobs: list[FailedJob]) -> datetime:
    return datetime.fromtimestamp(min([job.first_ms for job in jobs]) / 1000, UTC)
