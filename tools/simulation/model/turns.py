"""The model's turns at limits. All waiters are in one list, and every line is advanced whenever any could be."""

from __future__ import annotations

from math import inf

from cqueue.server.core.structures.waiting_lines import LimitId, Selector
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V1_4
from tools.simulation.model import costs, rate_limits
from tools.simulation.model.jobs import Record, limit_key, shared_limit
from tools.simulation.model.state import State


def limits_of(job: Record) -> list[tuple[LimitId, int]]:
    """The limit of a job's queue, and then its shared limit or limit key, each with the job's weight there."""
    own = [((job["queue"], limit_key(job)), 1)] if limit_key(job) else []
    shared = [(("", shared_limit(job)), job["group_keys"].weight)] if shared_limit(job) else []
    return [((job["queue"], ""), 1), *(shared or own)]


def settings_of(state: State, limit: LimitId) -> Record | None:
    """The settings, bucket and balance of a limit, if it exists."""
    name, key = limit
    if not state.has_queue(name):
        return None if name else rate_limits.find_limit(state, key)
    queue = state.queue(name)
    if not key:
        return queue
    own = {name.removeprefix("key_"): value for name, value in rate_limits.limits_of_key(state, queue, key).items()}
    return own | {"bucket": queue["buckets"].get(key), "balance": queue["balances"].get(key, costs.Balance())}


def running(state: State, limit: LimitId) -> list[int]:
    """The weights of the leased jobs of a limit."""
    return [weight for job in state.jobs_of(None, "IN_PROGRESS") for each, weight in limits_of(job) if each == limit]


def fits_ms(state: State, limit: LimitId, weight: int, others: list[Record], *, had_turn: bool = False) -> float:
    """When a limit has room for a job and for the `others` in line."""
    own, reserved = settings_of(state, limit), sum(each["weight"] for each in others)
    if own is None:
        return 0
    taken = sum(running(state, limit)) + reserved
    is_full = taken and 0 < own["max_in_progress"] < taken + weight
    is_too_much = own["rate_milli"] and reserved + weight > rate_limits.size(own["rate_milli"], own["rate_burst"])
    if is_full or (others and (is_too_much or (own["cost_milli"] and not had_turn))):
        return inf
    refill_ms = rate_limits.shared_refill_ms(own, reserved + weight, state.now_ms)
    return max(refill_ms, costs.opens_ms(own["balance"], rate_limits.rate_of(own)))


def line_of(state: State, limit: LimitId) -> list[Record]:
    """The waiters at a limit. Those whose turn it is have an `ends_ms`."""
    return [each for each in state.waiters if each["limit"] == limit]


def find(state: State, selector: Selector, limit: LimitId, weight: int) -> Record | None:
    """The waiter, if it is in line."""
    return next((each for each in line_of(state, limit) if (each["who"], each["weight"]) == (selector, weight)), None)


def join(state: State, selector: Selector, limit: LimitId, weight: int) -> Record:
    """The waiter, which is put in line if necessary."""
    new = {"limit": limit, "who": selector, "weight": weight, "ends_ms": 0, "back_ms": 0, "stands_until_ms": 0}
    known = find(state, selector, limit, weight)
    state.waiters += [] if known else [new]
    return known or new


def next_call(state: State, limit: LimitId) -> tuple[float, Record]:
    """When the next waiter of a line can be called, and that waiter."""
    called = [each for each in line_of(state, limit) if each["ends_ms"]]
    waiting = [each for each in line_of(state, limit) if not each["ends_ms"]]
    if not waiting:
        return inf, {}
    heavy, weights = waiting[0]["weight"], running(state, limit)
    left = (settings_of(state, limit) or {}).get("max_in_progress", 0) - heavy - sum(each["weight"] for each in called)
    lighter = [each for each in waiting[: constants.PASSING_MAX] if each["weight"] < heavy and sum(weights) > left]
    passing = [each for each in lighter if each["weight"] + sum(one for one in weights if one < heavy) <= left]
    first = (passing or waiting)[0]
    return fits_ms(state, limit, first["weight"], called), first


def advance(state: State, only: LimitId | None = None) -> None:
    """End the turns that are over, and call the waiters that fit: in one line, or in all."""
    for limit in [only] if only else sorted({each["limit"] for each in state.waiters}):
        for late in [each for each in line_of(state, limit) if 0 < each["ends_ms"] <= state.now_ms]:
            miss(state, late)
            leave(state, late)
            for queue in state.queues:
                forget(queue, late["who"])
        while (call := next_call(state, limit))[0] <= state.now_ms:
            if state.called >= state.due_max and state.rules >= V1_4:
                break
            state.called += 1
            state.waiters.remove(waiter := call[1])
            state.waiters.append(waiter)
            waiter.update(called_ms=state.now_ms, ends_ms=state.now_ms + turn_ms(state, waiter))


def turn_ms(state: State, waiter: Record) -> int:
    """How long a turn lasts that begins now."""
    if waiter["back_ms"]:
        has_stood_ms = 0 if stands_by(state, waiter) else waiter["stands_until_ms"] - waiter["back_ms"]
        return int(constants.LONG_PERMIT_MS + has_stood_ms)
    limit, until_ms = state.brief.get(waiter["who"], (None, 0))
    return constants.BRIEF_PERMIT_MS if limit == waiter["limit"] and until_ms > state.now_ms else constants.PERMIT_MS


