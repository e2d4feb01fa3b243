"""Lets a step enqueue tasks: a result that only consists of the handles of these calls is stored as None."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from cqueue.worker.outcomes import Dead

HeldCalls = list[Callable[[], bool]]
"""For each call or message that a step has given to a transaction, whether a rollback can drop it, or has done so."""
_held: Final[ContextVar[HeldCalls | None]] = ContextVar("cqueue_held_calls", default=None)


class EnqueuedCall:
    """The base class of the handles of tasks, which the worker may not import."""

    __slots__ = ()

    @property
    def _may_be_dropped(self) -> bool:
        """Whether a rollback or an exception can still drop the call, or has done so."""
        return False


@contextmanager
def held_calls() -> Iterator[HeldCalls]:
    """Collect what `note_held` gets while the function of a step runs."""
    calls: HeldCalls = []
    token = _held.set(calls)
    try:
        yield calls
    finally:
        _held.reset(token)


def note_held(may_be_dropped: Callable[[], bool]) -> None:
    """Record that a call or message waits for a commit. Outside of a step, this does nothing."""
    calls = _held.get()
    if calls is not None:
        calls.append(may_be_dropped)


def without_handles(name: str, result: Any) -> Any:
    """The result of the step `name`, or None if the result is a handle, or a list of handles.

    Raises:
        Dead: a call is not safe yet. If the step were stored, no replay would repeat the call after a rollback.
    """
    handles = result if type(result) in {list, tuple} else [result]
    if not handles or not all(issubclass(type(each), EnqueuedCall) for each in handles):
        return result
    if any(each._may_be_dropped for each in handles):  # noqa: SLF001 - of the class above, and no name for users
        raise Dead(
            f"the step {name} has enqueued a call that a transaction or a `collect()` block still holds or has dropped,"
            " so a rollback would lose the call although the step is stored. End the transaction or block inside the"
            " step, or pass `on_commit=False`"
        )
    return None
