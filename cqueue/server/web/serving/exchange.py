"""Answers the requests of one connection, in gevent's event loop as long as nothing blocks, and caches request heads.

`request_reader.py` explains how a request reaches the event loop or the connection's greenlet. In both cases the answer
comes from the same generator, the `Handling` that `Front.steps` returns. This generator never blocks. It yields an
`Ask` when it needs a reply of the replica, and a function when it has work that may block. So the event loop can run
it, which is cheaper: waking a greenlet for each request and reply takes as much CPU time as the rest of a short
request.

A request whose head is in the cache `KnownHeads` takes this way:

1. In the event loop, `begin` creates the generator and runs it up to its first `yield`.
2. If the generator yields an `Ask`, the exchange posts that request to the replica and returns to the event loop.
3. The link to the replica later calls `switch` with the reply, or `throw` with an error, and the generator continues.
   The methods have these names so that the link can treat an exchange like a waiting greenlet.
4. If the generator yields a function, such as a handler that Flask calls, `RequestReader.go_on` wakes the greenlet. The
   greenlet calls the function, runs the generator to its end, and writes the answer.
5. If the generator returns its answer in the event loop, `_finish` writes as much as the socket accepts at once. The
   greenlet is woken only if bytes remain to be written, or if the connection ends.

If a request with a large body has to wait for its permit, the greenlet runs its generator from the start.

Any other request, such as one with a new head or with a body that arrives slowly, is parsed in the greenlet. There
`answer` adds the head to the cache, runs the generator to its end with `complete`, and writes the answer.

A connection has one request at a time: the reader takes the next request only after the answer is written.
"""

import re
from collections.abc import Callable, Sequence
from functools import partial
from io import BytesIO
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple

from cqueue.errors import CqueueError
from cqueue.server.node.spool import SMALL_BYTES, Spooled
from cqueue.server.web.http import permits
from cqueue.server.web.http.connection import CLIENT
from cqueue.server.web.http.request_body import BODY, RECEIVED, is_plain
from cqueue.server.web.http.response import Answer, begin_writing, take_bytes, write, write_rest
from cqueue.server.web.replica.link import Ask, Blocking, ReplicaReply, complete
from cqueue.server.web.routes.route_spec import Route
from cqueue.server.web.schemas.parameters import DEQUEUE_KEY, KEY
from cqueue.server.web.serving.front import Front
from cqueue.server.web.serving.request_reader import Request, RequestReader

KEPT_MAX: Final = 512
"""The maximum number of request heads in a cache. A full cache is cleared."""
KEPT_BYTES_MAX: Final = 8 * 1024
"""Request heads with more bytes than this are not cached. A JWT with many claims takes several kB."""
REST_BYTES_MAX: Final = 1024 * 1024
"""Larger bodies are read by the greenlet, if they do not arrive with their heads."""
UNKNOWN_REST_BYTES_MAX: Final = 16 * 1024
"""The same for a caller without a known token. The greenlet refuses such a caller before it reads the body."""

_OF_PROXY: Final = "HTTP_X_FORWARDED_FOR"
_job: Final = re.compile(rb"[A-Z]{3,6} /jobs/([1-9][0-9]{0,17})[/ ?]").match
_around_key: Final = re.compile(
    rb"dempotency-[Kk]ey: (?<=\r\n[Ii]dempotency-[Kk]ey: )([!-~]{1,300})"
    rb"(?:\r\n[Ii]dempotency-[Aa]waited: ([0-9]{1,15}))?(?=\r\n)"
).split
"""Splits a head into [bytes before, key, awaited number, bytes after]. `re` is quickest to find a fixed beginning."""
_varying: Final = re.compile(
    r"\r\n([Ii](?ai:dempotency-(?:key|awaited))|[Cc](?ai:ontent-length|onsumer-(?:load|sequence))|"
    r"[Aa](?ai:uthorization|(?:mz|ws)-sdk-invocation-id|mz-sdk-request)|[Dd](?ai:equeue-key)|[Tt](?ai:raceparent)|"
    r"[Xx](?ai:-request-id|-amz-date|-amz-content-sha256|-forwarded-for)):[ \t]*+([ -~]*[!-~])[ \t]*+(?=\r\n)"
).split
"""Splits a head at the headers whose values change between requests: [text, name, value, text, name, value, ...].

The first letters stand apart, because `re` then skips the other alternatives without trying them.
"""
_LENGTH_DIGITS_MAX: Final = 18


