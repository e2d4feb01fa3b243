"""Runs `Context.gather`: decides when child jobs are added and read, and gives the handler their outcomes.

Children are stored under the name of their step. The step `NAME#gathered` records that the handler has got their
outcomes. docs/steps.md is the guide, and packages/javascript/src/children.ts has the same rules.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import accumulate
from typing import Any, Final, NamedTuple

import msgspec

from cqueue.client.job_fields import TYPE_DEFAULT, NewJob
from cqueue.client.job_reader import JobFailed
from cqueue.client.models import Job
from cqueue.client.request import encode_fields
from cqueue.error_lines import last_line
from cqueue.worker.outcomes import RETRY_S_MAX, Dead, summary_of
from cqueue.worker.step_callers import Caller, Returned
from cqueue.worker.steps import Steps
from cqueue.worker.stored_steps import NAME_CHARS_MAX

CHILDREN_MAX: Final = 10_000
REPORT_JOBS_MAX: Final = 1_000
"""The maximum number of new jobs in one report on a job. Source: docs/api/jobs.md#new-jobs-with-a-report."""
NAMED_MAX: Final = 5
"""How many failed children the message of `ChildrenFailed` names."""


class ChildFailed(Dead):
    """Describes one child job of `gather` that has ended without a result.

    id: the id of the child job.
    position: the child's index in the list that `gather` got, from 0.
    job: the child job as it is now, or None if it was purged.
    """

    def __init__(self, id: int, position: int, job: Job | None) -> None:  # noqa: A002 - as the field of a job
        state, _, error = str(JobFailed(job)).partition(":") if job else (f"job {id} is no longer kept", "", "")
        if (
            job is not None
            and job.status in {"SCHEDULED", "QUEUED", "IN_PROGRESS", "CONCLUDED"}
            and not job.dead_letter_source
        ):
            state = f"job {id} had failed, and was redriven since"
        super().__init__(f"{state}: {last_line(error).strip()}" if error else state)
        self.id, self.position, self.job = id, position, job

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.id, self.position, self.job)


class ChildrenFailed(Dead):
    """Raised by `gather` if children have ended without a result. Unless the handler catches it, the job is `DEAD`.

    results: for each child, its result or its `ChildFailed`.
    errors: only the `ChildFailed` items of `results`.
    """

    def __init__(self, name: str, results: Sequence[Any]) -> None:
        self.name, self.results = name, list(results)
        self.errors = [each for each in results if isinstance(each, ChildFailed)]
        named = "; ".join(map(str, self.errors[:NAMED_MAX]))
        more = f"; and {len(self.errors) - NAMED_MAX} more" if len(self.errors) > NAMED_MAX else ""
        super().__init__(f"{len(self.errors)} of {len(results)} children of the step {name} have failed: {named}{more}")

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.name, self.results)


class FailedPositions(Exception):
    """Which children had failed when the handler went on. It is stored as the error of a step.

    An operator may redrive such a child later, but the handler has to take the same branch again. The arguments are a
    text for people, and a hexadecimal number with a bit for each position, which fits into a stored error.
    """

    def __str__(self) -> str:
        return str(self.args[0])

    @property
    def bits(self) -> int:
        """Bit n is set if the child at position n had failed."""
        return int(self.args[1], 16)


class Child(NamedTuple):
    """A child job as it was read from the queue. `job` is None if the queue no longer keeps the job."""

    id: int
    job: Job | None

    @property
    def has_result(self) -> bool:
        """Whether the child has succeeded. A child in a dead-letter queue has not, whatever its status."""
        return self.job is not None and self.job.status == "CONCLUDED" and self.job.dead_letter_source is None


@dataclass(frozen=True)
class Gathering:
    """The child jobs that one call of `gather` needs added or read.

    jobs: the JSON of each child.
    stored: how many of the children were added already.
    must_read: whether the handler has seen their outcomes before. If so, they are read even if one was redriven since.
    """

    name: str
    jobs: Sequence[bytes]
    stored: int
    must_read: bool

    @cached_property
    def is_linked(self) -> bool:
        """Whether children depend on each other. Positions count within one request, so these cannot be divided."""
        return any(b'"depends_on":' in job and _decode_new(job).depends_on for job in self.jobs)

    def part_from(self, offset: int, count_max: int, bytes_max: int) -> Sequence[bytes]:
        """The children from `offset` on that fit into one request: at least one, unless none is left."""
        if offset == len(self.jobs) or self.is_linked:
            return self.jobs[offset:]
        sizes = accumulate(map(len, self.jobs[offset : offset + count_max]))
        return self.jobs[offset : offset + max(sum(size <= bytes_max for size in sizes), 1)]


RequestChildren = Callable[[Gathering], Future[list[Child] | None]]
"""Adds the children that are missing. The future has all children once they have ended, and until then None."""


