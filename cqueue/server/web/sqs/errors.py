"""The errors of SQS: how each is named in both protocols, and its HTTP status.

SDKs pick the class of their exception by the type, show the code, and retry by the status. So what may succeed later
has the status 503, except `RequestThrottled`, whose code makes them retry.
"""

from typing import Final, NamedTuple

from cqueue.errors import CqueueError
from cqueue.server.web.http import problems
from cqueue.server.web.http.problems import KINDS, Problem


class _Kind(NamedTuple):
    """How one type of SQS error is sent.

    code: the name in the header `x-amzn-query-error` and in XML; "" if it equals the name of the type.
    is_sender: whether the client is to blame.
    """

    code: str = ""
    status: int = 400
    is_sender: bool = True


_SHOWN_CHARS_MAX: Final = 200
"""How many characters of a refused value an error message quotes."""
_SQS: Final = "AWS.SimpleQueueService."
_KINDS: Final[dict[str, _Kind]] = {
    "AccessDenied": _Kind(status=403),
    "BatchEntryIdsNotDistinct": _Kind(_SQS + "BatchEntryIdsNotDistinct"),
    "BatchRequestTooLong": _Kind(_SQS + "BatchRequestTooLong"),
    "EmptyBatchRequest": _Kind(_SQS + "EmptyBatchRequest"),
    "InternalFailure": _Kind(status=500, is_sender=False),
    "InvalidAction": _Kind(),
    "InvalidAttributeName": _Kind(),
    "InvalidAttributeValue": _Kind(),
    "InvalidBatchEntryId": _Kind(_SQS + "InvalidBatchEntryId"),
    "InvalidClientTokenId": _Kind(status=403),
    "InvalidMessageContents": _Kind(),
    "InvalidParameterValueException": _Kind("InvalidParameterValue"),
    "MalformedQueryString": _Kind(),
    "MissingAction": _Kind(),
    "MissingAuthenticationToken": _Kind(status=403),
    "MissingRequiredParameterException": _Kind("MissingParameter"),
    "OverLimit": _Kind(status=403),
    "QueueDoesNotExist": _Kind(_SQS + "NonExistentQueue"),
    "QueueNameExists": _Kind("QueueAlreadyExists"),
    "ReceiptHandleIsInvalid": _Kind(),
    "RequestThrottled": _Kind(status=403),
    "RequestTimeout": _Kind(),
    "ResourceNotFoundException": _Kind(status=404),
    "ServiceUnavailable": _Kind(status=503, is_sender=False),
    "TooManyEntriesInBatchRequest": _Kind(_SQS + "TooManyEntriesInBatchRequest"),
    "UnsupportedOperation": _Kind(_SQS + "UnsupportedOperation"),
}

_OF_PROBLEMS: Final = {
    "unauthenticated": "MissingAuthenticationToken",
    "invalid_token": "InvalidClientTokenId",
    "too_many_failures": "InvalidClientTokenId",
    "insufficient_scope": "AccessDenied",
    "origin_not_allowed": "AccessDenied",
    "queue_not_found": "QueueDoesNotExist",
    "too_many_queues": "OverLimit",
    "too_many_requests": "RequestThrottled",
    "too_slow": "RequestTimeout",
    # SDKs repeat the request with the same id, under which a message is added once.
    "outcome_unknown": "ServiceUnavailable",
    "internal": "InternalFailure",
}
"""The SQS error type for each error code of cqueue.

Other codes become `ServiceUnavailable` if a retry can help, else `InvalidParameterValueException`.
"""
_MESSAGES: Final = {
    "unauthenticated": "Authentication required: use a cqueue token as the access key id in the header Authorization.",
    "queue_not_found": "The specified queue does not exist.",
}
"""The messages that SQS clients get instead of cqueue's own, by cqueue's error code."""


class SqsError(Exception):
    """An SQS error response. `retry_after_s` is None if a retry does not help, or the client chooses the delay."""

    def __init__(self, type: str, message: str, retry_after_s: int | None = None) -> None:  # noqa: A002 - as in SQS
        super().__init__(message)
        kind = _KINDS[type]
        self.type = type
        self.code = kind.code or type
        self.status = kind.status
        self.is_sender = kind.is_sender
        self.message = message
        self.retry_after_s = retry_after_s


def of(error: SqsError | Problem | CqueueError) -> SqsError:
    """Convert an error of cqueue to the matching SQS error. An `SqsError` is returned unchanged."""
    if isinstance(error, SqsError):
        return error
    problem = Problem.of(error) if isinstance(error, CqueueError) else error
    later = "InvalidParameterValueException" if KINDS[problem.code].retry_after_s is None else "ServiceUnavailable"
    kind = _OF_PROBLEMS.get(problem.code, later)
    return SqsError(kind, _MESSAGES.get(problem.code, problem.detail), problems.retry_after_s(problem))


def missing(parameter: str) -> SqsError:
    """The refusal of a request without a parameter that it needs."""
    return SqsError("MissingRequiredParameterException", f"The request must contain the parameter {parameter}.")


def invalid_request(message: str) -> SqsError:
    """The refusal of a request whose parameters are wrong."""
    return SqsError("InvalidParameterValueException", message)


def invalid(parameter: str, value: object, reason: str) -> SqsError:
    """The refusal of the value of a parameter. Long values are truncated."""
    shown = str(value)[:_SHOWN_CHARS_MAX]
    return invalid_request(f"Value {shown} for parameter {parameter} is invalid. Reason: {reason}")


def out_of_range(parameter: str, value: int | None, least: int, most: int) -> SqsError | None:
    """Return the error for a number outside `least` to `most`, or None if the number is in range or not given."""
    if value is None or least <= value <= most:
        return None
    return invalid(parameter, value, f"Must be between {least} and {most}, if provided.")


def check_range(parameter: str, value: int | None, least: int, most: int) -> None:
    """Raise the refusal of a number that is out of range."""
    if error := out_of_range(parameter, value, least, most):
        raise error
