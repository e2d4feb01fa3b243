"""The disk of a simulated node, on which the production code stores the log and snapshots.

The files are real, in a directory in memory. While the node's code runs, the calls that change files pass through its
`Disk`: they can fail, crash the node, and are noted in a `Medium`, which knows what a power cut leaves.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from errno import EIO, ENOSPC
from functools import partial
from pathlib import Path
from random import Random
from tempfile import mkdtemp, mkstemp
from types import SimpleNamespace
from typing import Any, Final
from weakref import finalize

from cqueue.raft import file_log_store, raft_log, segment, snapshots
from cqueue.raft import segment as background_sync
from cqueue.raft.data_directory import SNAPSHOT, SQLITE_JOURNAL
from cqueue.simulation.virtual_time import Child, Thread, World
from cqueue.system import files
from cqueue.system.files import path_of

MAKING_S: Final = 0.3
"""Average time to make a snapshot, in seconds."""
SYNCING_S: Final = 0.05
"""Average time of a sync in the background, in seconds."""
SIZES: Final = {
    (file_log_store, "SEGMENT_BYTES"): 16_000,
    (segment, "ALLOCATED_BYTES"): 2_000,
    (raft_log, "HELD_BYTES"): 2_000,
}
"""Small enough for several files in a run, from which entries are read again."""
LOST_SHARE: Final = 0.3
"""The share of damage that takes a whole file instead of a byte."""
_CALLS: Final = (
    *("open", "mkdir", "rmdir", "unlink", "rename", "replace"),
    *("pwrite", "ftruncate", "fsync"),
)
_real: Final = SimpleNamespace(**{name: getattr(os, name) for name in _CALLS})
_REMOVALS: Final[list[finalize[..., object]]] = []
"""Delete the directories of all disks. Python does not do so at the end of worker processes."""
SECTOR_BYTES: Final = 512


class Crashed(Exception):
    """The node crashed during a write. Only the simulation's event loop catches this."""


