"""A Celery worker's side of its lease holder: starts that process, receives jobs from it, and sends their outcomes.

A task either begins or is given back, which is decided under one lock, so a task that was given back never begins. Any
thread may call the methods, except for `receive`.
"""

import atexit
import logging
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from celery.exceptions import WorkerLostError
from kombu.exceptions import OperationalError

import cqueue
from cqueue import system
from cqueue.celery import frames
from cqueue.celery.frames import Begun, Ended, Frame, Leased, Retried, Start
from cqueue.worker.engine.lease_keeper import JOBS_MAX, SETTLE_S_MAX
from cqueue.worker.outcomes import UNBEGUN, AttemptOutcome
from cqueue.worker.processes import held_jobs
from cqueue.worker.processes.held_jobs import FREE, HeldJobs

HELD_MAX: Final = 10_000
"""The most tasks that a worker holds, whatever its concurrency and prefetch multiplier."""
_SLOTS: Final = HELD_MAX + 2 * JOBS_MAX
READ_BYTES: Final = 2**18

_BOOT: Final = """
import sys
numbers, sys.path[:] = map(int, sys.argv[1:5]), sys.argv[5:]
from cqueue.celery.holder import main
main(*numbers)
"""


@cache
def started_tasks() -> tuple[int, HeldJobs]:
    """Memory that a worker shares with its pool and its holder, and the descriptor of that memory.

    A task can wait long inside the pool `prefork`. So the process that really starts the task writes the lease token
    into the job's slot here, where the holder finds it even if the worker is killed in that moment.
    """
    memory = held_jobs.create(_SLOTS)
    return memory, HeldJobs(memory)


class Delivery:
    """A job that Celery has got. Its first outcome counts.

    refusal: the error with which the task fails instead of running, or None.
    is_task: whether a Celery worker has made a task of the message.
    is_followed: whether `outcomes` reports the end of the task. Otherwise the message's acknowledgement ends the job.
    concludes_expected_errors: whether an error in the task's `throws` concludes the job.
    has_reached_pool: says whether a thread or process of Celery's pool has got the task.
    """

    def __init__(self, deliveries: Deliveries, job: Leased) -> None:
        self._deliveries, self.job = deliveries, job
        self.task_id: str | None = None
        self.refusal: Exception | None = WorkerLostError(job.lost) if job.lost else None
        self.has_reached_pool: Callable[[], bool] = bool
        self.concludes_expected_errors = False
        self.is_task = self.is_followed = self._has_begun = False

    def begin(self, *, may_repeat: bool) -> bool:
        """Pass the task to the pool. Returns False, and gives the job back, if the lease is not certain any more."""
        deliveries = self._deliveries
        with deliveries.lock:
            if not self._has_begun and deliveries.is_certain(self.job):
                self._has_begun = deliveries.send_if_held(Begun(self.job.number, may_repeat))
            self.give_back()
        return self._has_begun

    def withdraw_if_uncertain(self) -> bool:
        """Give back a job that waits in the pool, if its lease is not certain any more. Returns whether it did."""
        if is_uncertain := not self._deliveries.is_certain(self.job):
            self.end(UNBEGUN)
        return is_uncertain

    def end(self, ending: AttemptOutcome, *, is_requeued: bool = False) -> None:
        """Have the outcome reported, unless the job has one already."""
        self._deliveries.send_if_held(Ended(self.job.number, ending.verb, dict(ending.fields), is_requeued))

    def retry(self, error: str | None) -> None:
        """Have a retry reported, unless the job has an outcome already."""
        self._deliveries.send_if_held(Retried(self.job.number, error))

    def give_back(self) -> None:
        """Return the job to its queue, unless its task has begun."""
        with self._deliveries.lock:
            if not self._has_begun:
                self.end(UNBEGUN)


class Deliveries:
    """Starts a lease holder, which ends after `close` once the running tasks have ended.

    held: the jobs without an outcome, by the number of their lease.
    """

    def __init__(self, start: Start) -> None:
        system.require_unix("A Celery worker with cqueue as its broker")
        self._lease_s, self._pid = start.lease_seconds, os.getpid()
        self.held: dict[int, Delivery] = {}
        self.lock, self._unread, self._is_closed = threading.RLock(), bytearray(), False
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(None)
        memory = held_jobs.create(_SLOTS)
        try:
            self._slots = HeldJobs(memory)
            numbers = theirs.fileno(), memory, started_tasks()[0], self._pid
            path = [*map(str, sys.path), str(Path(cqueue.__file__).parents[1])]
            self._process = subprocess.Popen(  # noqa: S603 - this interpreter, with the program above
                [sys.executable, "-I", "-S", "-c", _BOOT, *map(str, numbers), *path],
                stdin=subprocess.DEVNULL,
                pass_fds=numbers[:3],
                start_new_session=True,  # so that it outlives a worker whose process group is killed
            )
        finally:
            theirs.close()
            os.close(memory)
        self.send(start)
        atexit.register(self._finish)

    def send(self, frame: Frame) -> None:
        """Send a frame. If the holder has died, `receive` notices that."""
        with self.lock, suppress(OSError):
            self.socket.sendall(frames.line_of(frame))

    def send_if_held(self, frame: Begun | Ended | Retried) -> bool:
        """Send a frame about a job unless the job has an outcome, and return whether it was sent."""
        with self.lock:
            if frame.number not in self.held:
                return False
            if not isinstance(frame, Begun):
                del self.held[frame.number]
            self.send(frame)
        if self._is_closed and not self.held:
            self._finish()
        return True

    def is_certain(self, job: Leased) -> bool:
        """Whether the holder has extended a lease in time, and has not learnt that it is lost or cancelled."""
        slots, slot = self._slots, job.slot
        is_held = slots.tokens[slot] == job.lease_token and slots.states[slot] != FREE
        is_extended = time.monotonic() < slots.taken_s[slot] + self._lease_s
        return is_held and is_extended and slots.answer_to(slot, job.lease_token) is None

    def receive(self) -> list[Delivery]:
        """Read from the socket, which must be readable, and return the jobs that have arrived.

        Raises:
            ConnectionError: the holder has died. Celery then connects again, which starts a new holder.
            OperationalError: a node refuses to give jobs to this worker.
        """
        if not (data := self.socket.recv(READ_BYTES)):
            raise ConnectionError("the subprocess that extends this worker's leases exited unexpectedly")
        self._unread += data
        end = self._unread.rfind(b"\n", -len(data)) + 1
        lines, arrived = bytes(self._unread[:end]).splitlines(), []
        del self._unread[:end]
        for frame in map(frames.from_holder, lines):
            if isinstance(frame, Leased):
                self.held[frame.number] = delivery = Delivery(self, frame)
                arrived.append(delivery)
            elif frame.is_fatal:
                raise OperationalError(frame.text)
            else:
                logging.getLogger(__package__).log(frame.level, "%s", frame.text)
        return arrived

    def close(self) -> None:
        """Give back the jobs that have not reached the pool, which drops them when it stops."""
        for delivery in list(self.held.values()):
            if not delivery.has_reached_pool():
                delivery.end(UNBEGUN)
        self._is_closed = True
        if not self.held:
            self._finish()

    def _finish(self) -> None:
        """End the holder, and wait for its last reports: in a container, the holder would not outlive the worker."""
        if os.getpid() == self._pid:
            atexit.unregister(self._finish)
            with suppress(OSError, subprocess.TimeoutExpired), self.socket:
                self.socket.shutdown(socket.SHUT_WR)
                self._process.wait(SETTLE_S_MAX)
