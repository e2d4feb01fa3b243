"""The setting `heartbeat_file`: a file whose modification time tells a platform's probe that a worker is alive.

A process is alive while the event loop of its engine runs. A handler that computes without releasing the GIL stops that
loop, so the lease keeper then gives the heartbeats. A worker that forks is alive while all of its processes are.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from cqueue.worker.processes.held_jobs import HeldJobs

BEAT_S: Final = 1.0
SILENT_S_MAX: Final = 15.0
"""The parent stops touching the file when one of its children has given no heartbeat for this long."""


def create(path: str) -> None:
    """Create the file, or set its modification time. Raises `OSError` if that is impossible."""
    try:
        os.utime(path)
    except FileNotFoundError:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644))


def touch(path: str | None) -> None:
    """Touch the file, if there is one. An error stops no job, and shows as a failing probe."""
    if path is not None:
        with suppress(OSError):
            create(path)


def set_ready(path: str) -> None:
    """Create `FILE.ready`, which says that a node has accepted the worker."""
    touch(f"{path}.ready")


def clear_ready(path: str | None) -> None:
    """Delete the `FILE.ready` of an earlier start, which outlasts a container in its pod's volume."""
    if path is not None:
        with suppress(OSError):
            Path(f"{path}.ready").unlink()


def beat(path: str, held: HeldJobs, *, has_parent: bool) -> None:
    """Record that a worker process is alive."""
    if has_parent:
        held.alive_s[0] = time.monotonic()
    else:
        touch(path)


def is_alive(held: HeldJobs) -> bool:
    """Whether a forked process is still starting, or has given a heartbeat lately."""
    return not held.alive_s[0] or time.monotonic() - held.alive_s[0] < SILENT_S_MAX
