"""Serves the metrics of an outbox to Prometheus.

A scrape counts the rows over a connection of its own, so the figures stay true while the relay waits for the nodes.
If the database does not answer, or hides its rows, the response has only `READABLE`, with the value 0.
"""

import time
from contextlib import closing, suppress
from threading import Lock, Thread
from typing import Final

from cqueue import logs
from cqueue.relay.database import Blocked, has_creation_times
from cqueue.relay.postgresql import PostgreSQL
from cqueue.relay.sqlite import SQLite

log = logs.of("cqueue.relay")

COUNT_S: Final = 5.0
"""How long a count serves further scrapes, and how long a scrape waits for the count of another scrape."""
METRICS: Final = {
    "cqueue_outbox_rows": "Outbox rows that are waiting to be relayed.",
    "cqueue_outbox_oldest_age_seconds": "Age of the oldest waiting outbox row.",
    "cqueue_outbox_rows_set_aside": "Outbox rows that have an error.",
}
"""The name and help text of each metric, in the order of the columns that `Metrics._count` selects."""
READABLE: Final = "cqueue_relay_outbox_readable"
_READABLE_HELP: Final = "1 if the relay can count the rows of its outbox, and 0 otherwise."


def _gauge(name: str, meaning: str, figure: float) -> bytes:
    return f"# HELP {name} {meaning}\n# TYPE {name} gauge\n{name} {figure:.15g}\n".encode()


class Metrics:
    """The metrics of the outbox in the database at `url`."""

    def __init__(self, kind: type[SQLite | PostgreSQL], url: str) -> None:
        self._kind, self._url = kind, url
        self._errors = (kind.errors(), Blocked)
        self._counting = Lock()
        self._text = b""
        self._count_at_s = 0.0

    def serve(self, host: str, port: int) -> None:
        """Answer every path at this address with the metrics, in a thread. Raises `OSError` if the address is taken."""
        from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer  # noqa: PLC0415 - only with this option

        metrics = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                text = metrics.text()
                with suppress(ConnectionError):  # the scraper has timed out
                    self.send_response(200)
                    self.send_header("Content-Type", "text/plain; version=0.0.4")
                    self.send_header("Content-Length", str(len(text)))
                    self.end_headers()
                    self.wfile.write(text)

            def log_message(self, *_: object) -> None:
                """Log no requests."""

        Thread(target=ThreadingHTTPServer((host, port), Handler).serve_forever, daemon=True).start()

    def text(self) -> bytes:
        """The metrics in Prometheus's format, at most `COUNT_S` old."""
        if not self._counting.acquire(timeout=COUNT_S):
            return _gauge(READABLE, _READABLE_HELP, 0)
        try:
            if time.monotonic() >= self._count_at_s:
                self._text = self._count()
                self._count_at_s = time.monotonic() + COUNT_S
            return self._text
        finally:
            self._counting.release()

    def _count(self) -> bytes:
        try:
            with closing(self._kind(self._url)) as database:
                database.check_access()
                has_ages = has_creation_times(database)
                age = self._kind.oldest_age_s if has_ages else "NULL"
                query = f"SELECT COUNT(*) - COUNT(error), {age}, COUNT(error) FROM cqueue_outbox"  # noqa: S608 - constants
                figures = database.execute(query).fetchone()
        except self._errors as error:
            log.warning("database_failed", error=" ".join(str(error).split()))
            return _gauge(READABLE, _READABLE_HELP, 0)
        gauges = [_gauge(*metric, float(figure or 0)) for metric, figure in zip(METRICS.items(), figures, strict=True)]
        if not has_ages:
            del gauges[1]  # An age of 0 would look healthy.
        return b"".join([*gauges, _gauge(READABLE, _READABLE_HELP, 1)])
