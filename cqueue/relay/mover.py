"""Moves rows of an outbox table to the queue as jobs, exactly once, and records the progress in marker jobs.

Rows are moved in order. The queue itself decides which rows have arrived, in the request that adds their jobs. That
request also adds a marker, which is a job that is never handed out. The marker

    depends on the previous marker         so the request is refused if that marker was deleted: `parent_not_found`
    has a unique key with the previous id  so the request is refused if that marker has a successor: `unique_key_taken`
    lists the rows of its request          so a relay that got no response can find out later which rows arrived

So each marker gets at most one successor, whichever relay sends it and however late its request arrives. The database
stores the id of the last marker in the transaction that deletes the rows. Markers are deleted in groups, once the next
group has begun. The oldest go first, because otherwise a late request could follow a marker whose successor is gone.

While a queue is full or not allowed, its rows wait, and the rows of other queues are still moved.

A database that goes back in time, by a failover or a restore, gives the ids in a marker to other rows. So a marker also
has a digest of its rows, and rows that do not match the digest are sent again instead of deleted.
"""

import time
from collections.abc import Mapping, Sequence
from hashlib import sha256
from secrets import token_hex
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from cqueue import logs
from cqueue.client.clusters import IDS_EACH, look_up
from cqueue.client.job_fields import NewJob
from cqueue.client.models import Job
from cqueue.client.requests import jobs as requests
from cqueue.client.requests.request import cursor_after
from cqueue.client.sync_client import Client
from cqueue.errors import CqueueError, Refused, Unavailable
from cqueue.relay.database import Blocked, Database, has_creation_times
from cqueue.relay.postgresql import ROW_SECURITY
from cqueue.text.formatting import escaped

log = logs.of("cqueue.relay")  # the released name

ROWS_MAX: Final = 1_000
BYTES_MAX: Final = 1_000_000
"""The most bytes of rows in one request. A single larger row is sent alone."""
QUEUE_DEFAULT: Final = "cqueue-relay"
FULL_S: Final = 1.0
"""How long the rows of a full queue wait before they are sent again."""
WARNED_S: Final = 60.0
"""The shortest time between two warnings about full queues."""
CHECK_S: Final = 10.0
"""How often to check that the database hides no rows from the relay."""
PASSED_MAX: Final = 10_000
"""The most rows that one read scans while it skips the rows of full queues."""
DELAY_S_MAX: Final = 31_622_400
UNUSED_S_MAX: Final = 86_400
"""The first marker of a chain expires after this time, in case no rows are ever sent after it."""
_TYPE: Final = "marker"
_AFTER: Final = "after"
"""The name of the marker's tag that holds the id of the previous marker."""
_GROUP: Final = "group"
"""The name of the tag for markers that are deleted together. It holds the id of the last marker before the group."""
_DIGEST: Final = "digest"
"""The name of the tag that tells a marker's rows from other rows with their ids. Markers of 1.2 lack it."""
_GROUP_MAX: Final = 100
_MISSING: Final = frozenset(("not_found", "gone"))
_FULL: Final = "queue_full"
_NEVER_VALID: Final = frozenset(
    ("invalid_json", "invalid_field", "body_too_large", "parent_not_found", "unique_key_taken", "several_clusters")
)
"""The error codes that blame a row itself. After any other code, the row stays in the outbox."""
_OF_ONE_QUEUE: Final = frozenset((_FULL, "insufficient_scope", "too_many_queues"))
"""The error codes after which the rows of one queue wait, as for a full queue, while other rows are moved."""

_LAST_MARKER: Final = "SELECT marker FROM cqueue_outbox_position"
_RESET: Final = "UPDATE cqueue_outbox_position SET marker = 0"
_ROWS: Final = "FROM cqueue_outbox WHERE error IS NULL AND id > %s ORDER BY id LIMIT %s"


class _Place(Struct):
    queue: str = "default"


_fields_of: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_place_in: Final = msgspec.json.Decoder(_Place).decode

_Row = tuple[int, str | bytes, str | bytes]
"""An outbox row: its id, its job as JSON, and its creation time. Texts are bytes if their encoding is unknown."""


class _Marker(NamedTuple):
    id: int
    group: str


