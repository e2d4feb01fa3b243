"""`LiveBranches`: the asyncio tasks, pool calls and threads that a handler has started outside of steps.

A branch that reads from a database has not called a step yet, so only this record shows that the branch exists. Before
a job sleeps, the worker gives such a branch time. In doubt a branch counts as busy, which costs a second, but no work.
"""

import asyncio
import sys
import threading
from collections.abc import Collection
from concurrent.futures import Future
from typing import Any, NamedTuple
from weakref import WeakSet, ref

from cqueue.patches import event_loops, pools, stacks, threads
from cqueue.worker.steps.callers import is_branch


class Waiter(NamedTuple):
    """A branch that stands in a sleep, wait or gather.

    is_in_own_thread: whether the handler, and not the worker, has started the thread.
    pool_call: the call that the thread runs, if the thread belongs to a `ThreadPoolExecutor`.
    """

    thread: int
    task: asyncio.Task[Any] | None
    is_in_own_thread: bool
    pool_call: Future[Any] | None

    @classmethod
    def current(cls) -> Waiter:
        """Describe the calling thread or task."""
        loop = event_loops.running_loop()
        task = asyncio.current_task(loop) if loop else None
        is_in_own_thread = is_branch() and not event_loops.reports_tasks(loop)
        pool_call = pools.running_call() if is_in_own_thread else None
        return cls(threading.get_ident(), task, is_in_own_thread, pool_call)


