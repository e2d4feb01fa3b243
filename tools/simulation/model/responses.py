"""The model's answers to queries, and results of the real state machine in the same form, for comparison."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final

from msgspec.structs import asdict, replace

from cqueue.server.core.types import constants, queries, results
from cqueue.server.core.types.jobs import Details, GroupKeys, Job
from cqueue.server.core.types.operations import Reach
from cqueue.server.core.types.queries import (
    GetJob,
    GetQueue,
    GetStats,
    ListJobs,
    ListLimits,
    ListQueues,
    ListSchedules,
    Query,
    ScopedQuery,
)
from cqueue.server.core.types.results import Done, LimitState, QueueState, Result, Settled
from cqueue.text.error_lines import failure_id
from tools.simulation.model import children, margin, output, own_values, rate_limits, runnable, steps, turns
from tools.simulation.model.dependencies import siblings_in_flight
from tools.simulation.model.dequeue import wanted_jobs
from tools.simulation.model.jobs import (
    FINISHED,
    REDRIVABLE,
    UNFINISHED,
    WAITING,
    Record,
    content_bytes,
    extra_changes,
    has_step_errors,
    has_tags,
    is_backing_off,
    is_error,
    is_parked,
    is_within,
    needs_place,
    parents_of,
    parked_reason,
)
from tools.simulation.model.own_values import show_now
from tools.simulation.model.state import SETTINGS, State, place
from tools.simulation.model.timers import find_schedule, show_schedule

NO_PAGE: Final[Record] = {
    "jobs": [],
    "next": None,
    "newest": 0,
    "matched": 0,
    "gone": [],
    "unfinished": 0,
    "ids": [],
    "erased": [],
    "reasons": {},
}


def answer(state: State, query: Query, page_end: Any = None) -> Record:
    """The expected response to a query. `page_end` is where the state machine chose to end its page of results."""
    reach = None
    if isinstance(query, ScopedQuery):
        reach, query = query.reach, query.query
    if isinstance(query, ListJobs):
        return _page(state, query, page_end, reach)
    if isinstance(query, ListQueues | ListSchedules | ListLimits):
        return _page_of_names(state, query, page_end, reach)
    if type(query) in _OF_ALL:
        return _OF_ALL[type(query)](state, query, reach)
    job_id: int = query.id  # type: ignore[union-attr] # all others are in `_OF_ONE`
    job = state.find(job_id)
    if isinstance(query, GetJob):
        # Clients that wait for a job to finish receive it, even if it was deleted right away.
        job = next((job for job in state.deleted if job["id"] == job_id), job)
    if job is None:
        return {"code": state.why_missing(job_id)}
    if not is_within(job["queue"], reach):
        return {"code": "not_found"}
    is_of_children = isinstance(query, queries.GetChildren)
    return _children(state, job, query) if is_of_children else _OF_ONE[type(query)](state, job, reach)


# -- one job ---------------------------------------------------------------------------------------


def _history(_state: State, job: Record, _reach: Reach | None) -> Record:
    """A job's history: the enqueue, the retained changes after it, and the last lease and conclusion."""
    changes = [job["history"][0], *job["kept"], *job["history"][1 + len(extra_changes(job)) :]]
    return {"changes": changes, "forgotten": job["forgotten"]}


def _parents(state: State, job: Record, _reach: Reach | None) -> Record:
    """The page of jobs that `job` depends on, in order, with as many jobs as fit in a response."""
    parents = [parent for parent_id in parents_of(job) if (parent := state.find(parent_id))]
    count = len(parents)
    while count > 1 and sum(map(content_bytes, parents[:count])) > constants.DEQUEUE_PAYLOAD_BYTES_MAX:
        count -= 1
    end = parents[count - 1]["id"] if count < len(parents) else None
    gone = [parent_id for parent_id in parents_of(job) if not state.find(parent_id)]
    return NO_PAGE | {"jobs": [show_now(state, parent) for parent in parents[:count]], "next": end, "gone": gone}


