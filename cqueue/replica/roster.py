"""Knows the live workers of the cluster: which jobs each takes, how busy it is, and which types of jobs it fails.

A worker states its load with each request, and checks in while it holds jobs. Its node passes the changes on to the
other members. None of this is in the log: a wrong or lost record makes the spread of jobs less even, and nothing else.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from math import inf
from typing import Any, Final

import msgspec
from msgspec import Struct

from cqueue.core.types.jobs import Job
from cqueue.core.types.operations import Dequeue, reaches
from cqueue.core.types.results import Finding
from cqueue.node import ipc
from cqueue.raft.clock import Clock
from cqueue.raft.node import Consensus
from cqueue.replica.requests import Request
from cqueue.text_output import first_of

CHANGES: Final = "workers"
"""The type of the message with the changed records of a member's workers. Members before version 1.0 ignore it."""
TELL_S: Final = 0.02
TELL_UNNEEDED_S: Final = 1.0
"""The least time between two such messages, and the same while no other member has a worker."""
GONE_S: Final = 12.0
"""A worker is gone after this time without a request. A worker that holds jobs checks in every 5 seconds."""
WAITING_GONE_S: Final = 25.0
"""The same for a worker whose dequeue waits at another member. Such a dequeue is renewed every 20 seconds."""
SWEEP_S: Final = 1.0
WORKERS_MAX: Final = 10_000
"""Further workers get no record, and are served like other consumers."""
CHANNELS_MAX: Final = 3
"""How many dequeues of one worker are followed at a time. Further dequeues are served like those of other consumers."""
WATCHERS_MAX: Final = 3
"""Of the workers with one wish, so many of the newest check in while they are idle, to learn of unserved types."""
SAMPLED_MAX: Final = 100
"""A worker that has stepped back learns the types of so many other workers."""

Tags = tuple[tuple[str, str], ...]