class Disk:
    """The data directory of one node, which outlives the node.

    crash_at_commit: "before" or "after": the next commit crashes the node; None: no.
    calls_left: the node crashes after so many calls that change files; None: it does not.
    commits_left: how many commits there is room for; None: unlimited.
    fails_sync: the next sync fails.
    making_s: average time to make a snapshot. commit_s: current duration of a commit.
    busy_s: total duration of the commits since the last `rest`.
    stored: (index, term) of the last entry stored; two of them if a commit was interrupted, and none at first.
    has_failed: a call of the present process has failed. has_lost_power, is_damaged: since the last start.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.path = Path(mkdtemp(prefix="cqueue-disk-", dir=files.memory_directory())).resolve()
        _REMOVALS.append(finalize(self, _remove, self.path))
        self.making_s = MAKING_S
        self.commit_s = self.busy_s = 0.0
        self.crash_at_commit: str | None = None
        self.calls_left: int | None = None
        self.commits_left: int | None = None
        self.fails_sync = self.has_failed = self.has_lost_power = self.is_damaged = False
        self.stored: tuple[tuple[int, int], ...] = ()
        self._medium = Medium(self.path, world.random)
        self._threads: list[Thread] = []
        self._replacements = self._replaced()
        self._originals = [(owner, name, getattr(owner, name)) for owner, name, _ in self._replacements]

    def _replaced(self) -> list[tuple[Any, str, object]]:
        """What `in_use` replaces: (owner, name, replacement)."""
        return [
            *((os, name, getattr(self, f"_{name}")) for name in _CALLS),
            (files, "sync", self._fsync),
            (files, "sync_data", self._fsync),
            *((owner, name, size) for (owner, name), size in SIZES.items()),
            (background_sync, "Thread", self._thread),
            (snapshots, "Thread", self._thread),
            (snapshots, "Child", self._child),
            (snapshots, "mkstemp", partial(mkstemp, dir=self.path)),
            (snapshots, "time", SimpleNamespace(monotonic=lambda: self._world.now_s)),
        ]

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """While the node's code runs: its changes of files pass through this object."""
        for owner, name, value in self._replacements:
            setattr(owner, name, value)
        try:
            yield
        finally:
            for owner, name, value in self._originals:
                setattr(owner, name, value)

    def _thread(self, target: Callable[..., None], args: tuple[Any, ...] = (), name: str = "") -> Thread:  # noqa: ARG002
        thread = Thread(self._world, self._in_thread, partial(target, *args), SYNCING_S)
        self._threads.append(thread)
        return thread

    @contextmanager
    def _in_thread(self) -> Iterator[None]:
        with suppress(Crashed), self.in_use():  # the node crashes at its own next call
            yield

    def _child(self, body: Callable[[], bytes], *, keep: int | None = None) -> Child:  # noqa: ARG002
        return Child(self._world, body, self.making_s)

    @property
    def is_full(self) -> bool:
        """Whether there was no room for the last commit."""
        return self.commits_left is not None and self.commits_left < 0

    @property
    def snapshot(self) -> bytes | None:
        """The file with the newest snapshot; None if there is none."""
        path = self.path / SNAPSHOT
        return path.read_bytes() if path.exists() else None

    def rest(self) -> float:
        """The duration of the commits since the last call, in simulated seconds."""
        busy_s, self.busy_s = self.busy_s, 0.0
        return busy_s

    # -- faults --------------------------------------------------------------------------------

    def crash(self) -> None:
        """End the process: its files are closed, and what it has written stays."""
        for thread in self._threads:
            thread.end()
        self._threads.clear()
        _close_files(self.path)
        self.crash_at_commit = self.calls_left = None
        self.has_failed = False
        self.busy_s = 0.0

    def repair(self) -> None:
        """Work from now on: no fault is still to come."""
        self.crash_at_commit = self.calls_left = self.commits_left = None
        self.commit_s, self.fails_sync = 0.0, False

    def lose_power(self, written: float) -> None:
        """Lose what was not synced, except for about the share `written` of it. The node has crashed."""
        self.has_lost_power = True
        self._medium.lose_power(written)

    def wipe(self) -> None:
        """Lose everything."""
        self.stored = ()
        self.has_lost_power = self.is_damaged = False
        self._medium.wipe()

    def damage(self, random: Random) -> None:
        """Lose a random file or byte, on disk, too."""
        # Names of unfinished files may be random.
        whole = [path for path in self.path.rglob("*") if path.is_file() and path.suffix != ".part"]
        paths = sorted(path for path in whole if path.stat().st_size)
        if not paths:
            return
        path = random.choice(paths)
        contents = bytearray(path.read_bytes())
        place = random.randrange(len(contents))
        is_lost = random.random() < LOST_SHARE
        self._world.log(f"{path.relative_to(self.path)} {'is lost' if is_lost else f'has another byte {place}'}")
        self.is_damaged = True
        if is_lost:
            # If not all of it was on disk yet, the node cannot tell this from a power cut.
            file = self._medium.find(str(path))
            self.has_lost_power |= isinstance(file, File) and file.on_disk != contents
            path.unlink()
            self._medium.delete(str(path))
        else:
            contents[place] ^= random.randint(1, 255)
            self.replace(path, bytes(contents))

    def replace(self, path: Path, contents: bytes) -> None:
        """Change the contents of a file, on disk, too."""
        path.write_bytes(contents)
        file = self._medium.find(str(path))
        if isinstance(file, File):
            file.on_disk = contents

    # -- calls of the node ---------------------------------------------------------------------

    def _count(self) -> None:
        if self.calls_left is not None:
            self.calls_left -= 1
            if self.calls_left < 0:
                raise Crashed

    def _failure(self, number: int) -> OSError:
        self.has_failed = True
        return OSError(number, os.strerror(number))

    def _open(self, path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
        full = _full(path, dir_fd)
        place = self._medium.place(full) if flags & os.O_CREAT else None
        is_new = place is not None and place[1] not in place[0].names
        if is_new:
            self._count()
        descriptor = int(_real.open(path, flags, mode, dir_fd=dir_fd))
        if is_new:
            self._medium.rename((full, File()))
        elif flags & os.O_TRUNC:
            self._file(descriptor).truncate(0)
        return descriptor

    def _mkdir(self, path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
        self._count()
        _real.mkdir(path, mode, dir_fd=dir_fd)
        self._medium.rename((_full(path, dir_fd), Directory()))

    def _unlink(self, path: Any, *, dir_fd: int | None = None) -> None:
        self._count()
        _real.unlink(path, dir_fd=dir_fd)
        self._medium.rename((_full(path, dir_fd), None))

    def _rmdir(self, path: Any, *, dir_fd: int | None = None) -> None:
        self._count()
        _real.rmdir(path, dir_fd=dir_fd)
        self._medium.rename((_full(path, dir_fd), None))

    def _replace(self, path: Any, target: Any) -> None:
        self._count()
        _real.replace(path, target)
        self._medium.rename((str(path), None), (str(target), self._medium.find(str(path))))

    _rename = _replace

    def _file(self, descriptor: int) -> File:
        """An open file; a new object for one without a name, which a power cut deletes."""
        inode = self._medium.find(path_of(descriptor))
        return inode if isinstance(inode, File) else File()

    def _pwrite(self, descriptor: int, data: bytes, place: int) -> int:
        self._count()
        if self.is_full:
            raise self._failure(ENOSPC)
        written = int(_real.pwrite(descriptor, data, place))
        self._file(descriptor).write(place, written)
        return written

    def _ftruncate(self, descriptor: int, length: int) -> None:
        self._count()
        _real.ftruncate(descriptor, length)
        self._file(descriptor).truncate(length)

    def _fsync(self, descriptor: int) -> None:
        self._count()
        directory = self._medium.find(path_of(descriptor))
        if isinstance(directory, Directory):
            self._medium.sync(directory)
            return
        file, contents = self._file(descriptor), _read(descriptor)
        has_no_room = self.is_full and len(contents) > len(file.on_disk)
        if self.fails_sync or has_no_room:
            self.fails_sync = False
            file.drop(contents)
            raise self._failure(ENOSPC if has_no_room else EIO)
        file.sync(contents)


def _full(path: Any, dir_fd: int | None) -> str:
    """The path that a call means."""
    return os.fspath(path) if dir_fd is None else f"{path_of(dir_fd)}/{os.fspath(path)}"


def _read(descriptor: int) -> bytes:
    return os.pread(descriptor, os.fstat(descriptor).st_size, 0)


def _close_files(path: Path) -> None:
    """Close this process's files in a directory, as the end of a process does."""
    for descriptor in files.open_descriptors():
        with suppress(OSError):  # the descriptor that has read the list
            if path_of(descriptor).startswith(str(path)):
                os.close(descriptor)


def remove_all() -> None:
    """Delete the files of all disks, after a simulation."""
    while _REMOVALS:
        _REMOVALS.pop()()


def _remove(path: Path) -> None:
    """Delete the files of a disk. Another disk may be in use, which would take these calls for its own."""
    _close_files(path)
    in_use = {name: getattr(os, name) for name in _CALLS}
    vars(os).update(vars(_real))
    shutil.rmtree(path, ignore_errors=True)
    vars(os).update(in_use)


# -- what a power cut leaves -----------------------------------------------------------------------
# Processes see the real files. These classes keep apart what is on disk:
#
# - the contents of each file as of its last sync; each sector written since is there or not;
# - the names in each directory as of its last sync; the changes since are there up to one of them.
#
# A failed sync drops what it should have written, as Linux does: it can still be read, but counts as written, so later
# syncs leave it out. Source: Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020.


class File:
    """A file. on_disk: its contents there. dropped: numbers of the sectors that a failed sync dropped."""

    def __init__(self, on_disk: bytes = b"") -> None:
        self.on_disk = on_disk
        self.dropped: set[int] = set()

    def sync(self, contents: bytes) -> None:
        """Put what was written on disk."""
        self.on_disk = self._mix(contents, self.dropped) if self.dropped else contents

    def drop(self, contents: bytes) -> None:
        """Fail to do so."""
        sectors = range(-(-len(contents) // SECTOR_BYTES))
        self.dropped.update(n for n in sectors if _sector(contents, n) != _sector(self.on_disk, n))

    def write(self, place: int, count: int) -> None:
        """Note that `count` bytes were written, so that the next sync puts them on disk."""
        if self.dropped:
            self.dropped.difference_update(range(place // SECTOR_BYTES, (place + count - 1) // SECTOR_BYTES + 1))

    def truncate(self, length: int) -> None:
        """Note that the file has a new length."""
        self.dropped = {number for number in self.dropped if number * SECTOR_BYTES < length}

    def after_power_cut(self, contents: bytes, written: float, random: Random) -> bytes:
        """What is left. written: the probability of each unsynced sector to be there."""
        if contents == self.on_disk:
            return contents
        length = len(contents) if random.random() < written else len(self.on_disk)
        missing = {n for n in range(-(-length // SECTOR_BYTES)) if random.random() >= written}
        return self._mix(contents, missing | self.dropped)[:length].ljust(length, b"\0")

    def _mix(self, contents: bytes, missing: set[int]) -> bytes:
        """These contents, but with the missing sectors as they are on disk; zero if they never were."""
        mixed = bytearray(contents)
        for number in sorted(missing):
            size = len(_sector(contents, number))
            begin = number * SECTOR_BYTES
            mixed[begin : begin + size] = _sector(self.on_disk, number)[:size].ljust(size, b"\0")
        return bytes(mixed)


class Directory:
    """A directory. names: as processes see them. on_disk: those there."""

    def __init__(self) -> None:
        self.names: dict[str, Inode] = {}
        self.on_disk: dict[str, Inode] = {}


Inode = File | Directory
Place = tuple[Directory, str]
"""A directory and a name in it."""
Change = tuple[tuple[Directory, str, Inode | None], ...]
"""Names that change together; None: the name is gone."""


class Medium:
    """The disk below the directory `path`, which is empty at first."""

    def __init__(self, path: Path, random: Random) -> None:
        self._path = path
        self._random = random
        self._root = Directory()
        self._changes: list[Change] = []

    def wipe(self) -> None:
        """Delete everything, on disk, too."""
        for each in self._path.iterdir():
            if each.is_dir():
                shutil.rmtree(each)
            else:
                each.unlink()
        self._root = Directory()
        self._changes.clear()

    def find(self, path: str) -> Inode | None:
        """The file or directory at a path; None if it is elsewhere, or has no name any more."""
        root = str(self._path)
        inode: Inode | None = self._root if path.startswith(root) else None
        for name in path[len(root) + 1 :].split("/"):
            if name:
                inode = inode.names.get(name) if isinstance(inode, Directory) else None
        return inode

    def place(self, path: str) -> Place | None:
        """The directory of a path, and the name in it; None if it is elsewhere."""
        parent, _, name = path.rpartition("/")
        directory = self.find(parent)
        return (directory, name) if isinstance(directory, Directory) else None

    def rename(self, *names: tuple[str, Inode | None]) -> None:
        """Note that these paths now have other files, or none; all changed at once."""
        places = [(self.place(path), inode) for path, inode in names]
        change = tuple((*place, inode) for place, inode in places if place is not None)
        for directory, name, inode in change:
            _set(directory.names, name, inode)
        self._changes.append(change)

    def delete(self, path: str) -> None:
        """Note that a file is gone, on disk, too."""
        self.rename((path, None))
        place = self.place(path)
        if place is not None:
            self.sync(place[0])

    def sync(self, directory: Directory) -> None:
        """Put the names in a directory on disk."""
        later = []
        for change in self._changes:
            if any(changed is directory for changed, _, _ in change):
                _apply(change)
            else:
                later.append(change)
        self._changes = later

    def lose_power(self, written: float) -> None:
        """Lose what was not synced, except for about the share `written` of it."""
        for change in self._changes[: round(len(self._changes) * written)]:
            _apply(change)
        left = self._left(self._root, dict(_files(self._root, self._path)), written)
        self.wipe()
        self._root = left
        _write(left, self._path)

    def _left(self, directory: Directory, paths: dict[File, Path], written: float) -> Directory:
        """What is left of a directory. paths: those of the files that still have a name."""
        left = Directory()
        for name, inode in directory.on_disk.items():
            if isinstance(inode, Directory):
                left.on_disk[name] = self._left(inode, paths, written)
            else:
                contents = paths[inode].read_bytes() if inode in paths else inode.on_disk
                if not name.startswith(SQLITE_JOURNAL):  # SQLite syncs by itself
                    contents = inode.after_power_cut(contents, written, self._random)
                left.on_disk[name] = File(contents)
        left.names = dict(left.on_disk)
        return left


def _sector(contents: bytes, number: int) -> bytes:
    return contents[number * SECTOR_BYTES : (number + 1) * SECTOR_BYTES]


def _apply(change: Change) -> None:
    """Put a change on disk."""
    for directory, name, inode in change:
        _set(directory.on_disk, name, inode)


def _set(names: dict[str, Inode], name: str, inode: Inode | None) -> None:
    if inode is None:
        names.pop(name, None)
    else:
        names[name] = inode


def _files(directory: Directory, path: Path) -> Iterator[tuple[File, Path]]:
    """The files in a directory and below it, with their paths."""
    for name, inode in directory.names.items():
        if isinstance(inode, Directory):
            yield from _files(inode, path / name)
        else:
            yield inode, path / name


def _write(directory: Directory, path: Path) -> None:
    for name, inode in directory.names.items():
        if isinstance(inode, Directory):
            (path / name).mkdir()
            _write(inode, path / name)
        else:
            (path / name).write_bytes(inode.on_disk)