def _children(state: State, job: Record, query: Any) -> Record:
    """The page of a job's children, of the query's step or of all steps, with as many as fit in a response."""
    groups = [ids for name, ids in children.groups_of(job).items() if name == query.step or not query.step]
    if query.step and not groups:
        return {"code": "step_not_found"}
    later = {each: state.find(each) for each in sorted(each for ids in groups for each in ids) if each > query.after}
    ids = [*later][: query.count]
    while (
        len(ids) > 1
        and sum(content_bytes(child) for each in ids if (child := later[each])) > constants.DEQUEUE_PAYLOAD_BYTES_MAX
    ):
        ids.pop()
    return NO_PAGE | {
        "jobs": [show_now(state, child) for each in ids if (child := later[each])],
        "next": ids[-1] if len(ids) < len(later) else None,
        "gone": [each for each in ids if not later[each]],
        "erased": sorted(set(ids).intersection(state.erased_children)),
        "unfinished": sum(children.unfinished(state, group) for group in groups),
    }


def _graph(state: State, job: Record, reach: Reach | None) -> Record:
    """All jobs connected to this one, found by extending the set until it stops growing."""
    known = [other for other in state.jobs if is_within(other["queue"], reach)]
    edges = [(parent_id, child["id"]) for child in known for parent_id in parents_of(child)]
    edges += [(end, start) for start, end in edges]
    edges += [(child["id"], child["origin"].parent_id) for child in known if child["origin"]]
    edges += [(parent["id"], child_id) for parent in known for child_id in children.ids_of(parent)]
    found = {job["id"]}
    for _ in known:
        found |= {end for start, end in edges if start in found}
        found &= {other["id"] for other in known}
    nodes = [
        {name: other[name] for name in ("id", "type", "status", "queue")}
        | {"depends_on": parents_of(other), "parent_id": other["origin"].parent_id if other["origin"] else 0}
        | {"children": children.tally(state, other)}
        | {"reason": _listed_reason(other)}
        for other in known
        if other["id"] in found
    ]
    return {"jobs": nodes, "is_whole": True}


def _explain(state: State, job: Record, reach: Reach | None) -> Record:
    reasons, until_ms, ahead = [], 0, 0
    waits_for: tuple[int, ...] = ()
    status = job["status"]
    if status in FINISHED:
        reasons = ["finished"]
    elif status == "IN_PROGRESS":
        reasons, until_ms = ["held"], job["due_ms"]
        if job["cancel_requested_ms"]:
            reasons.append("cancel_requested")
    elif status == "SCHEDULED":
        reasons = [_why_later(job)]
        until_ms = (
            0 if reasons == ["children"] and f"{job['waits_for']}#timeout" not in steps.awaited(job) else job["due_ms"]
        )
        reasons += ["throttled_again"] * (job["throttles"] > 1)
    elif status == "BLOCKED":
        reasons, waits_for = _why_blocked(state, job)
        until_ms = job["run_at_ms"] if job["run_at_ms"] > state.now_ms else 0
    else:
        reasons, until_ms, ahead = _why_ready(state, job)
    if status in WAITING and 0 < own_values.expires_ms(state, job) <= until_ms:
        reasons.append("expires_first")
    reasons += ["key_paused"] * (status in {"SCHEDULED", "BLOCKED"}) * rate_limits.has_paused_key(state, job)
    if status in WAITING and state.settings(job["queue"])["paused"]:
        reasons.append("queue_paused")
    unset = min(rate_limits.unset_limits(state, [job] if status not in FINISHED else []), default="")
    where = {"ahead": ahead, "waits_for": waits_for, "unset_limit": unset, "children": children.tally(state, job)}
    where["held_by"] = _holders(state, job, reasons, reach)
    where["reason"] = _kind_of_wait(job)
    where["parked"] = parked_reason(job) if is_parked(job) else ""
    return {"status": status, "reasons": reasons, "until_ms": until_ms, **where, **_gathers(state, job)}


def _holders(state: State, job: Record, reasons: list[str], reach: Reach | None) -> tuple[int, ...]:
    """The ten oldest leases of the narrowest concurrency limit among the reasons."""
    if "at_once" in reasons:
        return tuple(each["id"] for each in siblings_in_flight(state, job)[:10] if is_within(each["queue"], reach))
    full = [reason for reason in reasons if reason.endswith("in_progress_limit")]
    limit, _ = turns.limits_of(job)[0 if full == ["in_progress_limit"] else -1]
    running = sorted(state.jobs_of(None, "IN_PROGRESS") if full else [], key=lambda each: each["lease_token"])
    holders = [each for each in running if limit in dict(turns.limits_of(each)) and is_within(each["queue"], reach)]
    return tuple(each["id"] for each in holders[:10])


