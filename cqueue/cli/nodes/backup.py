"""Backups: `cqueue backup` makes a backup file or folder, and `restore` and `inspect` read one without a node."""

import hashlib
import json
import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cqueue import system
from cqueue.cli import output
from cqueue.cli.client import NodeOptions, administer, backup_option
from cqueue.cli.command import Command, Decorator, Exit
from cqueue.cli.job_selection import JOB_ID, filter_options
from cqueue.errors import Unusable
from cqueue.system import files
from cqueue.text.formatting import escaped

if TYPE_CHECKING:
    from cqueue.server.archive.exports import JobFilter
    from cqueue.server.archive.folder import Folder
    from cqueue.server.archive.moments import Moment, Until
    from cqueue.server.core.state_machine import StateMachine
    from cqueue.server.raft.snapshots import Image
    from cqueue.server.raft.stored_log import StoredLog

ANSWER_S_MAX: Final = 660.0
"""Read timeout in seconds. A node may take ten minutes to make a backup."""
_SHOWN_CHARS: Final = 16
_STDIO: Final = "-"
_LOCAL: Final = (Exit.DONE, Exit.REFUSED, Exit.USAGE, Exit.DATA)


def _duration_ms(_ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if not (found := re.fullmatch(r"([1-9][0-9]{0,5})([mhd])", text)):
        raise click.BadParameter(f"{text!r} is not a number of minutes, hours or days, such as 30d", param=param)
    return int(found[1]) * {"m": 60_000, "h": 3_600_000, "d": 86_400_000}[found[2]]


def _time_ms(_ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    """Parse a date, which means its beginning in UTC, or a time with an offset."""
    if text is None:
        return None
    with suppress(ValueError):
        time = datetime.fromisoformat(f"{text}T00:00Z" if len(text) == len("2026-12-29") else text.upper())
        if time.tzinfo is not None:
            return round(time.timestamp() * 1000)
    raise click.BadParameter(
        f"{text!r} is neither a date nor a time with an offset, such as 2026-12-29T06:00Z", param=param
    )


def _moment(ctx: click.Context, param: click.Parameter, text: str | None) -> dict[str, Any] | None:
    """Parse a time, a log index or `end` into the fields of `moments.Until`."""
    if text is None or text == "end":
        return None if text is None else {}
    return {"log_index": int(text)} if re.fullmatch("[0-9]{1,18}", text) else {"time_ms": _time_ms(ctx, param, text)}


def _moment_option(flag: str, text: str) -> Decorator:
    return click.option(flag, metavar="MOMENT", callback=_moment, help=f"{text}: a time, a log index, or `end`.")


@click.command(
    cls=Command,
    examples=[
        ("cqueue backup monday.cqueue", "back up to a file"),
        ("cqueue backup - | gzip > monday.gz", "back up to a pipe"),
        ("cqueue backup --follow backups --keep 30d", "keep every moment of the last 30 days in a folder"),
    ],
)
@click.argument("file")
@backup_option
@click.option(
    "--stale", is_flag=True, help="Back up the state of one node, which may be out of date; works without a leader."
)
@click.option("--data-dir", metavar="DIR", help="With --stale: read the data directory of a stopped node.")
@click.option("--follow", is_flag=True, help="Keep running, and copy every change into the backup folder FILE.")
@click.option(
    "--keep",
    "keep_ms",
    metavar="DURATION",
    callback=_duration_ms,
    help="With --follow: delete the files that are not needed for this period, such as 12h or 30d; by default, none.",
)
def backup(
    file: str, nodes: NodeOptions, data_dir: str | None, keep_ms: int | None, *, stale: bool, follow: bool
) -> None:
    """Back up the state of a running cluster to FILE (- for stdout).

    The backup is a consistent snapshot. FILE is created or replaced only when the backup is complete and its checksum
    is correct. With --follow, FILE is a folder, from which every moment can be restored.
    """
    lacks_follow = keep_ms and not follow
    lacks_stale = data_dir and not stale
    cannot_follow = follow and (stale or file == _STDIO)
    if lacks_follow or lacks_stale or cannot_follow:
        raise click.UsageError(
            "--keep needs --follow, --data-dir needs --stale, and --follow needs a folder and a leader"
        )
    if data_dir and nodes.cluster:
        raise click.UsageError("--data-dir and --cluster cannot be combined")
    if (follow or data_dir) and not system.IS_UNIX:
        raise system.needs_unix("cqueue backup --follow" if follow else "cqueue backup --data-dir")
    if follow:
        from cqueue.cli.nodes import archive  # noqa: PLC0415 - part of the server, not needed for --help

        archive.follow(Path(file), nodes, keep_ms)
    elif data_dir:
        _save_directory(Path(data_dir), file)
    else:
        _download(file, nodes, stale=stale)


def _limit_replays() -> None:
    """Until the command ends, treat a log entry that hangs like one that raises an exception."""
    from cqueue.server.replica.bugs import failing_hung_entries  # noqa: PLC0415 - as above

    click.get_current_context().with_resource(failing_hung_entries())


def _save_directory(directory: Path, file: str) -> None:
    from cqueue.cli.nodes.archive import warn  # noqa: PLC0415
    from cqueue.server.archive import moments  # noqa: PLC0415 - as above
    from cqueue.server.raft.stored_log import StoredLog  # noqa: PLC0415

    _limit_replays()
    moment = moments.last_before_bug(StoredLog(directory), warn)
    size = _save(moment, file)
    output.words(f"{file}: backed up the state at index {moment.index} of term {moment.term}, {size:,} bytes")


def _save(moment: Moment, file: str) -> int:
    """Write a state as a backup file, and return its size in bytes."""
    from cqueue.server.raft import snapshots  # noqa: PLC0415 - as above

    pieces = snapshots.backup_pieces(moment.index, moment.term, moment.machine.snapshot_pieces, moment.history)
    with _target(file) as write:
        return _receive(map(bytes, pieces), write)[1]


def _download(file: str, nodes: NodeOptions, *, stale: bool) -> None:
    path = "/cluster/backup?consistency=stale" if stale else "/cluster/backup"
    with administer(nodes) as client, _target(file) as write, closing(client.download(path, ANSWER_S_MAX)) as parts:
        index, size = _receive(parts, write)
    output.words(f"{file}: backed up the state at index {index}, {size:,} bytes")


def _receive(parts: Iterator[bytes], write: Callable[[bytes], object]) -> tuple[int, int]:
    """Pass a backup to `write`. Returns its log index and its size in bytes."""
    from cqueue.server.raft import snapshots  # noqa: PLC0415 - part of the server, not needed for --help

    check = snapshots.Check()
    first = next(parts)
    # The header contains the size of the state, in bytes.
    expected = snapshots.HEADER_BYTES + int.from_bytes(first[24:32])
    with click.progressbar(length=expected, label="backup", file=sys.stderr, hidden=not sys.stderr.isatty()) as bar:
        for part in chain((first,), parts):
            check.update(part)
            write(part)
            bar.update(len(part))
    try:
        index, _, _ = check.finish()
    except snapshots.UnreadableImage as error:
        raise Unusable(f"the node sent an incomplete backup: {error}") from error
    return index, check.bytes


@contextmanager
def _target(file: str) -> Iterator[Callable[[bytes], object]]:
    """Write to stdout, or to a temporary file that replaces `file` when the context ends without an error."""
    if file == _STDIO:
        if sys.stdout.isatty():
            raise click.UsageError("cannot write a backup to a terminal: specify a FILE, or redirect stdout")
        yield sys.stdout.buffer.write
        sys.stdout.buffer.flush()
        return
    from cqueue.server.raft.snapshots import PacedWriter  # noqa: PLC0415 - as above

    path = Path(file)
    # The default action of SIGTERM would leave the temporary file behind.
    before = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", suffix=".part", dir=path.parent)
        part = Path(name)
        try:
            with os.fdopen(descriptor, "wb", buffering=0):  # Windows cannot rename a file that is open
                target = PacedWriter(descriptor)
                yield target.write
                target.sync()
            part.replace(path)
            files.sync_directory(path.parent)
        finally:
            part.unlink(missing_ok=True)
    except OSError as error:
        raise Unusable(f"{file}: cannot be written: {error.strerror}") from error
    finally:
        signal.signal(signal.SIGTERM, before)


@click.command(
    cls=Command,
    examples=[
        ("cqueue restore monday.cqueue --data-dir /var/lib/cqueue", "prepare a data directory for a new node"),
        (
            "cqueue restore backups --until 2026-12-29T06:00Z --pause-all --output recovery.cqueue",
            "make one file of a moment, to restore on all nodes",
        ),
    ],
    ends=_LOCAL,
)
@click.argument("file")
@click.option("--data-dir", metavar="DIR", help="Data directory to prepare; created if missing.")
@click.option("--output", "output_file", metavar="FILE", help="Write a backup file instead of DIR (- for stdout).")
@click.option("--force", is_flag=True, help="Restore even if DIR has data, which is moved to DIR/set-aside-N.")
@_moment_option("--until", "Moment to restore from a folder or directory")
@click.option(
    "--pause-all", is_flag=True, help="Deliver no job, and let no wait time out, until `cqueue cluster resume`."
)
@click.option("--paused", is_flag=True, help="Pause only schedules and push queues. Workers still get jobs.")
@click.option("--without-job", "job_ids", type=JOB_ID, multiple=True, metavar="ID", help="Leave out a job; repeatable.")
@click.option(
    "--without-queue", "queues", multiple=True, metavar="NAME", help="Leave out a queue and its jobs; repeatable."
)
def restore(
    file: str,
    data_dir: str | None,
    output_file: str | None,
    until: dict[str, Any] | None,
    *,
    force: bool,
    **changes: Any,
) -> None:
    """Prepare a data directory from FILE: a backup (- for stdin), a backup folder, or a stopped node's data directory.

    Then start a node with `cqueue serve --data-dir DIR`. For a cluster, restore one and the same source with the same
    options on every node, or the file that --output writes. To repair one member of a running cluster, use `cqueue
    cluster rejoin` instead. See docs/production/disaster-recovery.md.

    If you restore as root, the files get the owner of the data directory, or of its parent if the directory is new. If
    that owner is root, systemd changes it when it starts the service. A log entry that hangs counts as failed after 20
    seconds.
    """
    from cqueue.cli.nodes import archive  # noqa: PLC0415
    from cqueue.server.archive import load_check, moments  # noqa: PLC0415 - as above
    from cqueue.server.archive.folder import Folder  # noqa: PLC0415
    from cqueue.server.archive.losses import amount  # noqa: PLC0415
    from cqueue.server.web.schemas.fields import time_text  # noqa: PLC0415

    _check_target(data_dir, output_file)
    _limit_replays()
    source, wanted = archive.open_directory(file), moments.Until(**until or {})
    if isinstance(source, Folder) and data_dir and Path(data_dir).resolve().is_relative_to(source.path.resolve()):
        raise click.UsageError("--data-dir must be outside of the backup folder")
    moment, encoded = _state_at(file, source, wanted, spool=data_dir)
    next_id = moment.machine.state.next_id
    if isinstance(source, Folder):
        moments.check_history(source, wanted, archive.warn, is_chosen=until is not None)
        moments.skip_known_numbers(source, moment.machine.state)
        moment.machine.state.has_archiver = True
    _change(moment.machine, **changes)
    if encoded is None or any(changes.values()):
        target = None if output_file == _STDIO else Path(data_dir or str(output_file))
        encoded = load_check.encode_checked(moment, source, wanted, target)
    if data_dir is not None:
        _install(moment, encoded, Path(data_dir), force=force)
    else:
        _save(moment, str(output_file))
    del encoded  # The checklist needs the memory.
    if source is not None or changes["pause_all"] or changes["paused"]:
        archive.print_checklist(source, wanted, moment, next_id)
    state = moment.machine.state
    remarks = "" if source is None else f" ({time_text(state.now_ms)})"
    remarks += ", paused until `cqueue cluster resume`" if state.paused_ms else ""
    output.words(
        f"{data_dir or output_file}: ready, with {amount(len(state.jobs))} as of index {moment.index}{remarks}"
    )


def _change(
    machine: StateMachine, job_ids: tuple[int, ...], queues: tuple[str, ...], *, paused: bool, pause_all: bool
) -> None:
    """Apply the options of a restore to its state."""
    from cqueue.cli.nodes.archive import warn  # noqa: PLC0415
    from cqueue.server.archive import losses, moments  # noqa: PLC0415 - as above

    if job_ids or queues:
        left_out, cancelled_ids = moments.leave_out(machine, job_ids, queues)
        losses.name_parents(machine.state, left_out, warn)
        losses.name_costs(left_out, cancelled_ids, warn)
    if paused:
        for command, name in moments.pause(machine):
            output.words(f"paused until you run: {command} {escaped(shlex.quote(name))}")
    if pause_all:
        moments.pause_all(machine.state)


def _install(moment: Moment, encoded: memoryview, directory: Path, *, force: bool) -> None:
    """Make a state the data of a directory. encoded: that state in its encoded form."""
    from cqueue.cli.nodes import archive  # noqa: PLC0415 - as above
    from cqueue.server.replica import backups  # noqa: PLC0415

    later = archive.later_entries(directory, moment) if force else 0
    backups.restore(moment.index, moment.term, encoded, directory, force=force)
    if later:
        entries = "1 later log entry" if later == 1 else f"{later:,} later log entries"
        archive.warn(
            f"{directory} had {entries}, whose changes may have been confirmed. They are left out. "
            "If you did not mean to go back, restore its newest subdirectory set-aside-N instead"
        )


def _state_at(
    file: str, source: Folder | StoredLog | None, until: Until, spool: str | None = None
) -> tuple[Moment, memoryview | None]:
    """The state in a backup file with its encoded form, or the state at a moment of a directory with None."""
    from cqueue.cli.nodes.archive import warn  # noqa: PLC0415
    from cqueue.server.archive import moments  # noqa: PLC0415 - as above
    from cqueue.server.archive.folder import Folder  # noqa: PLC0415

    if source is None:
        if until != moments.Until():
            raise click.UsageError(f"{file} is not a backup folder, so its only moment is `end`")
        image, state, machine = read_backup(file, spool)
        return moments.Moment(image.index, image.term, machine, image.history, machine.now_ms), state
    if isinstance(source, Folder):
        moment = moments.rebuild(source, until, warn)
    else:
        moment = moments.replay_directory(source, until)
    if not moment.machine.state.jobs:
        warn(f"{file} contains no jobs at that moment; `cqueue inspect` shows which other times can be restored")
    return moment, None


@click.command(
    cls=Command,
    examples=[
        ("cqueue inspect monday.cqueue", "check a backup and list its queues"),
        ("cqueue inspect backups /var/lib/cqueue monday.cqueue", "find the newest source for a restore"),
        ("cqueue inspect backups --finished --from 2026-12-01", "export the jobs that have finished since that day"),
        ("cqueue inspect backups --at 2026-12-29T06:00Z --queue mail", "write the jobs purged since then as new jobs"),
    ],
    ends=_LOCAL,
)
@click.argument("file")
@click.argument("others", nargs=-1, metavar="[FILE]...")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option(
    "--after",
    metavar="OLDER",
    type=click.Path(exists=True, dir_okay=False, readable=False),
    multiple=True,
    help="Fail if FILE has a lower log index than the backup OLDER, which is a sign of data loss; repeatable.",
)
@click.option("--finished", is_flag=True, help="Print the finished jobs of a backup folder as JSON lines.")
@click.option("--from", "from_ms", metavar="TIME", callback=_time_ms, help="With --finished: the start of the period.")
@_moment_option("--until", "With --finished, the end of the period")
@_moment_option("--at", "Print the jobs lost since this moment (at the end, all) for `cqueue enqueue --file`")
@click.option(
    "--restored-after",
    "restored_ms",
    metavar="TIME",
    callback=_time_ms,
    help="With --at: print the jobs that a restore after this time has dropped. The checklist of a restore sets it.",
)
@click.option("--id", "ids", type=JOB_ID, multiple=True, metavar="ID", help="Only this job; repeatable.")
@partial(filter_options, names=("queue", "statuses", "types", "tags"))
def inspect(
    file: str, others: tuple[str, ...], after: tuple[str, ...], which: dict[str, Any], *, as_json: bool, **export: Any
) -> None:
    """Check the backup FILE (- for stdin) and summarise its content, or export jobs from it.

    For a backup folder, the summary says which times can be restored. Given several backups, folders or data
    directories of stopped nodes, it says which of them share a history, and which of those is newest.
    """
    from cqueue.cli.nodes import archive  # noqa: PLC0415
    from cqueue.server.archive import erasures, exports, losses, moments  # noqa: PLC0415 - as above
    from cqueue.server.archive.folder import Folder  # noqa: PLC0415
    from cqueue.server.raft.stored_log import is_data_directory  # noqa: PLC0415

    _limit_replays()
    is_directory = Path(file).is_dir() and is_data_directory(Path(file))
    is_folder = Path(file).is_dir() and not is_directory
    _check_inspection(others, after, which, export, is_folder=is_folder, is_directory=is_directory)
    jobs = exports.JobFilter(frozenset(export["ids"]), **which)
    if export["restored_ms"] is not None and is_directory:
        archive.print_dropped_jobs(Path(file), moments.Until(**export["at"]), export["restored_ms"], jobs)
        return
    if export["restored_ms"] is not None:
        losses.check_includes_restore(Folder(Path(file)), export["restored_ms"])
    if export["at"] is not None:
        _print_new_jobs(file, moments.Until(**export["at"]), jobs, export["restored_ms"])
    elif export["finished"]:
        period = export["from_ms"] or 0, moments.Until(**export["until"] or {})
        erasures.warn_of_exported(Folder(Path(file)), period[0], archive.warn)
        sys.stdout.buffer.writelines(exports.finished_lines(Folder(Path(file)), *period, jobs, archive.warn))
        sys.stdout.buffer.flush()
    elif others or is_directory:
        archive.compare((file, *others), as_json=as_json)
    elif is_folder:
        archive.describe(Folder(Path(file)), as_json=as_json)
    else:
        _summarise(file, after, as_json=as_json)


def _check_inspection(
    others: tuple[str, ...],
    after: tuple[str, ...],
    which: dict[str, Any],
    export: dict[str, Any],
    *,
    is_folder: bool,
    is_directory: bool,
) -> None:
    has_moment = export["at"] is not None
    has_period = export["from_ms"] is not None or export["until"] is not None
    needs_restore = export["restored_ms"] is not None
    for is_wrong, why in (
        (needs_restore and not has_moment, "--restored-after needs --at"),
        (needs_restore and not (is_folder or is_directory), "--restored-after needs a backup folder or data directory"),
        (export["finished"] and (has_moment or not is_folder), "--finished needs a backup folder, and excludes --at"),
        (has_period and not export["finished"], "--from and --until need --finished"),
        ((which or export["ids"]) and not (has_moment or export["finished"]), "a filter needs --at or --finished"),
        (after and (is_folder or is_directory or has_moment), "--after compares two backup files, and excludes --at"),
        (others and (after or has_moment or export["finished"]), "--after, --at and --finished need a single FILE"),
    ):
        if is_wrong:
            raise click.UsageError(why)


def _print_new_jobs(file: str, at: Until, which: JobFilter, restored_ms: int | None) -> None:
    from cqueue.cli.nodes import archive  # noqa: PLC0415
    from cqueue.server.archive import erasures, moments  # noqa: PLC0415 - as above
    from cqueue.server.archive.folder import Folder  # noqa: PLC0415

    source = archive.open_directory(file)
    if at == moments.Until():
        state = _state_at(file, source, at)[0].machine.state
    elif isinstance(source, Folder):
        at = archive.not_before_start(source, at)
        state = moments.rebuild(source, at, archive.warn).machine.state
        erasures.warn_of_later(source, at, state, archive.warn)
    else:
        raise click.UsageError(f"{file} is not a backup folder, so --at takes only `end`")
    archive.print_new_jobs(Path(file), at, state, which, restored_ms)


def _summarise(file: str, after: tuple[str, ...], *, as_json: bool) -> None:
    from cqueue.server.web.schemas.fields import time_text  # noqa: PLC0415 - as above

    image, state, machine = read_backup(file)
    for older in after:
        _check_follows(file, image.index, older)
    found: dict[str, Any] = {
        "index": image.index,
        "time": time_text(machine.now_ms),
        "bytes": image.bytes,
        "sha256": hashlib.sha256(state).hexdigest(),
        "next_id": machine.state.next_id,
        "jobs": len(machine.state.jobs),
        "history": image.history or "unknown",
        "term": image.term,
        "queues": {queue.name: queue.counts for queue in machine.state.queues.values()},
    }
    if as_json:
        output.echo(json.dumps(found))
        return
    queues = found.pop("queues")
    for name, value in found.items():
        output.echo(f"{name:{_SHOWN_CHARS}}{value:,}" if isinstance(value, int) else f"{name:{_SHOWN_CHARS}}{value}")
    for queue, counts in sorted(queues.items()):
        shown = ", ".join(f"{status} {count:,}" for status, count in counts.items())
        output.echo(f"queue {escaped(queue):{_SHOWN_CHARS - 7}} {shown}")


def _check_follows(file: str, index: int, older: str) -> None:
    """Refuse a backup with a lower log index than an older backup, because a cluster's index only grows."""
    from cqueue.server.raft import snapshots  # noqa: PLC0415 - as above

    try:
        with Path(older).open("rb") as source:
            older_index = snapshots.verify(source.fileno()).index
    except (OSError, snapshots.UnreadableImage) as error:  # A damaged old backup must not stop all later backups.
        output.words(f"warning: {file} was not compared with {older}, which is not a usable backup: {error}")
        return
    if index < older_index:
        raise Unusable(
            f"{file} ends at log index {index}, but the older backup {older} already reached {older_index}: "
            "the cluster has lost its data, or was restored from an earlier backup. If you intended that, move the "
            "older backups to another directory"
        )


def read_backup(file: str, spool: str | None = None) -> tuple[Image, memoryview, StateMachine]:
    """Read and verify a backup. Returns its header, the memory-mapped encoded state, and the restored state machine.

    spool: the directory for the copy of a pipe, if it can be written. The /tmp of a container is often too small.
    """
    from cqueue.server.core.snapshots import UnreadableSnapshot  # noqa: PLC0415 - as above
    from cqueue.server.core.state_machine import StateMachine  # noqa: PLC0415
    from cqueue.server.raft import snapshots  # noqa: PLC0415

    try:
        with ExitStack() as stack:
            source = sys.stdin.buffer if file == _STDIO else stack.enter_context(Path(file).open("rb"))
            if file == _STDIO or not source.seekable():  # a pipe cannot be mapped
                directory = spool if spool and os.access(spool, os.W_OK) else None
                piped, source = source, stack.enter_context(tempfile.TemporaryFile(dir=directory))
                shutil.copyfileobj(piped, source)
                source.flush()
            image = snapshots.verify(source.fileno())
            state = snapshots.state_in(source.fileno(), image)
        machine = StateMachine.restore(state)
    except OSError as error:
        raise Unusable(f"{file}: cannot be read: {error.strerror}") from error
    except (snapshots.UnreadableImage, UnreadableSnapshot) as error:
        raise Unusable(f"{file}: not a usable backup: {error}") from error
    if not machine.state.jobs:
        output.words(f"warning: {file} contains no jobs; if the cluster has lost its data, keep your older backups")
    return image, state, machine


def _check_target(data_dir: str | None, output_file: str | None) -> None:
    if (data_dir is None) == (output_file is None):
        raise click.UsageError("specify either --data-dir or --output")
    if data_dir in {"", ":memory:"}:
        raise click.UsageError("--data-dir: name a directory, because a node reads restored jobs only from its disk")
