"""The snapshot format: writes the whole state as bytes and restores it.

Equal states give equal bytes on every replica. Indexes are not stored; they are rebuilt from the jobs.

A snapshot is one msgpack array, but is written and read a few thousand jobs at a time, so that neither needs a second
copy of the state in memory.
"""

import struct
from collections import deque
from collections.abc import Collection, Iterator
from itertools import batched, groupby
from typing import Any, Final, cast

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import astuple

from cqueue.server.core.handlers.idempotency import ClientSession, IdempotencyStore, Remembered
from cqueue.server.core.lifecycle import expiry, queue_limits, turns
from cqueue.server.core.lifecycle.finished_lists import load_finished
from cqueue.server.core.lifecycle.queue_limits import plan_key_refill, plan_refill
from cqueue.server.core.memory.job_memory import BEYOND_SIZE_BYTES, RESERVED_FOR_NEW_BYTES, book, carried_by, keep_texts
from cqueue.server.core.memory.shared_pages import SortedRows
from cqueue.server.core.state.children import Family, Sweep
from cqueue.server.core.state.deduplication import Delivered, Deliveries, Sessions, SessionState
from cqueue.server.core.state.early_deletions import EarlyDeletion
from cqueue.server.core.state.erasure_notes import ErasureNotes
from cqueue.server.core.state.margin import Margin, MarginRecord
from cqueue.server.core.state.outages import Grace
from cqueue.server.core.state.output import Output
from cqueue.server.core.state.queues import Queue, QueueRecord
from cqueue.server.core.state.relations import Ended, Taken
from cqueue.server.core.state.state import State
from cqueue.server.core.state.statistics import Statistics
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.grouping import by_queue, grouped
from cqueue.server.core.structures.keyed_jobs import Turns
from cqueue.server.core.structures.limiters import LimitRecord
from cqueue.server.core.structures.waiting_lines import MissedPermit, Selector, WaitlistRecord
from cqueue.server.core.types import constants, id_ranges
from cqueue.server.core.types.feature_level import V0_4
from cqueue.server.core.types.jobs import FINISHED, IN_PROGRESS, QUEUED, SCHEDULED, WAITING, Details, GroupKeys, Job
from cqueue.server.core.types.places import Place, Rejoined
from cqueue.server.core.types.rules import rules_at
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.core.types.tag_hashes import TagHashes

