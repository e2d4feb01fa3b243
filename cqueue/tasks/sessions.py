"""Ties calls to the transaction of a SQLAlchemy session, plain or `async`: as `session.add` does with a row."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from sqlalchemy import JSON, BigInteger, Column, Table, event
from sqlalchemy.orm import Session, SessionTransaction, registry
from sqlalchemy.util import await_only

from cqueue import logs
from cqueue.tasks.unsent import Unsent, send, send_async

log = logs.of(__name__)

_KEY: Final = "cqueue"
"""The key of a session's `_Calls` in `Session.info`."""


class _OutboxRow:
    def __init__(self, job: bytes) -> None:
        self.job = msgspec.json.decode(job)


_tables: Final = registry()
_tables.map_imperatively(
    _OutboxRow,
    Table("cqueue_outbox", _tables.metadata, Column("id", BigInteger, primary_key=True), Column("job", JSON)),
)


def store(jobs: Iterable[bytes], session: object) -> None:
    """Add a row of the outbox for each job to a session."""
    _plain(session).add_all(map(_OutboxRow, jobs))


def send_after_commit(unsent: Unsent, session: object) -> None:
    """Send calls after the session's next commit, unless their transaction or savepoint is rolled back."""
    plain = _plain(session)
    if _KEY not in plain.info:
        plain.info[_KEY] = _Calls(plain)
    plain.info[_KEY].waiting.append((unsent, _innermost(plain) or plain.begin()))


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
        self._has_committed: dict[SessionTransaction | None, bool] = {}
        event.listen(session, "after_commit", lambda ended: self._has_committed.update({_innermost(ended): True}))
        event.listen(session, "after_rollback", lambda ended: self._has_committed.update({_innermost(ended): False}))
        # An error of the nodes in an earlier event would leave the session unusable.
        event.listen(session, "after_transaction_end", self._end)

    def _end(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is not None:
            return
        kept = [unsent for unsent, made_in in self.waiting if self._is_kept(made_in)]
        if self.waiting and transaction not in self._has_committed:
            log.warning("calls_dropped", count=len(self.waiting), why="their session was closed without a commit")
        self.waiting, self._has_committed = [], {}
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
