"""What `cqueue check` finds out about unfinished jobs: the verdict on one replay, and the report on all jobs."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from cqueue.client.models import Job
from cqueue.error_lines import failure_id
from cqueue.worker import outcomes
from cqueue.worker.children import ChildrenFailed
from cqueue.worker.outcomes import Parked, Suspended, summary_of
from cqueue.worker.steps.steps import Steps
from cqueue.worker.steps.stored_steps import StoredSteps, handled_name

Kind = Literal["harmed", "changed_steps", "harmless", "unchecked"]
"""The kinds of findings, the worst first.

harmed: the job would be parked, would fail, or would never run.
changed_steps: the job would go on before it has reached all its stored work, so it may repeat work or skip a review.
"""
_ORDER: Final[tuple[Kind, ...]] = ("harmed", "changed_steps", "harmless", "unchecked")


class Finding(NamedTuple):
    """What would happen to a job. `text` continues a sentence that begins with a number of jobs, such as "3 jobs"."""

    kind: Kind
    text: str


UNKNOWN_TYPE: Final = Finding("harmed", "would never run, because the code has no handler for the type")


def without_cleanup(kind: str) -> Finding:
    """The finding for a job whose clean-up has a type that the code does not know."""
    return Finding(
        "harmed", f"could not be undone after a failure, because the code has no handler for the clean-up {kind}"
    )


def unchecked(why: str) -> Finding:
    """The finding for a job about which the check has learned nothing."""
    return Finding("unchecked", f"could not be checked, because {why}")


def of_error(error: BaseException, final: tuple[type[Exception], ...] = ()) -> Finding:
    """The finding for a job whose handler raises an error because of the job's stored data."""
    ending = outcomes.raised(error, final)
    if "parked" in ending.fields:
        return Finding("harmed", f"would be parked: {ending.fields['parked']}")
    if ending.fields.get("retryable", True):
        return Finding("harmed", f"would fail with {summary_of(error)}")
    return Finding("harmed", f"would die: {summary_of(error).removeprefix('cqueue.worker.outcomes.Dead: ')}")


def of_replay(
    job: Job, steps: Steps, error: BaseException | None, final: tuple[type[Exception], ...]
) -> Finding | None:
    """The finding for a job whose handler has ended with `error`, or has returned; None if the job can go on."""
    if error is None or isinstance(error, Suspended):
        skipped = of_skipped(steps.stored, steps.flow.new_names, has_returned=error is None)
        return skipped or _of_unread(job, steps)
    is_from_steps = steps.flow.left is error
    if isinstance(error, Parked) or is_from_steps:
        return of_error(error)
    has_skipped = bool(steps.stored.unreached())
    if steps.has_passed_error or isinstance(error, ChildrenFailed):
        # A step or a child has failed, and that ends the attempt, perhaps before other branches have had their turn.
        return of_error(error, final) if has_skipped and not steps.flow.has_branches else None
    ending = outcomes.raised(error, final)
    if ending.verb == "fail" and (has_skipped or not ending.fields.get("retryable", True)):
        return of_error(error, final)
    return unchecked(f"code outside of steps has raised {summary_of(error)}")


def of_skipped(stored: StoredSteps, new_names: list[str], *, has_returned: bool) -> Finding | None:
    """The finding for the stored work that a handler has not reached. `new_names` are the steps at which it stopped."""
    # If a failed step runs again, the work that the handler did after its error is not on the way.
    if not (skipped := stored.unreached()) or any(handled_name(name) in stored.results for name in new_names):
        return None
    waits = [name for name in skipped if name not in stored.errors and not _is_result(stored, name)]
    name = (waits or skipped)[0] if has_returned else skipped[0]
    what = f"began the wait {name}" if name in waits else f"stored the step {name}"
    new = [each for each in new_names if not stored.has_begun(each)]
    how = f"does not reach before its new step {new[0]}" if new else "skips"
    if name in waits and name not in stored.results:  # No worker sees such a job before its wait has ended.
        wake = f"cqueue update --waiting-for {shlex.quote(re.sub(r'#[0-9]+$', '', name))} --delay-seconds 0"
        how += f"; if that wait is gone, use `patched`, or end it with `{wake}`"
        how += " once no older code can run, which would take that for a timeout"
    is_harmless = has_returned and not waits and not new
    return Finding("harmless" if is_harmless else "changed_steps", f"{what}, which the code {how}")


def _of_unread(job: Job, steps: Steps) -> Finding | None:
    """The finding for a job that has failed, and whose answer may be the result of the failed step, entered by hand."""
    stored, new = steps.stored, steps.flow.new_names
    unread = [name for name in stored.unused() if name not in stored.unreached()]
    if not (job.errors and unread and steps.flow.is_at_new_step):
        return None
    text = f"got the answer {unread[0]}, which the code does not read before its new step {new[0]}"
    return Finding("changed_steps", text)


def _is_result(stored: StoredSteps, name: str) -> bool:
    return name in stored.results and stored.results[name].attempt > 0


@dataclass(slots=True)
class Group:
    """The jobs of one type with the same finding, apart from numbers in its text. `job_id` is that of the oldest."""

    type: str
    finding: Finding
    job_id: int
    jobs: int = 0

    def __str__(self) -> str:
        count = "1 job" if self.jobs == 1 else f"{self.jobs:,} jobs"
        example = f"job {self.job_id}" if self.jobs == 1 else f"for example job {self.job_id}"
        return f"{self.type}: {count} {' '.join(self.finding.text.split())} ({example})"


class Report:
    """The findings for all jobs so far. jobs: how many were looked at. counts: how many have each kind of finding."""

    def __init__(self) -> None:
        self.jobs = 0
        self.counts: Counter[Kind] = Counter()
        self._groups: dict[tuple[Kind, str], Group] = {}

    def add(self, job: Job, finding: Finding | None) -> None:
        """Count a job, with its finding if it has one."""
        self.jobs += 1
        if finding is not None:
            self.counts[finding.kind] += 1
            key = finding.kind, failure_id(job.type, finding.text)
            group = self._groups.setdefault(key, Group(job.type, finding, job.id))
            group.jobs += 1
            if job.id < group.job_id:  # Replays end in any order.
                group.finding, group.job_id = finding, job.id

    def groups(self) -> list[Group]:
        """The groups of findings: the worst kind first, and within a kind the largest group."""
        return sorted(self._groups.values(), key=lambda each: (_ORDER.index(each.finding.kind), -each.jobs))
