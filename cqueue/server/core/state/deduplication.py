"""Remembers what was done already, so that a repetition does no harm: batches of replicas, and dequeues of clients."""

from collections import OrderedDict
from collections.abc import Sequence

from msgspec import Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import DequeueKey


class SessionState(Struct, array_like=True):
    """The batches of one replica process to skip: all numbers below `done_below`, and those already `applied`."""

    id: int
    done_below: int
    applied: list[int]


class Sessions:
    """Records the applied batches of operations of each replica process (session), so that none is applied twice.

    A proposal can fail although it was committed, so a replica proposes a batch again until it sees it applied. A
    session is one run of one replica process. It numbers its batches from 1, and each batch carries `done_below`: the
    session no longer waits for any earlier batch. Every replica skips batches below that number or already applied.

    Source: Raft dissertation (Ongaro 2014) 6.3, with a window instead of a single last number, so that several batches
    can be in flight and arrive in any order.
    """

    __slots__ = ("_by_id",)

    def __init__(self) -> None:
        self._by_id: OrderedDict[int, SessionState] = OrderedDict()

    def __contains__(self, session_id: int) -> bool:
        return session_id in self._by_id

    def accept(self, session_id: int, number: int, done_below: int) -> bool:
        """Whether to apply batch `number` now; if so, it is recorded as applied.

        A session starts with batch 1. Any other number of an unknown session belongs to one that
        was dropped, and may have been applied before: it is refused.
        """
        session = self._by_id.get(session_id)
        if session is None:
            if number != 1:
                return False
            session = self._by_id[session_id] = SessionState(session_id, 1, [])
            if len(self._by_id) > constants.SESSIONS_MAX:
                self._by_id.popitem(last=False)
        elif number < session.done_below or number in session.applied:
            return False
        self._by_id.move_to_end(session_id)
        session.applied.append(number)
        if done_below > session.done_below:
            session.done_below = done_below
            session.applied = [n for n in session.applied if n >= done_below]
        return True

    def was_applied(self, session_id: int, number: int) -> bool:
        """Whether the batch is known to have been applied."""
        session = self._by_id.get(session_id)
        return session is not None and (number < session.done_below or number in session.applied)

    def dump(self) -> list[SessionState]:
        """The sessions for a snapshot, least recently used first."""
        return list(self._by_id.values())

    @classmethod
    def load(cls, states: list[SessionState]) -> Sessions:
        """Restore from a snapshot."""
        sessions = cls()
        sessions._by_id.update((state.id, state) for state in states)
        return sessions


Handout = tuple[int, int, list[int]]
"""One answer to a dequeue: its log index, the lease token of its first job, and the ids of its jobs."""


class Delivered(Struct, array_like=True, gc=False):
    """The recent dequeue answers of one client, which `name` from its `DequeueKey` identifies.

    number, used_ms: the number and the log time of the client's last dequeue.
    answers: the answers that the client may not have received, oldest first.
    """

    name: str
    number: int
    used_ms: int
    answers: list[Handout]


class Deliveries:
    """Remembers the dequeue answers that each client may not have received, for `constants.KEY_MS`.

    A client names its dequeues, see `operations.DequeueKey`. Its next request releases the jobs of all answers that it
    has not seen, so that a lost answer costs no attempt: `cqueue.server.core.handlers.dequeue` does that.

    _weight: the number of names and of jobs in their answers.
    """

    __slots__ = ("_by_name", "_weight")

    def __init__(self) -> None:
        # A dict would search for its first name behind all that were deleted before it.
        self._by_name: OrderedDict[str, Delivered] = OrderedDict()
        self._weight = 0

    def has_none_for(self, key: DequeueKey) -> bool:
        """Whether a dequeue with this key has no lost answers to release, and was not overtaken by a later one."""
        before = self._by_name.get(key.name)
        if before is None or before.number == key.number:
            return True
        return before.number < key.number and (not before.answers or before.answers[-1][0] <= key.seen_index)

    def answers_to(self, key: DequeueKey) -> Sequence[Handout]:
        """The remembered answers to dequeues with the name and the number of this key. Changes nothing."""
        before = self._by_name.get(key.name)
        return before.answers if before is not None and before.number == key.number else ()

    def unseen_by(self, key: DequeueKey, now_ms: int) -> Delivered:
        """Return the client's record without the answers that it has seen, mark it as used, and evict old records."""
        while self._by_name:
            oldest = next(iter(self._by_name.values()))
            if oldest.used_ms + constants.KEY_MS > now_ms and self._weight <= constants.DELIVERED_JOBS_MAX:
                break
            self.forget(oldest, len(oldest.answers))
            del self._by_name[oldest.name]
            self._weight -= 1
        found = self._by_name.pop(key.name, None)
        if found is None:
            found = Delivered(key.name, 0, 0, [])
            self._weight += 1
        self._by_name[key.name] = found
        self.forget(found, sum([index <= key.seen_index for index, _, _ in found.answers]))
        return found

    def forget(self, delivered: Delivered, count: int) -> None:
        """Forget the oldest `count` answers."""
        if count:
            self._weight -= sum([len(ids) for _, _, ids in delivered.answers[:count]])
            del delivered.answers[:count]

    def remember(self, delivered: Delivered, key: DequeueKey, now_ms: int, index: int, jobs: list[Job]) -> None:
        """Record a client's dequeue and the jobs that it got in the log entry at `index`."""
        delivered.number, delivered.used_ms = key.number, now_ms
        if jobs:
            delivered.answers.append((index, jobs[0].lease_token, [job.id for job in jobs]))
            self._weight += len(jobs)

    def dump(self) -> list[Delivered]:
        """The records of all clients for a snapshot, least recently used first."""
        return list(self._by_name.values())

    @classmethod
    def load(cls, delivered: list[Delivered]) -> Deliveries:
        """Restore from a snapshot."""
        deliveries = cls()
        for each in delivered:
            deliveries._by_name[each.name] = each
            deliveries._weight += 1 + sum([len(ids) for _, _, ids in each.answers])
        return deliveries