def stands_by(state: State, waiter: Record) -> bool:
    """Whether a waiter takes no other job before its second turn."""
    return not waiter["ends_ms"] and waiter["stands_until_ms"] > state.now_ms


def miss(state: State, waiter: Record, full_queue: str = "") -> None:
    """Record that a consumer may have a second turn."""
    has_second = any(each["who"] == waiter["who"] and each["back_ms"] for each in state.waiters)
    if not has_second and state.brief.get(waiter["who"], (None, 0))[1] <= state.now_ms:
        state.missed[waiter["who"]] = {**waiter, "missed_ms": state.now_ms, "full_queue": full_queue}


def leave(state: State, waiter: Record) -> None:
    """End a turn. A second turn that has stopped the whole limit for too long is followed by brief turns."""
    line, own = line_of(state, waiter["limit"]), settings_of(state, waiter["limit"])
    state.waiters.remove(waiter)
    if waiter["back_ms"] and own and not all(each["ends_ms"] for each in line):
        sizes = own["max_in_progress"], own["rate_milli"] and rate_limits.size(own["rate_milli"], own["rate_burst"])
        if any(0 < size <= sum(each["weight"] for each in line if each["ends_ms"]) for size in sizes):
            kept_ms = state.now_ms - waiter["called_ms"]
            if kept_ms > max(waiter["called_ms"] - waiter["back_ms"], constants.BRIEF_PERMIT_MS):
                brief_ms = constants.BRIEF_PERMITS_FACTOR * (constants.PERMIT_MS + kept_ms)
                state.brief[waiter["who"]] = waiter["limit"], state.now_ms + brief_ms


def forget(queue: Record, selector: Selector) -> None:
    """Record that a consumer no longer waits for the jobs of a queue."""
    queue["turned_away"] = [each for each in queue["turned_away"] if each != selector]


def due_times(state: State) -> list[int]:
    """When turns end or begin."""
    times = [each["ends_ms"] for each in state.waiters]
    times += [max(next_call(state, each["limit"])[0], state.now_ms) for each in state.waiters]
    times += [each["stands_until_ms"] for each in state.waiters if stands_by(state, each)]
    return [int(time) for time in times if 0 < time < inf]


def fits_remainder(state: State, selector: Selector, limit: LimitId, weight: int) -> bool:
    """Whether a consumer is first in line for a heavy job, and a light job fits the units that such jobs leave over."""
    line, weights = line_of(state, limit), running(state, limit)
    heavy, most = line[0]["weight"], (settings_of(state, limit) or {}).get("max_in_progress", 0)
    is_first = line[0]["who"] == selector and not any(each["ends_ms"] for each in line)
    is_spare = heavy < most and weight + sum(one for one in weights if one < heavy) <= most % heavy
    return is_first and is_spare and sum(weights) + heavy > most and fits_ms(state, limit, weight, []) <= state.now_ms


def waits(state: State, selector: Selector, limit: LimitId, weight: int) -> bool:
    """Whether a consumer has to wait for its turn before it can take a job of this weight."""
    if waiter := find(state, selector, limit, weight):
        return not waiter["ends_ms"]
    is_waiting = any(each["who"] == selector and not each["ends_ms"] for each in line_of(state, limit))
    if not is_waiting and any(each["who"] == selector and each["back_ms"] for each in line_of(state, limit)):
        return fits_ms(state, limit, weight, line_of(state, limit)) > state.now_ms
    return is_waiting and not fits_remainder(state, selector, limit, weight)


def may_take(
    state: State, selector: Selector, limit: LimitId, weight: int, *, had_turn: bool, passed_over: set[LimitId]
) -> bool:
    """Whether a dequeue may take a job of a limit; if not, it joins the line.

    passed_over: collects the lines that the dequeue does not join, because it had a place for another weight.
    """
    waiter = find(state, selector, limit, weight)
    if waiter is None:
        if fits_ms(state, limit, weight, line_of(state, limit), had_turn=had_turn) <= state.now_ms:
            return True
        if any(each["who"] == selector for each in line_of(state, limit)):
            passed_over.add(limit)
            return fits_remainder(state, selector, limit, weight)
        if limit in passed_over:
            return False
        waiter = join(state, selector, limit, weight)
        advance(state, limit)
    return bool(waiter["ends_ms"]) and fits_ms(state, limit, weight, []) <= state.now_ms


def is_hidden(state: State, job: Record) -> bool:
    """Whether dequeues skip a job: its key has no room, or all its consumers in a shared limit's line still wait."""
    if not shared_limit(job):
        return bool(limit_key(job) and rate_limits.key_reasons(state, state.queue(job["queue"]), limit_key(job)))
    limit, weight = limits_of(job)[-1]
    own = [each for each in line_of(state, limit) if each["weight"] == weight and job["queue"] in each["who"].queues]
    return bool(own) and not any(each["ends_ms"] for each in own)
