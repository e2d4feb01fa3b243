"""Tells the clients which unique keys the running handler has; `client/requests/own_keys.py` has the reason."""

from collections.abc import Iterable
from typing import Protocol

from cqueue.client.models import Job
from cqueue.client.requests.own_keys import is_own_key
from cqueue.patches.thread_variables import pass_to_threads


class HeldJob(Protocol):
    """A job that a worker has leased."""

    job: Job

    @property
    def is_held(self) -> bool:
        """Whether the job is neither settled nor lost."""


def claim_keys(attempts: Iterable[HeldJob]) -> None:
    """Mark the unique keys of these jobs as those of the calling code, and of the threads that it starts."""
    by_key = {(each.job.queue, each.job.unique_key): each for each in attempts if each.job.unique_key}
    if not by_key:
        return

    def is_own(queue: str, key: str) -> bool:
        attempt = by_key.get((queue, key))
        return attempt is not None and attempt.is_held  # A thread may outlive its job, and then work for others.

    pass_to_threads(is_own_key)
    is_own_key.set(is_own)
