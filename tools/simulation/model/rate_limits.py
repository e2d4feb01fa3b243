"""The model's limits on handing out jobs: token buckets of queues and keys, and limits that queues share."""

from __future__ import annotations

from fractions import Fraction
from math import ceil

from msgspec.structs import asdict, replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_7, V0_8
from cqueue.server.core.types.operations import DropLimit, KeyChange, Reach, ResumeLimit, SetLimit
from cqueue.server.core.types.queries import GetLimit
from cqueue.server.core.types.settings import KEY_LIMITS, NO_OVERRIDE, KeyOverride, LimitSettings
from tools.simulation.model import costs
from tools.simulation.model.costs import Balance, Rate
from tools.simulation.model.jobs import Record, limit_key, shared_limit
from tools.simulation.model.state import State

Bucket = tuple[int, Fraction]
"""A token bucket: (time in ms, tokens at that time)."""


def size(rate_milli: int, burst: int) -> int:
    """The capacity of a token bucket: `burst`, or if that is 0 the tokens of one second, but at least 1."""
    return burst or max(1, rate_milli // 1_000)


def tokens(bucket: Bucket | None, rate_milli: int, burst: int, now_ms: int) -> Fraction:
    """The tokens in a bucket now; a missing bucket is full."""
    if bucket is None:
        return Fraction(size(rate_milli, burst))
    since_ms, left = bucket
    return min(Fraction(size(rate_milli, burst)), left + Fraction((now_ms - since_ms) * rate_milli, 1_000_000))


def filled_ms(bucket: Bucket, rate_milli: int, wanted: int) -> int:
    """When a bucket has `wanted` tokens."""
    since_ms, left = bucket
    return since_ms + ceil((wanted - left) * 1_000_000 / rate_milli)


def queue_tokens(queue: Record, now_ms: int) -> Fraction:
    """How many jobs the queue's own rate limit allows."""
    return tokens(queue["bucket"], queue["rate_milli"], queue["rate_burst"], now_ms)


def has_queue_token(queue: Record, now_ms: int) -> bool:
    """Whether the queue's own rate limit allows a job now."""
    return not queue["rate_milli"] or queue_tokens(queue, now_ms) >= 1


def set_queue_tokens(queue: Record, now_ms: int, left: Fraction) -> None:
    """Set the queue's bucket to `left` tokens; below one token, also record when the next token is due."""
    queue["bucket"] = queue["refill_ms"] = None
    if queue["rate_milli"]:
        queue["bucket"] = now_ms, left
        queue["refill_ms"] = filled_ms((now_ms, left), queue["rate_milli"], 1) if left < 1 else None


def rate_of(settings: Record, prefix: str = "") -> Rate:
    """The limit on cost in the settings of a queue or a shared limit; with the prefix `key_`, that of each key."""
    return Rate(settings[f"{prefix}cost_milli"], settings[f"{prefix}cost_burst"])


def queue_opens_ms(queue: Record) -> int:
    """When the queue's bucket and balance have to be updated, because they allow a job again; 0: never."""
    return max(queue["refill_ms"] or 0, costs.opens_ms(queue["balance"], rate_of(queue)))


def queue_reasons(state: State, queue: Record) -> list[tuple[str, int]]:
    """The reasons why the limits of a queue hold back its jobs, each with its end time, or 0 if that is unknown."""
    found = [("in_progress_limit", 0)] * state.is_full(queue)
    found += [] if has_queue_token(queue, state.now_ms) else [("rate_limit", queue["refill_ms"])]
    return found + costs.reasons(queue["balance"], rate_of(queue), "", state.now_ms)


# -- limit keys ------------------------------------------------------------------------------------


def leased_with(state: State, queue: Record, key: str) -> int:
    """How many leased jobs of a queue have this limit key."""
    return len([job for job in state.jobs_of(queue["name"], "IN_PROGRESS") if limit_key(job) == key])


def busy_keys(state: State, queue: Record) -> list[str]:
    """The limit keys with leased jobs, a pause, or a bucket or balance that is not full."""
    leased = {limit_key(job) for job in state.jobs_of(queue["name"], "IN_PROGRESS")}
    return sorted({*queue["buckets"], *queue["balances"], *leased} - {""})


def limits_of_key(state: State, queue: Record, key: str) -> Record:
    """The limits of a key. They are old ones as long as the key is busy, and a change has not reached it."""
    if key in queue["old_limits"] and key not in busy_keys(state, queue):
        queue["old_limits"] = without(queue["old_limits"], key)
    own: Record = queue["old_limits"].get(key) or newest_limits(queue, key)
    return own


def newest_limits(queue: Record, key: str) -> Record:
    """The queue's limits for each key, with the changes that an operator has made for this key."""
    limits, own = {name: queue[name] for name in KEY_LIMITS}, override_of(queue, key).limits
    if own.max_in_progress is not None:
        limits.update(key_max_in_progress=own.max_in_progress)
    if own.rate_milli is not None:
        limits.update(key_rate_milli=own.rate_milli, key_rate_burst=0)
    return limits


def override_of(queue: Record, key: str) -> KeyOverride:
    """What an operator has set for a key."""
    override: KeyOverride = queue["key_overrides"].get(key, NO_OVERRIDE)
    return override


def has_paused_key(state: State, job: Record) -> bool:
    """Whether an operator has paused the job's limit key."""
    return override_of(state.settings(job["queue"]), limit_key(job)).paused


def overrides_after(queue: Record, change: KeyChange | None) -> dict[str, KeyOverride]:
    """The overrides that a queue has after a change of one key."""
    overrides = dict(queue["key_overrides"])
    if change is not None:
        given = {name: value for name in ("paused", "limits") if (value := getattr(change, name)) is not None}
        overrides[change.limit_key] = replace(override_of(queue, change.limit_key), **given)
    return {key: override for key, override in overrides.items() if override != NO_OVERRIDE}


def change_key(state: State, queue: Record, change: KeyChange) -> None:
    """Refill a key at its old rates, and then pause, resume or limit it."""
    key = change.limit_key
    pay_for_key(state, queue, key)
    queue.update(key_overrides=overrides_after(queue, change), old_limits=without(queue["old_limits"], key))
    if change.paused is False:
        if key in queue["balances"]:
            queue["balances"] = {**queue["balances"], key: queue["balances"][key]._replace(paused_ms=0)}
        wake_throttled(state, [job for job in state.jobs_of(queue["name"], "SCHEDULED") if limit_key(job) == key])
    pay_for_key(state, queue, key)


def without[T](by_key: dict[str, T], key: str) -> dict[str, T]:
    """A copy without one key."""
    return {other: value for other, value in by_key.items() if other != key}


def pay_for_key(
    state: State, queue: Record, key: str, jobs: int = 0, *, cost: int = 0, paid: int = 0, pause_ms: int = 0
) -> None:
    """Bring the bucket and the balance of a key up to now, and charge them. They are not stored if they are full."""
    own, now_ms = limits_of_key(state, queue, key), state.now_ms
    rate_milli, burst = own["key_rate_milli"], own["key_rate_burst"]
    left = tokens(queue["buckets"].get(key), rate_milli, burst, now_ms) - jobs
    balance, is_whole = queue["balances"].get(key, Balance()), state.rules >= V0_8 and not jobs
    balance = costs.pay(balance, rate_of(own, "key_"), now_ms, cost, paid, is_whole=is_whole)
    balance = costs.pause(balance, pause_ms) if pause_ms else balance
    queue["buckets"], queue["balances"] = without(queue["buckets"], key), without(queue["balances"], key)
    if rate_milli and left < size(rate_milli, burst):
        queue["buckets"][key] = now_ms, left
    if balance.spent or balance.paused_ms:
        queue["balances"][key] = balance


def refresh_key(state: State, queue: Record, key: str) -> None:
    """Refill a key at its old rates, and then give it the queue's current limits."""
    pay_for_key(state, queue, key)
    queue["old_limits"] = without(queue["old_limits"], key)
    pay_for_key(state, queue, key)


def reach_keys(state: State, queue: Record) -> None:
    """Apply a change of the queue's limits to the next keys."""
    count = state.rollout_max if state.rules >= V0_7 else len(queue["unreached_keys"])
    for key in queue["unreached_keys"][:count]:
        refresh_key(state, queue, key)
    queue["unreached_keys"] = queue["unreached_keys"][count:]


def key_reasons(state: State, queue: Record, key: str) -> list[tuple[str, int]]:
    """The reasons why the limits of a key hold back its jobs, as of the key's last update, each with its end time."""
    own, bucket = limits_of_key(state, queue, key), queue["buckets"].get(key)
    found = [("key_paused", 0)] * override_of(queue, key).paused
    found += [("key_in_progress_limit", 0)] * (0 < own["key_max_in_progress"] <= leased_with(state, queue, key))
    found += [("key_rate_limit", filled_ms(bucket, own["key_rate_milli"], 1))] if bucket and bucket[1] < 1 else []
    return found + costs.reasons(queue["balances"].get(key, Balance()), rate_of(own, "key_"), "key_", 0)


def key_refill_ms(state: State, queue: Record, key: str) -> int:
    """When a key allows a job again or, if it does so now, when its bucket and balance are full."""
    own, bucket = limits_of_key(state, queue, key), queue["buckets"].get(key)
    full_ms = (
        filled_ms(bucket, own["key_rate_milli"], size(own["key_rate_milli"], own["key_rate_burst"])) if bucket else 0
    )
    balance = queue["balances"].get(key, Balance())
    full_ms = max(full_ms, costs.down_to_ms(balance._replace(spent=abs(balance.spent)), rate_of(own, "key_"), 0))
    return max([0, *(end_ms for _, end_ms in key_reasons(state, queue, key))]) or full_ms


# -- limits that jobs of several queues share ------------------------------------------------------


def find_limit(state: State, name: str) -> Record | None:
    """The limit, if it is defined."""
    return next((limit for limit in state.shared_limits if limit["limit"] == name), None)


def units_in_use(state: State, name: str) -> int:
    """The units of all leased jobs with this limit."""
    return sum(job["group_keys"].weight for job in state.jobs_of(None, "IN_PROGRESS") if shared_limit(job) == name)


def shared_tokens(limit: Record, now_ms: int) -> Fraction:
    """The tokens that a shared limit's bucket has now; negative after a job that was heavier than the burst."""
    return tokens(limit["bucket"], limit["rate_milli"], limit["rate_burst"], now_ms)


def shared_refill_ms(limit: Record, weight: int, now_ms: int) -> int:
    """When a shared limit has `weight` tokens, or a full bucket if that is less. Returns 0 if it has them now."""
    wanted = min(weight, size(limit["rate_milli"], limit["rate_burst"]))
    if not limit["rate_milli"] or shared_tokens(limit, now_ms) >= wanted:
        return 0
    return filled_ms(limit["bucket"], limit["rate_milli"], wanted)


def shared_reasons(state: State, job: Record, weight_min: int = 1) -> list[tuple[str, int]]:
    """The reasons why the job's shared limit holds it back, each with its end time, or 0 if that is unknown."""
    name = shared_limit(job)
    limit = find_limit(state, name)
    if limit is None:
        return []
    found, weight, used = [], max(job["group_keys"].weight, weight_min), units_in_use(state, name)
    if limit["max_in_progress"] and used and used + weight > limit["max_in_progress"]:
        found.append(("shared_in_progress_limit", 0))
    until_ms = shared_refill_ms(limit, weight, state.now_ms)
    found += [("shared_rate_limit", until_ms)] if until_ms else []
    return found + costs.reasons(limit["balance"], rate_of(limit), "shared_", state.now_ms)


def reasons(state: State, job: Record) -> list[tuple[str, int]]:
    """The reasons why any limits hold back a ready job, each with its end time."""
    queue = state.queue(job["queue"])
    of_key = key_reasons(state, queue, limit_key(job)) if limit_key(job) else []
    line = [one["weight"] for one in state.waiters if one["limit"] == ("", shared_limit(job)) and not one["ends_ms"]]
    return queue_reasons(state, queue) + of_key + shared_reasons(state, job, *line[:1])


def pay(state: State, job: Record, jobs: int, cost: int, paid: int = 0) -> None:
    """Charge a leased job to all its limits: take tokens, or return them, and replace a cost of `paid` by `cost`.

    jobs: 1 for a hand-out, -1 to undo that, and 0 for a consumer's correction of the cost.
    """
    queue, now_ms, limit = state.queue(job["queue"]), state.now_ms, find_limit(state, shared_limit(job))
    is_whole = state.rules >= V0_8 and not jobs
    if limit_key(job):
        pay_for_key(state, queue, limit_key(job), jobs, cost=cost, paid=paid)
    if limit is not None and limit["rate_milli"]:
        left = shared_tokens(limit, now_ms) - jobs * job["group_keys"].weight
        limit["bucket"] = now_ms, tokens((now_ms, left), limit["rate_milli"], limit["rate_burst"], now_ms)
    if limit is not None and (jobs or limit["consumers_adjust"]):
        limit["balance"] = costs.pay(limit["balance"], rate_of(limit), now_ms, cost, paid, is_whole=is_whole)
    left = queue_tokens(queue, now_ms) - jobs
    set_queue_tokens(queue, now_ms, tokens((now_ms, left), queue["rate_milli"], queue["rate_burst"], now_ms))
    queue["balance"] = costs.pay(queue["balance"], rate_of(queue), now_ms, cost, paid, is_whole=is_whole)
    queue["costs"] = [*queue["costs"], (now_ms, cost - paid)]


def pause(state: State, job: Record, pause_ms: int, *, pauses_queue: bool) -> None:
    """Pause the key of a throttled job, or its shared limit if that allows it, or else its queue."""
    queue, limit = state.queue(job["queue"]), find_limit(state, shared_limit(job))
    if limit_key(job) and not pauses_queue:
        pay_for_key(state, queue, limit_key(job), pause_ms=pause_ms)
    else:
        owner = limit if limit and limit["consumers_adjust"] and not pauses_queue else queue
        owner["balance"] = costs.pause(costs.pay(owner["balance"], rate_of(owner), state.now_ms), pause_ms)


def resume(state: State, owner: Record, scheduled: list[Record]) -> None:
    """End the pause of a queue and its keys, or of a shared limit, and wake its repeatedly throttled jobs."""
    owner["balance"] = owner["balance"]._replace(paused_ms=0)
    for key, balance in owner.get("balances", {}).items():
        if balance.paused_ms:
            owner["balances"] = {**owner["balances"], key: balance._replace(paused_ms=0)}
            pay_for_key(state, owner, key)
    wake_throttled(state, scheduled)


def wake_throttled(state: State, scheduled: list[Record]) -> None:
    """End the backoff of those jobs that were throttled repeatedly."""
    for job in [job for job in scheduled if job["throttles"] > 1][: constants.SWEEP_JOBS_MAX]:
        job["due_ms"] = 0
        state.change_status(job, "become_due", "QUEUED")


def resume_limit(state: State, operation: ResumeLimit, _reach: Reach | None) -> Record:
    """End the pause of a shared limit."""
    if limit := find_limit(state, operation.limit):
        resume(state, limit, [job for job in state.jobs_of(None, "SCHEDULED") if shared_limit(job) == operation.limit])
    return show_limit(state, operation.limit)


def shared_refills(state: State) -> list[int]:
    """For each shared limit that holds a ready or leased job back for a time, the earliest end of such a time."""
    ends: dict[str, list[int]] = {}
    for job in state.jobs_of(None, "QUEUED", "IN_PROGRESS"):
        if end_ms := max([0, *(end_ms for _, end_ms in shared_reasons(state, job))]):
            ends.setdefault(shared_limit(job), []).append(end_ms)
    return [min(each) for each in ends.values()]


def set_limit(state: State, operation: SetLimit, _reach: Reach | None) -> Record:
    """Define a limit, or replace its settings."""
    limit = find_limit(state, operation.limit)
    if limit is None:
        if len(state.shared_limits) >= constants.SHARED_LIMITS_MAX:
            return {"code": "too_many_limits"}
        limit = {"limit": operation.limit, "bucket": None, "balance": Balance(), **asdict(LimitSettings())}
        state.shared_limits.append(limit)
    if limit["rate_milli"]:
        limit["bucket"] = state.now_ms, shared_tokens(limit, state.now_ms)
    for changes in ({}, asdict(operation.settings)):  # the balance grows at the old rate, and then gets the new bounds
        limit.update(changes)
        limit["balance"] = costs.pay(limit["balance"], rate_of(limit), state.now_ms)
    if not limit["rate_milli"]:
        limit["bucket"] = None
    elif limit["bucket"]:
        limit["bucket"] = state.now_ms, shared_tokens(limit, state.now_ms)
    return show_limit(state, operation.limit)


def drop_limit(state: State, operation: DropLimit, _reach: Reach | None) -> Record:
    """Delete a limit; its jobs stay."""
    limit = find_limit(state, operation.limit)
    if limit is None:
        return {"code": "limit_not_found"}
    state.shared_limits.remove(limit)
    return {}


def show_limit(state: State, name: str) -> Record:
    """The limit in a response."""
    limit = find_limit(state, name)
    if limit is None:
        return {"code": "limit_not_found"}
    shown = {field: value for field, value in limit.items() if field not in {"bucket", "balance"}}
    ends = [end_ms for _, end_ms in costs.reasons(limit["balance"], rate_of(limit), "", state.now_ms)]
    return {
        **shown,
        "in_use": units_in_use(state, name),
        "until_ms": max([shared_refill_ms(limit, 1, state.now_ms), *ends]),
        "is_set": True,
    }


def list_limit(state: State, name: str) -> Record:
    """A shared limit as a list shows it. A limit that jobs name but that is not defined has default settings."""
    if find_limit(state, name) is not None:
        return show_limit(state, name)
    return {
        "limit": name,
        **asdict(LimitSettings()),
        "in_use": units_in_use(state, name),
        "until_ms": 0,
        "is_set": False,
    }


def unset_limits(state: State, jobs: list[Record]) -> set[str]:
    """The limits that these jobs name, but that are not defined."""
    return {name for job in jobs if (name := shared_limit(job)) and find_limit(state, name) is None}


def get_limit(state: State, query: GetLimit, _reach: Reach | None) -> Record:
    """Answer the query for one shared limit."""
    return show_limit(state, query.limit)
