"""The table of error codes with their HTTP statuses, and their JSON form (RFC 9457).

No other module knows the HTTP status of an error. `type` is `urn:cqueue:problem:<code>`, a name and not an address;
docs/reference/errors.md describes each code. Clients decide by status and headers alone: with `Retry-After`, retry
after that time; 504 means that the outcome is unknown; every other error is final.
"""

import re
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, Final
from urllib.parse import quote

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from cqueue.errors import CqueueError, Unavailable
from cqueue.server.node.ipc import decode_failure

CONTENT_TYPE: Final = "application/problem+json"


@dataclass(frozen=True, slots=True)
class Kind:
    """The HTTP status, title and headers of one error code.

    retry_after_s: the default value of `Retry-After`, or None if a retry does not help.
    headers: the headers that this error has in addition to the headers of every error.
    """

    status: int
    title: str
    retry_after_s: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict)


def _challenge(parameters: str = "") -> Mapping[str, str]:
    """Build the `WWW-Authenticate` header for an error that another token may resolve (RFC 6750, 3)."""
    return {"WWW-Authenticate": f'Bearer realm="cqueue"{parameters}'}


KINDS: Final[dict[str, Kind]] = {
    "invalid_json": Kind(400, "The body is not valid JSON"),
    "invalid_http": Kind(400, "Invalid HTTP request"),
    "invalid_handshake": Kind(400, "Invalid WebSocket handshake", headers={"Sec-WebSocket-Version": "13"}),
    "unauthenticated": Kind(401, "Authentication required", headers=_challenge()),
    "invalid_token": Kind(401, "The token is invalid", headers=_challenge(', error="invalid_token"')),
    "insufficient_scope": Kind(
        403, "The token does not allow this call", headers=_challenge(', error="insufficient_scope"')
    ),
    "origin_not_allowed": Kind(403, "The web page's origin is not allowed"),
    "not_found": Kind(404, "Not found"),
    "events_off": Kind(404, "Events are turned off on this node"),
    "queue_not_found": Kind(404, "Queue not found"),
    "schedule_not_found": Kind(404, "Schedule not found"),
    "limit_not_found": Kind(404, "Shared limit not found"),
    "unknown_verb": Kind(404, "Unknown verb"),
    "method_not_allowed": Kind(405, "Method not allowed"),
    "too_slow": Kind(408, "The request arrived too slowly"),
    "not_in_progress": Kind(409, "No consumer holds the job"),
    "change_in_progress": Kind(409, "Another membership change is in progress", 1),
    "last_member": Kind(409, "This node is the only member"),
    "leader_known": Kind(409, "The cluster still has a leader"),
    "more_data_elsewhere": Kind(409, "Another member has more data"),
    "lease_lost": Kind(409, "The lease is no longer valid"),
    "token_required": Kind(409, "The lease token is required"),
    "already_finished": Kind(409, "The job is finished"),
    "not_dead": Kind(409, "The job is not dead"),
    "step_exists": Kind(409, "The step is already stored with a different value"),
    "step_not_found": Kind(409, "The job has no such step"),
    "cleanup_begun": Kind(409, "The clean-up of the job has started"),
    "cleanup_pending": Kind(409, "The clean-up of the job has not ended"),
    "steps_full": Kind(409, "The job has too many steps"),
    "no_receiver": Kind(409, "No unfinished job holds the unique key"),
    "unique_key_taken": Kind(409, "Another job has this unique key"),
    "in_progress": Kind(409, "The job is held by a consumer"),
    "asleep": Kind(409, "The job sleeps, or waits for an answer"),
    "attempts_used": Kind(409, "The new max_attempts would leave the job no attempts"),
    "queue_not_empty": Kind(409, "The queue is not empty"),
    "parent_not_found": Kind(409, "A dependency was not found"),
    "too_many_queues": Kind(409, "Too many queues"),
    "too_many_schedules": Kind(409, "Too many schedules"),
    "too_many_limits": Kind(409, "Too many shared limits"),
    "several_clusters": Kind(409, "The request spans several clusters"),
    "last_unfinished": Kind(409, "The schedule's last job is unfinished"),
    "no_cluster": Kind(409, "This node is not part of a cluster"),
    "no_majority": Kind(409, "The membership change would leave no available majority"),
    "not_caught_up": Kind(409, "The node did not catch up with the leader"),
    "gone": Kind(410, "The job is no longer stored"),
    "events_gone": Kind(410, "The events are no longer stored"),
    "body_too_large": Kind(413, "The body is too large"),
    "uri_too_long": Kind(414, "The request line is too long"),
    "unsupported_media_type": Kind(
        415, "Unsupported media type", headers={"Accept-Encoding": "identity"}
    ),  # RFC 9110, 15.5.16
    "invalid_field": Kind(422, "Invalid field"),
    "key_reused": Kind(422, "The idempotency key belongs to another request"),
    "upgrade_required": Kind(  # RFC 6455, 4.4
        426, "WebSocket upgrade required", headers={"Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
    ),
    "too_many_failures": Kind(429, "Too many invalid tokens", 6),
    "too_many_requests": Kind(429, "Too many requests", 1),
    "headers_too_large": Kind(431, "The headers are too large"),
    "internal": Kind(500, "Internal error"),
    "unsupported_transfer_coding": Kind(501, "Unsupported transfer coding"),
    "queue_full": Kind(503, "The queue is full", 5),
    "mailbox_full": Kind(503, "The job cannot take a message now", 1),
    "disk_full": Kind(503, "Too little free disk space", 5),
    "keys_full": Kind(503, "Too many idempotency keys are stored", 5),
    "too_many_followers": Kind(503, "Too many event subscribers", 1),
    "too_many_waiting": Kind(503, "Too many clients are waiting", 5),
    "overloaded": Kind(503, "The node is overloaded", 2),
    "busy": Kind(503, "The node is already running this operation", 5),
    "backup_failed": Kind(503, "The backup failed", 10),
    "index_not_reached": Kind(503, "This node has not applied the requested log index yet", 1),
    "not_upgraded": Kind(503, "A member runs an older version", 5),
    "no_leader": Kind(503, "The cluster has no leader", 1),
    "not_ready": Kind(503, "This node is not ready", 1),
    "shutting_down": Kind(503, "This node is shutting down", 1),
    "outcome_unknown": Kind(504, "The outcome of the request is unknown"),
}

CODE_BY_STATUS: Final = {404: "not_found", 405: "method_not_allowed", 413: "body_too_large"}
"""Error codes for the statuses that Flask raises."""
_PLAIN_PATH: Final = re.compile("[a-z0-9/]*")
_REQUEST_ID = re.compile(r"[A-Za-z0-9._:/+=@~-]{1,128}")


class Problem(Exception):
    """An error to return to the client. `index` is the log index that the error reflects, if the replica sent one."""

    def __init__(
        self,
        code: str,
        detail: str,
        *,
        pointer: str | None = None,
        retry_after_s: int | None = None,
        index: int | None = None,
    ) -> None:
        super().__init__(detail)
        self.code = code if code in KINDS else "internal"
        self.detail = detail
        self.pointer = pointer
        self.retry_after_s = retry_after_s
        self.index = index

    @classmethod
    def of(cls, error: CqueueError) -> Problem:
        """Make a `Problem` with the code, detail and retry time of a `CqueueError`."""
        retry_after_s = error.retry_after_s if isinstance(error, Unavailable) else None
        return cls(error.code, error.detail, pointer=error.pointer, retry_after_s=retry_after_s)

    @classmethod
    def of_failure(cls, data: bytes, index: int) -> Problem:
        """Make a `Problem` from the encoded `Failure` that the replica sent instead of a result."""
        failure = decode_failure(data)
        return cls(failure.code, failure.detail, retry_after_s=failure.retry_after_s, index=index)


class ProblemBody(Struct, omit_defaults=True):
    """An error (RFC 9457). `pointer` is a JSON pointer (RFC 6901) into the request's body."""

    type: Annotated[
        str,
        Meta(description="`urn:cqueue:problem:` followed by the error code", examples=["urn:cqueue:problem:not_found"]),
    ]
    title: Annotated[str, Meta(description="a short, human-readable summary of the error", examples=["Not found"])]
    status: Annotated[int, Meta(description="the HTTP status", examples=[404])]
    detail: Annotated[str, Meta(description="human-readable details of this error", examples=["there is no job 17"])]
    instance: Annotated[str, Meta(description="the path of the request", examples=["/jobs/17"])]
    code: Annotated[str, Meta(description="the stable, machine-readable error code", examples=["not_found"])]
    request_id: Annotated[
        str, Meta(description="identifies this request in the node's log", examples=["a5976c7d52e56eaa"])
    ]
    pointer: (
        Annotated[
            str,
            Meta(
                description="a JSON pointer (RFC 6901) to the invalid part of the request body",
                examples=["/3/priority"],
            ),
        ]
        | UnsetType
    ) = UNSET


_encode = msgspec.json.Encoder().encode


def request_id_of(environ: dict[str, Any]) -> str:
    """The client's `X-Request-Id` if it is safe to echo in responses and logs, else a new random id."""
    return safe_request_id(environ.get("HTTP_X_REQUEST_ID", "")) or new_request_id()


def safe_request_id(given: str) -> str | None:
    """Return the client's request id if it is short and has only characters that are safe to echo, else None."""
    return given if _REQUEST_ID.fullmatch(given) else None


def new_request_id() -> str:
    """Make a random request id of 16 hexadecimal digits."""
    return secrets.token_hex(8)


def path_of(environ: dict[str, Any]) -> str:
    """The request's path, percent-encoded again. WSGI passes the path decoded, as Latin-1."""
    path: str = environ["PATH_INFO"]
    return path if _PLAIN_PATH.fullmatch(path) else quote(path, encoding="latin-1")


def render(problem: Problem, path: str, request_id: str) -> tuple[int, list[tuple[str, str]], bytes]:
    """Build the error response for a problem as `(status, headers, body)`. `path` is the request's decoded path."""
    kind = KINDS[problem.code]
    headers = [("Content-Type", CONTENT_TYPE), ("X-Request-Id", request_id)]
    retry_s = retry_after_s(problem)
    if retry_s is not None:
        headers.append(("Retry-After", str(retry_s)))
    headers += kind.headers.items()
    if problem.index is not None:
        headers.append(("X-Cqueue-Index", str(problem.index)))
    return kind.status, headers, body_of(problem, path, request_id) + b"\n"


def retry_after_s(problem: Problem) -> int | None:
    """The seconds after which a retry is worthwhile, or None if a retry does not help."""
    default_s = KINDS[problem.code].retry_after_s
    return default_s and (problem.retry_after_s or default_s)


def body_of(problem: Problem, path: str, request_id: str) -> bytes:
    """The JSON body of a problem. `path` is the request's path, decoded."""
    kind = KINDS[problem.code]
    return _encode(
        ProblemBody(
            type=f"urn:cqueue:problem:{problem.code}",
            title=kind.title,
            status=kind.status,
            detail=problem.detail,
            instance=quote(path),
            code=problem.code,
            request_id=request_id,
            pointer=UNSET if problem.pointer is None else problem.pointer,
        )
    )
