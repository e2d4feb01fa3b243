"""What a retry, redrive, move or other change does to each property of a job: keep it, restart it or replace it.

`RULES` is the table. The functions below apply it, and docs/tasks/retries.md and the tests of every pair of
property and change are made from it. `jobs.TRANSITIONS` is the corresponding table for the status.

`receive_count`, which SQS calls `ApproximateReceiveCount`, counts the deliveries in all queues, except those that were
released. It is never reset.
"""

from typing import Any, Final, Literal, NamedTuple, get_args

from msgspec.structs import replace

from cqueue.server.core.lifecycle import expiry, turns
from cqueue.server.core.lifecycle.expiry import expire_in, set_deadline
from cqueue.server.core.lifecycle.finished_lists import load_finished, rank_again, rebuild_if_damaged
from cqueue.server.core.state.failing import recovered
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.timers import TimeCounts
from cqueue.server.core.types.jobs import CONCLUDED, IN_PROGRESS, NEVER, QUEUED, WAITING, Details, Job, Own, Tries
from cqueue.server.core.types.rules import Rules, rules_after
from cqueue.server.core.types.settings import QueueSettings

Property = Literal[
    "type",
    "payload",
    "priority",
    "tags",
    "attributes",
    "fairness_key",
    "limit_key",
    "shared_limit",
    "order_key",
    "backoff",
    "lease_seconds",
    "max_attempts",
    "expires_in_seconds",
    "delay_seconds",
    "attempt",
    "receive_count",
    "unique_key",
    "unique_seconds",
    "depends_on",
    "on_failure",
    "cost",
    "progress",
    "log",
    "errors",
    "steps",
]
"""A property of a job, named as in the HTTP API. `receive_count` is how often it was handed out, in all queues."""
PROPERTIES: Final[tuple[Property, ...]] = get_args(Property)

JobChange = Literal[
    "retry",
    "release",
    "lost lease",
    "redrive",
    "dead letter",
    "move",
    "move back",
    "update",
    "debounce",
    "parent failed",
    "parent returned",
]
"""A kind of change of a job.

move back: the job moves from a dead-letter queue to any other queue.
parent failed: the job is cancelled because its parent failed.
parent returned: that cancellation is undone.
"""


class Rule(NamedTuple):
    """The properties of a job that one kind of change, such as a retry or a move, does not keep.

    restarts: these start as for a new job, with no attempt used and the full time until expiry.
    stops: these are suspended until a later change restarts them.
    of_request: these get the request's values; an update sets only the properties that it names.
    of_queue, own_or_of_queue: these come from the queue's settings, up to feature level 4; see the end of this file.
    """

    restarts: tuple[Property, ...] = ()
    stops: tuple[Property, ...] = ()
    of_request: tuple[Property, ...] = ()
    of_queue: tuple[Property, ...] = ()
    own_or_of_queue: tuple[Property, ...] = ()


_UPDATE: Final[tuple[Property, ...]] = (
    "payload",
    "priority",
    "tags",
    "backoff",
    "max_attempts",
    "expires_in_seconds",
    "delay_seconds",
    "lease_seconds",
)
_DEBOUNCE: Final = ("type", "attributes", "fairness_key", "limit_key", "shared_limit", "on_failure", "cost")
_REDRIVE: Final = Rule(restarts=("attempt", "expires_in_seconds", "unique_seconds"))

RULES: Final[dict[JobChange, Rule]] = {
    "retry": Rule(of_request=("delay_seconds",)),
    "release": Rule(of_request=("delay_seconds",)),
    "lost lease": Rule(),
    "redrive": _REDRIVE,
    "dead letter": Rule(restarts=("attempt",), stops=("expires_in_seconds",)),
    "move": Rule(restarts=("attempt",)),
    "move back": Rule(restarts=("attempt", "expires_in_seconds")),
    "update": Rule(of_request=_UPDATE),
    "debounce": Rule(restarts=("attempt",), of_request=(*_UPDATE, *_DEBOUNCE)),
    "parent failed": Rule(),
    "parent returned": _REDRIVE,
}

_COPIED: Final[tuple[Property, ...]] = ("lease_seconds", "max_attempts", "expires_in_seconds")
_MOVES_WITH_COPIES: Final[dict[JobChange, Rule]] = {
    "dead letter": Rule(restarts=("attempt",), of_queue=_COPIED),
    "move": Rule(restarts=("attempt",), own_or_of_queue=_COPIED),
    "move back": Rule(restarts=("attempt", "expires_in_seconds"), own_or_of_queue=_COPIED),
}
_FIELDS: Final[dict[Property, str]] = {
    "lease_seconds": "lease_ms",
    "on_failure": "cleanup",
    "fairness_key": "group_keys",
    "limit_key": "group_keys",
    "shared_limit": "group_keys",
}
"""The field of a job that stores each property, where the two names differ."""


