"""What a node does about its own bugs: it survives a failed read, and describes a log entry that fails or hangs.

The message of an exception may quote a payload, so only its type and its place in the code are shown.
"""

import shlex
import signal
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any, Final

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.patches.stacks import current_frames
from cqueue.server.core.handlers.schedules import run_due_occurrences
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state_machine import Applied, StateMachine, run_due
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.core.types.operations import Operation
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.node import ipc
from cqueue.server.raft.pysyncobj_base import REGULAR
from cqueue.server.raft.raft_log import Entry
from cqueue.server.replica.requests import Request

log = logs.of(__name__)


REPLAY_ROUND_S: Final = 1.0
REPLAY_ROUNDS_MAX: Final = 20
"""A command gives up on a log entry after so many rounds. It counts rounds, so that a suspend does not count."""
_NAMES_MAX: Final = 5
_FRAMES_MAX: Final = 4
_INTERNAL: Final = ipc.encode(
    ipc.Failure("internal", "the request met a bug in cqueue, and changed nothing; see read_failed in the node's log")
)


class EntryFailed(Unusable):
    """Applying the log entry `index` raised an exception. The state may be half changed, and must not be used.

    timer_of: the job, schedule or queue whose timer has failed, and would fail again after a restore; or None.
    """

    def __init__(self, index: int, data: bytes, error: Exception) -> None:
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        why = str(error) if isinstance(error, _Hung) else f"{_culprit(data, frames)} raised {place_of(error)}"
        super().__init__(f"log entry {index} cannot be applied, because {why}")
        self.index = index
        self.timer_of = _owner_of_timer(frames)


class _Hung(Exception):
    """Interrupts a log entry that does not end."""


class EntryWatch:
    """Finds a log entry that does not end by looking at a thread's stack, so that other entries cost nothing.

    index: the entry that was being applied at the last look, or 0. rounds: at how many looks in a row.
    """

    def __init__(self) -> None:
        self.index = self.rounds = 0
        self._frames: list[FrameType] = []

    def look(self, frame: FrameType | None) -> None:
        """Do one round. frame: the innermost frame of the thread that applies entries."""
        frames = []
        while frame is not None and frame.f_code is not apply_entry.__code__:
            frames.append(frame)
            frame = frame.f_back
        if frame is None:
            self.index, self.rounds, self._frames = 0, 0, []
            return
        self.rounds = self.rounds + 1 if frame in self._frames else 1
        self.index = frame.f_locals["index"]
        self._frames = [frame, *reversed(frames)]

    def why(self) -> str:
        """Name what hangs in the entry `index`, and its place in the code."""
        culprit = _culprit(self._frames[0].f_locals["data"], self._frames)
        return f"{culprit} hangs at {_lines_of([(frame, frame.f_lineno) for frame in self._frames])}"