SNAPSHOT_FORMAT: Final = 3
PAUSED_FORMAT: Final = 4
"""The same layout, for a state that a restore has paused. Versions before 1.0 would ignore the pause, and refuse it."""
RESTORE_SKIPS: Final = 10**12
"""Ids and lease tokens skipped when a cluster starts from a backup. It must exceed the number given
between the backup and the loss of the cluster: at 100,000 a second, this many take 115 days. JSON
numbers are exact up to 2**53, which is enough for 9,000 restores."""
BLOCK_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of the buffer for encoding jobs. A larger job is encoded in parts, because a full node cannot copy it."""
_PIECE_BYTES: Final = 256 * 1024
"""The size of the pieces in which that buffer is passed on."""
_ITEMS_AT_A_TIME: Final = 256
"""How many items of a list other than the jobs form one piece. A schedule may have up to 64 KiB."""
_JOBS_AT_A_TIME: Final = 4_096
"""Jobs that are decoded at once."""
_NO_JOB: Final = Raw(b"\xc0")

Piece = bytes | memoryview
"""A part of an encoded snapshot."""


class UnreadableSnapshot(Exception):
    """The snapshot has another format or is damaged. The node must not start from it."""


class Snapshot(Struct, array_like=True):
    """The contents of a snapshot. jobs: an array of `Job`, ordered by id. firsts: see `OrderKeys.dump`.

    rules: the feature level in force; see `State`. Snapshots of older versions lack it.
    """

    format: int
    applied_index: int
    now_ms: int
    next_id: int
    next_token: int
    max_jobs: int
    max_bytes: int
    jobs: Raw
    queues: list[QueueRecord]
    uniques: Collection[Taken]
    sessions: list[SessionState]
    keys: list[Remembered]
    ended: list[Ended] = []
    schedules: list[Schedule] = []
    firsts: list[int] = []
    limits: list[LimitRecord] = []
    statistics: bytes | None = None
    deliveries: list[Delivered] = []
    rules: int = V0_4
    clients: list[ClientSession] = []
    memory_bytes: int = 0
    sweeps: list[Sweep] = []
    grace: Grace = msgspec.field(default_factory=Grace)
    quotas: dict[str, int] = {}
    quota_families: dict[str, int] = {}
    outputs: list[Output] = []
    waitlists: list[WaitlistRecord] = []
    missed_permits: list[tuple[Selector, MissedPermit]] = []
    families: list[tuple[int, Family]] = []
    refused_spawns: list[tuple[int, tuple[int, str]]] = []
    defaults_index: int = 0
    erasing: list[int] = []
    erased_index: int = 0
    erased_ms: int = 0
    erased_ids: list[int] = []
    paused_ms: int = 0
    has_archiver: bool = False
    archiver_ms: int = 0
    erasing_tags: list[TagHashes] = []
    erasure_notes: ErasureNotes = msgspec.field(default_factory=ErasureNotes)
    places: list[Place] = []
    early_deletions: dict[str, EarlyDeletion] = {}
    margin: MarginRecord = msgspec.field(default_factory=MarginRecord)


_encoder = msgspec.msgpack.Encoder()
_encode = _encoder.encode
_decode = msgspec.msgpack.Decoder(Snapshot).decode
_decode_job = msgspec.msgpack.Decoder(Job).decode
_split = msgspec.msgpack.Decoder(list[Raw]).decode


def dump(state: State, sessions: Sessions, keys: IdempotencyStore) -> Iterator[Piece]:
    """Encode the state as a snapshot, piece by piece. The state must not change meanwhile."""
    quotas = state.accounts.quotas.items()
    max_bytes_by_quota = {pattern: quota.max_bytes for pattern, quota in quotas}
    family_by_quota = {pattern: quota.family_id for pattern, quota in quotas if quota.family_id}
    outputs = [state.outputs[job_id] for job_id in sorted(state.outputs)]
    erasing_tags = list(state.erasing_tags) if any(state.erasing_tags) else []
    places = sorted([place for _, place in state.jobs.places], key=int)
    snapshot = Snapshot(
        format=PAUSED_FORMAT if state.paused_ms else SNAPSHOT_FORMAT,
        applied_index=state.index,
        now_ms=state.now_ms,
        next_id=state.next_id,
        next_token=state.next_token,
        max_jobs=state.max_jobs,
        max_bytes=state.max_bytes,
        jobs=Raw(),
        queues=[],
        uniques=cast("Collection[Taken]", state.uniques.dump()),
        sessions=sessions.dump(),
        keys=keys.dump(),
        ended=list(state.dependencies.ended),
        schedules=list(state.schedules),
        firsts=state.order_keys.dump(),
        limits=state.shared_limits.dump(),
        statistics=None if state.statistics is None else state.statistics.dump(),
        deliveries=state.deliveries.dump(),
        rules=state.rules.level,
        clients=keys.dump_sessions(),
        memory_bytes=state.memory_bytes,
        sweeps=list(state.children.sweeps),
        grace=state.grace,
        quotas=max_bytes_by_quota,
        quota_families=family_by_quota,
        outputs=outputs,
        waitlists=state.waitlists.dump(),
        missed_permits=list(state.waitlists.missed.items()),
        families=list(state.families.items()),
        refused_spawns=list(state.refused_spawns.items()),
        defaults_index=state.defaults_index,
        erasing=list(state.erasing),
        erased_index=state.erased_index,
        erased_ms=state.erased_ms,
        erased_ids=list(state.erased_ids),
        paused_ms=state.paused_ms,
        has_archiver=state.has_archiver,
        archiver_ms=state.archiver_ms,
        erasing_tags=erasing_tags,
        erasure_notes=state.erasure_notes,
        places=places,
        early_deletions=state.early_deletions,
        margin=state.margin.dump(),
    )
    fields = astuple(snapshot)
    yield _array_head(len(fields))
    for field in fields:
        if field is snapshot.jobs:
            yield _array_head(len(state.jobs))
            for block in state.jobs.blocks():
                yield from _encode_block(block, min(BLOCK_BYTES_MAX, state.bytes))
        elif field is snapshot.outputs:  # each may have a megabyte
            yield _array_head(len(field))
            yield from map(_encode, field)
        elif field is snapshot.queues:
            yield _array_head(len(state.queues))
            for queue in state.queues.values():
                yield from _joined(_encode_in_parts(queue.dump()))
        else:
            yield from _encode_in_parts(field)


def _array_head(count: int) -> bytes:
    """The start of a msgpack array with so many items, in its shortest form."""
    if count < 1 << 4:
        return bytes([0x90 + count])
    return struct.pack(">BH", 0xDC, count) if count < 1 << 16 else struct.pack(">BI", 0xDD, count)


def _map_head(count: int) -> bytes:
    """The start of a msgpack map with so many items, in its shortest form."""
    if count < 1 << 4:
        return bytes([0x80 + count])
    return struct.pack(">BH", 0xDE, count) if count < 1 << 16 else struct.pack(">BI", 0xDF, count)


def _encode_in_parts(value: object) -> Iterator[bytes]:
    """Yield the same bytes as `_encode`, but each step of a job by itself, and long lists a few items at a time."""
    if isinstance(value, Job | Details | QueueRecord | Turns):
        fields = astuple(value)
        yield _array_head(len(fields))
        for field in fields:
            yield from _encode_in_parts(field)
    elif isinstance(value, dict):
        yield _map_head(len(value))
        for name, item in value.items():
            yield _encode(name) + _encode(item)
    elif isinstance(value, list | SortedRows):
        yield _array_head(len(value))
        for items in batched(value, _ITEMS_AT_A_TIME, strict=False):
            yield _encode(items)[len(_array_head(len(items))) :]
    else:
        yield _encode(value)


def _joined(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Join small parts, because each piece of a snapshot takes a system call."""
    piece = bytearray()
    for part in parts:
        piece += part
        if len(piece) >= _PIECE_BYTES:
            yield bytes(piece)
            piece.clear()
    yield bytes(piece)


