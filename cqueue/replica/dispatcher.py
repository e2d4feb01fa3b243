"""Decides which dequeues go to the log, and for how many jobs. The rules are in docs/reference/fleets.md.

`WaitQueue` knows which dequeues wait, `Roster` knows the workers, and `Offer` computes their shares. Only the
dispatcher acts on these facts. Each member divides the jobs by itself, and serves its own dequeues.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from heapq import merge
from itertools import islice
from math import inf
from typing import Any

from msgspec.structs import replace

from cqueue.core.state_machine import StateMachine
from cqueue.core.types.constants import DEQUEUE_JOBS_MAX
from cqueue.core.types.jobs import Job
from cqueue.core.types.operations import Dequeue, Enqueue
from cqueue.node import ipc
from cqueue.replica.requests import Request
from cqueue.replica.roster import Claim, Roster
from cqueue.replica.shares import PATIENCE_S, Offer, Supply
from cqueue.replica.wait_queue import Group, WaitQueue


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
        """Follow a request, if it is the dequeue of a worker."""
        operation = request.operation
        if isinstance(operation, Dequeue) and (claim := self._roster.begin(request, operation)):
            self.claims[request] = claim
        return self.claims.get(request)

    def replaced_by(self, claim: Claim) -> list[Request]:
        """The dequeues that a worker has given up, because it has used the name in their key again."""
        name = claim.operation.key and claim.operation.key.name
        others = [(request, each.operation.key) for request, each in claim.worker.asking.items() if each is not claim]
        return [request for request, key in others if key and key.name == name]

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
        if not (self._waiting.consumers or self._roster.by_id):
            return []
        operation = request.operation
        if not isinstance(operation, Enqueue):
            return []
        jobs = [job for job in operation.jobs if job.options is None or job.options.is_ready_at_once]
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
                stocked = frozenset(
                    [name for name in names if name in filling or (name in known and known[name].ready)]
                )
                alike.setdefault((stocked or group, group.criteria[1:]), []).append(group)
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
            for request in [taker] if isinstance(taker, Request) else taker.asking:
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
            request.body = _with_count(request.body, count)
            request.encoded = ipc.encode(request.body)
        promised = min(count, offer.left)
        self._supply.add(request, self._supply.promised, offer.key, promised)
        if claim:
            claim.promise(promised)
        return promised

    def settle(self, request: Request) -> None:
        """Note that a request is no longer on its way through the log."""
        if self._supply.withdraw(request):
            self._waiting.candidates.update({group: None for group in self._outrun if group.parked})
            self._outrun.clear()
            if request in self.claims:
                self.claims[request].promise(0)
        if request.woken:
            self._waiting.settle(request)

    def end(self, request: Request, index: int | None = None, jobs: Collection[Job] = ()) -> None:
        """Stop following a dequeue. It is about to be answered with `jobs` at this log index, or else has failed."""
        if request in self.claims:
            self.settle(request)
            self._roster.end(request, self.claims.pop(request), index, jobs)


def _with_count(operation: Any, count: int) -> Any:
    if isinstance(operation, Dequeue):
        return replace(operation, count=count)
    return replace(operation, operation=_with_count(operation.operation, count))
