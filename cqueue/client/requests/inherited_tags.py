"""What the running handler means for each job that it adds: it passes on tags, and may have to reject the job.

`worker/hooks/tag_inheritance.py` sets the tags, and `worker/engine/pool_calls.py` the check.
"""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Final, cast

inherited: Final[ContextVar[dict[str, str] | None]] = ContextVar("cqueue_inherited_tags", default=None)
job_checks: Final[set[Callable[[object], None]]] = set()
"""In a worker, the functions that get what a handler sends to other jobs, and raise if it must not send that."""


def check_outgoing(value: object) -> None:
    """Raise if the running handler must not pass a new job, a message or an answer on."""
    for check in job_checks:
        check(value)


def with_inherited_tags[T](job: T) -> T:
    """The fields of a new job with the inherited tags; its own tags win. A job that is JSON already stays as it is."""
    check_outgoing(job)
    tags = inherited.get()
    if not tags or not isinstance(job, Mapping):
        return job
    return cast("T", {**job, "tags": {**tags, **(job.get("tags") or {})}})
