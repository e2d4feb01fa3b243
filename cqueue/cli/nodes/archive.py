"""The parts of `cqueue backup`, `restore` and `inspect` that read folders and directories, and need the server."""

import json
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Thread
from typing import Final
from urllib.parse import urlencode

import msgspec

from cqueue import logs
from cqueue.cli import output
from cqueue.cli.client import AdminClient, NodeOptions, administer, each_node
from cqueue.errors import CqueueError, Unavailable, Unusable
from cqueue.server.archive import checklist, exports, losses, moments, sources
from cqueue.server.archive.archiver import Archiver
from cqueue.server.archive.folder import Folder, Reader
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import FINISHED, Job
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.data_directory import JOURNAL
from cqueue.server.raft.stored_log import StoredLog, is_data_directory
from cqueue.server.replica.bugs import operations_in
from cqueue.server.replica.log_readers import LogPage
from cqueue.server.web.schemas.fields import time_text
from cqueue.text.formatting import escaped

log = logs.of("cqueue.cli.archive")  # the released name

POLL_S: Final = 0.5
"""The pause after the archiver has caught up."""
RETRY_S: Final = 0.2
WARN_AGAIN_S: Final = 10.0
BACKUP_S_MAX: Final = 660.0
PAGE_S_MAX: Final = 1.0
"""How long a node may stay silent, so that a frozen node delays the archiver only briefly."""
CONFIRMED_PAGE_S_MAX: Final = 10.0
_WRONG_TOKEN: Final = frozenset({"unauthenticated", "invalid_token", "insufficient_scope"})


class _Nodes:
    """Reads from one node at a time; see `cqueue.server.archive.archiver.Source`."""

    def __init__(self, clients: list[AdminClient]) -> None:
        self._clients = clients

    def read(self, after: int, *, is_linearizable: bool, keeps: bool) -> LogPage:
        if is_linearizable:  # a node without a leader refuses a stale read at once, but would let this read wait
            self.read(0, is_linearizable=False, keeps=False)
        consistency = "linearizable" if is_linearizable else "stale"
        query = urlencode({"after": after, "keep": str(keeps).lower(), "consistency": consistency})
        answer_s = CONFIRMED_PAGE_S_MAX if is_linearizable else PAGE_S_MAX
        try:
            return msgspec.msgpack.decode(
                b"".join(self._clients[0].download(f"/cluster/log?{query}", answer_s)), type=LogPage
            )
        except msgspec.DecodeError as error:
            raise Unavailable(f"the response is not a part of a log: {error}") from error

    def backup(self) -> Iterator[bytes]:
        return self._clients[0].download("/cluster/backup", BACKUP_S_MAX)

    def change_node(self) -> None:
        self._clients = [*self._clients[1:], self._clients[0]]


def _in_thread(work: Callable[[], None]) -> Future[None]:
    """Run `work` in a thread that, unlike the threads of an executor, does not delay the end of the process."""
    future: Future[None] = Future()

    def run() -> None:
        try:
            work()
            future.set_result(None)
        except Exception as error:  # noqa: BLE001 - the archiver raises it in its own thread
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future


def follow(path: Path, nodes: NodeOptions, keep_ms: int | None) -> None:
    """Run the archiver until a signal ends it. It waits for as long as no node responds."""
    logs.configure("info", "console" if sys.stderr.isatty() else "json")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    warn_at_s = 0.0
    try:
        with ExitStack() as stack:
            source = _Nodes([stack.enter_context(administer(node)) for node in each_node(nodes)])
            archiver = stack.enter_context(closing(Archiver(path, source, SystemClock(), keep_ms, _in_thread)))
            while True:
                try:
                    time.sleep(0 if archiver.step() else POLL_S)
                except CqueueError as error:
                    if error.code in _WRONG_TOKEN:
                        raise
                    if time.monotonic() >= warn_at_s:
                        warn_at_s = time.monotonic() + WARN_AGAIN_S
                        log.warning("archive_waits", why=error.detail)
                    time.sleep(RETRY_S)
    except OSError as error:
        raise Unusable(f"{path}: cannot be written: {error.strerror}") from error


def warn(text: str) -> None:
    """Print a warning."""
    output.words(f"warning: {escaped(text)}")


def open_directory(file: str) -> Folder | StoredLog | None:
    """Open a backup folder or the data directory of a stopped node; None if `file` is no directory."""
    path = Path(file)
    if not path.is_dir():
        return None
    return StoredLog(path) if is_data_directory(path) else Folder(path)


def not_before_start(folder: Folder, at: moments.Until) -> moments.Until:
    """The moment `at`, or the first moment of the folder if that is later."""
    if not folder.snapshots or any(moments.snapshots_before(folder, at)):
        return at
    start_ms = Reader(folder.snapshots[min(folder.snapshots)]).head().time_ms
    warn(f"the folder begins only at {time_text(start_ms)}, so it lacks the jobs that were purged before")
    return moments.Until(start_ms)


def print_checklist(
    source: Folder | StoredLog | None, until: moments.Until, moment: moments.Moment, next_id: int
) -> None:
    """Print what an operator has to repeat or to expect after the restore of a moment; see `Aftermath`."""
    found = checklist.Aftermath(moment, next_id)
    if isinstance(source, Folder) and until != moments.Until():
        found.read_folder(source, until)
    elif isinstance(source, StoredLog) and moment.index < source.last.index:
        found.read_directory(source)
    for line in checklist.lines(found, source, SystemClock().wall_ms()):
        output.words(escaped(line))


