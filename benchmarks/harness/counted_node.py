"""A program that runs `cqueue` under callgrind, with whichever version Python finds. `node.instructions` starts it.

It switches the counting on only after the imports, which would otherwise take a minute. On the signal `MARK`, each
process of the node calls the C function `MARKER`, before which callgrind writes its counts to a file and resets them.
Valgrind's own commands cannot do that, because they do not reach forked processes.

The first mark also stops the replica's clock. Callgrind slows a node down fifty times, so its timers would otherwise
take up to a third of the instructions, and more on a busy machine.
"""

from __future__ import annotations

import os
import pkgutil
import runpy
import signal
import subprocess
import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from itertools import repeat
from typing import Any, Final

MARK: Final = signal.SIGRTMIN
WAKE: Final = MARK + 1
"""Only ends a wait. If a `MARK` arrives just before a wait, Python handles it only after that wait."""
MARKER: Final = "getloadavg"
_SERVER: Final = "cqueue.server" if find_spec("cqueue.server") else "cqueue"
"""The package with the parts of the server. Up to version 2.0, they have no folder of their own."""
_WAIT_S: Final = 1.0
"""How long the replica waits for requests. No timer can become due meanwhile."""


def _mark(*_: object) -> None:
    _stop_clock()
    os.getloadavg()


@cache
def _stop_clock() -> None:
    clock: Any = import_module(f"{_SERVER}.raft.clock").SystemClock
    consensus: Any = import_module(f"{_SERVER}.raft.node").Consensus
    now_s, wall_ms, poll = clock().monotonic_s(), clock().wall_ms(), consensus.poll
    clock.monotonic_s, clock.wall_ms = repeat(now_s).__next__, repeat(wall_ms).__next__
    consensus.poll = lambda self, wait_s: poll(self, wait_s and _WAIT_S)


def main() -> None:
    """Run the command in the arguments."""
    for part in ("core", "raft", "replica", "web", "node"):
        package = import_module(f"{_SERVER}.{part}")
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            import_module(module.name)
    signal.signal(MARK, _mark)
    signal.signal(WAKE, lambda *_: None)
    with subprocess.Popen(["vgdb", f"--pid={os.getpid()}", "--max-invoke-ms=0", "instrumentation", "on"]) as command:
        while command.poll() is None:
            pass  # Valgrind reads commands only while the program runs. Otherwise vgdb would need ptrace.
    if command.returncode:
        sys.exit("vgdb could not switch the counting on")
    sys.argv[0] = "cqueue"
    runpy.run_module("cqueue", run_name="__main__")


if __name__ == "__main__":
    main()
