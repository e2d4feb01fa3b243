"""Finds the transactions that an asyncio task inherits, which an `async_scoped_session` hides from that task.

A task inherits a transaction if it was started during the transaction or has used it, until it commits its own session.
The new calls of such a task wait for the commit of the inherited transaction, unless the task's own session has
uncommitted changes. If the task commits first, all of its calls are sent, including those that were waiting.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet, ref

from sqlalchemy import event

from cqueue.patches.sqlalchemy import wrap_factory

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction


@dataclass(eq=False, slots=True)
class _Watched:
    """A session that a scoped session has created.

    number: counts the session's transactions.
    older: the tasks that are older than the transaction, if a helper task such as that of `wait_for` has started it.
        The owner's context variables do not show such a transaction.
    """

    scoped: Any
    session: ref[Session]
    owner: ref[Any]
    number: int = 0
    older: WeakSet[Any] | None = None
    has_committed: bool = False

    def note_use(self, *_event: object) -> None:
        if self in _used.get({}):
            _used.set(_used.get() | {self: self.number})
            return
        # Forget the sessions that are gone, or that a commit hides.
        visible = set(_visible(self.scoped))
        kept = {}
        for watched, number in _used.get({}).items():
            has_other_scope = watched.scoped is not self.scoped
            if has_other_scope or watched in visible:
                kept[watched] = number
        _used.set(kept | {self: self.number})

    def note_begin(self, _session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            self.number += 1
            self.note_use()
            with suppress(RuntimeError):  # in a thread without an event loop
                self.older = None if asyncio.current_task() is self.owner() else WeakSet(asyncio.all_tasks())

    def note_commit(self, session: Session) -> None:
        self.has_committed |= not session.in_nested_transaction()


_used: Final[ContextVar[dict[_Watched, int]]] = ContextVar("cqueue_used_sessions")
"""The sessions of this task's ancestors, and then its own, each with the last transaction that this task knows of."""


def watch(scoped: Any) -> None:
    """Record from now on which tasks use the sessions of an `async_scoped_session`."""
    wrap_factory(scoped, _create)


def _create(scoped: Any, create: Callable[[], Any]) -> Any:
    session = create()
    with suppress(RuntimeError, TypeError):  # outside of an asyncio task
        watched = _Watched(scoped, ref(plain := session.sync_session), ref(asyncio.current_task()))
        watched.note_use()
        event.listen(plain, "after_transaction_create", watched.note_begin)
        event.listen(plain, "after_commit", watched.note_commit)
        event.listen(plain, "after_attach", watched.note_use)
        event.listen(plain, "do_orm_execute", watched.note_use)
    return session


def _visible(scoped: Any) -> Iterator[_Watched]:
    for each in reversed(_used.get({})):
        if each.scoped is scoped and each.session() is not None:
            yield each
        if each.scoped is scoped and each.has_committed:
            return


def inherited(scoped: Any) -> Iterator[Session]:
    """Yield the sessions whose current transactions the running task inherits, the nearest first."""
    for each in _visible(scoped):
        is_younger = each.older is not None and asyncio.current_task() not in each.older
        if (is_younger or _used.get()[each] == each.number) and (session := each.session()) is not None:
            yield session
