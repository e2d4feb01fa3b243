"""`manage.py cqueue_worker`: runs the tasks of a `cqueue.django.Backend`."""

import builtins
import logging
import os
import sys
from argparse import ArgumentParser, BooleanOptionalAction
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.template.autoreload import get_template_directories
from django.utils import autoreload
from django.utils.log import AdminEmailHandler

from cqueue import logs
from cqueue.django.backend import IN_TESTS, Backend
from cqueue.django.runner import TaskRunner
from cqueue.django.tasks import NoTask, base, result_of, signals, task_backends
from cqueue.errors import CqueueError, Unusable
from cqueue.system.terminal import use_utf8
from cqueue.tasks import django_commits
from cqueue.worker.engine.one_core import shorten_switch_interval
from cqueue.worker.options import OPTIONS, name_of, settings_of, tags_of
from cqueue.worker.processes import importing, reloader
from cqueue.worker.settings import QUEUES_MAX
from cqueue.worker.worker import Worker

log = logs.of(__name__)


class Command(BaseCommand):  # type: ignore[misc] # Django has no types of its own
    """The management command that runs a worker for Django's tasks."""

    help = "Run tasks from cqueue until Ctrl-C or SIGTERM."

    _is_own_process = False
    """Whether the command line of this process is this command, so that other processes can run that line again."""

    def run_from_argv(self, argv: list[str]) -> None:
        """Run the command with the arguments of a command line."""
        self._is_own_process = argv[1:] == sys.argv[1:] and _can_run_again()
        super().run_from_argv(argv)

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        add = parser.add_argument
        add(
            "--backend",
            default=base.DEFAULT_TASK_BACKEND_ALIAS,
            help="Name of the task backend in settings.TASKS (default: %(default)s).",
        )
        for option in OPTIONS:
            if option.kind is bool:
                add(option.flag, action="store_true", help=option.help)
            elif option.kind is list:
                add(option.flag, action="append", default=[], metavar=option.metavar, help=option.help)
            else:
                add(option.flag, type=option.kind, metavar=option.metavar, help=option.help)
        add("--exclude-queue", action="append", default=[], metavar="NAME", help="Queue to leave out; repeatable.")
        add("--reload", action=BooleanOptionalAction, help="Restart when code has changed (default: if DEBUG).")

    def handle(self, **options: Any) -> None:
        """Run the worker."""
        use_utf8()
        shorten_switch_interval()
        backend = _backend(options["backend"])
        given = {option.name: options[name_of(option.flag)] for option in OPTIONS}
        until_empty, is_reloading = given.pop("until_empty"), reloader.join_reloader()
        if not (is_reloading or until_empty) and (settings.DEBUG if options["reload"] is None else options["reload"]):
            sys.exit(_run_and_reload())

        queues, is_looking = self._queues(backend, given["queues"], options["exclude_queue"])
        worker = self._worker(backend, given | {"queues": queues})
        worker._choose_way(_main_module())
        logging.getLogger("cqueue.worker.worker").addHandler(logging.NullHandler())  # the line below says the same
        if options["verbosity"]:
            _show_log_of_tasks()
        if options["verbosity"] and importing.is_first_process():
            note = " Looking for new queues." if is_looking else ""
            note += " Restarts when code has changed." if is_reloading else ""
            nodes = ", ".join(worker._node_urls)
            self.stdout.write(f"Running tasks of {', '.join(queues)} from {nodes}.{note} Stop with Ctrl-C.")

        if is_looking and not until_empty:
            excluded = {backend.job_queue(queue) for queue in options["exclude_queue"]}
            worker._chores.append(partial(_add_new_queues, backend, worker, {*queues, *excluded}))
        run = partial(worker.run, until_empty=until_empty)
        try:
            django_commits.run_worker(
                run, backend.client, backend.outbox_database, backend.outbox_queue, until_empty=until_empty
            )
        except CqueueError as error:
            raise CommandError(error.detail) from error

    def _worker(self, backend: Backend, given: dict[str, Any]) -> Worker:
        """Create and check the worker, with the values of the shared options."""
        connection = {
            name: value for name, value in backend.connection.items() if name not in {"timeout_s", "answer_s"}
        }
        try:
            given = given | {"tags": tags_of(given["tags"])}
            worker = Worker(*connection.pop("nodes"), **connection, **settings_of(given))
            if self._is_own_process:
                worker._settings = worker._settings.for_command()  # noqa: SLF001 - cqueue's own
            worker._register(None, TaskRunner(backend).entry(given["max_attempts"]))
            worker.check()
        except (TypeError, ValueError, Unusable) as error:
            raise CommandError(str(error)) from error
        if worker._settings.imports_in_children and not self._called_from_command_line:  # noqa: SLF001 - cqueue's own
            raise CommandError(
                "--no-preload runs the command line again in each process, so `call_command` cannot use it"
            )
        return worker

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
            raise CommandError("--exclude-queue leaves no queue to take tasks from")
        queues = {name: queues[name] for name in _first(list(queues), QUEUES_MAX)}
        return (queues if any(slash for _, slash, _ in pairs) else list(queues)), is_looking


