"""The model's enqueue, which adds all jobs of a request or none, and its updates of waiting jobs and size limits."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cqueue.server.core.lifecycle.eviction import MARGIN, NEW_WORK, OF_TRANSIENT, Share
from cqueue.server.core.memory.job_memory import CHILD_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_4, V0_5, V0_6, V0_7, V0_8, V0_9, V1_0, V3_0
from cqueue.server.core.types.jobs import NEVER, Cleanup, Options, Origin, Parents, Status
from cqueue.server.core.types.operations import Changes, Enqueue, NewJob, Reach, Redrive, Update
from tools.simulation.model import children, cleanups, edits, given_up, own_values, retries, room, steps
from tools.simulation.model.dependencies import go_on, update_child
from tools.simulation.model.jobs import (
    FINISHED,
    NO_OPTIONS,
    UNFINISHED,
    WAITING,
    Record,
    cleanup_of,
    counted_attempts,
    has_step_errors,
    has_steps,
    is_backing_off,
    is_parked,
    is_within,
    own_bytes,
    parents_of,
    reserved_bytes,
)
from tools.simulation.model.state import State

COUNTERS_AND_TIMES: Final = (
    "attempt",
    "lease_token",
    "started_ms",
    "started_index",
    "finished_ms",
    "finished_index",
    "progress_ms",
    "cancel_requested_ms",
    "slot_ms",
    "receives_before",
    "uncounted_attempts",
    "output",
    "output_bytes",
    "throttles",
    "overrun",
    "creator_id",
    "lost_leases",
    "retry_ms",
    "successor_id",
    "rewound_ms",
)
"""Fields that are 0 in a new job."""
OPTIONS: Final = ("priority", "payload", "tags", "max_attempts", "lease_ms", "backoff")
"""The fields of a job that a client may change, besides its times."""


def enqueue(
    state: State,
    operation: Enqueue,
    reach: Reach | None,
    replaced: Record | None = None,
    origin: Origin | None = None,
    *,
    creator_id: int = 0,
    ignores_depth: bool = False,
    share: Share = NEW_WORK,
) -> Record:
    """Add the jobs whose unique key is free. The key of `replaced`, a job about to be replaced, counts as free."""
    ids: list[int] = []
    added: dict[int, NewJob] = {}  # by position in the request
    news, followed = edits.plan(state, [with_defaults(state, new) for new in operation.jobs], creator_id)
    for position, new in enumerate(news):
        key = unique_key(new)
        holder = None if position in followed else holder_of(state, new, replaced)
        same = [ids[earlier] for earlier, other in added.items() if key and unique_key(other) == key]
        if holder is None and not same:
            added[position] = new
        ids.append(holder or (same[0] if same else state.last_job_id + len(added)))
    duplicates = [position for position in range(len(ids)) if position not in added]
    if not all(may_be_dropped(state, news, ids, position, replaced) for position in duplicates):
        return {"code": "unique_key_taken"}
    for position in duplicates:
        news[position] = as_repair(state, news[position], state.find(ids[position]))
    if state.rules >= V0_4 and not all(may_replace(state, news, ids, position) for position in duplicates):
        return {"code": "unique_key_taken"}
    stored = [new for position, new in enumerate(news) if position in added or debounces(new)]
    are_transient = state.rules >= V0_8 and all(new.queue.endswith(".transient") for new in stored)
    share = (OF_TRANSIENT if state.rules >= V0_9 else MARGIN) if are_transient else share
    limits: Record = {"ignores_depth": ignores_depth or bool(origin), "share": share}
    code = check_limits(state, list(added.values()), replaced, reach, **limits) if added else None
    is_early = state.rules < V0_7 and any((new.options or NO_OPTIONS).on_failure for new in news)
    if code or is_early:
        return {"code": code or "not_upgraded"}
    if stored and not room.admits(state, stored, CHILD_BYTES if origin or creator_id else 0, share):
        return {"code": "queue_full"}
    parents = [find_parents(state, new, ids[:position], reach) for position, new in added.items()]
    if None in parents:
        return {"code": "parent_not_found"}
    edits.take_over(operation.jobs, news, ids, followed)
    late = positions_of_late(state, list(added.values()))
    for job in [
        add(state, new, of_job or [], origin, is_late=position in late)
        for position, (new, of_job) in enumerate(zip(added.values(), parents, strict=True))
    ]:
        job["creator_id"] = creator_id
        continue_shared_work(state, job)
        if job["parents"]:
            statuses = {parent_id: state.outcome(parent_id) for parent_id in parents_of(job)}
            update_child(state, job, {parent_id: each for parent_id, each in statuses.items() if each in FINISHED})
    share_jobs([state.find(ids[at]) for at in duplicates], creator_id)
    share_tags(state, news, ids, duplicates)
    other_types = types_of_other_holders(state, news, {at: ids[at] for at in duplicates})
    replaced_now = [at for at in duplicates if debounce(state, news[at], state.find(ids[at]))]
    edits.cancel_failed(state, ids, followed)
    retry_holders(state, ids)
    room.trim(state, [new.queue for new in stored], share)
    return {"ids": ids, "duplicates": duplicates, "replaced": replaced_now, "other_types": other_types}


def holder_of(state: State, new: NewJob, replaced: Record | None) -> int | None:
    """The id of the stored job that keeps the unique key from a new job."""
    key = unique_key(new)
    holder = state.key_holder(*key) if key else None
    if (replaced and holder == replaced["id"]) or gives_key_away(state.find(holder or 0)):
        return None
    return holder


def retry_holders(state: State, ids: list[int]) -> None:
    """Bring forward the retries that hold up the calls with a unique key, except for a time window."""
    for job in map(state.find, ids):
        if job and job["unique"] and job["unique"].scope != "window":
            retries.bring_forward(state, job)


def types_of_other_holders(state: State, news: list[NewJob], holders: dict[int, int]) -> dict[int, str]:
    """By position, the types of the kept jobs that hold the unique keys of new jobs of another type."""
    jobs = {at: state.find(holder) for at, holder in holders.items()}
    kept = {at: job for at, job in jobs.items() if job}
    return {at: job["type"] for at, job in kept.items() if news[at].type not in {job["type"], *job["earlier_types"]}}


def continue_shared_work(state: State, job: Record) -> None:
    """Let a next job share the tags that its creator shares, if their values are equal."""
    if job["creator_id"] in state.shared_tags and (creator := state.find(job["creator_id"])):
        equal = dict(job["tags"].items() & creator["tags"].items())
        state.shared_tags = state.shared_tags | {job["id"]: sorted(equal.keys() & state.shared_tags[creator["id"]])}


def share_tags(state: State, news: list[NewJob], ids: list[int], duplicates: list[int]) -> None:
    """Note the tags of an unfinished job for which one of its duplicates has another value."""
    for at in duplicates if state.rules >= V1_0 else ():
        job, asked = state.find(ids[at]), (news[at].options or NO_OPTIONS).tags
        if job and asked and job["status"] not in FINISHED:
            names = {name for name in asked if asked[name] != job["tags"].get(name)}
            if shared := sorted(job["tags"].keys() & {*names, *state.shared_tags.get(ids[at], [])}):
                state.shared_tags = state.shared_tags | {ids[at]: shared}


def share_jobs(holders: list[Record | None], asker_id: int) -> None:
    """An unfinished job has no creator any more once another producer has asked for it by its unique key."""
    for job in filter(None, holders):
        if job["creator_id"] != asker_id and job["status"] not in FINISHED:
            job["creator_id"] = 0


def gives_key_away(holder: Record | None) -> bool:
    """Whether a new job may take the unique key of `holder`: the scope is "queued", but `holder` has run steps."""
    return holder is not None and has_steps(holder) and holder["unique"].scope == "queued"


def with_defaults(state: State, new: NewJob) -> NewJob:
    """Fill in the queue's default delay, and up to feature level 4 its default expiry, where the job sets none."""
    settings, options = state.settings(new.queue), new.options or NO_OPTIONS
    has_delay = options.delay_ms or options.run_at_ms
    options = replace(
        options,
        delay_ms=options.delay_ms if has_delay else settings["delay_ms"],
        expires_in_ms=options.expires_in_ms or (settings["expires_in_ms"] if state.rules < V0_5 else 0),
    )
    return replace(new, options=options)


