"""The model's charges for runs, in queues whose fairness keys share the workers' time."""

from __future__ import annotations

from cqueue.server.core.types import constants
from tools.simulation.model import rate_limits, turns
from tools.simulation.model.jobs import Record, fairness_key
from tools.simulation.model.state import TICKS_PER_MS, State


def charge(state: State, job: Record, reported_ms: int | None) -> None:
    """Charge the run of a leased job to its key. While consumers wait for a rate, all debts end instead."""
    queue = state.queue(job["queue"])
    key = fairness_key(job)
    if queue["fairness_by"] != "time" or job["status"] != "IN_PROGRESS":
        return
    if queue["turned_away"] and is_at_a_rate(state, job):
        queue.update(served=max(queue["served"], queue["debts_end"]), paces=rate_limits.without(queue["paces"], key))
        return
    held_ms = min(state.now_ms - job["started_ms"], constants.TIME_DEBT_MS_MAX)
    run_ms = max(held_ms if reported_ms is None else min(held_ms, reported_ms), constants.CHARGED_RUN_MS_MIN)
    weight = queue["fairness_weights"].get(key, 1)
    if key not in queue["turns"]:
        owed = max(queue["debts_end"] - queue["served"], 0)
        queue["served"] += min(owed, run_ms * TICKS_PER_MS // weight // (len(queue["turns"]) or 1))
        return
    usual_ms, paid_ms = queue["paces"].get(key, (0, 0))
    usual_ms = run_ms if run_ms < usual_ms else (usual_ms + run_ms) // 2
    queue["paces"] = {**queue["paces"], key: (usual_ms, max(paid_ms - run_ms, 0))}
    if run_ms > paid_ms:
        debt = max(queue["turns"][key][0] - queue["served"], 0) + (run_ms - paid_ms) * TICKS_PER_MS // weight
        turn = queue["served"] + min(debt, constants.TIME_DEBT_MS_MAX * TICKS_PER_MS)
        queue.update(joined=queue["joined"] + 1, debts_end=max(queue["debts_end"], turn))
        queue["turns"] = {**queue["turns"], key: (turn, queue["joined"])}


def is_at_a_rate(state: State, job: Record) -> bool:
    """Whether a limit of the job is closed for a time, or has hardly any tokens."""
    for limit_id, _ in turns.limits_of(job):
        limit = turns.settings_of(state, limit_id)
        if limit and limit["rate_milli"]:
            tokens = rate_limits.shared_tokens(limit, state.now_ms) // 1
            is_half_empty = 2 * tokens <= rate_limits.size(limit["rate_milli"], limit["rate_burst"])
            is_at_last_token = tokens == 1 and not limit["max_in_progress"]
            if is_half_empty or is_at_last_token:
                return True
    return any(dict(rate_limits.reasons(state, job)).values())
