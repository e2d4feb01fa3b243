"""`manage.py cqueue_worker`: runs the tasks of a `cqueue.django.Backend`."""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
import threading
import time
from argparse import ArgumentParser, BooleanOptionalAction
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, Final, NoReturn

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.db import connections
from django.utils import autoreload
from django.utils.log import AdminEmailHandler

from cqueue import logs, system
from cqueue.addresses import NODE_VARIABLE
from cqueue.client.retry import NODE_DEFAULT
from cqueue.django.backend import IN_TESTS, Backend
from cqueue.django.runner import TaskRunner
from cqueue.django.tasks import NoTask, base, result_of, signals, task_backends
from cqueue.errors import CqueueError, Unusable
from cqueue.processes import fork
from cqueue.system.signals import STOP_SIGNALS, ask_to_stop, stoppable, wait_for_child
from cqueue.system.terminal import use_utf8
from cqueue.worker.worker import CONCURRENCY_DEFAULT, GRACE_S_DEFAULT, Worker

log = logs.of(__name__)

QUEUES_MAX: Final = 64
"""The maximum number of queues that one worker takes jobs from. Source: docs/api/jobs.md#post-jobsdequeue."""
RESTART_S: Final = 1.0
"""The pause before the relay, which moves tasks from the outbox table to the queue, is restarted after it has died."""
LOOK_S: Final = 5.0
"""The pause between two searches for new queues. The worker searches only if no setting or option names its queues."""


class Command(BaseCommand):  # type: ignore[misc] # Django has no types of its own
    """The management command that runs a worker for Django's tasks."""

    help = "Run tasks from cqueue until Ctrl-C or SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        add = parser.add_argument
        add("--backend", default=base.DEFAULT_TASK_BACKEND_ALIAS, help="Name in TASKS (default: %(default)s).")
        add(
            "--queue",
            action="append",
            metavar="NAME[/WEIGHT]",
            help="Queue to take tasks from; repeatable, in order of preference or with weights (default: all QUEUES).",
        )
        add("--exclude-queue", action="append", default=[], metavar="NAME", help="Queue to leave out; repeatable.")
        add("--concurrency", type=int, default=CONCURRENCY_DEFAULT, help="Tasks at a time (default: %(default)s).")
        add("--processes", type=int, default=1, help="Processes, with so many tasks each (default: %(default)s).")
        add("--timeout", type=float, metavar="SECONDS", help="Time limit of a task (default: none).")
        add(
            "--grace",
            type=float,
            default=GRACE_S_DEFAULT,
            metavar="SECONDS",
            help="Time for running tasks to finish when the worker stops (default: %(default)s).",
        )
        add("--until-empty", action="store_true", help="Exit when no tasks are left.")
        add("--reload", action=BooleanOptionalAction, help="Restart when code has changed (default: if DEBUG).")

    def handle(self, **options: Any) -> None:
        """Run the worker."""
        use_utf8()
        backend = _backend(options["backend"])
        is_one = options["processes"] == 1 and not options["until_empty"]
        is_reloading = is_one and (settings.DEBUG if options["reload"] is None else options["reload"])
        if is_reloading and not is_child():
            sys.exit(supervise())

        queues, is_looking = self._queues(backend, options["queue"], options["exclude_queue"])
        connection = {
            name: value for name, value in backend.connection.items() if name not in {"timeout_s", "answer_s"}
        }
        nodes = connection.pop("nodes") or (os.environ.get(NODE_VARIABLE) or NODE_DEFAULT,)
        try:
            worker = Worker(
                *nodes,
                **connection,
                queues=queues,
                concurrency=options["concurrency"],
                processes=options["processes"],
                timeout_s=options["timeout"],
                grace_s=options["grace"],
            )
            worker.register(None, TaskRunner(backend).entry())
            worker.check()
        except (TypeError, ValueError, Unusable) as error:
            raise CommandError(str(error)) from error
        logging.getLogger("cqueue.worker.worker").addHandler(logging.NullHandler())  # the line below says the same
        if options["verbosity"]:
            _show_log_of_tasks()
            note = " Looking for new queues." if is_looking else ""
            note += " Restarts when code has changed." if is_reloading else ""
            self.stdout.write(f"Running tasks of {', '.join(queues)} from {', '.join(nodes)}.{note} Stop with Ctrl-C.")
        for connection in connections.all(initialized_only=True):
            # Forked processes must not share a connection. An open transaction belongs to a test, so it stays open.
            if not connection.in_atomic_block:
                connection.close()
        if backend.outbox_database is not None and not options["until_empty"]:
            _start_relay(backend, backend.outbox_database)
        if is_looking and is_one:
            excluded = {backend.job_queue(queue) for queue in options["exclude_queue"]}
            threading.Thread(target=_look, args=(backend, worker, {*queues, *excluded}), daemon=True).start()
        run = partial(_run, backend, worker, until_empty=options["until_empty"])
        try:
            if is_reloading:
                run_until_changed(run, worker.stop)
            else:
                run()
        except CqueueError as error:
            raise CommandError(error.detail) from error

    def _queues(
        self, backend: Backend, named: Sequence[str] | None, excluded: Sequence[str]
    ) -> tuple[Sequence[str] | Mapping[str, int], bool]:
        """Return the cqueue queues to take tasks from, and whether the worker has to search for new queues later."""
        is_looking = not (named or backend.queues)
        if named:
            pairs = [text.partition("/") for text in named if text.partition("/")[0] not in excluded]
        else:
            pairs = [(name, "/", "1") for name in sorted(backend.queues or {"default"}) if name not in excluded]
        try:
            queues = {backend.job_queue(name): int(weight or 1) for name, _, weight in pairs}
        except ValueError as error:
            raise CommandError("--queue takes NAME or NAME/WEIGHT") from error
        if is_looking:
            try:
                left_out = {*queues, *map(backend.job_queue, excluded)}
                queues |= dict.fromkeys(find_queues(backend, left_out), 1)
            except CqueueError as error:
                raise CommandError(error.detail) from error
        if not queues:
            raise CommandError("--exclude-queue leaves no queue")
        return (queues if any(slash for _, slash, _ in pairs) else list(queues)), is_looking


