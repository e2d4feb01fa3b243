"""A worker that runs the programs of programs.py, in threads and in tasks; worker.mjs is its twin.

Arguments: the node, a directory, after how many chances to interrupt itself (0: never; "each": at each new point of a
program), how ("stop" or "kill"), the rule to switch off (0: none), and the code ("old" or "new") for a program with a
change. With the code "check", the new code only checks the jobs. With a key in `STEPS_KEY`, the worker encrypts.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import time
from itertools import count
from pathlib import Path
from typing import Any, Final

from cqueue import Cancelled, Client, Context
from cqueue.cli import main
from cqueue.worker.handler_run import HandlerRun
from cqueue.worker.steps import waits
from cqueue.worker.steps.flow import Flow
from cqueue.worker.steps.step_sender import StepSender
from tests.harness.patches import patch
from tests.worker.generated_handlers.world import World, codec_of_run, worker_for

HALT_S: Final = 0.3
ADDRESS, FOLDER, CHANCES, HOW, RULE, CODE = sys.argv[1:]
client, chances = Client(ADDRESS, codec=codec_of_run()), count(1)
worker = worker_for(ADDRESS, lambda context: World(context, client, Path(FOLDER), CODE, interrupt))


def interrupt(context: Context, is_new_point: bool) -> None:  # noqa: FBT001
    """Stop or kill this worker, if that is due."""
    if CHANCES == "each" and is_new_point:
        time.sleep(HALT_S)  # Meanwhile, the other programs come to their next points.
    elif CHANCES == "each" or not 0 < int(CHANCES) <= next(chances):
        return
    if HOW == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    worker.stop()
    context.cancelled.wait(30)


def switch_off(rule: int) -> None:
    """Break a rule that workers keep. Rule 2 is kept by the queue."""

    def ending_unless_stopped(own: Any, error: Any) -> None:
        own._ending = None if isinstance(error, Cancelled) else error

    broken: dict[int, tuple[Any, str, Any]] = {
        1: (StepSender, "send_errors", lambda _: []),
        3: (Context, "optional", lambda *_: None),
        4: (Flow, "until_no_step_runs", lambda *_: steps_not_awaited()),
        5: (Flow, "ending", property(lambda own: own._ending, ending_unless_stopped)),
        6: (waits, "numbered", lambda name, _: name),
    }
    if rule in broken:
        setattr(*broken[rule])
    if rule == 5:  # The context remembers a stop, too, and would hand the job back.
        patch(HandlerRun, is_cut_short=property(lambda _: False, lambda *_: None))


async def steps_not_awaited() -> None:
    """Instead of waiting for running steps."""


if __name__ == "__main__":
    logging.disable()
    switch_off(int(RULE))
    if CODE == "check":
        main(["check", "__main__:worker", "--json"])
    worker.run(until_empty=True)
