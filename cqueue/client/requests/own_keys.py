"""Keeps a handler from debouncing its own job. `worker/hooks/own_keys.py` says which keys the running handler has.

A debounce adds a job if it meets a running one. So a task that enqueues itself, for example from a signal of the model
that it saves, would never stop. Its call is sent with `unique_replace` off, and the node drops it as a plain duplicate.
The call also gets an explicit scope, because a debounce may share its key with another task.
packages/javascript/src/client/requests/own-keys.ts has the same rule.
"""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, Final, cast

is_own_key: Final[ContextVar[Callable[[str, str], bool] | None]] = ContextVar("cqueue_is_own_key", default=None)
"""Takes a queue and a unique key, and returns whether a job of the running handler has that key."""


def without_own_debounce[T](job: T) -> T:
    """The fields of a new job, but no debounce if it has the running job's key, and neither a scope nor a window."""
    if is_own_key.get() is None or not isinstance(job, Mapping) or not job.get("unique_replace"):
        return job
    if job.get("unique_scope") or job.get("unique_seconds") or not _has_own_key(job):
        return job
    fields = {name: value for name, value in job.items() if name != "unique_max_wait_seconds"}
    return cast("T", {**fields, "unique_replace": False, "unique_scope": "unfinished"})


def was_own_debounce(job: Mapping[str, Any]) -> bool:
    """Whether `without_own_debounce` has changed a job. The node drops that job only while the handler runs."""
    return job.get("unique_replace") is False and _has_own_key(job)


def shares_key(job: Mapping[str, Any]) -> bool:
    """Whether a new job may be the duplicate of a job of another type, as a debounce, a throttle and a lock may."""
    return bool(job.get("unique_replace") or job.get("unique_seconds")) or job.get("unique_scope") == "unfinished"


def _has_own_key(job: Mapping[str, Any]) -> bool:
    is_own = is_own_key.get()
    if is_own is None:  # No handler is running.
        return False
    queue = job.get("queue") or "default"
    unique_key = job.get("unique_key") or ""
    return is_own(queue, unique_key)