class Wish(Struct, array_like=True, frozen=True, cache_hash=True):
    """Which jobs a worker takes. `types` is None for all types."""

    queues: frozenset[str] = frozenset()
    tags: Tags = ()
    types: frozenset[str] | None = frozenset()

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
    """

    id: str
    consumer: str | None = None
    slots: int = 0
    busy: int = 0
    is_asking: bool = False
    health: dict[str, ipc.Health] = {}


class Channel(Struct, eq=False):
    """The consecutive dequeues of a worker that have the same name in their `Dequeue-Key`.

    ended: how many jobs the worker reports along with the next dequeue.
    request, count: the unanswered dequeue, and how many jobs that dequeue asks for.
    promised, offered: how many jobs that dequeue is expected to get in the log, and of which queues and types.
    answered: the number in the key of the last dequeue that this node has answered, and the log index of the response.
    delivered: how many jobs that response had, until the next dequeue shows that the response has arrived.
    """

    worker: Worker
    ended: int = 0
    request: Request | None = None
    count: int = 0
    promised: int = 0
    offered: Collection[tuple[str, str]] = ()
    answered: tuple[int, int] | None = None
    delivered: int = 0


class Worker(Struct, eq=False):
    """A worker as this node sees it. Times are monotonic seconds.

    member: the member at which the worker is, or None for this node. The later fields concern only this node's workers.
    channels: by their names. asking: the channel of each unanswered dequeue, oldest first.
    has_free_slot: whether the worker has begun to wait, which takes a free slot, and has got no job since.
    """

    record: Record
    wish: Wish = Wish()
    heard_s: float = 0.0
    member: str | None = None
    channels: dict[str, Channel] = {}
    asking: dict[Request, Channel] = {}
    has_free_slot: bool = False

    @property
    def is_idle(self) -> bool:
        """Whether the worker asks for a job, and has a free slot for it."""
        return self.record.is_asking and self.record.busy < self.record.slots


_decode_changes: Final = msgspec.msgpack.Decoder(list[tuple[Wish, list[Record]]]).decode


class Roster:
    """The workers of all members.

    _teams: the workers by their wish. _wishes: the wishes by queue and tags.
    _changed: this node's workers whose records the other members lack.
    gone: the consumer names of the last workers that were forgotten.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._consensus: Consensus
        self.by_id: dict[str, Worker] = {}
        self.by_key: dict[str, Channel] = {}
        self._teams: dict[Wish, dict[Worker, None]] = {}
        self._wishes: dict[tuple[str, Tags], dict[Wish, None]] = {}
        self._changed: dict[Worker, None] = {}
        self._idle: set[Worker] = set()
        self.gone: dict[str | None, None] = {}
        self._told_s = self._swept_s = self._heard_of_others_s = -inf

    def attach(self, consensus: Consensus) -> None:
        """Exchange records with the members of this consensus."""
        self._consensus = consensus
        consensus.on_message(CHANGES, self._on_changes)

    def note_load(self, load: ipc.Load) -> Worker | None:
        """Record the load of a worker at this node. Returns None if there are too many workers."""
        worker = self._find_or_add(load.worker)
        if worker is None:
            return None
        worker.member = None
        busy = load.busy
        if load.key is not None and (channel := self._channel_of(worker, load.key)):
            channel.ended, channel.delivered = load.ended, 0
            # The load lacks the jobs of the other channels' responses, if those were still on their way.
            uncounted_max = 0 if load.ended else sum([each.delivered for each in worker.channels.values()])
            busy = max(busy, min(worker.record.busy, busy + uncounted_max))
        worker.record.slots, worker.record.busy = load.slots, busy
        self.touch(worker)
        return worker

    def _channel_of(self, worker: Worker, name: str) -> Channel | None:
        """The channel with this name. At the limit, a new channel replaces the oldest one that has no dequeue."""
        if name in worker.channels:
            return worker.channels[name]
        if len(worker.asking) == CHANNELS_MAX:
            return None
        if len(worker.channels) == CHANNELS_MAX:
            unused = next(key for key, channel in worker.channels.items() if channel.request is None)
            del worker.channels[unused]
            self.by_key.pop(unused, None)
        worker.channels[name] = self.by_key[name] = Channel(worker)
        return worker.channels[name]

    def _find_or_add(self, worker_id: str) -> Worker | None:
        if worker_id not in self.by_id and len(self.by_id) < WORKERS_MAX:
            self.by_id[worker_id] = Worker(Record(worker_id))
        return self.by_id.get(worker_id)

    def touch(self, worker: Worker) -> None:
        """Note that a worker of this node is alive, and that its record has changed."""
        worker.record.is_asking = bool(worker.asking)
        if worker.asking and worker.has_free_slot:  # The dequeue may have overtaken a report with an older load.
            worker.record.busy = max(min(worker.record.busy, worker.record.slots - 1), 0)
        worker.heard_s = self._clock.monotonic_s()
        self._changed[worker] = None
        self._note_if_idle(worker)

    def _note_if_idle(self, worker: Worker) -> None:
        if worker.is_idle:
            self._idle.add(worker)
        else:
            self._idle.discard(worker)

    def set_wish(self, worker: Worker, wish: Wish) -> None:
        """Record which jobs a worker takes."""
        old = worker.wish
        if wish == old:
            return
        if old.queues:
            del self._teams[old][worker]
            if not self._teams[old]:
                self._drop_team(old)
        worker.wish = wish
        for queue in wish.queues:
            self._teams.setdefault(wish, {})[worker] = None
            self._wishes.setdefault((queue, wish.tags), {})[wish] = None

    def _drop_team(self, wish: Wish) -> None:
        del self._teams[wish]
        for queue in wish.queues:
            del self._wishes[queue, wish.tags][wish]
            if not self._wishes[queue, wish.tags]:
                del self._wishes[queue, wish.tags]

    def wishes_beside(self, wish: Wish) -> list[Wish]:
        """The wishes that have the same tags as `wish`, and a queue in common with it."""
        return list({each: None for queue in sorted(wish.queues) for each in self._wishes.get((queue, wish.tags), ())})

    def count_beside(self, wish: Wish) -> int:
        """How many workers have the `wishes_beside` this wish."""
        return sum([len(self._teams[each]) for each in self.wishes_beside(wish)])

    def workers_with(self, wishes: Iterable[Wish]) -> list[Worker]:
        """The workers that have one of these wishes, and are not stopping."""
        return [worker for wish in wishes for worker in self._teams[wish] if worker.record.slots]

    def takers_of(self, job: Job) -> Iterator[Worker]:
        """The workers that take a job, also those that are busy, stopping or have stepped back."""
        tags = (job.details and job.details.tags) or {}
        for wish, team in self._teams.items():
            if job.queue in wish.queues and tags.items() >= set(wish.tags):
                # The types of a worker are unknown until its first dequeue.
                has_type = not wish.types or job.type in wish.types
                yield from (worker for worker in team if has_type or job.type in worker.record.health)

    def consumers_of(self, queue: str) -> set[str | None]:
        """The consumer names of the workers of a queue."""
        return {each.record.consumer for wish, team in self._teams.items() if queue in wish.queues for each in team}

    def slots(self) -> list[ipc.Slots]:
        """The slots of each worker that is not stopping. Jobs beyond the slots are prefetched, and do not count."""
        workers = [(each.record, sorted(each.wish.queues)) for each in self.workers_with(self._teams)]
        return [ipc.Slots(each.consumer, queues, each.slots, min(each.busy, each.slots)) for each, queues in workers]

    # -- check-ins ---------------------------------------------------------------------------------

    def check_in(self, worker: Worker, given: ipc.CheckIn) -> ipc.Advice:
        """Record how a worker's jobs fare, and compare the worker with the other workers."""
        worker.record.consumer, worker.record.health = given.wanted.consumer, given.health
        wish = Wish.of(given.wanted)
        self.set_wish(worker, Wish(wish.queues, wish.tags, worker.wish.types))
        troubled = [kind for kind, health in given.health.items() if health != "ok"]
        wider = [each for each in self.wishes_beside(wish) if each.queues >= wish.queues] if troubled else []
        # A worker's health covers all its queues, so the caller may learn of that health only if it may use them all.
        alike = self.workers_with([each for each in wider if all(reaches(given.scope, name) for name in each.queues)])
        ok_elsewhere = [kind for kind in troubled if any(_runs_well(other, kind) for other in alike)]
        return ipc.Advice(
            give_back=self._has_idle_taker(worker, given),
            ok_elsewhere=ok_elsewhere,
            ready_types=_types_run_by(alike) if ok_elsewhere else [],
            watch=worker in islice(reversed(self._teams[worker.wish]), WATCHERS_MAX),
        )

    def _has_idle_taker(self, worker: Worker, given: ipc.CheckIn) -> bool:
        waiting = [(queue, kind) for queue, kind in given.waiting if reaches(given.scope, queue)]
        idle = {other.wish for other in self._idle if other is not worker} if waiting else ()
        return any(each.takes(*kind) for each in idle if each.tags in {(), worker.wish.tags} for kind in waiting)

    def findings(self) -> Iterator[Finding]:
        """One problem for each queue in which workers have stepped back."""
        by_queue: dict[str, list[str]] = {}
        for worker in self.workers_with(self._teams):
            record = worker.record
            kinds = [kind for kind, health in record.health.items() if health == "stepped_back"]
            for queue in sorted(worker.wish.queues) if kinds else ():
                by_queue.setdefault(queue, []).append(
                    f"{record.consumer or 'an unnamed worker'} ({first_of(sorted(kinds), 3)})"
                )
        return (
            Finding("worker_stepped_back", queue, detail=first_of(sorted(names), 3))
            for queue, names in by_queue.items()
        )

    # -- other members -----------------------------------------------------------------------------

    @property
    def due_s(self) -> float:
        """When `advance` has changes to send."""
        if not self._changed:
            return inf
        is_needed = self._told_s < self._heard_of_others_s + WAITING_GONE_S
        return self._told_s + (TELL_S if is_needed else TELL_UNNEEDED_S)

    def advance(self, now_s: float) -> None:
        """Send the changed records to the other members, and forget the workers that are gone."""
        if now_s >= self.due_s:
            self._told_s = now_s
            self._tell_changes()
        if now_s >= self._swept_s + SWEEP_S:
            self._swept_s = now_s
            reached = {None, *self._linked()}
            for worker in [each for each in self.by_id.values() if not each.asking]:
                gone_s = WAITING_GONE_S if worker.record.is_asking else GONE_S
                if worker.member not in reached or now_s > worker.heard_s + gone_s:
                    self._forget(worker)

    def _forget(self, worker: Worker) -> None:
        self.set_wish(worker, Wish())
        for name in worker.channels:
            self.by_key.pop(name, None)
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
            teams.setdefault(worker.wish, []).append(worker.record)
        self._changed.clear()
        for member in self._linked():
            self._consensus.send_message(member, CHANGES, teams=ipc.encode(list(teams.items())))

    def _on_changes(self, member: str, message: dict[str, Any]) -> None:
        now_s = self._heard_of_others_s = self._clock.monotonic_s()
        for wish, records in _decode_changes(message["teams"]):
            for record in records:
                worker = self._find_or_add(record.id)
                if worker is None or (not worker.asking and worker in self._changed):  # this node may know more
                    continue
                if not worker.asking:
                    worker.record, worker.member, worker.heard_s = record, member, now_s
                    self._note_if_idle(worker)
                    self.set_wish(worker, wish if wish.queues else worker.wish)
                elif not record.is_asking:
                    # Behind a load balancer, the reports of a worker reach other members than its dequeue does.
                    worker.record = record
                    self.touch(worker)


def _types_run_by(workers: list[Worker]) -> list[str]:
    """The types that these workers have had lately. They may hold prefetched jobs of a type that has no ready job."""
    return sorted({kind for worker in workers[:SAMPLED_MAX] for kind in worker.record.health})


def _runs_well(worker: Worker, kind: str) -> bool:
    """Whether a worker runs a type without failing. An idle worker counts until it has tried, which it does at once."""
    if kind in worker.record.health:
        return worker.record.health[kind] == "ok"
    return worker.is_idle and (worker.wish.types is None or kind in worker.wish.types)
