"""Simulates the disk on which a node stores its log and snapshots, with crashes, errors and power cuts.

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

from cqueue.errors import Unusable
from cqueue.server.raft import file_log_store, raft_log, segment, snapshots
from cqueue.server.raft import segment as background_sync
from cqueue.server.raft.data_directory import JOURNAL, SNAPSHOT, SQLITE_JOURNAL
from cqueue.system import files
from cqueue.system.files import path_of
from tools.simulation.virtual_time import Child, Thread, World

MAKING_S: Final = 0.3
"""Average time to make a snapshot, in seconds."""
SYNCING_S: Final = 0.05
"""Average time of a sync in the background, in seconds."""
SIZES: Final = {
    (file_log_store, "SEGMENT_BYTES"): 16_000,
    (segment, "ALLOCATED_BYTES"): 2_000,
    (raft_log, "HELD_BYTES"): 2_000,
}
"""Size limits that replace the real ones, so that a short run writes several log files and reads entries back."""
LOST_SHARE: Final = 0.3
"""The probability that `Disk.damage` deletes a whole file instead of changing one byte."""
_CALLS: Final = (
    "open",
    "mkdir",
    "rmdir",
    "unlink",
    "rename",
    "replace",
    "pwrite",
    "ftruncate",
    "fsync",
)
_real: Final = SimpleNamespace(**{name: getattr(os, name) for name in _CALLS})
_REMOVALS: Final[list[finalize[..., object]]] = []
"""The finalizers that delete the directories of all disks. Python does not run them when a worker process ends."""
SECTOR_BYTES: Final = 512


class Crashed(Exception):
    """The node crashed during a write. Only the simulation's event loop catches this."""


class Disk:
    """The data directory of one simulated node, which survives the node's crashes and can inject faults.

    crash_at_commit: "before" or "after" crashes the node at that point of its next write of the log. None does not.
    calls_left: the node crashes after this many more calls that change files. None means no such crash.
    commits_left: how many more writes of the log (commits) fit on the disk, or None for no limit.
    fails_sync: whether the next sync of a file fails.
    making_s: the average time to make a snapshot.
    commit_s: how long a commit currently takes. jitter_s: the average of a random time that is added.
    stalled_until_s: no commit ends before this time.
    stored: the (index, term) of the last stored entry. Empty at first; both candidates after an interrupted commit.
    has_failed: whether a file operation has failed since the node last crashed.
    has_lost_power, is_damaged: whether the power was cut, or a file was damaged, since the node last started.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.path = Path(mkdtemp(prefix="cqueue-disk-", dir=files.memory_directory())).resolve()
        _REMOVALS.append(finalize(self, _remove, self.path))
        self.making_s = MAKING_S
        self.commit_s = self.jitter_s = self.stalled_until_s = 0.0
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
        """List the attributes that `in_use` patches, as (module, attribute name, replacement)."""
        return [
            *((os, name, getattr(self, f"_{name}")) for name in _CALLS),
            (files, "sync", self._fsync),
            (files, "sync_data", self._fsync),
            *((owner, name, size) for (owner, name), size in SIZES.items()),
            (background_sync, "Thread", self._thread),
            (snapshots, "start_new_thread", lambda target, args: self._thread(target, args).start()),
            (snapshots, "Child", self._child),
            (snapshots, "mkstemp", partial(mkstemp, dir=self.path)),
            (snapshots, "time", SimpleNamespace(monotonic=lambda: self._world.now_s)),
        ]

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Patch `os` and the storage modules for a `with` block, so that file changes pass through this disk."""
        for owner, name, value in self._replacements:
            setattr(owner, name, value)
        try:
            yield
        finally:
            for owner, name, value in self._originals:
                setattr(owner, name, value)

    def _thread(self, target: Callable[..., None], args: tuple[Any, ...] = ()) -> Thread:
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
        """The contents of the node's snapshot file, or None if there is no snapshot."""
        path = self.path / SNAPSHOT
        return path.read_bytes() if path.exists() else None

    # -- faults --------------------------------------------------------------------------------

    def crash(self) -> None:
        """Simulate the end of the node's process: its threads end and its files are closed, but written data stays."""
        for thread in self._threads:
            thread.end()
        self._threads.clear()
        _close_files(self.path)
        self.crash_at_commit = self.calls_left = None
        self.has_failed = False

    def repair(self) -> None:
        """Cancel all pending faults, so that the disk is fast, has room, and causes no crash."""
        self.crash_at_commit = self.calls_left = self.commits_left = None
        self.commit_s, self.stalled_until_s, self.fails_sync = 0.0, 0.0, False

    def lose_power(self, written: float) -> None:
        """Cut the power of the crashed node: only about the share `written` of its unsynced changes survives."""
        self.has_lost_power = True
        self._medium.lose_power(written)

    def wipe(self) -> None:
        """Delete all of the node's files, as if the disk were replaced by an empty one."""
        self.stored = ()
        self.has_lost_power = self.is_damaged = False
        self._medium.wipe()

    def copy_from(self, other: Disk) -> None:
        """Copy all files of another disk to this empty one, and sync them."""
        with self.in_use():
            for path in sorted(other.path.rglob("*")):
                target = self.path / path.relative_to(other.path)
                if path.is_dir():
                    target.mkdir()
                else:
                    target.touch()
                    self.replace(target, path.read_bytes())
                files.sync_directory(target.parent)

    def damage(self, random: Random) -> None:
        """Delete a random file, or change one of its bytes. The damage also survives a power cut."""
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
            self.has_lost_power |= _is_unconfirmed_segment(path)
            path.unlink()
            self._medium.delete(str(path))
        else:
            contents[place] ^= random.randint(1, 255)
            self.replace(path, bytes(contents))

    def replace(self, path: Path, contents: bytes) -> None:
        """Overwrite a file, and count the new contents as synced, so that they survive a power cut."""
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
        """The `File` of a descriptor. A nameless file gets a throwaway object, as a power cut deletes it."""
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
    """The full path that an `os` call refers to with `path` and `dir_fd`."""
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
    """Delete a disk's directory with the real `os` functions, as another disk may have patched them at the moment."""
    _close_files(path)
    in_use = {name: getattr(os, name) for name in _CALLS}
    vars(os).update(vars(_real))
    shutil.rmtree(path, ignore_errors=True)
    vars(os).update(in_use)


