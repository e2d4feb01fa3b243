"""Finds the jobs that a cluster has lost since a moment, and decides which of them can be added again as new jobs."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Container, Iterable
from contextlib import suppress
from typing import Final

from cqueue.archive.exports import JobFilter
from cqueue.archive.folder import Chain, DamagedFile, Folder
from cqueue.archive.moments import Until, Warn, first_state, replaying, snapshots_before
from cqueue.core.state.change_feed import Feed, FeedEvent
from cqueue.core.state.children import groups_of
from cqueue.core.state.state import State
from cqueue.core.types.jobs import CONCLUDED, FINISHED, Job
from cqueue.replica.bugs import apply_all
from cqueue.web.schemas.fields import time_text

_IDS_SHOWN_MAX: Final = 20
_DEPENDS: Final = (
    "they depend on other jobs, which a file cannot express. Add those jobs first, then select these with --id or "
    "--status BLOCKED, and enqueue them with --depends-on"
)


class _Losses(Feed):
    """Takes the place of the change feed in a replay, and notes what happens to the jobs of the state `then`.

    lost: {id: the job as it was when it was lost}. cancelled_by: {id of a lost dependent: the purged job}.
    newer: the purged jobs that were added after `then`.
    """

    def __init__(self, then: State) -> None:
        super().__init__(1, 0)
        self._then = then
        self.lost: dict[int, Job] = {}
        self.cancelled_by: dict[int, Job] = {}
        self.newer: list[Job] = []

    def is_known(self, job: Job) -> bool:
        """Whether the job existed then. A cluster that has lost its data gives the same ids to other jobs."""
        known = self._then.jobs.get(job.id)
        return known is not None and known.created_ms == job.created_ms

    def record(self, index: int, at_ms: int, event: FeedEvent, jobs: list[Job], error: str | None = None) -> None:  # noqa: ARG002 - required by the interface
        """Note purged jobs, and the dependents that are cancelled because of them."""
        for job in jobs if event in {"purge", "cancel", "redrive"} else ():
            if not self.is_known(job):
                self.newer += [job] if event == "purge" and job.created_ms >= self._then.now_ms else []
            elif event == "purge":
                self.lost.setdefault(job.id, job)
            elif event == "redrive":
                self.lost.pop(job.id, None)
            elif error and job.parents and (lost_ids := self.lost.keys() & job.parents.ids):
                self.lost[job.id] = self._then.jobs[job.id]
                self.cancelled_by[job.id] = self.cancelled_by.get(min(lost_ids), self.lost[min(lost_ids)])

    def cross_gap(self, before: State, after: State) -> None:
        """Count the unfinished jobs that have disappeared in a gap as lost, and no job that exists after the gap."""
        self.lost |= {job.id: job for job in before.jobs if job.status not in FINISHED and self.is_known(job)}
        for job in filter(self.is_known, after.jobs):
            self.lost.pop(job.id, None)


def lost_since(folder: Folder, until: Until, then: State, which: JobFilter, warn: Warn) -> tuple[list[Job], State]:
    """The matching jobs of the state `then` that the rest of a folder shows as lost, and the folder's last state."""
    losses, last = _Losses(then), then
    problems: list[str] = []
    with replaying(folder):
        for chain in folder.chains(problems, _first_snapshot(folder, until)):
            machine = first_state(chain)
            if last is not then:
                losses.cross_gap(last, machine.state)
                warn(f"jobs that disappeared in the gap before {time_text(chain.start.time_ms)} count as lost")
            for entry in chain.entries():
                machine.state.feed = losses if last is not then or entry.index > then.index else None
                apply_all(machine, [entry])
            last = machine.state
    for problem in problems:
        warn(problem)
    lost, causes = losses.lost, losses.cancelled_by
    others = [job for job in then.jobs if job.id not in lost and job.status not in FINISHED]
    _name(filter(which.matches, others), "not written, because they still exist or have ended by themselves", warn)
    _name(filter(which.matches, losses.newer), "purged, but not written, because they were added later", warn)
    cancelled = [lost[each] for each in lost if each in causes and which.matches(causes[each])]
    _name(cancelled, f"cancelled by the purge, as {_DEPENDS}", warn)
    return [lost[each] for each in sorted(lost) if which.matches(lost[each])], last


def _first_snapshot(folder: Folder, until: Until) -> int:
    """The number of the snapshot from which `moments.rebuild` has replayed the moment."""
    for number in snapshots_before(folder, until):
        with suppress(DamagedFile):
            return Chain(folder, number).number
    return 0


def choose(jobs: list[Job], state: State, which: JobFilter, warn: Warn, *, with_steps: bool) -> list[Job]:
    """The jobs that can be added again to `state` as new jobs. Other work that is not done is named."""
    ids, is_asked_for = {job.id for job in jobs}, bool(which.ids or which.statuses)
    chosen: list[Job] = []
    left_out: dict[str, list[Job]] = defaultdict(list)
    held_keys: set[tuple[str, str]] = set()
    for job in jobs:
        if job.status == CONCLUDED and not which.statuses:
            continue
        if job.status in FINISHED and not which.statuses:
            why = f"they were {job.status}; select them with --status {job.status} to run them again"
        elif job.origin and (job.origin.parent_id in ids or _needing_parent(state, job)):
            why = "they are children, which only their parents can start again"
        elif _depends(job) and not is_asked_for:
            why = _DEPENDS
        elif (job.has_steps or job.origin or job.cleanup.failed_id) and not with_steps:
            why = "as new jobs, they would repeat their steps and lose their links; add --with-steps to write them"
        elif (job.queue, job.order_key) in held_keys:
            why = "an earlier job with their order key is not written"
        else:
            chosen.append(job)
            continue
        left_out[why].append(job)
        if job.order_key and job.status not in FINISHED:
            held_keys.add((job.queue, job.order_key))
    for why, alike in left_out.items():
        _name(alike, f"not written, because {why}", warn)
    _name(filter(_depends, chosen), "written without depends_on, so enqueue them with --depends-on", warn)
    name_parents(state, jobs, warn, also_lost=ids)
    return chosen


def _depends(job: Job) -> bool:
    return bool(job.parents and job.parents.waits_for)


def _needing_parent(state: State, child: Job) -> tuple[int, str] | None:
    """The id of the parent that still needs a child's outcome, and the step that has the child; or None."""
    origin = child.origin
    parent = state.jobs.get(origin.parent_id) if origin and origin.is_kept else None
    if origin is None or parent is None or parent.status == CONCLUDED:
        return None
    return next(((parent.id, step) for step, ids in groups_of(parent).items() if ids[0][0] == origin.group), None)


def name_parents(state: State, lost: list[Job], warn: Warn, also_lost: Container[int] = ()) -> None:
    """Name each parent that would fail without a lost child, and the command that repairs the parent."""
    named = set()
    for child in lost:
        if (needing := _needing_parent(state, child)) and needing[0] not in named and needing[0] not in also_lost:
            parent_id, step = needing
            named.add(parent_id)
            warn(
                f"job {parent_id} fails without its child, job {child.id}. To start all children of that step again, "
                f"run this on the cluster: cqueue redrive {parent_id} --from-step {shlex.quote(step)}"
            )


def _name(jobs: Iterable[Job], what: str, warn: Warn) -> None:
    if ids := [str(job.id) for job in jobs]:
        shown = ", ".join(ids[:_IDS_SHOWN_MAX]) + (", …" if len(ids) > _IDS_SHOWN_MAX else "")
        warn(f"{len(ids):,} jobs ({shown}) were {what}")