def _encode_block(block: list[Job | None], bytes_max: int) -> Iterator[bytes]:
    """Encode the jobs of a block without referring to their data from Python.

    Even `len(job.payload)` changes the payload's reference count, so that a forked process gets its own copy of that
    memory page. So only the encoder finds out how many jobs fit into its buffer.
    """
    start = 0
    count = len(block)
    while start < len(block):
        # A slice refers to the jobs themselves. For small jobs, their pages are half of the state.
        jobs = block if count >= len(block) else block[start : start + count]
        encoded = _encode_within(jobs, bytes_max)
        if encoded is None and len(jobs) > 1:
            count = len(jobs) // 2
            continue
        start += len(jobs)
        if encoded is None:
            yield from _encode_in_parts(jobs[0])
            continue
        if 2 * len(encoded) < bytes_max:
            count = min(2 * count, len(block) - 1)
        yield from _copy_in_pieces(encoded)
        del encoded  # before the next buffer is allocated


def _encode_within(jobs: list[Job | None], bytes_max: int) -> memoryview | None:
    """The encoded jobs one after another, without the gaps between them; None if they need more than `bytes_max`."""
    buffer = bytearray(bytes_max)
    try:
        with memoryview(buffer):  # a buffer cannot grow while it has a view
            _encoder.encode_into(jobs, buffer)
    except BufferError:
        return None
    view = memoryview(buffer)
    start = len(_array_head(len(jobs)))
    end = 0
    for is_gap, items in groupby(_split(buffer), _NO_JOB.__eq__):
        size = sum(map(len, items))
        if not is_gap:
            view[end : end + size] = view[start : start + size]
            end += size
        start += size
    return view[:end]


