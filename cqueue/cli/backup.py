"""Backups: `cqueue backup` downloads one from a node, `restore` and `inspect` read it without a node."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, administer, node_option
from cqueue.cli.command import Command, Exit
from cqueue.errors import Unusable
from cqueue.system import files
from cqueue.text_output import escaped

if TYPE_CHECKING:
    from cqueue.core.state_machine import StateMachine
    from cqueue.raft.snapshots import Image

ANSWER_S_MAX: Final = 660.0
"""Read timeout in seconds. A node may take ten minutes to make a backup."""
_SHOWN_CHARS: Final = 16
_STDIO: Final = "-"
_LOCAL: Final = (Exit.DONE, Exit.REFUSED, Exit.USAGE, Exit.DATA)


@click.command(
    cls=Command,
    examples=[
        ("cqueue backup monday.cqueue", "back up to a file"),
        ("cqueue backup - | gzip > monday.gz", "back up to a pipe"),
    ],
)
@click.argument("file")
@node_option
@click.option(
    "--stale", is_flag=True, help="Back up the state of one node, which may be out of date; works without a leader."
)
def backup(file: str, nodes: NodeOptions, *, stale: bool) -> None:
    """Back up the state of a running cluster to FILE (- for stdout).

    The backup is a consistent snapshot. FILE is created or replaced only when the backup is complete and its checksum
    is correct.
    """
    path = "/cluster/backup?consistency=stale" if stale else "/cluster/backup"
    with administer(nodes) as client, _target(file) as write, closing(client.download(path, ANSWER_S_MAX)) as parts:
        index, size = _receive(parts, write)
    output.words(f"{file}: backed up the state at index {index}, {size:,} bytes")


def _receive(parts: Iterator[bytes], write: Callable[[bytes], object]) -> tuple[int, int]:
    """Pass a backup to `write`. Returns its log index and its size in bytes."""
    from cqueue.raft import snapshots  # noqa: PLC0415 - part of the server, not needed for --help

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
    from cqueue.raft.snapshots import PacedWriter  # noqa: PLC0415 - as above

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
    examples=[("cqueue restore monday.cqueue --data-dir /var/lib/cqueue", "prepare a data directory for a new node")],
    ends=_LOCAL,
)
@click.argument("file")
@click.option("--data-dir", required=True, metavar="DIR", help="Data directory to prepare; created if missing.")
@click.option("--force", is_flag=True, help="Restore even if DIR has data, which is moved to DIR/set-aside-N.")
def restore(file: str, data_dir: str, *, force: bool) -> None:
    """Prepare a data directory from the backup FILE (- for stdin).

    Then start a node with `cqueue serve --data-dir DIR`. For a cluster, restore the same file on every node, each into
    its own directory, and start the nodes with their --raft-addr and --peers. To repair one member of a running
    cluster, use `cqueue cluster rejoin` instead.
    """
    from cqueue.replica import backups  # noqa: PLC0415 - as above

    image, state, machine = read_backup(file)
    backups.restore(image.index, image.term, state, Path(data_dir), force=force)
    output.words(f"{data_dir}: ready, with {len(machine.state.jobs):,} jobs as of index {image.index}")


@click.command(
    cls=Command, examples=[("cqueue inspect monday.cqueue", "check a backup and list its queues")], ends=_LOCAL
)
@click.argument("file")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option(
    "--after",
    metavar="OLDER",
    type=click.Path(exists=True, dir_okay=False, readable=False),
    multiple=True,
    help="Fail if FILE has a lower log index than the backup OLDER, which is a sign of data loss; repeatable.",
)
def inspect(file: str, after: tuple[str, ...], *, as_json: bool) -> None:
    """Check the backup FILE (- for stdin) and summarise its content."""
    from cqueue.web.schemas.fields import time_text  # noqa: PLC0415 - as above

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
    from cqueue.raft import snapshots  # noqa: PLC0415 - as above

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


def read_backup(file: str) -> tuple[Image, memoryview, StateMachine]:
    """Read and verify a backup. Returns its header, the memory-mapped encoded state, and the restored state machine."""
    from cqueue.core.snapshots import UnreadableSnapshot  # noqa: PLC0415 - as above
    from cqueue.core.state_machine import StateMachine  # noqa: PLC0415
    from cqueue.raft import snapshots  # noqa: PLC0415

    try:
        with ExitStack() as stack:
            source = sys.stdin.buffer if file == _STDIO else stack.enter_context(Path(file).open("rb"))
            if file == _STDIO or not source.seekable():  # a pipe cannot be mapped
                piped, source = source, stack.enter_context(tempfile.TemporaryFile())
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
