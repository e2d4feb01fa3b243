"""The setting `preload`: repairs what a fork inherits from a process that has imported the application.

A fork drops the parent's exit functions, and renews executors and the connections of Django, SQLAlchemy and some HTTP
clients. No such list can be complete, so add no library here: the worker warns of the connections that remain, and
`processes.importing` needs no repairs.

No library is imported unless the program has imported it, and versions below cqueue's lowest have to work, too.
"""

from __future__ import annotations

import atexit
import gc
import logging
import re
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue
from types import FunctionType, ModuleType
from typing import Any, Final

from cqueue import logs
from cqueue.client.transport.per_process import PerProcess
from cqueue.system.sockets import open_connections
from cqueue.worker import failures
from cqueue.worker.databases import django_connections, is_django_set_up
from cqueue.worker.processes.child import Child

log = logs.of("cqueue.worker.worker")

_FORK_AWARE: Final = re.compile(r"cqueue|sentry|raven|otel|loguru|pymongo|ddtrace", re.IGNORECASE)
"""The names of the threads of libraries that keep working in a fork."""
_HTTP_CONNECTIONS: Final = {"http.client": "HTTPConnection", "httpcore": "HTTP11Connection"}
"""By module, the connections of requests, urllib3 and boto3, and of httpx. Their pools replace a closed connection."""
_SEARCH_DEPTH: Final = 10
"""How many references may lie between a pool of connections and their sockets."""
_REMEDY: Final = "in a lifespan, or start the worker with --no-preload"
_inherited: Final[list[object]] = []
"""The connections of the parent process. They are kept, because closing or freeing one would end it there, too."""


def prepare_for_forks() -> Callable[[Child], None]:
    """Return the function that makes all repairs in a fork of this process."""
    drop_databases, renew_pools = prepare_databases(), _prepare_pools()
    connections = open_connections()
    of_cqueue = [each for each in gc.get_objects() if type(each) is PerProcess] if connections else []

    def repair(child: Child) -> None:
        _drop_exit_functions()
        drop_databases()
        renew_pools()
        if child.role == "first" and connections:
            dropped = _descriptors_in([*_inherited, *of_cqueue])
            if peers := {each.peer for each in connections if each.is_open and each.descriptor not in dropped}:
                risk = "jobs can get each other's responses, unless the library connects anew after a fork"
                log.warning("connections_shared", peers=sorted(peers), risk=risk, remedy=f"connect {_REMEDY}")

    return repair


def _descriptors_in(objects: Sequence[Any]) -> set[int]:
    """The file descriptors of these connections and pools, whichever driver has made them."""
    descriptors: set[int] = set()
    seen: set[int] = set()
    for _ in range(_SEARCH_DEPTH):
        # All other objects of the program can be reached through these kinds.
        own = [
            each for each in objects if not issubclass(type(each), type | ModuleType | FunctionType | logging.Logger)
        ]
        new = {id(each): each for each in own if id(each) not in seen}
        seen.update(new)
        for each in new.values():
            with suppress(Exception):  # most objects are no files, and each driver has its own error for a closed one
                descriptors.add(type(each).fileno(each))
        objects = gc.get_referents(*new.values())
    return descriptors


def warn_of_lost_threads() -> None:
    """Name the threads that a forked process would lack. A fork replaces the idle threads of executors."""
    others = set(threading.enumerate()) - {threading.current_thread(), threading.main_thread()}
    modules = {ident: frame.f_globals.get("__name__") for ident, frame in sys._current_frames().items()}
    needed = [thread for thread in others if modules.get(thread.ident or 0) != ThreadPoolExecutor.__module__]
    if lost := sorted(thread.name for thread in needed if not _FORK_AWARE.match(thread.name)):
        remedy = f"a forked process lacks the threads that an import has started: start them {_REMEDY}"
        log.warning("threads_not_forked", threads=lost, remedy=remedy)


# -- exit functions ----------------------------------------------------------------------------------


def _drop_exit_functions() -> None:
    """In a forked worker process, drop the inherited exit functions, so that only the parent runs them.

    Otherwise the first child to end would delete the temporary files, and end the subprocesses, that all share.
    """
    atexit._clear()
    atexit.register(logging.shutdown)
    atexit.register(_send_telemetry)
    atexit.register(failures.flush)
    for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined] # private
        finalizer.atexit = False
    weakref.finalize._registered_with_atexit = False  # type: ignore[attr-defined]
    if "multiprocessing.util" in sys.modules:
        from multiprocessing import process, util  # noqa: PLC0415 - see above

        process._children.clear()  # type: ignore[attr-defined]
        atexit.register(util._exit_function)  # type: ignore[attr-defined]


