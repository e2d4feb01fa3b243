"""The tags that the running handler passes on to the jobs that it adds. `worker/hooks/tag_inheritance.py` sets them."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final, cast

inherited: Final[ContextVar[dict[str, str] | None]] = ContextVar("cqueue_inherited_tags", default=None)


def with_inherited_tags[T](job: T) -> T:
    """The fields of a new job with the inherited tags; its own tags win. A job that is JSON already stays as it is."""
    tags = inherited.get()
    if not tags or not isinstance(job, Mapping):
        return job
    return cast("T", {**job, "tags": {**tags, **(job.get("tags") or {})}})
