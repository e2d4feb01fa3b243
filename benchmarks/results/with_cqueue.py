"""Reads the results of jobs with a Python app: ADDRESS JOBS. `measure` in __main__.py explains its lines."""

import sys
import time

from cqueue import App

app = App(sys.argv[1])


@app.task
def double(number: int) -> int:
    """Return twice the number."""
    return 2 * number


def main(count: int) -> None:
    """Conclude the jobs, and then read as many results as each line of the input says."""
    handles = app.enqueue_many(map(double.call, range(count)))
    while leased := app.client.dequeue_many(1_000):
        app.client.conclude_many([{"id": job.id, "result": 2 * job.payload["number"]} for job in leased])
    for line in sys.stdin:
        some = handles[: int(line)]
        start_s = time.process_time()
        results = app.results(some)
        cpu_s = time.process_time() - start_s
        print(cpu_s if results == [*range(0, 2 * len(some), 2)] else "wrong results", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[2]))
