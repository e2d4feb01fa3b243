"""`Worker`: runs handler functions for jobs of a queue. docs/worker.md is the guide."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction, signature
from queue import SimpleQueue
from types import FunctionType
from typing import Any, Final, TypeVar, overload

from cqueue import logs
from cqueue.client.extras import require
from cqueue.client.options import DequeueOptions
from cqueue.client.retry import ANSWER_S_DEFAULT
from cqueue.processes import EXIT_FAILED
from cqueue.worker.context import Entry, Handler, Middleware, Plan
from cqueue.worker.engine import Engine, slots_of
from cqueue.worker.executors import around_of
from cqueue.worker.keeper_process import ANSWER_S_MIN, KeeperProcess
from cqueue.worker.processes import (
    EXIT_S,
    STOP_SIGNALS,
    BlockingCalls,
    Processes,
    StopSignals,
    caught_signals,
    leave,
    limit_exit,
    start,
)
from cqueue.worker.watched_client import WatchedClient

log = logs.of(__name__)

CONCURRENCY_DEFAULT: Final = 8
CONCURRENCY_MAX: Final = 1_000
PREFETCH_MAX: Final = 10_000
PROCESSES_MAX: Final = 256
LEASE_S_DEFAULT: Final = 30
LEASE_S_MAX: Final = 86_400
GRACE_S_DEFAULT: Final = 20.0
"""With `CLEANUP_S_DEFAULT` a worker ends within 25 s of SIGTERM; Kubernetes kills it after 30 s."""
CLEANUP_S_DEFAULT: Final = 2.0
TYPES_MAX: Final = 64
"""Job types with their own handlers. Source: docs/api/jobs.md#post-jobsdequeue."""
SIGNALS_MAX: Final = 4_096
"""Signals to read at a time."""

H = TypeVar("H", bound=Handler)
M = TypeVar("M", bound=Middleware)


