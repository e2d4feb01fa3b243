"""`HeldJobs`: the memory that a worker process shares with its lease keeper, and with its parent if it has one."""

import mmap
import os
from enum import IntEnum
from typing import Final

from cqueue.system.files import memory_file

FREE: Final = 0
TAKEN: Final = 1
BEGUN: Final = 2
COLLECTED: Final = 3
"""The state of a job that waits for the function of its batch to be called, or for the solo process."""

STOPPING: Final = 1
ENDING: Final = 2
"""The worker's process ends on purpose with handlers in it. The keeper reports their jobs afterwards."""
NO_EXIT_CODE: Final = 256

FRAMES_BYTES_MAX: Final = 6_000
"""The longest text of frames. The memory for it stays untouched until a handler exceeds its time limit."""

_HEADER_BYTES: Final = 64
_ARRAYS: Final = 16
_ROW_BYTES: Final = _ARRAYS * 8 + FRAMES_BYTES_MAX


class KeeperNotice(IntEnum):
    """What the lease keeper tells the worker about a job. `CLAIMED` means that the keeper is about to release it."""

    CANCEL_REQUESTED = 1
    LOST = 2
    TIMED_OUT = 3
    CLAIMED = 4


def create(rows: int, descriptor: int | None = None) -> int:
    """Create the shared memory for a table with this many rows, one for each held job, and return its file descriptor.

    descriptor: a memory without jobs to enlarge instead. A parent creates it before the number of rows is known.
    """
    if descriptor is None:
        descriptor = memory_file()
    os.ftruncate(descriptor, _HEADER_BYTES + rows * _ROW_BYTES)
    return descriptor


class HeldJobs:
    """The table of a worker's leased jobs, in memory that the worker shares with its lease keeper process.

    Each field is an array, and each job has one index in them, its *row*. The worker writes a job's row, at the cost of
    a few assignments. The keeper reads the rows, and writes notices there. Neither waits for the other or the GIL.

        states      FREE → TAKEN → BEGUN → FREE    written by the worker; a job in a batch is also COLLECTED for a time
        answers     0 → a `KeeperNotice`           written by the keeper; 0 means that there is no notice

    To release a job that has not started, the keeper first writes a claim, and checks the state again later. The worker
    first marks a job as started, and then checks for a claim. At least one of them sees the other, so at most one
    proceeds.

    clock: [0] is the time when the worker's event loop last ran, in monotonic seconds.
    alive_s: [0] is the time of the last `heartbeat` of a forked process, or 0 before the first.
    exit_code: [0] is written by the parent when the process has ended. A signal is negative.
    handed_over: [0] is the lease token of the last job that the process has passed to its solo process.
    flags: [0] is `STOPPING` once the worker stops, and then perhaps `ENDING`; [1] is incremented, modulo 256, for every
    new notice; [2] is 1 once the keeper can extend leases; [3] is 1 if a handler over its time limit has blocked the
    other handlers of a forked process.
    busy_threads: [0] is the number of threads that are running a plain handler or batch function.
    taken_s: when the job was received, or its lease last extended.
    due_s: when the keeper ends the attempt if the worker is silent; 0 if nothing can force the handler to stop.
    limit_s: the length of the handler's time limit.
    ends_at_cancel: 1 if a cancel forces the handler to stop.
    timed_out: the lease token of a job whose handler has exceeded its time limit.
    used: with `ENDING`, 1 more than the cost that the handler has reported, or 0.
    max_attempts: the attempts to store in the job before its failure is reported, or 0.
    may_retry: 1 if the job is retried after it has exceeded its time limit, and otherwise 0.
    runs_once: 1 if a stop of the worker must not hand the job back once it has begun.
    framed: the lease token of the job whose frames `set_frames` has stored.
    about: the lease token that the notice in `answers` refers to.
    done: the lease token of a job whose handler has returned None, so that the keeper can conclude the job.
    """

    def __init__(self, descriptor: int) -> None:
        memory = memoryview(mmap.mmap(descriptor, 0))
        self.clock = memory[:8].cast("d")
        self.alive_s = memory[8:16].cast("d")
        self.exit_code = memory[16:24].cast("q")
        self.handed_over = memory[24:32].cast("Q")
        self.flags = memory[32:56]
        self.busy_threads = memory[56:_HEADER_BYTES].cast("q")
        self.rows = (len(memory) - _HEADER_BYTES) // _ROW_BYTES
        size = 8 * self.rows
        end = _HEADER_BYTES + _ARRAYS * size
        arrays = [memory[start : start + size] for start in range(_HEADER_BYTES, end, size)]
        self._frames = memory[end:]
        self.taken_s, self.due_s, self.limit_s = (array.cast("d") for array in arrays[:3])
        self.ids, self.tokens, self.about, self.done, self.may_retry, self.states, self.answers = (
            array.cast("Q") for array in arrays[3:10]
        )
        self.ends_at_cancel, self.timed_out, self.used, self.max_attempts, self.runs_once, self.framed = (
            array.cast("Q") for array in arrays[10:]
        )

    def set_frames(self, row: int, token: int, frames: str) -> None:
        """Store where the handler of a job was at its time limit, in case the keeper has to report the job."""
        self._frames_in(row)[:] = frames.encode().ljust(FRAMES_BYTES_MAX, b"\0")
        self.framed[row] = token

    def frames_of(self, row: int, token: int) -> str:
        """What `set_frames` has stored for the job that has this row and this lease token, or ""."""
        if self.framed[row] != token:
            return ""
        return bytes(self._frames_in(row)).rstrip(b"\0").decode(errors="replace")

    def _frames_in(self, row: int) -> memoryview:
        return self._frames[row * FRAMES_BYTES_MAX : (row + 1) * FRAMES_BYTES_MAX]

    def answer(self, row: int, token: int, answer: KeeperNotice) -> None:
        """Leave a notice for the worker about the job that has this row and this lease token."""
        self.about[row] = token
        self.answers[row] = answer
        self.flags[1] = (self.flags[1] + 1) % 256

    def answer_to(self, row: int, token: int) -> KeeperNotice | None:
        """The keeper's notice about the job that has this row and this lease token; None if there is no notice."""
        answer = self.answers[row]
        return KeeperNotice(answer) if answer and self.about[row] == token else None
