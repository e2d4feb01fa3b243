"""A queue for your own tests: a complete node in this process, in memory, with a clock that tests can advance.

    with cqueue.testing.queue() as q:
        q.enqueue("later", delay_seconds=3600)
        q.advance(3600)
        job = q.dequeue()

It runs the replica and the HTTP routes of `cqueue serve`, in two threads instead of processes. `cqueue.pytest_plugin`
provides it as the pytest fixture `cqueue_queue`. On Windows, importing this module raises `Unusable`.
"""

# ruff: noqa: E402 - the libraries of a node cannot even be imported on Windows, so the system is checked first
from __future__ import annotations

from cqueue import system

system.require_unix("cqueue.testing")

import asyncio
import atexit
import json
import math
import os
import re
import socket
import tempfile
import threading
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import Token
from datetime import UTC, datetime, timedelta
from pathlib import Path
from queue import SimpleQueue
from socket import IPPROTO_TCP, TCP_NODELAY
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

import gevent
import msgspec
from gevent.pool import Pool
from gevent.pywsgi import WSGIHandler, WSGIServer
from gunicorn.workers.base_async import ALREADY_HANDLED

from cqueue import hints, logs
from cqueue.client.codecs import CodecOption
from cqueue.client.job_fields import FINISHED, Job, Step
from cqueue.client.job_reader import JobNotFinished, read_job
from cqueue.client.requests.options import WhichJob, id_of
from cqueue.client.requests.request import Seconds, seconds_of
from cqueue.client.sync_client import Client
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.values.values import encode
from cqueue.errors import Unavailable
from cqueue.node import ipc
from cqueue.node.config import Settings
from cqueue.raft.clock import SystemClock
from cqueue.replica import event_loop
from cqueue.system.files import raise_low_limit_of_open_files
from cqueue.system.sockets import socket_directory
from cqueue.tasks.app import App
from cqueue.tasks.contexts import TaskContext
from cqueue.tasks.current_task import current
from cqueue.web.replica.link import ReplicaLink
from cqueue.web.server.app import create_app
from cqueue.worker.context import NoWorker, done, made_up_job
from cqueue.worker.findings import Finding, Report
from cqueue.worker.settings import IN_THIS_PROCESS, QUEUES_MAX, Connection
from cqueue.worker.steps.accepted import Accepted
from cqueue.worker.steps.children import Child, Gathering
from cqueue.worker.steps.stored_steps import NewStep

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIEnvironment
    from gevent._types import _AsyncWatcher

    from cqueue.raft.node import Consensus
    from cqueue.worker.worker import Worker

__all__ = ["LocalQueue", "RecordingContext", "check", "context", "queue"]

log = logs.of(__name__)

ADVANCE_S_MAX: Final = 100 * 366 * 86_400
_WORKER_START_S: Final = 0.3
"""How long `result` waits for a worker that the test may have just started, before it reports a failed job."""
_HOST: Final = "127.0.0.1"
_CONNECT_S: Final = 0.005
_READABLE: Final = 1
"""The event mask with which PySyncObj's poller watches for readable sockets."""
_idle_loops: Final[PerProcess[list[asyncio.AbstractEventLoop]]] = PerProcess(list)
"""The event loop of `run_due`. It lasts as long as the process, because the pools of a program belong to their loop."""


@atexit.register
def _close_loops() -> None:
    for loop in _idle_loops.get():
        if tasks := [task for task in asyncio.all_tasks(loop) if task.cancel()]:
            loop.run_until_complete(asyncio.wait(tasks, timeout=1))
        loop.close()


