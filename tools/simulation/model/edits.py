"""The model's edits: debounces that are added behind a job that has begun, instead of being dropped."""

from __future__ import annotations

from hashlib import sha256
from itertools import count

from msgspec.structs import replace

from cqueue.server.core.types.feature_level import V2_0
from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.operations import NewJob
from tools.simulation.model.jobs import NO_OPTIONS, WAITING, Record, has_steps
from tools.simulation.model.state import State


def plan(state: State, news: list[NewJob], creator_id: int) -> tuple[list[NewJob], dict[int, Record]]:
    """The jobs of a request as they are added, and by position the begun jobs whose unique keys the edits take."""
    planned: list[NewJob] = []
    followed: dict[int, Record] = {}
    for position, new in enumerate(news):
        options = new.options or NO_OPTIONS
        key = key_of_edit(state, options)
        holder = holder_of(state, new.queue, key) if key else None
        if holder is None or holder["id"] == creator_id:
            pass
        elif has_key(state.find(creator_id), new.queue, key):
            options = replace(options, debounce_ms=None)
        elif holder["unique"].scope != "window" and (holder["status"] == "IN_PROGRESS" or has_steps(holder)):
            if holder not in followed.values():
                options = replace(options, order_key=options.order_key or order_key_for(state, holder))
            followed[position] = holder
        planned.append(replace(new, options=options))
    return planned, followed


def holder_of(state: State, queue: str, key: str) -> Record | None:
    """The job that holds a unique key, or else the first job with that key and the order key of its edits."""
    if holder_id := state.key_holder(queue, key):
        return state.find(holder_id)
    ordered = [job for job in state.ordered_jobs() if job["order"] == usual_order_key(key) and not job["is_held_back"]]
    return next((job for job in ordered if has_key(job, queue, key)), None)


def usual_order_key(key: str) -> str:
    """The order key of the edits with a unique key, unless another job has it."""
    return "edits " + sha256(key.encode()).hexdigest()[:16]


def key_of_edit(state: State, options: Options) -> str | None:
    """The unique key of a new job that is an edit; None for any other job."""
    is_edit = options.follows_run and state.rules >= V2_0
    return options.unique.key if options.unique and is_edit else None


def has_key(job: Record | None, queue: str, key: str | None) -> bool:
    """Whether a job of this queue was enqueued with this unique key."""
    return bool(job and job["unique"] and (job["queue"], job["unique"].key) == (queue, key))


def order_key_for(state: State, begun: Record) -> str:
    """The order key of a begun job, or else one that no job has."""
    names = (usual_order_key(begun["unique"].key) + "+" * pluses for pluses in count())
    return str(begun["order"] or next(name for name in names if not state.is_order_taken(begun["queue"], name, 0)))


def take_over(asked: list[NewJob], planned: list[NewJob], ids: list[int], followed: dict[int, Record]) -> None:
    """Put each begun job ahead of its edit, unless the edit has asked for an order key of its own."""
    for position, begun in followed.items():
        if ids.index(ids[position]) < position:
            continue  # It replaces an earlier edit of the request.
        if begun["status"] == "IN_PROGRESS":
            begun["newer_id"] = ids[position]
        if not (asked[position].options or NO_OPTIONS).order_key:
            begun["order"] = (planned[position].options or NO_OPTIONS).order_key


def cancel_failed(state: State, ids: list[int], followed: dict[int, Record]) -> None:
    """Let the edits replace the begun jobs that are not running."""
    for position, begun in followed.items():
        if begun["status"] in WAITING:
            state.supersede(begun, ids[position])


def waits_for(state: State, holder: Record, job: Record) -> bool:
    """Whether the holder of a unique key is an edit without steps, whose messages go to `job`."""
    return holder is not job and not has_steps(holder) and receiver(state, holder) is job


def receiver(state: State, holder: Record) -> Record:
    """The job that takes the messages for the unique key of `holder`: a begun job ahead of it, or else `holder`."""
    if not holder["is_held_back"] or state.rules < V2_0:
        return holder
    line = [job for job in state.ordered_jobs() if (job["queue"], job["order"]) == (holder["queue"], holder["order"])]
    first = next((job for job in line if not job["is_held_back"]), holder)
    is_followed = has_key(first, holder["queue"], holder["unique"].key) and first["unique"].scope == "unfinished"
    return first if is_followed else holder