def debounces(new: NewJob) -> bool:
    """Whether the new job replaces the payload and delay of a waiting one with the same unique key."""
    return (new.options or NO_OPTIONS).debounce_ms is not None


def is_replaceable(job: Record | None, queue: str) -> bool:
    """Whether a debounced enqueue may replace the job: the job waits in `queue` and has no steps yet."""
    return job is not None and job["status"] in WAITING and job["queue"] == queue and not has_steps(job)


def may_be_dropped(state: State, news: list[NewJob], ids: list[int], position: int, ending: Record | None) -> bool:
    """Whether a duplicate may count as done by the job with its key: that job has its type, or the key is shared."""
    new, holder = news[position], state.find(ids[position])
    options = new.options or NO_OPTIONS
    is_shared = options.shares_key or options.follows_run or debounces(new)
    if state.rules < V3_0 or is_shared or (options.unique and options.unique.scope == "window"):
        return True
    if ids[position] > state.last_job_id:
        return news[ids.index(ids[position])].type == new.type
    return holder is None or new.type in {holder["type"], *holder["earlier_types"]} or waits_behind(holder, ending)


def waits_behind(holder: Record, ending: Record | None) -> bool:
    """Whether a job has taken the unique key of a job that concludes now, and waits for it through its order key."""
    if ending is None or holder["status"] != "BLOCKED" or not holder["order"]:
        return False
    places = [(job["queue"], job["order"], job["unique"] and job["unique"].key) for job in (holder, ending)]
    return places[0] == places[1]


