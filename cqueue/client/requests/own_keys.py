"""Keeps a handler from debouncing its own job. `worker/hooks/own_keys.py` says which keys the running handler has.

A debounce adds a job if it meets a running one. So a task that enqueues itself, for example from a signal of the model
that it saves, would never stop. Its call is sent without `unique_replace`, and the node drops it as a plain duplicate.
packages/javascript/src/client/requests/own-keys.ts has the same rule.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Final, TypeVar, cast

T = TypeVar("T")

is_own_key: Final[ContextVar[Callable[[str, str], bool] | None]] = ContextVar("cqueue_is_own_key", default=None)
"""Takes a queue and a unique key, and returns whether a job of the running handler has that key."""

_OF_DEBOUNCE: Final = ("unique_replace", "unique_max_wait_seconds")


def without_own_debounce(job: T) -> T:
    """The fields of a new job, but no debounce if it has the running job's key, and neither a scope nor a window."""
    is_own = is_own_key.get()
    if is_own is None or not isinstance(job, Mapping) or not job.get("unique_replace"):
        return job
    if job.get("unique_scope") or job.get("unique_seconds"):
        return job
    if not is_own(job.get("queue") or "default", job.get("unique_key") or ""):
        return job
    return cast("T", {name: value for name, value in job.items() if name not in _OF_DEBOUNCE})
