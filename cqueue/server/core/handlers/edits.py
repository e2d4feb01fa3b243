"""Keeps an *edit*, a debounce with `follows_run`, that arrives after the holder of its unique key has begun.

A job has *begun* if it is leased or has steps. It may have read outdated data, and cannot be replaced. So the edit
becomes a new job, which takes over the unique key, and which later edits replace:

- The new job waits for the begun one through an order key. If the begun job has none, both get one now, so a debounce
  that meets no run costs nothing. An edit with an order key of its own keeps that key instead.
- Once the begun job waits for a retry, it is cancelled, because the new job does the same work. Its arguments may be
  the cause of the failure. Its `on_failure` does not run. But a job that has completed a step, has received a message,
  or is in a wait, continues.
- Messages for the unique key still go to the begun job, which may be waiting for them.
- A next job with its creator's unique key is no edit: it neither follows the creator nor replaces a newer edit.
  That edit takes the next job's place, and gets the creator's unread messages.
"""

from hashlib import sha256

from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.handlers.job_queries import first_status_of
from cqueue.server.core.lifecycle.transitions import cancel_if_superseded
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import BLOCKED, IN_PROGRESS, WAITING, Job, Options, OrderKey, Unique
from cqueue.server.core.types.operations import NewJob


class Takeover(Struct, frozen=True, gc=False):
    """The edit at `position` of a request takes the unique key from the job `begun_id`, which gets `order_key`."""

    position: int
    begun_id: int
    order_key: str


class Edits(Struct, gc=False):
    """What the edits of a request do.

    requested: all jobs of the request, with the options that they are added with.
    positions: the edits for which the unique key counts as free.
    takeovers: by the id of the begun job, the first of these edits for each key. The other edits replace that one.
    """

    requested: list[NewJob]
    positions: set[int] = set()
    takeovers: dict[int, Takeover] = {}


def plan_edits(state: State, requested: list[NewJob], creator_id: int) -> Edits:
    """Find the edits that follow a begun job. This changes no state. creator_id: 0 unless these are next jobs."""
    edits = Edits(list(requested))
    creator = state.jobs.get(creator_id)
    for position, new in enumerate(requested):
        options = new.options
        if options is None or options.unique is None or not options.follows_run:
            continue
        holder = _holder_of(state, new.queue, options.unique.key)
        if holder is None or holder.id == creator_id:
            continue
        if creator is not None and _has_key(creator, new.queue, options.unique.key):
            edits.requested[position] = replace(new, options=replace(options, debounce_ms=None))
        elif _has_begun(holder):
            _add_edit(state, edits, position, options, holder)
    return edits


def _holder_of(state: State, queue: str, key: str) -> Job | None:
    """The job that holds a unique key, or else the job whose edit is gone, for example after a cancel."""
    holder_id = state.uniques.holder(queue, key, state.now_ms)
    if holder_id is not None:
        return state.jobs.get(holder_id)
    first = state.jobs.get(state.order_keys.first_of(queue, _order_key_for(key)))
    return first if first is not None and _has_key(first, queue, key) else None


def _add_edit(state: State, edits: Edits, position: int, options: Options, begun: Job) -> None:
    edits.positions.add(position)
    if begun.id in edits.takeovers:
        return
    if options.order_key:
        edits.takeovers[begun.id] = Takeover(position, begun.id, begun.order_key)
        return
    order_key = begun.order_key or _unused_order_key(state, begun)
    edits.takeovers[begun.id] = Takeover(position, begun.id, order_key)
    edits.requested[position] = replace(edits.requested[position], options=replace(options, order_key=order_key))


def _unique_of(job: Job) -> Unique:
    return (job.details and job.details.unique) or Unique("")


def _has_key(job: Job, queue: str, key: str) -> bool:
    return job.queue == queue and _unique_of(job).key == key


def has_same_key(job: Job, other: Job) -> bool:
    """Whether two jobs have one unique key, and one queue."""
    return _has_key(job, other.queue, _unique_of(other).key)


def _has_begun(holder: Job) -> bool:
    """Whether an edit follows this holder of its key. A key with a time window stays taken, even from an edit."""
    return _unique_of(holder).scope != "window" and (holder.status == IN_PROGRESS or holder.has_steps)


def _order_key_for(unique_key: str) -> str:
    """The order key of the edits with a unique key. It is a hash, so that it is short, and no order key of a user."""
    return f"edits {sha256(unique_key.encode()).hexdigest()[:16]}"


def _unused_order_key(state: State, begun: Job) -> str:
    order_key = _order_key_for(_unique_of(begun).key)
    while state.order_keys.is_taken(begun.queue, order_key):  # for example, by an older edit that was redriven
        order_key += "+"
    return order_key


def take_over(state: State, edits: Edits | None, ids: list[int]) -> None:
    """Prepare the begun jobs for their edits, before those are added. ids: of all requested jobs."""
    if edits is None:
        return
    for takeover in edits.takeovers.values():
        begun = state.writable(state.jobs[takeover.begun_id])
        details = begun.with_details()
        if begun.status == IN_PROGRESS:
            details.superseded_by = ids[takeover.position]
        if takeover.order_key != begun.order_key:
            state.book(begun, -1)
            details.order = OrderKey(takeover.order_key, first_status_of(begun))
            state.book(begun)
            state.order_keys.enter(begun)


def cancel_failed(state: State, edits: Edits | None, ids: list[int]) -> None:
    """Cancel the begun jobs that only wait to repeat a failed step, after their edits were added."""
    if edits is None:
        return
    for takeover in edits.takeovers.values():
        begun = state.jobs[takeover.begun_id]
        if begun.status in WAITING:
            cancel_if_superseded(state, state.writable(begun), ids[takeover.position])


def is_edit_behind(state: State, job: Job, holder_id: int) -> bool:
    """Whether the holder of a job's unique key is an edit that waits for the job, and has no messages of its own."""
    if holder_id == job.id or receiver_id(state, job.queue, _unique_of(job).key) != job.id:
        return False
    return not state.jobs[holder_id].has_steps


def receiver_id(state: State, queue: str, key: str) -> int | None:
    """The id of the job that takes the messages for a unique key: its holder, or the begun job that an edit follows."""
    holder_id = state.uniques.holder(queue, key, state.now_ms)
    holder = state.jobs.get(holder_id or 0)
    if holder is None or not state.rules.edits_follow_runs:
        return holder_id
    if holder.status != BLOCKED or not holder.order_key:
        return holder_id
    first = state.jobs.get(state.order_keys.first(holder))  # None if that job has ended in this operation
    if first is None or not _has_key(first, queue, key) or _unique_of(first).scope != "unfinished":
        return holder_id
    return first.id
