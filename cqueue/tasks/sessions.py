"""Ties calls to the transaction of a SQLAlchemy session, plain or `async`."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from typing import Any, Final
from weakref import WeakSet, ref

import msgspec
from sqlalchemy import JSON, BigInteger, Column, Connection, Engine, Table, event
from sqlalchemy.orm import Session, SessionTransaction, registry
from sqlalchemy.util import await_only

from cqueue import logs
from cqueue.tasks.unsent import Unsent, send, send_async

log = logs.of(__name__)

_KEY: Final = "cqueue"
"""The key of a session's `_Calls` in `Session.info`."""
_WRITE: Final = re.compile(
    r"\b(?:(?:INSERT|MERGE|REPLACE)(?:\s+\w+){0,2}\s+INTO|DELETE\s+FROM|UPDATE(?:\s+\S+){1,3}\s+SET)\b"
    r"|^\s*(?:INSERT|UPDATE|DELETE|CALL|CREATE|ALTER|DROP|TRUNCATE|REFRESH)\b",
    re.IGNORECASE,
)
"""Statements that write. All others count as reads: a call is rather sent early than lost for want of a commit."""
_writing: Final[WeakSet[Any]] = WeakSet()
"""The transactions of connections that have run such a statement."""
_last_begun: Final[ContextVar[ref[SessionTransaction]]] = ContextVar("cqueue_transaction")
"""The last transaction that this asyncio task has begun, or that its parent had begun when it started this task."""


class _OutboxRow:
    def __init__(self, job: bytes) -> None:
        self.job = msgspec.json.decode(job)


_tables: Final = registry()
_tables.map_imperatively(
    _OutboxRow,
    Table("cqueue_outbox", _tables.metadata, Column("id", BigInteger, primary_key=True), Column("job", JSON)),
)


@cache
def watch_transactions() -> None:
    """Note from now on where transactions begin, and which of them write. SQLAlchemy records neither."""

    @event.listens_for(Session, "after_transaction_create")
    def note_begin(_session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            _last_begun.set(ref(transaction))

    @event.listens_for(Engine, "after_cursor_execute", named=True)
    def note_write(*, conn: Connection, statement: str, **_: object) -> None:
        transaction = conn.get_transaction()
        if transaction is not None and transaction not in _writing and _WRITE.search(statement):
            _writing.add(transaction)


def has_work_to_commit(session: object) -> bool:
    """Whether a commit is to be expected: the program is inside `with session.begin()`, or has changed something.

    A mere query, such as that for `order.id` after a commit, also begins a transaction, but programs do not commit it.
    """
    plain = _existing(session)
    if plain is None or (transaction := plain.get_transaction()) is None:
        return False
    if plain._trans_context_manager is not None or plain.in_nested_transaction():
        return True
    has_written = any(connection.get_transaction() in _writing for connection, *_ in transaction._connections.values())
    return has_written or bool(plain.new or plain.deleted) or any(map(plain.is_modified, plain.dirty))


def hold(unsent: Unsent, rows: Iterable[bytes] | None, session: object) -> bool:
    """Tie calls to the session's next commit, as `rows` of the outbox or else to be sent after the commit.

    Returns False if that commit has just happened, as in a listener for `after_commit`.
    """
    plain = _existing(session) or _plain(session)
    transaction = _innermost(plain) or plain.begin()
    if transaction.parent is None and transaction._state.name == "COMMITTED":
        return False
    if _KEY not in plain.info:
        plain.info[_KEY] = _Calls(plain)
    calls: _Calls = plain.info[_KEY]
    calls.types.update(job["type"] for job in unsent.jobs)
    # Another asyncio task may be waiting for the answer to its COMMIT, which would not include a new row.
    if rows is None or (transaction.parent is None and transaction._state.name == "PREPARED"):
        calls.waiting.append((unsent, transaction))
    else:
        plain.add_all(map(_OutboxRow, rows))
    return True


def _existing(session: Any) -> Session | None:
    """The `Session` that the calling code works with, or None if a scoped session has not made one for that code."""
    if not hasattr(session, "registry"):
        return _plain(session)
    with suppress(RuntimeError):  # outside of Flask's application context, or of an event loop
        if session.registry.has():
            return _plain(session)
        # `asyncio.gather` and `wait_for` run a call in a new task, which a scope of `current_task` does not know.
        begun, scopes = _last_begun.get(lambda: None)(), session.registry.registry
        if begun is not None and begun is begun.session.get_transaction() and isinstance(scopes, dict):
            is_ours = any(getattr(each, "sync_session", None) is begun.session for each in [*scopes.values()])
            return begun.session if is_ours else None
    return None


def _plain(session: Any) -> Session:
    """The `Session` behind a scoped or an `async` session."""
    current = session() if hasattr(session, "registry") else session
    plain = getattr(current, "sync_session", current)
    if not isinstance(plain, Session):
        expected = "True, the alias of a Django database, or a SQLAlchemy session"
        raise TypeError(f"on_commit: expected {expected}, but got a {type(session).__name__}")
    return plain


def _innermost(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()


class _Calls:
    """The calls that wait for the commit of one session, each with its transaction or savepoint."""

    def __init__(self, session: Session) -> None:
        self.waiting: list[tuple[Unsent, SessionTransaction]] = []
        self.types: set[str] = set()
        """The tasks that were called in this transaction, also through the outbox."""
        self._has_committed: dict[SessionTransaction | None, bool] = {}
        event.listen(session, "after_commit", lambda ended: self._has_committed.update({_innermost(ended): True}))
        event.listen(session, "after_rollback", lambda ended: self._has_committed.update({_innermost(ended): False}))
        # An error of the nodes in an earlier event would leave the session unusable.
        event.listen(session, "after_transaction_end", self._end)

    def _end(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is not None:
            return
        kept = [unsent for unsent, made_in in self.waiting if self._is_kept(made_in)]
        if self.types and transaction not in self._has_committed:
            log.warning("calls_dropped", types=sorted(self.types), why="their session was closed without a commit")
        self.waiting, self.types, self._has_committed = [], set(), {}
        extension = sys.modules.get("sqlalchemy.ext.asyncio")
        if kept and extension is not None and extension.async_session(session) is not None:
            await_only(send_async(kept))
        else:
            send(kept)

    def _is_kept(self, transaction: SessionTransaction) -> bool:
        """Whether a transaction has committed, and so have all savepoints and the transaction around it."""
        is_real = transaction.nested or transaction.parent is None  # a flush has a transaction that only marks it
        if is_real and not self._has_committed.get(transaction):
            return False
        return transaction.parent is None or self._is_kept(transaction.parent)