def _explanation(why: results.Explanation) -> Record:
    """An explanation without its hints that are not part of the replicated state, or are only estimates."""
    hints = {"attended_ms", "refusal", "busy_with", "busy_limit_key", "busy_fairness_key", "failing_child"}
    hints |= {"frames", "frames_age_ms"}
    shown = {name: value for name, value in asdict(why).items() if name not in hints}
    return shown | {"reasons": [reason for reason in why.reasons if reason != "spawn_refused"]}


def _gathers(state: State, job: Record) -> Record:
    """How far the children under each step are, and the paused queues of the children that the job waits for."""
    groups = children.groups_of(job)
    awaited = [
        each for name in sorted({*steps.awaited(job)}) for each in groups.get(name, ()) if job["status"] in WAITING
    ]
    waiting = [child for child in state.jobs_of(None, *WAITING) if child["id"] in awaited[: constants.LOOK_JOBS_MAX]]
    queues = {child["queue"] for child in waiting if not child["dead_letter_source"]}
    paused = tuple(sorted(name for name in queues if state.settings(name)["paused"]))
    return {"gathers": {name: children.tally(state, job, [name]) for name in groups}, "paused_queues": paused}


def _why_blocked(state: State, job: Record) -> tuple[list[str], tuple[int, ...]]:
    """Why a BLOCKED job waits, and for which jobs."""
    waits_for: tuple[int, ...] = job["parents"].waits_for if job["parents"] else ()
    parents = [state.find(parent_id) for parent_id in waits_for]
    reasons = ["blocked"] if waits_for else []
    if job["cleanup"] and job["cleanup"].failed_id:
        reasons, waits_for = ["cleanup_waits"], (job["cleanup"].failed_id,)
    reasons += ["at_once"] * needs_place(job)
    if job["is_held_back"]:
        reasons.append("order")
        alike = [other for other in state.ordered_jobs() if other["queue"] == job["queue"]]
        alike = [other for other in alike if other["order"] == job["order"] and not other["is_held_back"]]
        waits_for += tuple(other["id"] for other in alike if other["id"] not in waits_for)
    if any(each is None or each["dead_letter_source"] or each["status"] in REDRIVABLE for each in parents):
        reasons.append("parent_failed")
    if job["run_at_ms"] > state.now_ms:
        reasons.append(_why_later(job))
    return reasons, waits_for


def _why_later(job: Record) -> str:
    """Why a job is scheduled for later: "parked", "children", "asleep", "backing_off" or "delayed"."""
    if is_parked(job):
        return "parked"
    if job["waits_for"] in children.groups_of(job):
        return "children"
    return "asleep" if job["waits_for"] else "backing_off" if is_backing_off(job) else "delayed"


def _listed_reason(job: Record) -> str:
    if job["status"] == "BLOCKED" and needs_place(job) and not (job["parents"] and job["parents"].waits_for):
        return "at_once"
    return _kind_of_wait(job)


def _kind_of_wait(job: Record) -> str:
    """Why a job is scheduled, with a step's retry and a wait that cannot be a sleep set apart; "" for other jobs."""
    reason = _why_later(job) if job["status"] == "SCHEDULED" else ""
    if reason != "asleep":
        return reason
    if any(name == job["waits_for"] and step.kind == "retry" for name, step in job["steps"]):
        return "step_retry"
    waits = [(wait.names, wait.ends_ms) for wait in job["waits"]] or [((job["waits_for"],), job["due_ms"])]
    for (name, *others), ends_ms in waits:
        if name == job["waits_for"] and (others or ends_ms - job["started_ms"] >= constants.DELAY_MS_MAX):
            return "answer"
    return reason


def _why_ready(state: State, job: Record) -> tuple[list[str], int, int]:
    """Why a QUEUED job is not handed out, until when, and how many jobs are before it."""
    rank = (job["priority"], place(job))
    others = [other for other in state.jobs_of(job["queue"], "QUEUED") if (other["priority"], place(other)) < rank]
    alike = job["type"], job["group_keys"], has_step_errors(job)
    ahead = len([other for other in others if (other["type"], other["group_keys"], has_step_errors(other)) == alike])
    reasons = ["behind" if ahead else "next", *["step_errors"] * has_step_errors(job)]
    reasons += ["cluster_full"] * (job["type"] in margin.closed_types(state, job["queue"]))
    limited_by = dict(rate_limits.reasons(state, job))
    for line in filter(None, [turns.line_of(state, limit) for limit, _ in turns.limits_of(job)]):
        first = [each["who"] for each in line if each["ends_ms"]] or [line[0]["who"]]
        alike_types = [who for who in first if who.types is None or job["type"] in who.types]
        if not any(job["queue"] in who.queues and has_tags(job, dict(who.tags)) for who in alike_types):
            limited_by = limited_by or {"other_turn": 0}
    return [*reasons, *limited_by], max([0, *limited_by.values()]), ahead