class LocalQueue(Client):
    """A client of the test node, which also controls the node's clock.

    `address` is the node's `host:port`, to which you can connect other clients of any kind.
    """

    def __init__(self, address: str, replica: _Replica, codec: CodecOption = None) -> None:
        super().__init__(address, codec=codec)
        self.address = address
        self._replica = replica
        self._has_run_due = False

    @property
    def now(self) -> datetime:
        """The current time of the queue."""
        return self._replica.clock.now()

    def advance(self, seconds: Seconds) -> None:
        """Advance the queue's clock, and return once everything due by then has happened.

        Raises:
            ValueError: `seconds` is negative, not a number, or more than 100 years.
        """
        self._replica.advance(seconds_of(seconds))

    def run_due(self, target: App | Worker) -> None:
        """Run all due jobs of an app or a worker in this process, including the jobs that those jobs enqueue.

        Delayed jobs, retries and scheduled jobs become due when you `advance` the clock to their time.
        """
        worker = target.worker() if isinstance(target, App) else target
        worker.configure(Connection((self.address,)), **IN_THIS_PROCESS)
        worker._idle_loops = _idle_loops.get()
        self._has_run_due = True
        if not isinstance(target, App):
            worker.run(until_empty=True)
            return
        self._warn_of_late_schedules(target)
        own = list(worker.settings["queues"])
        others = self._other_queues(target, own)
        while True:
            served = dict.fromkeys([*others, *own][:QUEUES_MAX], 1)
            worker.configure(queues=served)
            worker.run(until_empty=True)
            if not (others := self._other_queues(target, served)):
                return

    if not TYPE_CHECKING:

        @hints.for_keywords
        def result(self, job: WhichJob, timeout_s: Seconds | None = 60.0) -> Any:
            """As `Client.result`. After `run_due`, it does not wait for a failed job that no worker would retry."""
            self._raise_if_stuck(id_of(job))
            return super().result(job, timeout_s)

    def _raise_if_stuck(self, job_id: int) -> None:
        """Raise `JobNotFinished` if a job, or a job that it waits for, has failed in `run_due`, and no worker runs."""
        if not self._has_run_due or self._failed_beside(job_id) is None:
            return
        job = self.wait(job_id, _WORKER_START_S)
        has_worker = any(each.waits_in or each.in_progress for each in self.consumers().consumers)
        if has_worker or (failed := self._failed_beside(job_id)) is None:
            return
        error = JobNotFinished(job, "no worker runs; for a retry, call advance() and run_due()")
        trace = failed.parked.reason if failed.parked else failed.errors[-1].error
        error.add_note(f"{failed.type} #{failed.id} has failed:\n{trace}")
        raise error

    def _failed_beside(self, job_id: int) -> Job | None:
        """The job itself or one of its relatives, if that job waits for a retry; None if the job is over."""
        job = self.get(job_id)
        if job.is_finished or job.dead_letter_source:
            return None
        waiting = [each.id for each in self.graph(job_id).jobs if each.status in {"SCHEDULED", "QUEUED"}]
        return next((each for each in map(self.get, waiting) if each.errors or each.parked), None)

    def _warn_of_late_schedules(self, app: App) -> None:
        """Warn if the clock was advanced without jobs or schedules, so that the test probably expects a scheduled job.

        Adding the missed jobs instead would disturb tests that advance the clock for another reason.
        """
        is_late = self._replica.clock.ahead_s and any(task.running.schedule for task in app.tasks.values())
        if is_late and not any(self.iter_schedules()) and not any(self.iter_jobs()):
            hint = (
                "no scheduled task is due, because the clock was advanced before the schedules existed: call "
                "run_due() once before advance() to create the schedules"
            )
            log.warning("advanced_before_schedules", hint=hint)

    def _other_queues(self, app: App, served: Container[str]) -> list[str]:
        """The queues beside `served` in which calls of the app's tasks are ready. Dead letters are not run again."""
        names = [queue.name for queue in self.iter_queues() if queue.jobs["QUEUED"] and queue.name not in served]
        return [
            name
            for name in names
            if self.count_left(queue=name, types=list(app.tasks)).ready
            and any(job.dead_letter_source is None for job in self.iter_jobs(queue=name, status="QUEUED"))
        ]


