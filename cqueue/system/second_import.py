"""Refuses what a script must not repeat when `multiprocessing` imports it again, in each new process of a pool."""

import sys
import traceback
from collections.abc import Iterable, Mapping
from typing import Any, Final

_SCRIPT: Final = "__mp_main__"
"""The name of the script during that import. Before and after it, this is at most another name of `__main__`."""


def refuse_second_worker() -> None:
    """Raise `RuntimeError` during that import, where a worker would block the new process."""
    if _SCRIPT in _importing_modules():
        raise _error("start another worker", "run the worker")


def is_in_script() -> bool:
    """Whether the caller is the script itself during that import, and not another module that the script imports."""
    return _importing_modules()[:1] == [_SCRIPT]


def refuse_second_enqueue(jobs: Iterable[Mapping[str, Any]], key: str | None) -> None:
    """Raise `RuntimeError` for jobs that the script enqueues during that import, unless keys drop the duplicates."""
    if key is None and not all(job.get("unique_key") for job in jobs):
        raise _error("enqueue its jobs again", "enqueue them")


def _importing_modules() -> list[str | None]:
    """During that import, the modules that this thread is importing, the innermost first. Otherwise none."""
    script = sys.modules.get(_SCRIPT)
    if script is None or script is sys.modules.get("__main__"):
        return []
    frames = (frame for frame, _line in traceback.walk_stack(None))
    return [frame.f_globals.get("__name__") for frame in frames if frame.f_code.co_name == "<module>"]


def _error(effect: str, action: str) -> RuntimeError:
    return RuntimeError(
        f'multiprocessing imports this script again, which would {effect}: {action} below `if __name__ == "__main__":`'
    )
