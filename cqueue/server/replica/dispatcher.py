"""Decides which dequeues go to the log, and for how many jobs. The rules are in docs/production/outages.md.

Free slots are filled first, each time at the least busy worker. Only the jobs that remain are a backlog, of which
workers may take some ahead. A plain dequeue counts as an idle worker, and gets its whole count when its turn comes.
Each member divides the jobs by itself, and serves its own dequeues.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from heapq import heapify, heappop, heappush, merge
from itertools import islice
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.handlers.dequeue import needs_index
from cqueue.server.core.state.matching import estimate_wanted
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types.constants import DEQUEUE_JOBS_MAX
from cqueue.server.core.types.jobs import WITH_ERRORS, Job
from cqueue.server.core.types.operations import Dequeue, DequeueKey, Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.replica.requests import Request
from cqueue.server.replica.roster import Claim, Kind, Roster, Tags, Types, Wish, Worker
from cqueue.server.replica.wait_queue import Group, WaitQueue

PATIENCE_S: Final = 0.1
"""How long jobs are left for a worker that is between two dequeues, or that waits at another member."""
COMPARED_MAX: Final = 100
"""Among more workers, only waiting dequeues are compared. Other dequeues get at least their free slots."""
CLAIMS_MAX: Final = 3
"""How many dequeues of one worker are followed at a time. Further dequeues are served like those of other consumers."""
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
        entries = self._entries.pop(request, None)
        if not entries:
            return False
        for table, key, jobs in entries:
            table[key] -= jobs
            if not table[key]:
                table.pop(key)
        return True


class Offer:
    """The ready and incoming jobs that a worker's dequeue can get, and the workers that could run all of these jobs.

    kinds: the queues and types of these jobs. left: how many of these jobs no dequeue of this node is about to get.
    """

    def __init__(self, machine: StateMachine, roster: Roster, supply: Supply, claim: Claim) -> None:
        operation, wish = claim.operation, claim.worker.wish
        new = {}
        if not wish.tags:
            new = {kind: jobs for kind, jobs in supply.incoming.items() if wish.takes(*kind)}
        self.kinds = frozenset([*new, *[kind for kind in ready_kinds(machine, operation.queues) if wish.takes(*kind)]])
        self.key = wish.tags, wish.types, self.kinds
        self._types = {kind for _, kind in self.kinds}
        self._workers, self._slots = roster.rivals(wish, frozenset([queue for queue, _ in self.kinds]), self._types)
        available = machine.available(operation, SEARCHED_MAX if wish.tags else 1 << 30)
        self.left = available + sum(new.values())
        for (tags, types, kinds), jobs in supply.promised.items():
            is_rival = tags == wish.tags and (types is None or types >= self._types)
            if is_rival and all(wish.takes(*kind) for kind in kinds):
                self.left = max(self.left - jobs, 0)
        self._is_first = bool(new) or self.left <= 1
        # For jobs with keys, the estimate 1 may stand for any number.
        unsure = filter(None, map(machine.state.queues.get, operation.queues)) if available == 1 else ()
        self._uncounted = sum([estimate_wanted(it, operation, 1) for it in unsure if isinstance(it.ready, FairQueue)])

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
        if backlog <= 0:
            return shares
        are_all_placed = sum(shares.values()) >= jobs
        for worker in dict.fromkeys(asking):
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


class Dispatcher:
    """Follows each dequeue from its arrival to its response.

    claims: the unanswered dequeues of workers. All other dequeues are *plain*.
    held_back: the groups of workers that leave ready jobs to other workers, and until when they do so at most.
    _outrun: the groups whose jobs other dequeues of this node are about to get. They are checked again afterwards.
    """

    def __init__(self, roster: Roster, waiting: WaitQueue) -> None:
        self._roster, self._waiting = roster, waiting
        self._supply = Supply()
        self.claims: dict[Request, Claim] = {}
        self.held_back: dict[Group, float] = {}
        self._outrun: dict[Group, None] = {}

    def begin(self, request: Request) -> Claim | None:
        """Follow a request, if it is a dequeue that a worker's load has announced."""
        operation, roster = request.operation, self._roster
        if not isinstance(operation, Dequeue):
            return None
        key = ipc.key_of(operation)
        # Consumers may have the same name, so a name stands for a worker only once.
        worker = roster.by_key.get(key) if operation.key else roster.by_key.pop(key, None)
        if worker is None or not operation.count or len(worker.asking) == CLAIMS_MAX:
            return None
        confirming, _ = worker.responses.pop(key, (None, 0))
        claim = Claim(worker, operation, has_lost_nothing=confirming is not None and confirming == operation.key)
        self.claims[request] = worker.asking[request] = claim
        worker.record.consumer = operation.consumer
        roster.set_wish(worker, Wish.of(operation))
        roster.touch(worker)
        return claim

    def replaced_by(self, claim: Claim) -> list[Request]:
        """The dequeues that a worker has given up, because it has used the name in their key again."""
        name = claim.operation.key and claim.operation.key.name
        others = [(request, each.operation.key) for request, each in claim.worker.asking.items() if each is not claim]
        names = {request: key.name for request, key in others if key}
        return [request for request in names if names[request] == name]

    def limit(self, request: Request, machine: StateMachine, now_s: float) -> None:
        """Lower the count of a worker's dequeue that goes to the log as soon as it has arrived."""
        claim, workers = self.claims[request], len(self._roster.by_id)
        # An offer is a large part of a dequeue's cost, and is needless under a backlog that can fill all workers.
        plenty = max(workers * max(claim.operation.count, claim.worker.record.slots), DEQUEUE_JOBS_MAX)
        if workers == 1 or (not claim.operation.tags and machine.available(claim.operation, plenty) == plenty):
            return
        offer = Offer(machine, self._roster, self._supply, claim)
        is_polling = claim.worker.is_idle and not (claim.worker.ended or request.wait_until_s)
        self._grant(request, max(offer.share_on_arrival(claim.worker, now_s), int(is_polling)), offer)

    def join(self, request: Request, machine: StateMachine) -> list[Request]:
        """Count the jobs of an enqueue as ready, so that dequeues can follow it into the same log entry.

        Returns the dequeues for the jobs that no worker waits for. `wake` divides the other jobs in time.
        """
        if not isinstance(operation := request.operation, Enqueue):
            return []
        jobs = filter(_is_ready_at_once, operation.jobs)
        joined: list[Request] = []
        for (queue, kind), count in Counter([(job.queue, job.type) for job in jobs]).items():
            if machine.hands_out_at_once(queue):
                taken = self._waiting.take_oldest(queue, kind, count)
                joined += taken
                left = count - sum([each.operation.count for each in taken])
                self._supply.add(request, self._supply.incoming, (queue, kind), left)
        for dequeue in joined:
            dequeue.deadline_s = request.deadline_s
        return joined

    def wake(self, machine: StateMachine, now_s: float) -> list[Request]:
        """Select the waiting dequeues that try again, oldest first."""
        deadlines_s, self.held_back = self.held_back, {}
        groups = [group for group in self._waiting.candidates | deadlines_s if group.parked]
        self._waiting.candidates.clear()
        plain = [group for group in groups if not group.of_workers]
        woken: list[Request] = []
        for alike in self._by_jobs([group for group in groups if group.of_workers], machine):
            until_s = min([deadlines_s.get(group, inf) for group in alike])
            woken += self._divide(alike, plain, machine, now_s, until_s)
        for group in plain:  # A plain dequeue never leaves a ready job to a worker that may not come.
            count = machine.available(group.operation, group.woken + len(group.parked)) - group.woken
            woken += map(self._waiting.take, group.parked[: max(count, 0)])
        return sorted(woken)

    def _by_jobs(self, groups: list[Group], machine: StateMachine) -> Collection[list[Group]]:
        """Put the groups together that can get the same jobs, because they differ only in queues that are empty."""
        alike: dict[object, list[Group]] = {}
        filling, known = {queue for queue, _ in self._supply.incoming}, machine.state.queues
        for group in groups:
            names = group.operation.queues
            if not filling.isdisjoint(names) or machine.available(group.operation, 1):
                with_jobs = [name for name in known.keys() & names if known[name].ready]
                stocked = filling.intersection(names).union(with_jobs)
                alike.setdefault((frozenset(stocked) or group, group.criteria[1:]), []).append(group)
        return alike.values()

    def _divide(
        self, groups: list[Group], plain: list[Group], machine: StateMachine, now_s: float, until_s: float
    ) -> list[Request]:
        """Divide the jobs of these groups of workers, and take the dequeues that get a share."""
        offer = Offer(machine, self._roster, self._supply, self.claims[groups[0].parked[0]])
        rivals = list(islice(merge(*[each.parked for each in plain if offer.suits(each.operation)]), offer.left))
        waiting = (self.claims[request].worker for group in groups for request in group.parked)
        is_overdue, own = now_s >= until_s, set(groups)
        granted: dict[Request, int] = {}
        for taker, share in offer.shares(waiting, rivals, now_s, is_overdue=is_overdue).items():
            taken = 0
            requests = [taker] if isinstance(taker, Request) else taker.asking
            for request in requests:
                is_offered = request is taker or (request.parked and self._waiting.group_of[request] in own)
                if is_offered and taken < min(share, offer.left):
                    granted[request] = self._grant(request, share - taken, offer)
                    taken += granted[request]
        if sum(granted.values()) >= offer.left:
            self._outrun |= dict.fromkeys(groups)
        else:
            self.held_back |= dict.fromkeys(groups, min(now_s + PATIENCE_S, inf if is_overdue else until_s))
        return list(map(self._waiting.take, granted))

    def _grant(self, request: Request, share: int, offer: Offer) -> int:
        """Let a dequeue take up to `share` jobs. Returns how many jobs it is expected to get."""
        claim = self.claims.get(request)
        count = min(share, claim.operation.count) if claim else share
        if count != request.operation.count:
            set_count(request, count)
        promised = min(count, offer.left)
        self._supply.add(request, self._supply.promised, offer.key, promised)
        if claim:
            claim.promised = promised
            claim.worker.update_rank()
        return promised

    def settle(self, request: Request) -> None:
        """Note that a request is no longer on its way through the log."""
        if self._supply.withdraw(request):
            self._waiting.candidates.update({group: None for group in self._outrun if group.parked})
            self._outrun.clear()
            if claim := self.claims.get(request):
                claim.promised = 0
                claim.worker.update_rank()
        if request.woken:
            self._waiting.settle(request)

    def end(self, request: Request, index: int | None = None, jobs: Collection[Job] = ()) -> None:
        """Stop following a dequeue. It is about to be answered with `jobs` at this log index, or else has failed."""
        if (claim := self.claims.pop(request, None)) is None:
            return
        self.settle(request)
        worker, key = claim.worker, claim.operation.key
        del worker.asking[request]
        confirming = DequeueKey(key.name, key.number + 1, index) if key and index is not None else None
        worker.responses[ipc.key_of(claim.operation)] = confirming, len(jobs)
        if len(worker.responses) > CLAIMS_MAX:
            del worker.responses[next(iter(worker.responses))]
        worker.record.busy += len(jobs)
        if len(worker.record.health) < ipc.HEALTH_TYPES_MAX:
            for kind in {job.type for job in jobs}:
                worker.record.health.setdefault(kind, "ok")
        self._roster.touch(worker)