def _backend(name: str) -> Backend:
    if name not in list(task_backends):
        raise CommandError(f"--backend {name}: TASKS has {', '.join(task_backends)}")
    backend = task_backends[name]
    if not isinstance(backend, Backend):
        raise CommandError(f"TASKS[{name!r}] does not use cqueue.django.Backend")
    if backend.recorder is not None:
        raise CommandError(f"TASKS[{name!r}] enqueues nothing in tests: set the option {IN_TESTS}")
    return backend


def _run(backend: Backend, worker: Worker, *, until_empty: bool) -> None:
    """Run the worker. With `until_empty` and an outbox, also move and run the outbox's tasks until none is left."""
    if not until_empty or backend.outbox_database is None:
        worker.run(until_empty=until_empty)
        return
    from cqueue.django import outbox  # noqa: PLC0415 - only with this option

    outbox.move_all(backend.client, backend.outbox_database)
    worker.run(until_empty=True)
    while outbox.move_all(backend.client, backend.outbox_database):
        worker.run(until_empty=True)


def _start_relay(backend: Backend, database: str) -> None:
    """Start the relay, which moves tasks from the outbox table to the queue, in a child that dies with this process.

    The relay may safely be killed at any moment. Windows cannot fork, so the relay is a thread there.
    """
    from cqueue.django import outbox  # noqa: PLC0415 - only with the option `outbox`

    relay = partial(outbox.relay, backend.client, database)
    if system.IS_UNIX:
        fork(partial(_keep_up, relay), ignore_interrupt=True)
    else:
        threading.Thread(target=_keep_up_in_thread, args=(relay,), name="cqueue-relay", daemon=True).start()


def _keep_up(body: Callable[[], int]) -> NoReturn:
    while True:
        os.waitpid(fork(body, ignore_interrupt=True), 0)
        time.sleep(RESTART_S)


