"""Finds the jobs that a cluster has lost since a moment, and decides which of them can be added again as new jobs."""

import re
import shlex
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cqueue.errors import Unusable
from cqueue.server.archive.exports import JobFilter
from cqueue.server.archive.folder import Chain, DamagedFile, Folder
from cqueue.server.archive.moments import Until, Warn, first_state, replaying, snapshots_before, spans, stored_state
from cqueue.server.archive.sources import end_of_directory
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.state.change_feed import Feed, FeedEvent
from cqueue.server.core.state.children import groups_of
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.jobs import BLOCKED, CONCLUDED, FINISHED, IN_PROGRESS, TRANSIENT, Job
from cqueue.server.core.types.operations import Erase
from cqueue.server.raft.data_directory import SET_ASIDE
from cqueue.server.raft.raft_log import Entry
from cqueue.server.raft.stored_log import StoredLog
from cqueue.server.replica.bugs import EntryFailed, apply_all, operations_in
from cqueue.server.web.schemas.fields import time_text

_CHILDREN: Final = "they are children, which only their parents can start again"
IDS_IN_COMMAND_MAX: Final = 1_000


Identity = tuple[int, int]


def identity(job: Job) -> Identity:
    """A job's id and creation time. A cluster that has lost its data gives the same ids to other jobs."""
    return job.id, job.created_ms


def is_relay_marker(job: Job) -> bool:
    """Whether a job only records how far a relay has got; see `cqueue.relay`."""
    return job.type == "marker" and "group" in job.tags


def is_work(job: Job) -> bool:
    """Whether a job is neither a marker nor transient. Programs purge such jobs all the time, or let them expire."""
    return not (is_relay_marker(job) or job.queue.endswith(TRANSIENT))


class Losses(Feed):
    """Takes the place of the change feed in a replay, and notes which jobs get lost.

    lost: each job as it was when it was lost. purged_ms: when it was purged. in_gaps: the ids of those lost in a gap.
    gaps_ms: the log time before each gap.
    cancelled_by: {id of a lost dependent: the purged job}.
    replayed: the state that the replay changes, and in the end the folder's last state.
    _by_id: the lost jobs that the operations of the replayed cluster can name.
    """

    def __init__(self, then: State) -> None:
        super().__init__(1, 0)
        self.replayed = then
        self.lost: dict[Identity, Job] = {}
        self.purged_ms: dict[Identity, int] = {}
        self.in_gaps: set[int] = set()
        self.gaps_ms: list[int] = []
        self.cancelled_by: dict[int, Job] = {}
        self._by_id: dict[int, Job] = {}

    def record(self, index: int, at_ms: int, event: FeedEvent, jobs: list[Job], error: str | None = None) -> None:  # noqa: ARG002 - required by the interface
        """Note purged jobs, and the dependents that are cancelled because of them. An erased job is not lost."""
        if event == "purge" and self.replayed.erasing and self.replayed.erasing[0] == jobs[0].id:
            self.forget([jobs[0].id])
            return
        if event not in {"purge", "cancel", "redrive"}:
            return
        for job in jobs:
            if event == "purge":
                self._add(job)
                self.purged_ms[identity(job)] = at_ms
            elif event == "redrive":
                self.forget([job.id])
            elif error and job.parents and (lost_ids := self._by_id.keys() & job.parents.ids):
                self._add(replace(job, status=BLOCKED))
                self.cancelled_by[job.id] = self.cancelled_by.get(min(lost_ids), self._by_id[min(lost_ids)])

    def replay(self, machine: StateMachine, entries: Iterable[Entry], after_index: int) -> None:
        """Apply entries, and note the losses in those after an index."""
        self.replayed = machine.state
        for entry in entries:
            machine.state.feed = self if entry.index > after_index else None
            apply_all(machine, [entry])
            if machine.state.erased_index == entry.index:
                self.forget(erased_by(entry))  # they may have been purged before

    def _add(self, job: Job) -> None:
        if is_work(job):
            self._by_id[job.id] = self.lost.setdefault(identity(job), job)

    def forget(self, ids: Iterable[int]) -> None:
        """Stop counting jobs as lost, because they were erased or redriven."""
        for job_id in ids:
            if job := self._by_id.pop(job_id, None):
                del self.lost[identity(job)]

    def cross_gap(self, after: State) -> None:
        """Count the unfinished jobs that have disappeared in a gap as lost, and no job that exists after the gap."""
        self.gaps_ms.append(self.replayed.now_ms)
        for job in self.replayed.jobs:
            if job.status not in FINISHED:
                self._add(job)
        for job in after.jobs:
            self.lost.pop(identity(job), None)
        self.in_gaps = {job_id for job_id, _ in self.lost.keys() - self.purged_ms.keys()}
        # If the cluster has lost its data, it will give the ids of the lost jobs to other jobs.
        self._by_id = {job.id: job for job in self.lost.values() if job.id < self.replayed.next_id <= after.next_id}
        self.forget(after.erased_ids)

    def forget_purges_after(self, time_ms: int) -> None:
        """Stop counting later purges as losses, because the checklist of a restore advises them."""
        later = {purged for purged, at_ms in self.purged_ms.items() if at_ms > time_ms}
        for key, job in list(self.lost.items()):
            cause = self.cancelled_by.get(job.id, job)
            if identity(cause) in later:
                del self.lost[key]

    def matching(self, which: JobFilter) -> list[Job]:
        """The lost jobs that match, and the dependents that were cancelled because of them, the oldest first."""
        lost = sorted(self.lost.values(), key=lambda job: (job.created_ms, job.id))

        def matches(job: Job) -> bool:
            return which.matches(job) or which.matches(self.cancelled_by.get(job.id, job))

        return list(filter(matches, lost))