def as_repair(state: State, new: NewJob, holder: Record | None) -> NewJob:
    """A duplicate as a debounce, if it has other arguments for a job of its type that is parked for its own."""
    if state.rules < V3_0 or holder is None or debounces(new) or not is_parked(holder):
        return new
    if not holder["parking"].has_unfit_payload:
        return new
    if not is_replaceable(holder, new.queue) or holder["type"] != new.type or holder["payload"] == new.payload:
        return new
    return replace(new, options=replace(new.options or NO_OPTIONS, debounce_ms=0))


def may_replace(state: State, news: list[NewJob], ids: list[int], position: int) -> bool:
    """Whether the duplicate job at `position` is valid: a debounce cannot add dependencies or change order keys."""
    new, holder, earlier = news[position], state.find(ids[position]), news[ids.index(ids[position])]
    options = new.options or NO_OPTIONS
    if not debounces(new) or (ids[position] <= state.last_job_id and not is_replaceable(holder, new.queue)):
        return True
    order_key = holder["order"] if holder else (earlier.options or NO_OPTIONS).order_key
    return not options.depends_on and options.order_key in {"", order_key}


def debounce(state: State, new: NewJob, holder: Record | None) -> bool:
    """Update `holder`, the waiting job with the same unique key, from a debounced new job; return whether it did."""
    if not debounces(new) or holder is None or not is_replaceable(holder, new.queue):
        return False
    options = new.options or NO_OPTIONS
    run_at_ms = max(state.now_ms + options.delay_ms, options.run_at_ms)
    if options.debounce_ms:
        run_at_ms = min(run_at_ms, holder["created_ms"] + options.debounce_ms)
    if retries.gives_way(holder):
        replace_job(state, holder, new, run_at_ms)
        holder["retry_ms"] = holder["due_ms"]
        return True
    if is_backing_off(holder) if state.rules >= V0_5 else holder["attempt"]:
        run_at_ms = max(run_at_ms, holder["due_ms"])
    if state.rules >= V0_4:
        replace_job(state, holder, new, run_at_ms)
        return True
    change(state, holder, Changes(payload=new.payload, run_at_ms=run_at_ms))
    return True


