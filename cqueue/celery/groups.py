"""Sends the tasks of a Celery group, which Celery publishes one by one, with a few requests.

The call of a group returns only when the nodes have all its tasks, and raises if they do not. The tasks keep
their order, and none is sent after an earlier task has failed to be sent.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import wraps
from typing import Any, Final

from celery import signals

from cqueue.client.job_fields import NewJob

WAIT_S: Final = 0.02
"""How long a task waits for further tasks, such as those of a slow generator."""
BYTES_MAX: Final = 2**17
"""The most bytes of payloads that wait. That is well below the default limit of a request."""

_SENT_SIGNALS: Final = (signals.after_task_publish, signals.task_sent)

Send = Callable[[list[NewJob]], None]


class Batch:
    """The jobs that one call of a group has not sent yet."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._send: Send | None = None
        self._jobs: list[NewJob] = []
        self._bytes = 0
        self._timer: threading.Timer | None = None
        self._error: Exception | None = None

    def add(self, job: NewJob, send: Send) -> None:
        """Keep a job, which `send` gets later together with others. Raises the error of an earlier job."""
        size = len(job["payload"])
        with self._lock:
            if self._error or send != self._send or self._bytes + size > BYTES_MAX:
                self.flush()
            self._send = send
            self._jobs.append(job)
            self._bytes += size
            if self._timer is None:
                self._timer = threading.Timer(WAIT_S, copy_context().run, [self._send_waiting])
                with suppress(RuntimeError):  # Python starts no thread while it exits.
                    self._timer.start()

    def flush(self) -> None:
        """Send the waiting jobs now. Raises their error, or that of an earlier job."""
        with self._lock:
            self._send_waiting()
            if self._error:
                raise self._error

    def _send_waiting(self) -> None:
        with self._lock:
            if self._timer is not None:
                self._timer.cancel()
            jobs = self._jobs
            self._jobs, self._bytes, self._timer = [], 0, None
            try:
                if jobs and self._send:
                    self._send(jobs)
            except Exception as error:  # noqa: BLE001 - `flush` raises it in the thread of the group's call
                self._error = error


_batch: ContextVar[Batch | None] = ContextVar("batch", default=None)


def sending_together(apply_async: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the method with which Celery sends a group."""

    @wraps(apply_async)
    def with_few_requests(group: Any, *arguments: Any, **options: Any) -> Any:
        if _batch.get() is not None or group.app.conf.task_send_sent_event:
            return apply_async(group, *arguments, **options)
        batch = Batch()
        token = _batch.set(batch)
        try:
            result = apply_async(group, *arguments, **options)
        except Exception:  # Ctrl-C and the like do not wait for the nodes. The timer sends the waiting tasks.
            batch.flush()
            raise
        finally:
            _batch.reset(token)
        batch.flush()
        return result

    return with_few_requests


def send_later(headers: dict[str, Any], job: NewJob, send: Send) -> bool:
    """Keep the job of a task that belongs to the group being sent. Returns False if the caller has to send it now."""
    batch = _batch.get()
    if batch is None:
        return False
    # These signals say that the broker has the task.
    is_announced = any(signal.has_listeners(headers.get("task")) for signal in _SENT_SIGNALS)
    if is_announced or not headers.get("group"):
        batch.flush()
        return False
    batch.add(job, send)
    return True
