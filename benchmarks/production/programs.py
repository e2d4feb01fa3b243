"""The same application for cqueue and for Celery, for its producer and its worker. Variables name the servers."""

from __future__ import annotations

import os
import random
import ssl
import time
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from cqueue import App, context

TASK_NAMES: Final = [f"shop.orders.tasks.task_{number}" for number in range(60)]
QUEUE: Final = "jobs"
ATTEMPTS: Final = 5
BACKOFF_S: Final = 2
TIME_LIMIT_S: Final = 60
CUSTOMERS: Final = 1_000

Add = Callable[[Any], object]
"""Adds one call of a task, with this argument."""


@cache
def _runs_file() -> int:
    return os.open(os.environ["PRODUCTION_RUNS"], os.O_WRONLY | os.O_APPEND)


def work(lines: list[dict[str, Any]]) -> None:
    """Count a run, with one byte in a file."""
    del lines
    os.write(_runs_file(), b".")


def timed(number: int, seconds: float) -> None:
    """Sleep, and note the number of the call with its start and its end."""
    begun_s = time.monotonic()
    if seconds:
        time.sleep(seconds)
    os.write(_runs_file(), f"{number} {begun_s} {time.monotonic()}\n".encode())


def short_text() -> str:
    """The work of a step."""
    return "x" * 10


def _any_customer() -> dict[str, str]:
    return {"customer": str(random.randrange(CUSTOMERS))}  # noqa: S311 - no secret


app: Final = App(queue=QUEUE)


def _cqueue_task(name: str) -> Add:
    declare = app.task(name=name, max_attempts=ATTEMPTS, backoff={"seconds": BACKOFF_S}, timeout_s=TIME_LIMIT_S)
    task = declare(work)
    return lambda lines: task.using(tags=_any_customer()).enqueue(lines)


cqueue_tasks: Final = [_cqueue_task(name) for name in TASK_NAMES]
timed_task: Final = app.task(
    name="timed", max_attempts=ATTEMPTS, backoff={"seconds": BACKOFF_S}, timeout_s=TIME_LIMIT_S
)(timed)


@app.task
def with_steps(count: int) -> None:
    """Store this many steps, one after the other."""
    for number in range(count):
        context().step(str(number), short_text)


def celery_app() -> Any:
    """The application for Celery, which delivers at least once with these settings."""
    from celery import Celery  # noqa: PLC0415 - may not be installed

    celery = Celery(
        broker=os.environ["PRODUCTION_BROKER"],
        broker_use_ssl={"ca_certs": os.environ["CQUEUE_CA"], "cert_reqs": ssl.CERT_REQUIRED},
        broker_transport_options={"confirm_publish": True},
        broker_pool_limit=64,
        broker_connection_timeout=60,
        task_default_queue=QUEUE,
        task_default_queue_type="quorum",
        task_acks_late=True,
    )
    for name in TASK_NAMES:
        celery.task(
            name=name,
            shared=False,
            autoretry_for=(Exception,),
            max_retries=ATTEMPTS - 1,
            retry_backoff=BACKOFF_S,
            time_limit=TIME_LIMIT_S,
        )(work)
    celery.task(name="timed", shared=False, time_limit=TIME_LIMIT_S)(timed)
    return celery


def celery_tasks() -> list[Add]:
    """The tasks of `celery_app`. Celery has no tags, so a header names the customer."""
    tasks = celery_app().tasks

    def celery_task(name: str) -> Add:
        return lambda lines: tasks[name].apply_async([lines], headers=_any_customer())

    return [celery_task(name) for name in TASK_NAMES]


if __name__ == "__main__":
    # As many slots as a worker of cqueue has by default. The three features need queues that RabbitMQ 4 deprecates.
    celery_app().worker_main(
        [
            "worker",
            "--concurrency=8",
            f"--hostname={os.getpid()}@localhost",
            "--without-mingle",
            "--without-gossip",
            "--without-heartbeat",
        ]
    )