def encoded(news: Iterable[NewJob], count_max: int) -> list[bytes]:
    """The JSON of each new job.

    Raises:
        Dead: there are too many, or one cannot be encoded. Another attempt would not change that.
    """
    listed = list(news)
    if len(listed) > count_max:
        raise Dead(f"expected up to {count_max:,} new jobs, but got {len(listed):,}")
    try:
        return [encode_fields(new) for new in listed]
    except Exception as error:  # encoding runs code of the payload
        raise Dead(f"a new job cannot be encoded: {summary_of(error)}") from error


def check_all(children: Sequence[Child]) -> None:
    """Raise `FailedPositions` if a child has no result."""
    failed = [at for at, child in enumerate(children) if not child.has_result]
    if failed:
        raise FailedPositions(f"{len(failed)} of {len(children)} failed", f"{sum(1 << at for at in failed):x}")


def check_same(name: str, news: Sequence[bytes], children: Sequence[Child]) -> None:
    """Raise `Dead` if the jobs that a handler passes to `gather` differ in type or payload from the stored children."""
    for at, (new, (child_id, job)) in enumerate(zip(map(_decode_new, news), children, strict=True)):
        if job is not None and (job.type, job.payload) != (new.type, new.payload):
            raise Dead(
                f"the child at position {at} of the step {name} now has another type or payload than job {child_id}:"
                " let an earlier step make the list, or redrive the job from this step"
            )


class _New(msgspec.Struct):
    """The fields of a new job that the worker reads, to compare children and to find dependencies between them."""

    type: Any = TYPE_DEFAULT
    payload: Any = None
    depends_on: Any = None


_decode_new: Final = msgspec.json.Decoder(_New).decode


def outcomes_of(name: str, children: Sequence[Child], failed: FailedPositions | None) -> list[Any]:
    """The result or the `ChildFailed` of each child, as the handler got them the first time.

    Raises:
        Dead: a child that is stored as successful has no result. It was purged, or a client has answered the step.
    """
    outcomes, bits = [], 0 if failed is None else failed.bits
    for at, child in enumerate(children):
        if bits >> at & 1:
            outcomes.append(ChildFailed(child.id, at, child.job))
        elif child.job is None or not child.has_result:
            raise Dead(f"job {child.id}, a child of the step {name}, has no result: redrive the job from this step")
        else:
            outcomes.append(child.job.result)
    return outcomes


async def gather(  # noqa: PLR0917 - `partial` fills them in
    steps: Steps,
    request: RequestChildren,
    name: str,
    jobs: Sequence[bytes],
    convert: Callable[[list[Any]], list[Any]],
    caller: Caller,
) -> Returned:
    """Add these child jobs once, and return their results, or `ChildrenFailed` as the error if some failed.

    convert: gets the list of each child's result or `ChildFailed`, and returns the list for the handler.

    Raises:
        Cancelled, Dead, GivenBack, Suspended: the attempt ends.
        ValueError: the name is invalid.
    """
    with steps.flow.guarded(name):
        children = await _children(steps, request, name, jobs, caller)
        check_same(name, jobs, children)
    failed = (await steps.step(gathered_name(name), partial(check_all, children), None, caller)).error
    with steps.flow.guarded(name):
        if failed is not None and not isinstance(failed, FailedPositions):
            raise Dead(f"a worker in another language has stored which children of the step {name} have failed")
        outcomes = convert(outcomes_of(name, children, failed))
    if failed is None:
        return Returned(outcomes)
    error = ChildrenFailed(name, outcomes)
    error.__cause__ = failed  # If this error ends the attempt, the stored one is removed.
    return Returned(error=error)


async def _children(
    steps: Steps, request: RequestChildren, name: str, jobs: Sequence[bytes], caller: Caller
) -> list[Child]:
    """Add the child jobs that are missing, and return all children. Suspends the job until all have ended."""
    stored, flow, gathered = steps.stored, steps.flow, gathered_name(name)
    step = stored.results.get(name)
    steps.ask_for(name, is_taken=step is not None and not step.has_children)
    added = 0 if step is None else sum(last - first + 1 for first, last in step.value)
    position = (
        stored.position_of(stored.errors[gathered]) if gathered in stored.errors else stored.positions.get(gathered)
    )
    if added > len(jobs) or (position is not None and added != len(jobs)):
        raise Dead(
            f"the step {name} has {added:,} children, but the handler now gives {len(jobs):,}: let an earlier step"
            " make the list"
        )
    if not jobs:
        return []
    if step is None:
        await stored.check_new([name], caller)
    flow.reading.update([position] if position else [])
    try:
        with flow.adding(name):
            await stored.store_errors(caller)
            children = await caller.wait(request(Gathering(name, jobs, added, position is not None)))
    finally:
        flow.reading.discard(position or (-1, -1))
    caller.check()
    stored.has_advanced |= added < len(jobs)
    if children is None:
        await steps.waits.leave({"names": [name], "seconds": RETRY_S_MAX}, caller)
    return children or []


def gathered_name(name: str) -> str:
    """The name of the step which stores that the handler has got the outcomes of its children."""
    return f"{name}#gathered"[-NAME_CHARS_MAX:]
