"""Turns error responses into exceptions, and names the error codes on which clients act."""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from cqueue.client.transport.sends import Response, SendOutcome
from cqueue.client.transport.sessions import AWAITED
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable

UNREACHABLE: Final = "unreachable"
"""The error code when no connection could be opened."""
NO_ANSWER: Final = "no_answer"
"""The error code when a connection was lost or timed out."""
NOT_UPGRADED: Final = "not_upgraded"
"""The error code when a node of the cluster runs a version that does not support the request."""
INVALID_TOKEN: Final = "invalid_token"  # noqa: S105 - no secret
"""The error code when a token is unknown, or has expired."""
MAY_WANT_TLS: Final = "http_400"
"""The error code with which a node with TLS refuses plain HTTP."""
NODE_CODES: Final = frozenset(
    (
        "unauthenticated",
        INVALID_TOKEN,
        "insufficient_scope",
        "not_found",
        "schedule_not_found",
        "too_many_failures",  # a refusal only to the commands for operators, which do not wait for its end
        "body_too_large",
        "events_off",
        "invalid_field",
        "method_not_allowed",
        "unknown_verb",
        MAY_WANT_TLS,
    )
)
"""The refusals that can stem from one node's tokens, settings or version. What a token may not see is not found."""

FOREIGN: Final = "http_"
"""Starts the error code of a response from a server that is no cqueue node. The status follows: `http_502`."""
TOO_LARGE: Final = frozenset(("body_too_large", f"{FOREIGN}413"))
MISDIRECTED: Final = frozenset(f"{FOREIGN}{status}" for status in (200, 404))
"""The error codes which show that a request reached some other web server instead of a node."""

SILENCE: Final = frozenset((UNREACHABLE, NO_ANSWER))
_SERVER_FAULT: Final = 500
_UNAVAILABLE: Final = 503
_TOO_MANY: Final = 429
_NOT_FORWARDED: Final = frozenset((408, 425))
"""Statuses with which a proxy says that it did not forward a request. Source: RFC 9110, 15.5.9; RFC 8470, 5.2."""


class _Problem(Struct):
    """The fields of a problem document (RFC 9457) that callers see."""

    detail: str
    code: str
    request_id: str | None = None
    pointer: str | None = None


_read = msgspec.json.Decoder(_Problem).decode


def failure_of(reply: Response) -> CqueueError:
    """Return the exception for an error response.

        503 from a node            Unavailable       nothing was done: retry on another node
        any other 5xx              OutcomeUnknown    it may have been done
        Retry-After, 429           Unavailable       nothing was done
        408, 425 from a proxy      Unavailable       nothing was done: the proxy did not forward the request
        anything else              Refused           do not retry

    A proxy's 5xx says nothing about the node behind it, even with `Retry-After` (RFC 9110, 10.2.3).
    """
    status = reply.status
    headers = reply.headers
    body = reply.body
    try:
        problem = _read(body)
    except msgspec.DecodeError:
        request_id = headers.get("x-request-id")
        doubt = ", so a change may still take effect" if status >= _SERVER_FAULT else ""
        problem = _Problem(
            f"the server responded with status {status}, but not in cqueue's error format{doubt}; check the address and"
            " any proxy",
            f"{FOREIGN}{status}",
            request_id,
        )
    detail = problem.detail
    code = problem.code
    request_id = problem.request_id
    retry_after = headers.get("retry-after")
    is_foreign = code.startswith(FOREIGN)
    is_node_unavailable = status == _UNAVAILABLE and not is_foreign
    if status >= _SERVER_FAULT and not is_node_unavailable:
        return OutcomeUnknown(detail, code=code, request_id=request_id)
    invites_retry = retry_after is not None or status in {_UNAVAILABLE, _TOO_MANY}
    was_not_forwarded = is_foreign and status in _NOT_FORWARDED
    if invites_retry or was_not_forwarded:
        seconds = 1
        if retry_after is not None and retry_after.isdecimal():  # A proxy may send a date instead of seconds.
            seconds = int(retry_after)
        return Unavailable(detail, code=code, request_id=request_id, retry_after_s=seconds)
    return Refused(detail, code=code, pointer=problem.pointer, request_id=request_id)


def is_stored(sent: Mapping[str, str], refusal: SendOutcome) -> bool:
    """Whether the cluster has stored its refusal of a request with the headers `sent`, and so refuses late copies too.

    A cluster stores refusals under the keys of sessions. Only a refusal that has passed the log has a log index.
    """
    return AWAITED in sent and isinstance(refusal, Response) and "x-cqueue-index" in refusal.headers


def is_timeout(error: BaseException) -> bool:
    """Whether a request has failed only because the client gave up waiting for its response."""
    return isinstance(error, OutcomeUnknown) and isinstance(error.__cause__, TimeoutError)


def is_deferred(error: CqueueError) -> bool:
    """Whether a node has responded that it cannot serve a request now, and has found no fault with its token."""
    is_from_node = error.code not in SILENCE and not error.code.startswith(FOREIGN)
    return is_from_node and not isinstance(error, Refused) and error.code != "too_many_failures"
