"""Edits the warnings and the tracebacks of uncaught errors, which Python writes to stderr without `logging`."""

import sys
import threading
import traceback
import warnings
from collections.abc import Callable
from functools import cache
from types import TracebackType
from typing import Any


@cache
def edit_reports(edit: Callable[[str], str]) -> None:
    """From now on, print `edit(report)` instead of each report. The program's own hooks take precedence."""

    def print_error(heading: str, error: BaseException | None) -> None:
        if sys.stderr is not None:
            sys.stderr.write(edit(heading + "".join(traceback.format_exception(error))))
            sys.stderr.flush()

    def print_for_thread(failure: threading.ExceptHookArgs) -> None:
        if not issubclass(failure.exc_type, SystemExit):
            thread = failure.thread or threading.current_thread()
            print_error(f"Exception in thread {thread.name}:\n", failure.exc_value)

    def print_for_process(_kind: type[BaseException], error: BaseException, _frames: TracebackType | None) -> None:
        print_error("", error)

    # A program may install its own hook only if the current one is still the default.
    for owner, hook in ((threading, print_for_thread), (sys, print_for_process)):
        if owner.excepthook is owner.__excepthook__:
            vars(owner).update(excepthook=hook, __excepthook__=hook)
    # A replacement of the public `formatwarning` would not get the source of a `ResourceWarning`.
    module: Any = warnings
    format_warning = module._formatwarnmsg_impl
    module._formatwarnmsg_impl = lambda warning: edit(format_warning(warning))
