"""A Celery application, and as a program its producer: enqueues tasks, waits for their results and compares them."""

from __future__ import annotations

import os
import sys

from celery import Celery, Task

TASKS = 1_000
RESULT_S = 200

app = Celery("numbers", broker=os.environ["BROKER"], backend=os.environ["RESULTS"])
app.conf.broker_transport_options = {
    # A message is received again after this time if the answer to a consumer was lost, such as with a killed node.
    "visibility_timeout": 10,
}


@app.task(bind=True, name="square")
def square(self: Task, number: int) -> int:
    """Every fifth number takes a second attempt."""
    if number % 5 == 0 and self.request.retries == 0:
        raise self.retry(countdown=1)
    return number**2


def main() -> None:
    """Every seventh task has a countdown."""
    results = []
    for number in range(TASKS):
        results.append(square.apply_async((number,), countdown=int(number % 7 == 0)))
        sys.stdout.write(f"sent {number}\n")
        sys.stdout.flush()
    found = [result.get(timeout=RESULT_S) for result in results]
    assert found == [number**2 for number in range(TASKS)]


if __name__ == "__main__":
    main()
