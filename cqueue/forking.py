"""Starts processes that must not outlive their parent, and tunes the memory management of long-running ones.

Forks need Unix. `cqueue.system.process_calls` says how each system ends a child whose parent was killed.
"""

import ctypes
import gc
import os
import signal
import sys
import time
import warnings
from collections.abc import Callable
from itertools import pairwise
from typing import ClassVar, Final, NoReturn, Protocol

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.system.process_calls import die_with_parent

log = logs.of("cqueue.processes")  # the released name

EXIT_FAILED: Final = 1
GARBAGE_OBJECTS_MIN: Final = 10_000
"""The garbage collector runs after this many more allocations than deallocations of container objects."""

GENERATION_LAST: Final = 2
FULL_AFTER: Final = 2
"""How many garbage collections of the middle generation run between two full collections."""
FULL_S_MAX: Final = 0.01
"""If a full garbage collection, which blocks requests, takes more CPU time than this, its survivors are frozen."""

MEMORY_KEPT_BYTES: Final = 16 * 1024 * 1024
"""Freed memory that a process keeps for its next allocations."""
ALLOCATION_KEPT_BYTES: Final = 4 * 1024 * 1024
"""Freed memory blocks above this size are returned to the system at once."""

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
"""Source: mallopt(3)."""

FOUND_BYTES_MAX: Final = 4096
"""The largest result of a forked `Child`. A pipe buffers this much, so the child never waits for its parent."""
NICE: Final = 5
"""The niceness of a forked `Child`: it gets about a third as much CPU as the event loop when both share a core."""


def keep_freed_memory() -> None:
    """Let glibc keep some freed memory; other C libraries have no such setting.

    By default it returns the memory of a large request to the system, which then has to clear as much for the next one:
    a tenth to a fifth of a web process's time with batches of 1,000 jobs.
    """
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):
        libc.mallopt(_M_TRIM_THRESHOLD, MEMORY_KEPT_BYTES)
        libc.mallopt(_M_MMAP_THRESHOLD, ALLOCATION_KEPT_BYTES)


def return_freed_memory() -> None:
    """Give the memory that this process has freed back to the system; glibc does so only at the end of its heap."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "malloc_trim"):
        libc.malloc_trim(0)


def use_one_heap() -> None:
    """Keep all threads on one heap. After a failed allocation, glibc would move a thread to a new one for good."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):
        libc.mallopt(_M_ARENA_MAX, 1)


def can_allocate(size: int) -> bool:
    """Whether this process can get one block of so many bytes now. The block is never touched."""
    libc = ctypes.CDLL(None)
    libc.malloc.restype = ctypes.c_void_p
    block = libc.malloc(ctypes.c_size_t(size))
    libc.free(ctypes.c_void_p(block))
    return block is not None


def spare_the_collector() -> None:
    """Make garbage collection rarer and cheaper: freeze the existing objects, and raise the threshold.

    By default a collection starts every 700 objects, which is several times in each batch of a thousand jobs.
    No collection runs first: it would write to every object, and so a fork would copy the pages that it shares.
    """
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS_MIN)


def freeze_long_lived_objects() -> None:
    """Keep full collections short in a process whose data keeps growing, and whose old objects form no cycles.

    A full collection visits everything that containers refer to: every job. Objects that survive a collection longer
    than `FULL_S_MAX` are frozen (`gc.freeze`): later collections skip them, and reference counting still frees them.
    """
    begun_s = 0.0

    def watch(phase: str, info: dict[str, int]) -> None:
        nonlocal begun_s
        if phase == "start":
            begun_s = time.thread_time()
        elif info["generation"] == GENERATION_LAST and time.thread_time() - begun_s > FULL_S_MAX:
            gc.freeze()

    # By default a full collection sees half a million new jobs, which takes 60 ms. Python also postpones it until the
    # new objects are a quarter of those that the last full collection visited, so freeze before collecting.
    gc.freeze()
    gc.collect()
    young, middle, _ = gc.get_threshold()
    gc.set_threshold(young, middle, FULL_AFTER)
    gc.callbacks.append(watch)