def _main_module() -> str | None:
    """The module that `python -m` has started, or None for a script."""
    main = sys.modules["__main__"].__spec__
    return None if main is None else main.name


def _can_run_again() -> bool:
    """Whether `sys.argv` still is the command line that has started Python.

    A launcher may have taken out an argument such as `--env prod`. Without it, a child would load other settings.
    """
    if importing.parent is not None:  # This process is such a child.
        return True
    # Only the module that Python has started holds the module `builtins` here. With runpy or pdb, it holds a dict.
    if vars(sys.modules["__main__"]).get("__builtins__") is not builtins:
        return False
    module = _main_module()
    program = sys.argv[0] if module is None else module.removesuffix(".__main__")
    is_unchanged = sys.orig_argv[-len(sys.argv) :] == [program, *sys.argv[1:]]
    return is_unchanged and Path(sys.argv[0]).is_file()  # After a change of the directory, the script may be gone.


def _backend(name: str) -> Backend:
    if name not in list(task_backends):
        raise CommandError(f"--backend {name}: no such backend; settings.TASKS has {', '.join(task_backends)}")
    backend = task_backends[name]
    if not isinstance(backend, Backend):
        raise CommandError(f"TASKS[{name!r}] does not use cqueue.django.Backend")
    if backend.recorder is not None:
        raise CommandError(
            f"TASKS[{name!r}] only records tasks during tests: to run a worker in a test, set the option {IN_TESTS}"
        )
    return backend


def _run_and_reload() -> int:
    """Run this command again under the reloader, which watches the project's code and templates."""
    os.environ[autoreload.DJANGO_AUTORELOAD_ENV] = "true"  # as `runserver` marks the process that does the work
    own = [Path(config.path) for config in apps.get_app_configs() if "-packages" not in config.path]
    code = {Path(sys.argv[0]).absolute().parent, *own}
    return reloader.run_and_reload(autoreload.get_child_arguments(), code, get_template_directories())


def _first(queues: list[str], room: int) -> list[str]:
    """The first `room` of these queues. Warns of the others, which need another worker."""
    if queues[room:]:
        log.warning("queues_left_out", queues=queues[room:], why=f"a worker serves at most {QUEUES_MAX} queues")
    return queues[:room]


def _add_new_queues(backend: Backend, worker: Worker, known: set[str]) -> None:
    """Search for new queues with tasks of this project, and add them to the worker. Each process does so itself."""
    with suppress(CqueueError):  # no node answers, which the worker logs
        found = find_queues(backend, known)
        known.update(found)
        for name in _first(found, QUEUES_MAX - len(worker.settings["queues"])):
            worker._add_queue(name)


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
    return found
