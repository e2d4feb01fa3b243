"""Explains why a job is not running."""

from collections.abc import Collection
from heapq import nsmallest
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.handlers.failing_children import awaited_children, failing_child
from cqueue.server.core.lifecycle.expiry import expires_ms
from cqueue.server.core.lifecycle.queue_limits import limits_reached
from cqueue.server.core.lifecycle.steps import awaited_names, steps_of, waits_of
from cqueue.server.core.lifecycle.turns import limit_of
from cqueue.server.core.memory.job_memory import is_backing_off
from cqueue.server.core.state.children import Ranges, groups_of, timeout_name
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.timers import NEVER_MS
from cqueue.server.core.types import constants
from cqueue.server.core.types.histograms import MINUTE_MS
from cqueue.server.core.types.jobs import (
    BLOCKED,
    BY_CONSUMERS,
    CANCELLED,
    FINISHED,
    IN_PROGRESS,
    SCHEDULED,
    WAITING,
    Job,
    has_failed,
)
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.results import Explanation, Tally
from cqueue.server.core.types.settings import NO_OVERRIDE

HOLDERS_MAX: Final = 10
"""How many of the jobs that use up a limit an explanation names."""
LEASES_MAX: Final = 10_000
"""How many leases are examined to find these jobs, or to list the jobs in progress."""


def explain(state: State, job: Job, reach: Reach | None = None) -> Explanation:
    """Why a job is not running. reach: the queues whose jobs may be named; None: all."""
    queue = state.queues[job.queue]
    reasons = []
    until_ms = ahead = attended_ms = 0
    waits_for: tuple[int, ...] = ()
    if job.status in FINISHED:
        reasons.append("finished")
    elif job.status == IN_PROGRESS:
        reasons.append("held")
        until_ms = job.due_ms
        if job.cancel_requested:
            reasons.append("cancel_requested")
    elif job.status == SCHEDULED:
        reasons.append(why_later(job))
        has_no_end = reasons == ["children"] and timeout_name(job.with_details().waits_for) not in awaited_names(job)
        until_ms = 0 if has_no_end else job.due_ms
        reasons += ["throttled_again"] if job.id in queue.demand.throttled else []
        reasons += ["spawn_refused"] if state.why_spawn_waits(job) else []
    elif job.status == BLOCKED:
        reasons, until_ms, waits_for = _why_blocked(state, job)
    else:
        ahead = queue.ready.ahead_of(job)
        reasons.append("behind" if ahead else "next")
        attended_ms = _last_consumed_ms(state, queue)
        reasons += ["step_errors"] if job.ready_type != job.type else []
        reasons += ["cluster_full"] * (job.type in queue.gates.closed_types())
        for reason, passes_ms in list(limits_reached(state, queue, job)) or _permits_of_others(state, job):
            reasons.append(reason)
            until_ms = max(until_ms, passes_ms)
    if job.status in WAITING and 0 < expires_ms(state, job) <= until_ms:
        reasons.append("expires_first")
    reasons += _pauses_of(state, queue, job)
    shared = job.shared_limit if job.status not in FINISHED else ""
    unset = "" if shared in state.shared_limits.defined else shared
    explanation = Explanation(
        status=job.status,
        reasons=reasons,
        until_ms=until_ms,
        ahead=ahead,
        waits_for=waits_for,
        unset_limit=unset,
        attended_ms=attended_ms,
    )
    explanation = replace(explanation, held_by=_holders(state, job, reasons, reach), refusal=state.why_spawn_waits(job))
    explanation = replace(explanation, reason=kind_of_wait(job)) if job.status == SCHEDULED else explanation
    explanation = replace(explanation, parked=job.parking.reason) if job.parking else explanation
    return _with_children(state, job, explanation, reach) if job.has_steps else explanation


def _pauses_of(state: State, queue: Queue, job: Job) -> list[str]:
    """The pauses that hold back a waiting job. The paused key of a ready job is among its limits instead."""
    reasons = []
    if job.status in {SCHEDULED, BLOCKED} and queue.settings.key_overrides.get(job.limit_key, NO_OVERRIDE).paused:
        reasons.append("key_paused")
    if job.status in WAITING and state.is_paused(queue):
        reasons.append("queue_paused")
    return reasons


def _permits_of_others(state: State, job: Job) -> list[tuple[str, int]]:
    """The reason `other_turn`, if a limit of a ready job keeps its free units for consumers of other jobs."""
    for waitlist in filter(None, map(state.waitlists.by_limit.get, ((job.queue, ""), limit_of(job)[0]))):
        if not any(selector.selects(job) for selector, _ in waitlist.called or islice(waitlist.waiting, 1)):
            return [("other_turn", 0)]
    return []


def _holders(state: State, job: Job, reasons: list[str], reach: Reach | None) -> tuple[int, ...]:
    """The ids of the oldest running jobs that use up the narrowest concurrency limit among a job's `reasons`."""
    if "at_once" in reasons:
        return _siblings_in_flight(state, job, reach)
    names = [job.queue]
    limit = limit_of(job)[0]
    if "shared_in_progress_limit" in reasons:
        names = sorted({name for _, name, _ in state.shared_limits[job.shared_limit].places if reaches(reach, name)})
    elif "key_in_progress_limit" not in reasons:
        return tuple(islice(state.queues[job.queue].leased, HOLDERS_MAX)) if "in_progress_limit" in reasons else ()
    ids = islice(chain(*[state.queues[name].leased for name in names]), LEASES_MAX)
    running = [state.jobs[job_id] for job_id in ids]
    holders = sorted([(each.lease_token, each.id) for each in running if limit_of(each)[0] == limit])
    return tuple([job_id for _, job_id in holders[:HOLDERS_MAX]])


