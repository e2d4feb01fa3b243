"""The program in Taskiq. To deliver at least once, it uses the streams of Redis. All of its calls are `async`."""

from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

from benchmarks.task_queues import measured

URL = f"redis://127.0.0.1:{measured.PORT}"
broker = RedisStreamBroker(URL).with_result_backend(RedisAsyncResultBackend(URL))


@broker.task(task_name="count")
async def count(number: int) -> None:
    """Do almost nothing."""
    del number
    measured.work()


@broker.task(task_name="double")
async def double(number: int) -> int:
    """Have a result."""
    return 2 * number


async def doubled(number: int) -> int:
    """Add a call, and wait for its result."""
    result: int = (await (await double.kiq(number)).wait_result()).return_value
    return result


if __name__ == "__main__":
    measured.loop.run_until_complete(broker.startup())
    measured.main(None, count.kiq, lambda number: measured.loop.run_until_complete(doubled(number)))