class Worker:
    """Takes jobs from one or more queues and runs the handler registered for their type.

    Args:
        nodes: addresses of the nodes, as for `Client`; so are `token`, `ca_file`, `cert_file` and `key_file`.
        queues: one queue; or several, where each is used only while the ones before it are empty; or weights, such as
            `{"urgent": 5, "mail": 1}`. Default: `default`.
        queue: one queue; use either this or `queues`.
        tags: take only jobs that have all of these tags.
        concurrency: jobs to run at a time, per kind of handler (`def`, `async def`) and per process; 1 to 1,000.
        processes: worker processes, 1 to 256.
        prefetch: jobs to hold in addition to the running ones, 0 to 10,000; None: as many as finish in 0.25 s.
        lease_seconds: how long a job stays leased if its worker is killed, 1 to 86,400.
        timeout_s: default time limit of a handler, in seconds; None: no limit.
        grace_s: how long running handlers may take to finish when the worker stops, 0 to 86,400 seconds.
        cleanup_s: how long they may take after they were asked to stop, 0 to 86,400 seconds.
        consumer: consumer name under which jobs are leased; default: host, process id and a random part.

    Raises:
        ValueError: an argument is invalid.
    """

    def __init__(
        self,
        *nodes: str,
        queues: str | Sequence[str] | Mapping[str, int] | None = None,
        queue: str | None = None,
        tags: Mapping[str, str] | None = None,
        concurrency: int = CONCURRENCY_DEFAULT,
        processes: int = 1,
        prefetch: int | None = None,
        lease_seconds: int = LEASE_S_DEFAULT,
        timeout_s: float | None = None,
        grace_s: float = GRACE_S_DEFAULT,
        cleanup_s: float = CLEANUP_S_DEFAULT,
        token: str | None = None,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
        consumer: str | None = None,
    ) -> None:
        for name, value, least, most in (
            ("concurrency", concurrency, 1, CONCURRENCY_MAX),
            ("processes", processes, 1, PROCESSES_MAX),
            ("prefetch", prefetch or 0, 0, PREFETCH_MAX),
            ("lease_seconds", lease_seconds, 1, LEASE_S_MAX),
            ("grace_s", grace_s, 0, LEASE_S_MAX),
            ("cleanup_s", cleanup_s, 0, LEASE_S_MAX),
        ):
            if not least <= value <= most:
                raise ValueError(f"{name}: expected {least} to {most:,}")
        if queue is not None and queues is not None:
            raise ValueError("queue and queues: expected one of them")
        queues = queues or queue or "default"
        if isinstance(queues, str):
            queues = [queues]
        options: DequeueOptions = {"queues": dict(queues) if isinstance(queues, Mapping) else list(queues)}
        options["lease_seconds"] = lease_seconds
        if tags:
            options["tags"] = dict(tags)
        self._plan = Plan(options, lease_seconds, concurrency, prefetch, grace_s, cleanup_s)
        self._processes, self._timeout_s = processes, _check_timeout(timeout_s)
        self._stop_asked = threading.Event()
        self._stop_engine: Callable[[], object] = int
        self._nodes: Sequence[str] = nodes
        self._connection = {"token": token, "ca_file": ca_file, "cert_file": cert_file, "key_file": key_file}
        self._consumer = consumer
        require("aiohttp", "Worker", "worker")
        self._nodes = self._client().nodes  # reports an invalid address now, not when the worker runs

    @overload
    def job(self, handler: H, /) -> H: ...
    @overload
    def job(self, *types: str, timeout_s: float | None = None) -> Callable[[H], H]: ...
    def job(self, *types: Any, timeout_s: float | None = None) -> Any:
        """Register the decorated function as the handler of these job types; without types, of all other types.

        timeout_s: time limit in seconds; None: the worker's `timeout_s`.

        Raises:
            TypeError: the function cannot be called with a job and a context.
            ValueError: a type has a handler already, or there are too many types.
        """
        if len(types) == 1 and callable(types[0]):
            return self.job()(types[0])
        entry_timeout_s = _check_timeout(timeout_s) or self._timeout_s

        def add(handler: H) -> H:
            _check_handler(handler)
            is_async = iscoroutinefunction(handler) or iscoroutinefunction(type(handler).__call__)
            entries, options = self._plan.entries, self._plan.options
            for name in types or (None,):
                if name in entries:
                    raise ValueError(f"{name or 'all other types'}: there is a handler already")
                entries[name] = Entry(handler, is_async, entry_timeout_s)
            if None in entries:
                options.pop("types", None)
                return handler
            if len(entries) > TYPES_MAX:
                raise ValueError(f"there are more than {TYPES_MAX} types with handlers")
            options["types"] = [name for name in entries if name is not None]
            return handler

        return add

    def middleware(self, middleware: M) -> M:
        """Run this around every handler: a generator function with one `yield`, or a context manager factory.

        The middleware added first is the outermost.
        """
        self._plan.middleware.append(around_of(middleware))
        return middleware

    def run(self, *, until_empty: bool = False) -> None:
        """Run jobs until SIGTERM, SIGINT or `stop`; with `until_empty`, until no job that it could take is QUEUED.

        After the first signal, running handlers have `grace_s` to finish; the second signal ends the worker at once.
        When this returns, the program's own signal handlers are in place again.

        Raises:
            ValueError: there is no handler.
            Refused: a node refuses to give jobs to this worker.
            SystemExit: a second signal arrived, or one of several processes ended with an error.
        """
        if not self._plan.entries:
            raise ValueError("there is no handler: give a function to `Worker.job`")
        if not until_empty:  # it may be silent for long
            log.announce(
                "worker_started",
                queues=list(self._plan.options["queues"]),
                nodes=self._nodes,
                concurrency=self._plan.concurrency,
                processes=self._processes,
            )
        if self._processes == 1:
            self._run_here(until_empty=until_empty)
            return

        # Import these before forking: once, and not in each process.
        import aiohttp  # noqa: F401, PLC0415

        import cqueue.client.sync_client  # noqa: F401, PLC0415

        body = partial(self._run_here, until_empty=until_empty)
        code = Processes(self._processes, body, self._plan.grace_s + self._plan.cleanup_s).run()
        if code:
            sys.exit(code)

    def stop(self) -> None:
        """Stop the current run gracefully, or else the next one. May be called from any thread; needs `processes=1`."""
        self._stop_asked.set()
        self._stop_engine()

    def add_queue(self, name: str) -> None:
        """Take jobs of one more queue, from the next dequeue on. May be called from any thread; needs `processes=1`."""
        queues = self._plan.options["queues"]
        if isinstance(queues, dict):
            queues[name] = 1
        elif isinstance(queues, list):
            queues.append(name)

    def _client(self, name: str | None = None) -> WatchedClient:
        # Fail over from a node that hangs early enough to report results before their leases expire.
        answer_s = min(ANSWER_S_DEFAULT, max(ANSWER_S_MIN, self._plan.lease_seconds / 3))
        return WatchedClient(*self._nodes, **self._connection, consumer=name, answer_s=answer_s)

    def _run_here(self, retire: Callable[[], None] | None = None, *, until_empty: bool) -> None:
        """Run one engine, in a thread of its own: this one may have an event loop, as in a notebook.

        retire: has another process replace this one; None: there are no others.
        """
        calls: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        """What this thread runs until the engine has ended."""
        in_main_thread = calls.put if retire is not None and self._plan.concurrency == 1 else None
        plan = replace(self._plan, until_empty=until_empty, replace=retire, in_main_thread=in_main_thread)
        unique = f"{socket.gethostname()}:{os.getpid()}:{os.urandom(4).hex()}"
        keeper = KeeperProcess(
            slots_of(plan),
            plan.lease_seconds,
            {**self._connection, "nodes": self._nodes},
            unique if self._consumer is None else None,
            is_replaceable=retire is not None,
        )
        if retire is not None:
            keeper.fork()
        others = set(threading.enumerate())
        end_s: float | None = 0.0
        code = EXIT_FAILED
        is_free = threading.Event()

        def stop_calls(_running: object) -> None:
            calls.put(None)
            if in_main_thread is not None and not is_free.wait(EXIT_S):
                leave(0)  # a handler does not end

        with caught_signals(process_ends=retire is not None) as numbers:
            client = self._client(self._consumer or unique)
            running = start(lambda: asyncio.run(self._run(plan, client, keeper, numbers)), "cqueue-worker")
            running.add_done_callback(stop_calls)
            for call in iter(calls.get, None):
                call()
            is_free.set()
            try:
                end_s, code = running.result(), 0
            except SystemExit as exit_:
                code = int(str(exit_.code))
                raise
            finally:
                if end_s is not None and threading.current_thread() is threading.main_thread():
                    limit_exit(set(threading.enumerate()) - others, end_s, code)

    async def _run(
        self, plan: Plan, client: WatchedClient, keeper: KeeperProcess, numbers: socket.socket | None
    ) -> float | None:
        """Run one engine. numbers: has the signals that arrive.

        Returns:
            The deadline for handler threads that still run, if a signal arrived or handlers did not end; else None.
        """
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        loop.set_default_executor(BlockingCalls())
        stops, end_s = StopSignals(), None
        async with client:
            client.expect()
            engine = Engine(plan, client, keeper)

            def on_signals(numbers: socket.socket) -> None:
                nonlocal end_s
                for number in set(numbers.recv(SIGNALS_MAX)) & set(STOP_SIGNALS):
                    end_s = end_s or loop.time() + self._plan.grace_s + self._plan.cleanup_s
                    engine.stop()
                    # With several processes, their parent counts the signals.
                    if plan.replace is None and stops.add(number) and stops.count > 1 and task is not None:
                        task.cancel()

            if numbers is not None:
                loop.add_reader(numbers, on_signals, numbers)
            self._stop_engine = lambda: loop.call_soon_threadsafe(engine.stop)
            if self._stop_asked.is_set():
                engine.stop()
            try:
                await engine.run()
            except asyncio.CancelledError:
                if stops.count > 1:
                    sys.exit(128 + stops.last)
                raise
            finally:
                keeper.stop()
                self._stop_engine = int
                self._stop_asked.clear()
        return end_s or (loop.time() if engine.has_left_handlers else None)


def _check_handler(handler: Handler) -> None:
    function = getattr(handler, "__func__", handler)
    # Of other objects, and with a signature that was set, only a call shows what they take.
    if type(function) is not FunctionType or hasattr(function, "__signature__"):
        return
    try:
        signature(handler, follow_wrapped=False).bind(None, None)
    except TypeError as error:
        name = function.__qualname__
        raise TypeError(f"{name}: expected a function of (job, context): {error}") from None


def _check_timeout(timeout_s: float | None) -> float | None:
    if timeout_s is not None and not timeout_s > 0:
        raise ValueError("timeout_s: expected more than 0")
    return timeout_s
