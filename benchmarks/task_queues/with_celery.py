"""The program in Celery on Redis. To deliver at least once, it acknowledges late, also if a worker is lost."""

from celery import Celery

from benchmarks.task_queues import measured

URL = f"redis://127.0.0.1:{measured.PORT}"
app = Celery(broker=URL, backend=URL)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)


@app.task(name="count", ignore_result=True)
def count(number: int) -> None:
    """Do almost nothing."""
    del number
    measured.work()


@app.task(name="double")
def double(number: int) -> int:
    """Have a result."""
    return 2 * number


if __name__ == "__main__":
    measured.main(count.delay, None, lambda number: double.delay(number).get())