def effect_of(change: JobChange, rules: Rules) -> Rule:
    """The row of `RULES` for a change, or the row that held instead under older rules."""
    if change == "redrive" and not rules.redrive_restarts_times:
        return Rule(restarts=("attempt",))
    if change == "debounce" and not rules.debounce_replaces_options:
        return Rule(of_request=("payload", "delay_seconds"))
    if change not in _MOVES_WITH_COPIES or rules.jobs_follow_queue_settings:
        return RULES[change]
    if rules.moves_keep_own_values:
        return _MOVES_WITH_COPIES[change]
    return Rule(restarts=("attempt", "unique_seconds"), of_queue=_COPIED if change == "dead letter" else _COPIED[:2])


def renew(state: State, job: Job, change: JobChange) -> None:
    """Reset a job's attempts, expiry and unique key as `change` requires. It must be unleased, and in its new queue."""
    rule, details = effect_of(change, state.rules), job.with_details()
    if "attempt" in rule.restarts:
        if state.rules.receives_add_up:
            details.receives_before += job.attempt
        job.attempt = details.uncounted_attempts = 0
        details.is_taken = False
        details.tries = details.tries and _tries_after(change, details.tries)
    if not state.rules.jobs_follow_queue_settings:
        _renew_by_old_rules(state, job, rule)
    elif "expires_in_seconds" in rule.restarts:
        expire_in(state, job, details.expires_in_ms)
    elif "expires_in_seconds" in rule.stops:
        set_deadline(state, job, details.expires_in_ms, 0)
    is_free = "unique_seconds" in rule.restarts and state.uniques.other_holder(job, state.now_ms) is None
    if is_free and details.unique is not None:
        state.uniques.take_for(job, details.unique, state.now_ms)


def _tries_after(change: JobChange, tries: Tries) -> Tries:
    """The record of a job whose attempts start again. A dead letter keeps the failures of which it has died."""
    if change == "dead letter":
        return tries
    return replace(tries, failures=0) if change in {"move", "debounce"} else recovered(tries)


def options_of(job: Job, names: tuple[Property, ...]) -> dict[str, Any]:
    """The values of the named properties of a job, by field name. Properties without a field are left out."""
    fields = {_FIELDS.get(name, name) for name in names}
    of_job = {name: getattr(job, name) for name in Job.__struct_fields__ if name in fields}
    return of_job | {name: getattr(job.with_details(), name) for name in Details.__struct_fields__ if name in fields}


# -- up to feature level 4: values that jobs copied from the settings of their queue ---------------

# Since then, a job stores only what its request said. Entries of older levels still have to be applied by these rules.

_NOTHING_OWN: Final = Own()


def _renew_by_old_rules(state: State, job: Job, rule: Rule) -> None:
    """Reset a job's lease time, attempt limit and expiry as feature levels up to 4 did. It must be in its new queue."""
    settings = state.queues[job.queue].settings
    own = (rule.own_or_of_queue and job.with_details().own) or _NOTHING_OWN
    of_queue = rule.of_queue or rule.own_or_of_queue
    wait_ms = wait_max_ms(job)
    if "lease_seconds" in of_queue:
        job.lease_ms = own.lease_ms or settings.lease_ms
    if "max_attempts" in of_queue:
        job.max_attempts = own.max_attempts or settings.max_attempts
    if "expires_in_seconds" in of_queue:
        wait_ms = settings.expires_in_ms if own.expires_in_ms is None else own.expires_in_ms
    if "expires_in_seconds" in rule.restarts or ("expires_in_seconds" in of_queue and own.expires_in_ms is None):
        expire_by_old_rules(state, job, wait_ms)


def wait_max_ms(job: Job) -> int:
    """How long a job may wait before it expires; 0: it never expires."""
    details = job.details
    if details is None or not details.expires_ms:
        return 0
    # Versions before 0.4 stored this only for redriven and updated jobs.
    return details.expires_in_ms or details.expires_ms - job.created_ms


def expire_by_old_rules(state: State, job: Job, wait_ms: int, run_at_ms: int | None = None) -> None:
    """Up to feature level 4: let a job expire `wait_ms` from now, or from its due time if the queue sets the expiry.

    wait_ms: with 0, the job never expires.
    run_at_ms: the job's new due time, if that is about to change.
    """
    if run_at_ms is None:
        run_at_ms = max(job.due_ms, job.with_details().run_at_ms)
    set_deadline(state, job, wait_ms, expiry_of(state, job.queue, wait_ms, run_at_ms))


def expire_when_due(state: State, job: Job, run_at_ms: int) -> None:
    """At feature level 4, restart an expiry that a job has from its queue at the new due time `run_at_ms`, unless 0."""
    wait_ms = state.queues[job.queue].settings.expires_in_ms
    is_from_queue = wait_ms and wait_ms == wait_max_ms(job)
    if run_at_ms and is_from_queue and _expiry_starts_when_due(state.rules):
        expire_by_old_rules(state, job, wait_ms, run_at_ms)