def _send_telemetry() -> None:
    """Flush OpenTelemetry when a forked process exits, because the child has dropped OpenTelemetry's exit functions."""
    for source in ("trace.get_tracer_provider", "metrics.get_meter_provider", "_logs.get_logger_provider"):
        module, _, provider_of = source.partition(".")
        if (found := sys.modules.get(f"opentelemetry.{module}")) is not None:
            flush = getattr(getattr(found, provider_of)(), "force_flush", None)
            if flush is not None:  # the program has set one up
                flush()


# -- HTTP connections and executors ------------------------------------------------------------------


def _prepare_pools() -> Callable[[], None]:
    """Return the function with which a fork renews the HTTP connections and the executors of this process.

    Otherwise the forks would read each other's responses and results, or wait for threads that they lack.
    """
    connections = [getattr(sys.modules.get(module), name, ()) for module, name in _HTTP_CONNECTIONS.items()]
    kinds: Any = (Executor, *connections)
    found = [each for each in gc.get_objects() if issubclass(type(each), kinds)]

    def renew() -> None:
        for each in found:
            if isinstance(each, Executor):
                _renew_executor(each)
            else:
                with suppress(OSError):
                    each.close()

    return renew


def _renew_executor(pool: Any) -> None:
    """Give an executor queues of its own, and let it start new workers. There is no public way to do that."""
    if isinstance(pool, ThreadPoolExecutor):
        vars(pool).update(_work_queue=SimpleQueue(), _threads=set(), _idle_semaphore=threading.Semaphore(0))
    elif type(pool).__module__ == "concurrent.futures.process" and not pool._shutdown_thread:
        settings = pool._max_workers, pool._mp_context, pool._initializer, pool._initargs
        pool.__init__(*settings, max_tasks_per_child=pool._max_tasks_per_child)


# -- Django and SQLAlchemy ---------------------------------------------------------------------------


def prepare_databases() -> Callable[[], None]:
    """Return the function with which a fork of this process drops the connections that it has inherited."""
    if "django.core.cache" in sys.modules and is_django_set_up():
        sys.modules["django.core.cache"].close_caches()
    found: list[Any] = []
    if (sqlalchemy := sys.modules.get("sqlalchemy")) is not None:
        # SQLAlchemy keeps no list of its engines. A search in a fork would make the fork copy all shared memory.
        session = getattr(sys.modules.get("sqlalchemy.orm"), "Session", ())
        kinds = (sqlalchemy.engine.Engine, sqlalchemy.engine.Connection, session)
        found = [each for each in gc.get_objects() if issubclass(type(each), kinds)]

    def drop_inherited() -> None:
        _drop_those_of_django()
        if found:
            _drop_those_of_sqlalchemy(found)

    return drop_inherited


def _drop_those_of_django() -> None:
    for connection in django_connections():
        if connection.vendor != "sqlite" or not connection.is_in_memory_db():
            _inherited.append(connection.connection)
            connection.connection, connection.in_atomic_block = None, False
    if (postgresql := sys.modules.get("django.db.backends.postgresql.base")) is not None:
        pools = getattr(postgresql.DatabaseWrapper, "_connection_pools", {})
        _inherited.extend(pools.values())
        pools.clear()


def _drop_those_of_sqlalchemy(found: Sequence[Any]) -> None:
    """Make these engines, and the sessions and connections that use them, connect anew when they are next used."""
    classes = sys.modules["sqlalchemy"].engine
    engines = [each for each in found if isinstance(each, classes.Engine) and not _is_in_memory(each.url)]
    for engine in engines:
        _inherited.append(engine.pool)
        # SQLAlchemy has no public way to give up a connection that is in use without closing it.
        engine.pool._close_connection = lambda connection, **_: _inherited.append(connection)
        try:
            engine.dispose(close=False)
        except TypeError:  # before SQLAlchemy 1.4.33
            engine.pool = engine.pool.recreate()
    in_use = [each for each in found if isinstance(each, classes.Connection) and not each.closed]
    in_use = [each for each in in_use if each.engine in engines]
    for connection in in_use:
        connection.invalidate()
    for session in (each for each in found if not isinstance(each, classes.Engine | classes.Connection)):
        if in_use and (not hasattr(session, "in_transaction") or session.in_transaction()):  # new in version 1.4
            session.rollback()  # sends nothing over an invalid connection
    for connection in in_use:
        if hasattr(connection, "rollback"):  # new in version 2.0
            connection.rollback()


def _is_in_memory(url: Any) -> bool:
    return url.get_backend_name() == "sqlite" and url.database in {None, "", ":memory:"}
