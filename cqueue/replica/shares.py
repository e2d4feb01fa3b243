"""Computes how many of the ready jobs each consumer may take.

Free slots are filled first, each time at the least busy worker. Only the jobs that remain are a backlog, of which
workers may take some ahead. A plain dequeue counts as an idle worker, and gets its whole count when its turn comes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import Any, Final

from cqueue.core.state.matching import count_wanted
from cqueue.core.state_machine import StateMachine
from cqueue.core.structures.fair_queue import FairQueue
from cqueue.core.types.constants import DEQUEUE_JOBS_MAX
from cqueue.core.types.jobs import WITH_ERRORS
from cqueue.core.types.operations import Dequeue
from cqueue.replica.requests import Request
from cqueue.replica.roster import Claim, Kind, Roster, Tags, Types, Wish, Worker

PATIENCE_S: Final = 0.1
"""How long jobs are left for a worker that is between two dequeues, or that waits at another member."""
COMPARED_MAX: Final = 100
"""Among more workers, only waiting dequeues are compared. Other dequeues get at least their free slots."""
SEARCHED_MAX: Final = 4 * DEQUEUE_JOBS_MAX
"""Ready jobs with tags are counted up to this number, because that takes a search."""

Shares = dict[Worker | Request, int]


class Supply:
    """The jobs that this node's requests are about to add or take, until the log has applied these requests.

    incoming: the number of new jobs, by `Kind`. promised: the number of jobs that dequeues take, by `Offer.key`.
    """

    def __init__(self) -> None:
        self.incoming: Counter[Kind] = Counter()
        self.promised: Counter[tuple[Tags, Types, frozenset[Kind]]] = Counter()
        self._entries: dict[Request, list[tuple[Counter[Any], object, int]]] = {}

    def add(self, request: Request, table: Counter[Any], key: object, jobs: int) -> None:
        """Count jobs in one of the two tables, until the request is withdrawn."""
        if jobs > 0:
            table[key] += jobs
            self._entries.setdefault(request, []).append((table, key, jobs))

    def withdraw(self, request: Request) -> bool:
        """Stop counting the jobs of a request. Returns whether it had any."""
        entries = self._entries.pop(request, ())
        for table, key, jobs in entries:
            table[key] -= jobs
            if not table[key]:
                table.pop(key)
        return bool(entries)


class Offer:
    """The ready and incoming jobs that a worker's dequeue can get, and the workers that could run all of these jobs.

    kinds: the queues and types of these jobs. left: how many of these jobs no dequeue of this node is about to get.
    """

    def __init__(self, machine: StateMachine, roster: Roster, supply: Supply, claim: Claim) -> None:
        operation, wish = claim.operation, claim.worker.wish
        new = {} if wish.tags else {kind: jobs for kind, jobs in supply.incoming.items() if wish.takes(*kind)}
        self.kinds = frozenset([*new, *[kind for kind in ready_kinds(machine, operation.queues) if wish.takes(*kind)]])
        self.key = wish.tags, wish.types, self.kinds
        self._types = {kind for _, kind in self.kinds}
        self._workers, self._slots = roster.rivals(wish, frozenset([queue for queue, _ in self.kinds]), self._types)
        available = machine.available(operation, SEARCHED_MAX if wish.tags else 1 << 30)
        self.left = max(available + sum(new.values()) - self._promised(supply, wish), 0)
        self._is_first = bool(new) or self.left <= 1
        # For jobs with keys, the estimate 1 may stand for any number.
        self._uncounted = _keyed_jobs(machine, operation) if available == 1 else 0

    def _promised(self, supply: Supply, wish: Wish) -> int:
        total = 0
        for (tags, types, kinds), jobs in supply.promised.items():
            is_rival = tags == wish.tags and (types is None or types >= self._types)
            if is_rival and all(wish.takes(*kind) for kind in kinds):
                total += jobs
        return total

    def suits(self, operation: Dequeue) -> bool:
        """Whether a plain dequeue can get some of the jobs."""
        wish = Wish.of(operation)
        return wish.tags == self.key[0] and any(wish.takes(*kind) for kind in self.kinds)

    def share_on_arrival(self, worker: Worker, now_s: float) -> int:
        """How many jobs a dequeue may take that has not waited."""
        if self.left >= self._slots or not 1 < len(self._workers) <= COMPARED_MAX:
            return self._proportional_share(worker)
        # Each reported job may make another one ready: by its order key, its limit or its dependents.
        return self._compare(self.left + worker.ended, [worker], [], now_s).get(worker, 0)

    def shares(self, waiting: Iterable[Worker], plain: list[Request], now_s: float, *, is_overdue: bool) -> Shares:
        """The shares of waiting dequeues. is_overdue: the other workers have not taken their shares in time."""
        if not self.left:
            return {}
        if is_overdue:
            own = dict.fromkeys(waiting)
            return self._fill(self.left, own.__contains__, plain) or {next(iter(own)): 1}
        if not plain and (self.left >= self._slots or len(self._workers) == 1):
            return {worker: self._proportional_share(worker) for worker in waiting}
        return self._compare(self.left, waiting, plain, now_s)

    def _proportional_share(self, worker: Worker) -> int:
        """A share that needs no comparison, so that the cost of a backlog does not grow with the number of workers."""
        if len(self._workers) == 1 and worker.record.slots:
            return DEQUEUE_JOBS_MAX
        return max(worker.record.slots - worker.record.busy, self.left * worker.record.slots // self._slots)

    def _compare(self, jobs: int, asking: Iterable[Worker], plain: list[Request], now_s: float) -> Shares:
        shares = self._fill(jobs, lambda each: each.record.is_asking or now_s < each.heard_s + PATIENCE_S, plain)
        backlog = max(jobs, self._uncounted) - sum(shares.values())
        if not any(map(_can_take_now, shares)):  # Jobs do not wait for a worker that may never ask again.
            shares = self._fill(min(jobs, 1), _can_take_now, plain)
        are_all_placed = sum(shares.values()) >= jobs
        for worker in dict.fromkeys(asking) if backlog > 0 else ():
            if worker in shares or not are_all_placed:
                shares[worker] = shares.get(worker, 0) + backlog * worker.record.slots // self._slots
        return shares

    def _fill(self, jobs: int, is_present: Callable[[Worker], bool], plain: list[Request]) -> Shares:
        """Give each job to the consumer with the best `Worker.rank`, until no slot is free.

        The age of dequeues counts only if this node is the first to know of the jobs. Otherwise all members divide the
        same jobs, and have to choose in the same way.
        """
        heap: list[Any] = [worker.rank for worker in self._workers if worker.rank]
        heap += [(False, 0.0, request.number, "", request.number, request) for request in plain]
        if not self._is_first:
            heap = [(*rank[:2], 0, *rank[3:]) for rank in heap]
        heapify(heap)
        shares: Shares = {}
        while heap and jobs > 0:
            is_last, used, age, name, busy, taker = heappop(heap)
            if isinstance(taker, Request):
                shares[taker] = taker.operation.count
                jobs -= shares[taker]
            elif not is_last and "failing" in map(taker.record.health.get, self._types):
                heappush(heap, (True, used, age, name, busy, taker))
            elif is_present(taker):
                shares[taker] = shares.get(taker, 0) + 1
                jobs -= 1
                if busy + 1 < taker.record.slots:
                    heappush(heap, (is_last, (busy + 1) / taker.record.slots, age, name, busy + 1, taker))
        return shares


def _can_take_now(taker: Worker | Request) -> bool:
    if isinstance(taker, Request):
        return True
    return not all(claim.promised for claim in taker.asking.values()) if taker.asking else taker.record.is_asking


def ready_kinds(machine: StateMachine, queues: tuple[str, ...]) -> list[Kind]:
    """The queues and types of the ready jobs in these queues."""
    known = filter(None, map(machine.state.queues.get, queues))
    return [(queue.name, kind.removesuffix(WITH_ERRORS)) for queue in known for kind in queue.ready.all_types()]


def _keyed_jobs(machine: StateMachine, operation: Dequeue) -> int:
    known = filter(None, map(machine.state.queues.get, operation.queues))
    return sum([count_wanted(queue, operation, 1) for queue in known if isinstance(queue.ready, FairQueue)])
