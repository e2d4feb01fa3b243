"""Follows a message from the job that has accepted it to the successor that has got it. Does no I/O.

A concluding job passes its unread messages to its successor, and no longer has them itself.
"""

import re
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cqueue.client.codecs import Codecs
from cqueue.client.models import Job, OutputEvent
from cqueue.client.requests import jobs
from cqueue.client.requests.request import Request, Seconds

_POSITION: Final = re.compile(r"([1-9][0-9]{0,8})/(.*)")
"""A position in the output of the n-th successor. It has no job id, so that a forged one reaches no other workflow."""


class PassedOn(NamedTuple):
    """Takes the place of the result of a job that has passed the message on."""

    job: Job


def result(job_id: int, timeout_s: Seconds | None, message_id: str, *, is_last: bool = True) -> Request[Any]:
    """Wait for a job's result, or for `PassedOn`. Raises like `Client.result`; see `jobs.wait_for_result`."""

    def finish(job: Job, codecs: Codecs) -> Any:
        return PassedOn(job) if has_passed_on(job, message_id) else jobs.result_of(job, codecs)

    return jobs.wait_for_result(job_id, timeout_s, message_id, is_last=is_last)._replace(finish=finish)


def has_passed_on(job: Job, message_id: str) -> bool:
    """Whether a job that once had this message has given it to its successor."""
    return bool(message_id and job.successor_id) and not _has_message(job, message_id)


def takes_over(job: Job, successor: Job, message_id: str) -> bool:
    """Whether a handle continues with a successor. The result of another task would not have the handle's type."""
    may_have_got_message = _has_message(successor, message_id) or successor.successor_id is not None
    return successor.type == job.type and may_have_got_message


def _has_message(job: Job, message_id: str) -> bool:
    return any(step.message_id == message_id for step in job.steps)


class OutputCursor:
    """Where a reader is in the output of a job and its successors.

    job_id, after: what to read next. is_behind: the reader's position is in a later job, so this job is skipped.
    """

    def __init__(self, job_id: int, after: str | None) -> None:
        self.job_id = job_id
        self.after = after
        self._number = 0
        self._first_number = 0
        if found := _POSITION.fullmatch(after or ""):
            self._first_number = int(found[1])
            self.after = found[2] or None

    @property
    def is_behind(self) -> bool:
        """Whether the reader has got the output of this job before."""
        return self._number < self._first_number

    def shown(self, event: OutputEvent) -> OutputEvent:
        """The event with a position that also says to which job it belongs."""
        return replace(event, position=f"{self._number}/{event.position}") if self._number else event

    def move_to(self, successor_id: int | None) -> list[OutputEvent]:
        """Continue with a successor, and return the event that takes back the chunks of the earlier job, if any.

        Raises:
            ValueError: the reader's position is in a successor that does not exist.
        """
        if successor_id is None:
            raise ValueError("after: this position is not in the output of this handle")
        was_behind = self.is_behind
        self.job_id = successor_id
        self._number += 1
        if was_behind:
            return []
        self.after = None
        return [OutputEvent("drop", f"{self._number}/", keep=0)]
