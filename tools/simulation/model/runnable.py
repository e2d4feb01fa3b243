"""The model's count of the jobs that could run within a minute. It visits every job, and lets them start one by one."""

from __future__ import annotations

from fractions import Fraction

from cqueue.server.core.structures.demand import INTERVAL_MS
from cqueue.server.core.types import constants
from tools.simulation.model import costs, rate_limits
from tools.simulation.model.costs import Balance
from tools.simulation.model.jobs import Record, limit_key, shared_limit
from tools.simulation.model.state import State

_OF_A_LIMIT = ("max_in_progress", "rate_milli", "rate_burst", "cost_milli", "cost_burst")


def count(state: State, queue: Record, recent: dict[str, int]) -> int:
    """Count the jobs of a queue that run now or could start. recent: the events of its last minute or two."""
    name = queue["name"]
    ready, leased, scheduled = (state.jobs_of(name, status) for status in ("QUEUED", "IN_PROGRESS", "SCHEDULED"))
    if state.is_paused(name) or name.endswith(".transient"):
        return len(leased)
    mean_cost = max(recent.get("cost", 0), 0) // recent["hand_out"] if recent.get("hand_out") else 0
    cost = mean_cost or (ready[0]["cost"] if ready else 0)
    first, last = (
        (state.now_ms + offset_ms) // INTERVAL_MS for offset_ms in (-constants.RUNNABLE_MS, constants.RUNNABLE_MS)
    )
    waiting = ready + [job for job in scheduled if first <= job["due_ms"] // INTERVAL_MS <= last]

    held = _held_by_keys(state, queue, [limit_key(job) for job in ready if limit_key(job)], cost)

    names = {shared_limit(job) for job in ready + leased + scheduled} - {""}
    for limit in state.shared_limits if len(names) <= constants.RUNNABLE_LIMITS_MAX else ():
        present, later, wanting, running = (
            [job["group_keys"].weight for job in jobs if shared_limit(job) == limit["limit"]]
            for jobs in (ready + leased, scheduled, waiting, leased)
        )
        if wanting:
            weight = sum(present or later) // len(present or later)
            of_mean_weight = _starts(state, limit, len(wanting), cost=cost, running=len(running), weight=weight)
            may_get_back = limit["consumers_adjust"] and rate_limits.units_in_use(state, limit["limit"])
            at_best = limit | {"balance": limit["balance"]._replace(spent=Fraction(0))} if may_get_back else limit
            one_light_job = _starts(state, at_best, 1, cost=cost, running=len(running))
            held += len(wanting) - max(of_mean_weight, one_light_job)
    return len(leased) + _starts(state, queue, len(waiting) - held, cost=cost, running=len(leased))


def _held_by_keys(state: State, queue: Record, keys: list[str], cost: int) -> int:
    """How many ready jobs with these limit keys must wait. The keys without an override pool their allowances."""
    held = 0
    for special in ("", *queue["key_overrides"]):
        alike = [key for key in keys if (key if key in queue["key_overrides"] else "") == special]
        limits = rate_limits.newest_limits(queue, special)
        unused = {"bucket": None, "balance": Balance()} | {name: limits[f"key_{name}"] for name in _OF_A_LIMIT}
        starts = 0 if rate_limits.override_of(queue, special).paused else _starts(state, unused, len(alike), cost=cost)
        held += max(len(alike) - len(set(alike)) * starts, 0)
    return held


def _starts(state: State, limit: Record, wanting: int, *, cost: int, running: int = 0, weight: int = 1) -> int:
    """How many of `wanting` jobs one limit lets start, if it had all that it gains in the minute at once."""
    rate, end_ms = rate_limits.rate_of(limit), state.now_ms + constants.RUNNABLE_MS
    if costs.opens_ms(limit["balance"], rate) > end_ms:
        return 0
    tokens = rate_limits.shared_tokens(limit, state.now_ms) + Fraction(
        limit["rate_milli"] * constants.RUNNABLE_MS, 10**6
    )
    balance = rate.size - costs.pay(limit["balance"], rate, state.now_ms).spent
    balance += Fraction(rate.milli * constants.RUNNABLE_MS, 10**6)
    # A job that is heavier than the burst needs only a full bucket.
    needed = min(weight, rate_limits.size(limit["rate_milli"], limit["rate_burst"]))
    for started in range(wanting):
        is_full = running + started > 0 and 0 < limit["max_in_progress"] < (running + started + 1) * weight
        if is_full or (limit["rate_milli"] and tokens < needed) or (rate.milli and balance < 0):
            return started
        tokens, balance = tokens - weight, balance - cost
    return wanting