# -- all jobs, queues and schedules ----------------------------------------------------------------


def _page(state: State, query: ListJobs, end: int | None, reach: Reach | None) -> Record:
    """The page of jobs that match the query, up to the id `end`, and at most `query.count` jobs."""
    newest_first = query.newest_first
    fitting = [
        show_now(state, job)
        for job in (reversed(state.jobs) if newest_first else state.jobs)
        if job["id"] <= (query.until or state.last_job_id)
        and (not query.after or (job["id"] < query.after if newest_first else job["id"] > query.after))
        and query.queue in {None, job["queue"]}
        and is_within(job["queue"], reach)
        and (not query.statuses or job["status"] in query.statuses)
        and (not query.types or job["type"] in query.types)
        and has_tags(job, query.tags)
        and query.created_from_ms <= job["created_ms"]
        and (not query.created_before_ms or job["created_ms"] < query.created_before_ms)
        and query.consumer in {None, job["consumer"]}
        and (query.tag_value is None or query.tag_value in job["tags"].values())
        and query.dead_letter_source in {None, job["dead_letter_source"]}
        and (not query.has_failed or bool(_errors_of(job)))
        and (not query.is_parked or is_parked(job))
        and (not query.is_retrying or (job["status"] == "SCHEDULED" and _why_later(job) == "backing_off"))
        and (not query.waiting_for or (job["status"] in UNFINISHED and query.waiting_for in steps.awaited(job)))
        and (not query.unique_key or (job["unique"] and job["unique"].key == query.unique_key))
        and _has_content(job, query)
    ]
    jobs = [job for job in fitting if end is None or (job["id"] >= end if newest_first else job["id"] <= end)]
    if query.show == "count":
        return NO_PAGE | {"next": end, "newest": state.last_job_id, "matched": len(jobs)}
    if len(jobs) > query.count:
        jobs, end = jobs[: query.count], jobs[query.count - 1]["id"]
    return NO_PAGE | {"jobs": jobs, "next": end, "newest": state.last_job_id}


def _has_content(job: Record, query: ListJobs) -> bool:
    """Whether a job passes the query's `text` filter (payload or errors) and `failure` filter (newest error)."""
    errors = _errors_of(job)
    texts = [json.dumps(json.loads(job["payload"]), ensure_ascii=False), *filter(None, errors)]
    texts += [step.value.decode() for _, step in job["steps"] if step.is_error]
    has_text = any(_tight(query.text).lower() in _tight(text).lower() for text in texts)
    return has_text and (not query.failure or (bool(errors) and failure_id(job["type"], errors[-1]) == query.failure))


def _stats(state: State, query: GetStats, reach: Reach | None) -> Record:
    names = [queue["name"] for queue in state.queues] or ["default"]
    shown = [show_queue(state, name) for name in names if is_within(name, reach)]
    queues = [queue for queue in shown if not queue["name"].endswith(".transient")]
    return {
        "counts": {status: sum(queue["counts"][status] for queue in queues) for status in (*UNFINISHED, *FINISHED)},
        "queues": {queue["name"]: queue["counts"] for queue in shown} if query.by_queue else {},
        "totals": sum((Counter(queue["totals"]) for queue in queues), Counter()),
        **{
            name: min((queue[name] for queue in queues if queue[name]), default=0) for name in ("oldest_ms", "ready_ms")
        },
    }


def _left(state: State, query: queries.CountLeft, _reach: Reach | None) -> Record:
    names = set(query.dequeue.queues)
    left = {status.lower(): sum(len(state.jobs_of(name, status)) for name in names) for status in UNFINISHED}
    is_paused = [_is_paused(state, job) for name in names for job in wanted_jobs(state, query.dequeue, name)]
    del left["queued"]
    ready = is_paused.count(False) or int(bool(state.notifications and left["blocked"]))
    for job in [job for name in names for job in state.jobs_of(name, "SCHEDULED") if _is_awaited(state, job)]:
        is_wanted = query.dequeue.types is None or job["type"] in query.dequeue.types
        if is_wanted and has_tags(job, query.dequeue.tags) and not state.queue(job["queue"])["paused"]:
            ready = ready or 1
    ready = ready or int(any(margin.guards(state, name, query.dequeue.types) for name in names))
    return left | {"ready": ready, "paused": is_paused.count(True)}


