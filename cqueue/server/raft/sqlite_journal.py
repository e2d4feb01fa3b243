"""Reads the SQLite journal of versions before 0.3, and keeps those versions from starting after its conversion.

Such a version would treat a data directory without the SQLite file as new and empty. So a SQLite file with a newer
format number stays under that name, and the old version refuses to start on it.
"""

import shutil
import sqlite3
import zlib
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct, structs

from cqueue.errors import Unusable
from cqueue.server.raft.data_directory import (
    BESIDE_SQLITE,
    EXIT_DATA,
    FILE_MODE,
    SQLITE_JOURNAL,
    damaged_file,
    unusable,
)
from cqueue.server.raft.raft_log import Entry, Meta
from cqueue.system.files import sync_directory

FORMAT: Final = 1
_NEXT_FORMAT: Final = 2
SQLITE_MIN: Final = (3, 37)
"""The first version with STRICT tables."""
_BARRIER_ID: Final = 0x63_71_32_00
"""SQLite's `application_id` of the dummy file that keeps versions before 0.3 from starting."""
_ID_PLACE: Final = slice(68, 72)
_HEADER_BYTES: Final = 100
"""Size of the header in SQLite's file format; a shorter file is truncated. Source: sqlite.org/fileformat.html."""
_ENTRY_BYTES: Final = 32
"""The most bytes that an entry takes in the new journal besides its command."""
_SPARE_BYTES: Final = 1024 * 1024
"""Extra disk space that a conversion needs, for preallocation and for the file of `bar_earlier_versions`."""
_READ_ERRORS: Final = (sqlite3.Error, msgspec.MsgspecError, ValueError, TypeError, OverflowError)
"""Errors that reading a damaged file can cause: SQLite's own, and those of values with the wrong type."""


class _Meta(Struct):
    """`raft_log.Meta` as stored before version 0.3: `is_whole` and `life` are `is_voter` and `incarnation` today."""

    node: str
    term: int = 0
    voted_for: str | None = None
    commit_index: int = 1
    is_whole: bool = False
    members_index: int = 0
    members: bytes = b""
    life: int = 0
    first: int = 0
    last: int = 0


class Earlier(NamedTuple):
    """A journal of an earlier version."""

    meta: Meta
    entries: list[Entry]


def read(directory: Path) -> Earlier | None:
    """Read the journal of an earlier version in a data directory; None if there is none.

    Raises:
        Unusable: it is damaged, or this Python's SQLite is too old to read it.
    """
    path = directory / SQLITE_JOURNAL
    try:
        with path.open("rb") as file:
            header = file.read(_HEADER_BYTES)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise unusable(path, error) from error
    if header[_ID_PLACE] == _BARRIER_ID.to_bytes(4):
        return None
    if len(header) < _HEADER_BYTES:
        raise damaged_file(path, "the file is truncated")  # SQLite would treat it as a new, empty database
    if sqlite3.sqlite_version_info < SQLITE_MIN:
        raise Unusable(
            f"--data-dir: {path}, which an earlier version wrote, needs SQLite {'.'.join(map(str, SQLITE_MIN))} or "
            f"newer, and this Python comes with {sqlite3.sqlite_version}: use another Python. The data is unchanged",
            exit_code=EXIT_DATA,
        )
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as db:
            earlier = _read(path, db)
            # The file is complete from here on, without SQLite's others.
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            return earlier
    except _READ_ERRORS as error:
        raise unusable(path, error) from error


def _read(path: Path, db: sqlite3.Connection) -> Earlier:
    """Read the term, the vote and all entries from the database, and verify their checksums and completeness."""
    row = db.execute("SELECT crc, value FROM meta").fetchone()
    if row is None:
        raise damaged_file(path, "its record of the Raft term and vote is missing")
    if row[0] != zlib.crc32(row[1]):
        raise damaged_file(path, "its record of the Raft term and vote fails its checksum")
    kept_format = msgspec.json.decode(row[1])["format"]
    if kept_format != FORMAT:
        raise damaged_file(path, f"unsupported format {kept_format}, this version reads format {FORMAT}")
    meta = msgspec.json.decode(row[1], type=_Meta)
    entries: list[Entry] = []
    for index, term, crc, command in db.execute("SELECT idx, term, crc, command FROM entry ORDER BY idx"):
        if crc != zlib.crc32(command, zlib.crc32(b"%d %d" % (index, term))):
            raise damaged_file(path, f"entry {index} fails its checksum")
        if entries and index != entries[-1].index + 1:
            raise damaged_file(path, f"entry {entries[-1].index + 1} is missing")
        entries.append(Entry(command, index, term))
    if (meta.first, meta.last) != ((entries[0].index, entries[-1].index) if entries else (0, 0)):
        raise damaged_file(path, f"some of the entries {meta.first} to {meta.last} are missing")
    return Earlier(Meta(*structs.astuple(meta)), entries)


def check_space(directory: Path, earlier: Earlier) -> None:
    """Check that the disk has space for a converted copy of the old journal beside the original.

    Raises:
        Unusable: the disk has too little space; the message says how much is needed and how much is free.
    """
    needed = sum(len(command) + _ENTRY_BYTES for command, _, _ in earlier.entries) + _SPARE_BYTES
    free = shutil.disk_usage(directory).free
    if free < needed:
        raise Unusable(
            f"{directory / SQLITE_JOURNAL}: cannot be converted to the current format: the conversion needs "
            f"{needed:,} bytes, and {free:,} are free. Free up disk space and start the node again. Until then, you "
            "can still run the earlier version of cqueue",
            exit_code=EXIT_DATA,
        )


def bar_earlier_versions(directory: Path) -> None:
    """Replace the SQLite journal, once converted, by a dummy file on which versions before 0.3 refuse to start.

    Raises:
        OSError: the file cannot be written.
        Unusable: SQLite cannot write the file.
    """
    path = directory / SQLITE_JOURNAL
    if path.exists():
        with path.open("rb") as file:
            if file.read(_HEADER_BYTES)[_ID_PLACE] == _BARRIER_ID.to_bytes(4):
                return
    part = directory / f"{SQLITE_JOURNAL}.part"
    part.unlink(missing_ok=True)
    part.touch(FILE_MODE)  # SQLite gives its additional files the same mode
    value = msgspec.json.encode({"format": _NEXT_FORMAT})
    try:
        with closing(sqlite3.connect(part, isolation_level=None)) as db:
            db.execute(f"PRAGMA application_id = {_BARRIER_ID}")
            db.execute("CREATE TABLE meta (id INTEGER PRIMARY KEY, crc INTEGER NOT NULL, value BLOB NOT NULL)")
            db.execute("INSERT INTO meta VALUES (1, ?, ?)", (zlib.crc32(value), value))
    except sqlite3.Error as error:
        raise unusable(part, error) from error
    part.replace(path)
    for suffix in BESIDE_SQLITE:
        path.with_name(path.name + suffix).unlink(missing_ok=True)
    sync_directory(directory)
