"""Remembers which operation was done under each Idempotency-Key, so that a retried request is not done twice.

An ordinary key is remembered for `constants.KEY_MS` of log time, so these keys take memory for each request.

A key such as `5f0c9a17e2b84d36.42` names a session of a client and numbers its requests. The client also says from
which number on it still awaits answers. Keys below that number are deleted, and their requests refused, so a session
takes memory only for its open requests. A session is kept for `constants.KEY_MS` after its last use.

A session also remembers refusals: a copy of the request may wait at a frozen node, and must not succeed later. After a
refusal under an ordinary key, the request is carried out anew.

Nothing is forgotten early. When the store is full, operations with new keys are refused, except for reports on held
jobs, which are done without being remembered.

Sources: the Idempotency-Key header, draft-ietf-httpapi-idempotency-key-header; Raft dissertation (Ongaro 2014) 6.3.
"""

import re
from bisect import bisect_right, insort
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final, cast

from msgspec import Struct

from cqueue.server.core.handlers.receipts import LEASE_BYTES, Added, Receipt, listed_bytes, receipt_of, replay_result
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.sharded import Counts, Sharded
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.types import constants
from cqueue.server.core.types.log_entry import inner_of
from cqueue.server.core.types.operations import ClientOperation, Idempotent, OnHeldJob
from cqueue.server.core.types.results import Refusal, Result

KEY_BYTES: Final = 340
"""The bytes counted for each idempotency key, in addition to its length and the lists in its stored answer."""
SESSION_BYTES: Final = 340
"""The memory of a session without its keys."""
SESSION_KEY: Final = re.compile(r"([A-Za-z0-9_-]{16,64})\.([1-9][0-9]{0,14})(?:\n|\Z)")
"""Matches a key of the form `session.number`. After a line break, a suffix may name one operation of the request."""
KEYS_FULL: Final = Refusal("keys_full", "too many idempotency keys are stored at the moment")

_number_of: Final = attrgetter("number")


class Remembered(Struct, array_like=True, frozen=True, gc=False):
    """One stored idempotency key, with the receipt from which the answer to its request is rebuilt.

    Attributes:
        key: the caller, a line break and the key as sent by the client; only the latter for feature levels 1 and 2.
        since_ms: when it was used.
        weight: its memory in bytes; up to feature level 5, its share of `constants.KEYS_WEIGHT_MAX`.
        number: of the request in its session; 0 for an ordinary key.
    """

    key: str
    fingerprint: bytes
    since_ms: int
    weight: int
    receipt: Receipt
    number: int = 0


class ClientSession(Struct, array_like=True, gc=False):
    """A series of numbered requests of one client, whose keys are deleted as soon as the client has the answers.

    Attributes:
        name: the caller, a line break and the name that the client chose.
        awaited: requests with a lower number are refused.
        keys: the keys of the session's requests from number `awaited` on, ordered by number.
        until_ms: when it is deleted; 0: it is not stored yet.
    """

    name: str
    awaited: int
    keys: list[Remembered] = []
    until_ms: int = 0


