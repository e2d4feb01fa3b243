"""Rebuilds the state of a cluster at a moment from a folder or a data directory, and adjusts it for a restore."""

import itertools
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

import msgspec

from cqueue.errors import Unusable
from cqueue.server.archive.folder import REPLACED, Chain, DamagedFile, Folder, Head, Reader, time_after
from cqueue.server.core.snapshots import RESTORE_SKIPS, Snapshot, UnreadableSnapshot
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.id_ranges import number_of
from cqueue.server.core.types.jobs import BLOCKED, Job
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.raft import snapshots
from cqueue.server.raft.raft_log import Entry
from cqueue.server.raft.stored_log import StoredLog
from cqueue.server.replica.bugs import EntryFailed, apply_all, describe_left_out
from cqueue.server.web.schemas.fields import time_text

Warn = Callable[[str], None]


class Until(NamedTuple):
    """A moment, as the last log time or the last log index that belongs to it. By default, the end of a folder."""

    time_ms: float = inf
    log_index: float = inf

    def includes(self, index: int, time_ms: int) -> bool:
        """Whether the entry with this index and time has happened at this moment."""
        return index <= self.log_index and time_ms <= self.time_ms


class Moment(NamedTuple):
    """A state, and the last log entry that it contains. history: the name of its log, if that is known."""

    index: int  # type: ignore[assignment] # hides a method of tuples
    term: int
    machine: StateMachine
    history: str
    time_ms: int


class Span(NamedTuple):
    """A period in which every moment can be restored. cause: why the period does not continue the previous one."""

    first_index: int
    last_index: int
    first_time: str
    last_time: str
    cause: str
    history: str
    last_term: int


def spans(folder: Folder) -> tuple[list[Span], list[str]]:
    """Verify all files. Returns the periods that can be restored, and the files that cannot be used."""
    found: list[Span] = []
    problems: list[str] = []
    for chain in folder.chains(problems):
        chain.verify()
        start = chain.start
        indexes = start.position.index, max(start.position.index, chain.position.index)
        times = time_text(start.time_ms), time_text(chain.last_ms)
        cause = start.cause or ("a file is damaged" if problems else "")
        term = max(start.position.term, chain.position.term)
        found.append(Span(*indexes, *times, cause, start.position.origin, term))
    for path in folder.snapshots.values():
        try:
            Reader(path).verify()
        except DamagedFile as error:
            problems.append(error.detail)
    return found, list(dict.fromkeys(problems))


def snapshots_before(folder: Folder, until: Until) -> Iterator[int]:
    """The numbers of the snapshots that are not later than a moment, newest first, and of those that cannot be read."""
    for number, path in reversed(folder.snapshots.items()):
        with suppress(DamagedFile):
            head = Reader(path).head()
            if not until.includes(head.position.index, head.time_ms):
                continue
        yield number


@contextmanager
def replaying(folder: Folder | StoredLog) -> Iterator[None]:
    """Give the errors of a replay a message that says what the operator can do."""
    try:
        yield
    except EntryFailed as error:
        error.detail += f". The last moment before that entry is the index {error.index - 1}"
        raise
    except (UnreadableEntry, UnreadableSnapshot) as error:
        raise Unusable(f"{folder.path}: {error}. Use the version of cqueue that the cluster ran") from error


def _encoded_state(snapshot: Reader) -> memoryview:
    frames, data = snapshot.frames(), bytearray()
    next(frames)
    for piece in frames:
        data += piece
    state_bytes = int.from_bytes(data[24:32])
    return memoryview(data)[snapshots.HEADER_BYTES : snapshots.HEADER_BYTES + state_bytes]


def first_state(chain: Chain) -> StateMachine:
    """Load the snapshot with which a chain begins."""
    return StateMachine.restore(_encoded_state(chain.snapshot))


def rebuild(folder: Folder, until: Until, warn: Warn) -> Moment:
    """The state at a moment. Without a moment, it is the last state that the undamaged files lead to.

    Raises:
        Unusable: the folder does not have this moment.
    """
    with replaying(folder):
        return _replay(folder, *chain_before(folder, until, warn), until, warn)


def chain_before(folder: Folder, until: Until, warn: Warn) -> tuple[Chain, StateMachine]:
    """The chain of the newest snapshot before a moment that loads, and the state in that snapshot."""
    unreadable = None
    for number in snapshots_before(folder, until):  # An older snapshot may lead to the same moment.
        try:
            chain = Chain(folder, number)
            return chain, first_state(chain)
        except DamagedFile as error:
            warn(error.detail)
        except UnreadableSnapshot as error:
            unreadable = str(error)
            warn(f"{folder.snapshots[number]}: {error}")
            if until == Until():
                break  # Without a chosen moment, a gap after the older snapshot would silently end the restore.
    if unreadable:
        raise UnreadableSnapshot(unreadable)
    if not folder.snapshots:
        raise Unusable(f"{folder.path}: the folder contains no backup. Name the folder that has the .snapshot files")
    raise Unusable(f"{folder.path}: the folder has no usable snapshot from that moment or before; see `cqueue inspect`")