@contextmanager
def failing_hung_entries() -> Iterator[None]:
    """For commands that replay a log in the main thread: let an entry that does not end raise `EntryFailed`.

    A thread watches, because the signals of a timer could cut a write to a pipe short.
    """
    watch, is_over, main = EntryWatch(), threading.Event(), threading.get_ident()

    def keep_looking() -> None:
        while not is_over.wait(REPLAY_ROUND_S):
            watch.look(current_frames().get(main))
            if watch.rounds >= REPLAY_ROUNDS_MAX:
                signal.pthread_kill(main, signal.SIGUSR2)

    def interrupt(_signal: int, frame: FrameType | None) -> None:
        watch.look(frame)  # The entry may have just ended.
        if watch.rounds >= REPLAY_ROUNDS_MAX:
            raise _Hung(watch.why())

    handler = signal.signal(signal.SIGUSR2, interrupt)
    thread = threading.Thread(target=keep_looking, name="entry watch", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        signal.signal(signal.SIGUSR2, handler)


def apply_entry(machine: StateMachine, index: int, data: bytes, operations: list[Operation] | None = None) -> Applied:
    """Apply a log entry; see `StateMachine.apply`.

    Raises:
        EntryFailed: the entry met a bug.
        UnreadableEntry: the entry is of a later version.
    """
    try:
        return machine.apply(index, data, operations)
    except UnreadableEntry:
        raise
    except Exception as error:
        raise EntryFailed(index, data, error) from error


def apply_all(machine: StateMachine, entries: Iterable[Entry]) -> None:
    """Apply entries of the Raft log outside of a running node; see `apply_entry`."""
    for command, index, _ in entries:
        if command[:1] == REGULAR:
            apply_entry(machine, index, command[1:])


def operations_in(entry: Entry) -> list[Operation]:
    """The operations of an entry of the Raft log, without their keys and scopes; none if the entry cannot be read."""
    with suppress(UnreadableEntry):
        operations = log_entry.decode(entry.command[1:])[4] if entry.command[:1] == REGULAR else []
        return list(map(log_entry.inner_of, operations))
    return []


def count_left_out(entries: Iterable[Entry]) -> str:
    """Say how many log entries these are, and how many jobs they add."""
    count = jobs = 0
    for entry in entries:
        count += entry.command[:1] == REGULAR
        jobs += sum([len(getattr(each, "new_jobs", ())) for each in operations_in(entry)])
    added = "1 job" if jobs == 1 else f"{jobs:,} jobs"
    return f"1 log entry, which adds {added}" if count == 1 else f"{count:,} log entries, which add {added}"


def describe_left_out(entries: Iterable[Entry]) -> str:
    """Count what a recovery loses that ends before a failed entry. `entries` are that entry and all later entries."""
    return (
        f"The state before that entry leaves out {count_left_out(entries)}. If another version "
        "of cqueue has applied these entries, they were confirmed to clients: go back to that version first"
    )


def last_message(error: EntryFailed, data_dir: str, unapplied: Iterable[Entry]) -> str:
    """What a node says as it stops. `unapplied` are the failed entry and all later entries of its log."""
    if data_dir:
        options, also_lacks = _without_timer(error.timer_of)
        moment = ["--until", str(error.index - 1), "--pause-all", *options]
        output = ["--output", f"recovery-{error.index - 1}.cqueue"]
        command = shlex.join(["cqueue", "restore", str(Path(data_dir).absolute()), *moment, *output])
        way_out = (
            f"run `{command}`. The command only writes that new file, which lacks the log from entry {error.index} on "
            f"({count_left_out(unapplied)}){also_lacks}. Then restore the file on all nodes"
        )
    else:
        way_out = "restore a backup, because nodes without a data directory lose their jobs"
    return (
        f"{error.detail}. This is a bug in cqueue. If you have just upgraded, first start the previous version again. "
        f"Otherwise, unless a majority keeps running, {way_out}: see docs/production/disaster-recovery.md#after-a-bug"
    )


def _without_timer(owner: Job | Schedule | Queue | None) -> tuple[list[str], str]:
    """The options of `restore` that keep a failed timer from firing again, and what they cost."""
    if isinstance(owner, Job):
        return ["--without-job", str(owner.id)], f", and job {owner.id}, whose timer would fail again"
    if isinstance(owner, Queue):
        return [
            "--without-queue",
            owner.name,
        ], f", and ALL jobs of the queue {owner.name}, whose timer would fail again"
    if isinstance(owner, Schedule):
        return ["--paused"], f", and has its schedules and push queues paused, because {owner.name} would fail again"
    return [], ""


class ReadGuard:
    """Runs code that changes no replicated state, and keeps its exceptions from ending the node.

    is_on: the simulator switches the guard off, so that a bug fails the run.
    """

    def __init__(self, index: Callable[[], int]) -> None:
        self.is_on = True
        self._index = index

    def run[T](self, request: Request | None, function: Callable[..., T], *arguments: Any) -> T | None:
        """Call `function`. If it raises, log that, answer `request` with the code `internal`, and return None."""
        try:
            return function(*arguments)
        except Exception as error:
            if not self.is_on or isinstance(error, Unusable):  # such as a journal that cannot be read
                raise
            log.error("read_failed", why=place_of(error))  # noqa: TRY400 - the exception's message may quote a payload
            if request is not None:
                request.answer(ipc.REFUSED, self._index(), _INTERNAL)
            return None


def place_of(error: Exception) -> str:
    """The type of an exception, and the innermost lines of code through which it has passed."""
    return f"{type(error).__name__} at {_lines_of(list(traceback.walk_tb(error.__traceback__)))}"


def _lines_of(stack: list[tuple[FrameType, int]]) -> str:
    innermost = [(frame.f_code, line) for frame, line in reversed(stack[-_FRAMES_MAX:])]
    return ", from ".join([f"{Path(code.co_filename).name}:{line} in {code.co_name}" for code, line in innermost])


def _culprit(data: bytes, frames: list[FrameType]) -> str:
    """Name the operation or timer that these frames run, with its queues and its job or schedule.

    The variables of the failed calls have these facts, so the state machine needs no bookkeeping for this rare case.
    """
    values = _variables(frames)
    last = {type(value): value for value in values}
    operations: list[Any] = []
    if any(frame.f_code.co_name == "_perform_all" for frame in frames):
        in_work = [value for value in values if isinstance(value, Operation)]
        operations = [log_entry.inner_of(each) for each in in_work[:1] or log_entry.decode(data)[4]]
    kinds = dict.fromkeys(type(each).__name__ for each in operations)
    queues = [name for each in operations for name in _queues_of(each)]
    about = []
    if job := last.get(Job):
        queues, about = [job.queue], [f"job {job.id}"]
    elif schedule := last.get(Schedule):
        queues, about = [schedule.settings.job.queue], [f"schedule {schedule.name}"]
    elif not queues and (jobs := _stored_jobs_of(operations, last.get(StateMachine))):
        queues, about = [job.queue for job in jobs], ["job " + " or ".join([str(job.id) for job in jobs])]
    elif Queue in last and not queues:
        queues = [last[Queue].name]
    about += [f"queue {name}" for name in list(dict.fromkeys(queues))[:_NAMES_MAX]]
    what = f"the operation {' or '.join(kinds)}" if kinds else "a timer"
    return f"{what} ({', '.join(about)})" if about else what


def _stored_jobs_of(operations: list[Any], machine: StateMachine | None) -> list[Job]:
    """The stored jobs that these operations name. A worker reports several jobs in one operation."""
    named = [each for op in operations for each in getattr(op, "ids", getattr(op, "jobs", ()))]
    ids = [getattr(each, "id", each) for each in named]
    if machine is None:
        return []
    return list(filter(None, map(machine.state.jobs.get, ids)))


def _variables(frames: list[FrameType]) -> list[Any]:
    """The values in these frames, outermost first. Those of `run_due` may be left over from an earlier timer."""
    current = [frame for frame in frames if frame.f_code is not run_due.__code__]
    return [value for frame in current for value in frame.f_locals.values()]


def _owner_of_timer(frames: list[FrameType]) -> Job | Schedule | Queue | None:
    codes = {frame.f_code for frame in frames}
    outermost = {type(value): value for value in reversed(_variables(frames))}
    if run_due_occurrences.__code__ in codes:
        return outermost.get(Schedule)
    return outermost.get(Job, outermost.get(Queue)) if run_due.__code__ in codes else None


def _queues_of(operation: Any) -> list[str]:
    """The queues that an operation names."""
    named = [getattr(operation, "queue", None), *getattr(operation, "queues", ())]
    named += [new.queue for new in getattr(operation, "new_jobs", ())]
    return [name for name in named if name]
