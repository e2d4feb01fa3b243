"""The parts of `cqueue backup`, `restore` and `inspect` that work with a backup folder, and need the server."""

from __future__ import annotations

import json
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Thread
from typing import Final
from urllib.parse import urlencode

import msgspec

from cqueue import logs
from cqueue.archive import exports, losses, moments
from cqueue.archive.archiver import Archiver
from cqueue.archive.folder import Folder
from cqueue.cli import output
from cqueue.cli.client import AdminClient, NodeOptions, administer
from cqueue.core.state.state import State
from cqueue.core.types.jobs import FINISHED
from cqueue.errors import CqueueError, Unavailable, Unusable
from cqueue.raft.clock import SystemClock
from cqueue.replica.log_readers import LogPage
from cqueue.text_output import escaped
from cqueue.web.schemas.fields import time_text

log = logs.of(__name__)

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
    """Reads from one node at a time; see `cqueue.archive.archiver.Source`."""

    def __init__(self, clients: list[AdminClient]) -> None:
        self._clients = clients

    def read(self, after: int, *, is_linearizable: bool, keeps: bool) -> LogPage:
        consistency = "linearizable" if is_linearizable else "stale"
        query = urlencode({"after": after, "keep": str(keeps).lower(), "consistency": consistency})
        answer_s = CONFIRMED_PAGE_S_MAX if is_linearizable else PAGE_S_MAX
        try:
            return msgspec.msgpack.decode(
                b"".join(self._clients[0].download(f"/cluster/log?{query}", answer_s)), type=LogPage
            )
        except CqueueError as error:
            if error.code == "not_found":
                raise Unavailable("the node does not serve its log: the archiver needs cqueue 0.9 or later") from error
            raise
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
            groups: list[tuple[str, ...]] = [(url,) for url in nodes.urls] or [()]
            source = _Nodes([stack.enter_context(administer(nodes._replace(urls=urls))) for urls in groups])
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


def describe(folder: Folder, *, as_json: bool) -> None:
    """Print the periods that a folder can restore.

    Raises:
        Unusable: a file is damaged or missing, or the folder has no backup.
    """
    spans, problems = moments.spans(folder)
    if as_json:
        output.echo(json.dumps({"restorable": [span._asdict() for span in spans], "problems": problems}))
    for number, span in enumerate([] if as_json else spans):
        if number:
            output.echo(f"gap         {span.cause}")
        indexes = f"index {span.first_index} to {span.last_index}"
        output.echo(f"restorable  {span.first_time} to {span.last_time} ({indexes})")
    for older in [] if as_json else sorted(folder.path.glob("before-*")):
        output.echo(f"set aside   {older} is a backup folder with earlier moments")
    if problems or not spans:
        raise Unusable("; ".join(problems) or f"{folder.path}: the folder contains no backup")


def print_new_jobs(path: Path, at: moments.Until, then: State, which: exports.JobFilter) -> None:
    """Print jobs for `cqueue enqueue --file`: those lost since the moment `at`, or all of them if that is the end."""
    if at == moments.Until():
        jobs, last = [job for job in then.jobs if which.matches(job)], then
    else:
        jobs, last = losses.lost_since(Folder(path), at, then, which, warn)
        unfinished = {job.id for job in then.jobs if job.status not in FINISHED and which.matches(job)}
        if healthy := unfinished - {job.id for job in jobs}:
            output.words(
                f"{len(healthy):,} jobs still existed or had ended by themselves at {time_text(last.now_ms)}, the last"
                " change in the folder. If the purge came later, let the archiver catch up first"
            )
    jobs = losses.choose(jobs, last, which, warn)
    sys.stdout.buffer.writelines(exports.as_new_jobs(jobs))
    sys.stdout.buffer.flush()
    output.words(f"{losses.counted([job.id for job in jobs])} written in this order, as of index {then.index}")
