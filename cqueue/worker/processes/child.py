"""`Child`: the memory through which a worker process and its parent inform each other. `pool` has the rules."""

import math
import mmap
import os
import signal
from typing import Final, Literal

from cqueue.worker.processes import held_jobs
from cqueue.worker.processes.handover import Handover
from cqueue.worker.processes.shared_note import SharedNote

RETIRES: Final = 1
DONE: Final = 2
FAILED: Final = 3

STARTING: Final = 0
"""The stage in which a child imports the application, and opens the lifespan."""
WORKING: Final = 1
EXITING: Final = 2
"""The stage of a child that runs no more jobs. It waits for its threads, and runs its exit functions."""

Role = Literal["first", "further", "replacement", "solo"]
"""Why a child was started. The first child and the further children are those with which the worker begins."""


class Child:
    """What a child shares with the parent, which creates this object before it forks.

    shared_note: the same for all children. served: for a solo process, the handover of the child whose jobs it runs.
    """

    def __init__(self, role: Role, shared_note: SharedNote, served: Handover | None = None) -> None:
        self.role, self.shared_note = role, shared_note
        self.is_solo = role == "solo"
        self.descriptor = held_jobs.create(1)
        self.held = held_jobs.HeldJobs(self.descriptor)
        self.held.exit_code[0] = held_jobs.NO_EXIT_CODE
        self.handover = served or Handover()
        memory = memoryview(mmap.mmap(-1, 5))
        self.reported = memory[0:1]
        """[0] is RETIRES, DONE, FAILED, or 0 for no report."""
        self.stage = memory[1:2]
        """[0] is STARTING, WORKING or EXITING."""
        self.has_successor = memory[2:3]
        """The parent sets [0] to 1 when it has scheduled the child's replacement."""
        self.must_stop = memory[3:4]
        """The parent sets [0] to 1 before it sends a stop signal, which the application's import may swallow."""
        self.is_needed = memory[4:5]
        """The parent sets [0] to 1 while a replacement cannot start."""
        self.start_by_s = math.inf
        """For the parent: when to kill a child that should have started."""
        self.exit_by_s = math.inf
        """For the parent: when to kill a child that should have exited."""
        self._parent = os.getpid()

    @property
    def has_started(self) -> bool:
        """Whether the child has opened its lifespan."""
        return self.stage[0] != STARTING

    @property
    def only_exits(self) -> bool:
        """Whether the child runs nothing but its exit functions, which may take their time."""
        return self.reported[0] == DONE and self.held.flags[0] != held_jobs.ENDING

    def note_exit(self, code: int) -> None:
        """In the parent: tell the lease keeper how the child has ended, and read the table that the child has sized."""
        self.held = held_jobs.HeldJobs(self.descriptor)
        self.held.exit_code[0] = code
        os.close(self.descriptor)

    # -- in the child ------------------------------------------------------------------------------

    def report(self, report: int) -> None:
        """Send the parent a report. Only the first report counts."""
        self.reported[0] = self.reported[0] or report
        self.wake_parent()

    def enter(self, stage: int) -> None:
        """Tell the parent that this process has reached a stage."""
        self.stage[0] = stage
        self.wake_parent()

    def ask_for_successor(self) -> bool:
        """Ask to be replaced. Returns whether the parent permits that now. Then this process must stop taking jobs."""
        if not self.reported[0]:
            self.report(RETIRES)
        return self.is_solo or bool(self.has_successor[0])

    def wake_parent(self) -> None:
        """Have the parent read the shared memory now."""
        os.kill(self._parent, signal.SIGCHLD)
