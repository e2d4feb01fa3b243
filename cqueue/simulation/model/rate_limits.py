"""The model's limits on handing out jobs: token buckets of queues and keys, and limits that queues share."""

from __future__ import annotations

from fractions import Fraction
from math import ceil

from msgspec.structs import asdict

from cqueue.core import limits
from cqueue.core.operations import DropLimit, Reach, SetLimit
from cqueue.core.queries import GetLimit
from cqueue.core.settings import LimitSettings
from cqueue.simulation.model.jobs import Record, limit_key, shared_limit
from cqueue.simulation.model.state import State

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


def take_key_tokens(queue: Record, key: str, now_ms: int, count: int) -> None:
    """Refill the bucket of a limit key up to now, and take `count` tokens. Full buckets are not stored."""
    rate_milli, burst = queue["key_rate_milli"], queue["key_rate_burst"]
    left = tokens(queue["buckets"].get(key), rate_milli, burst, now_ms) - count
    queue["buckets"] = {other: bucket for other, bucket in queue["buckets"].items() if other != key}
    if rate_milli and left < size(rate_milli, burst):
        queue["buckets"][key] = now_ms, left


def has_key_token(queue: Record, key: str) -> bool:
    """Whether the rate limit of the key allows a job, as of the last refill."""
    return key not in queue["buckets"] or queue["buckets"][key][1] >= 1


def key_refill_ms(queue: Record, key: str) -> int:
    """When a stored bucket gets its next whole token, or, if it has one, when it is full."""
    bucket, rate_milli = queue["buckets"][key], queue["key_rate_milli"]
    return filled_ms(bucket, rate_milli, 1 if bucket[1] < 1 else size(rate_milli, queue["key_rate_burst"]))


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


def shared_reasons(state: State, job: Record) -> list[tuple[str, int]]:
    """The reasons why the job's shared limit holds it back, each with its end time, or 0 if that is unknown."""
    name = shared_limit(job)
    limit = find_limit(state, name)
    if limit is None:
        return []
    found, weight, used = [], job["group_keys"].weight, units_in_use(state, name)
    if limit["max_in_progress"] and used and used + weight > limit["max_in_progress"]:
        found.append(("shared_in_progress_limit", 0))
    until_ms = shared_refill_ms(limit, weight, state.now_ms)
    return [*found, ("shared_rate_limit", until_ms)] if until_ms else found


def pay(state: State, job: Record, sign: int) -> None:
    """Take a leased job's tokens from all its rate limits (`sign` 1), or refund them up to the burst (`sign` -1)."""
    queue, now_ms, limit = state.queue(job["queue"]), state.now_ms, find_limit(state, shared_limit(job))
    if limit_key(job):
        take_key_tokens(queue, limit_key(job), now_ms, sign)
    if limit is not None and limit["rate_milli"]:
        left = shared_tokens(limit, now_ms) - sign * job["group_keys"].weight
        limit["bucket"] = now_ms, tokens((now_ms, left), limit["rate_milli"], limit["rate_burst"], now_ms)
    left = queue_tokens(queue, now_ms) - sign
    set_queue_tokens(queue, now_ms, tokens((now_ms, left), queue["rate_milli"], queue["rate_burst"], now_ms))


def shared_refills(state: State) -> list[int]:
    """For each shared limit that lacks tokens for a ready or leased job, the earliest time at which such a job fits."""
    jobs = state.jobs_of(None, "QUEUED", "IN_PROGRESS")
    times = [
        [
            shared_refill_ms(limit, job["group_keys"].weight, state.now_ms)
            for job in jobs
            if shared_limit(job) == limit["limit"]
        ]
        for limit in state.shared_limits
    ]
    return [min(filter(None, each)) for each in times if any(each)]


def set_limit(state: State, operation: SetLimit, _reach: Reach | None) -> Record:
    """Define a limit, or replace its settings."""
    limit = find_limit(state, operation.limit)
    if limit is None:
        if len(state.shared_limits) >= limits.SHARED_LIMITS_MAX:
            return {"code": "too_many_limits"}
        limit = {"limit": operation.limit, "bucket": None, "rate_milli": 0}
        state.shared_limits.append(limit)
    if limit["rate_milli"]:
        limit["bucket"] = state.now_ms, shared_tokens(limit, state.now_ms)
    limit.update(asdict(operation.settings))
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
    shown = {field: value for field, value in limit.items() if field != "bucket"}
    return {
        **shown,
        "in_use": units_in_use(state, name),
        "until_ms": shared_refill_ms(limit, 1, state.now_ms),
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