@contextmanager
def queue(*, codec: CodecOption = None) -> Iterator[LocalQueue]:
    """Start an empty queue; it is deleted at the end of the `with` statement. Until then, every `App` talks to it.

    codec: that of the client which is yielded. Apps and workers keep their own codecs.
    """
    raise_low_limit_of_open_files()
    settings = Settings()
    with tempfile.TemporaryDirectory(prefix="cqueue-", dir=socket_directory()) as directory:
        path = Path(directory) / "inbox.sock"
        with (
            _Replica(settings, path) as replica,
            _Web(settings, path) as web,
            LocalQueue(web.address, replica, codec) as local,
        ):
            connection = Connection((web.address,))
            App.test_nodes.append(connection)
            App.test_checks[connection] = local._raise_if_stuck
            try:
                yield local
            finally:
                App.test_nodes.remove(connection)
                del App.test_checks[connection]


def context(payload: Any = None, *, steps: Mapping[str, Any] | None = None, **fields: Any) -> RecordingContext:
    """Create a job context with which a test can call a handler or a task directly, without a queue.

    `payload` and `fields`, such as `attempt=3`, set the fields of the job. `steps` maps names to the step results and
    answers that the job has already stored.
    """
    stored = tuple(Step(name, _as_json(value), datetime.now(UTC)) for name, value in (steps or {}).items())
    return RecordingContext(made_up_job(**{"id": 1, "payload": _as_json(payload), "steps": stored, **fields}))


def check(
    target: App | Worker,
    *files: str | os.PathLike[str],
    accept_added: Iterable[str] = (),
    accept_removed: Iterable[str] = (),
    strict: bool = False,
) -> list[str]:
    """Replay saved jobs with the code of an app or a worker, as `cqueue check` does, and return the findings.

    Each file has what `cqueue show ID --json` has printed, one job on a line. The list is empty if the code can
    continue all jobs. To check a job with children or dependencies, save those jobs, too. The keywords are the options
    of the command: `strict` also returns the stored fields and steps that the code no longer reads.

    Raises:
        ValueError: a file has no jobs, or has something else.
    """
    saved, report = _SavedJobs(files), Report(Accepted(accept_added, accept_removed))
    worker = target.worker() if isinstance(target, App) else target
    worker._replay([job for job in saved.jobs.values() if job.status not in FINISHED], saved, report)
    if not report.jobs:
        raise ValueError("the files have no unfinished job, so nothing was checked")
    return [str(group) for group in report.groups() if _fails(group.finding, strict=strict)]


def _fails(finding: Finding, *, strict: bool) -> bool:
    if finding.kind in {"harmless", "unclaimed"}:
        return strict and finding.fails_strict_check
    return True


class _SavedJobs:
    """The jobs in files, by id. They are the `Relatives` of each other."""

    def __init__(self, files: Iterable[str | os.PathLike[str]]) -> None:
        self.jobs: dict[int, Job] = {}
        for file in files:
            data = Path(file).read_bytes()
            text = data.decode(json.detect_encoding(data))  # PowerShell writes UTF-16
            # A formatter may have spread a job over many lines. Only the start of a job is not indented then.
            for part in filter(str.strip, re.split(r"(?m)^(?=\{)", text)):
                try:
                    job = read_job(part.encode())
                except msgspec.DecodeError as error:
                    raise ValueError(f"{file}: expected the output of `cqueue show ID --json`: {error}") from None
                self.jobs[job.id] = job

    def children(self, job: Job, name: str) -> list[Child]:
        ranges = next(step.value for step in job.steps if step.name == name)
        return [Child(each, self._job(each)) for first, last in ranges for each in range(first, last + 1)]

    def parents(self, job: Job) -> list[Job]:
        return [self._job(each) for each in job.depends_on]

    def _job(self, job_id: int) -> Job:
        if job_id not in self.jobs:
            raise LookupError(f"job {job_id} is not among the saved jobs")
        return self.jobs[job_id]


def _as_json(value: Any) -> Any:
    return msgspec.json.decode(encode(value))


