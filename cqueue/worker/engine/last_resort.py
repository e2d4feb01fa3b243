"""Interrupts a library that does not return to own code, and finds the neighbours that hang afterwards.

That lets the handler's `except Cancelled` run, but can leave a lock of the library taken. The main thread of a forked
process is interrupted after a second; other threads after `cleanup_s`, and only if they compute or wait for a program.
Just before the exit of a process, other threads get only a second, too.

The main thread gets a `KeyboardInterrupt`; within `except`, `finally` or the line of a `with`, only after `cleanup_s`.
A wait for a program means `subprocess.run`, `wait`, `communicate`, `os.system` or `Process.join`. The program and its
descendants are ended, except for programs that a clean-up block has started.

The handler's `cleanup_s` counts from the interrupt. A forked process is replaced afterwards, unless own code has only
called `time.sleep` or waited for a program. A worker that forks releases other jobs that a computing library has
blocked for `grace_s`.
"""

import dis
import threading
from collections.abc import Iterable, Sequence
from functools import partial
from types import FrameType
from typing import Final

from cqueue.patches import stacks
from cqueue.patches.pools import PoolCalls
from cqueue.system.process_calls import thread_processor_s
from cqueue.system.programs import end_programs, with_descendants
from cqueue.system.waits import AwaitedProgram
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.executors import run_function
from cqueue.worker.engine.interrupts import PATIENCE_S, Interruption, stack_of_thread
from cqueue.worker.engine.own_code import is_own
from cqueue.worker.processes.this_process import start

BUSY_SHARE: Final = 0.25
"""A thread that uses this share of a core computes. On a crowded machine, it shows that in this share of the checks."""


class LastResort:
    """Watches the stopped handlers of one engine."""

    def __init__(self, cleanup_s: float) -> None:
        self._cleanup_s = cleanup_s
        self._activities: dict[Interruption, _Activity] = {}
        self.damaged = DamagedLibraries()

    def enforce(self, attempts: Iterable[Attempt], now_s: float) -> None:
        """Interrupt each of these handlers whose library has had its time."""
        stopped = {each.watched.interruption: each for each in attempts if each.watched.interruption}
        self._activities = {each: self._activities.get(each) or _Activity(each, now_s) for each in stopped}
        for interruption, activity in self._activities.items():
            if interruption.is_pending:
                activity.check(now_s)
                self._interrupt_if_due(stopped[interruption], activity, now_s)

    def _interrupt_if_due(self, attempt: Attempt, activity: _Activity, now_s: float) -> None:
        interruption = activity.interruption
        program = interruption.awaited_program(native_id_of(interruption.thread))
        if not activity.is_due:
            can_interrupt = program or interruption.signal or activity.has_computed
            activity.spared_until_s = now_s + self._cleanup_s if can_interrupt else 0.0
            if interruption.signal:
                activity.is_due = interruption.is_signal_due(self._cleanup_s)
            else:
                activity.is_due = now_s >= activity.since_s + (
                    PATIENCE_S if interruption.is_for_exit else self._cleanup_s
                )
        if not activity.is_due:
            return
        if program and _end_program(attempt, program):
            activity.spared_until_s = now_s + self._cleanup_s
        elif interruption.signal:
            interruption.signal()  # At each check, because Python misses a signal that arrives just before a wait.
        elif activity.has_computed and activity.is_busy:
            self.damaged.add(interruption.raise_in_library())

    def needs_time(self, attempt: Attempt, now_s: float) -> bool:
        """Whether a handler does not hang yet, because its `cleanup_s` counts from a late exception."""
        activity = self._activities.get(attempt.watched.interruption)
        return activity is not None and now_s < activity.spared_until_s


def _end_program(attempt: Attempt, program: AwaitedProgram) -> bool:
    """Returns whether the program ends. The exception is sent first, so that no code continues with half a result."""
    programs = with_descendants(program.pid)
    if not programs or not attempt.watched.interruption.raise_in_library(program):
        return False
    if attempt.pool_calls is None:
        attempt.pool_calls = PoolCalls()
    attempt.pool_calls.add_future(start(partial(end_programs, programs), "cqueue-interrupt"))  # This holds the job.
    return True


class _Activity:
    """Finds out, by regular checks, whether the thread of a stopped handler computes."""

    def __init__(self, interruption: Interruption, now_s: float) -> None:
        self.interruption, self.since_s = interruption, now_s
        self.is_due = False
        self.spared_until_s = 0.0
        self._checked_s, self._processor_s = now_s, _processor_s_of(interruption.thread)
        self._checks = self._busy_checks = 0
        self.is_busy = False
        """Whether the thread was computing at the last check."""

    @property
    def has_computed(self) -> bool:
        """Whether the thread has been computing since the stop."""
        return self._busy_checks > BUSY_SHARE * self._checks

    def check(self, now_s: float) -> None:
        """Look at the thread again."""
        thread = self.interruption.thread
        processor_s = _processor_s_of(thread)
        uses_core = processor_s - self._processor_s > BUSY_SHARE * (now_s - self._checked_s)
        self._checked_s, self._processor_s = now_s, processor_s
        self.is_busy = uses_core or _was_preempted(stack_of_thread(thread))
        self._checks += 1
        self._busy_checks += self.is_busy


def _was_preempted(stack: Sequence[FrameType]) -> bool:
    """Whether a thread stands where it cannot wait, so that Python has taken the interpreter lock away from it."""
    if not stack:
        return False
    name = dis.opname[stack[-1].f_code.co_code[stack[-1].f_lasti]]
    return name == "RESUME" or "JUMP" in name


def native_id_of(thread: int) -> int:
    """The system's id for the thread with this id of Python; 0 if that is unknown."""
    native_ids = {each.ident: each.native_id for each in threading.enumerate()}
    return native_ids.get(thread) or 0


def _processor_s_of(thread: int) -> float:
    return thread_processor_s(native_id_of(thread))


class DamagedLibraries:
    """The libraries of a process that were interrupted while computing, and the threads that stand still in them."""

    def __init__(self) -> None:
        self.packages: set[str] = set()
        self._since_s: dict[tuple[FrameType, int, float], float] = {}
        """Since when each thread has had its innermost frame, its instruction, and its CPU time."""

    def add(self, stack: Sequence[FrameType]) -> None:
        """Record the frames of an interrupt, outermost first."""
        self.packages |= _libraries_in(reversed(stack)) - {"cqueue"}

    def stuck(self, running: Sequence[Attempt], now_s: float, for_s: float) -> list[Attempt]:
        """The attempts that have stood still in such a library for this long. A pool's thread counts for all."""
        before, self._since_s = self._since_s, {}
        stuck: list[Attempt] = []
        for thread, innermost in stacks.current_frames().items():
            frames = list(stacks.outwards(innermost))
            libraries = _libraries_in(frames)
            if "cqueue" in libraries or self.packages.isdisjoint(libraries):
                continue
            place = innermost, innermost.f_lasti, _processor_s_of(thread)
            self._since_s[place] = before.get(place, now_s)
            if now_s - self._since_s[place] >= for_s:
                owners = [frame.f_locals["attempt"] for frame in frames if frame.f_code is run_function.__code__]
                stuck += owners or running
        return [attempt for attempt in running if attempt in stuck]


def _libraries_in(frames: Iterable[FrameType]) -> set[str]:
    """The packages that own code has called, given the frames from the innermost."""
    packages: list[str] = []
    for frame in frames:
        if is_own(frame):
            return set(packages)
        packages.append(str(frame.f_globals.get("__name__")).partition(".")[0])
    return set()