def replace_job(state: State, job: Record, new: NewJob, run_at_ms: int) -> None:
    """Overwrite a waiting job with the properties of `new`, except its unique key, order key and dependencies."""
    state.forget_attempts(job)
    if state.rules >= V3_0 and job["lease_token"] and all(step.is_error for _, step in job["steps"]):
        job["rewound_ms"] = max(state.now_ms, job["rewound_ms"] + 1)
    kept = {"cleanup": job["cleanup"]} if cleanup_of(job).job_id else {}
    job.update(properties(state, new), own=None, order=job["order"], late_ms=0, **kept)
    start_expiry(state, job, run_at_ms)
    if job["status"] == "QUEUED":
        state.set_late(job)
    state.update_turns(job["queue"])
    change(state, job, Changes(run_at_ms=run_at_ms))


def start_expiry(state: State, job: Record, run_at_ms: int) -> None:
    """Start the expiry period of a job that was just enqueued, or replaced by a debounced enqueue."""
    if state.rules >= V0_5:
        own_values.set_expiry(state, job, job["expires_in_ms"])
    else:
        own_values.start_copied_expiry(state, job, run_at_ms)


def unique_key(new: NewJob) -> tuple[str, str] | None:
    """The queue and unique key of a new job, if it has one."""
    unique = (new.options or NO_OPTIONS).unique
    return (new.queue, unique.key) if unique else None


def find_parents(state: State, new: NewJob, earlier: list[int], reach: Reach | None) -> list[int] | None:
    """Resolve a new job's dependencies to ids. Returns None if a job is missing or hidden from the caller.

    `earlier` has the ids of the preceding jobs of the request, and `reach` the caller's queue patterns.
    """
    depends_on = (new.options or NO_OPTIONS).depends_on
    parents = []
    for named in depends_on.parents if depends_on else ():
        parent_id = earlier[-named] if 0 <= -named < len(earlier) else named
        if named > 0 or parent_id <= state.last_job_id:
            parent = state.find(parent_id)
            if parent is None and parent_id != named and state.rules >= V0_5:
                continue  # the parent was a duplicate of a job that has finished and was deleted
            if parent is None or not is_within(parent["queue"], reach):
                return None
        parents.append(parent_id)
    return parents


def positions_of_late(state: State, news: list[NewJob]) -> range:
    """The positions of new jobs that become ready only in a later log entry, to limit the indexing per entry.

    They begin after `INDEX_JOBS_MAX` jobs that have group keys, or other tags than the job before.
    """
    indexed = 0
    for position, new in enumerate(news):
        options, before = new.options or NO_OPTIONS, (news[position - 1].options if position else None) or NO_OPTIONS
        indexed += bool(options.group_keys or (options.tags or {}) != (before.tags or {}))
        if indexed > constants.INDEX_JOBS_MAX and state.rules >= V0_4:
            return range(position, len(news))
    return range(0)


def properties(state: State, new: NewJob) -> Record:
    """The fields of a new job's record, from its options or else from the defaults of its queue."""
    options, defaults = new.options or NO_OPTIONS, state.queue(new.queue)
    priority = defaults["priorities"].get(new.type, constants.PRIORITY_DEFAULT)
    return {
        "type": new.type,
        "payload": new.payload,
        "priority": priority if options.priority is None else options.priority,
        "max_attempts": options.max_attempts or (defaults["max_attempts"] if state.rules < V0_5 else 0),
        "lease_ms": options.lease_ms or (defaults["lease_ms"] if state.rules < V0_5 else 0),
        "expires_in_ms": options.expires_in_ms,
        "tags": options.tags or {},
        "backoff": options.backoff,
        "group_keys": options.group_keys,
        "order": options.order_key,
        "attributes": options.attributes or None,
        "cost": options.cost,
        "cleanup": Cleanup(
            options.on_failure, max_attempts=options.cleanup_max_attempts, backoff=options.cleanup_backoff
        )
        if options.on_failure
        else None,
    }


