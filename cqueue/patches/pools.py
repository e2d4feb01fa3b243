"""Records the calls that a program passes to the pools of the standard library, which have no hook for that.

It also finds the process pools for which the exit need not wait, because their calls belong to abandoned attempts.
"""

import sys
import threading
import time
import weakref
from collections.abc import Callable
from concurrent import futures
from contextlib import suppress
from functools import cache, wraps
from multiprocessing.pool import RUN, ApplyResult, IMapIterator, Pool
from types import FrameType
from typing import Any, Final

POLL_S: Final = 0.05
"""How often the exit checks whether the calls that it waits for have ended."""
IDLE_EXIT_S: Final = 1.0
"""How long the exit then lets an executor without calls end its processes by itself."""

abandoned: Final[weakref.WeakSet[PoolCalls]] = weakref.WeakSet()
"""The calls of the attempts whose jobs the worker has reported while their handlers still ran."""


class PoolCalls:
    """The calls that one caller has passed to pools. It is true while one of them is unfinished."""

    def __init__(self) -> None:
        self._futures: dict[futures.Future[Any], bool] = {}
        """The unfinished calls, each with whether its submitter was handling an error."""
        self.has_cancelled = False
        """Whether a call in an executor was cancelled before it began."""
        self._failed: set[weakref.ref[futures.Future[Any]]] = set()
        self._pools: dict[Any, tuple[dict[int, Any], list[Any]]] = {}
        """The open results and the workers of each pool of `multiprocessing`, by the thread that manages the pool.

        The pool itself is not kept, because a program may leave its end to the garbage collector.
        """

    def __bool__(self) -> bool:
        return bool(self._futures) or self._has_results_open()

    def _has_results_open(self) -> bool:
        return any(map(self._is_at_work, list(self._pools)))

    def has_running(self) -> bool:
        """Whether a call is unfinished, even if the callbacks of a finished one are still to run."""
        return not all(call.done() for call in self.unfinished()) or self._has_results_open()

    def unfinished(self) -> set[futures.Future[Any]]:
        """The unfinished calls in executors."""
        return set(self._futures.copy())

    def has_reaction(self) -> bool:
        """Whether an unfinished call was submitted during the handling of an error, as in an `except` block."""
        return any(self._futures.copy().values())

    def add_future(self, future: futures.Future[Any]) -> None:
        """Add a call in an executor."""
        self._futures[future] = sys.exception() is not None
        future.add_done_callback(self._forget)  # which keeps this object alive

    def _forget(self, future: futures.Future[Any]) -> None:
        if future.cancelled():
            self.has_cancelled = True
        elif future.exception() is not None:
            self._failed.add(weakref.ref(future, self._failed.discard))
        self._futures.pop(future, None)

    def errors(self) -> list[BaseException]:
        """The errors with which calls in executors have ended, as long as the program keeps their futures."""
        kept = [future for each in self._failed.copy() if (future := each())]
        return [error for future in kept if (error := future.exception()) is not None]

    def add_result(self, result: Any, pool: Any) -> None:
        """Add a call in a pool of `multiprocessing`.

        Raises:
            RuntimeError: a fork has left the threads of the pool behind, so the call would wait for ever.
        """
        if not pool._worker_handler.is_alive() and pool._state == RUN:
            raise RuntimeError(
                "this pool of multiprocessing belongs to the parent process, and cannot work in a fork;"
                " create the pool in a lifespan, or start the worker with --no-preload"
            )
        result.cqueue_calls = self
        if pool._worker_handler not in self._pools:
            # A handler may create thousands of pools in turn, whose pipes have to be freed.
            self._pools = {manager: parts for manager, parts in list(self._pools.items()) if self._is_at_work(manager)}
            self._pools[pool._worker_handler] = pool._cache, pool._pool

    def _is_at_work(self, manager: Any) -> bool:
        results, workers = self._pools.get(manager, ({}, []))
        if manager._state != RUN:  # A terminated pool delivers no results, but its threads finish their calls.
            return any(worker.is_alive() for worker in workers)
        return any(getattr(result, "cqueue_calls", None) is self for result in list(results.values()))


def managers_of_abandoned_calls() -> list[threading.Thread]:
    """The threads that manage a `ProcessPoolExecutor` with an unfinished call of an abandoned attempt."""
    calls = _abandoned_calls()
    return [manager for manager in _managers() if _calls_of(manager) & calls]


def detach_processes() -> list[Any]:
    """If an executor has an abandoned call, wait for all other calls in process pools, and detach these pools.

    The exit function of `multiprocessing` would wait for ever for them, because it first closes their queues. Killing
    them now would wake the abandoned handlers. Returns the processes, which the caller has to end with this process.
    """
    if not managers_of_abandoned_calls():
        return []
    processes: list[Any] = []
    for manager in _managers():
        while manager.is_alive() and _calls_of(manager) - _abandoned_calls():
            time.sleep(POLL_S)
        if not _calls_of(manager):
            manager.join(IDLE_EXIT_S)
        if manager.is_alive():
            manager.call_queue.cancel_join_thread()
            processes += list(manager.processes.values())
    sys.modules["multiprocessing.process"]._children.difference_update(processes)
    return processes


def _managers() -> list[Any]:
    kind = getattr(sys.modules.get("concurrent.futures.process"), "_ExecutorManagerThread", ())
    return [thread for thread in threading.enumerate() if isinstance(thread, kind)]


def _calls_of(manager: Any) -> set[futures.Future[Any]]:
    items = list(manager.pending_work_items.values())
    return {item.future for item in items if not item.future.done()}


def _abandoned_calls() -> set[futures.Future[Any]]:
    return {future for calls in abandoned.copy() for future in calls.unfinished()}


def running_call() -> futures.Future[Any] | None:
    """The future of the call that the current thread runs for a `ThreadPoolExecutor`; None in any other thread."""
    return call_in(sys._getframe(1))


def call_in(frame: FrameType | None) -> futures.Future[Any] | None:
    """The same for the thread with this innermost frame."""
    while frame is not None:
        if frame.f_code.co_qualname == "_WorkItem.run":
            return getattr(frame.f_locals.get("self"), "future", None)
        frame = frame.f_back
    return None


@cache
def record_calls(calls_of_caller: Callable[[], PoolCalls | None]) -> None:
    """From now on, add each call to the `PoolCalls` that this function returns in the calling thread."""
    _record_results(ApplyResult, calls_of_caller)
    _record_results(IMapIterator, calls_of_caller)
    _record_futures(futures.ThreadPoolExecutor, calls_of_caller)
    with suppress(RuntimeError):  # Python refuses to load this class once the main thread has ended.
        _record_futures(futures.ProcessPoolExecutor, calls_of_caller)


def _record_futures(kind: Any, calls_of_caller: Callable[[], PoolCalls | None]) -> None:
    submit = kind.submit

    @wraps(submit)
    def submit_and_record(pool: futures.Executor, /, *args: Any, **kwargs: Any) -> Any:
        future = submit(pool, *args, **kwargs)
        if (calls := calls_of_caller()) is not None:
            calls.add_future(future)
        return future

    kind.submit = submit_and_record


def _record_results(kind: Any, calls_of_caller: Callable[[], PoolCalls | None]) -> None:
    create = kind.__init__

    @wraps(create)
    def create_and_record(result: Any, /, pool: Any, *args: Any, **kwargs: Any) -> None:
        create(result, pool, *args, **kwargs)
        if isinstance(pool, Pool) and (calls := calls_of_caller()) is not None:
            calls.add_result(result, pool)

    kind.__init__ = create_and_record
