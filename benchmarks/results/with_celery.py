"""Runs a `group` or a `chord` of Celery: KIND. `measure` in __main__.py explains its lines."""

import os
import sys
import time

from celery import Celery, chord, group

app = Celery(broker=os.environ["CELERY_BENCH_URL"], backend=os.environ["CELERY_BENCH_URL"])
WAIT_S_MAX = 300


@app.task(name="double")
def double(number: int) -> int:
    """Return twice the number."""
    return 2 * number


@app.task(name="echo")
def echo(numbers: list[int]) -> list[int]:
    """Return the results of a chord's tasks."""
    return numbers


def main(kind: str) -> None:
    """Send as many tasks as each line of the input says, and wait for their results."""
    for count in map(int, sys.stdin):
        start_s = time.process_time()
        tasks = group(double.s(number) for number in range(count))
        results = (tasks() if kind == "group" else chord(tasks)(echo.s())).get(WAIT_S_MAX)
        cpu_s = time.process_time() - start_s
        print(cpu_s if results == [*range(0, 2 * count, 2)] else "wrong results", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
