"""Reads where the code of an attempt is, as the files, lines and functions of a traceback, from another thread.

The text has no source lines and no variables. Each line is indented, so that below an error it changes neither the main
line nor the group of that error. The handler's own stack comes first. Its *branches* follow: the asyncio tasks and the
calls in thread pools that it has started, which include async steps.
"""

import asyncio
import gc
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future
from functools import cached_property
from itertools import dropwhile
from operator import attrgetter
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any, Final

from cqueue.patches import pools, stacks
from cqueue.text.masking import masked
from cqueue.worker.engine import batches, pool_calls
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.batches import BatchRun
from cqueue.worker.engine.own_code import is_own
from cqueue.worker.outcomes import CALLER_FILE, WORKER_FILES
from cqueue.worker.processes.held_jobs import FRAMES_BYTES_MAX

END_FRAMES: Final = 12
"""A long stack keeps so many frames at each end, and the innermost frame of own code."""
STACKS_MAX: Final = 5
ALIKE_TASKS_MAX: Final = 100
"""How many tasks are read of those that wait in the same functions. A stop of the handler waits for the reading."""
BRANCH: Final = "  and in a branch:"

_FRAME_AND_AWAITED: Final[dict[type, Callable[[Any], tuple[FrameType | None, object]]]] = {
    CoroutineType: attrgetter("cr_frame", "cr_await"),
    GeneratorType: attrgetter("gi_frame", "gi_yieldfrom"),
    AsyncGeneratorType: attrgetter("ag_frame", "ag_await"),
}
_CALLER_FILES: Final = frozenset((CALLER_FILE, batches.__file__))
_RUNS_LOOP: Final = asyncio.BaseEventLoop.run_until_complete.__code__
_WRAPPERS: Final = frozenset(
    ("async_generator_asend", "async_generator_athrow", "anext_awaitable", "coroutine_wrapper")
)
"""The types of CPython that await a coroutine or an async generator, but have no attribute for it."""


_Stack = Sequence[tuple[FrameType, int]]
"""Frames with their line numbers. The outermost frame comes first."""


class Frames:
    """The threads and asyncio tasks of this process at the time `at_s`. Drop this object soon: it keeps frames alive.

    tasks: the tasks in the event loop of the handlers.
    """

    def __init__(self, tasks: Collection[asyncio.Task[Any]], at_s: float) -> None:
        self.at_s = at_s
        self._threads = _other_threads()
        self._texts: dict[object, tuple[str, object]] = {}
        """Measured: this saves half of the time if many jobs wait at one place. The frames keep the ids in use."""
        self._by_run: dict[object, str] = {}
        """The jobs of a batch share their frames, of which there may be thousands."""
        self._tasks: dict[object, list[asyncio.Task[Any]]] = {}
        for task in tasks:
            if (attempt := task.get_context().get(pool_calls.caller)) is not None:
                self._tasks.setdefault(attempt.batch or attempt, []).append(task)

    def of(self, attempt: Attempt) -> str:
        """The frames of an attempt that began before `at_s`; "" if it has ended, or runs only code of cqueue."""
        run = attempt.batch or attempt
        if run not in self._by_run:
            self._by_run[run] = self._read(attempt)
        # Checked last, because the thread may belong to the next job by now.
        return "" if attempt.ended_s else self._by_run[run]

    def _read(self, attempt: Attempt) -> str:
        found = [[(frame, frame.f_lineno) for frame in stack] for stack in self._stacks_of(attempt)]
        key = tuple([tuple([(id(frame.f_code), line) for frame, line in stack]) for stack in found])
        if key not in self._texts:
            self._texts[key] = _text_of(found), found
        return self._texts[key][0]

    def _stacks_of(self, attempt: Attempt) -> Iterator[Sequence[FrameType]]:
        thread = attempt.batch.thread if isinstance(attempt.batch, BatchRun) else attempt.thread
        stack = _stack_above(self._threads.get(thread))
        yield stack
        tasks = [*self._tasks.get(attempt.batch or attempt, ()), *_tasks_of_loops_in(stack)]
        awaiting = map(_stack_of_task, _sample_of(tasks))
        yield from sorted(awaiting, key=lambda each: not any(map(_calls_handler, each[:1])))
        if attempt.pool_calls is not None:
            for call in attempt.pool_calls.unfinished():
                yield _stack_above(self._pool_calls.get(call))

    @cached_property
    def _pool_calls(self) -> dict[Future[Any] | None, FrameType]:
        return {pools.call_in(frame): frame for frame in self._threads.values()}


