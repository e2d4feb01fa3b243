"""The task of `sleeping` in cqueue. As a program, this adds the backlog, with the seconds in its argument."""

import sys

from benchmarks.task_queues import measured
from cqueue import App

app = App(f"127.0.0.1:{measured.PORT}")
sleep = app.task(name="sleep")(measured.sleep)

if __name__ == "__main__":
    for first in range(0, measured.JOBS, 1_000):
        app.enqueue_many([sleep.call(float(sys.argv[1]))] * min(measured.JOBS - first, 1_000))
    print("{}")