def expiry_of(state: State, queue: str, wait_ms: int, run_at_ms: int) -> int:
    """The deadline of a job that may wait `wait_ms`, or 0 if `wait_ms` is 0.

    The wait counts from now. At feature level 4, the queue's own expiry counts from `run_at_ms` if that is later.
    """
    if not wait_ms:
        return 0
    is_of_queue = _expiry_starts_when_due(state.rules) and wait_ms == state.queues[queue].settings.expires_in_ms
    return (max(run_at_ms, state.now_ms) if is_of_queue else state.now_ms) + wait_ms


def _expiry_starts_when_due(rules: Rules) -> bool:
    return rules.copied_expiry_starts_when_due and not rules.jobs_follow_queue_settings


def own_of(job: Job, settings: QueueSettings) -> Own:
    """The values of a job that differ from the settings of its queue."""
    lease_ms = 0 if job.lease_ms == settings.lease_ms else job.lease_ms
    max_attempts = 0 if job.max_attempts == settings.max_attempts else job.max_attempts
    expires_in_ms = None if wait_max_ms(job) == settings.expires_in_ms else wait_max_ms(job)
    return Own(lease_ms, max_attempts, expires_in_ms)


def change_rules(state: State, level: int) -> None:
    """Take on the rules for an entry of another feature level, and convert the state if these rules need that."""
    before, state.rules = state.rules, rules_after(state.rules, level)
    if before.jobs_follow_queue_settings and state.rules is not before:
        for queue in state.queues.values():
            if state.rules.retention_follows_operations:
                rebuild_if_damaged(state, queue)
            rank_again(state, queue)
    elif state.rules.jobs_follow_queue_settings and not before.jobs_follow_queue_settings:
        _convert_all(state)
    if state.rules.jobs_take_defaults and not before.jobs_take_defaults:
        state.defaults_index = state.index + 1
    may_be_blocked = state.rules.erasure_spares_shared_limits and not before.erasure_spares_shared_limits
    if may_be_blocked or (state.rules.limits_give_permits and not before.limits_give_permits):
        for limit in state.shared_limits:
            for weight, name, _ in limit.places:
                turns.show_or_hide(state, state.queues[name], limit.name, weight)
    if state.rules.late_turns_join_the_end and not before.late_turns_join_the_end:
        _sort_keys_again(state)


def _sort_keys_again(state: State) -> None:
    for queue in state.queues.values():
        if isinstance(queue.ready, FairQueue):
            queue.ready.sort_again()


def _convert_all(state: State) -> None:
    """Convert the state to feature level 5, where a job stores only options that differ from its queue's settings."""
    for queue in state.queues.values():
        queue.ready_times = TimeCounts()
    for job in state.jobs:
        if job.status != CONCLUDED:
            _convert(state, job, state.queues[job.queue])
    for queue in state.queues.values():
        queue.account.grow_finished(0, -queue.account.finished_bytes[0])
        load_finished(state, queue.finished[0].take(len(queue.finished[0])))
    for taken in state.uniques.entries():
        holder = state.jobs.get(taken.job_id)
        if holder is None or holder.queue != taken.queue:
            state.uniques.leave(taken.queue, taken.key, taken.job_id)
    for queue in state.queues.values():
        state.settings_changed(queue)
        expiry.follow_pauses(state, queue)
        expiry.build(state, queue)
        expiry.plan(state, queue)


def _convert(state: State, job: Job, queue: Queue) -> None:
    if job.status == IN_PROGRESS and state.rules.unbegun_jobs_use_nothing:
        job.with_details()  # to record that a consumer has had it, even if that gives it back as not begun
    settings, details = queue.settings, job.details
    own = (details and details.own) or own_of(job, settings)
    job.attempts_allowed = job.max_attempts
    # As a dead letter it may have had more attempts than it asked for.
    used = job.attempt + (job.status in WAITING)
    job.lease_ms, job.max_attempts = own.lease_ms, own.max_attempts and max(own.max_attempts, used)
    if own.expires_in_ms is not None:
        is_over = not own.expires_in_ms or job.is_dead_letter
        set_deadline(state, job, own.expires_in_ms or NEVER, 0 if is_over else job.with_details().expires_ms)
    elif details is not None and details.expires_ms:
        set_deadline(state, job, 0, 0)
    if details is not None:
        changes = [change.at_ms for change in details.changes if change.event != "update"]
        details.ready_ms = changes[-1] if changes and job.status == QUEUED else 0
        details.is_taken = job.attempt > 0 or (job.lease_token > 0 and not details.receives_before)
    if job.status == QUEUED:
        queue.ready_times.add(job.ready_ms, 1)
