"""The application of `benchmarks.production.outage`, for cqueue and Celery. Variables name the servers."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any, Final

from cqueue import App

WORK_S: Final = 0.05
"""How long a healthy job takes, and any job once its service is back."""
ATTEMPTS: Final = 25
"""As with cqueue's defaults. Celery would not retry by itself."""
SLOTS: Final = 8

app: Final = App()


def _note(name: str, value: float) -> None:
    with Path(os.environ["OUTAGE_FOLDER"], name).open("a", encoding="ascii") as file:
        file.write(f"{value}\n")


def call_service(called_s: float, trouble_s: float, fails: bool) -> None:  # noqa: FBT001 - the arguments of a task
    """A healthy call notes its wait. Others take `trouble_s` until the file `recovered` exists, and note their end."""
    if not trouble_s:
        _note("waits", time.monotonic() - called_s)
        time.sleep(WORK_S)
        return
    has_recovered = Path(os.environ["OUTAGE_FOLDER"], "recovered").exists()
    time.sleep(WORK_S if has_recovered else trouble_s)
    if fails and not has_recovered:
        raise TimeoutError("the service does not respond")
    _note("webhooks", time.monotonic())


cqueue_tasks: Final = {name: app.task(name=name)(call_service) for name in ("webhook", "mail")}


def celery_app() -> Any:
    """The application for Celery."""
    from celery import Celery  # noqa: PLC0415 - may not be installed

    celery = Celery(broker=os.environ["OUTAGE_BROKER"])
    retries = {"autoretry_for": (TimeoutError,), "max_retries": ATTEMPTS - 1, "retry_backoff": True}
    for name in cqueue_tasks:
        celery.task(name=name, shared=False, **retries)(call_service)
    return celery


if __name__ == "__main__":
    celery_app().worker_main(["worker", f"--concurrency={SLOTS}"])