class RecordingContext(TaskContext):
    """A job context for tests, which records what a handler reports. Inside `with`, `cqueue.context()` returns it.

    As in a worker, waiting for an answer that the job does not have raises `Suspended`.

    lines: the lines that the handler added to the job's log.
    chunks: what the handler has written to the job's output, as JSON values.
    reports: the progress reports, as pairs of percent and note.
    steps: the stored step results by name, as JSON values.
    """

    def __init__(self, job: Job) -> None:
        super().__init__(self, 0, job)
        self.lines: list[str] = []
        self.chunks: list[Any] = []
        self.reports: list[tuple[int | None, str | None]] = []
        self.steps: dict[str, Any] = {}
        self._tokens: list[Token[TaskContext]] = []

    def __enter__(self) -> Self:
        self._tokens.append(current.set(self))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        current.reset(self._tokens.pop())

    def _expect(self, name: str, function: Callable[..., Any]) -> Any:
        # A handler, which gets this context as its argument, has to see JSON as it does in a worker.
        return super()._expect(name, function) if self._tokens else Any

    def send_within(self, _seconds: float, _slot: int, _job: Job | None) -> None:
        """Record the pending log lines and progress reports at once, instead of sending them to a node."""
        for report in self.take_reports():
            if "log" in report:
                self.lines += report["log"]
            else:
                self.reports.append((report.get("percent"), report.get("note")))

    def send_output_in(self, _seconds: float, _slot: int, _job: Job | None) -> None:
        """Record the unsent output at once, instead of sending it to a node."""
        for report in self.unsent_output.take() if self.unsent_output else ():
            self.chunks += [_as_json(chunk) for part in report.get("output", ()) for chunk in part["chunks"]]

    def store_step(self, _slot: int, _job: Job | None, step: NewStep) -> Future[bool]:
        """Record the result of a step in `steps`, instead of sending it to a node."""
        if step.result is not None:
            self.steps[step.name] = msgspec.json.decode(step.result)
        return done(result=True)

    def store_defaults(self, _slot: int, _job: Job | None, _defaults: Mapping[str, Any]) -> Future[None]:
        """Store nothing, because a test job has the options that the test has given it."""
        return done(None)

    def gather_children(self, slot: int, job: Job | None, wanted: Gathering) -> Future[list[Child] | None]:
        """Raise an error, because child jobs need a worker and a queue."""
        return NoWorker().gather_children(slot, job, wanted)

    def read_parents(self, _job: Job | None) -> Future[list[Job]]:
        """Return a completed future with an empty list, because a test job has no parents."""
        return done([])


class MovableClock(SystemClock):
    """A clock that runs like the machine's, with an offset of `ahead_s` seconds."""

    ahead_s = 0.0

    def monotonic_s(self) -> float:
        """Return the machine's monotonic time plus the offset."""
        return super().monotonic_s() + self.ahead_s

    def wall_ms(self) -> int:
        """Return the machine's wall-clock time plus the offset, in ms since the Unix epoch."""
        return super().wall_ms() + int(self.ahead_s * 1000)

    def now(self) -> datetime:
        """The wall-clock time in UTC."""
        return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=self.wall_ms())


