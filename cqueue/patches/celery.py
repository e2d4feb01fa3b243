"""Adds the hooks that Celery lacks for a broker and a result backend, and reads Celery's private state."""

from collections.abc import Callable
from typing import Any, Final

from celery import _state, group
from celery.result import GroupResult

current_worker_task: Final[Callable[[], Any]] = _state.get_current_worker_task
"""The public way, through `celery.current_app`, would create an application in a thread that has none."""


def wrap_group_reads(app: Any, wrap: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    """Wrap the methods of `GroupResult` that ask for one task after another. Each application has its own subclass."""
    for name in ("completed_count", "failed", "maybe_throw", "ready", "successful"):
        setattr(app.GroupResult, name, wrap(getattr(GroupResult, name)))


def wrap_group_sends(wrap: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    """Wrap the method that publishes the tasks of a group, or of a chord's header. All applications share it."""
    group.apply_async = wrap(group.apply_async)


def cached_meta(result: Any) -> Any:
    """The final state that an `AsyncResult` has read, or None."""
    return result._cache


def cache_meta(result: Any, meta: dict[str, Any]) -> None:
    """Give an `AsyncResult` the state of its task, as Celery's own backends do."""
    result._maybe_set_cache(meta)


def stores_states(backend: Any) -> bool:
    """Whether a result backend can look a task up, unlike `rpc://` and the lack of a backend."""
    return hasattr(backend, "_get_task_meta_for")


def subclass_request(request: Any, subclass_of: Callable[[Any], Any]) -> None:
    """Change the class of a received `Request`. With `Task.Request`, Celery would override some of its methods."""
    request.__class__ = subclass_of(request.__class__)


def drop_eta(request: Any) -> None:
    """Make the worker run a `Request` without waiting for its `eta`."""
    request._eta = None


def context_of(request: Any) -> Any:
    """The `Context` of a `Request`, which the methods of result backends take."""
    return request._context


def billiard_pool_of(pool: Any) -> Any:
    """The pool of billiard inside Celery's pool `prefork`."""
    return pool._pool


def release_slot(billiard_pool: Any) -> None:
    """Let a pool take another task in place of a withdrawn task."""
    billiard_pool._putlock.release()


def is_written_to_process(result: Any) -> bool:
    """Whether the pool `prefork` has sent the task of this pending result to one of its processes."""
    return getattr(result, "_write_to", None) is not None