def _can_take_now(taker: Worker | Request) -> bool:
    if isinstance(taker, Request):
        return True
    return not all(claim.promised for claim in taker.asking.values()) if taker.asking else taker.record.is_asking


def ready_kinds(machine: StateMachine, queues: tuple[str, ...]) -> list[Kind]:
    """The queues and types of the ready jobs in these queues."""
    known = filter(None, map(machine.state.queues.get, queues))
    return [(queue.name, kind.removesuffix(WITH_ERRORS)) for queue in known for kind in queue.ready.all_types()]


def withhold(request: Request, machine: StateMachine) -> None:
    """Let a dequeue with tags ask for no job while the nodes index its jobs; see `core.structures.searches`."""
    if needs_index(machine.state, request.operation):
        request.withheld = request.operation.count
        set_count(request, 0)


def set_count(request: Request, count: int) -> None:
    """Change how many jobs a dequeue asks for."""
    request.body = _with_count(request.body, count)
    request.encoded = ipc.encode(request.body)


def _with_count(operation: Any, count: int) -> Any:
    if isinstance(operation, Dequeue):
        return replace(operation, count=count)
    return replace(operation, operation=_with_count(operation.operation, count))


def _is_ready_at_once(job: NewJob) -> bool:
    return job.options is None or job.options.is_ready_at_once