def add(state: State, new: NewJob, parents: list[int], origin: Origin | None, *, is_late: bool) -> Record:
    """Add one job. With `is_late`, the job is SCHEDULED for now, and becomes ready only with a later log entry."""
    options = new.options or NO_OPTIONS
    run_at_ms = max(state.now_ms + options.delay_ms, options.run_at_ms)
    waits = run_at_ms > state.now_ms or is_late
    held_back = bool(options.order_key) and state.is_order_taken(new.queue, options.order_key, 0)
    is_blocked = any((parents, held_back, origin and origin.at_once))
    status: Status = "BLOCKED" if is_blocked else "SCHEDULED" if waits else "QUEUED"
    once = tuple(dict.fromkeys(parents))
    state.last_job_id += 1
    job: Record = {
        **dict.fromkeys(("consumer", "result", "percent", "note", "parking")),
        **dict.fromkeys(COUNTERS_AND_TIMES, 0),
        **properties(state, new),
        "id": state.last_job_id,
        "earlier_types": (),
        "queue": new.queue,
        "created_ms": state.now_ms,
        "created_index": state.index,
        "due_ms": run_at_ms if status == "SCHEDULED" else 0,
        "unique": options.unique,
        "run_at_ms": run_at_ms if waits else 0,
        "parents": Parents(once, options.depends_on.on_failure, once) if options.depends_on and once else None,
        "history": [],
        "kept": [],
        "forgotten": 0,
        "cancelled_by_parent": False,
        "is_held_back": held_back,
        "log": None,
        "dead_letter_source": "",
        "was_dead_letter": False,
        "own": None,
        "usual_attempts": 0,
        "ready_ms": state.now_ms,
        "late_ms": 0,
        "is_taken": False,
        "returns": 0,
        "rejoined": None,
        "loan": None,
        "failed_bytes": 0,
        "waiter": None,
        "was_taken": False,
        "is_debounced": debounces(new) and state.rules >= V0_6,
        "newer_id": 0,
        "steps": [],
        "waits_for": "",
        "waits": (),
        "origin": origin,
    }
    start_expiry(state, job, run_at_ms)
    state.jobs.append(job)
    state.change_status(job, "enqueue", status)
    if options.unique:
        state.take_key(job)
        for older in state.jobs_of(new.queue, "IN_PROGRESS"):
            if older["unique"] and (older["unique"].key, older["unique"].scope) == (options.unique.key, "queued"):
                older["newer_id"] = job["id"]
    return job


# -- changes of waiting jobs -----------------------------------------------------------------------


def update(
    state: State, job: Record, changes: Changes, asked: Redrive | Update | None = None, *, force: bool = False
) -> str | None:
    """Change a waiting job. Returns the error code if the change is refused, otherwise None.

    asked: the operation that asks for the change.
    """
    if job["status"] not in WAITING:
        return "in_progress" if job["status"] == "IN_PROGRESS" else "already_finished"
    if cleanup_of(job).failed_id and (changes.expires_in_ms or "expires_in_ms" in changes.of_queue):
        return "cleanup_pending"
    if changes.queue not in {None, job["queue"]}:
        code = cleanups.why_no_redrive(state, job, force=force) if job["dead_letter_source"] else None
        if job["dead_letter_source"] not in {"", changes.queue} and cleanup_of(job).job_id:
            code = code or "cleanup_pending"
        return code or move(state, job, changes, asked, str(changes.queue))
    is_of_queue = "max_attempts" in changes.of_queue
    attempts = state.settings(job["queue"])["max_attempts"] if is_of_queue else changes.max_attempts
    if attempts is not None and attempts <= counted_attempts(job):
        return "attempts_used"
    code = cleanups.why_no_rewind(state, job, loses_steps=bool(changes.from_step)) or why_unchangeable(
        state, job, changes
    )
    if code := code or given_up.why_skipped(state, job, asked if isinstance(asked, Redrive) else None):
        return code
    grows = may_grow(job, changes)
    change(state, job, changes, steps.begin_update(job, asked, state.now_ms))
    if grows:
        room.trim(state, [job["queue"]])
    return None


def may_grow(job: Record, changes: Changes) -> bool:
    """Whether a change may need more memory."""
    return len(changes.payload or b"") > len(job["payload"]) or bool(changes.tags or changes.expires_in_ms)


def why_unchangeable(state: State, job: Record, changes: Changes) -> str | None:
    """The error code if `from_step` is unknown, or if the job grows and no memory can be freed; otherwise None."""
    if not steps.has_step(job, changes.from_step, state.rules):
        return "step_not_found"
    if not may_grow(job, changes):
        return None
    options = Options(tags=changes.tags, expires_in_ms=changes.expires_in_ms or 0)
    new = NewJob(job["type"], changes.payload or b"", changes.queue or job["queue"], options)
    return None if room.admits(state, [new]) else "queue_full"