def later_entries(directory: Path, moment: moments.Moment) -> int:
    """By how many entries the data that a restore replaces goes beyond the restored moment of the same history."""
    try:
        replaced = StoredLog(directory) if moment.history and (directory / JOURNAL).exists() else None
    except OSError, Unusable:
        return 0
    if replaced is None or replaced.history != moment.history:
        return 0
    later = [entry for entry in replaced.entries if entry.index > moment.index]
    later = list(filter(operations_in, later))
    return len(later) + max(replaced.base.index - moment.index, 0)


def compare(names: tuple[str, ...], *, as_json: bool) -> None:
    """Print which sources have one history, and which of those is newest.

    Raises:
        Unusable: none of the sources can be restored.
    """
    ends: list[sources.End] = []
    problems: list[str] = []
    for name in names:
        try:
            ends += sources.ends_of(Path(name), problems.append)
        except Unusable as error:
            problems.append(error.detail if name in error.detail else f"{name}: {error.detail}")
    if not ends:
        raise Unusable("; ".join(problems))
    histories = sources.by_history(ends)
    if as_json:
        listed = [{"history": name or None, "sources": list(map(_shown, alike))} for name, alike in histories.items()]
        output.echo(json.dumps({"histories": listed, "problems": problems}))
        return
    for alike in histories.values():
        _print_history(alike)
    for problem in dict.fromkeys(problems):
        warn(problem)
    if len(histories) > 1:
        warn("the sources have different histories. A later history may be a cluster that has started without its data")


def _shown(end: sources.End) -> dict[str, object]:
    time = time_text(end.time_ms)
    until = None if end.is_last else time
    return {"source": end.source, "term": end.term, "index": end.log_index, "time": time, "until": until}


def _print_history(ends: list[sources.End]) -> None:
    newest = ends[0]
    output.echo(f"history     {escaped(newest.history) or 'unknown'}")
    for end in ends:
        rank = "newest" if (end.term, end.log_index) == (newest.term, newest.log_index) else "older"
        rank = rank if len(ends) > 1 and newest.history else "ends at"
        name = escaped(end.source) + ("" if end.is_last else f" --until {time_text(end.time_ms)}")
        output.echo(f"  {rank:10}term {end.term}, index {end.log_index}, {time_text(end.time_ms)}: {name}")
        if end.history and end.log_index > newest.log_index:
            warn(f"{name} has more entries than {newest.source}. Prefer it if the nodes have run on rolled-back disks")


def describe(folder: Folder, *, as_json: bool) -> None:
    """Print the periods that a folder can restore.

    Raises:
        Unusable: a file is damaged or missing, or the folder has no backup.
    """
    spans, problems = moments.spans(folder)
    if as_json:
        output.echo(json.dumps({"restorable": [span._asdict() for span in spans], "problems": problems}))
    else:
        _print_spans(folder, spans)
    if problems or not spans:
        raise Unusable("; ".join(problems) or f"{folder.path}: the folder contains no backup")


def _print_spans(folder: Folder, spans: Sequence[moments.Span]) -> None:
    for number, span in enumerate(spans):
        if number:
            output.echo(f"gap         {span.cause}")
        indexes = f"index {span.first_index} to {span.last_index}"
        output.echo(f"restorable  {span.first_time} to {span.last_time} ({indexes})")
        output.echo(f"history     {span.history}, up to term {span.last_term}")
    for older in sorted(folder.path.glob("before-*")):
        output.echo(f"set aside   {older} is a backup folder with earlier moments")


def print_new_jobs(
    path: Path, at: moments.Until, then: State, which: exports.JobFilter, restored_ms: int | None
) -> None:
    """Print jobs for `cqueue enqueue --file`: those lost since the moment `at`, or all of them if that is the end.

    restored_ms: the end of a restore's source. Jobs that an operator has purged after the restore are left out.
    """
    if at == moments.Until():
        jobs, found = [job for job in then.jobs if which.matches(job)], losses.Losses(then)
    else:
        found = losses.lost_since(Folder(path), at, then, warn)
        if restored_ms is not None:
            found.forget_purges_after(restored_ms)
        jobs, last = found.matching(which), found.replayed
        matching = filter(which.matches, then.jobs)
        unfinished = {job.id for job in matching if job.status not in FINISHED}
        if healthy := unfinished - {job.id for job in jobs}:
            output.words(
                f"{losses.amount(len(healthy))} still existed or had ended normally at {time_text(last.now_ms)}, the"
                " last change in the folder. If the purge or the restore came later, let the archiver catch up first"
            )
    _print_chosen(jobs, found, which)


def print_dropped_jobs(directory: Path, at: moments.Until, end_ms: int, which: exports.JobFilter) -> None:
    """Print the jobs that a restore of the moment `at` drops from a data directory whose log ends at `end_ms`."""
    stored = losses.restored_log(directory, end_ms)
    found = losses.dropped_from(stored, moments.replay_directory(stored, at).machine.state, warn)
    _print_chosen(found.matching(which), found, which)


def _print_chosen(jobs: list[Job], found: losses.Losses, which: exports.JobFilter) -> None:
    jobs = losses.choose(jobs, found, which, warn)
    if times_ms := list(filter(None, [found.purged_ms.get(losses.identity(job)) for job in jobs])):
        output.words(f"the jobs were purged from {time_text(min(times_ms))} to {time_text(max(times_ms))}")
    sys.stdout.buffer.writelines(exports.as_new_jobs(jobs))
    sys.stdout.buffer.flush()
    output.words(f"{losses.counted([job.id for job in jobs])} written in this order")