def _copy_in_pieces(encoded: memoryview) -> Iterator[bytes]:
    for start in range(0, len(encoded), _PIECE_BYTES):
        yield bytes(encoded[start : start + _PIECE_BYTES])


def load(data: Piece) -> tuple[State, Sessions, IdempotencyStore]:
    """Restore the state from a snapshot, which may be a mapped file. The state does not refer to `data`.

    Raises:
        UnreadableSnapshot: it has another format or is damaged.
    """
    try:
        snapshot = _decode(data)
        if snapshot.format != (PAUSED_FORMAT if snapshot.paused_ms else SNAPSHOT_FORMAT):
            raise UnreadableSnapshot(f"snapshot format {snapshot.format}, this version reads {SNAPSHOT_FORMAT}")
        state = _load_state(snapshot)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UnreadableSnapshot(f"damaged snapshot: {error}") from error
    return state, Sessions.load(snapshot.sessions), IdempotencyStore.load(snapshot.keys, snapshot.clients)


def _load_state(snapshot: Snapshot) -> State:
    state = State()
    state.index, state.now_ms = snapshot.applied_index, snapshot.now_ms
    state.next_id, state.next_token = snapshot.next_id, snapshot.next_token
    state.max_jobs, state.max_bytes, state.memory_bytes = snapshot.max_jobs, snapshot.max_bytes, snapshot.memory_bytes
    state.rules, state.grace, state.defaults_index = rules_at(snapshot.rules), snapshot.grace, snapshot.defaults_index
    state.statistics = None if snapshot.statistics is None else Statistics.load(snapshot.statistics)
    state.erasing, state.erased_ids = deque(snapshot.erasing), dict.fromkeys(snapshot.erased_ids)
    state.erasing_tags = deque(snapshot.erasing_tags or [()] * len(snapshot.erasing))
    state.erasure_notes = snapshot.erasure_notes
    state.erased_index, state.erased_ms = snapshot.erased_index, snapshot.erased_ms
    state.paused_ms = snapshot.paused_ms
    state.early_deletions = snapshot.early_deletions
    state.margin = Margin(snapshot.margin)
    state.has_archiver, state.archiver_ms = snapshot.has_archiver, snapshot.archiver_ms
    state.uniques.load(snapshot.uniques)
    state.deliveries = Deliveries.load(snapshot.deliveries)
    for schedule in snapshot.schedules:
        state.schedules.put(schedule)
    for stored in snapshot.queues:
        state.queues[stored.name] = Queue.load(stored, state.jobs, state.accounts.of(stored.name))
    state.dependencies.ended.extend(snapshot.ended)
    for output in snapshot.outputs:
        state.outputs[output.id] = output
        state.output_ends.move(output.id, 0, output.due_ms)
    for sweep in snapshot.sweeps:
        state.children.add(sweep)
    _load_waitlists(state, snapshot)
    try:
        _load_jobs(state, snapshot.jobs, [record.finished for record in snapshot.queues], snapshot.places)
    except (KeyError, AttributeError) as error:
        raise UnreadableSnapshot(f"damaged snapshot: a job is of a queue it does not hold, {error}") from error
    _load_waiters(state, snapshot.margin)
    state.order_keys.load(state.jobs, snapshot.firsts)
    for record in snapshot.limits:
        queue_limits.update_limit(state, state.shared_limits.load(record))
    for stored in snapshot.queues:
        if stored.turns is not None:
            state.queues[stored.name].as_fair().keep_outdated(stored.turns)
        _load_plans(state, state.queues[stored.name])
    for pattern, max_bytes in snapshot.quotas.items():
        state.accounts.add_quota(pattern, max_bytes, state.schedules.memory())
        state.accounts.quotas[pattern].family_id = snapshot.quota_families.get(pattern, 0)
    turns.load_timers(state)
    return state


