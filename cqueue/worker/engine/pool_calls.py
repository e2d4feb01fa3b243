"""Records the calls that handlers pass to pools, because these calls continue when their handler is stopped."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from typing import Any, Final

from cqueue.patches.pools import PoolCalls
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.processes import this_process

caller: Final[ContextVar[Attempt]] = ContextVar("cqueue_pool_caller")
"""The attempt to which a call from the current thread or asyncio task belongs."""


def of_caller() -> PoolCalls | None:
    """The calls of the current attempt; None outside of a handler, and in a process that a handler has forked."""
    attempt = caller.get(None)
    if attempt is None or this_process.is_fork:
        return None
    if attempt.pool_calls is None:
        attempt.pool_calls = PoolCalls()
    return attempt.pool_calls


def share(batch: list[Attempt]) -> None:
    """Let the calls from the current context belong to all attempts of a batch."""
    calls = PoolCalls()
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
        if (calls := of_caller()) is not None:
            calls.add_future(future)
        return future
