"""Tells `open_writes` what a step writes in a transaction of Django, and what it leaves to `on_commit` there.

Like `databases`, this module also works with versions of Django below the lowest that cqueue supports.
"""

import re
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any, Final, NamedTuple

from cqueue.patches.django import watch_transactions
from cqueue.worker.steps import open_writes

ROLLBACK: Final = re.compile(r"ROLLBACK TO SAVEPOINT \W?s\d+_x(\d+)")
"""Django's statement for `savepoint_rollback`. It numbers the savepoints of a connection in turn."""


def watch(connections: Sequence[Any], shared: Sequence[Any]) -> None:
    """Note the writes of steps on these connections, and on all that connect later.

    shared: the connections whose open `atomic` blocks belong to a test. These never commit, so they do not count.
    """
    import_module("django.db.backends.signals").connection_created.connect(_watcher_of)
    for connection in connections:
        _watcher_of(connection).blocks_of_test = len(_blocks_of(connection)) if connection in shared else 0


def _watcher_of(connection: Any, **_signal: object) -> _Watcher:
    for wrapper in connection.execute_wrappers:
        if isinstance(wrapper, _Watcher):
            return wrapper
    watcher = _Watcher(connection)
    connection.execute_wrappers.insert(0, watcher)  # Programs add and remove theirs at the end.
    watch_transactions(connection, at_callback=watcher.note_write, at_end=watcher.forget_writes)
    return watcher


def _blocks_of(connection: Any) -> list[str | None]:
    """For each open `atomic` block, the name of its savepoint, if it has one."""
    return [None, *connection.savepoint_ids] if connection.in_atomic_block else []


class _Write(NamedTuple):
    """The writes of one step.

    blocks: in a test, the open blocks up to the program's outermost one, whose end stands for the commit.
    """

    step: open_writes.OpenWrites
    blocks: tuple[str | None, ...]


class _Watcher:
    """The wrapper of one connection's statements. It knows which writes of steps the open transaction has."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._open: dict[_Write, int] = {}
        """For each entry, the number of the last savepoint before its first write. Later writes end with it."""
        self.blocks_of_test = 0

    def __call__(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        result = execute(sql, *arguments)
        if open_writes.of_step.get() is None:
            return result
        if rollback := ROLLBACK.match(str(sql)):
            self._open = {write: first for write, first in self._open.items() if first < int(rollback[1])}
        elif self._is_in_transaction() and open_writes.is_write(sql):
            self.note_write()
        return result

    def note_write(self) -> None:
        """Record that the running step, if there is one, depends on the commit of the open transaction."""
        step = open_writes.of_step.get()
        if step is None or self._connection in step.owned or not self._is_in_transaction():
            return
        write = _Write(step, self._outer_blocks())
        self._open.setdefault(write, self._connection.savepoint_state)
        step.checks[self, write] = lambda: write in self._open and write.blocks == self._outer_blocks()

    def forget_writes(self) -> None:
        """Record that the transaction has ended."""
        self._open = {}

    def _is_in_transaction(self) -> bool:
        if self.blocks_of_test:
            return len(_blocks_of(self._connection)) > self.blocks_of_test
        return self._connection.in_atomic_block or not self._connection.autocommit

    def _outer_blocks(self) -> tuple[str | None, ...]:
        if not self.blocks_of_test:
            return ()
        return tuple(_blocks_of(self._connection)[: self.blocks_of_test + 1])