def _replay(folder: Folder, chain: Chain, machine: StateMachine, until: Until, warn: Warn) -> Moment:
    index, term, time_ms = chain.start.position.index, chain.start.position.term, chain.start.time_ms
    entries = chain.entries()
    for entry in entries:
        if not until.includes(entry.index, time_after(entry, time_ms)):
            return Moment(index, term, machine, chain.start.position.origin, time_ms)
        _apply(machine, entry, entries)
        index, term, time_ms = entry.index, entry.term, time_after(entry, time_ms)
    ends_early = chain.damage or chain.number < folder.last
    if ends_early and until.log_index != index and until.time_ms > chain.last_ms:
        why = (
            chain.damage
            or f"{folder.file(folder.number_after(chain.number), 'log')}: the log continues only after a gap"
        )
        reached = f"the last moment before that is {time_text(chain.last_ms)}, at index {index}"
        if until != Until():
            raise Unusable(f"{why}; {reached}")
        warn(f"{why}; {reached}")
    elif index < until.log_index < inf:
        raise Unusable(
            f"{folder.path}: the number {until.log_index} means a log index, but the folder ends at index {index}. "
            "Write `end` for the last moment, or a time such as 2026-12-29T06:00Z"
        )
    elif chain.last_ms < until.time_ms < inf:
        warn(f"the folder ends at {time_text(chain.last_ms)}, before that moment, so any later changes are missing")
    return Moment(index, term, machine, chain.start.position.origin, time_ms)


def _apply(machine: StateMachine, entry: Entry, later: Iterator[Entry]) -> None:
    """Apply an entry. If it meets a bug, the error counts what would be lost with it and the `later` entries."""
    try:
        apply_all(machine, [entry])
    except EntryFailed as error:
        error.detail += f". {describe_left_out(itertools.chain([entry], later))}"
        raise


def stored_state(log: StoredLog) -> StateMachine:
    """Load the state with which the log of a data directory begins."""
    return StateMachine() if log.state is None else StateMachine.restore(log.state)


def replay_directory(log: StoredLog, until: Until) -> Moment:
    """The state of a stopped node at a moment.

    Raises:
        EntryFailed: an entry before the moment meets a bug.
        Unusable: the node's log does not have this moment.
    """
    with replaying(log):
        machine, last, entries = stored_state(log), log.base, iter(log.entries)
        if not until.includes(last.index, machine.now_ms) or log.last.index < until.log_index < inf:
            raise Unusable(
                f"{log.path}: the node's log lacks that moment: it goes from index {last.index} "
                f"({time_text(machine.now_ms)}) to index {log.last.index}"
            )
        for entry in entries:
            if not until.includes(entry.index, time_after(entry, machine.now_ms)):
                break
            _apply(machine, entry, entries)
            last = entry
    return Moment(last.index, last.term, machine, log.history, machine.now_ms)


def last_before_bug(log: StoredLog, warn: Warn) -> Moment:
    """The state at the end of a stopped node's log, or before the first entry that cannot be applied."""
    try:
        return replay_directory(log, Until())
    except EntryFailed as error:
        warn(f"{error.detail}, where the backup ends")
        failed_index = error.index
    return replay_directory(log, Until(log_index=failed_index - 1))


def snapshot_numbers(snapshot: Path, *names: str) -> list[int]:
    """Some numeric fields of a folder's snapshot; see `numbers_in`."""
    return numbers_in(_encoded_state(Reader(snapshot)), *names)


def numbers_in(state: memoryview, *names: str) -> list[int]:
    """Some numeric fields of a state, without decoding its jobs. A field that an older version lacks is 0."""
    values = msgspec.msgpack.decode(state, type=list[msgspec.Raw])
    fields = dict(zip(Snapshot.__struct_fields__, values, strict=False))
    return [msgspec.msgpack.decode(fields[name]) if name in fields else 0 for name in names]


