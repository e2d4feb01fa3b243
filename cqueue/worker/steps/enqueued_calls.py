"""Lets a step enqueue tasks: a result that only consists of the handles of these calls is stored as None."""

from __future__ import annotations

from typing import Any

from cqueue.worker.outcomes import Dead


class EnqueuedCall:
    """The base class of the handles of tasks, which the worker may not import."""

    __slots__ = ()

    @property
    def _may_be_dropped(self) -> bool:
        """Whether a rollback or an exception can still drop the call, or has done so."""
        return False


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