class Exchange:
    """Answers the requests of one connection, one at a time. It is the `Receiver` of the replica's replies to them."""

    def __init__(self, heads: KnownHeads, reader: RequestReader, peer: dict[str, Any]) -> None:
        self._heads, self._front, self._reader, self._peer = heads, heads.front, reader, peer
        self._link = heads.front.link
        self._steps: Any = None
        self._environ: object = None
        self._request_id = 0

    def begin(self, data: bytes) -> bool | None:
        """Start to answer the raw request `data` in the event loop, and return True if that is possible.

        Return False if the greenlet has to parse the request, and None if the rest of its body has to arrive first.
        """
        known = self._heads.find(data, self._peer, self._reader.spooled)
        if not isinstance(known, tuple):
            self._reader.missing_bytes = known
            return None if known else False
        environ, route, values, closes = known
        self._reader.expects_request = _OF_PROXY in environ
        if closes:
            self._reader.ends = True
        self._environ = environ  # Freeing it takes time, for which the client need not wait.
        self._steps = steps = self._front.steps(environ, route, values)
        if self._reader.spooled:
            self._reader.spooled.clear()
        if RECEIVED in environ:
            self._reader.go_on(partial(self._complete, None))
        else:
            self._go_on(steps.send, None)
        return True

    def answer(self, request: Request, server: Any) -> None:
        """Answer a parsed request in the connection's greenlet. `server` is the address of the listening socket."""
        environ = request.environ(self._peer, server)
        self._reader.expects_request = _OF_PROXY in environ
        route, values = self._front.find(environ)
        self._heads.remember(request, environ, route, values)
        answer = complete(self._link, self._front.steps(environ, route, values))
        self._write(answer, closes=request.should_close(), version=environ["SERVER_PROTOCOL"])

    def switch(self, reply: ReplicaReply) -> None:
        """Resume the handling of the current request with the replica's reply."""
        self._go_on(self._steps.send, reply)

    def throw(self, error: CqueueError) -> None:
        """Raise `error` in the handling of the current request, because the replica will not reply."""
        self._go_on(self._steps.throw, error)

    def close(self) -> None:
        """Abandon the current request if it is unanswered, and cancel its pending request to the replica."""
        self._link.cancel(self._request_id)
        if self._steps is not None:
            self._steps.close()
            self._environ = None

    def _go_on(self, resume: Callable[[Any], Any], outcome: Any) -> None:
        try:
            asked = resume(outcome)
            if type(asked) is Ask:
                self._request_id = self._link.post(
                    self, asked.kind, asked.body, asked.wait_ms, asked.caller, is_last=True
                )
            else:
                self._reader.go_on(partial(self._complete, asked))
        except StopIteration as end:
            self._finish(end.value)
        except CqueueError as error:
            self.throw(error)
        except Exception as error:  # noqa: BLE001 - the greenlet logs it
            self._reader.fail(error)

    def _finish(self, answer: Answer) -> None:
        if answer.parts is not None:
            self._reader.go_on(partial(self._write, answer))
            return
        data = take_bytes(answer, closes=self._reader.ends)
        try:
            sent = self._reader.send_now(data)
        except OSError:
            sent = 0
        self._steps = self._environ = None  # so that an idle connection keeps no request in memory
        rest = begin_writing(self._reader.sock, data, sent) if sent < len(data) else None
        self._reader.go_on(None if rest is None else partial(write_rest, self._reader.sock, answer, rest))

    def _complete(self, asked: Blocking | None) -> None:
        self._write(complete(self._link, self._steps, asked))

    def _write(self, answer: Answer, *, closes: bool = False, version: str = "HTTP/1.1") -> None:
        self._steps = self._environ = None
        if write(self._reader.sock, answer, closes=closes or self._reader.ends, version=version):
            self._reader.ends = True


