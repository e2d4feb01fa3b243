"""What a Celery worker and its lease holder send each other, as one line of JSON each. Leases are numbered."""

from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from cqueue.worker.outcomes import Verb

REVOKED: Final = "revoked"
"""The step that `revoke` stores in a job. Its value is the application's prefix of queues."""
REQUEUED: Final = "requeued"
"""The step of a job whose task has asked to be delivered again."""
RETRY: Final = "retry-"
"""With a lease token, the step of a task that has called `retry`. Its value has the headers that the retry changes."""
REPLACEABLE: Final = "replaceable"
"""The step of a job that may get the step `REPLACED`, because its task has sent its retry as a new job."""
REPLACED: Final = "replaced"
"""The step of a job whose retry is another job. The next lease holder concludes the job, and does not deliver it."""


class Frame(Struct, tag=True, array_like=True):
    """The base of all frames."""


class Start(Frame):
    """The worker's first frame. connection: the arguments of a client, with the addresses under the key `nodes`."""

    connection: dict[str, Any]
    lease_seconds: int


class Want(Frame):
    """From the worker: its queues, as in a dequeue, and how many jobs it may have at a time."""

    queues: list[str] | dict[str, int]
    jobs_max: int


class Begun(Frame):
    """From the worker: the pool gets a task. Without `may_repeat`, the task must not start twice."""

    number: int
    may_repeat: bool


class Ended(Frame):
    """From the worker: the outcome of a job. is_requeued: whether the job first gets the step `REQUEUED`."""

    number: int
    verb: Verb
    fields: dict[str, Any]
    is_requeued: bool = False


class Retried(Frame):
    """From the worker: a task has ended with `Retry`. error: the traceback of the retry's cause, if it has one."""

    number: int
    error: str | None


class Leased(Frame):
    """From the holder: a job, and its `slot` in the shared `HeldJobs`.

    revoked_by: the value of the job's step `REVOKED`, or None.
    headers: the headers of the message that retries have changed.
    lost: why the task must not run again, or None.
    """

    number: int
    slot: int
    id: int
    lease_token: int
    queue: str
    is_redelivered: bool
    revoked_by: Any
    headers: dict[str, Any]
    lost: str | None
    payload: Raw


class Logged(Frame):
    """From the holder: a line for the worker's log. `is_fatal` says that a node refuses to give jobs to the worker."""

    level: int
    text: str
    is_fatal: bool = False


# The token is a `Secret`, and msgspec encodes no subclass of `str` by itself. Other unknown types still raise.
_encode: Final = msgspec.json.Encoder(enc_hook=str.__str__).encode
from_worker: Final = msgspec.json.Decoder(Start | Want | Begun | Ended | Retried).decode
from_holder: Final = msgspec.json.Decoder(Leased | Logged).decode


def line_of(frame: Frame) -> bytes:
    """Encode a frame."""
    return _encode(frame) + b"\n"
