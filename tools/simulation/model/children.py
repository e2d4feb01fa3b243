"""The model's child jobs, which a consumer adds under a step of its job: their progress, and pending actions."""

from __future__ import annotations

import json
from collections.abc import Collection

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_7, V1_4
from cqueue.server.core.types.results import Tally
from tools.simulation.model.jobs import REDRIVABLE, Record, has_step_errors, needs_place
from tools.simulation.model.records import Records


def groups_of(job: Record) -> dict[str, list[int]]:
    """The ids of the children of a job, by the name of their step."""
    pairs = {name: json.loads(step.value) for name, step in job["steps"] if step.kind == "children"}
    return {name: [each for first, last in pairs[name] for each in range(first, last + 1)] for name in pairs}


def ids_of(job: Record) -> list[int]:
    """The ids of all children of a job."""
    return [child_id for ids in groups_of(job).values() for child_id in ids]


def value_of(ids: list[int]) -> bytes:
    """Encode child ids as the value of a step: a JSON list of [first, last] id ranges."""
    firsts, lasts = [each for each in ids if each - 1 not in ids], [each for each in ids if each + 1 not in ids]
    return json.dumps(list(zip(firsts, lasts, strict=True)), separators=(",", ":")).encode()


def standing(state: Records, ids: list[int], child_id: int) -> str:
    """Classify a child as "concluded", "failed", "unfinished" or "gone". `ids` are all children of its step.

    While a redrive of these children is pending, a failed child counts as unfinished.
    """
    child = state.find(child_id)
    if child is None:
        return "gone"
    if child["dead_letter_source"] or child["status"] in REDRIVABLE:
        return "unfinished" if any(("redrive", each) in state.planned for each in ids) else "failed"
    return "concluded" if child["status"] == "CONCLUDED" else "unfinished"


def unfinished(state: Records, ids: list[int]) -> int:
    """How many of the children with these ids have not ended yet."""
    return [standing(state, ids, child_id) for child_id in ids].count("unfinished")


def has_gathered(state: Records, job: Record, names: tuple[str, ...]) -> bool:
    """Whether, for at least one of the steps `names`, all child jobs of that step have ended."""
    return any(name in names and not unfinished(state, ids) for name, ids in groups_of(job).items())


def tally(state: Records, job: Record, names: Collection[str] | None = None) -> Tally | None:
    """Count a job's children by outcome: those under the steps `names`, or all. Returns None if there are none."""
    groups = [ids for name, ids in groups_of(job).items() if names is None or name in names]
    by_id = {each: standing(state, ids, each) for ids in groups for each in ids}
    counts = [[*by_id.values()].count(kind) for kind in ("concluded", "failed", "unfinished")]
    failed = sorted(each for each, kind in by_id.items() if kind == "failed")
    cancelled = sum(child["status"] == "CANCELLED" for child in map(state.find, failed) if child)
    first_failed = failed[: constants.FAILED_CHILDREN_SHOWN]
    return Tally(len(by_id), counts[0], counts[1], counts[2], first_failed, cancelled) if by_id else None


def plan(state: Records, action: str, ids: list[int]) -> None:
    """Queue an action ("cancel", "drop", "let_go", "redrive" or "retire") for these jobs, behind earlier actions."""
    state.planned = [*state.planned, *((action, child_id) for child_id in ids)]


def unused(job: Record) -> list[str]:
    """The names of the steps with children whose outcome the job has not stored."""
    return [name for name in groups_of(job) if f"{name}#gathered" not in dict(job["steps"])]


def has_passed_failures(job: Record) -> bool:
    """Whether the job has stored an error as the outcome of a step with children."""
    errors = [name for name, step in job["steps"] if step.is_error]
    return any(f"{name}#gathered" in errors for name in groups_of(job))


def plan_redrive(state: Records, job: Record) -> None:
    """Plan a redrive of the failed children whose outcome the job has not stored, and forget their timeout."""
    if job["status"] == "BLOCKED" and needs_place(job):
        return  # That happens when the job gets its place.
    for name in unused(job):
        plan(state, "redrive", groups_of(job)[name])
        if state.rules >= V1_4 and f"{name}#timeout" in groups_of(job):
            continue
        if state.rules >= V0_7 and f"{name}#timeout" in dict(job["steps"]):
            if job["status"] == "QUEUED" and has_step_errors(job):
                state.set_late(job)  # Such a job is indexed anew when its steps change.
            job["steps"] = [each for each in job["steps"] if each[0] != f"{name}#timeout"]


def plan_timeouts(state: Records, job: Record) -> None:
    """Plan to cancel the children for which the job has waited with a timeout that is over."""
    for wait in [wait for wait in job["waits"] if wait.ends_ms <= state.now_ms and state.rules >= V0_7]:
        for name in [name for name in wait.names if f"{name}#timeout" in wait.names]:
            plan(state, "cancel", groups_of(job).get(name, []))
