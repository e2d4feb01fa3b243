"""The program in cqueue, which delivers at least once by default."""

from benchmarks.task_queues import contents, measured
from cqueue import App

app = App(f"127.0.0.1:{measured.PORT}")


@app.task
def count(number: int) -> None:
    """Do almost nothing."""
    del number
    measured.work()


@app.task
def double(number: int) -> int:
    """Have a result."""
    return 2 * number


def collected(size: int) -> None:
    """Add the calls of one web request."""
    with app.collect():
        for number in range(size):
            count.enqueue(number)


content = app.task(name="content")(contents.task)

if __name__ == "__main__":
    measured.main(
        count.enqueue, count.enqueue_async, lambda number: double.enqueue(number).result(), [collected], content.enqueue
    )