def _keep_up_in_thread(body: Callable[[], int]) -> NoReturn:
    while True:
        try:
            body()
        except Exception:
            log.exception("process_failed")
        connections.close_all()  # those of this thread
        time.sleep(RESTART_S)


def _look(backend: Backend, worker: Worker, known: set[str]) -> None:
    """Search periodically for new queues with tasks of this project, and add them to the worker."""
    pause = threading.Event()
    while len(known) < QUEUES_MAX and not pause.wait(LOOK_S):
        with suppress(CqueueError):  # no node answers, which the worker logs
            for name in find_queues(backend, known):
                known.add(name)
                worker.add_queue(name)


def _show_log_of_tasks() -> None:
    """Print the lines that Django logs for each task, unless the settings say where they go.

    Django's default log handlers drop these lines if `DEBUG` is off, and only mail the failures to the admins.
    """
    logger: logging.Logger = signals.logger
    record = logger.makeRecord(logger.name, logging.ERROR, "", 0, "", (), None)
    if not any(
        handler.filter(record)
        for handler in _handlers(logger)
        if not isinstance(handler, AdminEmailHandler | logging.NullHandler)
    ):
        logger.addHandler(logging.StreamHandler())
        logger.setLevel(logging.INFO)


def _handlers(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def find_queues(backend: Backend, known: Container[str]) -> list[str]:
    """Find queues that are not `known` and whose first QUEUED job is a task of this project, not of another program."""
    found: list[str] = []
    for queue in backend.client.iter_queues():
        if queue.name in known or not queue.jobs["QUEUED"] or not queue.name.startswith(backend.job_queue("")):
            continue
        for job in backend.client.list_jobs(queue=queue.name, status="QUEUED", limit=1).jobs:
            with suppress(NoTask):
                result_of(job, [], backend)
                found.append(queue.name)
    return found[:QUEUES_MAX]


# -- restarts --------------------------------------------------------------------------------------

# The command runs its worker in a child process. There a thread watches the files, as `runserver` does, and stops the
# worker gracefully after a change. If the new code has an error, the worker starts after the next change.

CHANGED: Final = 3
"""The exit code with which the worker's process asks for a restart, because the code has changed."""
POLL_S: Final = 1.0


def is_child() -> bool:
    """Whether this process is the worker that the reloader (`supervise`) has started, and not the reloader itself."""
    return os.environ.get(autoreload.DJANGO_AUTORELOAD_ENV) == "true"


def run_until_changed(run: Callable[[], None], stop: Callable[[], None]) -> None:
    """Call `run`. If a source file changes meanwhile, call `stop` from another thread, and exit with `CHANGED`."""
    changed = threading.Event()

    def watch() -> None:
        try:
            autoreload.get_reloader().run(threading.main_thread())
        except SystemExit:  # how Django's reloader asks for a restart
            changed.set()
            stop()

    threading.Thread(target=watch, name="cqueue-reload", daemon=True).start()
    run()
    if changed.is_set():
        sys.exit(CHANGED)


def supervise() -> int:
    """Run this command in a child, and restart it after code changes until it exits with 0 or a stop signal comes.

    Returns the exit code of the last child.
    """
    stops: list[int] = []
    child: subprocess.Popen[bytes] | None = None

    def stop(number: int, _frame: FrameType | None) -> None:
        stops.append(number)
        if child is not None:
            ask_to_stop(child, number)

    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    code = 0
    while not stops:
        files = _files()
        environment = {**os.environ, autoreload.DJANGO_AUTORELOAD_ENV: "true"}
        child = subprocess.Popen(autoreload.get_child_arguments(), env=environment, **stoppable())  # noqa: S603 - this same command
        code = wait_for_child(child)
        if code == 0:
            break
        while code != CHANGED and not stops and _files() == files:
            time.sleep(POLL_S)
    return code


def _files() -> dict[Path, float]:
    """The files of all loaded modules, with the times of their last changes."""
    return dict(autoreload.StatReloader().snapshot_files())
