"""Applies log entries to the model, and detects repeated batches of replicas and repeated requests of clients."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy, deepcopy
from typing import Any, Final

from msgspec.structs import asdict, replace

from cqueue.server.core.handlers import receipts
from cqueue.server.core.handlers.idempotency import KEY_BYTES, SESSION_BYTES, SESSION_KEY
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import (
    V0_3,
    V0_4,
    V0_5,
    V0_6,
    V0_7,
    V0_8,
    V0_9,
    V1_4,
    V1_5,
    without_ignorable,
)
from cqueue.server.core.types.jobs import NEVER, Cleanup, GroupKeys, Options, Parents
from cqueue.server.core.types.operations import (
    Dequeue,
    DropLimit,
    DropQueue,
    Enqueue,
    Held,
    Idempotent,
    NotePush,
    OnHeldJob,
    Operation,
    PerJob,
    Reach,
    Release,
    Scoped,
    SetBounds,
    SetLimit,
    SetQueue,
)
from cqueue.server.core.types.settings import LimitSettings
from tools.simulation.model import erasure, given_up, margin, queue_settings, rate_limits, room, settle, timers, turns
from tools.simulation.model.children import has_passed_failures
from tools.simulation.model.dependencies import follow_up, go_on
from tools.simulation.model.dequeue import dequeue
from tools.simulation.model.enqueue import add, enqueue
from tools.simulation.model.jobs import CHANGEABLE, Record, cleanup_of, is_within
from tools.simulation.model.messages import Sender
from tools.simulation.model.own_values import convert, show_now
from tools.simulation.model.rate_limits import show_limit
from tools.simulation.model.responses import show_queue
from tools.simulation.model.settle import items_of, settle_one
from tools.simulation.model.shared_time import charge
from tools.simulation.model.state import State
from tools.simulation.model.timers import process_due, show_schedule
from tools.simulation.model.traces import without_trace


class Model(State):
    """The complete naive model of the queue: its state, and the records that detect repeated requests.

    sessions: the batches that were applied, for each session of a replica.
    keys: the stored idempotency keys with their responses.
    clients: the sessions of clients. An idempotency key of such a session contains the session's name.
    """

    def __init__(self) -> None:
        super().__init__()
        self.sessions: list[Record] = []
        self.batches = 0
        self.keys: list[Record] = []
        self.clients: list[Record] = []

    def copy(self) -> Model:
        """A copy of the model that can be changed independently."""
        other = copy(self)
        other.jobs = [{**job, "history": list(job["history"])} for job in self.jobs]
        other.queues = [{**queue, "events": list(queue["events"])} for queue in self.queues]
        other.sessions = [{**session, "applied": list(session["applied"])} for session in self.sessions]
        other.schedules = [dict(schedule) for schedule in self.schedules]
        other.shared_limits = [dict(limit) for limit in self.shared_limits]
        other.unique_keys, other.keys = list(self.unique_keys), list(self.keys)
        other.clients = [dict(client) for client in self.clients]
        other.notifications = [{**each, "children": list(each["children"])} for each in self.notifications]
        other.waiters, other.roots = [dict(each) for each in self.waiters], deepcopy(self.roots)
        other.missed, other.brief = dict(self.missed), dict(self.brief)
        return other

    def apply(self, index: int, data: bytes) -> list[Record] | None:
        """Apply a log entry. Returns one response per operation, or None if the batch is a repetition or unknown."""
        stamp_ms, session, number, done_below, operations = log_entry.decode(data)
        rules = log_entry.RULES[data[0] - 1]
        was_converted = self.rules >= V0_5
        if self.rules < V0_7 <= rules:
            self.rank_again()
        # A new leader may write a few entries of the old level.
        self.rules = max(self.rules, rules) if was_converted else rules
        if rules >= V0_5 and not was_converted:
            convert(self)
        for outage in [each for each in operations if isinstance(each, ops.Outage)]:
            if self.rules >= V0_9 and 0 < self.now_ms < stamp_ms and self.last_token < 10**15 - 1:
                self.last_token += (stamp_ms - self.now_ms) * 1_000
            if self.paused_ms:
                self.last_job_id += (stamp_ms - self.now_ms) * 100
            length_ms = min(outage.length_ms, outage.ended_ms - self.now_ms)
            if length_ms > 0:
                self.outages = [*self.outages, (outage.ended_ms, length_ms)]
                self.down_ms = self.now_ms if length_ms >= constants.GRACE_MS_MAX else outage.ended_ms - length_ms
        self.index = index
        self.last_index_before_9 = index if self.rules < V0_9 else self.last_index_before_9
        self.now_ms = max(self.now_ms, stamp_ms)
        if self.last_token >= 10**15 - 1:
            # When several clusters serve one API, lease tokens are derived from the time.
            self.last_token = max(self.last_token, self.now_ms * 1_000 - 1)
        self.examined = self.notified = self.set_aside = self.called = 0
        self.deleted = []
        if self.rules >= V0_6:
            room.trim_results(self)
        process_due(self)
        is_new = session == 0 or self.is_new(session, number, done_below)
        responses = [self.perform(operation) for operation in operations] if is_new else None
        self.end_entry()
        return responses

    def end_entry(self) -> None:
        """After the operations of an entry, continue an erasure, and update children, parents and clean-ups."""
        if self.erasing or self.erased_index == self.index:
            erasure.go_on(self)
            follow_up(self)
        if self.planned and not self.erasing:
            settle.sweep_children(self)
            follow_up(self)
        self.delete_surplus()
        settle.wake_parents(self)
        for job in [job for job in self.jobs_of(None, "BLOCKED") if cleanup_of(job).failed_id]:
            go_on(self, job)
        margin.wake_waiters(self)
        turns.advance(self)

    def charge_run(self, job: Record, reported_ms: int | None) -> None:
        """Charge a run that ends to the job's fairness key."""
        charge(self, job, reported_ms)

    def add_cleanup(self, job: Record, queue: str) -> None:
        """Add the clean-up of a job that has failed in `queue`, if the job asks for one and has none."""
        if cleanup_of(job).is_reserved:
            options = Options(expires_in_ms=NEVER, attributes=job["attributes"])
            if self.rules >= V0_8:
                settings, key = self.settings(queue), (job["group_keys"] or GroupKeys()).fairness
                priority = job["priority"] if key or not job["lease_token"] else max(job["priority"] - 1, 0)
                attempts = max(settings["max_attempts"], constants.CLEANUP_ATTEMPTS_DEFAULT)
                options = replace(
                    options,
                    priority=settings["priorities"].get(job["cleanup"].type, priority),
                    max_attempts=job["cleanup"].max_attempts or attempts,
                    backoff=job["cleanup"].backoff,
                    group_keys=GroupKeys(key) if key else None,
                    order_key=job["order"],
                )
            new = ops.NewJob(job["cleanup"].type, b'{"job_id":%d}' % job["id"], queue, options)
            cleanup = add(self, new, [job["id"]], None, is_late=False)
            cleanup.update(parents=Parents((job["id"],), "run", ()), cleanup=Cleanup(failed_id=job["id"]))
            job["cleanup"] = replace(job["cleanup"], job_id=cleanup["id"])

    def rank_again(self) -> None:
        """For feature level 7, move the parents that went on in spite of failed children behind the DEAD jobs."""
        for job in self.unneeded(None):
            if job["status"] == "CONCLUDED" and has_passed_failures(job) and job["id"] not in self.spared_ids():
                self.last_finish_number += 1
                job["finish_number"] = self.last_finish_number

    def is_new(self, session: int, number: int, done_below: int) -> bool:
        """Whether this batch of the session is applied for the first time."""
        self.batches += 1
        known = [s for s in self.sessions if s["id"] == session]
        if known:
            [state] = known
            if number < state["done_below"] or number in state["applied"]:
                return False
        elif number != 1:
            return False
        else:
            if len(self.sessions) == constants.SESSIONS_MAX:
                self.sessions.remove(min(self.sessions, key=lambda s: int(s["last_batch"])))
            state = {"id": session, "done_below": 1, "applied": []}
            self.sessions.append(state)
        state["applied"].append(number)
        state["done_below"] = max(state["done_below"], done_below)
        state["last_batch"] = self.batches
        return True

    # -- idempotency keys ----------------------------------------------------------------------

    def perform(self, operation: Operation) -> Record:
        """Apply an operation, or repeat the response to an earlier one with the same key."""
        if not isinstance(operation, Idempotent):
            return self.perform_unkeyed(operation)
        self.clients = [client for client in self.clients if client["used_ms"] + constants.KEY_MS > self.now_ms]
        client, number = self.client_of(operation)
        self.keys = [known for known in self.keys if self.is_kept(known)]
        if client is not None and number < client["awaited"]:
            return {"code": "key_reused"}
        same = [
            each for each in self.keys if each["key"] == operation.key and each["caller"] in {operation.caller, None}
        ]
        ignores_trace = self.rules >= V1_4 and bool(operation.untraced)
        compared = without_trace(operation.operation) if ignores_trace else operation.operation
        if same:
            # A caller's own key takes precedence over one from the time when all callers shared their keys.
            known = min(same, key=lambda each: each["caller"] is None)
            forms = without_ignorable(operation.operation, V0_5), without_ignorable(compared, V0_5)
            is_same = without_ignorable(known["operation"], V0_5) in forms
            return self.repeat(known["response"], operation.operation) if is_same else {"code": "key_reused"}
        counts_bytes = self.rules >= V0_6
        key_bytes = KEY_BYTES + len(operation.caller) + 1 + len(operation.key)
        weight = key_bytes if counts_bytes else 1 + jobs_named(operation.operation)
        session = client and client["session"]
        of_session = [known for known in self.keys if session and known["session"] == session]
        if not self.may_take_key_weight(weight, operation.caller) or len(of_session) >= constants.SESSION_KEYS_MAX:
            is_report = counts_bytes and isinstance(log_entry.inner_of(operation), OnHeldJob)
            return perform(self, operation.operation) if is_report else {"code": "keys_full"}
        response = self.perform_unkeyed(operation.operation)
        if is_remembered(response, keeps_refusal=client is not None and self.rules >= V0_9):
            if client is not None and client not in self.clients:
                self.clients.append(client)
            self.keys.append(
                {
                    "caller": operation.caller if self.rules >= V0_3 else None,
                    "key": operation.key,
                    "session": session,
                    "number": number,
                    "operation": compared,
                    "since_ms": self.now_ms,
                    "weight": weight + (listed_bytes(response) if counts_bytes else 0),
                    "response": deepcopy(response),
                }
            )
        return response

    def perform_unkeyed(self, operation: Operation) -> Record:
        """Apply an operation that has no idempotency key. Messages use the store of those keys all the same."""
        message = log_entry.inner_of(operation)
        if not isinstance(message, ops.AnswerStep | ops.SendMessage) or not message.message_id:
            return perform(self, operation)
        if self.rules < V1_5:
            return {"code": "not_upgraded"}
        self.clients = [client for client in self.clients if client["used_ms"] + constants.KEY_MS > self.now_ms]
        self.keys = [known for known in self.keys if self.is_kept(known)]
        sender = Sender(self, self.keys, self.may_take_key_weight)
        if isinstance(message, ops.AnswerStep):
            response = sender.send_by_ids(message, getattr(operation, "reach", None))
        else:
            response = sender.send_by_key(message)
        follow_up(self)
        return response

    def client_of(self, operation: Idempotent) -> tuple[Record | None, int]:
        """The client session (possibly new) and the request number in an idempotency key; (None, 0) for a plain key."""
        parts = SESSION_KEY.match(operation.key)
        if parts is None or self.rules < V0_6:
            return None, 0
        session = (operation.caller, parts[1])
        known = [client for client in self.clients if client["session"] == session]
        if not known and not operation.awaited:
            return None, 0
        client: Record = known[0] if known else {"session": session, "caller": operation.caller, "awaited": 0}
        client.update(used_ms=self.now_ms, awaited=max(client["awaited"], operation.awaited), weight=SESSION_BYTES)
        return client, int(parts[2])

    def is_kept(self, key: Record) -> bool:
        """Whether an idempotency key is still stored: for a fixed time, or while its session awaits the answer."""
        if key["session"] is None:
            return bool(key["since_ms"] + constants.KEY_MS > self.now_ms)
        return any(each["session"] == key["session"] and each["awaited"] <= key["number"] for each in self.clients)

    def may_take_key_weight(self, weight: int, caller: str) -> bool:
        """Whether an idempotency key of size `weight` fits. A caller above its share cannot use the reserve."""
        most = min(max(self.bytes_max // 4, constants.KEYS_BYTES_MIN), constants.KEYS_BYTES_MAX)
        most = min(most, self.memory_bytes // constants.KEYS_MEMORY_SHARE) if self.memory_bytes else most
        most = most if self.rules >= V0_6 else constants.KEYS_WEIGHT_MAX
        taken = sum(known["weight"] for known in self.keys + self.clients)
        own = sum(known["weight"] for known in self.keys + self.clients if known["caller"] == caller)
        if caller and self.rules >= V0_4 and own + weight > most // constants.SHARE:
            most -= most // constants.RESERVE
        return bool(taken + weight <= most)

    def repeat(self, response: Record, operation: Operation) -> Record:
        """Rebuild the stored response for a retried operation, with the current state of its jobs or settings.

        Jobs are left out if they were deleted since, or moved to queues that the operation does not cover.
        """
        reach = operation.reach if isinstance(operation, Scoped) else None
        if isinstance(operation, Dequeue):
            reach = operation.queues
        if "jobs" in response:
            kept = [(job, now) for job in response["jobs"] if (now := self.find(job["id"]))]
            kept = [(job, now) for job, now in kept if is_within(now["queue"], reach)]
            shown = [(job, given_up.show(self, now)) for job, now in kept]
            return {"jobs": [{**job, **{name: now[name] for name in CHANGEABLE}} for job, now in shown]}
        if "other_types" in response:
            return {**response, "other_types": {}}
        if "name" in response or "limit" in response:
            return self.repeat_settings(response, operation)
        if response.get("job"):
            job = self.find(response["job"]["id"])
            return {**response, "job": show_now(self, job) if job and is_within(job["queue"], reach) else None}
        return response

    def repeat_settings(self, response: Record, operation: Operation) -> Record:
        """The current queue, schedule or limit for a retried operation. If that was deleted, what the operation set."""
        if "changed_index" in response:
            if isinstance(operation, ops.SetSchedule) and not timers.find_schedule(self, operation.name):
                return timers.new_schedule(self, operation)
            return show_schedule(self, response["name"])
        if "limit" not in response:
            return show_queue(self, response["name"])
        if rate_limits.find_limit(self, response["limit"]):
            return show_limit(self, response["limit"])
        settings = operation.settings if isinstance(operation, ops.SetLimit) else LimitSettings()
        return {"limit": response["limit"], **asdict(settings), "in_use": 0, "until_ms": 0, "is_set": False}


def is_remembered(response: Record, *, keeps_refusal: bool) -> bool:
    """Whether a repeated request gets this response again. A request that found no room or no job is done anew."""
    if any(each.get("code") in {"mailbox_full", "keys_full"} for each in (response, *response.get("results", ()))):
        return False
    if "code" in response:
        return keeps_refusal and response["code"] != "queue_full"
    return response != {"jobs": []}


def listed_bytes(response: Record) -> int:
    """The memory that an idempotency key needs to store the ids, outcomes and leases in a response."""
    if response.get("duplicates"):
        return receipts.ID_BYTES * sum(len(response[name]) for name in ("ids", "duplicates", "replaced"))
    outcomes = response.get("results", ())
    outcomes_bytes = sum(receipts.REFUSAL_BYTES if "code" in each else receipts.OUTCOME_BYTES for each in outcomes)
    outcomes_bytes += receipts.ID_BYTES * sum(
        len(each.get("enqueued", ()) + each.get("kept_answers", ())) for each in outcomes
    )
    return outcomes_bytes + receipts.LEASE_BYTES * len(response.get("jobs", ()))


def jobs_named(operation: Operation) -> int:
    """How many jobs an operation may affect, as far as the operation itself shows."""
    if isinstance(operation, Scoped):
        return jobs_named(operation.operation)
    if isinstance(operation, Dequeue):
        return operation.count
    if isinstance(operation, Enqueue):
        return len(operation.jobs)
    return len(items_of(operation)) if isinstance(operation, PerJob) else 0


def deliver(state: State, operation: Dequeue, reach: Reach | None = None) -> Record:
    """Dequeue jobs. With a dequeue key, first release the jobs of earlier answers that the client never received.

    The jobs that are handed out are recorded under the key's name until the client confirms the answer.
    """
    key = operation.key
    if key is None:
        return dequeue(state, operation, reach)
    recent = [each for each in state.deliveries if each["used_ms"] + constants.KEY_MS > state.now_ms]
    number, unseen = 0, []
    for each in recent:
        if each["name"] == key.name:
            number, unseen = each["number"], [answer for answer in each["answers"] if answer[0] > key.seen_index]
    if key.number < number:
        return {"code": "key_reused"}
    if key.number > number:
        for job in [job for _, jobs in unseen for job in jobs]:
            settle_one(state, Release([]), job.id, job, None)
        unseen = []
    response = dequeue(state, operation, reach)
    if response["jobs"]:
        unseen.append((state.index, [Held(job["id"], job["lease_token"], is_unbegun=True) for job in response["jobs"]]))
    delivered = {"name": key.name, "number": key.number, "used_ms": state.now_ms}
    kept = constants.UNSEEN_ANSWERS_MAX
    if state.rules < V0_5 and len(unseen) > kept // 2:
        kept -= len(unseen)
    delivered["answers"] = unseen[-kept:]
    state.deliveries = [*(each for each in recent if each["name"] != key.name), delivered]
    return response


OPERATIONS: Final[dict[type, Callable[[State, Any, Reach | None], Record]]] = {
    ops.Enqueue: enqueue,
    ops.Dequeue: deliver,
    **dict.fromkeys((*settle.OPERATIONS, ops.Spawn), settle.settle),
    SetQueue: queue_settings.set_queue,
    DropQueue: queue_settings.drop_queue,
    SetLimit: rate_limits.set_limit,
    DropLimit: rate_limits.drop_limit,
    ops.ResumeLimit: rate_limits.resume_limit,
    NotePush: queue_settings.note_push,
    SetBounds: queue_settings.set_bounds,
    ops.SetQuota: room.set_quota,
    ops.DropQuota: room.drop_quota,
    ops.Outage: lambda _state, _outage, _reach: {},
    ops.ResumeAll: timers.resume_all,
    ops.NoteArchiver: lambda _state, _operation, _reach: {},  # only the status shows the archiver
    ops.SetSchedule: timers.set_schedule,
    ops.ChangeSchedule: timers.change_schedule,
    ops.Plan: timers.plan,
    ops.Erase: erasure.erase,
}
"""The handler for each type of operation; it gets the caller's queue patterns, and returns the response."""


def perform(state: State, operation: Operation) -> Record:
    """Apply an operation without an idempotency key, and then notify the dependents of the jobs that it finished."""
    reach = None
    if isinstance(operation, Scoped):
        reach, operation = operation.reach, operation.operation
    response = OPERATIONS[type(operation)](state, operation, reach)
    follow_up(state)
    return response