class _Replica:
    """Runs a replica in a thread, with the event loop of a real node, for the duration of a `with` statement."""

    def __init__(self, settings: Settings, path: Path) -> None:
        self.clock = MovableClock()
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        self._listener.setblocking(False)
        self._settings = settings
        self._reader, self._writer = socket.socketpair()
        self._stopping = False
        # Only the replica's thread moves the clock, so that the time never jumps in the middle of a calculation.
        self._advances: SimpleQueue[tuple[float, threading.Event]] = SimpleQueue()
        self._catching_up: list[threading.Event] = []
        self._thread = threading.Thread(target=self._run, name="cqueue-replica", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._stopping = True
        self._writer.send(b".")
        self._thread.join()
        for end in (self._listener, self._reader, self._writer):
            end.close()

    def advance(self, seconds: float) -> None:
        """Move the clock forward, and wait until the replica has processed everything that is due by then."""
        if seconds < 0:
            raise ValueError("seconds: the clock cannot run backwards")
        if not seconds <= ADVANCE_S_MAX:
            raise ValueError(f"seconds: expected a number of at most {ADVANCE_S_MAX:,}, which is 100 years")
        caught_up = threading.Event()
        self._advances.put((seconds, caught_up))
        self._writer.send(b".")
        caught_up.wait()

    def _move_clock(self, consensus: Consensus) -> None:
        self._reader.recv(64)
        while not self._advances.empty():
            seconds, caught_up = self._advances.get()
            later_ms = consensus.now_ms() + round(seconds * 1000)
            self.clock.ahead_s += seconds
            # After such a pause, the leader adopts the machine's time of day, which may have been set back meanwhile.
            consensus.adjust_time(later_ms)
            self._catching_up.append(caught_up)

    def _run(self) -> None:
        consensus, replica, inbox = event_loop.prepare(self._settings, self._listener, self.clock)
        consensus.silence_s_max = math.inf  # Moving the clock is no outage, which would prolong the leases.
        consensus._poller.subscribe(self._reader.fileno(), lambda *_: self._move_clock(consensus), _READABLE)
        try:
            while not self._stopping:
                event_loop.run_iteration(consensus, replica, inbox)
                if consensus.is_settled and not consensus.has_unapplied and replica.wait_s_max():
                    while self._catching_up:
                        self._catching_up.pop().set()
        finally:
            inbox.close()
            consensus.destroy()


class _TakenOver(Exception):
    """A route has taken over the connection as a WebSocket, and the WebSocket has ended."""


class _Handler(WSGIHandler):
    """Passes the socket to routes as gunicorn does, so that they can detect a disconnect or take the socket over."""

    def handle(self) -> None:
        # Head and body are separate writes: Nagle's algorithm and delayed ACKs would delay the second one by 40 ms.
        self.socket.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
        with self.rfile:  # gevent leaves it to the garbage collector, which may come after the end of the loop
            super().handle()

    def get_environ(self) -> dict[str, Any]:
        return {**super().get_environ(), "gunicorn.socket": self.socket}

    def run_application(self) -> None:
        try:
            super().run_application()
        except _TakenOver:
            self.close_connection = True


class _Web:
    """Serves the HTTP routes in a thread, on a free port, for the duration of a `with` statement.

    gevent runs in that thread only. Nothing is monkey-patched, so the rest of the process is unaffected. Entering
    the `with` statement sets `address` to the server's `host:port`.
    """

    def __init__(self, settings: Settings, path: Path) -> None:
        self._settings, self._path = settings, path
        self._ready = threading.Event()
        self._stop: _AsyncWatcher
        self._thread = threading.Thread(target=self._run, name="cqueue-web", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._ready.wait()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._stop.send()
        self._thread.join()

    def _run(self) -> None:
        hub = gevent.get_hub()
        stopping = gevent.event.Event()
        self._stop = hub.loop.async_()
        self._stop.start(stopping.set)
        link = ReplicaLink(str(self._path), request_timeout_s=self._settings.request_timeout_s)
        app = create_app(link, self._settings)

        def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
            result = app(environ, start_response)
            if result is ALREADY_HANDLED:
                raise _TakenOver
            return result

        connections = Pool()
        server = WSGIServer(
            (_HOST, 0), application, log=None, error_log=None, handler_class=_Handler, spawn=connections
        )
        try:
            server.start()
            self._wait_for_leader(link)
            self.address = f"{_HOST}:{server.server_port}"
            self._ready.set()
            stopping.wait()
            link.drain()
            server.stop(timeout=0)
        finally:
            link.close()
            hub.destroy(destroy_loop=True)

    def _wait_for_leader(self, link: ReplicaLink) -> None:
        while True:
            try:
                _, outcome, _, data = link.ask(ipc.STATUS)
                if outcome == ipc.RESULT and ipc.decode_status(data).not_ready is None:
                    return
            except Unavailable:
                pass  # not connected yet
            gevent.sleep(_CONNECT_S)