class Known(Struct, frozen=True):
    """The route and headers parsed from one request head, cached for later requests with the same head.

    length: the size of the body in bytes.
    closes: whether the connection is closed after the response.
    environ: the text entries of the WSGI environment, without objects such as the socket and the body.
    values: the variables of the path.
    action: the part of the path after a job id, such as "/conclude", or None if the path has no job id.
    is_plain: whether the body's size and content type are acceptable, so that they need no further check.
    """

    length: int
    closes: bool
    environ: dict[str, Any]
    route: Route
    values: tuple[Any, ...]
    action: str | None
    is_plain: bool


class KnownHeads:
    """Caches the WSGI environment and the route of each request head that this process has parsed.

    Clients repeat their heads, apart from the id of a job in the path and a few header values. Parsing a head takes
    longer than the rest of a short request, whereas a look-up takes a small part of that time.

    _heads: keyed by the bytes of the head, or by the bytes before and after its job id or its idempotency key.
    _forms: keyed by the head without the header values that change between requests (`_varying`). Each entry also has
        the WSGI names of these headers.
    """

    def __init__(self, front: Front, body_bytes_max: int) -> None:
        self.front = front
        self._body_bytes_max = body_bytes_max
        self._rest_bytes_max = min(REST_BYTES_MAX, body_bytes_max)
        self._heads: dict[Any, Known] = {}
        self._forms: dict[Any, tuple[Known, list[str]]] = {}

    def find(
        self, data: bytes, peer: dict[str, Any], rest: Sequence[Spooled] = ()
    ) -> tuple[dict[str, Any], Route, tuple[Any, ...], bool] | int:
        """Look the raw request `data` up in the cache, and return (environment, route, path variables, closes).

        `closes` says whether the connection ends after the response. The result is 0 if the request has to be parsed.
        If the event loop can wait for the rest of the body, which many clients send separately, the result is the
        number of missing bytes. `peer` has the environment entries of the connection. `rest` has further parts of a
        large request.
        """
        end = data.find(b"\r\n\r\n") + 4
        key: Any = data[:end]
        known = self._heads.get(key)
        job = idempotency_key = awaited = None
        if known is None:
            head = key
            job = _job(head)
            if job is not None:
                before, after = job.span(1)
                key = head = data[:before], data[after:end]
            elif len(parts := _around_key(head, 1)) > 1:
                front, idempotency_key, awaited, back = parts
                key = front, awaited is None, back
            known = self._heads.get(key)
            if known is None and end <= KEPT_BYTES_MAX:  # Only the parser checks the limit on a header's length.
                known = self._recognised(head, key)
        if known is None:
            return 0
        length, closes, shared, route, values, action, is_plain = astuple(known)
        missing_bytes = end + length - len(data) - (_size_of(rest) if rest else 0)
        if missing_bytes:
            return max(missing_bytes, 0) if self._may_wait_for_body(known) else 0
        environ = shared | peer
        if job is not None:
            job_id = int(job[1])
            environ["PATH_INFO"], values = f"/jobs/{job_id}{action}", (job_id,)
        elif idempotency_key is not None:
            environ[KEY] = idempotency_key.decode()
            if awaited is not None:
                environ["HTTP_IDEMPOTENCY_AWAITED"] = awaited.decode()
        if length > SMALL_BYTES or rest:
            _add_large_body(environ, data[end:], rest, known)
        elif is_plain:
            environ[BODY] = data[end:]
        else:
            environ["wsgi.input"] = BytesIO(data[end:])
        return environ, route, values, closes

    def _may_wait_for_body(self, known: Known) -> bool:
        if known.length > self._rest_bytes_max or "HTTP_EXPECT" in known.environ:
            return False
        return known.length <= UNKNOWN_REST_BYTES_MAX or self.front.admission.knows_caller(known.environ)

    def _recognised(self, head: Any, key: Any) -> Known | None:
        """Find a cached head that differs only in values such as `Content-Length`, and cache the result under `key`."""
        form, given = _form(head)
        found = self._forms.get(form)
        if found is None:
            return None
        known, names = found
        environ = known.environ.copy()
        for at, name in enumerate(names):
            environ[name] = given[at]
        length = environ.get("CONTENT_LENGTH", "0")
        if not length.isdecimal() or len(length) > _LENGTH_DIGITS_MAX:
            return None
        plain = is_plain(environ, self._body_bytes_max)
        known = Known(
            length=int(length),
            closes=known.closes,
            environ=environ,
            route=known.route,
            values=known.values,
            action=known.action,
            is_plain=plain,
        )
        is_unique = DEQUEUE_KEY in environ or (KEY in environ and key is head)
        if not is_unique:
            self._keep(self._heads, key, known)
        return known

    def remember(self, request: Request, environ: dict[str, Any], route: Route, values: tuple[Any, ...]) -> None:
        """Cache the head of a parsed request, unless the head is too long or unsuitable, as with a chunked body."""
        if not 0 < len(request.head) <= KEPT_BYTES_MAX or "HTTP_TRANSFER_ENCODING" in environ:
            return
        head: bytes = request.head
        key: Any = head
        action, job = None, _job(head) if values else None
        if job is not None:
            key = head[: job.start(1)], head[job.end(1) :]
            action = environ["PATH_INFO"].removeprefix(f"/jobs/{values[0]}")
        shared = {name: text for name, text in environ.items() if isinstance(text, str)}
        length, plain = int(environ.get("CONTENT_LENGTH") or 0), is_plain(environ, self._body_bytes_max)
        known = Known(
            length=length,
            closes=request.asks_to_close(),
            environ=shared,
            route=route,
            values=values,
            action=action,
            is_plain=plain,
        )
        self._keep(self._heads, key, known)
        form, given = _form(key)
        names = list(map(_wsgi_name, form[2::2]))
        if list(map(environ.get, names)) == given:  # else a header was repeated
            self._keep(self._forms, form, (known, names))

    def _keep(self, memory: dict[Any, Any], key: Any, known: object) -> None:
        if len(memory) >= KEPT_MAX:
            memory.clear()
        memory[key] = known


def _size_of(parts: Sequence[Spooled]) -> int:
    return sum([part.size for part in parts])


def _add_large_body(environ: dict[str, Any], start: bytes, rest: Sequence[Spooled], known: Known) -> None:
    """Add a body with its permit if that begins at once, and else as pieces."""
    if known.is_plain and permits.of_process.has_capacity(known.length):
        environ[permits.PERMIT] = permits.of_process.ask(known.length, environ.get(CLIENT))
        environ[BODY] = b"".join([start, *[part.read() for part in rest]])
    else:
        environ[RECEIVED] = [Spooled(start), *rest]


def _form(key: Any) -> tuple[tuple[Any, ...], list[str]]:
    """Split a head into what clients repeat, as (bytes before a job id, text, name, text, ...), and the values."""
    line, head = (b"", key) if isinstance(key, bytes) else key
    parts = _varying(head.decode("latin-1"))
    given = parts[2::3]
    del parts[2::3]
    return (line, *parts), given


def _wsgi_name(header: str) -> str:
    name = header.upper().replace("-", "_")
    return name if name == "CONTENT_LENGTH" else f"HTTP_{name}"