def is_outdated(state: State, job: Record) -> bool:
    """Whether a debounced job is dead and superseded: a newer job with its unique key died in the same queue."""
    dead = [each for each in state.jobs if each["is_debounced"] and each["unique"]]
    dead = [each for each in dead if each["dead_letter_source"] or each["status"] == "DEAD"]
    keys = {each["id"]: (each["dead_letter_source"] or each["queue"], each["unique"].key) for each in dead}
    return any(other_id > job["id"] and key == keys.get(job["id"]) for other_id, key in keys.items())


def move(state: State, job: Record, changes: Changes, asked: Redrive | Update | None, queue: str) -> str | None:
    """Change a job and move it to `queue`. Returns the error code if the move is refused, otherwise None."""
    code = check_limits(state, [NewJob(job["type"], b"", queue)], job, ignores_depth=bool(job["origin"]))
    if code:
        return code
    is_full = job["dead_letter_source"] and not room.admits_redrive(state, job)
    if is_full or state.full_quota([(queue, own_bytes(job) + reserved_bytes(job))], source=job["queue"]):
        return "queue_full"
    grows = may_grow(job, changes)
    if job["unique"] and state.key_holder(queue, job["unique"].key) not in {None, job["id"]}:
        return "unique_key_taken"
    if queue == job["dead_letter_source"] and is_outdated(state, job):
        return "unique_key_taken"
    code = why_unchangeable(state, job, changes)
    if code := code or given_up.why_skipped(state, job, asked if job["dead_letter_source"] else None):
        return code
    if changes.expires_in_ms is None and not job["expires_ms"] and state.rules < V0_4:
        changes = replace(changes, expires_in_ms=state.settings(queue)["expires_in_ms"] or None)
    forget_errors(state, job, asked)
    if job["dead_letter_source"] and state.rules >= V0_6:
        changes = ending_sleep(job, changes)
        job.update(waits=tuple(wait for wait in job["waits"] if not wait.is_of_dead_letter), waits_for="")
        steps.excuse_those_of_dead_letter(job, state.rules)
        enter_again(state, job)
    state.change_queue(job, queue)
    change(state, job, changes, steps.begin_update(job, asked, state.now_ms))
    if job["was_dead_letter"]:
        state.wait_for_place(job)
        children.plan_redrive(state, job)
        state.withdraw_cleanup(job, "redriven")
    state.join_order(job)
    if job["status"] == "BLOCKED":
        go_on(state, job)
    room.trim_quotas(state, [queue])
    room.trim(state, [queue] if grows else [])
    return None


def ending_sleep(job: Record, changes: Changes) -> Changes:
    """Add a delay of 0 to `changes` to wake a job that sleeps in a step, unless the changes set a time already."""
    is_timed = (changes.delay_ms, changes.run_at_ms) != (None, None)
    return replace(changes, delay_ms=0) if job["waits_for"] and not is_timed else changes


def enter_again(state: State, job: Record) -> None:
    """Update the ageing of a ready job with step errors, which is indexed anew when its steps change."""
    if job["status"] == "QUEUED" and has_step_errors(job):
        state.set_late(job)


def forget_errors(state: State, job: Record, asked: Redrive | Update | None) -> None:
    """If a redrive asks for that, remove the errors of the steps that have no result."""
    kept = [(name, step) for name, step in job["steps"] if step.kind != "error" or name.endswith("#errors")]
    if isinstance(asked, Redrive) and asked.failed_steps and len(kept) < len(job["steps"]):
        enter_again(state, job)
        job["steps"] = kept
        steps.excuse(job, state.rules)


def change_family(state: State, job: Record, changes: Changes) -> Changes:
    """Apply what a change means for a job's steps, children and parent. Returns the change with its delay."""
    if changes.from_step:
        changes = ending_sleep(job, changes)
        enter_again(state, job)
        state.forget_steps(job, changes.from_step, drop_answers=changes.drop_answers)
        if state.rules >= V0_7:
            children.plan_redrive(state, job)
    if changes.payload not in {None, job["payload"]}:
        steps.excuse(job, state.rules)
    if changes.payload is not None and job["origin"] and state.rules >= V0_7:
        job["origin"] = replace(job["origin"], is_updated=True)
    return changes


