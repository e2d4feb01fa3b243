"""The program in Taskiq. To deliver at least once, it uses the streams of Redis. All of its calls are `async`."""

import asyncio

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


async def side_by_side(size: int) -> None:
    """Add the calls of one web request at the same time."""
    await asyncio.gather(*(count.kiq(number) for number in range(size)))


async def in_turn(size: int) -> None:
    """Add the calls of one web request one by one."""
    for number in range(size):
        await count.kiq(number)


if __name__ == "__main__":
    run = measured.loop.run_until_complete
    run(broker.startup())
    ways = [lambda size: run(side_by_side(size)), lambda size: run(in_turn(size))]
    measured.main(None, count.kiq, lambda number: run(doubled(number)), ways)
