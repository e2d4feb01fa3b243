"""Reading the state of an event loop from another thread."""

import asyncio
import sys

from cqueue.patches import event_loops, stacks


def test_a_callback_that_ends_while_its_stack_is_read_has_no_context(monkeypatch):
    async def frame_of_callback():
        return sys._getframe(1)

    ended = asyncio.run(frame_of_callback())
    assert ended.f_code is asyncio.Handle._run.__code__
    monkeypatch.setattr(stacks, "current_frames", lambda: {1: ended})
    assert len(event_loops.context_of_callback(1)) == 0