def lost_since(folder: Folder, until: Until, then: State, warn: Warn) -> Losses:
    """Replay the rest of a folder after the moment `until`, whose state is `then`."""
    losses = Losses(then)
    problems: list[str] = []
    with replaying(folder):
        for number, chain in enumerate(folder.chains(problems, first_snapshot(folder, until))):
            machine = first_state(chain)
            if number:
                losses.cross_gap(machine.state)
                warn(
                    f"jobs that disappeared in the gap before {time_text(chain.start.time_ms)} count as lost. After a"
                    " restore, remove the lines of jobs that a restored job adds again when it runs"
                )
            losses.replay(machine, chain.entries(), 0 if number else then.index)
    for problem in problems:
        warn(problem)
    return losses


def dropped_from(log: StoredLog, then: State, warn: Warn) -> Losses:
    """The jobs in a node's log that a restore of the earlier state `then` drops."""
    losses = Losses(then)
    with replaying(log):
        try:
            losses.replay(stored_state(log), log.entries, then.index)
        except EntryFailed as error:
            warn(f"{error.detail}, so later jobs are missing")
    losses.cross_gap(then)
    losses.replayed = then
    return losses


def restored_log(directory: Path, end_ms: int) -> StoredLog:
    """The log that was the source of a restore, and ends at `end_ms`. The restore may have set it aside.

    Raises:
        Unusable: the directory has no such log that can be read.
    """
    for path in (*directory.glob(f"{SET_ASIDE}-*"), directory):
        with suppress(Unusable):
            log = StoredLog(path)
            if end_of_directory(log).time_ms == end_ms:
                return log
    raise Unusable(
        f"{directory}: neither this directory nor its set-aside data has the log of a stopped node that ends at "
        f"{time_text(end_ms)}. Name the data directory from which you have restored"
    )


def check_includes_restore(folder: Folder, after_ms: int) -> None:
    """Refuse a folder that has no gap after a time, because such a folder cannot know of a later restore.

    Raises:
        Unusable: the folder ends before the restore, for example because it is a copy.
    """
    later_spans = spans(folder)[0][1:]
    if any(span.first_time > time_text(after_ms) for span in later_spans):
        return
    command = shlex.join(["cqueue", "backup", "--follow", str(folder.path)])
    raise Unusable(
        f"{folder.path}: the folder includes no restore after {time_text(after_ms)}, so an export would lack the "
        "dropped jobs, and could repeat restored jobs. Let the archiver reach the restored cluster, and bring a copy "
        f"up to date. If the archiver is lost, run `{command}` until it has made a snapshot"
    )


def erasures_in(entry: Entry) -> list[Erase]:
    """The erasures in a log entry. An erasure that has matched no job has no ids."""
    return [each for each in operations_in(entry) if type(each) is Erase]


def erased_by(entry: Entry) -> list[int]:
    """The ids that the erasures in a log entry name."""
    return [job_id for each in erasures_in(entry) for job_id in each.ids]


def first_snapshot(folder: Folder, until: Until) -> int:
    """The number of the snapshot from which `moments.rebuild` has replayed the moment."""
    for number in snapshots_before(folder, until):
        with suppress(DamagedFile):
            return Chain(folder, number).number
    return 0


