"""Makes a fork give up the exit functions, executors and connections of its parent, for `cqueue.worker.preloading`.

No library is imported unless the program has imported it, and versions below cqueue's lowest have to work, too.
"""

import atexit
import gc
import logging
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Final

_HTTP_CONNECTIONS: Final = {"http.client": "HTTPConnection", "httpcore": "HTTP11Connection"}
"""By module, the connections of requests, urllib3 and boto3, and of httpx. Their pools replace a closed connection."""
inherited: Final[list[object]] = []
"""The connections of the parent process. They are kept, because closing or freeing one would end it there, too."""

# -- exit functions ----------------------------------------------------------------------------------


def drop_exit_functions(flush_errors: Callable[[], None]) -> None:
    """In a forked worker process, drop the inherited exit functions, so that only the parent runs them.

    Otherwise the first child to end would delete the temporary files, and end the subprocesses, that all share.
    """
    atexit._clear()
    atexit.register(logging.shutdown)
    atexit.register(_send_telemetry)
    atexit.register(flush_errors)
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


def prepare_pools() -> Callable[[], None]:
    """Return the function with which a fork renews the HTTP connections and the executors of this process.

    Otherwise the forks would read each other's responses and results, or wait for threads that they lack.
    """
    connections = [getattr(sys.modules.get(module), name, ()) for module, name in _HTTP_CONNECTIONS.items()]
    kinds: Any = (Executor, *connections)
    found = [each for each in gc.get_objects() if issubclass(type(each), kinds)]

    def renew() -> None:
        _forget_fork_server()
        for each in found:
            if isinstance(each, Executor):
                _renew_executor(each)
            else:
                with suppress(OSError):
                    each.close()

    return renew


def _forget_fork_server() -> None:
    """Let `multiprocessing` start a new fork server. It would fail to check the old one, which is not its child."""
    if (module := sys.modules.get("multiprocessing.forkserver")) is not None:
        module._forkserver._forkserver_pid = None


def _renew_executor(pool: Any) -> None:
    """Give an executor queues of its own, and let it start new workers. There is no public way to do that."""
    if isinstance(pool, ThreadPoolExecutor):
        vars(pool).update(_work_queue=SimpleQueue(), _threads=set(), _idle_semaphore=threading.Semaphore(0))
    elif type(pool).__module__ == "concurrent.futures.process" and not pool._shutdown_thread:
        settings = pool._max_workers, pool._mp_context, pool._initializer, pool._initargs
        pool.__init__(*settings, max_tasks_per_child=pool._max_tasks_per_child)


# -- Django and SQLAlchemy ---------------------------------------------------------------------------


def drop_django_connections(connections: Sequence[Any]) -> None:
    """Make these connections, and Django's pools, connect anew when they are next used."""
    for connection in connections:
        if connection.vendor != "sqlite" or not connection.is_in_memory_db():
            inherited.append(connection.connection)
            connection.connection, connection.in_atomic_block = None, False
    if (postgresql := sys.modules.get("django.db.backends.postgresql.base")) is not None:
        pools = getattr(postgresql.DatabaseWrapper, "_connection_pools", {})
        inherited.extend(pools.values())
        pools.clear()


def drop_sqlalchemy_connections(found: Sequence[Any]) -> None:
    """Make these engines, and the sessions and connections that use them, connect anew when they are next used.

    An engine for in-memory SQLite keeps its connection. This process's copy of a session that was in a transaction is
    rolled back.
    """
    classes = sys.modules["sqlalchemy"].engine
    engines = [each for each in found if isinstance(each, classes.Engine) and not _is_in_memory(each.url)]
    for engine in engines:
        inherited.append(engine.pool)
        # SQLAlchemy has no public way to give up a connection that is in use without closing it.
        engine.pool._close_connection = lambda connection, **_: inherited.append(connection)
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