def _load_waiters(state: State, record: MarginRecord) -> None:
    for job_id, waiter in record.waiters.items():
        state.add_waiter(state.jobs[job_id], waiter)


def _load_waitlists(state: State, snapshot: Snapshot) -> None:
    """Restore the consumers that wait at limits, and the families that share quotas."""
    state.waitlists.missed, state.families = dict(snapshot.missed_permits), dict(snapshot.families)
    for limit, waiters in snapshot.waitlists:
        for waiter in waiters:
            state.waitlists.add(limit, *waiter)
        state.waitlists.touch(limit)
    state.refused_spawns = dict(snapshot.refused_spawns)
    for family in state.families.values():
        state.family_bytes.update(family.granted)


def skip_given_numbers(data: Piece) -> list[Piece]:
    """Prepare a backup for a new cluster: skip the ids and lease tokens that may have been given since.

    Resources that check fencing tokens then accept the new holders, and no new job gets the id of a
    lost one. The result depends only on `data`, so that all nodes restore the same state.
    """
    parts: list[Piece] = [memoryview(part) for part in _split(data)]
    places = [Snapshot.__struct_fields__.index(name) for name in ("next_id", "next_token")]
    next_id, next_token = (msgspec.msgpack.decode(parts[at], type=int) for at in places)
    for at, number in zip(places, id_ranges.after_restore(next_id, next_token, RESTORE_SKIPS), strict=True):
        parts[at] = _encode(number)
    return [_array_head(len(parts)), *parts]


def _decode_jobs(encoded: Raw) -> Iterator[list[Job]]:
    """Decode an array of jobs, some thousand at a time.

    Jobs share equal texts and numbers, as they did before the snapshot. Otherwise they would take 60 % more memory.
    """
    left = _split(encoded)[::-1]
    names: dict[Any, Any] = {}
    while left:
        jobs = list(map(_decode_job, reversed(left[-_JOBS_AT_A_TIME:])))
        del left[-_JOBS_AT_A_TIME:]
        numbers: dict[int, int] = {}
        name, number = names.setdefault, numbers.setdefault
        for job in jobs:
            job.type, job.queue = name(job.type, job.type), name(job.queue, job.queue)
            job.priority = number(job.priority, job.priority)
            job.created_ms = number(job.created_ms, job.created_ms)
            job.created_index = number(job.created_index, job.created_index)
            if job.lease_token:
                job.consumer = name(job.consumer, job.consumer)
                for field in ("due_ms", "started_ms", "started_index", "finished_ms", "finished_index"):
                    setattr(job, field, number(getattr(job, field), getattr(job, field)))
            if job.group_keys is not None:
                job.group_keys = name(job.group_keys, job.group_keys)
            if job.details is not None:
                job.details.dead_letter_source = name(job.details.dead_letter_source, job.details.dead_letter_source)
        yield jobs


def _load_jobs(state: State, encoded: Raw, finished: list[list[int]], places: list[Place]) -> None:
    """Decode the jobs and add them to all indexes. The queues must exist; `finished` has each queue's finished ids."""
    ready: dict[tuple[str, str, int], list[int]] = {}
    for place in places:
        state.jobs.places.put(int(place), place)
    for jobs in _decode_jobs(encoded):
        for _, consecutive in grouped([job.id - at for at, job in enumerate(jobs)], jobs):
            state.jobs.append([job.id for job in consecutive], consecutive)
        _book_jobs(state, jobs)
        for job in jobs:
            _load_job(state, job, ready)
    for (name, kind, priority), ids in ready.items():
        state.queues[name].ready.append(kind, priority, ids)
    _load_rejoined(state, places)
    for job in sorted([job for job in state.jobs if job.status == IN_PROGRESS], key=lambda job: job.lease_token):
        state.queues[job.queue].leased[job.id] = None
        state.queues[job.queue].demand.count_leased(job, 1)
    for of_queue in finished:
        load_finished(state, of_queue)


