"""Requests that download no steps. A proxy may drop the preference, so each reader also takes a whole job."""

from typing import Final, Literal
from urllib.parse import quote

from cqueue.client.job_reader import read_job
from cqueue.client.models import Job
from cqueue.client.requests.request import Request, path

MINIMAL: Final = "return=minimal"
"""The value of the header `Prefer`. Source: docs/reference/api/jobs.md#responses-without-steps."""


def preference(*, steps_if: Literal["", "failed", "no-result"] = "", message_id: str = "") -> str:
    """The header for a read that needs all steps only if the job has failed or has no result, and else one message."""
    parts = [MINIMAL]
    if steps_if:
        parts.append(f"steps-if={steps_if}")
    if message_id:
        parts.append(f"message={quote(message_id, safe='')}")
    return "; ".join(parts)


def get(job_id: int, message_id: str = "") -> Request[Job]:
    """Read a job without its steps, except for the message with this id. No codec fetches or decodes its values."""
    prefer = preference(message_id=message_id)
    return Request("GET", path("jobs", job_id), read_job, finish=_undecoded, prefer=prefer)


def _undecoded(job: Job, _codecs: object) -> Job:
    return job
