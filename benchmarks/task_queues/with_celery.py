"""The program in Celery on Redis. To deliver at least once, it acknowledges late, also if a worker is lost."""

from celery import Celery, group

from benchmarks.task_queues import contents, measured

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


def as_group(size: int) -> None:
    """Add the calls of one web request as a group."""
    group(count.s(number) for number in range(size)).apply_async(ignore_result=True)


def with_one_producer(size: int) -> None:
    """Add the calls of one web request over one connection."""
    with app.producer_or_acquire() as producer:
        for number in range(size):
            count.apply_async((number,), producer=producer)


content = app.task(name="content", ignore_result=True)(contents.task)

if __name__ == "__main__":
    measured.main(
        count.delay, None, lambda number: double.delay(number).get(), [as_group, with_one_producer], content.delay
    )