def _is_paused(state: State, job: Record) -> bool:
    return bool(state.settings(job["queue"])["paused"]) or rate_limits.has_paused_key(state, job)


def _is_awaited(state: State, job: Record) -> bool:
    is_due_soon = job["due_ms"] - state.now_ms <= constants.SUSPECT_AWAITED_MS
    return bool(job["throttles"] > 1 or (job["lost_leases"] >= constants.SUSPECT_LEASES and is_due_soon))


def _get_queue(state: State, query: GetQueue, _reach: Reach | None) -> Record:
    return show_queue(state, query.queue) if state.has_queue(query.queue) else {"code": "queue_not_found"}


def label_chars(labels: dict[str, str]) -> int:
    """The total length of the names and values of a queue's labels."""
    return sum(len(name + value) for name, value in labels.items())


def _page_of_names(
    state: State, query: ListQueues | ListSchedules | ListLimits, end: str | None, reach: Reach | None
) -> Record:
    """The page of queues, schedules or limits, by name up to the name `end`, and at most `query.count` items."""
    show: Callable[[State, str], Record]
    match query:
        case ListQueues():
            what, show = "queues", show_queue
            names = [queue["name"] for queue in state.queues if is_within(queue["name"], reach)]
        case ListSchedules():
            what, show = "schedules", show_schedule
            names = [each["name"] for each in state.schedules if find_schedule(state, each["name"], query.reach)]
        case _:
            what, show = "limits", rate_limits.list_limit
            jobs = [job for job in state.jobs_of(None, "QUEUED", "IN_PROGRESS") if is_within(job["queue"], query.reach)]
            names = [limit["limit"] for limit in state.shared_limits] + [*rate_limits.unset_limits(state, jobs)]
    names = sorted(name for name in names if name > query.after)
    page = names[: query.count]
    if end in page:
        page = page[: page.index(end) + 1]
    return {what: [show(state, name) for name in page], "next": page[-1] if page != names else None}


def show_queue(state: State, name: str) -> Record:
    """A queue in a response; one that does not exist has the defaults."""
    queue = state.queue(name) if state.has_queue(name) else {"events": [], "costs": [], "push": None, "expired_ms": 0}
    settings = state.settings(name)
    recent = events_since(queue, state.now_ms - state.now_ms % 60_000 - 60_000)
    return {
        "name": name,
        **{setting: settings[setting] for setting in SETTINGS},
        "push_secret": "",
        "secret_digest": sha256(secret.encode()).hexdigest() if (secret := settings["push_secret"]) else "",
        "push": queue["push"],
        "counts": {status: len(state.jobs_of(name, status)) for status in (*UNFINISHED, *FINISHED)},
        "totals": events_since(queue, 0),
        "limited_by": dict(rate_limits.reasons(state, ready[0])) if (ready := state.jobs_of(name, "QUEUED")) else {},
        "oldest_ms": min((job["created_ms"] for job in state.jobs_of(name, "QUEUED")), default=0),
        "ready_ms": min((job["ready_ms"] for job in state.jobs_of(name, "QUEUED")), default=0),
        "expired_ms": queue["expired_ms"],
        "bytes": state.part(name.__eq__).taken_bytes(is_complete=True) if state.has_queue(name) else 0,
        "now_ms": state.now_ms,
        "parked": sum(map(is_parked, state.jobs_of(name, "SCHEDULED", "QUEUED"))),
        "runnable": runnable.count(state, queue, recent) if state.has_queue(name) else 0,
    }


def events_since(queue: Record, since_ms: int) -> dict[str, int]:
    """How often each event happened in a queue since a time, and the cost that its jobs have paid."""
    cost = sum(paid for at_ms, paid in queue["costs"] if at_ms >= since_ms)
    return dict(Counter(event for at_ms, event in queue["events"] if at_ms >= since_ms)) | (
        {"cost": cost} if cost else {}
    )