class OtherRelay(Exception):
    """The last marker of the outbox is in another queue, so a new chain of markers could add jobs twice."""

    def __init__(self, queue: str, own_queue: str) -> None:
        super().__init__(
            f"this worker does not relay the outbox, because a relay has recorded its progress in {queue}, and not in"
            f" {own_queue}. Set outbox_queue to that relay's queue. To change the queue instead, drain the outbox, stop"
            f" all relays, and run: {_RESET}"
        )


def last_marker(database: Database) -> int:
    """The id of the last marker that the database has recorded; 0 if there is none."""
    position = database.execute(_LAST_MARKER).fetchone()
    return 0 if position is None else int(position[0])


class Mover:
    """Moves rows from the outbox table to the cluster. `queue` is the queue that holds the marker jobs.

    takes_over: whether to begin a new chain of markers if the last marker is in another queue.
    """

    def __init__(
        self, database: Database, client: Client, queue: str = QUEUE_DEFAULT, *, takes_over: bool = True
    ) -> None:
        self._database, self._client, self._queue = database, client, queue
        self._takes_over = takes_over
        self._select = ""
        """The start of the query for rows. The first turn sets it."""
        self._check_at_s = 0.0
        self._sees_all_rows = True
        self._rows_max = ROWS_MAX
        self._full: dict[str, CqueueError] = {}
        """Queues whose rows wait until `_full_until_s`, each with its error."""
        self._full_until_s = self._warned_until_s = 0.0
        self._passed = -1
        """All rows up to this id belong to full queues, so the next read skips them."""
        self._last: _Marker | None = None
        """The cached last marker, which the queue and the database both have. The group before its own is deleted."""
        self._group_left = 0
        """How many more markers may join the current group of markers, which is deleted as a whole."""

    @property
    def is_held_up(self) -> bool:
        """Whether rows wait because their queues are full."""
        return bool(self._full)

    def check_allowed(self) -> None:
        """Raise `Refused` if rows wait for an operator, for example because the token does not allow their queue."""
        for error in self._full.values():
            if isinstance(error, Refused):
                raise error

    def has_marker(self, marker: int) -> bool:
        """Whether this relay's queue has a marker with this id."""
        return self._read(marker) is not None

    def move(self) -> bool:
        """Move the next batch of rows. Returns True if more rows may be ready, so that the caller should not wait.

        Returns False if there are no rows, if another relay holds the lock, or if the queues of all rows are full.

        Raises:
            CqueueError: no node took the rows.
            Blocked: row-level security keeps the relay from its rows.
            OtherRelay: see `takes_over`.
            Exception: the database driver raised an error.
        """
        database = self._database
        with database.turn():
            self._check_access()
            self._select = self._select or _select_for(database)
            position = database.execute(f"{_LAST_MARKER}{database.lock}").fetchone()
            if position is None:  # another relay holds the lock, or the table was emptied, as by `manage.py flush`
                return database.execute(_LAST_MARKER).fetchone() is None and database.restore_position()
            rows = self._next_rows()
            if not rows:
                return False
            last = self._find(position[0])
            if last is None:
                self._begin(position[0])  # commit the first marker before any rows follow it
                return True
            marker = self._send(last, rows)
        if marker is not None:
            if marker.group != last.group:
                self._delete(last.group)
            self._last = marker
        return True

    def _check_access(self) -> None:
        """Check every `CHECK_S` that the database hides no rows, because hidden rows look like an empty outbox."""
        if time.monotonic() < self._check_at_s:
            return
        sees_all_rows = self._database.check_access()
        if self._sees_all_rows and not sees_all_rows:
            log.warning("rows_may_be_hidden", reason=f"a policy of row-level security filters rows; {ROW_SECURITY}")
        self._sees_all_rows = sees_all_rows
        self._check_at_s = time.monotonic() + CHECK_S

    def _next_rows(self) -> Sequence[_Row]:
        """The next rows, as far as they fit into a request, without those of full queues."""
        begun_s = time.monotonic()
        if self._full and begun_s >= self._full_until_s:
            self._full.clear()
        if not self._full:
            self._passed = -1
        rows: list[_Row] = []
        read = read_bytes = size = 0
        parameters = (self._passed, PASSED_MAX if self._full else self._rows_max)
        with self._database.read(f"{self._select} {_ROWS}", parameters) as cursor:
            while True:
                # Fetch about enough rows to fill a request, judged by the rows so far, whose sizes may vary widely.
                page = cursor.fetchmany(max(min(10 * read, BYTES_MAX * read // max(read_bytes, 1)), 1))
                for row in page:
                    read, read_bytes = read + 1, read_bytes + len(row[1])
                    if self._full and _queue_of(row[1]) in self._full:
                        if not rows:
                            self._passed = row[0]
                        continue
                    size += len(row[1])
                    if rows and (size > BYTES_MAX or len(rows) == self._rows_max):
                        return rows
                    rows.append(row)
                if not page:
                    if self._full:  # after a slow scan, wait longer before scanning the same rows again
                        now_s = time.monotonic()
                        self._full_until_s = max(self._full_until_s, now_s + 10 * (now_s - begun_s))
                    return rows

    def _send(self, last: _Marker, rows: Sequence[_Row]) -> _Marker | None:
        """Enqueue rows with a new marker, and delete those that arrived. Returns their marker, or None on failure."""
        jobs: list[msgspec.Raw] = []
        for row in rows:
            try:
                jobs.append(_job_in(row[1]))
            except ValueError as error:
                self._set_aside(last, row, str(error))
                return None
        group = last.group if self._group_left else str(last.id)
        first = self._marker_after(last, group, rows)
        follower = None
        request = requests.enqueue_many([first, *jobs])  # type: ignore[list-item] # as JSON
        try:
            marker = _Marker(self._client.run(request._replace(final_code=_FULL, is_encoded=True))[0].id, group)
        except Unavailable as error:
            self._leave_room(error, rows)
            return None
        except Refused as error:
            self._last = None
            follower = self._follower(last)
            if follower is None:
                if error.code in _NEVER_VALID and not (error.pointer or "").startswith("/0"):
                    self._search_fault(last, rows, error)
                else:
                    self._leave_room(error, rows)
                return None
            marker = _marker_in(follower)
        self._rows_max = min(ROWS_MAX, 2 * self._rows_max)
        self._group_left = (self._group_left or _GROUP_MAX) - 1
        with self._database.write():
            if self._store(marker.id, last.id):
                self._delete_rows(self._unchanged(rows) if follower is None else self._arrived_with(follower))
        return marker

    def _unchanged(self, rows: Sequence[_Row]) -> list[int]:
        """The ids of those rows of this turn that the table still has.

        A turn without a lock is no transaction, so a restore may have replaced the rows since the turn read them.
        """
        ids = [row[0] for row in rows]
        if self._database.lock:
            return ids
        read, present = set(rows), self._rows_with(ids)
        unchanged = [row[0] for row in present if row in read]
        if len(unchanged) < len(present):
            _log_differing(len(present) - len(unchanged))
        return unchanged

    def _arrived_with(self, marker: Job) -> list[int]:
        """The ids of the table's rows that have arrived with a marker of an earlier request; none if in doubt."""
        present = self._rows_with(marker.payload)
        is_trusted = _DIGEST not in marker.tags
        if is_trusted or marker.tags[_DIGEST] == _digest_of(present):
            return [row[0] for row in present]
        if present:
            _log_differing(len(present))
        return []

    def _rows_with(self, ids: Sequence[int]) -> list[_Row]:
        return list(self._database.execute(f"{self._select} FROM cqueue_outbox {_where(ids)} ORDER BY id").fetchall())

    def _delete_rows(self, ids: Sequence[int]) -> None:
        """Delete rows that have arrived. Raises `Blocked` if rows remain, which each turn would otherwise send anew."""
        if not ids:
            return
        deleted = self._database.execute(f"DELETE FROM cqueue_outbox {_where(ids)}").rowcount  # noqa: S608 - numbers
        if deleted < len(ids) and self._rows_with(ids):
            raise Blocked(f"row-level security or a trigger keeps the relay from deleting rows; {ROW_SECURITY}")

    def _leave_room(self, error: CqueueError, rows: Sequence[_Row]) -> None:
        """If a queue takes no rows, halve the batch or, for a single row, pause that queue. Raise any other error."""
        if error.code not in _OF_ONE_QUEUE:
            raise error
        self._rows_max = max(1, len(rows) // 2)
        if len(rows) > 1:
            return
        now_s = time.monotonic()
        self._full[_queue_of(rows[0][1])] = error
        self._full_until_s = now_s + FULL_S
        if now_s >= self._warned_until_s:
            self._warned_until_s = now_s + WARNED_S
            log.warning("sending_failed", code=error.code, error=error.detail, row=rows[0][0])

    def _search_fault(self, last: _Marker, rows: Sequence[_Row], error: Refused) -> None:
        """After a refusal, mark the faulty row with the error, or halve the batch to find that row.

        Does nothing if the marker `last` is gone, which explains the refusal.
        """
        if self._find(last.id) is None:
            return
        _, at, _ = f"{error.pointer or ''}//".split("/", 2)  # the marker is at 0
        if at.isdecimal() or len(rows) == 1:
            row = rows[int(at) - 1 if at.isdecimal() else 0]
            self._set_aside(last, row, error.detail.removeprefix(f"/{at}").removeprefix(": "))
        else:
            self._rows_max = len(rows) // 2

    def _set_aside(self, last: _Marker, row: _Row, error: str) -> None:
        error = escaped(error)  # databases take no NUL
        with self._database.write():
            if not self._store(last.id, last.id) or not self._unchanged([row]):
                return  # another relay has moved the row, or a restore has replaced it
            changed = self._database.execute("UPDATE cqueue_outbox SET error = %s WHERE id = %s", (error, row[0]))
            if changed.rowcount:
                log.warning("row_set_aside", row=row[0], error=error)
            elif self._rows_with([row[0]]):
                raise Blocked(f"row-level security or a trigger keeps the relay from updating rows; {ROW_SECURITY}")

    # -- markers -----------------------------------------------------------------------------------

    def _find(self, marker: int) -> _Marker | None:
        """Look up a marker in the queue by id, or return None if it is gone. Also deletes the previous marker group."""
        if self._last is None or self._last.id != marker:
            self._last, self._group_left = None, 0
            found = self._read(marker) if marker else None
            before = self._read(int(found.group)) if found is not None and found.group.isdecimal() else None
            if before is not None:
                self._delete(before.group)
            self._last = found
        return self._last

    def _delete(self, group: str) -> None:
        self._client.purge_where(queue=self._queue, type=_TYPE, tags={_GROUP: group})

    def _read(self, marker: int) -> _Marker | None:
        try:
            found = self._client.get(marker)
        except Refused as error:
            if error.code in _MISSING:
                return None
            raise
        # After a restart, an in-memory node may have given the marker's id to another job.
        return _marker_in(found) if found.queue == self._queue and found.type == _TYPE else None

    def _follower(self, marker: _Marker) -> Job | None:
        cursor, tags = cursor_after(marker.id), {_AFTER: str(marker.id)}
        while cursor is not None:
            page = self._client.list_jobs(queue=self._queue, tags=tags, cursor=cursor)
            if page.jobs:
                return page.jobs[0]
            cursor = page.next
        return None

    def _begin(self, lost: int) -> None:
        """Start a new chain of markers. `lost` is the database's marker id, which the queue lacks, or 0 at first."""
        with self._database.write():
            if not self._store(lost, lost):  # if the database refuses updates, fail before each try adds a marker
                return
        group = f"first-{token_hex(8)}"
        request = requests.enqueue(
            queue=self._queue,
            type=_TYPE,
            tags={_GROUP: group},
            delay_seconds=DELAY_S_MAX,
            expires_in_seconds=UNUSED_S_MAX,
        )
        first = self._client.run(request._replace(is_encoded=True))  # markers belong to no tenant, and stay plain
        if lost and not self._takes_over and (other := self._other_queue(lost, first.id)):
            self._delete(group)
            raise OtherRelay(other, self._queue)
        with self._database.write():
            if self._store(first.id, lost) and lost:
                log.warning("position_lost", marker=lost, queue=self._queue)

    def _other_queue(self, marker: int, newest_id: int) -> str | None:
        """Words for the queue of a marker that this relay's queue lacks; None if the cluster has no such marker.

        A token gets `not_found` for the jobs of queues that it does not allow, as for an id that no job has had yet.
        """
        try:
            found = self._client.get(marker)
        except Refused as error:
            if error.code not in _MISSING:
                raise
            is_hidden = error.code != "gone" and self._may_be_used(marker, newest_id)
            return "a queue that the worker's token does not allow" if is_hidden else None
        is_marker = found.type == _TYPE and _GROUP in found.tags
        return f"the queue {found.queue}" if is_marker and found.queue != self._queue else None

    def _may_be_used(self, job_id: int, newest_id: int) -> bool:
        """Whether a job may have had this id, judged by the newest id of this relay's cluster."""
        if job_id // IDS_EACH == newest_id // IDS_EACH:
            return job_id < newest_id
        return job_id // IDS_EACH in self._client.run(look_up([self._queue])).numbers.values()

    def _marker_after(self, last: _Marker, group: str, rows: Sequence[_Row]) -> NewJob:
        return {
            "queue": self._queue,
            "type": _TYPE,
            "payload": [row[0] for row in rows],
            "depends_on": [last.id],
            "on_parent_failure": "block",
            "unique_key": f"{_AFTER}-{last.id}",
            "unique_scope": "unfinished",
            "unique_replace": True,  # with `depends_on`, this refuses the whole request if the key is taken
            "tags": {_AFTER: str(last.id), _GROUP: group, _DIGEST: _digest_of(rows)},
        }

    def _store(self, marker: int, last: int) -> bool:
        """Replace the marker id `last` in the database with `marker`. Returns False if the stored id is not `last`."""
        parameters = (marker, last)
        changed = self._database.execute("UPDATE cqueue_outbox_position SET marker = %s WHERE marker = %s", parameters)
        return bool(changed.rowcount)


def _marker_in(job: Job) -> _Marker:
    return _Marker(job.id, job.tags[_GROUP])


def _select_for(database: Database) -> str:
    if has_creation_times(database):
        return f"SELECT id, {database.text}, {database.created}"
    reason = (
        "after a failover or a restore of the database, the relay may delete a new row unsent, if an earlier row had"
        " the same id and job; add the column as `cqueue relay --print-schema` shows it, and restart the relay"
    )
    log.warning("outbox_without_created_at", reason=reason)
    return f"SELECT id, {database.text}, ''"


def _where(ids: Sequence[int]) -> str:
    return f"WHERE id IN ({','.join(map(str, ids))})"


def _digest_of(rows: Sequence[_Row]) -> str:
    """A digest of the ids, jobs and creation times of rows. It is the same whether a driver returns text or bytes."""
    parts = [b"%d\0%b\0%b\0" % (row, _bytes_of(job), _bytes_of(created)) for row, job, created in rows]
    return sha256(b"".join(parts)).hexdigest()[:32]


def _bytes_of(text: str | bytes | None) -> bytes:
    return text.encode() if isinstance(text, str) else text or b""


def _log_differing(rows: int) -> None:
    reason = "these rows differ from those that were sent with their ids, as after a failover, a restore or an edit"
    log.warning("rows_unconfirmed", rows=rows, reason=f"{reason}; the relay sends them, so jobs may be repeated")


def _queue_of(text: str | bytes) -> str:
    """Return the queue that a row's JSON names, or "" if the row is invalid and will be refused."""
    try:
        return _place_in(text).queue
    except msgspec.DecodeError, RecursionError:
        return ""


def _job_in(text: str | bytes) -> msgspec.Raw:
    """Validate a row's text, and return it as the JSON of a job. Raises `ValueError` if the text is not a job."""
    if isinstance(text, bytes):
        try:
            text = text.decode()
        except UnicodeDecodeError as error:
            raise ValueError(f"not UTF-8: {error}") from error
    try:
        fields: Mapping[str, msgspec.Raw] = _fields_of(text)
    except msgspec.DecodeError as error:
        raise ValueError(f"not a JSON object: {error}") from error
    except RecursionError as error:
        raise ValueError("the JSON is nested too deeply") from error
    if b'"position"' in bytes(fields.get("depends_on", b"")):
        raise ValueError("depends_on: `position` is not supported in an outbox row; name jobs by their ids")
    return msgspec.Raw(text)
