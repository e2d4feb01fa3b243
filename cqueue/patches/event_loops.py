"""Changes the event loops that a worker has created, and reads the private state of asyncio."""

import asyncio
from collections.abc import Callable, Container
from concurrent.futures import Executor
from contextvars import Context
from typing import Any, Final

from cqueue.patches import stacks

running_loop: Final[Callable[[], asyncio.AbstractEventLoop | None]] = asyncio._get_running_loop
"""Returns None outside of a loop, where the public function raises a slow exception."""
_TASK_GROUP: Final = (asyncio.taskgroups.__file__, "__aexit__")
_JOINS: Final = frozenset(
    (
        (asyncio.tasks.__file__, "wait"),
        (asyncio.tasks.__file__, "_wait_for_one"),  # of `as_completed`
        _TASK_GROUP,
        (asyncio.threads.__file__, "to_thread"),
    )
)
"""The coroutines in which asyncio awaits other tasks or a thread through a future of its own."""


def set_clock(loop: asyncio.AbstractEventLoop, monotonic: Callable[[], float]) -> None:
    """Make the timers of a loop follow this clock. Other loops than those of asyncio have clocks of their own."""
    if isinstance(loop, asyncio.BaseEventLoop):
        vars(loop)["time"] = monotonic


def wrap_executors(loop: Any, default: Executor, wrap: Callable[[Executor], Executor]) -> None:
    """Give a loop a default executor, and wrap the executor of each `run_in_executor` and `asyncio.to_thread`.

    The default executor alone would miss the calls that name an executor, and a program may set another default.
    """

    def run_in_executor(executor: Executor | None, func: Callable[..., Any], *args: Any) -> Any:
        pool = executor or getattr(loop, "_default_executor", None) or default  # uvloop hides its default executor
        return type(loop).run_in_executor(loop, wrap(pool), func, *args)

    loop.set_default_executor(default)
    vars(loop)["run_in_executor"] = run_in_executor


def report_tasks(
    loop: Any, announce: Callable[[str | None], None], report: Callable[[asyncio.Task[Any]], None]
) -> None:
    """Call `announce` with the name of each new task of a loop, and then `report` with the task.

    An eager task begins in between. A task factory would not do, because a program may set its own.
    """
    create = type(loop).create_task

    def create_task(coro: Any, **options: Any) -> Any:
        announce(options.get("name"))
        task = create(loop, coro, **options)
        report(task)
        return task

    vars(loop)["create_task"] = create_task


def reports_tasks(loop: object) -> bool:
    """Whether `report_tasks` was called for this loop."""
    return "create_task" in getattr(loop, "__dict__", ())


def awaits_only(task: asyncio.Task[Any], others: Container[object]) -> bool:
    """Whether a task surely cannot continue before one of the `others`, or a call of `asyncio.to_thread`, has ended."""
    return _awaits(task, others, _JOINS)


def awaits_all(task: asyncio.Task[Any], others: Container[object]) -> bool:
    """As `awaits_only`, but False for `asyncio.wait` and `as_completed`, which may time out and cancel nothing."""
    return _awaits(task, others, [_TASK_GROUP])


def _awaits(task: asyncio.Task[Any], others: Container[object], joins: Container[tuple[str, str]]) -> bool:
    awaited = getattr(task, "_fut_waiter", None)
    if awaited is None or awaited.done():
        return False
    gathered = getattr(awaited, "_children", [awaited])
    if all(each in others or each.done() for each in gathered):
        return True
    coroutine: object = task.get_coro()
    while code := getattr(coroutine, "cr_code", None):
        if (code.co_filename, code.co_name) in joins:
            return True
        coroutine = getattr(coroutine, "cr_await", None)
    return False


def is_in_task_group() -> bool:
    """Whether the current task belongs to an `asyncio.TaskGroup`."""
    callbacks = getattr(asyncio.current_task(), "_callbacks", None) or ()
    return any(isinstance(getattr(callback, "__self__", None), asyncio.TaskGroup) for callback, _ in callbacks)


def error_of(ended: asyncio.Future[Any]) -> BaseException | None:
    """The exception of a future or task, if it has one. `exception()` would keep asyncio from logging an unread one."""
    return getattr(ended, "_exception", None)


def gathered_by(task: asyncio.Task[Any]) -> list[asyncio.Future[Any]]:
    """The futures and tasks of the `asyncio.gather` that a task awaits, also those that have ended."""
    return getattr(getattr(task, "_fut_waiter", None), "_children", [])


def context_of_callback(thread: int) -> Context:
    """The context variables of the callback that the loop of a thread is running; empty between two callbacks."""
    for frame in stacks.outwards(stacks.current_frames().get(thread)):
        if frame.f_code is asyncio.Handle._run.__code__:
            handle = frame.f_locals.get("self")
            if handle is None:  # The callback has ended while this thread was reading the stack.
                break
            context: Context = handle.get_context()
            return context
    return Context()