def _other_threads() -> dict[int, FrameType]:
    """The innermost frame of each other thread. A caller's own frame would form a cycle that keeps all frames alive."""
    frames = stacks.current_frames()
    frames.pop(threading.get_ident(), None)
    return frames


def _stack_above(innermost: FrameType | None) -> list[FrameType]:
    return list(stacks.outwards(innermost))[::-1]


def _tasks_of_loops_in(stack: Sequence[FrameType]) -> Iterator[asyncio.Task[Any]]:
    """The tasks of an event loop that a plain function runs, as with `asyncio.run`."""
    for frame in stack:
        if frame.f_code is _RUNS_LOOP and (loop := frame.f_locals.get("self")):
            yield from asyncio.all_tasks(loop)


def _sample_of(tasks: Sequence[asyncio.Task[Any]]) -> Sequence[asyncio.Task[Any]]:
    """Thin out a large fan-out, but keep the few tasks that wait elsewhere, such as the holders of its semaphore."""
    if len(tasks) <= ALIKE_TASKS_MAX:
        return tasks
    alike: defaultdict[tuple[int, ...], list[asyncio.Task[Any]]] = defaultdict(list)
    for task in tasks:
        functions = []
        awaited: object = task.get_coro()
        while type(awaited) is CoroutineType:
            functions.append(id(awaited.cr_code))
            awaited = awaited.cr_await
        alike[tuple(functions)].append(task)
    return [task for group in alike.values() for task in group[:ALIKE_TASKS_MAX]]


def _stack_of_task(task: asyncio.Task[Any]) -> list[FrameType]:
    coroutine: Any = task.get_coro()
    if not getattr(coroutine, "cr_running", False):
        return list(_awaiting_frames(coroutine))
    # Only its thread knows what a running coroutine has called.
    outermost = coroutine.cr_frame
    for innermost in _other_threads().values():
        if outermost in (stack := _stack_above(innermost)):
            return stack[stack.index(outermost) :]
    return list(_awaiting_frames(coroutine))


def _awaiting_frames(awaited: object) -> Iterator[FrameType]:
    """The frame of a suspended coroutine, and those of whatever it awaits."""
    while True:
        if read := _FRAME_AND_AWAITED.get(type(awaited)):
            frame, awaited = read(awaited)
            if frame is not None:
                yield frame
        elif type(awaited).__name__ in _WRAPPERS:
            awaited = next(iter(gc.get_referents(awaited)), None)
        else:
            return


def _calls_handler(frame: FrameType) -> bool:
    return frame.f_code.co_filename in _CALLER_FILES


def _text_of(found: Sequence[_Stack]) -> str:
    shown = {"\n".join(_lines_of(stack)): stack for stack in map(_without_worker, found) if stack}
    first, *branches = shown or [""]
    branches.sort(key=lambda text: not any(is_own(frame) for frame, _ in shown[text]))
    data = masked(f"\n{BRANCH}\n".join([first, *branches[: STACKS_MAX - 1]])).encode(errors="replace")
    if len(data) > FRAMES_BYTES_MAX:
        data = data[:FRAMES_BYTES_MAX].rpartition(b"\n")[0]
    return data.decode().removesuffix(f"\n{BRANCH}")


def _without_worker(stack: _Stack) -> _Stack:
    """A stack without the worker's frames, and without those that have only started its thread."""
    start = max((at for at, (frame, _) in enumerate(stack, 1) if _calls_handler(frame)), default=0)
    others = (each for each in stack[start:] if not each[0].f_code.co_filename.startswith(WORKER_FILES))
    return list(dropwhile(lambda each: _is_standard_library(each[0]), others))


def _is_standard_library(frame: FrameType) -> bool:
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package in sys.stdlib_module_names and not is_own(frame)


def _lines_of(stack: _Stack) -> Iterator[str]:
    innermost_own = max((at for at, (frame, _) in enumerate(stack) if is_own(frame)), default=0)
    left_out = 0
    for at, (frame, line) in enumerate(stack):
        if END_FRAMES <= at < len(stack) - END_FRAMES and at != innermost_own:
            left_out += 1
            continue
        if left_out:
            yield f"  ... ({left_out} more)"
            left_out = 0
        code = frame.f_code
        text = f'File "{code.co_filename}", line {line or code.co_firstlineno}, in {code.co_name}'
        yield f"  {' '.join(text.splitlines())}"