def choose(jobs: list[Job], losses: Losses, which: JobFilter, warn: Warn) -> list[Job]:
    """The jobs that can be added again to the last replayed state as new jobs.

    A job that would not simply continue is chosen only if `which` has its id. Each job that is left out is in one
    warning, so the files that the warnings lead to do not overlap.
    """
    state, ids = losses.replayed, {job.id for job in jobs}
    chosen: list[Job] = []
    left_out: dict[str, list[int]] = defaultdict(list)
    held_keys: dict[tuple[str, str], str] = {}
    for job in jobs:
        if job.status == CONCLUDED and not which.statuses and job.id not in which.ids:
            continue
        key = job.queue, job.order_key
        is_in_line = bool(job.order_key) and job.status not in FINISHED and not job.is_dead_letter
        if _comes_from_parent(job, losses, ids):
            why = _CHILDREN
        elif job.id in which.ids:
            why = ""
        else:
            why = held_keys[key] if is_in_line and key in held_keys else _obstacle(job, which, losses.in_gaps)
        if not why:
            chosen.append(job)
            continue
        left_out[why].append(job.id)
        if is_in_line:
            held_keys.setdefault(key, "a child with their order key comes first" if why == _CHILDREN else why)
    risks = {job.id: risk for job in jobs if (risk := _risk_of(job, losses))}
    for why, alike in left_out.items():
        advice = "" if why == _CHILDREN else _advice_for(alike, risks)
        subject = about(alike, "{} [is among the jobs that are|are] not written")
        warn(f"{subject}, because {why}{advice}")
    for job in chosen:
        if job.parents:
            warn(f"job {job.id} is written without its dependency on {_dependencies(job.parents.ids)}")
    _name_copies(chosen, losses.gaps_ms, warn)
    name_parents(state, jobs, warn, also_lost=ids)
    _name_blocked(state, ids, warn)
    return chosen


def _comes_from_parent(job: Job, losses: Losses, lost_ids: set[int]) -> bool:
    """Whether a job is a child that only its parent may add again."""
    if not job.origin:
        return False
    if job.id in losses.in_gaps and _is_started_anew(losses.replayed, job):
        return True
    return job.origin.parent_id in lost_ids or bool(needing_parent(losses.replayed, job))


def steps_run_by(job: Job) -> list[str]:
    """The names of the steps in which a job has run a function with success, or has started children."""
    results = [name for name, step in steps_of(job).items() if not step.is_error]
    whole = [name for name in results if "#" not in name]
    return [name for name in whole if steps_of(job)[name].attempt]


def _is_started_anew(state: State, child: Job) -> bool:
    """Whether a restore has set a child's parent back to a time before that child, so the parent starts another."""
    parent = state.jobs.get(child.origin.parent_id) if child.origin else None
    if child.origin is None or parent is None or parent.created_ms > child.created_ms:
        return False
    return all(ids[0][0] != child.origin.group for ids in groups_of(parent).values())


def _risk_of(job: Job, losses: Losses) -> str:
    """Why adding a job again may repeat finished work, as the end of a sentence; or empty."""
    names = ", ".join(map(repr, steps_run_by(job)))
    risks = [f"had run {names}"] if names else []
    if job.details is not None and job.details.creator_id and job.id in losses.in_gaps:
        fate = "may add it again" if losses.replayed.jobs.get(job.details.creator_id) else "the cluster no longer has"
        risks.append(f"was added by job {job.details.creator_id}, which {fate}")
    return ", and ".join(risks)


def _advice_for(ids: list[int], risks: dict[int, str]) -> str:
    """The end of a warning about jobs that are left out. It has no ready options if those may repeat work."""
    done = [f"job {each} {risks[each]}" for each in ids if each in risks]
    if done:
        return f". Decide for each job whether its work may run twice: {'; '.join(done)}"
    options = " ".join(f"--id {each}" for each in ids)
    return f". To write exactly these jobs, replace the filters with: {options}"


def _name_copies(jobs: list[Job], gaps_ms: list[int], warn: Warn) -> None:
    """Name the jobs that an operator may have added after an earlier restore, as copies of other jobs of the export."""
    if not gaps_ms:
        return
    first_period: dict[tuple[str, str, bytes], int] = {}
    copies = []
    for job in jobs:
        period = bisect_left(gaps_ms, job.created_ms)
        if first_period.setdefault((job.queue, job.type, job.payload), period) < period:
            copies.append(job.id)
    if copies:
        found = about(copies, "{} [equals a job|equal jobs] from before a gap")
        warn(f"{found}. If you had added those again, remove the repeated lines")


