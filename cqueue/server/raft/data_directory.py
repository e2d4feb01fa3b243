"""The data directory: its files and lock, replacing its contents, and what to do if it cannot be used.

Files are created for the node's user alone, since they hold payloads and secrets. Changing their mode later would leave
a moment in which other users could open them.
"""

import errno
import os
import secrets
import shlex
import shutil
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryFile, mkstemp
from typing import Final

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.system import files
from cqueue.system.files import sync_directory

log = logs.of(__name__)

SNAPSHOT: Final = "snapshot"
JOURNAL: Final = "journal"
"""Directory of the log, see `cqueue.server.raft.file_log_store`."""
SQLITE_JOURNAL: Final = "journal.sqlite3"
"""The log file of versions before 0.3. Later versions put a dummy there, on which the old versions do not start."""
BESIDE_SQLITE: Final = ("-wal", "-shm")
"""Suffixes of SQLite's side files. They belong to one database, and would damage another that takes its name."""
PREPARED: Final = "restored"
"""The subdirectory with the complete data of a restored backup. Once it exists, its contents are the node's data."""
PREPARED_PART: Final = f"{PREPARED}.part"
"""The subdirectory into which a backup is restored; it is renamed to `PREPARED` when it is complete."""
REPLACED: Final = "replaced-{index}-of-term-{term}.cqueue"
"""Backup of the state that another cluster's leader replaced; `cqueue inspect` and `cqueue restore` read it."""
SET_ASIDE: Final = "set-aside"
"""With a number, the name of a subdirectory with data that a restore or a rejoin has replaced."""
REJOIN: Final = "rejoin"
"""An empty file that tells the node to set its data aside at its next start, and to get that of the other members."""

GITIGNORE: Final = ".gitignore"
LOCK_NAME: Final = "lock"
SECRET: Final = "ticket-secret"  # noqa: S105 - the name of a file

FILE_MODE: Final = 0o600
_DIRECTORY_MODE: Final = 0o700
_DATA_PREFIXES: Final = (JOURNAL, SNAPSHOT, REPLACED.partition("{")[0])
"""Prefixes of the names of files with queue data. The prefix `journal` also covers the SQLite files of old versions."""
_OTHER_USERS_BITS: Final = 0o077
_COPIED_BYTES: Final = 1024 * 1024

EXIT_DATA: Final = 4
"""Exit code when the data directory cannot be used."""
FREE_BYTES_MIN: Final = 1 << 20
"""With less free space than this, a failure to open or write a file is attributed to a full disk."""
_TRIED_BYTES: Final = 64 * 1024
_PRIMARY: Final = 0xFF
"""The lower byte of an extended result code is the primary code. Source: sqlite.org/rescode.html."""

_CAUSES: Final = {
    errno.ENOSPC: "the disk is full. Enlarge it, or delete files outside the data directory, and start the node "
    "again: nothing is lost",
    errno.EDQUOT: "the disk quota is used up. Raise it, or delete files outside the data directory, and start the "
    "node again: nothing is lost",
    errno.EFBIG: "a file reached the file size limit of this process. Raise the limit (ulimit -f, or LimitFSIZE of "
    "systemd) and start the node again: nothing is lost",
    errno.EROFS: "the file system is read-only. If you did not mount it read-only, the kernel has detected disk "
    "errors: check dmesg",
    errno.EIO: "the disk has an I/O error: check dmesg. If the disk is failing, move the directory to another disk",
    errno.EMFILE: "this process has too many open files. Raise the limit: ulimit -n, or LimitNOFILE of systemd",
    errno.ENFILE: "this machine has too many open files. Raise the limit: sysctl fs.file-max",
    errno.ENOMEM: "there is not enough memory",
    errno.EBUSY: "locked by another program, such as a backup tool or the sqlite3 shell. Stop that program and "
    "start the node again",
}
_OF_SQLITE: Final = {
    sqlite3.SQLITE_FULL: errno.ENOSPC,
    sqlite3.SQLITE_IOERR: errno.EIO,
    sqlite3.SQLITE_NOMEM: errno.ENOMEM,
    sqlite3.SQLITE_BUSY: errno.EBUSY,
    sqlite3.SQLITE_LOCKED: errno.EBUSY,
}


class NotLocked(Unusable):
    """A data directory is in use, or cannot be written."""