def skip_known_numbers(folder: Folder, state: State) -> None:
    """Raise the next job id and lease token to those of each chain's newest snapshot.

    An earlier restore has moved the numbers of its chain far ahead. The skip that every restore adds afterwards covers
    the numbers that were given after these snapshots.
    """
    is_newest = True
    for path in reversed(folder.snapshots.values()):
        with suppress(DamagedFile):
            if is_newest:
                next_id, next_token = snapshot_numbers(path, "next_id", "next_token")
                if number_of(next_id) == number_of(state.next_id):
                    state.next_id = max(state.next_id, next_id)
                state.next_token = max(state.next_token, next_token)
            is_newest = bool(Reader(path).head().cause)


def check_history(folder: Folder, until: Until, warn: Warn, *, is_chosen: bool) -> None:
    """Name each place before a moment at which the cluster lost its data, and the jobs that it had until then.

    A loss after which the cluster was restored counts as repaired.

    Raises:
        Unusable: the cluster has lost unfinished jobs there, and the operator has not chosen a moment (`is_chosen`).
    """
    heads: dict[int, Head] = {}
    for number in snapshots_before(folder, until):
        with suppress(DamagedFile):
            heads[number] = Reader(folder.snapshots[number]).head()
    for later, earlier in itertools.pairwise(heads):
        if not heads[later].replaces(heads[earlier]):
            continue
        text = f"{folder.path}: before {time_text(heads[later].time_ms)}, {REPLACED}"
        try:
            [id_before], [id_after] = (snapshot_numbers(folder.snapshots[each], "next_id") for each in (earlier, later))
            if number_of(id_before) == number_of(id_after) and id_after - id_before > RESTORE_SKIPS // 2:
                return
            with replaying(folder):
                chain = Chain(folder, earlier)
                machine = first_state(chain)
                apply_all(machine, chain.entries())
            has_lost_data = id_after < machine.state.next_id
        except Unusable as error:
            warn(f"{text}. Its jobs until then cannot be counted: {error.detail}")
            continue
        if has_lost_data and (count := machine.state.live):
            text += f", and lost its data. `--until {time_text(chain.last_ms)}` restores its {count:,} unfinished jobs"
            if not is_chosen:
                raise Unusable(f"{text}; to restore the last moment instead, add `--until end`")
            warn(text)


def pause(machine: StateMachine) -> list[tuple[str, str]]:
    """Pause all that acts without a worker: the schedules, and the queues that push their jobs.

    Returns the command that resumes each of them, and its name.
    """
    queues = [name for name, settings in machine.state.pushed.items() if not settings.paused]
    schedules = [each.name for each in machine.state.schedules if not each.paused]
    machine.repair([ops.SetQueue(name, paused=True) for name in queues])
    machine.repair([ops.ChangeSchedule(name, "pause") for name in schedules])
    return [("cqueue resume", name) for name in queues] + [("cqueue schedule resume", name) for name in schedules]


def pause_all(state: State) -> None:
    """Deliver nothing until an operator resumes; see `cqueue.server.core.handlers.recovery`."""
    state.paused_ms = state.paused_ms or max(state.now_ms, 1)


def leave_out(machine: StateMachine, job_ids: Collection[int], queues: Collection[str]) -> tuple[list[Job], list[int]]:
    """Delete jobs, and queues with their jobs, without running a timer.

    Returns the deleted jobs, and the ids of the cancelled jobs that waited for them.

    Raises:
        Unusable: the state lacks one of them, or one of them cannot be deleted.
    """
    state = machine.state
    missing = [f"job {each}" for each in job_ids if state.jobs.get(each) is None]
    if missing := missing + [f"queue {name}" for name in queues if name not in state.queues]:
        raise Unusable(f"the backup has no {missing[0]}")

    def is_left_out(job: Job) -> bool:
        return job.id in job_ids or job.queue in queues

    jobs = list(filter(is_left_out, state.jobs))
    ids = [job.id for job in jobs]
    waiting = _blocked_by(state, set(ids))
    # A purge alone would start the jobs that also run after a failure, although the work before them is still to come.
    machine.repair([ops.Cancel([job_id]) for job_id in reversed(waiting)])
    machine.repair([ops.Purge([job_id], force=True) for job_id in ids])
    machine.repair([ops.DropQueue(name) for name in queues])
    left = [f"job {each}" for each in ids if state.jobs.get(each) is not None]
    if left := left + [f"queue {name}" for name in queues if name in state.queues]:
        raise Unusable(f"the {left[0]} cannot be left out")
    return jobs, waiting


def _blocked_by(state: State, ids: set[int]) -> list[int]:
    """The other jobs that wait for these jobs, directly or through each other, in the order of their ids."""
    awaited = set(ids)
    for job in state.jobs:
        if job.status == BLOCKED and job.parents and not awaited.isdisjoint(job.parents.ids):
            awaited.add(job.id)
    return sorted(awaited - ids)