def exit_now(code: int) -> NoReturn:
    """End this process without waiting for threads or running exit functions."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


def fork(
    body: Callable[[], int], *, ignore_interrupt: bool = False, leave: Callable[[int], NoReturn] = exit_now
) -> int:
    """Run `body` in a child that dies with this process, and return its pid. The result of `body` is the exit code.

    An exception in `body` is logged to stderr and sets the exit code. Only for single-threaded processes.

    ignore_interrupt: ignore Ctrl-C in the child, because it reaches the whole group and the parent handles it.
    leave: the function that ends the child, given the exit code.
    """
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:
        _be_child(parent, body, leave, ignore_interrupt=ignore_interrupt)
    return pid


def _be_child(
    parent: int, body: Callable[[], int], leave: Callable[[int], NoReturn], *, ignore_interrupt: bool
) -> NoReturn:
    code = EXIT_FAILED
    try:
        die_with_parent(parent)
        for number in (signal.SIGTERM, signal.SIGCHLD, signal.SIGHUP, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        if ignore_interrupt:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        code = body()
    except SystemExit as exit_:
        code = exit_.code if isinstance(exit_.code, int) else EXIT_FAILED
    except Unusable as error:
        sys.stderr.write(f"cqueue: {error.detail}\n")
        code = error.exit_code
    except BaseException:
        log.exception("process_failed")
    finally:
        leave(code)


class Failed(Exception):
    """The child ended without a result; the message has the reason, if known."""


class Work(Protocol):
    """A computation that runs in the background, usually in a forked child, and is polled for its result."""

    def found(self) -> bytes | None:
        """The result; None while the computation is running. Raises `Failed` if it failed."""

    def end(self) -> None:
        """Abort the computation."""


Start = Callable[[Callable[[], bytes]], Work]
"""Starts a computation: `Child`, or a replacement without processes, as in simulations."""


class Child:
    """A forked process that computes `body()` from the state at the time of the fork.

    Only the fork itself stalls the event loop. The child dies with its parent and keeps none of its descriptors: a
    connection, a port or the journal's lock must not stay open in it. It returns its result through a pipe, of at most
    `FOUND_BYTES_MAX` bytes. An exception in `body` is reported as the reason of the failure. The descriptor `keep`
    stays open in the child, as do the standard streams.

    Raises:
        Failed: the process could not be forked, for example for lack of memory.
    """

    running: ClassVar[list[Child]] = []
    """The children of this process that have not been waited for."""

    def __init__(self, body: Callable[[], bytes], *, keep: int | None = None) -> None:
        parent = os.getpid()
        reader, writer = os.pipe()
        try:
            with warnings.catch_warnings():
                # Python warns about forks of processes with threads. The threads here only resolve names or use
                # files, and the child uses none of their state.
                warnings.simplefilter("ignore", DeprecationWarning)
                self._pid = os.fork()
        except OSError as error:
            os.close(reader)
            os.close(writer)
            raise Failed(str(error)) from error
        if self._pid == 0:
            _compute_and_exit(parent, writer, body, {writer} if keep is None else {writer, keep})
        os.close(writer)
        self._reader = reader
        self._why_failed = ""
        Child.running.append(self)

    def found(self) -> bytes | None:
        """Return the child's result, or None while the child is running. Raises `Failed` if the child failed."""
        pid, status = os.waitpid(self._pid, os.WNOHANG)
        if pid == 0:
            return None
        found = self._read()
        if status != 0:
            why = self._why_failed or found.decode(errors="replace")
            raise Failed(why or f"the child process ended with wait status {status}")
        return found

    def fail(self, why: str) -> None:
        """Kill the child. Unless it has just finished, `found` then raises `Failed` with this reason."""
        self._why_failed = why
        os.kill(self._pid, signal.SIGKILL)

    def end(self) -> None:
        """Kill the child, and discard its result."""
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        self._read()

    def _read(self) -> bytes:
        Child.running.remove(self)
        try:
            return os.read(self._reader, FOUND_BYTES_MAX)
        finally:
            os.close(self._reader)


def _compute_and_exit(parent: int, writer: int, body: Callable[[], bytes], kept: set[int]) -> NoReturn:
    code = 1
    try:
        die_with_parent(parent)
        # All cores may be busy: requests have priority over this.
        os.nice(NICE)
        gc.disable()  # a collection writes to the objects that it visits, whose pages the kernel then has to copy
        for last, following in pairwise([2, *sorted(kept), min(65536, os.sysconf("SC_OPEN_MAX"))]):
            os.closerange(last + 1, following)
        try:
            os.write(writer, body()[:FOUND_BYTES_MAX])
            code = 0
        except Exception as error:  # noqa: BLE001 - the parent logs any error
            os.write(writer, (str(error) or repr(error)).encode()[:FOUND_BYTES_MAX])
    finally:
        os._exit(code)