class LiveBranches:
    """The unfinished branches of one call of a handler, together with the task or thread that has started them.

    The thread of the handler's event loop writes the tasks, and the thread that submits a call writes the calls.
    """

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._failed_tasks: set[ref[asyncio.Task[Any]]] = set()
        """The references are weak, because the errors of a long handler would otherwise pile up."""
        self._reactions: dict[object, BaseException] = {}
        """The unfinished tasks that began during the handling of an error, as in an `except` block, with that error."""
        self._watched: set[asyncio.Task[Any]] = set()
        """The unfinished tasks in the event loops that the handler has made."""
        self._threads: WeakSet[threading.Thread] = WeakSet()
        self._has_cancelled = False
        self._calls = pools.PoolCalls()
        self._submitting_thread: int | None = None
        self.has_new_calls = False
        """Set whenever the handler's thread passes a call to a pool. `settle_new_calls` clears the flag."""
        self.changes = 0
        """Counts the tasks that have started or ended."""

    def __bool__(self) -> bool:
        return len(self._tasks) > 1 or bool(self._calls)

    def add_task(self, task: asyncio.Task[Any]) -> None:
        """Record a task of the handler."""
        if task not in self._tasks:
            self.changes += 1
            self._tasks.add(task)
            task.add_done_callback(self._remove_task)

    def note_start(self, task: asyncio.Task[Any]) -> None:
        """Record that the calling code has just created a task."""
        if (handled := self.handled_error()) is not None:
            self._reactions[task] = handled

    def handled_error(self) -> BaseException | None:
        """The error that the calling code is handling, or during whose handling the calling task was created."""
        handled = sys.exception()
        if handled is None and self._reactions and event_loops.running_loop():
            return self._reactions.get(asyncio.current_task())
        return handled

    def add_thread(self, thread: threading.Thread) -> None:
        """Record a thread of the handler that belongs to no executor."""
        self._threads.add(thread)

    def watch_own_loop(self) -> None:
        """Notice cancellations in the running event loop, if the handler has made it, as with `asyncio.run`."""
        loop = event_loops.running_loop()
        if loop is not None and not event_loops.reports_tasks(loop):
            for task in asyncio.all_tasks(loop) - self._watched:
                self._watched.add(task)
                task.add_done_callback(self._note_end)

    def _note_end(self, task: asyncio.Task[Any]) -> None:
        self._watched.discard(task)
        if task.cancelling():  # Otherwise the task has only raised `CancelledError`, at a step that was new.
            self._has_cancelled = True

    def is_alone(self) -> bool:
        """Whether no branch was cancelled, and no other branch can continue before the calling one has ended.

        A thread never knows that, because the thread that waits for it may be about to wake.
        """
        waiter = Waiter.current()
        if waiter.is_in_own_thread or self._has_cancelled or self._calls.has_cancelled:
            return False
        if self._calls.has_running() or any(map(threads.is_active, self._threads.copy())):
            return False
        tasks = self._tasks_beside([waiter])
        return all(event_loops.awaits_all(task, tasks) for task in tasks - {waiter.task} if not task.done())

    def _remove_task(self, task: asyncio.Task[Any]) -> None:
        self._note_end(task)
        self._reactions.pop(task, None)
        self.changes += 1
        self._tasks.discard(task)
        if event_loops.error_of(task) is not None:
            self._failed_tasks.add(ref(task, self._failed_tasks.discard))

    def errors_before(self, waiter: Waiter) -> list[BaseException]:
        """The errors that are older than a wait, and so not its result.

        The list is empty while a branch that began in an `except` block is unfinished, because it may undo work.
        """
        if self._reactions or self._calls.has_reaction():
            return []
        if waiter.task is not None:
            return self._errors_of_tasks(waiter.task.get_loop())
        # The thread that has submitted the calls may be leaving the pool's `with` block with an error.
        handled = stacks.error_handled_by(self._submitting_thread) if self._submitting_thread else None
        if handled is not None and waiter.pool_call is None:  # The waiting thread may have begun after that error.
            return []
        errors = [handled, *self._calls.errors(), *map(event_loops.error_of, self._kept_failed_tasks())]
        return [error for error in errors if error is not None]

    def _kept_failed_tasks(self) -> list[asyncio.Task[Any]]:
        return [task for each in self._failed_tasks.copy() if (task := each())]

    def _errors_of_tasks(self, loop: asyncio.AbstractEventLoop) -> list[BaseException]:
        """The errors with which tasks of the handler have ended so far. Call this in the thread of the loop.

        In a loop that the handler has made, as with `asyncio.run`, only the members of a `gather` can be found.
        """
        tasks = self._tasks.copy() if event_loops.reports_tasks(loop) else asyncio.all_tasks(loop)
        gathered = [each for task in tasks for each in event_loops.gathered_by(task)]
        errors = map(event_loops.error_of, [*tasks, *gathered, *self._kept_failed_tasks()])
        return [error for error in errors if error is not None]

    def add_call(self, calls: pools.PoolCalls) -> None:
        """Record that the current thread or task adds a call to `calls`."""
        self._calls = calls
        if event_loops.running_loop() is None:
            self._submitting_thread = threading.get_ident()
            self.has_new_calls = True
        elif task := asyncio.current_task():
            self.add_task(task)

    def settle_new_calls(self) -> None:
        """Record that the calls so far have had their time to begin."""
        self.has_new_calls = False

    def is_submitter_busy(self, waiting_threads: Collection[int]) -> bool:
        """Whether the thread that has passed calls to a pool does something else than wait."""
        thread = self._submitting_thread
        if thread is None or thread in waiting_threads:
            return False
        return not stacks.waits_for_a_thread(thread)

    def has_busy(self, waiters: Collection[Waiter]) -> bool:
        """Whether a branch may come to another step: the branch is no waiter, and does not await other branches."""
        return self._has_busy_task(waiters) or self._has_busy_thread(waiters)

    def _has_busy_task(self, waiters: Collection[Waiter]) -> bool:
        waiting = {waiter.task for waiter in waiters if waiter.task}
        tasks = self._tasks_beside(waiters)
        return not all(event_loops.awaits_only(task, tasks) for task in tasks - waiting)

    def _tasks_beside(self, waiters: Collection[Waiter]) -> set[asyncio.Task[Any]]:
        tasks = self._tasks.copy()
        for loop in {waiter.task.get_loop() for waiter in waiters if waiter.task}:
            if not event_loops.reports_tasks(loop):  # The handler has made this loop, as with `asyncio.run`.
                tasks |= asyncio.all_tasks(loop)
        return tasks

    def _has_busy_thread(self, waiters: Collection[Waiter]) -> bool:
        calls = self._calls.unfinished()
        waiting = {waiter.thread: waiter.pool_call for waiter in waiters if waiter.is_in_own_thread}
        has_nested_pool = any(call is not None and call not in calls for call in waiting.values())
        if has_nested_pool or len(waiting) != len(calls):
            return True
        return self.is_submitter_busy([waiter.thread for waiter in waiters])