class DirectoryLock:
    """Holds the lock of a data directory until `close`.

    The directory itself is locked, since a file in it can be deleted. Versions before 0.4 lock the file `lock`, as do
    nodes on network file systems, which lock no directories.

    Raises:
        NotLocked: the directory cannot be created or written, or another process holds the lock.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._descriptors: list[int] = []
        try:
            create(directory)
            self._descriptors.append(os.open(directory, os.O_RDONLY | os.O_CLOEXEC))
            self._descriptors.append(os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
        except OSError as error:
            self.close()
            why = f"cannot be used: {cause_of(directory, error)}"
            raise NotLocked(f"--data-dir: {directory}: {why}", exit_code=EXIT_DATA) from error
        for descriptor in self._descriptors:
            try:
                files.lock(descriptor)
            except OSError as error:
                if descriptor == self._descriptors[0] and not isinstance(error, BlockingIOError):
                    continue  # a network file system, which locks only files
                self.close()
                raise NotLocked(f"--data-dir: {directory}: in use by another node", exit_code=EXIT_DATA) from error

    def renew(self) -> None:
        """Lock the directory again if it or its file `lock` was deleted or replaced.

        Raises:
            Unusable: another node has locked the directory meanwhile.
        """
        with suppress(FileNotFoundError):
            paths = (self._directory, self._directory / LOCK_NAME)
            held = zip(paths, self._descriptors, strict=True)
            if all(os.path.samestat(path.stat(), os.fstat(descriptor)) for path, descriptor in held):
                return
        self.close()
        self._descriptors = DirectoryLock(self._directory)._descriptors

    def close(self) -> None:
        """Release the lock."""
        for descriptor in self._descriptors:
            os.close(descriptor)
        self._descriptors = []


def finish_replacement(directory: Path) -> None:
    """Move the restored backup in the subdirectory `PREPARED`, if there is one, into place as the node's data.

    This also continues an interrupted move. The files of an incomplete restore are deleted, if the node has earlier
    data to go on with. The caller holds the directory's lock.

    Raises:
        OSError: the files cannot be moved now; the restored data stays.
        Unusable: the node would start empty, although it was meant to start from a backup.
    """
    has_data = any((directory / name).exists() for name in (SNAPSHOT, JOURNAL, SQLITE_JOURNAL, PREPARED))
    if (directory / PREPARED_PART).exists() and not has_data:
        raise damaged(f"--data-dir: {directory}: a restore was interrupted")
    shutil.rmtree(directory / PREPARED_PART, ignore_errors=True)
    prepared = directory / PREPARED
    if not prepared.is_dir():
        return
    if (prepared / SNAPSHOT).exists():  # none of the new files has been moved yet
        (directory / REJOIN).unlink(missing_ok=True)
        set_aside(directory)
    for name in (SNAPSHOT, JOURNAL, SQLITE_JOURNAL):
        if (prepared / name).exists():
            if name == JOURNAL:
                shutil.rmtree(directory / JOURNAL, ignore_errors=True)
            elif name == SQLITE_JOURNAL:
                for suffix in BESIDE_SQLITE:
                    (directory / f"{SQLITE_JOURNAL}{suffix}").unlink(missing_ok=True)
            (prepared / name).replace(directory / name)
            sync_directory(directory)
    shutil.rmtree(prepared)
    sync_directory(directory)


def set_aside(directory: Path) -> Path | None:
    """Move the node's data into a new subdirectory, and return that; None if there is no data.

    The subdirectory is a complete data directory. This also continues an interrupted move. The caller holds the lock.
    """
    part = directory / f"{SET_ASIDE}.part"
    for name in (SNAPSHOT, JOURNAL, SQLITE_JOURNAL, *(SQLITE_JOURNAL + suffix for suffix in BESIDE_SQLITE)):
        if (directory / name).exists():
            make_directory(part, _DIRECTORY_MODE)
            (directory / name).replace(part / name)
    if not part.exists():
        return None
    sync_directory(part)
    target = next(path for number in count(1) if not (path := directory / f"{SET_ASIDE}-{number}").exists())
    part.replace(target)
    sync_directory(directory)
    return target


def rejoin_advice(directory: Path) -> str:
    """What an operator does to give a member the data of the other members, as a part of a sentence."""
    command = f"cqueue cluster rejoin --data-dir {shlex.quote(str(directory.absolute()))}"
    return f"run `{command}` on the node's machine, and restart the node. Its current data is set aside, not deleted"


def restrict_files(directory: Path) -> None:
    """Remove other users' permissions from existing files, which earlier versions and copies may have left open.

    Only a file's owner can change its mode; files of other users stay as they are.
    """
    for path in directory.iterdir():
        if path.name.startswith(_DATA_PREFIXES):
            with suppress(OSError):
                mode = path.stat().st_mode
                if mode & _OTHER_USERS_BITS:
                    path.chmod(mode & (_DIRECTORY_MODE if path.is_dir() else FILE_MODE))


def owner_for(directory: Path) -> os.stat_result | None:
    """For root, the status of the directory, or of its nearest parent that exists. For other users, None."""
    if os.geteuid() != 0:
        return None
    absolute = directory.absolute()
    return next(path for path in (absolute, *absolute.parents) if path.exists()).stat()


def give_to(owner: os.stat_result | None, paths: Iterable[Path]) -> None:
    """Give files that root has made to the user and group of `owner`, as which the node will run."""
    if owner is not None and owner.st_uid != 0:
        for path in paths:
            os.lchown(path, owner.st_uid, owner.st_gid)


def write_file(path: Path, fill: Callable[[int], None]) -> None:
    """Write `path` atomically: after a crash, the file has either its old or its new contents.

    fill: writes the contents to a descriptor, and syncs them.
    """
    descriptor, name = mkstemp(prefix=f".{path.name}.", suffix=".part", dir=path.parent)
    try:
        fill(descriptor)
        Path(name).replace(path)
    finally:
        os.close(descriptor)
        with suppress(FileNotFoundError):
            Path(name).unlink()
    sync_directory(path.parent)


def node_secret(directory: Path) -> str:
    """The secret with which a single node signs tickets that outlast a restart. The first call creates the secret.

    Returns "" if the directory cannot be used, because the replica then stops the node, and says why.
    """

    def fill(descriptor: int) -> None:
        os.write(descriptor, secrets.token_hex().encode())
        os.fsync(descriptor)

    try:
        if not (directory / SECRET).exists():
            create(directory)
            write_file(directory / SECRET, fill)
        return (directory / SECRET).read_bytes().hex()
    except OSError:
        return ""


def create(directory: Path) -> None:
    """Create a data directory unless it exists. Only its owner can read it, and Git ignores it."""
    if not directory.is_dir():
        make_directory(directory, _DIRECTORY_MODE)
        (directory / GITIGNORE).write_bytes(b"*\n")


def make_directory(directory: Path, mode: int = 0o777) -> None:
    """Create a directory and its missing parents, and sync their names. mode: permissions of the directory itself."""
    if not directory.is_dir():
        make_directory(directory.parent)
        directory.mkdir(mode, exist_ok=True)
        with suppress(PermissionError):  # the parent may be closed to this user
            sync_directory(directory.parent)


def restore_file(path: Path, descriptor: int) -> int:
    """If the open file `descriptor` was deleted, write it to `path` again; return the descriptor to use from now on.

    Raises:
        OSError: it cannot be written, or there is another file with this name, which stays.
    """
    with suppress(FileNotFoundError):
        if os.path.samestat(path.stat(), os.fstat(descriptor)):
            return descriptor
        raise OSError(errno.EEXIST, f"another program replaced {path}")
    log.error("file_restored", path=str(path))
    make_directory(path.parent, 0o700)
    return replace_by_copy(path, descriptor)


def replace_by_copy(path: Path, descriptor: int) -> int:
    """Replace `path` by a synced copy of the open file `descriptor`; close that, and return the copy's descriptor.

    Raises:
        OSError: it cannot be written. Nothing has changed.
    """
    part = path.with_name(f"{path.name}.part")
    new = os.open(part, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        place = 0
        while data := os.pread(descriptor, _COPIED_BYTES, place):
            place += os.pwrite(new, data, place)
        files.sync(new)
        part.replace(path)
        sync_directory(path.parent)
    except OSError:
        os.close(new)
        part.unlink(missing_ok=True)
        raise
    os.close(descriptor)
    return new


class Damaged(Unusable):
    """Stored data is damaged or incomplete."""

    def in_directory(self, directory: Path, *, is_cluster: bool) -> Unusable:
        """Return this error with the data directory in its message and the advice for a member or a single node."""
        what = self.detail if str(directory) in self.detail else f"--data-dir: {directory}: {self.detail}"
        if is_cluster:
            advice = (
                "Do not restore a backup on this member alone. If the other members have a leader, this node can get "
                f"their data: {rejoin_advice(directory)}. Otherwise see docs/production/disaster-recovery.md"
            )
        else:
            command = f"cqueue restore FILE --data-dir {shlex.quote(str(directory))} --force"
            advice = f"To go back to a backup, run `{command}`, which sets the current files aside"
        return Unusable(f"{what}. {advice}", exit_code=self.exit_code)


def damaged(what: str) -> Damaged:
    """The error to report when stored data is damaged or incomplete."""
    return Damaged(f"{what}. Nothing was changed", exit_code=EXIT_DATA)


def damaged_file(path: Path, what: str) -> Damaged:
    """The error to report when the file or directory `path` is damaged; `what` describes the damage."""
    return damaged(f"{path}: cannot be used: {what}")


def unusable(path: Path, error: Exception) -> Unusable:
    """The error to report when a file or directory cannot be used because of `error`."""
    cause = cause_of(path if path.is_dir() else path.parent, error)
    if cause is None:
        return damaged_file(path, str(error))
    return Unusable(f"{path}: cannot be used: {cause}", exit_code=EXIT_DATA)


def why_not_written(directory: Path, error: Exception) -> Unusable:
    """The error to report when the log cannot be written."""
    return Unusable(
        f"{directory}: the journal cannot be written: {cause_of(directory, error) or error}", exit_code=EXIT_DATA
    )


def cause_of(directory: Path, error: BaseException) -> str | None:
    """The cause of `error` in a data directory, with advice; None if the contents of a file are damaged.

    SQLite reports many causes with the same error: a file of another user, a process without free descriptors and a
    file system without inodes are all "unable to open database file". So this opens and writes files itself, and uses
    the operating system's error.
    """
    found = error if isinstance(error, OSError) else _try(directory)
    if found is not None:
        return _cause(directory, found)
    code = _OF_SQLITE.get(int(getattr(error, "sqlite_errorcode", 0)) & _PRIMARY)
    return None if code is None else _CAUSES[code]


def _try(directory: Path) -> OSError | None:
    """Open every file in the directory and write a temporary one; returns the first error."""
    try:
        if shutil.disk_usage(directory).free < FREE_BYTES_MIN:
            return OSError(errno.ENOSPC, "")
        sizes = [0]
        for path in directory.rglob("*"):
            if path.is_file():
                sizes.append(path.stat().st_size)
                os.close(os.open(path, os.O_RDWR | os.O_CLOEXEC))
        with TemporaryFile(dir=directory) as file:
            file.write(bytes(_TRIED_BYTES))
            file.flush()
            # This takes no disk space: it fails only if the size of files is limited.
            file.truncate(max(sizes) + _TRIED_BYTES)
            files.sync(file.fileno())
    except OSError as error:
        return error
    return None


def _cause(directory: Path, error: OSError) -> str:
    if error.errno in {errno.EACCES, errno.EPERM}:
        return _whose(Path(error.filename or directory))
    if error.errno == errno.ENOSPC and _has_no_inodes(directory):
        return "the file system has no inodes left. Delete files outside the data directory, and start the node again"
    if error.errno in _CAUSES:
        return _CAUSES[error.errno]
    return error.strerror or str(error)


def _has_no_inodes(directory: Path) -> bool:
    system = os.statvfs(directory)
    return system.f_files > 0 and system.f_favail == 0 and system.f_bavail * system.f_frsize >= FREE_BYTES_MIN


def _whose(path: Path) -> str:
    """Explain which permissions are missing for a file or directory."""
    me = _name(os.geteuid())
    try:
        status = path.stat()
    except OSError:
        return f"permission denied: this node runs as user {me}, who may not access {path.parent}"
    owner = _name(status.st_uid)
    if owner != me:
        directory = path if path.is_dir() else path.parent
        return (
            f"permission denied: {path} belongs to user {owner}, and this node runs as {me}. Run it as {owner}, or "
            f"change the owner: chown -R {me} {directory}"
        )
    return f"permission denied: {me} may not read and write {path}, whose mode is {status.st_mode & 0o777:o}"


def _name(user: int) -> str:
    import pwd  # noqa: PLC0415 - Windows lacks it, and `cqueue backup` loads this module there

    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)