_OF_ONE: Final[dict[type, Callable[[State, Record, Reach | None], Record]]] = {
    queries.GetJob: lambda state, job, _reach: show_now(state, job),
    queries.GetHistory: _history,
    queries.GetParents: _parents,
    queries.GetGraph: _graph,
    queries.GetOutput: lambda _state, job, _reach: output.show(job),
    queries.Explain: _explain,
}
_OF_ALL: Final[dict[type, Callable[[State, Any, Reach | None], Record]]] = {
    queries.GetStats: _stats,
    queries.GetQueue: _get_queue,
    queries.CountLeft: _left,
    queries.GetSchedule: lambda state, query, _reach: show_schedule(state, query.name, query.reach),
    queries.GetLimit: rate_limits.get_limit,
}


def _errors_of(job: Record) -> list[str | None]:
    return [change["error"] for change in job["kept"] if is_error(change)]


def _tight(text: str) -> str:
    """Remove the white space around JSON punctuation, so that a text search ignores formatting."""
    return re.sub(r"[ \t\r\n]*([][{}:,])[ \t\r\n]*", r"\1", text)


# -- results of the state machine ------------------------------------------------------------------

NO_DETAILS: Final = Details()


def show(result: Result) -> Record:
    """Convert a result of the state machine to the model's form, without the counts that `events_since` models."""
    shown: Record = _SHOWN[type(result)](result)
    return shown


def _job(job: Job | None) -> Record | None:
    if job is None:
        return None
    shown: Record = asdict(job) | asdict(job.details or NO_DETAILS) | {"tags": job.tags, "parents": job.parents}
    shown.update(receives=job.receives, order=job.order_key, max_attempts=job.max_attempts or job.attempts_allowed)
    shown["steps"] = [*(shown["steps"] or {}).items()]
    if job.group_keys is not None and job.group_keys.late_ms:
        group_keys = replace(job.group_keys, late_ms=0)
        shown["group_keys"] = None if group_keys == GroupKeys() else group_keys
    internal = (
        "changes",
        "changes_forgotten",
        "is_parent",
        "expires_in_ms",
        "own",
        "receives_before",
        "was_dead_letter",
        "attempts_allowed",
        "ready_ms",
        "is_taken",
        "superseded_by",
        "has_step_errors",
        "is_postponed",
        "is_debounced",
    )
    for name in ("details", "throttles", "overrun", "lost_leases", "retry_ms", "tries", *internal):
        del shown[name]
    return shown


def _settled(settled: Settled) -> Record:
    outcomes = [asdict(each) if isinstance(each, Done) else {"code": each.code} for each in settled.outcomes]
    return {"results": outcomes, "job": _job(settled.job)}


def _queue(queue: QueueState) -> Record:
    shown = asdict(queue)
    del shown["recent"], shown["recent_ms"]
    shown.update(name=shown.pop("queue"), totals=_totals(queue), counts=dict(queue.counts))
    return shown | asdict(shown.pop("settings"))


def _limit(limit: LimitState) -> Record:
    shown = asdict(limit)
    return shown | asdict(shown.pop("settings"))


def _totals(result: Any) -> dict[str, int]:
    return {event: jobs for event, jobs in result.totals.items() if jobs}


_SHOWN: Final[dict[type, Callable[[Any], Any]]] = {
    results.Refusal: lambda refusal: {"code": refusal.code},
    results.Enqueued: asdict,
    results.Left: asdict,
    results.Dequeued: lambda dequeued: {"jobs": [_job(job) for job in dequeued.jobs]},
    results.Settled: _settled,
    results.Found: lambda found: _job(found.job),
    results.Stats: lambda stats: asdict(stats) | {"totals": _totals(stats)},
    results.Page: lambda page: asdict(page) | {"jobs": [_job(job) for job in page.jobs]},
    results.History: lambda history: {
        "changes": [asdict(change) for change in history.changes],
        "forgotten": history.forgotten,
    },
    results.Explanation: _explanation,
    results.QueueState: _queue,
    results.Queues: lambda queues: {"queues": [_queue(queue) for queue in queues.queues], "next": queues.next},
    results.LimitState: _limit,
    results.Limits: lambda found: {"limits": [_limit(limit) for limit in found.limits], "next": found.next},
    results.OutputFound: lambda found: {"lines": found.lines, "is_cut": found.is_cut, "status": found.status},
    results.Accepted: lambda _: {},
    results.Graph: lambda graph: {"jobs": [asdict(node) for node in graph.jobs], "is_whole": graph.is_whole},
    results.ScheduleFound: lambda found: asdict(found.schedule),
    results.SchedulesFound: lambda found: {
        "schedules": [asdict(schedule) for schedule in found.schedules],
        "next": found.next,
    },
}
