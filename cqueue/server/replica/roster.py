"""Knows the live workers of the cluster: which jobs each takes, how busy it is, and which types of jobs it fails.

A worker states its load with each request, and checks in while it holds jobs. Its node passes the changes on to the
other members. None of this is in the log: a wrong or lost record makes the spread of jobs less even, and nothing else.
"""

from __future__ import annotations  # msgspec 0.20 evaluates the annotations of a struct as it is defined

from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from itertools import islice
from math import inf
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Dequeue, DequeueKey, reaches
from cqueue.server.core.types.results import Finding
from cqueue.server.node import ipc
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.locations import Locations
from cqueue.server.replica.requests import Request
from cqueue.server.replica.wait_queue import remove_from
from cqueue.text.formatting import first_of

TELL_S: Final = 0.02
"""The least time between two such messages. While no other member has a worker, that time is `SWEEP_S`."""
GONE_S: Final = 12.0
"""A worker is gone after this time without a request. A worker that holds jobs checks in every 5 seconds."""
WAITING_GONE_S: Final = 25.0
"""The same for a worker whose dequeue waits at another member. Such a dequeue is renewed every 20 seconds."""
SWEEP_S: Final = 1.0
WORKERS_MAX: Final = 10_000
"""Further workers get no record, and are served like other consumers."""
WATCHERS_MAX: Final = 3
"""Of the workers with one wish, so many of the newest check in while they are idle, to learn of unserved types."""

Tags = tuple[tuple[str, str], ...]
Types = frozenset[str] | None
Kind = tuple[str, str]
"""The queue and the type of a job."""


class Wish(Struct, array_like=True, frozen=True, cache_hash=True):
    """Which jobs a worker takes. `types` is None for all types."""

    queues: frozenset[str] = frozenset()
    tags: Tags = ()
    types: Types = frozenset()

    @classmethod
    def of(cls, operation: Dequeue) -> Wish:
        """The jobs that a dequeue asks for."""
        types = None if operation.types is None else frozenset(operation.types)
        return cls(frozenset(operation.queues), tuple(sorted((operation.tags or {}).items())), types)

    def takes(self, queue: str, kind: str) -> bool:
        """Whether the worker takes jobs of this queue and type."""
        return queue in self.queues and (self.types is None or kind in self.types)


class Record(Struct, array_like=True):
    """What all members know of a worker.

    slots, busy: how many jobs the worker can run, and how many it has. A worker that stops has no slots.
    is_asking: whether a dequeue of the worker is at its node.
    health: how the types of jobs fare that the worker has run lately.
    sequence, health_sequence: the `ipc.Load.sequence` of the requests that have brought the load and the health.
    left_out: the `ipc.LeftOut` of each type that the worker does not ask for. It comes with the health.
    """

    id: str
    consumer: str | None = None
    slots: int = 0
    busy: int = 0
    is_asking: bool = False
    health: dict[str, ipc.Health] = {}
    sequence: int = 0
    health_sequence: int = 0
    left_out: dict[str, str] = {}

    def names(self, kind: str) -> bool:
        """Whether the worker's last check-in has named a type, which its dequeues may lack."""
        return kind in self.health or kind in self.left_out


class Claim(Struct, eq=False):
    """An unanswered dequeue of a worker, with its original count.

    has_lost_nothing: whether this node's last response under the name in the dequeue's key has arrived.
    promised: how many jobs the dequeue is expected to get in the log.
    """

    worker: Worker
    operation: Dequeue
    has_lost_nothing: bool
    promised: int = 0


class Worker(Struct, eq=False):
    """A worker as this node sees it. Times are monotonic seconds.

    rank: (is failing, share of slots in use, age of the oldest dequeue, id, jobs, worker); None without a free slot.
    member: the member at which the worker is, or None for this node. The later fields concern only this node's workers.
    key, ended: those of the last `ipc.Load` that has announced a dequeue.
    responses: by `ipc.Load.key`, the key that will confirm the last response, and the number of its jobs.
    """

    record: Record
    wish: Wish = Wish()
    heard_s: float = 0.0
    rank: tuple[bool, float, float, str, int, Worker] | None = None
    member: str | None = None
    asking: dict[Request, Claim] = {}
    key: str = ""
    ended: int = 0
    responses: dict[str, tuple[DequeueKey | None, int]] = {}

    def update_rank(self) -> None:
        """Compute the rank once for each change, and not for each job."""
        busy, slots, age = self.record.busy, self.record.slots, inf
        for request, claim in self.asking.items():
            busy, age = busy + claim.promised, min(age, request.number)
        self.rank = (False, busy / slots, age, self.record.id, busy, self) if busy < slots else None

    @property
    def is_idle(self) -> bool:
        """Whether the worker asks for a job, and has a free slot for it."""
        return self.record.is_asking and self.record.busy < self.record.slots


