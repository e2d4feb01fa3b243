"""Runs code in a process that dies before a chosen change of the disk."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from typing import Any, Final

CUT: Final = 9
"""Exit code of a process that was interrupted."""


def interrupted_at(step: int, changes: Iterable[str], run: Callable[[], object]) -> int:
    """Run it until the `step`-th call of one of these functions of `os`; returns the exit code, 0 if it ended."""
    pid = os.fork()
    if pid == 0:
        left = [step]

        def counted(change: Any) -> Any:
            def call(*arguments: Any, **options: Any) -> Any:
                left[0] -= 1
                if left[0] == 0:
                    os._exit(CUT)
                return change(*arguments, **options)

            return call

        for name in changes:
            setattr(os, name, counted(getattr(os, name)))
        try:
            run()
        finally:
            os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
