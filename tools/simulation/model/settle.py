"""The model's operations on jobs by id, such as conclude and fail by consumers, or cancel and redrive by operators."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.lifecycle.eviction import FULL, MARGIN
from cqueue.server.core.memory.job_memory import CHILD_BYTES, STEP_BYTES, tail
from cqueue.server.core.state.output import OUTPUT_BYTES, RUN_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import (
    V0_3,
    V0_4,
    V0_5,
    V0_6,
    V0_7,
    V0_8,
    V0_9,
    V1_1,
    V1_3,
    V1_4,
    V1_6,
    V2_0,
    V3_0,
)
from cqueue.server.core.types.jobs import GroupKeys, JobLog, LogLine, Origin, Step, Wait
from cqueue.server.core.types.operations import (
    AnswerStep,
    Cancel,
    Changes,
    Conclude,
    Conclusion,
    EndLease,
    Enqueue,
    Extend,
    Fail,
    FailedAttempt,
    Held,
    NewJob,
    NewWait,
    PerJob,
    Progress,
    Purge,
    Reach,
    Redrive,
    Release,
    Report,
    Spawn,
    Spawning,
    StepError,
    Update,
)
from cqueue.text.error_lines import last_line
from tools.simulation.model import (
    children,
    cleanups,
    deployments,
    edits,
    given_up,
    jobs,
    margin,
    output,
    own_values,
    rate_limits,
    retries,
    room,
    steps,
)
from tools.simulation.model.dependencies import go_on
from tools.simulation.model.enqueue import (
    change,
    enqueue,
    enter_again,
    forget_errors,
    is_outdated,
    update,
    why_unchangeable,
)
from tools.simulation.model.jobs import FINISHED, NO_OPTIONS, WAITING, Record, is_within
from tools.simulation.model.state import State


def items_of(operation: PerJob) -> list[tuple[int, Any]]:
    """The jobs of an operation, as (id, the operation's data for this job)."""
    if isinstance(operation, AnswerStep | Cancel | Purge | Redrive | Update):
        return [(job_id, operation) for job_id in operation.ids]
    return [(item.id, item) for item in operation.jobs]


def settle(state: State, operation: PerJob, reach: Reach | None) -> Record:
    """Apply an operation to each of its jobs separately. The response includes the job if there is only one.

    A job in a queue outside the caller's patterns, `reach`, is reported as "not_found".
    """
    items = items_of(operation)
    order = list(range(len(items)))
    if isinstance(operation, Redrive) and state.rules >= V0_5:
        order.sort(key=lambda position: items[position][0])
    by_position = {position: settle_one(state, operation, *items[position], reach) for position in order}
    results = [by_position[position] for position in range(len(items))]
    for (job_id, _), result in zip(items, results, strict=True) if isinstance(operation, Redrive) else ():
        if "code" not in result and (job := state.find(job_id)):
            result["skipped"] = cleanups.skipped_children(state, job)
    if isinstance(operation, Cancel) and state.rules >= V0_5:
        counted = set(operation.ids)
        for job_id, result in zip(operation.ids, results, strict=True):
            if result.get("status") == "CANCELLED":
                result["dependents"] = cancelled_with(state, job_id, counted)
    job = state.find(items[0][0]) if len(results) == 1 and "code" not in results[0] else None
    job = None if getattr(operation, "omits_job", False) else job
    return {"results": results, "job": job and own_values.show_now(state, job)}


def cancelled_with(state: State, job_id: int, counted: set[int]) -> int:
    """Count the dependents that are cancelled along with a job. Ids in `counted` are skipped, and new ids added."""
    before, pending = len(counted), [job_id]
    while pending and len(counted) < constants.LOOK_JOBS_MAX:
        parent_id = pending.pop()
        children = [job for job in state.jobs if job["parents"] and parent_id in job["parents"].ids]
        children = children[: constants.LOOK_JOBS_MAX] if state.rules >= V1_4 else children
        children = [job for job in children if job["status"] == "BLOCKED" and job["id"] not in counted]
        children = [job for job in children if parent_id in job["parents"].waits_for]
        ids = [job["id"] for job in children if job["parents"].on_failure == "cancel"]
        counted.update(ids)
        pending += ids
    return len(counted) - before


def settle_one(state: State, operation: PerJob, job_id: int, item: Any, reach: Reach | None) -> Record:
    """Apply an operation to one job; returns its new status or the error code."""
    job = state.find(job_id)
    if job is None:
        return settle_missing(state, operation, job_id, reach)
    is_reached = is_within(job["queue"], reach)
    if is_reached and job["status"] == "IN_PROGRESS" and job["due_ms"] <= state.now_ms:
        state.run_out(job)
        is_reached = is_within(job["queue"], reach)  # it may be in a dead-letter queue now
    if isinstance(operation, Redrive) and returns_to_source(state, job):
        is_reached = is_reached and is_within(job["dead_letter_source"], reach)
    if not is_reached and not is_late(state, job, operation, item, reach):
        return {"code": "not_found"}
    concludes = isinstance(operation, Conclude) or (isinstance(operation, Spawn) and item.conclusion is not None)
    code, is_done = None, concludes and job["status"] == "CONCLUDED"
    if not isinstance(operation, AnswerStep | Cancel | Redrive | Purge | Update):
        may_conclude = is_done or (isinstance(operation, Conclude) and may_conclude_late(state, job))
        code = check_lease(state, job, item.lease_token, is_done=is_done, may_conclude=may_conclude)
    elif (
        isinstance(operation, Update)
        and operation.must_exist
        and not state.has_queue(operation.changes.queue or job["queue"])
    ):
        code = "queue_not_found"
    elif isinstance(operation, Update) and operation.which_wait == "" and job["status"] in WAITING and job["waits_for"]:
        code = None if steps.retries_to_end(job, operation) else "asleep"
    steps_before, notes = list(job["steps"]), notes_on(state, job, operation) if state.rules >= V0_9 else {}
    outcome = {"code": code} if code else carry_out(state, operation, job, item, reach, is_done=is_done)
    if "code" in outcome:
        return outcome
    is_answered = isinstance(operation, AnswerStep) and not operation.replace and state.rules >= V0_8
    return outcome | notes | {"repeated": int(is_answered and list(job["steps"]) == steps_before)}


def settle_missing(state: State, operation: PerJob, job_id: int, reach: Reach | None) -> Record:
    """Refuse an operation on a deleted job, except a purge that frees its keys. Late data continues an erasure."""
    if job_id in state.erased_ids and not isinstance(operation, Extend | EndLease | Cancel | Purge):
        state.erased_index = state.index
    held = [key for key in state.unique_keys if key["job_id"] == job_id and is_within(key["queue"], reach)]
    if not held or not isinstance(operation, Purge) or state.rules < V0_5:
        return {"code": state.why_missing(job_id)}
    state.unique_keys = [key for key in state.unique_keys if key not in held]
    return done("CONCLUDED")


def notes_on(state: State, job: Record, operation: PerJob) -> Record:
    """What the result of an operation says about the job's family and answers, as they were before the operation."""
    notes: Record = {"given_up_by": given_up.ancestor_of(state, job)} if isinstance(operation, Redrive) else {}
    rewind = operation.changes if isinstance(operation, Update) else operation
    if isinstance(rewind, Changes | Redrive) and rewind.from_step and not rewind.drop_answers:
        notes["kept_answers"] = steps.later_answers(job, rewind.from_step)
    if isinstance(operation, AnswerStep):
        has_failed = job["dead_letter_source"] and not [wait for wait in job["waits"] if wait.is_of_dead_letter]
        notes["is_unread"] = bool(has_failed or job["status"] in jobs.REDRIVABLE or job["cancel_requested_ms"])
    return notes


def carry_out(state: State, operation: PerJob, job: Record, item: Any, reach: Reach | None, *, is_done: bool) -> Record:
    """Apply an operation that the caller may apply to the job, unless the job has to fail instead.

    A job fails if it continues although it has a clean-up, or if its data exceeds the margin of a quota.
    """
    continues = (isinstance(item, Report) and item.steps) or (isinstance(item, Spawning) and item.step)
    if continues and (cleanup_id := jobs.cleanup_of(job).job_id) and state.rules >= V0_8:
        why = f"the job must not continue: the clean-up job {cleanup_id} undoes its work"
        return refuse_and_fail(state, job, why)
    if isinstance(item, Spawning):
        item = replace(item, jobs=wanted_jobs(state, job, item))
    needs, code = [] if is_done else needs_of(state, job, item), None
    if full := state.full_quota(needs, MARGIN):
        return refuse_beyond_margin(state, job, needs, full)
    if isinstance(operation, Spawn):
        outcome = spawn(state, job, item, reach)
        room.trim_quotas(state, [] if "code" in outcome else dict(needs), MARGIN)
        return outcome
    if not is_done:
        code = OPERATIONS[type(operation)](state, job, item)
    is_cancelling = job["status"] == "IN_PROGRESS" and job["cancel_requested_ms"] > 0
    room.trim_quotas(state, [] if code else dict(needs), MARGIN)
    return {"code": code} if code else done(job["status"], is_cancelling=is_cancelling)


def refuse_beyond_margin(state: State, job: Record, needs: list[tuple[str, int]], full: str) -> Record:
    """A job waits for the quotas of other queues, and fails at its own."""
    if state.rules >= V1_1 and state.full_quota(needs, MARGIN, job["queue"]):
        return {"code": "queue_full"}
    return refuse_and_fail(state, job, f"its result, steps or next jobs do not fit: {full}, and so is its margin")


def refuse_and_fail(state: State, job: Record, why: str) -> Record:
    """Refuse a report, and fail its job for good if the job is still leased."""
    if job["status"] == "IN_PROGRESS":
        fail(state, job, FailedAttempt(job["id"], error=why, retryable=False))
    return {"code": "lease_lost"}


def wanted_jobs(state: State, job: Record, item: Spawning) -> list[NewJob]:
    """The new jobs of a report, without those that are meant only for unread messages which the job does not have."""
    is_met = not item.if_unread or any(name in item.if_unread for name, _ in steps.unread(job))
    news = [new for at, new in enumerate(item.jobs) if is_met or at < item.if_unread_from]
    key = jobs.fairness_key(job)
    return [inheriting(new, key) for new in news] if key and state.rules >= V0_8 else news


def inheriting(new: NewJob, fairness_key: str) -> NewJob:
    """A child or next job, with its parent's fairness key unless it has its own."""
    options = new.options or NO_OPTIONS
    keys = options.group_keys or GroupKeys()
    return replace(new, options=replace(options, group_keys=replace(keys, fairness=keys.fairness or fairness_key)))


def needs_of(state: State, job: Record, item: Any) -> list[tuple[str, int]]:
    """The memory for the result, steps, waits and next jobs in a report, as (queue, bytes)."""
    needs, size = [], 0
    if isinstance(item, Spawning) and not item.step:
        link_bytes = CHILD_BYTES if state.rules >= V0_9 else 0
        needs = [(new.queue, jobs.needed_bytes(new) + jobs.reserved_for_new(new) + link_bytes) for new in item.jobs]
        item = item.conclusion or item.held
    if isinstance(item, Conclusion) and item.result and len(item.result) > constants.SMALL_RESULT_BYTES_MAX:
        size = len(item.result) - jobs.reserved_bytes(job)
    if isinstance(item, Report):
        stored = [(name, step.value) for name, step in job["steps"]]
        sent = [*item.steps, *((error.name, error.value) for error in item.step_errors or ())]
        size = sum(STEP_BYTES + len(name) + len(value) for name, value in sent if value and (name, value) not in stored)
        size -= jobs.reserved_for_steps(job)
    if isinstance(item, Held):
        running = [wait.names for wait in job["waits"]]
        size = sum(
            STEP_BYTES + len(name) for wait in waits_of(item) if wait.names not in running for name in wait.names
        )
        size -= jobs.reserved_for_steps(job)
    return needs + [(job["queue"], size)] * (size > 0)


def done(status: str, *, is_cancelling: bool = False) -> Record:
    """Build the successful result of an operation for one job."""
    return {
        "status": status,
        "cancel_requested": is_cancelling,
        "dependents": 0,
        "enqueued": (),
        "skipped": 0,
        "repeated": 0,
        "given_up_by": 0,
        "kept_answers": (),
        "is_unread": False,
        "receiver_id": 0,
    }


def is_late(state: State, job: Record, operation: PerJob, item: Any, reach: Reach | None) -> bool:
    """Whether the last consumer concludes a job that has become a dead letter, with access to the original queue."""
    if state.rules < V0_4 or not isinstance(operation, Conclude) or item.lease_token != job["lease_token"]:
        return False
    if job["status"] == "IN_PROGRESS" and state.rules < V0_5:
        job = {**job, "history": job["history"][:-1]}  # access to the source queue also covered later leases
    return "dead_letter" in (events_since_lease(job) or ()) and is_within(job["dead_letter_source"], reach)


def may_conclude_late(state: State, job: Record) -> bool:
    """Whether a job may still be concluded after its lease expired: only if nothing else has happened to it since.

    The setting `accept_late_conclude` of the queue of the lease decides, even if the job is now a dead letter.
    """
    since = events_since_lease(job)
    if since is None or jobs.cleanup_of(job).job_id:
        return False
    if state.rules < V0_4:
        return job["status"] != "DEAD" and bool(state.settings(job["queue"])["accept_late_conclude"])
    leased_from = job["dead_letter_source"] if "dead_letter" in since else job["queue"]
    return bool(state.settings(leased_from)["accept_late_conclude"])


def events_since_lease(job: Record) -> list[str] | None:
    """The automatic events after the job's lease expired. Returns None if none expired, or other events followed."""
    events = [change["event"] for change in job["history"]]
    since = []
    while events[-1] in {"dead_letter", "hold_back", "unblock"}:
        since.append(events.pop())
    return since if events[-1] in {"lose_lease", "lose_last_lease"} else None


def check_lease(state: State, job: Record, token: int | None, *, is_done: bool, may_conclude: bool) -> str | None:
    """The error code if the lease `token` does not allow an operation on the job, otherwise None.

    is_done: the job is already concluded, and the operation repeats the conclusion.
    may_conclude: the last token may conclude the job although its lease has ended.
    """
    is_held = job["status"] == "IN_PROGRESS" or is_done
    if token is not None:
        return None if (is_held or may_conclude) and token == job["lease_token"] else "lease_lost"
    if state.settings(job["queue"])["require_lease_token"]:
        return "token_required"
    return None if is_held else "not_in_progress"


# -- by the consumer -------------------------------------------------------------------------------


def conclude(state: State, job: Record, item: Any) -> None:
    """Conclude the job, or cancel it if that was requested. A late conclusion undoes the failure of the last lease."""
    job["result"] = item.result
    state.charge_run(job, item.run_ms)
    correct_cost(state, job, item.used)
    if state.rules >= V0_4 and job["status"] != "IN_PROGRESS":
        if "dead_letter" in (events_since_lease(job) or ()):
            if not job["was_dead_letter"]:
                job["dead_letter_source"] = ""
                state.restore_children(job)
        elif job["status"] == "DEAD" and not job["dead_letter_source"]:
            state.restore_children(job)
    output.conclude(job)
    state.finish(job, *(("cancel", "CANCELLED") if job["cancel_requested_ms"] else ("conclude", "CONCLUDED")))


def correct_cost(state: State, job: Record, used: int | None) -> None:
    """Replace the estimate that a leased job has paid by what it has used."""
    if used is not None and job["status"] == "IN_PROGRESS" and state.rules >= V0_7:
        rate_limits.pay(state, job, 0, max(used - job["overrun"], 0), job["cost"])


def pay_for_release(state: State, job: Record, item: Held) -> bool:
    """Correct the cost of a job that is given back, and pause its limit if it was throttled. Returns whether it was."""
    state.charge_run(job, item.run_ms)
    is_throttled = item.pause_ms > 0 and state.rules >= V0_7
    correct_cost(state, job, 0 if is_throttled and item.used is None else item.used)
    if is_throttled:
        rate_limits.pause(state, job, item.pause_ms, pauses_queue=item.pauses_queue)
    return is_throttled


def fail(state: State, job: Record, item: Any) -> None:
    """Retry the job later or at once, or make it DEAD or CANCELLED."""
    state.charge_run(job, item.run_ms)
    correct_cost(state, job, item.used)
    if item.error and state.rules >= V0_3:
        shorten_errors(state, job)
    is_at_quota = item.error and state.full_quota([(job["queue"], len(item.error))], MARGIN)
    if is_at_quota or (
        item.error and state.rules >= V0_6 and not room.make_room(state, len(item.error), only_concluded=True)
    ):
        item = replace(item, error=tail(item.error, constants.SHORT_ERROR_CHARS_MAX))
    if job["cancel_requested_ms"]:
        state.finish(job, "cancel", "CANCELLED", item.error)
    elif not item.retryable or jobs.counted_attempts(job) >= own_values.value(state, job, "max_attempts"):
        state.end_attempts(job, "give_up", item.error)
    else:
        retry(state, job, item)


def retry(state: State, job: Record, item: FailedAttempt) -> None:
    """Let a failed job wait for its next attempt. The waits of its other branches begin if they fit."""
    if item.waits and not state.full_quota(needs_of(state, job, Held(job["id"], waits=item.waits)), MARGIN):
        begin_waits(state, job, [*item.waits])
        job["waits_for"] = ""
    if wait_ms := retries.plan_retry(state, job, item.retry_in_ms, item.failures):
        state.wait_again(job, "retry", "SCHEDULED", item.error, wait_ms=wait_ms)
        own_values.wait_for_delay(state, job)
    else:
        state.wait_again(job, "retry_now", "QUEUED", item.error)


def shorten_errors(state: State, job: Record) -> None:
    """Cut each error in the job's history to `OLD_ERROR_CHARS_MAX`, and the last one to its main line if it repeats.

    The model knows only the addresses that Python prints, and no encoded errors.
    """
    whole = [each["error"] for each in job["kept"] if each["error"] and jobs.is_error(each)]
    chars_max = constants.OLD_ERROR_CHARS_MAX
    job["kept"] = [{**each, "error": each["error"] and tail(each["error"], chars_max)} for each in job["kept"]]
    errors = [each for each in job["kept"] if each["error"] and jobs.is_error(each)]
    texts = [re.sub(" at 0x[0-9a-f]+", " at 0x", each["error"]) for each in errors]
    if state.rules >= V1_3 and texts and texts[-1] in texts[:-1]:
        line = last_line(whole[-1])
        if len(line) > constants.SHORT_ERROR_CHARS_MAX:
            line = line[: constants.SHORT_ERROR_CHARS_MAX - 1] + "…"
        errors[-1]["error"] = min(errors[-1]["error"], line, key=len)


def release(state: State, job: Record, item: Any) -> str | None:
    """Return a leased job to its queue without counting the attempt. The job may sleep until a step is answered."""
    is_undone = item.is_unbegun and state.rules >= V0_6
    if is_undone:
        rate_limits.pay(state, job, -1, 0, job["cost"])
    elif job["cancel_requested_ms"] or item.pause_ms:
        is_undone = pay_for_release(state, job, item)
        steps.note_all_read(job, item.answers_read)
    if job["cancel_requested_ms"]:
        state.finish(job, "cancel", "CANCELLED")
        return None
    if is_undone:
        parking = job["parking"]
        give_back(state, job, 0 if item.is_unbegun or state.rules < V0_8 else item.pause_ms)
        job["parking"] = parking if item.is_unbegun and job["status"] == "QUEUED" else None
        return None
    wait_ms = begin_waits(state, job, waits_of(item)) if waits_of(item) else item.delay_ms
    if wait_ms is None:
        return "steps_full"
    state.charge_run(job, item.run_ms)
    correct_cost(state, job, item.used)
    steps.note_all_read(job, item.answers_read)
    put_back(state, job, item, wait_ms)
    job["attempt"] -= 1
    own_values.wait_for_delay(state, job)
    return None


def begin_waits(state: State, job: Record, wanted: list[NewWait]) -> int | None:
    """Returns the time until the job's first wait ends; 0 if a wanted wait is answered; None if they do not fit."""
    trial = {"steps": job["steps"]}
    unanswered = [
        wait
        for wait in wanted
        if answers_to(state, trial, wait) <= wait.answers_seen
        and not children.has_gathered(state, job, wait.names)
        and not steps.take_kept_answer(trial, wait.names)
    ]
    waits = with_waits(state, job, unanswered)
    values = [*(step.value for _, step in job["steps"]), *(b"null" for wait in waits for _ in wait.names)]
    if waits != [*job["waits"]] and steps.are_too_many(values, state.steps_bytes(job)):
        return None
    job["steps"] = trial["steps"]
    job["waits"] = tuple(waits) if state.rules >= V0_6 else ()
    if unanswered != wanted:
        return 0
    first = min(waits, key=lambda wait: wait.ends_ms)
    job["waits_for"] = first.names[0]
    return int(max(first.ends_ms - state.now_ms, 0))


def with_waits(state: State, job: Record, wanted: list[NewWait]) -> list[Wait]:
    """The job's waits once these have begun. A running wait keeps its deadline, unless its number is lower."""
    waits = [*job["waits"]]
    for wait in wanted:
        new = Wait(wait.names, state.now_ms + wait.delay_ms, bool(job["dead_letter_source"]), wait.number)
        waits = [new if each.names == new.names and each.number < new.number else each for each in waits]
        waits += [] if new.names in [each.names for each in waits] else [new]
    return waits


def put_back(state: State, job: Record, item: Held, wait_ms: int) -> None:
    """Let a released job wait: as a parked job, for room in the cluster, or for `wait_ms`."""
    if item.parked:
        deployments.park(state, job, item)
    elif wait_ms and not waits_of(item) and job["waiter"] and job["waiter"]["token"] == job["lease_token"]:
        margin.wait_for_room(state, job, wait_ms)
    else:
        how = ("release_later", "SCHEDULED") if wait_ms else ("release", "QUEUED")
        state.wait_again(job, *how, wait_ms=wait_ms)


def give_back(state: State, job: Record, pause_ms: int) -> None:
    """Return a job to its place. If it was throttled before, too, it waits for the pause and a growing time."""
    job.update(is_taken=job["was_taken"], throttles=job["throttles"] + bool(pause_ms))
    if pause_ms and (times := job["throttles"]) > 1:
        wait_ms = sum(min(each, constants.PAUSE_MS_MAX) for each in (pause_ms, pause_ms * 2 ** (times - 1)))
        why = f"throttled {times} times in a row"
        state.wait_again(job, "release_later", "SCHEDULED", why, wait_ms=wait_ms, since_ms=job["ready_ms"])
    else:
        state.wait_again(job, "release", "QUEUED", since_ms=job["ready_ms"])
    job["attempt"] -= 1


def waits_of(held: Held) -> list[NewWait]:
    """All waits of a release."""
    return [NewWait((held.wait_for,), held.delay_ms)] * bool(held.wait_for) + [*held.waits]


def answers_to(state: State, job: Record, wait: NewWait) -> int:
    """How many answers the job has stored under the names of a wait. Below feature level 6, timeouts count too."""
    names = [name for name in wait.names if state.rules < V0_7 or name not in children.groups_of(job)]
    found = [step for name in names for _, step in steps.outcomes(job, name)[0] if step.kind != "children"]
    return len([step for step in found if not step.is_timeout or state.rules < V0_6])


def spawn(state: State, job: Record, item: Spawning, reach: Reach | None) -> Record:
    """Add the new jobs that a consumer sends for its leased job, then conclude or release that job if requested."""
    if state.rules < V0_6:
        return {"code": "not_upgraded"}
    added: Record = {"ids": []}
    is_cancelled = job["cancel_requested_ms"] and (item.conclusion or item.held)
    if job["status"] == "IN_PROGRESS" and not is_cancelled:
        job["waiter"] = None
        added = add_children(state, job, item, reach) if item.step else add_next(state, job, item, reach)
        if "code" in added:
            return added
    if item.conclusion and job["status"] == "IN_PROGRESS":
        conclude(state, job, item.conclusion)
    elif item.held and not item.conclusion and (code := release(state, job, item.held)):
        return {"code": code}
    is_cancelling = job["status"] == "IN_PROGRESS" and job["cancel_requested_ms"] > 0
    return done(job["status"], is_cancelling=is_cancelling) | {"enqueued": tuple(added["ids"])}


def add_next(state: State, job: Record, item: Spawning, reach: Reach | None) -> Record:
    """Add a consumer's new independent jobs. If `job` is being concluded, they may take its non-window unique key."""
    if not item.jobs:
        return {"ids": []}
    names = [] if job["origin"] else [new.queue for new in item.jobs]
    if any(0 < state.settings(name)["max_depth"] < names.count(name) for name in names):
        return {"code": "invalid_field"}
    if has_no_room(state, job, item, []):
        return {"code": "steps_full"}
    passes_key_on = item.conclusion and not (job["unique"] and job["unique"].scope == "window")
    add = partial(
        enqueue,
        state,
        Enqueue(item.jobs),
        reach,
        job if passes_key_on else None,
        creator_id=job["id"] if state.rules >= V0_9 else 0,
        ignores_depth=bool(job["origin"]),
    )
    last_id = state.last_job_id
    added = margin.add_jobs(state, job, item, MARGIN, add)
    if item.conclusion and job["unique"]:
        pass_key_on(state, job, last_id, added.get("ids", []))
    return added


def pass_key_on(state: State, job: Record, last_id: int, next_ids: list[int]) -> None:
    """Hand over to the holder of the job's unique key, if that is a new job, or an edit in the place of a next job."""
    holder = state.find(state.key_holder(job["queue"], job["unique"].key) or 0)
    if holder is None:
        return
    if holder["id"] > last_id or (holder["id"] in next_ids and edits.waits_for(state, holder, job)):
        hand_over(state, job, holder)


def hand_over(state: State, job: Record, successor: Record) -> None:
    """Give the unread messages of a job to the next holder of its unique key, and link that holder."""
    steps.move_unread(job, successor)
    if state.rules >= V1_6:
        job["successor_id"] = successor["id"]
    if state.rules >= V3_0:
        is_new = job["type"] not in job["earlier_types"] and len(job["earlier_types"]) < constants.EARLIER_TYPES_MAX
        successor["earlier_types"] = (*job["earlier_types"], job["type"]) if is_new else job["earlier_types"]


def add_children(state: State, job: Record, item: Spawning, reach: Reach | None) -> Record:
    """Append child jobs to a step of `job`. A repeated request adds nothing, and gets the existing ids."""
    ids, end = children.groups_of(job).get(item.step, []), item.offset + len(item.jobs)
    if end <= len(ids):
        return {"ids": ids[item.offset : end]}
    if item.offset != len(ids) or (steps.step_of(job, item.step) and not ids):
        return {"code": "step_exists"}
    earlier = [child["origin"].at_once for child in state.jobs if child["id"] in ids]
    item = replace(item, at_once=[*earlier, item.at_once][0])
    ids += [state.last_job_id + number for number in range(1, len(item.jobs) + 1)]
    if end <= constants.CHILDREN_MAX and not all(may_be_child(new, item.at_once) for new in item.jobs):
        return {"code": "invalid_field"}
    if end > constants.CHILDREN_MAX or has_no_room(state, job, item, [children.value_of(ids)]):
        return {"code": "steps_full"}
    return store_children(state, job, item, reach, ids)


def may_be_child(new: NewJob, at_once: int) -> bool:
    """Whether a new job has only options that a child can have."""
    options = new.options or NO_OPTIONS
    if options.depends_on and (at_once or max(options.depends_on.parents) > 0):
        return False
    return not (options.unique or options.order_key)


def store_children(state: State, job: Record, item: Spawning, reach: Reach | None, ids: list[int]) -> Record:
    """Add valid children if their quotas have room. ids: those of all children of the step, with the new ones."""
    share = (room.share_of_family if state.rules >= V0_8 else room.share_of_children)(state, job, item.jobs)
    if share is None:
        return {"code": "queue_full"}
    if isinstance(share, str):
        return refuse_and_fail(state, job, share)
    allowed = share._replace(cluster_percent=MARGIN.percent) if len(ids) == 1 and state.rules >= V0_9 else share
    add = partial(enqueue, state, Enqueue(item.jobs), reach, None, Origin(job["id"], ids[0], at_once=item.at_once))
    added = margin.add_jobs(state, job, item, allowed, add)
    if "ids" in added:
        note_siblings(state, ids)
        if state.rules >= V0_8 and (sizes := room.children_bytes(state, item.jobs)):
            family = state.roots[state.root_of(job)["id"]]
            family["bytes"].update(sizes)
            family["lacks"] = []
        patterns = [pattern for new in item.jobs for pattern in state.quotas_of(new.queue) if share == MARGIN]
        state.families = state.families | dict.fromkeys(patterns, int(room.root_of(state, job)["id"]))
        step = Step(children.value_of(ids), state.now_ms, job["attempt"], "children")
        steps.put_in_place(job, item.step, item.step, step)
        job["uncounted_attempts"] = job["attempt"] - 1
    return added


def note_siblings(state: State, ids: list[int]) -> None:
    """Let each child of a step know all ids of that step, which it still needs once its parent is deleted."""
    for child in filter(None, map(state.find, ids)):
        child["sibling_ids"] = ids


def has_no_room(state: State, job: Record, item: Spawning, values: list[bytes]) -> bool:
    """Whether the job would exceed its step limits by storing `values` and a timeout for each of its waits."""
    wanted = waits_of(item.held) if item.held else []
    values = values + [b"null" for wait in ([*job["waits"], *wanted] if wanted else []) for _ in wait.names]
    kept = [step.value for name, step in job["steps"] if name != item.step]
    return bool(values) and steps.are_too_many(kept + values, state.steps_bytes(job))


def sweep_children(state: State) -> None:
    """Apply the next batch of planned actions, such as cancel or redrive, that parent jobs pass to their children."""
    for _ in range(state.due_max):
        for action, child_id in state.planned[:1]:
            job = state.find(child_id)
            if job and action != "retire":
                follow_parent(state, job, action)
            state.planned = state.planned[1:]
            if job and action == "retire":
                state.make_deletable(job)


def follow_parent(state: State, child: Record, action: str) -> None:
    """Apply one planned action to a child."""
    is_letter, is_finished = bool(child["dead_letter_source"]), child["status"] in FINISHED
    if action == "redrive" and child["status"] == "IN_PROGRESS":
        child["cancel_requested_ms"] = 0
    if action == "redrive" and (not is_finished if is_letter else is_finished and child["status"] != "CONCLUDED"):
        settle_one(state, Redrive([]), child["id"], Redrive([]), None)
    if action in {"cancel", "drop", "undo"} and not is_finished and not is_letter:
        settle_one(state, Cancel([]), child["id"], Cancel([]), None)
    elif action in {"cancel", "drop", "undo"} and state.rules >= V0_9:
        children.plan(state, "cancel", children.ids_of(child))
    if action in {"let_go", "drop", "undo"} and child["origin"].is_kept:
        parent_id = child["origin"].parent_id if action != "let_go" and state.rules >= V0_9 else 0
        child["origin"] = replace(child["origin"], is_kept=False, given_up_by=parent_id)
        child["cleanup"] = replace(jobs.cleanup_of(child), is_undone=True) if action == "undo" else child["cleanup"]
        if child["status"] in FINISHED:
            state.make_deletable(child)


def wake_parents(state: State) -> None:
    """End the waits of jobs whose awaited children have all ended, and make these jobs ready."""
    for job in [job for job in state.jobs if job["waits"]]:
        left = tuple(wait for wait in job["waits"] if not children.has_gathered(state, job, wait.names))
        if left != job["waits"]:
            enter_again(state, job)
            was_asleep = job["waits_for"] and job["status"] in WAITING
            job.update(waits=left, waits_for="")
            if was_asleep:
                change(state, job, Changes(delay_ms=0), None, "answer")


def extend(state: State, job: Record, item: Any) -> None:
    """Extend the lease, counted from now."""
    move_end(state, job, state.now_ms + (item.lease_ms or own_values.value(state, job, "lease_ms")))


def move_end(state: State, job: Record, due_ms: int) -> None:
    """Give a lease a new end. Below feature level 7, its length counts from the hand-out."""
    job.update(
        due_ms=due_ms, prolonged_ms=0, grace_ms=due_ms - (state.now_ms if state.rules >= V0_7 else job["started_ms"])
    )


def end_lease(state: State, job: Record, item: Any) -> None:
    """Let the lease end early."""
    if item.in_ms:
        move_end(state, job, min(job["due_ms"], state.now_ms + item.in_ms))
    else:
        state.end_lease(job)


def progress(state: State, job: Record, item: Any) -> str | None:
    """Store steps, update the progress, then add to the log; fields that are not given stay unchanged."""
    if code := store_steps(state, job, item):
        return code
    if item.defaults is not None:
        deployments.take_defaults(state, job, item.defaults)
    steps.note_all_read(job, item.answers_read)
    job["percent"] = job["percent"] if item.percent is None else item.percent
    if item.note is not None and not state.full_quota([(job["queue"], len(item.note))], FULL):
        job["note"] = item.note
    job["progress_ms"] = state.now_ms
    if (item.used or 0) > job["cost"] + job["overrun"] and state.rules >= V0_8:
        rate_limits.pay(state, job, 0, item.used - job["cost"] - job["overrun"])
        job["overrun"] = item.used - job["cost"]
    if item.log:
        log = job["log"] or JobLog()
        size = jobs.log_bytes(item.log)
        if state.full_quota([(job["queue"], size)], FULL) or (state.rules >= V0_4 and not room.make_room(state, size)):
            job["log"] = JobLog(log.lines, log.forgotten + len(item.log))
            item = replace(item, log=())
    if item.log:
        lines = [*log.lines, *(LogLine(state.now_ms, job["attempt"], text) for text in item.log)]
        dropped = max(len(lines) - constants.LOG_LINES_MAX, 0)
        job["log"] = JobLog(tuple(lines[dropped:]), log.forgotten + dropped)
        room.trim_quotas(state, [job["queue"]], FULL)
    if state.rules >= V0_7 and not job["dead_letter_source"] and (item.output or item.output_number or job["output"]):
        write_output(state, job, item)
    return None


def write_output(state: State, job: Record, report: Report) -> None:
    """Add the chunks of a report unless the report is repeated, and drop the chunks of the steps that have failed."""
    added_bytes = sum(RUN_BYTES + len(part.step) + len(part.lines) for part in report.output)
    if not job["output"]:
        added_bytes += OUTPUT_BYTES
        job["output"] = {"passed": [], "later": [], "receives": job["attempt"] + job["receives_before"], "number": 0}
        job["output"] |= {"is_cut": False, "is_full": False, "is_gone": False, "due_ms": 0}
    before, number = job["output"], report.output_number
    if number > before["number"] + 1:
        output.change(job, is_cut=True, is_full=True)
    elif (number > before["number"] or (report.output and not number)) and not before["is_full"]:
        has_room = not state.full_quota([(job["queue"], added_bytes)], FULL)
        has_room = has_room and room.make_room(state, added_bytes, only_concluded=True)
        for part in report.output:
            output.write(job, part.step, part.lines.splitlines(keepends=True))
        output.cut(job, constants.OUTPUT_BYTES_MAX if has_room else output.size_of(before["passed"] + before["later"]))
    failed = [error.name for error in report.step_errors or () if error.value is not None]
    kept = {which: [each for each in job["output"][which] if each[0] not in failed] for which in ("passed", "later")}
    output.change(job, number=max(number, before["number"]), **kept)
    room.trim_quotas(state, [job["queue"]], FULL)


def store_steps(state: State, job: Record, report: Report) -> str | None:
    """Store all step errors and results of a progress report, or store none and return the error code."""
    trial, new = {"steps": job["steps"]}, {}
    for error in report.step_errors or ():
        if not steps.outcomes(job, error.name)[0]:
            new[error.name] = store_error(state, job, trial, error)
        elif error.value is not None:
            return "step_exists"
    for name, value in report.steps:
        known = steps.step_of(trial, name)
        if known is None or known.is_error:
            result = Step(value, state.now_ms, job["attempt"], "" if report.step_errors is None else "result")
            store_result(trial, name, result)
            new[name] = result
        elif not steps.is_same(known.value, value, state.rules):
            return "step_exists"
    added = [step for step in new.values() if step]
    if added and steps.are_too_many([step.value for _, step in trial["steps"]], state.steps_bytes(job)):
        return "steps_full"
    if added:
        room.make_room(state, sum(len(step.value) for step in added), only_concluded=state.rules >= V0_9)
    job["steps"] = steps.with_retries(job, trial["steps"], new, state.rules)
    steps.note_times(job, dict(report.step_times), new, state.rules)
    if state.rules >= V0_6 and renew_attempts(added, report):
        job.update(uncounted_attempts=job["attempt"] - 1, throttles=0)
    return None


def renew_attempts(added: list[Step], report: Report) -> bool:
    """Whether the new steps of a report give the job its attempts back: a result does, and so does a final error."""
    return any(not step.is_error or (report.tries_are_attempts and step.kind == "error") for step in added)


def store_result(trial: Record, name: str, result: Step) -> None:
    """Store a result as the newest step. An earlier error that the handler saw stays in place as `name#errors`."""
    known = steps.step_of(trial, name)
    if known is not None and known.kind == "error":
        steps.put_in_place(trial, name, f"{name}#errors", known)
    steps.put(trial, name, result)


def store_error(state: State, job: Record, trial: Record, error: StepError) -> Step | None:
    """Replace the stored error of a step, or remove it if the new error has no value.

    trial: the draft of `job` that receives the change.
    """
    if error.value is None:
        steps.put(trial, error.name, None)
        return None
    step = Step(error.value, state.now_ms, job["attempt"], "retry" if error.will_retry else "error")
    steps.put_in_place(trial, error.name, error.name, step)
    return step


# -- by an operator --------------------------------------------------------------------------------


def answer(state: State, job: Record, operation: AnswerStep) -> str | None:
    """Store an external answer, unless its name belongs to a step with children."""
    is_numbered = state.rules >= V2_0 and not operation.message_id
    is_own_name = steps.step_of(job, operation.name) is not None or operation.name in steps.awaited(job)
    is_for_first = is_numbered and not is_own_name and bool(re.fullmatch(".+#1", operation.name))
    if is_for_first:
        operation = replace(operation, name=operation.name[:-2])
    of_children = [name + end for name in children.groups_of(job) for end in ("", "#2", "#gathered", "#timeout")]
    is_refused = operation.name in of_children and state.rules >= V0_7
    if is_refused:
        return "step_exists"
    if operation.message_id:
        return store_message(state, job, operation)
    if operation.replace:
        return replace_answer(state, job, operation)
    if is_for_first:
        return store_first_answer(state, job, operation)
    return "step_exists" if is_numbered and is_too_late(job, operation.name) else store_answer(state, job, operation)


def store_first_answer(state: State, job: Record, operation: AnswerStep) -> str | None:
    """Store an answer for the first wait for its name. After that wait, only a repetition is accepted."""
    for _, first in steps.outcomes(job, operation.name)[0][:1]:
        values = [] if first.is_timeout else [first.value, first.former or first.value]
        is_repeated = any(steps.is_same_answer(value, operation.value, state.rules) for value in values)
        return None if is_repeated else "step_exists"
    ended = [name for _, step in job["steps"] if not step.wait_number for name in step.wait]
    return "step_exists" if operation.name in ended else store_answer(state, job, operation)


def is_too_late(job: Record, name: str) -> bool:
    """Whether a name such as `s#2` stands for a wait that has timed out."""
    earlier, _ = steps.outcomes(job, re.sub("#[0-9]+$", "", name))
    return any(known == name and step.is_timeout for known, step in earlier[1:])


def store_message(state: State, job: Record, operation: AnswerStep) -> str | None:
    """Store a message behind the earlier outcomes of its name, unless the job has its id."""
    if any(step.message_id == operation.message_id for _, step in job["steps"]):
        return None
    if job["status"] in FINISHED:
        return "already_finished"
    if job["cancel_requested_ms"]:
        return "mailbox_full"
    name = steps.outcomes(job, operation.name)[1]
    if any(step.attempt for known, step in job["steps"] if known in {name, operation.name}):
        return "step_exists"
    awaited = {each for each in steps.awaited(job) if steps.outcomes(job, each)[1] == name}
    if not awaited and is_mailbox_full(state, job, operation):
        return "mailbox_full"
    code = add_answer(state, job, operation, name, awaited)
    return "mailbox_full" if code == "steps_full" and not awaited else code


def is_mailbox_full(state: State, job: Record, operation: AnswerStep) -> bool:
    """Whether the unread messages of a job would exceed a limit with this message."""
    names = [operation.name, *(name for name, _ in steps.unread(job))]
    size = len(operation.value) + sum(len(step.value) for _, step in steps.unread(job))
    return bool(
        names.count(operation.name) > constants.MESSAGES_MAX
        or len(names) * constants.MESSAGES_SHARE > constants.STEPS_MAX
        or size * constants.MESSAGES_SHARE > state.settings(job["queue"])["max_steps_bytes"]
    )


def replace_answer(state: State, job: Record, operation: AnswerStep) -> str | None:
    """Give a stored answer another value. A waiting job that has been delivered before becomes ready."""
    name, step = operation.name, steps.step_of(job, operation.name)
    if job["status"] == "CONCLUDED":
        return "already_finished"
    if step is None or not step.is_answer:
        return "step_not_found"
    if job["status"] == "IN_PROGRESS":
        return "in_progress"
    values = [operation.value if known == name else other.value for known, other in job["steps"]]
    if steps.are_too_many(values, state.steps_bytes(job)):
        return "steps_full"
    if state.full_quota([(job["queue"], STEP_BYTES + len(operation.value))], MARGIN):
        return "queue_full"
    room.make_room(state, len(operation.value), only_concluded=job["status"] in FINISHED)
    enter_again(state, job)
    steps.put_in_place(job, name, name, replace(step, value=operation.value, former=step.former or step.value))
    steps.excuse(job, state.rules)
    has_run, job["waits_for"] = job["lease_token"] or job["waits_for"], ""
    if has_run and job["status"] in WAITING:
        change(state, job, Changes(delay_ms=0), None, "answer")
    room.trim_quotas(state, [] if job["status"] in FINISHED else [job["queue"]], MARGIN)
    return None


def store_answer(state: State, job: Record, operation: AnswerStep) -> str | None:
    """Store an external answer under a step name of the job. A job that sleeps for this answer becomes ready."""
    earlier, name = steps.outcomes(job, operation.name)
    earlier, name = (earlier, name) if state.rules >= V0_6 else (earlier[:1], operation.name)
    is_open = [step.is_timeout and state.rules >= V0_6 for _, step in earlier]
    answers = [step.value for (_, step), is_timeout in zip(earlier, is_open, strict=True) if not is_timeout]
    answers += [step.former for _, step in earlier if step.former]
    if any(steps.is_same_answer(value, operation.value, state.rules) for value in answers):
        has_asked_again = job["status"] != "CONCLUDED" and (is_open[-1] or operation.name in steps.awaited(job))
        return "step_exists" if has_asked_again and state.rules >= V0_8 else None
    if job["status"] == "CONCLUDED" or (job["status"] in FINISHED and state.rules < V0_6):
        return "already_finished"
    awaited = {each for each in steps.awaited(job) if steps.outcomes(job, each)[1] == name}
    if (earlier and not is_open[-1] and not awaited) or operation.name in children.groups_of(job):
        return "step_exists"
    return add_answer(state, job, operation, name, awaited)


def add_answer(state: State, job: Record, operation: AnswerStep, name: str, awaited: set[str]) -> str | None:
    """Store a new answer or message as the step `name` if there is room, and end the waits for the `awaited` names."""
    if steps.are_too_many(
        [*(step.value for known, step in job["steps"] if known != name), operation.value], state.steps_bytes(job)
    ):
        return "steps_full"
    share = MARGIN if awaited else FULL
    if state.full_quota([(job["queue"], STEP_BYTES + len(operation.value))], share) or not (
        room.make_room(state, len(operation.value), only_concluded=job["status"] in FINISHED) or awaited
    ):
        return "queue_full"
    put_answer(state, job, operation, name, awaited)
    return None


def put_answer(state: State, job: Record, operation: AnswerStep, name: str, awaited: set[str]) -> None:
    """Store an answer for which there is room. A job that sleeps for this answer becomes ready."""
    may_go_on = bool(awaited) or steps.step_of(job, name) is not None
    enter_again(state, job)
    owners = [wait.names for wait in job["waits"] if awaited & {*wait.names}] + [(each,) for each in awaited]
    owner = owners[0] if owners and state.rules >= V0_9 else ()
    answer = Step(operation.value, state.now_ms, 0, "answer" if state.rules >= V0_6 else "", owner)
    steps.put_answer(job, name, replace(answer, message_id=operation.message_id), awaited, state.rules)
    job["waits"] = tuple(wait for wait in job["waits"] if awaited.isdisjoint(wait.names))
    if (may_go_on and job["waits_for"]) or jobs.is_parked(job):
        job["waits_for"] = ""
        if job["status"] in WAITING:
            change(state, job, Changes(delay_ms=0), None, "answer" if state.rules >= V0_6 else "update")
    retries.follow_message(state, job, operation)
    if job["status"] not in FINISHED:
        room.trim_quotas(state, [job["queue"]], MARGIN)


def cancel(state: State, job: Record, _item: Cancel) -> str | None:
    """Cancel a waiting job. For a leased job, only record a cancel request for its consumer."""
    if job["status"] in WAITING:
        state.finish(job, "cancel", "CANCELLED")
    elif job["status"] == "IN_PROGRESS":
        if not job["cancel_requested_ms"]:
            job["cancel_requested_ms"] = state.now_ms
            state.change_status(job, "request_cancel", "IN_PROGRESS")
    elif job["status"] != "CANCELLED":
        return "already_finished"
    elif job["cancelled_by_parent"] and state.rules >= V0_5:
        job["cancelled_by_parent"] = False  # a redrive of the parent must not undo an explicit cancel
        state.remember(job, "cancel")
    return None


def redrive(state: State, job: Record, operation: Redrive) -> str | None:
    """Restart a dead, cancelled or expired job, or stop a blocked job from waiting for dependencies that ended."""
    changes = Changes(payload=operation.payload, from_step=operation.from_step, drop_answers=operation.drop_answers)
    if returns_to_source(state, job):
        return update(state, job, replace(changes, queue=job["dead_letter_source"]), operation, force=operation.force)
    waits_for = job["parents"].waits_for if job["parents"] else ()
    ended = [parent_id for parent_id in waits_for if state.outcome(parent_id) in {None, *FINISHED}]
    may_return = job["status"] in {"DEAD", "CANCELLED", "EXPIRED"} or (job["status"] == "BLOCKED" and ended)
    if not may_return or (job["status"] != "DEAD" and state.rules < V0_5):
        may_repair = job["status"] in WAITING and state.rules >= V0_7
        return redrive_waiting(state, job, changes, operation) if may_repair else "not_dead"
    if (state.rules >= V0_3 and not state.may_take_key(job)) or is_outdated(state, job):
        return "unique_key_taken"
    code = cleanups.why_no_redrive(state, job, force=operation.force)
    code = code or cleanups.why_no_rewind(state, job, loses_steps=any((operation.from_step, operation.failed_steps)))
    if code or not steps.has_step(job, operation.from_step, state.rules):
        return code or "step_not_found"
    code = why_unchangeable(state, job, changes) if room.admits_redrive(state, job) else "queue_full"
    if code := code or given_up.why_skipped(state, job, operation):
        return code
    forget_errors(state, job, operation)
    if operation.from_step:
        state.forget_steps(job, operation.from_step, drop_answers=operation.drop_answers)
    if job["status"] in FINISHED:
        state.revive(job, "QUEUED" if job["status"] == "DEAD" else "BLOCKED")
    if ended:
        left = tuple(parent_id for parent_id in waits_for if parent_id not in ended)
        job["parents"] = replace(job["parents"], waits_for=left)
    if job["status"] == "BLOCKED":
        go_on(state, job)
    children.plan_redrive(state, job)
    correct(state, job, operation)
    return None


def correct(state: State, job: Record, operation: Redrive) -> None:
    """Give a redriven job its new payload, if the redrive has one."""
    if operation.payload is not None:
        grows = len(operation.payload) > len(job["payload"])
        change(state, job, Changes(payload=operation.payload))
        if grows:
            room.trim(state, [job["queue"]])


def redrive_waiting(state: State, job: Record, changes: Changes, operation: Redrive) -> str | None:
    """Restart a waiting job from a step, or else run its failed children again."""
    if changes.from_step:
        return update(state, job, changes, operation)
    tally = children.tally(state, job, children.unused(job))
    if not (tally and tally.failed):
        return "not_dead"
    if code := why_unchangeable(state, job, changes) or given_up.why_skipped(state, job, operation):
        return code
    forget_errors(state, job, operation)
    children.plan_redrive(state, job)
    correct(state, job, operation)
    return None


def returns_to_source(state: State, job: Record) -> bool:
    """Whether the job is a waiting dead letter, which a redrive moves back to the queue in which it failed."""
    return state.rules >= V0_5 and job["status"] in WAITING and bool(job["dead_letter_source"])


def purge(state: State, job: Record, operation: Purge | None = None) -> str | None:
    """Delete a job, and free its unique key, including its time window."""
    if job["status"] == "IN_PROGRESS" and not (operation and operation.force):
        return "in_progress"
    if operation and operation.by_filter and job["origin"] and job["origin"].is_kept:
        parent = state.find(job["origin"].parent_id)
        if parent and parent["status"] != "CONCLUDED":
            return "needed_by_parent"
    if operation and not operation.force and (code := cleanups.why_no_purge(state, job, by_filter=operation.by_filter)):
        return code
    remove(state, job)
    return None


def remove(state: State, job: Record) -> None:
    """Delete a job that is purged or erased."""
    if state.rules >= V0_3:
        mine = (job["id"], job["queue"])
        state.unique_keys = [key for key in state.unique_keys if (key["job_id"], key["queue"]) != mine]
    state.delete(job)
    state.withdraw_cleanup({**job}, "purged")


OPERATIONS: Final[dict[type, Callable[[State, Record, Any], str | None]]] = {
    AnswerStep: answer,
    Conclude: conclude,
    Fail: fail,
    Release: release,
    Extend: extend,
    EndLease: end_lease,
    Progress: progress,
    Cancel: cancel,
    Redrive: redrive,
    Purge: purge,
    Update: lambda state, job, operation: update(state, job, operation.changes, operation),
}
"""The handler for each type of operation; it changes one job, and returns an error code, or None on success."""
