"""A Celery application with default settings. As a program, it adds `JOBS` tasks, and prints what one call has cost."""

import json
import os
import time
from pathlib import Path

from celery import Celery

JOBS = int(os.environ["CELERY_BENCH_JOBS"])
URL = os.environ["CELERY_BENCH_URL"]
app = Celery(broker=URL, backend=os.environ["CELERY_BENCH_BACKEND"] or None)


@app.task(name="count")
def count(number: int) -> None:
    """Do nothing, except that the first and the last task note when they ran."""
    if number in {0, JOBS}:
        with Path(os.environ["CELERY_BENCH_TIMES"]).open("a") as file:
            file.write(f"{time.monotonic()}\n")


if __name__ == "__main__":
    count.delay(0)
    begun_s, cpu_s = time.monotonic(), time.process_time()
    for each in range(1, JOBS + 1):
        count.delay(each)
    print(json.dumps([(time.monotonic() - begun_s) / JOBS, (time.process_time() - cpu_s) / JOBS]))
