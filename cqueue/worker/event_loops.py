"""Makes the event loops of a worker, whose timers run even if a test has frozen the time."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from cqueue.patches.event_loops import set_clock
from cqueue.system import clock


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Like the function of asyncio."""
    loop = asyncio.new_event_loop()
    set_clock(loop, clock.monotonic)
    return loop


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(coroutine)