def _name_blocked(state: State, lost_ids: set[int], warn: Warn) -> None:
    """Name the jobs that wait for a lost job, which comes back under another id."""
    ids = []
    for job in state.jobs:
        if job.status != BLOCKED or job.id in lost_ids:
            continue
        if job.parents and not lost_ids.isdisjoint(job.parents.ids):
            ids.append(job.id)
    if ids:
        found = about(ids, "{} [stays|stay] blocked by a lost job")
        warn(f"{found}: once its work is done, run `cqueue redrive ID`")


def name_costs(left_out: list[Job], cancelled_ids: list[int], warn: Warn) -> None:
    """Say which work a restore without these jobs may repeat, and which jobs have waited for them."""
    unfinished = [job for job in left_out if job.status not in FINISHED]
    if begun := [job.id for job in unfinished if steps_run_by(job)]:
        warn(about(begun, "{} had completed steps, which run again if you add [that job|those jobs] again"))
    if cancelled_ids:
        found = about(cancelled_ids, "{} waited for a job that is left out, and [is|are] cancelled", as_arguments)
        warn(
            f"{found}: once that work is done, run `cqueue redrive ID`. "
            "If a job needs the missing result, enqueue it again with --depends-on and the new id"
        )


def _obstacle(job: Job, which: JobFilter, in_gaps: Container[int]) -> str:
    """Why a new job would not simply continue the work of a job; empty if it would."""
    if job.status in FINISHED and not which.statuses:
        return f"they were {job.status}, and would run again from their start"
    if job.is_dead_letter:
        return "they were dead letters, and would run again from their start, in the queues in which they failed"
    why = _obstacle_in_line(job, in_gaps)
    return why and f"they, or earlier jobs with their order key, {why}"


def _obstacle_in_line(job: Job, in_gaps: Container[int]) -> str:
    """An obstacle that also holds back the later jobs of an order key, as the end of a sentence; or empty."""
    if job.parents:
        return f"depend on {_dependencies(job.parents.ids)}"
    if job.has_steps or job.origin or job.cleanup.failed_id:
        return "would repeat their steps and lose their links"
    if job.details is not None and job.details.slot_ms:
        return "would lose their slot_at, and after a restore their schedule may add them again"
    if job.details is not None and job.details.creator_id and job.id in in_gaps:
        return "are next jobs, which a restored job may add again"
    return "were running, and may have done their work" if job.status == IN_PROGRESS else ""


def _dependencies(ids: Sequence[int]) -> str:
    return f"{counted(ids)}. Enqueue with --depends-on, and use the new id of each job that you have added again"


def needing_parent(state: State, child: Job) -> tuple[int, str] | None:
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
        if (needing := needing_parent(state, child)) and needing[0] not in named and needing[0] not in also_lost:
            parent_id, step = needing
            named.add(parent_id)
            warn(
                f"job {parent_id} fails without its child, job {child.id}. To start all children of that step again, "
                f"run this on the cluster: cqueue redrive {parent_id} --from-step {shlex.quote(step)}"
            )


def counted(ids: Sequence[int], noun: str = "job") -> str:
    """Count jobs and list their ids in the given order, such as `4 jobs (1-3, 7)`."""
    runs = [[each for _, each in run] for _, run in groupby(enumerate(ids), lambda pair: pair[1] - pair[0])]
    listed = ", ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)
    return f"{amount(len(ids), noun)} ({listed})" if ids else amount(0, noun)


def as_arguments(ids: Sequence[int]) -> str:
    """Like `counted`, but with ids that a command accepts, such as `4 jobs (1 2 3 7)`, unless they are too many."""
    if len(ids) > IDS_IN_COMMAND_MAX:
        return counted(ids)
    return f"{amount(len(ids))} ({' '.join(map(str, ids))})"


def amount(number: int, noun: str = "job") -> str:
    """A number with a noun, such as `1 job` or `1,200 jobs`."""
    return f"1 {noun}" if number == 1 else f"{number:,} {noun}s"


def about(ids: Sequence[int], template: str, listing: Callable[[Sequence[int]], str] = counted) -> str:
    """Put jobs in the place of `{}`, and choose the matching form of each `[singular|plural]`."""
    form = 1 if len(ids) == 1 else 2
    return re.sub(r"\[(.*?)\|(.*?)]", lambda forms: forms[form], template).format(listing(ids))
