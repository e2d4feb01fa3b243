"""The errors of cqueue, sorted by what the caller does next.

    CqueueError
    ├── Refused          do not retry: the request is wrong, or the job's state forbids it        (4xx)
    ├── Unavailable      retry after `retry_after_s`: nothing was done                            (503)
    ├── OutcomeUnknown   retry with the same idempotency key: it may have been done               (504)
    └── Unusable         this node cannot start or continue: a setting, a port, a directory       (exit code)

`code` is the stable, machine-readable name of an error; docs/reference/errors.md has a row for each. The status codes
are in `cqueue.server.web.http.problems`.
"""

from typing import ClassVar


class CqueueError(Exception):
    """Base class of all errors.

    Args:
        detail: one sentence for people; contains no secrets.
        code: the stable name; default: `default_code`.
        pointer: JSON pointer (RFC 6901) to the invalid part of the request, if there is one.
        request_id: the id that the node gave the request, if one responded; the node's log has it for status 500.
    """

    default_code: ClassVar[str] = "internal"

    def __init__(
        self, detail: str, *, code: str | None = None, pointer: str | None = None, request_id: str | None = None
    ) -> None:
        super().__init__(detail)
        self.detail = detail
        self.code = code or self.default_code
        self.pointer = pointer
        self.request_id = request_id


class Refused(CqueueError):
    """The request is wrong, or the job's state forbids it. Do not retry."""

    default_code = "invalid_field"


class Unavailable(CqueueError):
    """Nothing was done; the same request may succeed after `retry_after_s` seconds."""

    default_code = "no_leader"

    def __init__(
        self, detail: str, *, code: str | None = None, request_id: str | None = None, retry_after_s: int = 1
    ) -> None:
        super().__init__(detail, code=code, request_id=request_id)
        self.retry_after_s = retry_after_s


class OutcomeUnknown(CqueueError):
    """The request may or may not have taken effect. Retry it with the same idempotency key."""

    default_code = "outcome_unknown"


class Unusable(CqueueError):
    """This node cannot run. The command line prints `detail` on one line and exits with `exit_code`."""

    default_code = "unusable"

    def __init__(self, detail: str, *, exit_code: int = 1) -> None:
        super().__init__(detail)
        self.exit_code = exit_code
