"""The option `--reload`: runs a worker's command in a child process, and replaces the child when a file changes.

The old child stops as after SIGTERM before the new one starts. If a child fails, for example because of a syntax error,
the next one starts after the next change. A child is killed when the reloader ends, for whatever reason.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cqueue.system import signals
from cqueue.system.process_calls import die_with_parent, reap_orphans
from cqueue.worker.processes.this_process import StopSignals

_PARENT_VARIABLE: Final = "_CQUEUE_RELOADER"
"""The environment variable in which the reloader passes its own pid to the worker that it starts."""
CHECK_S: Final = 0.2
"""How often the reloader checks whether the worker has ended, and at most how often it looks at the files."""
PAUSE_RATIO: Final = 10
"""The pause after a look at the files is this many times the CPU time of that look, to spare the CPU in large trees."""


_LEFT_OUT: Final = (".", "__pycache__", "node_modules", "site-packages")


def join_reloader() -> bool:
    """Return whether a reloader has started this process. If so, make this process end with the reloader."""
    parent = os.environ.pop(_PARENT_VARIABLE, None)
    if parent:
        die_with_parent(int(parent))
        StopSignals.has_reloader = True
    return StopSignals.has_reloader


def run_and_reload(command: Sequence[str], code: Collection[Path], templates: Collection[Path] = ()) -> int:
    """Run `command` until it exits with 0, or until a stop signal comes. Returns the last exit code.

    code, templates: folders in which the change of a Python file, or of any file, restarts the command.
    """

    def stop(number: int, _frame: object) -> None:
        if stops.add(number) and child is not None:
            if stops.count == 1:
                signals.ask_to_stop(child, number)
            else:
                child.kill()

    child: subprocess.Popen[bytes] | None = None
    stops, environment = StopSignals(), {**os.environ, _PARENT_VARIABLE: str(os.getpid())}
    for number in signals.STOP_SIGNALS:
        signal.signal(number, stop)
    files = dict(_files(code, templates))
    while not stops.count:
        child = subprocess.Popen(command, env=environment, **signals.stoppable())  # noqa: S603 - this same command
        if stops.last:  # A signal may have come while the child was being started.
            signals.ask_to_stop(child)
        changed = _wait_for_change(child, stops, files, code, templates)
        if changed is None:
            break
        print(f"{changed} has changed; restarting.", flush=True)  # noqa: T201 - the output of a command
        signals.ask_to_stop(child)
        signals.wait_for_child(child)
        files = dict(_files(code, templates))
    exit_code = 0 if child is None else abs(signals.wait_for_child(child))
    return 128 + stops.last if stops.count > 1 else exit_code


def _wait_for_change(
    child: subprocess.Popen[bytes],
    stops: StopSignals,
    files: dict[Path, int],
    code: Collection[Path],
    templates: Collection[Path],
) -> Path | None:
    """Return the first file that differs from `files`, or None after a stop signal or the child's exit with 0."""
    has_failed, next_look_s = False, 0.0
    while not stops.count and child.poll() != 0:
        if child.returncode and not has_failed:
            has_failed = True
            print("The worker has failed; it starts again when a file changes.", flush=True)  # noqa: T201 - as above
        if time.monotonic() >= next_look_s:
            cpu_s = time.process_time()
            if changes := files.items() ^ set(_files(code, templates)):
                return min(changes)[0]
            next_look_s = time.monotonic() + PAUSE_RATIO * (time.process_time() - cpu_s)
        reap_orphans([child.pid])
        time.sleep(CHECK_S)
    return None


def _files(code: Collection[Path], templates: Collection[Path]) -> Iterator[tuple[Path, int]]:
    """Each watched file with the time of its last change, without hidden files and installed packages."""
    for top, suffix in (*((folder, ".py") for folder in code), *((folder, "") for folder in templates)):
        for folder, below, names in os.walk(top):
            if folder != str(top) and (folder == sys.prefix or "pyvenv.cfg" in names):
                below.clear()
            below[:] = [name for name in below if not name.startswith(_LEFT_OUT)]
            for path in (Path(folder, name) for name in names if name.endswith(suffix) and not name.startswith(".")):
                with suppress(OSError):  # deleted meanwhile
                    yield path, path.stat().st_mtime_ns