def _siblings_in_flight(state: State, job: Job, reach: Reach | None) -> tuple[int, ...]:
    """The ids of the oldest children that hold the places for which a child waits."""
    window = state.children.window_of(job)
    oldest = state.jobs.some(nsmallest(HOLDERS_MAX, window.in_flight if window else ()))
    return tuple([sibling.id for sibling in oldest if reaches(reach, sibling.queue)])


def _with_children(state: State, job: Job, explanation: Explanation, reach: Reach | None) -> Explanation:
    """Add to an explanation how far the children of the job are, and which paused queues or failures hold them up."""
    groups = groups_of(job)
    gathers = {name: tally for name, ranges in groups.items() if (tally := tally_of(state, [ranges]))}
    children = state.jobs.stored(list(islice(awaited_children(job), constants.LOOK_JOBS_MAX)))
    waiting = [child for child in children if child.status in WAITING]
    queues = {child.queue for child in waiting if not child.is_dead_letter}
    paused = tuple(sorted([name for name in queues if state.is_paused(state.queues[name])]))
    tally = tally_of(state, groups.values())
    failing = failing_child(state, job, reach)
    return replace(explanation, children=tally, gathers=gathers, paused_queues=paused, failing_child=failing)


def tally_of(state: State, groups: Collection[Ranges]) -> Tally | None:
    """Count the children of these groups by outcome, and the cancelled ones among those that have failed."""
    tally = state.children.tally(groups)
    if tally is None or not tally.failed:
        return tally
    # The children of a group that is being redriven count as unfinished.
    parts = [(ranges, part) for ranges in groups if (part := state.children.tally([ranges]))]
    with_failures = [ranges for ranges, part in parts if part.failed]
    failed = state.jobs.some(state.children.failed(with_failures))
    return replace(tally, cancelled=sum([child.status == CANCELLED for child in failed]))


def _last_consumed_ms(state: State, queue: Queue) -> int:
    """The latest time at which a consumer may have held jobs of the queue.

    It is `NEVER_MS` if a consumer holds a job now, or if the queue pushes its jobs.
    """
    if queue.counts[IN_PROGRESS] or queue.settings.push_url:
        return NEVER_MS
    if queue.count_recent(BY_CONSUMERS):
        return state.now_ms
    return (state.now_ms // MINUTE_MS - 1) * MINUTE_MS


def _why_blocked(state: State, job: Job) -> tuple[list[str], int, tuple[int, ...]]:
    """For a BLOCKED job: the reasons, the end of its delay (0: none), and the jobs that it waits for."""
    waits_for = job.parents.waits_for if job.parents else ()
    reasons = ["blocked"] if waits_for else []
    if job.cleanup.failed_id:
        reasons = ["cleanup_waits"]
        waits_for = (job.cleanup.failed_id,)
    if job.needs_place:
        reasons.append("at_once")
    if state.order_keys.is_held_back(job):
        reasons.append("order")
        first = state.order_keys.first(job)
        waits_for = waits_for if first in waits_for else (*waits_for, first)
    if has_failed_parent(state, job):
        reasons.append("parent_failed")
    run_at_ms = job.details.run_at_ms if job.details else 0
    if run_at_ms <= state.now_ms:
        return reasons, 0, waits_for
    return [*reasons, why_later(job)], run_at_ms, waits_for


def why_later(job: Job) -> str:
    """The reason code for a job that is not due yet: `parked`, `children`, `asleep`, `backing_off` or `delayed`."""
    if job.parking is not None:
        return "parked"
    if job.details is not None and job.details.waits_for:
        return "children" if job.details.waits_for in groups_of(job) else "asleep"
    return "backing_off" if is_backing_off(job) else "delayed"


def listed_reason(job: Job) -> str:
    """The reason that lists and graphs show beside the status of a job; "" if they show none."""
    if job.status == SCHEDULED:
        return kind_of_wait(job)
    waits_for_dependency = job.parents and job.parents.waits_for
    waits_only_for_place = job.status == BLOCKED and job.needs_place and not waits_for_dependency
    return "at_once" if waits_only_for_place else ""


def kind_of_wait(job: Job) -> str:
    """As `why_later`, but `step_retry` or `answer` instead of `asleep` if the job certainly does not just sleep.

    A sleep is stored as a wait for one answer with a timeout, so these two stay `asleep`.
    """
    reason = why_later(job)
    if reason != "asleep":
        return reason
    name = job.with_details().waits_for
    step = steps_of(job).get(name)
    if step is not None and step.kind == "retry":
        return "step_retry"
    longest_ms = job.started_ms + constants.DELAY_MS_MAX  # A wait without a timeout gets the longest delay.
    waits = [wait for wait in waits_of(job) if wait.names[0] == name]
    awaits_answer = any(len(wait.names) > 1 or wait.ends_ms >= longest_ms for wait in waits)
    return "answer" if awaits_answer else reason


def has_failed_parent(state: State, job: Job) -> bool:
    """Whether a job is BLOCKED by a dependency that has ended without success."""
    if not job.parents or job.status != BLOCKED:
        return False
    return any(has_failed(state.jobs.get(parent_id)) for parent_id in job.parents.waits_for)
