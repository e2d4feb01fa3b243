"""Compares the sources of a restore: data directories, backup folders and backup files. It applies no entry.

Sources have one history if they come from the same log. Among these, Raft's rule says which is newest: the highest
term, and then the highest index (Raft 5.4.1). Only an operator can choose between different histories.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from cqueue.errors import Unusable
from cqueue.server.archive.folder import REPLACED, Folder, time_after
from cqueue.server.archive.moments import Warn, numbers_in
from cqueue.server.raft import snapshots
from cqueue.server.raft.stored_log import StoredLog, is_data_directory


class End(NamedTuple):
    """The last entry that a source has of one history, whose name is empty if it is unknown.

    is_last: False if a backup folder continues with another history, so that a restore has to name `time_ms`.
    """

    source: str
    history: str
    term: int
    log_index: int
    time_ms: int
    is_last: bool = True


def ends_of(path: Path, warn: Warn) -> list[End]:
    """Where each history of a source ends; raises `Unusable` if the source has nothing to restore."""
    if not path.is_dir():
        return [_of_file(path)]
    if is_data_directory(path):
        return [end_of_directory(StoredLog(path))]
    problems: list[str] = []
    ends = list(_of_folder(Folder(path), problems))
    for problem in problems:
        warn(problem)
    if not ends:
        raise Unusable(f"{path}: the directory contains neither a backup nor the data of a node")
    return ends


def _of_file(path: Path) -> End:
    try:
        with path.open("rb") as file:
            image = snapshots.verify(file.fileno())
            [time_ms] = numbers_in(snapshots.state_in(file.fileno(), image), "now_ms")
    except OSError as error:
        raise Unusable(f"{path}: cannot be read: {error.strerror}") from error
    except snapshots.UnreadableImage as error:
        raise Unusable(f"{path}: not a usable backup: {error}") from error
    return End(str(path), image.history, image.term, image.index, time_ms)


def end_of_directory(log: StoredLog) -> End:
    """Where the log of a stopped node ends."""
    time_ms = 0 if log.state is None else numbers_in(log.state, "now_ms")[0]
    for entry in log.entries:
        time_ms = time_after(entry, time_ms)
    return End(str(log.path), log.history, log.last.term, log.last.index, time_ms)


def _of_folder(folder: Folder, problems: list[str]) -> Iterator[End]:
    end = None
    for chain in folder.chains(problems):
        chain.verify()
        start = chain.start
        if end and (start.cause == REPLACED or start.position.origin != end.history):
            yield end._replace(is_last=False)
        last = max(start.position, chain.position, key=lambda position: position.index)
        end = End(str(folder.path), last.origin, last.term, last.index, max(start.time_ms, chain.time_ms))
    if end:
        yield end


def by_history(ends: list[End]) -> dict[str, list[End]]:
    """The ends of each history, the newest first. The histories are in the order of their times."""
    histories: dict[str, list[End]] = {end.history: [] for end in sorted(ends, key=lambda end: end.time_ms)}
    for end in sorted(ends, key=lambda end: (end.term, end.log_index), reverse=True):
        histories[end.history].append(end)
    return histories
