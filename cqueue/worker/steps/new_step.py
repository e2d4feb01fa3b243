"""`NewStep`: what the handler's side passes to the engine's thread, which sends it to the queue."""

from collections.abc import Sequence
from typing import NamedTuple


class NewStep(NamedTuple):
    """The result or the error of a step, as JSON to be stored in the job.

    An `error` of `null` removes the stored error. Beside a `result`, `error` is that of earlier calls of the step.
    answers_read: the field of that name in a progress report, which needs no result or error beside it.
    seconds: how long the step's function ran.
    tries_are_attempts: the field of that name in a progress report.
    """

    name: str
    result: bytes | None = None
    error: bytes | None = None
    will_retry: bool = False
    answers_read: Sequence[dict[str, str]] = ()
    seconds: float | None = None
    tries_are_attempts: bool = False
