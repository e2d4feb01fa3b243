"""The application of `benchmarks.production.outage`, for cqueue and Celery. Variables name the servers."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any, Final

from cqueue import App

WORK_S: Final = 0.05
"""How long a mail takes, and a webhook once its service is back."""
ATTEMPTS: Final = 25
"""As with cqueue's defaults. Celery would not retry by itself."""
SLOTS: Final = 8

app: Final = App(defaults="1.3")


def _note(name: str, value: float) -> None:
    with Path(os.environ["OUTAGE_FOLDER"], name).open("a", encoding="ascii") as file:
        file.write(f"{value}\n")


def webhook(timeout_s: float) -> None:
    """Call a service that hangs until the file `recovered` exists, and note the time of the success."""
    if not Path(os.environ["OUTAGE_FOLDER"], "recovered").exists():
        time.sleep(timeout_s)
        raise TimeoutError("the service does not respond")
    time.sleep(WORK_S)
    _note("webhooks", time.monotonic())


def mail(called_s: float) -> None:
    """Note how long the call has waited."""
    _note("mails", time.monotonic() - called_s)
    time.sleep(WORK_S)


cqueue_webhook: Final = app.task(name="webhook")(webhook)
cqueue_mail: Final = app.task(name="mail")(mail)


def celery_app() -> Any:
    """The application for Celery."""
    from celery import Celery  # noqa: PLC0415 - may not be installed

    celery = Celery(broker=os.environ["OUTAGE_BROKER"])
    retries = {"autoretry_for": (TimeoutError,), "max_retries": ATTEMPTS - 1, "retry_backoff": True}
    celery.task(name="webhook", shared=False, **retries)(webhook)
    celery.task(name="mail", shared=False)(mail)
    return celery


if __name__ == "__main__":
    celery_app().worker_main(["worker", f"--concurrency={SLOTS}"])