_decode_changes: Final = msgspec.msgpack.Decoder(list[tuple[msgspec.Raw, list[Record]]]).decode
_decode_wish: Final = lru_cache(1_000)(msgspec.msgpack.Decoder(Wish).decode)  # Each message repeats the same wishes.


class Roster:
    """The workers of all members.

    by_key: the workers by their `key`.
    _rivals: by queues and tags, the workers with equal types and their slots; cached until either changes.
    _teams: the workers by each of their queues with their tags, and then by their wish.
    _changed: this node's workers whose records the other members lack.
    gone: the consumer names of the last workers that were forgotten.
    locations: where the workers' long jobs are in their code.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._consensus: Consensus
        self.by_id: dict[str, Worker] = {}
        self.by_key: dict[str, Worker] = {}
        self._rivals: dict[tuple[frozenset[str], Tags], list[tuple[list[Worker], int]]] = {}
        self._teams: dict[tuple[str, Tags], dict[Wish, dict[Worker, None]]] = {}
        self._changed: dict[Worker, None] = {}
        self._idle: set[Worker] = set()
        self.gone: dict[str | None, None] = {}
        self.locations = Locations(clock)
        self._told_s = self._swept_s = self._heard_of_others_s = -inf

    def attach(self, consensus: Consensus) -> None:
        """Exchange records with the members of this consensus."""
        self._consensus = consensus
        consensus.on_message("workers", self._on_changes)
        self.locations.attach(consensus)

    def note_load(self, load: ipc.Load) -> Worker | None:
        """Record the load of a worker at this node. Returns None if there are too many workers."""
        worker = self._find_or_add(load.worker)
        if worker is None:
            return None
        busy = load.busy
        if load.key is not None:
            self.by_key.pop(worker.key, None)
            worker.key, worker.ended = load.key, load.ended
            self.by_key[load.key] = worker
            # The load lacks the jobs of the other responses, if those were still on their way. The record has these
            # jobs, but is outdated if it lacks a report.
            if not load.ended and load.sequence <= worker.record.sequence + 1:
                uncounted_max = sum([jobs for key, (_, jobs) in worker.responses.items() if key != load.key])
                busy = max(busy, min(worker.record.busy, busy + uncounted_max))
        if self._set_load(worker, load.sequence, busy, load.slots):
            self.touch(worker)
        return worker

    def _set_load(self, worker: Worker, sequence: int, busy: int, slots: int) -> bool:
        """Take over a load from a request or from another member. Returns False if a newer load is known."""
        record = worker.record
        if 0 < sequence < record.sequence:
            return False
        if 0 < sequence == record.sequence:  # One member has added the jobs that it has delivered since.
            busy = max(busy, record.busy)
        elif not sequence and worker.asking:  # The order is unknown, but a worker gets no busier while it waits.
            busy = min(busy, record.busy)
        if slots != record.slots:
            self._rivals.clear()
        record.sequence, record.busy, record.slots = sequence, busy, slots
        return True

    def _find_or_add(self, worker_id: str) -> Worker | None:
        if worker_id not in self.by_id and len(self.by_id) < WORKERS_MAX:
            self.by_id[worker_id] = Worker(Record(worker_id))
        return self.by_id.get(worker_id)

    def touch(self, worker: Worker) -> None:
        """Note that a worker is at this node, and that the other members lack its record."""
        self._changed[worker] = None
        self._locate(worker, None, is_asking=bool(worker.asking))

    def _locate(self, worker: Worker, member: str | None, *, is_asking: bool) -> None:
        worker.member, worker.record.is_asking, worker.heard_s = member, is_asking, self._clock.monotonic_s()
        worker.update_rank()
        if worker.is_idle:
            self._idle.add(worker)
        else:
            self._idle.discard(worker)

    def set_wish(self, worker: Worker, wish: Wish) -> None:
        """Record which jobs a worker takes."""
        if wish == worker.wish:
            return
        self._rivals.clear()
        for queue in worker.wish.queues:
            remove_from(self._teams, (queue, worker.wish.tags), worker.wish, worker)
        worker.wish = wish
        for queue in wish.queues:
            self._teams.setdefault((queue, wish.tags), {}).setdefault(wish, {})[worker] = None

    def rivals(self, wish: Wish, queues: frozenset[str], types: set[str]) -> tuple[list[Worker], int]:
        """The workers with the tags of `wish` that take all these queues and types, and their slots, at least 1.

        Without jobs, these are the workers of the wish's most popular queue that share a type with it.
        """
        if not queues:
            queues = frozenset([max(sorted(wish.queues), key=lambda queue: len(self._teams[queue, wish.tags]))])
        if (queues, wish.tags) not in self._rivals:
            teams: dict[Types, list[Worker]] = {}
            for other, team in min([self._teams[queue, wish.tags] for queue in queues], key=len).items():
                if not other.queues >= queues:
                    continue
                if active := [each for each in team if each.record.slots]:
                    teams.setdefault(other.types, []).extend(active)
            self._rivals[queues, wish.tags] = [(it, sum(each.record.slots for each in it)) for it in teams.values()]
        workers, slots = [], 0
        for equals, their_slots in self._rivals[queues, wish.tags]:
            if _competes(equals[0].wish.types, wish, types):
                workers += equals
                slots += their_slots
        return workers, max(slots, 1)

    def takers_of(self, job: Job) -> Iterator[Worker]:
        """The workers that take a job, also those that are busy, stopping or have stepped back."""
        tags = (job.details and job.details.tags) or {}
        for wish, team in self._teams_of(job.queue):
            if tags.items() >= set(wish.tags):
                # The types of a worker are unknown until its first dequeue.
                has_type = not wish.types or job.type in wish.types
                yield from (worker for worker in team if has_type or worker.record.names(job.type))

    def workers_of(self, queue: str) -> list[Worker]:
        """The workers of a queue that are not stopping."""
        workers = [each for _, team in self._teams_of(queue) for each in team]
        return [each for each in workers if each.record.slots]

    def consumers_of(self, queue: str) -> set[str | None]:
        """The consumer names of the workers of a queue."""
        return {each.record.consumer for _, team in self._teams_of(queue) for each in team}

    def _teams_of(self, queue: str) -> Iterator[tuple[Wish, dict[Worker, None]]]:
        for (name, _), teams in self._teams.items():
            if name == queue:
                yield from teams.items()

    def slots(self) -> list[ipc.Slots]:
        """The slots of each worker that is not stopping. Jobs beyond the slots are prefetched, and do not count."""
        workers = [(each.record, sorted(each.wish.queues)) for each in self.by_id.values() if each.record.slots]
        return [ipc.Slots(it.consumer, queues, it.slots, min(it.busy, it.slots)) for it, queues in workers if queues]

    # -- check-ins ---------------------------------------------------------------------------------

    def check_in(self, worker: Worker, given: ipc.CheckIn, ready_kinds: Callable[[], list[Kind]]) -> ipc.Advice:
        """Record how a worker's jobs fare, and compare the worker with the other workers."""
        worker.record.consumer = given.wanted.consumer
        worker.record.health, worker.record.health_sequence = given.health, given.load.sequence
        worker.record.left_out = dict(given.left_out)
        self.touch(worker)
        wish = Wish.of(given.wanted)
        self.set_wish(worker, Wish(wish.queues, wish.tags, worker.wish.types))
        troubled = [kind for kind, health in given.health.items() if health != "ok"]
        ready = ready_kinds()
        stocked = frozenset([queue for queue, kind in ready if kind in troubled])
        wider = self.rivals(Wish(wish.queues, wish.tags, None), stocked, set())[0] if troubled else []
        # A worker's health covers all its queues, so the caller may learn of that health only if it may use them all.
        in_scope = partial(reaches, given.scope)
        alike = [each for each in wider if all(map(in_scope, each.wish.queues))]
        ok_elsewhere = [kind for kind in troubled if _runs_well_at(alike, kind)]
        # Other workers may hold prefetched jobs of a type that has no ready job.
        held = {kind for other in alike for kind in other.record.health}
        types = sorted([kind for _, kind in ready]) + sorted(held if ok_elsewhere else ())
        return ipc.Advice(
            give_back=self._has_idle_taker(worker, given),
            ok_elsewhere=ok_elsewhere,
            ready_types=list(dict.fromkeys(types))[: ipc.HEALTH_TYPES_MAX],
            watch=worker in islice(reversed(self._teams[min(wish.queues), wish.tags][worker.wish]), WATCHERS_MAX),
        )

    def _has_idle_taker(self, worker: Worker, given: ipc.CheckIn) -> bool:
        waiting = [(queue, kind) for queue, kind in given.waiting if reaches(given.scope, queue)]
        if not waiting:
            return False
        idle = {other.wish for other in self._idle if other is not worker}
        takers = [each for each in idle if each.tags in {(), worker.wish.tags}]
        return any(each.takes(*kind) for each in takers for kind in waiting)

    def findings(self, failures_in: Callable[[str], int] = lambda _: 0) -> Iterator[Finding]:
        """Name each worker that has stepped back once, under its queue with the most recent failures."""
        by_queue: dict[str, set[str]] = {}
        for worker in self.by_id.values():
            name = worker.record.consumer or "an unnamed worker"
            kinds = [kind for kind, health in worker.record.health.items() if health == "stepped_back"]
            if kinds and worker.record.slots and worker.wish.queues:
                queue = max(sorted(worker.wish.queues), key=failures_in)
                by_queue.setdefault(queue, set()).add(f"{name} ({first_of(sorted(kinds), 3)})")
        for queue, names in by_queue.items():
            yield Finding("worker_stepped_back", queue, detail=first_of(sorted(names), 3))

    # -- other members -----------------------------------------------------------------------------

    @property
    def due_s(self) -> float:
        """When `advance` has changes to send."""
        if not self._changed:
            return inf
        is_needed = self._told_s < self._heard_of_others_s + WAITING_GONE_S
        return self._told_s + (TELL_S if is_needed else SWEEP_S)

    def advance(self, now_s: float) -> None:
        """Send the changed records to the other members, and forget the workers that are gone."""
        if now_s >= self.due_s:
            self._told_s = now_s
            self._tell_changes()
        if now_s >= self._swept_s + SWEEP_S:
            self._swept_s = now_s
            self.locations.forget_old(now_s)
            self._rivals.clear()
            reached = {None, *self._linked()}
            for worker in [each for each in self.by_id.values() if not each.asking]:
                gone_s = WAITING_GONE_S if worker.record.is_asking else GONE_S
                if worker.member not in reached or now_s > worker.heard_s + gone_s:
                    self._forget(worker)

    def _forget(self, worker: Worker) -> None:
        self.set_wish(worker, Wish())
        worker.rank = None  # It refers to the worker.
        self.by_key.pop(worker.key, None)
        self._changed.pop(worker, None)
        self._idle.discard(worker)
        del self.by_id[worker.record.id]
        self.gone[worker.record.consumer] = None
        if len(self.gone) > WORKERS_MAX:
            del self.gone[next(iter(self.gone))]

    def _linked(self) -> list[str]:
        return [member for member, is_linked in self._consensus.peer_states if is_linked]

    def _tell_changes(self) -> None:
        teams: dict[Wish, list[Record]] = {}
        for worker in self._changed:
            teams.setdefault(worker.wish, []).append(replace(worker.record, is_asking=bool(worker.asking)))
        self._changed.clear()
        for member in self._linked():
            self._consensus.send_message(member, "workers", teams=ipc.encode(list(teams.items())))

    def _on_changes(self, member: str, message: messages.Workers) -> None:
        self._heard_of_others_s = self._clock.monotonic_s()
        for encoded, records in _decode_changes(message["teams"]):
            wish = _decode_wish(bytes(encoded))
            for record in records:
                worker = self._find_or_add(record.id)
                if worker is None:
                    continue
                # Without a sequence number, a load that has just arrived here is probably the newer one.
                if record.sequence or worker.asking or worker not in self._changed:
                    self._merge(worker, record, wish, member)

    def _merge(self, worker: Worker, record: Record, wish: Wish, member: str) -> None:
        """Keep the newer parts of two records. Behind a load balancer, the requests of a worker reach all members."""
        if not record.sequence or record.health_sequence >= worker.record.health_sequence:
            worker.record.health, worker.record.health_sequence = record.health, record.health_sequence
            worker.record.left_out = record.left_out
        waits_elsewhere = worker.record.is_asking and worker.member not in {None, member}
        if waits_elsewhere and not record.is_asking and 0 < record.sequence == worker.record.sequence:
            return  # The member with the worker's dequeue has already passed this load on.
        if not self._set_load(worker, record.sequence, record.busy, record.slots):
            return
        if not worker.asking:
            worker.record.consumer = record.consumer or worker.record.consumer
            self.set_wish(worker, wish if wish.queues else worker.wish)
            self._locate(worker, member, is_asking=record.is_asking)
        elif record.is_asking:
            self._locate(worker, None, is_asking=True)
        else:
            self.touch(worker)  # The other members have to learn that the worker still waits here.


def _runs_well(worker: Worker, kind: str) -> bool:
    """Whether a worker runs a type without failing. An idle worker counts until it has tried, which it does at once."""
    if kind in worker.record.health:
        return worker.record.health[kind] == "ok"
    return worker.is_idle and (worker.wish.types is None or kind in worker.wish.types)


def _runs_well_at(workers: list[Worker], kind: str) -> bool:
    return any(_runs_well(worker, kind) for worker in workers)


def _competes(taken: Types, wish: Wish, types: set[str]) -> bool:
    """Whether workers that take the types `taken` can run all `types`, and share a type with `wish`."""
    if taken is None:
        return True
    shares_a_type = not wish.types or not taken.isdisjoint(wish.types)
    return shares_a_type and taken >= types