def _book_jobs(state: State, jobs: list[Job]) -> None:
    """Count the memory of jobs, for each queue at once."""
    for name, of_queue in by_queue(jobs):
        account = state.queues[name].account
        account.grow(len(of_queue) * BEYOND_SIZE_BYTES)
        book(account, of_queue, size=len(of_queue) * constants.JOB_BYTES + carried_by(of_queue))
        unfinished = len([job for job in of_queue if job.status not in FINISHED])
        state.live += unfinished
        account.reserve(unfinished * RESERVED_FOR_NEW_BYTES)


def _load_rejoined(state: State, places: list[Place]) -> None:
    """Add the ready jobs without keys that were sent to the back of their queue."""
    for place in sorted([place for place in places if isinstance(place, Rejoined)]):
        job = state.jobs[place.id]
        if job.status == QUEUED and job.group_keys is None:
            state.queues[job.queue].ready.put_back(job)


def _load_job(state: State, job: Job, ready: dict[tuple[str, str, int], list[int]]) -> None:
    """Add a job to the indexes. ready: collects the ready jobs without keys, by queue, type and priority."""
    queue = state.queues[job.queue]
    queue.count(job.status, job.type, 1)
    if job.details is not None or job.group_keys is not None:
        keep_texts(job)
    if job.status == QUEUED:
        queue.ready_times.add(job.ready_ms, 1)
        queue.count_ready(job, 1)
    elif job.status == SCHEDULED:
        queue.demand.count_scheduled(job, 1)
    if job.group_keys is not None:
        _load_group_keys(state, queue, job, job.group_keys)
    elif job.status == QUEUED and state.jobs.place_of(job) == job.id:
        ready.setdefault((job.queue, job.ready_type, job.priority), []).append(job.id)
        if job.details is not None:
            queue.ready.append_tags(job, [job.id])
    if job.due_ms:
        state.due.add(job.due_ms, [job.id])
    if job.details is not None:
        _load_details(state, job, job.details)


def _load_details(state: State, job: Job, details: Details) -> None:
    if job.status in WAITING and details.expires_ms:
        state.expiries.add(details.expires_ms, [job.id])
    if job.status == IN_PROGRESS and details.unique is not None:
        state.uniques.lease(job, details.unique)
    state.dependencies.load(job)
    if job.status == QUEUED:
        state.count_begun(state.queues[job.queue], job, 1)
    state.children.note(job)
    state.link_creator(job.id, details.creator_id)
    state.dead_debounced.add(job)
    state.mark_if_failed(job)
    if details.steps:
        state.unread_answers.note(job, state.now_ms)


def _load_group_keys(state: State, queue: Queue, job: Job, group_keys: GroupKeys) -> None:
    if group_keys.shared and job.status in {QUEUED, IN_PROGRESS}:
        queue_limits.enter(state, queue, group_keys)
    if job.status == QUEUED:
        queue.as_fair().put_back(job)
    elif job.status == IN_PROGRESS:
        queue_limits.hold(state, queue, group_keys)


def _load_plans(state: State, queue: Queue) -> None:
    if queue.retention_due_ms:
        state.retention.add(queue.retention_due_ms, [queue.name])
    if state.rules.jobs_follow_queue_settings:
        expiry.build(state, queue)
    if queue.unreached or queue.unreached_keys:
        state.switching.add(queue.name)
    plan_refill(state, queue)
    state.settings_changed(queue)
    if isinstance(queue.ready, FairQueue):
        for limiter in queue.ready.keys.limiters.values():
            plan_key_refill(state, queue, limiter)
