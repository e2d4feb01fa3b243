"""The optional access log. Query strings, which may contain a ticket, and bodies are never logged."""

import re
import time
from typing import Any, Final

import gevent

from cqueue import logs
from cqueue.errors import Refused
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import path_of, safe_request_id
from cqueue.server.web.http.response import Answer
from cqueue.server.web.routes.route_spec import INDEX
from cqueue.server.web.schemas import parameters

log = logs.of(__name__)

DELAY_S_MAX: Final = 0.01
"""How long a line waits for further lines. A line that is written alone costs more than its request."""
_job_of: Final = re.compile(r"/jobs/(?:[a-z]+/)?([1-9][0-9]{0,18})(?:/|\Z)").match


class AccessLog:
    """Collects the answered requests, and logs them together. Call `flush` before the process exits."""

    def __init__(self) -> None:
        self._requests: list[tuple[float, Environ, Answer, int]] = []

    def add(self, environ: Environ, answer: Answer, taken_ns: int) -> None:
        """Log a request soon. `taken_ns` is the time since the request arrived."""
        if not self._requests:
            gevent.spawn_later(DELAY_S_MAX, self.flush)
        self._requests.append((time.time(), environ, answer, taken_ns))

    def flush(self) -> None:
        """Write the lines that wait."""
        requests, self._requests, lines = self._requests, [], []
        for at_s, environ, answer, taken_ns in requests:
            fields = {
                "method": environ["REQUEST_METHOD"],
                "path": path_of(environ),
                "status": int(answer.status[:3]),
                "ms": (taken_ns + 50_000) // 100_000 / 10,
                "address": environ.get("REMOTE_ADDR", "-"),
            }
            lines.append((at_s, with_identifiers(fields, environ, answer)))
        log.info_each("request_answered", lines)


def with_identifiers(fields: dict[str, Any], environ: Environ, answer: Answer) -> dict[str, Any]:
    """Add request_id, job_id, index and consumer to the fields of a log line, each if the request has it."""
    headers, given_id = f"\n{answer.lines}", environ.get("HTTP_X_REQUEST_ID")
    if request_id := _value(headers, "\nX-Request-Id: ") or (given_id and safe_request_id(given_id)):
        fields["request_id"] = request_id
    if job := _job_of(_value(headers, "\nLocation: ") or environ["PATH_INFO"]):
        fields["job_id"] = int(job[1])
    if index := _value(headers, f"\n{INDEX}: "):
        fields["index"] = int(index)
    try:
        if consumer := parameters.consumer(environ):
            fields["consumer"] = consumer
    except Refused:
        pass  # an invalid name is not logged
    return fields


def _value(headers: str, start: str) -> str:
    return headers.partition(start)[2].partition("\r")[0]
