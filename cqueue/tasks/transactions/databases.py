"""What a transaction step needs of the application's database library, and what it refuses in its function."""

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

from cqueue.relay.database import Statements
from cqueue.relay.in_worker import Source
from cqueue.worker.steps.open_writes import code_of

DIALECTS: Final = ("postgresql", "sqlite")
COMMITS: Final = (
    "commits or ends a transaction by itself, so its writes could take effect twice. Remove that commit, rollback or"
    " close, because the step commits for you. To undo a part of the work, or to catch a failed flush, use a savepoint"
)

Refuse = Callable[[str], BaseException]
"""Ends the job for a mistake of the step's function, given the rest of the sentence. Returns the exception to raise."""


_ENDS: Final = re.compile(r"(?:^|;)\s*(COMMIT|END|ABORT|ROLLBACK(?!(?:\s+\w+)?\s+TO\b))\b", re.IGNORECASE)
_CREATES: Final = re.compile(r"\bCREATE\b", re.IGNORECASE)


def ends_transaction(statement: object) -> bool:
    """Whether a statement, or one in a script, commits or rolls back more than a savepoint."""
    if not isinstance(statement, str):
        return False
    if ";" not in statement and "--" not in statement and "/*" not in statement:  # a short cut for most statements
        return _ENDS.match(statement) is not None
    code = code_of(statement)
    words = {word.upper() for word in _ENDS.findall(code)}
    if _CREATES.search(code):  # END also closes the body of a function or trigger.
        words.discard("END")
    return bool(words)


class Transaction(Statements, Protocol):
    """An open transaction."""

    @property
    def on_commit(self) -> object:
        """The value of the option `on_commit` that ties a call to this transaction."""

    @property
    def owned(self) -> Sequence[object]:
        """The objects through which the step's function writes in this transaction."""

    def is_named_by(self, on_commit: object) -> bool:
        """Whether a call with this option `on_commit` means this transaction."""

    def call(self, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        """Call the step's function, await its result if need be, and write what it has left in memory."""


class AppDatabase(Protocol):
    """The database of an app."""

    @property
    def is_async(self) -> bool:
        """Whether only `async` code can use the database."""

    @property
    def how_to_create_tables(self) -> str:
        """What the user has to do if a table is missing."""

    @property
    def source(self) -> Source | None:
        """The way to the database for the relay, and for old records; None if Django lacks cqueue's app."""

    def check(self, function: Callable[..., Any]) -> str | None:
        """Say why a step with this function cannot begin here, as the rest of a sentence; None if it can."""

    def expire_session(self) -> None:
        """Let the caller's own session see the rows of a step that has committed."""

    def begin(self, refuse: Refuse) -> AbstractContextManager[Transaction]:
        """Open a transaction that commits at the end of the block, and rolls back after an exception."""

    def from_async[T](self, function: Callable[[], T]) -> Awaitable[T]:
        """Call a function that uses the database: in a thread or, with `is_async`, in a greenlet."""

    def blocking[T](self, function: Callable[[], T]) -> T:
        """From such a function, call one that may wait for other I/O, without stopping an event loop."""