# -- what a power cut leaves -----------------------------------------------------------------------
# Processes see the real files. These classes track separately what has reached the disk:
#
# - the contents of each file as of its last sync. Each sector written since then survives or is lost by chance.
# - the names in each directory as of its last sync. Later changes survive in order, up to some point.
#
# A failed sync drops what it should have written, as Linux does: it can still be read, but counts as written, so later
# syncs leave it out. Source: Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020.


class File:
    """Tracks which contents of one file have reached the disk, and so survive a power cut.

    on_disk: the contents as of the last sync.
    dropped: the numbers of the sectors that a failed sync lost. Later syncs skip them until they are written again.
    """

    def __init__(self, on_disk: bytes = b"") -> None:
        self.on_disk = on_disk
        self.dropped: set[int] = set()

    def sync(self, contents: bytes) -> None:
        """Record a successful sync: `contents` is now on disk, except for sectors that an earlier failed sync lost."""
        self.on_disk = self._mix(contents, self.dropped) if self.dropped else contents

    def drop(self, contents: bytes) -> None:
        """Record a failed sync: the unsynced sectors of `contents` are lost, and later syncs skip them."""
        sectors = range(-(-len(contents) // SECTOR_BYTES))
        self.dropped.update(n for n in sectors if _sector(contents, n) != _sector(self.on_disk, n))

    def write(self, place: int, count: int) -> None:
        """Note a write of `count` bytes at the offset `place`, so that the next sync stores those sectors again."""
        if self.dropped:
            self.dropped.difference_update(range(place // SECTOR_BYTES, (place + count - 1) // SECTOR_BYTES + 1))

    def truncate(self, length: int) -> None:
        """Note that the file has a new length."""
        self.dropped = {number for number in self.dropped if number * SECTOR_BYTES < length}

    def after_power_cut(self, contents: bytes, written: float, random: Random) -> bytes:
        """Return the contents after a power cut. Each unsynced sector survives with the probability `written`."""
        if contents == self.on_disk:
            return contents
        length = len(contents) if random.random() < written else len(self.on_disk)
        missing = {n for n in range(-(-length // SECTOR_BYTES)) if random.random() >= written}
        return self._mix(contents, missing | self.dropped)[:length].ljust(length, b"\0")

    def _mix(self, contents: bytes, missing: set[int]) -> bytes:
        """Return `contents` with the `missing` sectors as they are on disk, or as zeros if they were never synced."""
        mixed = bytearray(contents)
        for number in sorted(missing):
            size = len(_sector(contents, number))
            begin = number * SECTOR_BYTES
            mixed[begin : begin + size] = _sector(self.on_disk, number)[:size].ljust(size, b"\0")
        return bytes(mixed)


class Directory:
    """The entries of one directory: `names` as processes see them, and `on_disk` as a power cut would leave them."""

    def __init__(self) -> None:
        self.names: dict[str, Inode] = {}
        self.on_disk: dict[str, Inode] = {}


Inode = File | Directory
Place = tuple[Directory, str]
"""A directory and a name in it."""
Change = tuple[tuple[Directory, str, Inode | None], ...]
"""Directory entries that change atomically, each as (directory, name, new inode). An inode of None deletes the name."""


class Medium:
    """Tracks which files and names below the initially empty directory `path` are synced, to simulate power cuts."""

    def __init__(self, path: Path, random: Random) -> None:
        self._path = path
        self._random = random
        self._root = Directory()
        self._changes: list[Change] = []

    def wipe(self) -> None:
        """Delete all real files and directories, and forget their synced state."""
        for each in self._path.iterdir():
            if each.is_dir():
                shutil.rmtree(each)
            else:
                each.unlink()
        self._root = Directory()
        self._changes.clear()

    def find(self, path: str) -> Inode | None:
        """The tracked file or directory at `path`, or None if the path is outside this disk or does not exist."""
        root = str(self._path)
        inode: Inode | None = self._root if path.startswith(root) else None
        for name in path[len(root) + 1 :].split("/"):
            if name:
                inode = inode.names.get(name) if isinstance(inode, Directory) else None
        return inode

    def place(self, path: str) -> Place | None:
        """Split `path` into its tracked parent directory and its name, or None if the parent is not on this disk."""
        parent, _, name = path.rpartition("/")
        directory = self.find(parent)
        return (directory, name) if isinstance(directory, Directory) else None

    def rename(self, *names: tuple[str, Inode | None]) -> None:
        """Record one atomic, unsynced change that points each path to a file or directory, or deletes it for None."""
        places = [(self.place(path), inode) for path, inode in names]
        change = tuple((*place, inode) for place, inode in places if place is not None)
        for directory, name, inode in change:
            _set(directory.names, name, inode)
        self._changes.append(change)

    def delete(self, path: str) -> None:
        """Record the deletion of a file, and sync its directory, so that a power cut does not bring the file back."""
        self.rename((path, None))
        place = self.place(path)
        if place is not None:
            self.sync(place[0])

    def sync(self, directory: Directory) -> None:
        """Simulate an fsync of a directory: the pending changes of its entries now survive a power cut."""
        later = []
        for change in self._changes:
            if any(changed is directory for changed, _, _ in change):
                _apply(change)
            else:
                later.append(change)
        self._changes = later

    def lose_power(self, written: float) -> None:
        """Rewrite the real files as a power cut leaves them: about the share `written` of unsynced changes stays."""
        for change in self._changes[: round(len(self._changes) * written)]:
            _apply(change)
        left = self._left(self._root, dict(_files(self._root, self._path)), written)
        self.wipe()
        self._root = left
        _write(left, self._path)

    def _left(self, directory: Directory, paths: dict[File, Path], written: float) -> Directory:
        """Build the tree that a power cut leaves of `directory`. `paths` has the real path of each named file."""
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
    """Make a change of directory entries durable, so that it survives a power cut."""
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


def _is_unconfirmed_segment(path: Path) -> bool:
    """Whether a file is a later segment of the journal that is so new that no header mentions a sync of it."""
    if path.parent.name != JOURNAL or not path.name.isdecimal():
        return False
    previous_path = path.with_name(f"{int(path.name) - 1:012}")
    try:
        header = segment.Segment.read_header(path)
        previous = segment.Segment.read_header(previous_path)
    except Unusable, FileNotFoundError:
        return False
    if header is None or previous is None:
        return False
    return header.synced_end <= segment.HEADER_BYTES and not previous.is_followed