class IdempotencyStore:
    """The remembered keys and the sessions of clients.

    Attributes:
        weight: the sum of the weights of all keys and sessions.
        _weights: that sum for each caller.
        repeated: how many operations of the last log entry were answered from a receipt.
        _by_key: all keys, also those of sessions.
        _order: the ordinary keys, oldest first, including replaced ones.
        _session_ends: the names of the sessions by `until_ms`.
    """

    __slots__ = ("_by_key", "_order", "_session_ends", "_sessions", "_weights", "repeated", "weight")

    def __init__(self) -> None:
        self._by_key: Sharded[str, Remembered] = Sharded()
        self._order: deque[Remembered] = deque()
        self._sessions: Sharded[str, ClientSession] = Sharded()
        self._session_ends: TimerWheel[str] = TimerWheel()
        self.weight = self.repeated = 0
        self._weights: Counts[str] = Counts()

    def __len__(self) -> int:
        return len(self._by_key)

    def perform_once(self, state: State, keyed: Idempotent, perform: Callable[[ClientOperation], Result]) -> Result:
        """Call `perform` with the operation, or repeat its result if the key is known."""
        now_ms, rules = state.now_ms, state.rules
        expired_ms = now_ms - constants.KEY_MS
        if self._session_ends.from_ms <= now_ms or (self._order and self._order[0].since_ms <= expired_ms):
            self.forget_expired(state)
        may_have_session = rules.idempotency_has_sessions and "." in keyed.key
        session, number = self._session_of(keyed, now_ms) if may_have_session else (None, 0)
        if session is not None and number < session.awaited:
            detail = f"the key {keyed.key!r} is outdated: its session awaits answers from number {session.awaited} on"
            return Refusal("key_reused", detail)
        own = f"{keyed.caller}\n{keyed.key}"
        # Entries of levels 1 and 2 store keys without the caller. A client may retry across a change of level, and a
        # new leader may write a few entries of the old level after the change, so look up both forms.
        for key in (own, keyed.key):
            known = self._by_key.get(key)
            if known is not None and (known.number or known.since_ms > expired_ms):
                return self._repeat(state, keyed, known)
        counts_bytes = rules.idempotency_counts_bytes
        weight = KEY_BYTES + len(own) if counts_bytes else keyed.weight
        if not self._has_capacity(weight, keyed.caller, session, state):
            return _perform_unremembered(state, keyed, perform)
        result = perform(keyed.operation)
        receipt = receipt_of(result, keeps_refusal=session is not None and rules.sessions_keep_refusals)
        if receipt is not None:
            key = own if rules.idempotency_keys_per_caller else keyed.key
            weight += listed_bytes(receipt) if counts_bytes else 0
            fingerprint = keyed.untraced if keyed.untraced and rules.idempotency_ignores_traces else keyed.fingerprint
            self._remember(
                Remembered(
                    key=key, fingerprint=fingerprint, since_ms=now_ms, weight=weight, receipt=receipt, number=number
                ),
                session,
            )
        return result

    def _repeat(self, state: State, keyed: Idempotent, known: Remembered) -> Result:
        is_same = known.fingerprint == keyed.fingerprint  # A key from before level 13 is stored with its trace.
        if keyed.untraced and state.rules.idempotency_ignores_traces:
            is_same |= known.fingerprint == keyed.untraced
        if not is_same:
            return Refusal("key_reused", f"the key {keyed.key!r} was used for another request")
        self.repeated += 1
        return replay_result(state, known.receipt, keyed.operation)

    def perform_each_once(
        self, state: State, run: list[Idempotent], perform: Callable[[list[ClientOperation]], Sequence[Result] | None]
    ) -> list[Result] | None:
        """Let `perform` apply operations as one batch. Returns None, without a change, if they must go one by one."""
        results = perform([keyed.operation for keyed in run]) if self.accepts_all(state, run) else None
        if results is None:
            return None
        left = iter(results)
        return [self.perform_once(state, keyed, lambda _: next(left)) for keyed in run]

    def accepts_all(self, state: State, run: list[Idempotent]) -> bool:
        """Whether `perform_once` is certain to perform each of these enqueues, dequeues or concludes in turn.

        That is so if no key is known or outdated, and neither the store nor a session can become full. Entries of
        old feature levels name and weigh their keys differently, so for them it is never certain.
        """
        new_keys: set[str] = set()
        awaited: dict[str, int] = {}
        weight = self.weight
        for keyed in run:
            own = f"{keyed.caller}\n{keyed.key}"
            if own in new_keys or own in self._by_key or keyed.key in self._by_key:
                return False
            new_keys.add(own)
            weight += KEY_BYTES + len(own) + SESSION_BYTES + keyed.weight * LEASE_BYTES
            if parts := SESSION_KEY.match(keyed.key):
                name = f"{keyed.caller}\n{parts[1]}"
                session = self._sessions.get(name) or ClientSession(name, 0)
                awaited[name] = max(awaited.get(name, session.awaited), keyed.awaited)
                if int(parts[2]) < awaited[name] or len(session.keys) + len(run) > constants.SESSION_KEYS_MAX:
                    return False
        most = weight_max(state)
        return state.rules.idempotency_counts_bytes and weight <= most - most // constants.RESERVE

    def forget_expired(self, state: State) -> None:
        """Delete a few expired keys and sessions. Replaced keys do not count, because a snapshot lacks them."""
        now_ms, left = state.now_ms, constants.KEYS_FORGOTTEN_MAX
        while left and self._order and self._order[0].since_ms + constants.KEY_MS <= now_ms:
            oldest = self._order.popleft()
            is_stored = self._by_key.get(oldest.key) is oldest
            if is_stored:
                self._forget(oldest)
            if is_stored or not state.rules.replaced_keys_are_skipped:
                left -= 1
        forgotten = 0
        while forgotten < constants.KEYS_FORGOTTEN_MAX and (names := self._session_ends.take_due(now_ms, 1)):
            session = self._sessions[names[0]]
            forgotten += 1 + len(session.keys)
            self._end_session(session)

    def weight_at(self, now_ms: int) -> int:
        """Estimate the store's size without the expired keys and sessions, which only later requests delete."""
        stored = len(self._order) + len(self._sessions)
        expired = bisect_right(self._order, now_ms - constants.KEY_MS, key=attrgetter("since_ms"))
        return self.weight * (stored - expired - self._session_ends.count_due(now_ms)) // max(stored, 1)

    def _has_capacity(self, weight: int, caller: str, session: ClientSession | None, state: State) -> bool:
        """Whether a key of this size fits in the store, and in its session.

        The last tenth of the store is reserved for callers that use little of it; see `constants.SHARE`.
        """
        if session is not None and len(session.keys) >= constants.SESSION_KEYS_MAX:
            return False
        total, most = self.weight + weight, weight_max(state)
        if total <= most - most // constants.RESERVE or not caller or not state.rules.idempotency_keys_have_reserve:
            return total <= most
        return total <= most and self._weights.of(caller) + weight <= most // constants.SHARE

    def _remember(self, remembered: Remembered, session: ClientSession | None) -> None:
        """Store a key, in its session if it has one. An expired key with the same name is replaced."""
        older = self._by_key.add(remembered.key, remembered)
        if older is not None:
            self._count(older.key, -older.weight)
            self._by_key.put(remembered.key, remembered)
        self._count(remembered.key, remembered.weight)
        if session is None:
            self._order.append(remembered)
            return
        if not session.until_ms:
            session.until_ms = remembered.since_ms + constants.KEY_MS
            self._begin_session(session)
        insort(session.keys, remembered, key=_number_of)

    def _forget(self, remembered: Remembered) -> None:
        self._by_key.remove(remembered.key)
        self._count(remembered.key, -remembered.weight)

    def _count(self, name: str, weight: int) -> None:
        """Add `weight` to the store's total, and to the total of the caller that owns the key or session `name`."""
        self.weight += weight
        if "\n" in name and name[0] != "\n":
            self._weights.change(name.partition("\n")[0], weight)

    # -- messages ------------------------------------------------------------------------------

    def receiver_of(self, state: State, key: str) -> int:
        """The id of the job that has accepted the message with this key, or 0; see `handlers.messages`."""
        self.forget_expired(state)
        known = self._by_key.get(key)
        if known is None or known.since_ms + constants.KEY_MS <= state.now_ms:
            return 0
        return cast("Added", known.receipt).first

    def has_capacity_for_message(self, state: State, key: str) -> bool:
        """Whether the key of a message fits in the store."""
        return self._has_capacity(KEY_BYTES + len(key), key.partition("\n")[0], None, state)

    def remember_message(self, state: State, key: str, job_id: int) -> None:
        """Remember that a job has accepted the message with this key."""
        self._remember(Remembered(key, b"", state.now_ms, KEY_BYTES + len(key), Added(job_id, 1)), None)

    # -- sessions ------------------------------------------------------------------------------

    def _session_of(self, keyed: Idempotent, now_ms: int) -> tuple[ClientSession | None, int]:
        """Find and update the client session of a key. Return it with the request's number, or (None, 0) without one.

        Only a request with `awaited` begins a session, which is stored with its first key. A request without `awaited`
        still belongs to a session that exists: a proxy may have dropped the header of a retry.
        """
        parts = SESSION_KEY.match(keyed.key)
        if parts is None:
            return None, 0
        name, number = f"{keyed.caller}\n{parts[1]}", int(parts[2])
        session = self._sessions.get(name)
        if session is not None and session.until_ms <= now_ms:
            self._end_session(session)
            session = None
        if session is None:
            return (ClientSession(name, keyed.awaited), number) if keyed.awaited else (None, 0)
        session.until_ms = self._session_ends.postpone(session.name, session.until_ms, now_ms + constants.KEY_MS)
        if (awaited := keyed.awaited) > session.awaited:
            session.awaited = awaited
        while session.keys and session.keys[0].number < session.awaited:
            self._forget(session.keys.pop(0))
        return session, number

    def _begin_session(self, session: ClientSession) -> None:
        self._sessions.put(session.name, session)
        self._session_ends.add(session.until_ms, [session.name])
        self._count(session.name, SESSION_BYTES)

    def _end_session(self, session: ClientSession) -> None:
        for remembered in session.keys:
            self._forget(remembered)
        self._sessions.remove(session.name)
        self._session_ends.discard(session.until_ms, session.name)
        self._count(session.name, -SESSION_BYTES)

    # -- snapshots -----------------------------------------------------------------------------

    def dump(self) -> list[Remembered]:
        """The ordinary keys for a snapshot, oldest first."""
        return [each for each in self._order if self._by_key.get(each.key) is each]

    def dump_sessions(self) -> list[ClientSession]:
        """The sessions with their keys for a snapshot, by name."""
        return [self._sessions[name] for name in sorted(self._sessions)]

    @classmethod
    def load(cls, remembered: list[Remembered], sessions: list[ClientSession]) -> IdempotencyStore:
        """Restore from a snapshot."""
        keys = cls()
        for each in remembered:
            keys._remember(each, None)
        for session in sessions:
            keys._begin_session(session)
            for each in session.keys:
                keys._by_key.put(each.key, each)
                keys._count(each.key, each.weight)
        return keys


def _perform_unremembered(state: State, keyed: Idempotent, perform: Callable[[ClientOperation], Result]) -> Result:
    """Refuse an operation whose key does not fit in the store, unless the operation reports on held jobs."""
    if state.rules.idempotency_counts_bytes and isinstance(inner_of(keyed), OnHeldJob):
        return perform(keyed.operation)
    return KEYS_FULL


def weight_max(state: State) -> int:
    """The size limit of the idempotency store: a quarter of the byte limit for jobs, capped by the members' memory."""
    if not state.rules.idempotency_counts_bytes:
        return constants.KEYS_WEIGHT_MAX
    most = min(max(state.max_bytes // 4, constants.KEYS_BYTES_MIN), constants.KEYS_BYTES_MAX)
    return min(most, state.memory_bytes // constants.KEYS_MEMORY_SHARE) if state.memory_bytes else most
