"""Records the calls that handlers pass to pools, because these calls continue when their handler is stopped."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from typing import Any, Final

from cqueue.worker.engine.attempts import Attempt

caller: Final[ContextVar[Attempt]] = ContextVar("cqueue_pool_caller")
"""The attempt to which a call from the current thread or asyncio task belongs."""


def record(future: Future[Any]) -> None:
    """Keep a call in the `pool_calls` of its attempt until the call has ended."""
    attempt = caller.get(None)
    if attempt is None:
        return
    if attempt.pool_calls is None:
        attempt.pool_calls = set()
    attempt.pool_calls.add(future)
    future.add_done_callback(attempt.pool_calls.discard)


def share(batch: list[Attempt]) -> None:
    """Let the calls from the current context belong to all attempts of a batch."""
    calls: set[Future[Any]] = set()
    for attempt in batch:
        attempt.pool_calls = calls
    caller.set(batch[0])


class RecordedPool(Executor):
    """Records the calls of `run_in_executor`, whose pool may be of any class."""

    def __init__(self, pool: Executor) -> None:
        self._pool = pool

    def submit(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Pass the call to the pool."""
        future = self._pool.submit(call, *args, **kwargs)
        record(future)
        return future
