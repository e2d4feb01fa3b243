"""A task that returns its number, and the numbers that have reached the queue."""

from __future__ import annotations

from typing import Any

from cqueue import App
from cqueue.testing import LocalQueue


def task_of(app: App) -> Any:
    """Give an app a task that returns its number."""

    @app.task
    def note(number: int) -> int:
        return number

    return note


def numbers_in(q: LocalQueue) -> list[int]:
    """The numbers of the calls that have arrived, in their order."""
    return [job.payload["number"] for job in q.iter_jobs(type="note")]
