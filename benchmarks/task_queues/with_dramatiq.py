"""The program in Dramatiq on Redis, which delivers at least once by default."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from benchmarks.task_queues import contents, measured

URL = f"redis://127.0.0.1:{measured.PORT}"
broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL)))
dramatiq.set_broker(broker)


@dramatiq.actor
def count(number: int) -> None:
    """Do almost nothing."""
    del number
    measured.work()


@dramatiq.actor(store_results=True)
def double(number: int) -> int:
    """Have a result."""
    return 2 * number


def as_group(size: int) -> None:
    """Add the calls of one web request as a group."""
    dramatiq.group(count.message(number) for number in range(size)).run()


def in_turn(size: int) -> None:
    """Add the calls of one web request one by one."""
    for number in range(size):
        count.send(number)


content = dramatiq.actor(contents.task)

if __name__ == "__main__":
    measured.main(
        count.send, None, lambda number: double.send(number).get_result(block=True), [as_group, in_turn], content.send
    )