def change(state: State, job: Record, changes: Changes, which_wait: str | None = None, event: str = "update") -> None:
    """Change a waiting job. Its new delay decides whether it is ready."""
    if is_parked(job) and (changes.delay_ms, changes.run_at_ms) == (None, None):
        changes = replace(changes, delay_ms=0)
    changes = change_family(state, job, changes)
    job.update({name: value for name in OPTIONS if (value := getattr(changes, name)) is not None})
    job.update({name: None if name == "backoff" else 0 for name in OPTIONS if name in changes.of_queue})
    run_at_ms = max(state.now_ms + (changes.delay_ms or 0), changes.run_at_ms or 0)
    is_rescheduled = (changes.delay_ms, changes.run_at_ms) != (None, None)
    run_at_ms = max(steps.move_wait(job, which_wait, run_at_ms), state.now_ms) if is_rescheduled else run_at_ms
    waits = run_at_ms > state.now_ms
    job["retry_ms"] *= not is_rescheduled
    if is_rescheduled and job["status"] == "BLOCKED":
        job["run_at_ms"] = run_at_ms if waits else 0
    elif is_rescheduled and (job["run_at_ms"] or (waits and not job["waits_for"] and state.rules >= V0_6)):
        job["run_at_ms"] = run_at_ms
    if state.rules < V0_5:
        own_values.change_copied_values(state, job, changes, run_at_ms if is_rescheduled else None)
    elif "expires_in_ms" in changes.of_queue or changes.expires_in_ms is not None:
        own_values.set_expiry(state, job, 0 if changes.expires_in_ms is None else changes.expires_in_ms or NEVER)
    state.change_status(job, event, job["status"])
    if job["status"] == "QUEUED" and (changes.priority, changes.tags) != (None, None):
        state.set_late(job)
    if is_rescheduled and job["status"] != "BLOCKED":
        job.update(due_ms=run_at_ms if waits else 0, waiter=None if waits else job["waiter"])
        if waits and job["status"] == "QUEUED":
            state.change_status(job, "delay", "SCHEDULED")
        elif not waits and job["status"] == "SCHEDULED":
            state.change_status(job, "become_due", "QUEUED")


# -- limits for jobs, queues and memory ------------------------------------------------------------


def check_limits(
    state: State,
    news: list[NewJob],
    replaced: Record | None,
    reach: Reach | None = None,
    *,
    ignores_depth: bool = False,
    share: Share = NEW_WORK,
) -> str | None:
    """The error code if there are too many jobs, queues or unique keys."""
    leaving = [replaced] if replaced and replaced["status"] in WAITING else []
    if len(state.jobs_of(None, *UNFINISHED)) + len(news) > state.jobs_max * share.cluster_percent // 100 + len(leaving):
        return "queue_full"
    names = [new.queue for new in news]
    for name in [] if ignores_depth else names:
        waiting = [job for job in state.jobs_of(name, *WAITING) if job not in leaving]
        if 0 < state.settings(name)["max_depth"] < len(waiting) + names.count(name):
            return "queue_full"
    if are_too_many(state, set(names), reach):
        return "too_many_queues"
    keys = [new for new in news if (new.options or NO_OPTIONS).unique]
    if keys and len(state.unique_keys) + len(keys) > constants.UNIQUE_KEYS_MAX:
        return "queue_full"
    return None


def are_too_many(state: State, names: set[str], reach: Reach | None) -> bool:
    """Whether creating the queues `names` would exceed the limit of queues, or the caller's share of that limit."""
    before = {queue["name"] for queue in state.queues}
    after = before | names
    is_greedy = (
        reach is not None and sum(is_within(name, reach) for name in after) > constants.QUEUES_MAX // constants.SHARE
    )
    reserve = constants.QUEUES_MAX // constants.RESERVE if is_greedy and after > before and state.rules >= V0_4 else 0
    return len(after) > constants.QUEUES_MAX - reserve
