"""One client in several processes and event loops: each has its own connections."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from cqueue import AsyncClient
from cqueue.testing import LocalQueue

FORKS = """
import ctypes, os, sys
from contextlib import closing
from itertools import islice
from cqueue import Client

# uWSGI calls the C function, so that the hooks of `os.register_at_fork` do not run.
fork = os.fork if sys.argv[2] == "python" else ctypes.PyDLL(None).fork

def in_children(count, work):
    pids = []
    for number in range(count):
        pid = fork()
        if not pid:
            try:
                work(number)
            except BaseException as error:
                print(type(error).__name__, error, flush=True)
                os._exit(1)
            os._exit(0)
        pids.append(pid)
    assert [os.waitpid(pid, 0)[1] for pid in pids] == [0] * count

client = Client(sys.argv[1], answer_s=5, timeout_s=10)
"""
"""What the programs below begin with."""

CALLS = """
ids = [added.id for added in client.enqueue_many([{}] * 80)]

def work(number):
    for job in ids[number::4] * 3:
        assert client.get(job).id == job

in_children(4, work)
assert client.get(ids[0]).id == ids[0]
"""

STREAMS = """
with client.stream(credit=1, queue="s") as stream:
    stream.enqueue(0, queue="s")
    job = next(stream)

    def work(number):
        stream.enqueue(1 + number, queue="s")
        job = next(stream)
        assert stream.conclude_many([job])[0].status == "CONCLUDED"
        stream.close()

    in_children(3, work)
    assert stream.conclude_many([job])[0].status == "CONCLUDED"
assert client.stats().jobs["CONCLUDED"] == 4
"""

EVENTS = """
first, *others = (added.id for added in client.enqueue_many([{}] * 3))
with closing(client.events(after="0.0")) as events:
    assert next(events).id == first

    def work(number):
        assert [event.id for event in islice(events, 3)] == [*others, 4]

    client.enqueue()
    in_children(2, work)
    work(0)
"""

KEYS = """
client.enqueue_many([{"queue": "held"}] * 2)
client.enqueue()
held = client.dequeue(queue="held")
in_children(1, lambda number: client.dequeue(queue="held"))
# With the parent's dequeue keys, the child's job would count as lost on its way, and be handed out again.
assert client.dequeue(queue="held") is None
# With the parent's session, the children would send the same idempotency key.
in_children(3, lambda number: client.enqueue("same", queue="new"))
assert len(list(client.iter_jobs(queue="new"))) == 3
"""

ASYNCIO = """
import asyncio
from cqueue import AsyncClient

client, loop = AsyncClient(sys.argv[1], answer_s=5, timeout_s=10), asyncio.new_event_loop()
stream, events = client.stream(credit=0), client.events(after="0.0")

async def use():
    for enqueue in (client.enqueue, stream.enqueue):
        added = await enqueue(os.getpid())
        assert (await client.get(added.id)).payload == os.getpid()
    await anext(events)

async def use_and_close():
    await use()
    await stream.close()
    await events.aclose()
    await client.close()

loop.run_until_complete(stream.__aenter__())
loop.run_until_complete(use())
in_children(2, lambda number: asyncio.run(use_and_close()))
loop.run_until_complete(use_and_close())
"""

BATCHES = """
import signal, threading
batches = client._batcher._batches.get()

def work(number):
    signal.alarm(20)
    assert [client.enqueue(number).id for _ in range(5)]

# As if other threads were in the middle of their calls.
with batches._lock:
    batches._calls += 100
    in_children(3, work)
    batches._calls -= 100
assert client.stats().total == 15
"""


PROGRAMS = {"calls": CALLS, "streams": STREAMS, "events": EVENTS, "keys": KEYS, "asyncio": ASYNCIO, "batches": BATCHES}


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    ("program", "fork"),
    # Without its hooks, Python itself cannot safely start threads in the fork of a process that has threads.
    [(name, "python" if name == "streams" else "c") for name in PROGRAMS],
)
def test_forked_processes_get_their_own_responses(cqueue_queue: LocalQueue, program: str, fork: str) -> None:
    """A client used before the fork works in the parent and in each child, also if Python's hooks have not run."""
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", FORKS + PROGRAMS[program], cqueue_queue.address, fork],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_an_async_client_may_be_used_in_successive_loops(cqueue_queue: LocalQueue) -> None:
    """As with pytest-asyncio; each loop closes its connections as it ends."""
    client = AsyncClient(cqueue_queue.address)
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        assert [asyncio.run(client.enqueue()).id for _ in range(3)] == [1, 2, 3]  # type: ignore[arg-type]
        asyncio.run(client.close())
        del client
        gc.collect()
    assert warned == []


def test_an_async_client_may_be_used_in_the_loops_of_several_threads(cqueue_queue: LocalQueue) -> None:
    """At the same time, with separate connections."""
    client = AsyncClient(cqueue_queue.address)
    together = threading.Barrier(3)
    ids: list[int] = []

    async def add() -> None:
        for _ in range(5):
            ids.append((await client.enqueue()).id)
            await asyncio.to_thread(together.wait, 30)

    threads = [threading.Thread(target=asyncio.run, args=(add(),)) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(ids) == list(range(1, 16))


def test_a_stream_that_was_not_opened_raises(cqueue_queue: LocalQueue, wording) -> None:
    """It does not wait for jobs that cannot arrive."""
    with pytest.raises(RuntimeError) as raised:
        next(cqueue_queue.stream())
    assert str(raised.value) == wording

    async def main() -> None:
        with pytest.raises(RuntimeError) as raised:
            await anext(AsyncClient(cqueue_queue.address).stream())
        assert str(raised.value) == wording

    asyncio.run(main())


@pytest.mark.slow
def test_loops_of_several_threads_may_end_at_the_same_time(cqueue_queue: LocalQueue) -> None:
    """Also if they are closed without the end of their generators, as some frameworks do."""
    client = AsyncClient(cqueue_queue.address)
    together = threading.Barrier(16)

    def add(_number: int) -> int:
        together.wait(30)
        loop = asyncio.new_event_loop()
        try:
            return loop.run_until_complete(client.enqueue()).id  # type: ignore[arg-type,return-value]
        finally:
            loop.close()

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)  # such loops leave open sockets
        with ThreadPoolExecutor(16) as threads:
            assert sorted(threads.map(add, range(320))) == list(range(1, 321))
        asyncio.run(client.close())
        gc.collect()
