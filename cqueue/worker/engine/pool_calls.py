"""Records the calls that handlers pass to pools, because these calls continue when their handler is stopped.

These calls, and the asyncio tasks and threads of a handler, are also its branches, unless a step has started them.

The pools are those of `concurrent.futures` and `multiprocessing`, `asyncio.to_thread` and `run_in_executor`. A process
with a hung handler waits at most `grace_s` for the calls that finished jobs have left, and then ends with the warning
`pool_calls_dropped`.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from typing import Any, Final

from cqueue.client.requests.inherited_tags import job_checks
from cqueue.client.values.values import encode
from cqueue.patches.event_loops import running_loop
from cqueue.patches.pools import PoolCalls, record_calls
from cqueue.patches.threads import report_threads
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.processes import this_process
from cqueue.worker.steps.callers import HANDLER_THREADS
from cqueue.worker.steps.flow import inside

caller: Final[ContextVar[Attempt]] = ContextVar("cqueue_pool_caller")
"""The attempt to which a call from the current thread or asyncio task belongs."""


def watch_handlers() -> None:
    """From now on, notice the pool calls, threads and new jobs of the handlers in this process."""
    record_calls(of_caller)
    report_threads(_record_thread)
    job_checks.add(_check_new_job)


def _check_new_job(job: object) -> None:
    """End the current attempt if it sends the placeholder of an unsaved text in a job, message or answer."""
    attempt = caller.get(None)
    steps = None if attempt is None else attempt.run.steps
    if steps is None or not steps.unsaved.printed or steps.flow.is_over:
        return
    if type(job) is dict:  # The `depends_on` of a task's call may have handles, which cannot be encoded.
        job = {name: value for name, value in job.items() if name != "depends_on"}
    steps.unsaved.check(job if isinstance(job, bytes) else encode(job))


def of_caller() -> PoolCalls | None:
    """The calls of the current attempt; None outside of a handler, and in a process that a handler has forked."""
    attempt = caller.get(None)
    if attempt is None or this_process.is_fork:
        return None
    if attempt.pool_calls is None:
        attempt.pool_calls = PoolCalls()
    if inside.get() is None:
        attempt.run.live_branches().add_call(attempt.pool_calls)
    return attempt.pool_calls


def record_creator(new_name: str | None) -> None:
    """Record the task of a handler that is about to create a task. An eager task may call a step immediately."""
    attempt = caller.get(None)
    if attempt is None or inside.get() is not None or new_name == HANDLER_THREADS:
        return
    creator = asyncio.current_task() if running_loop() else None
    if creator is not None:
        attempt.run.live_branches().add_task(creator)


def record_task(task: asyncio.Task[Any]) -> None:
    """Record a new asyncio task as a branch, if a task of a handler has created it outside of steps."""
    attempt = caller.get(None)
    if attempt is None or inside.get() is not None:
        return
    creator = asyncio.current_task(task.get_loop())
    if creator is not None and task.get_name() != HANDLER_THREADS:
        branches = attempt.run.live_branches()
        branches.add_task(task)
        branches.note_start(task)
        attempt.run.note_new_task()


def _record_thread(thread: threading.Thread) -> None:
    """Record a new thread as a branch, if a handler starts it outside of steps, and it is not one of cqueue's own."""
    attempt = caller.get(None)
    if attempt is not None and inside.get() is None and not thread.name.startswith("cqueue-"):
        attempt.run.live_branches().add_thread(thread)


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
