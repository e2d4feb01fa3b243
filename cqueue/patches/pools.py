"""Reports the calls that a program passes to the pools of `concurrent.futures`, which have no hook for that."""

from __future__ import annotations

from collections.abc import Callable
from concurrent import futures
from contextlib import suppress
from functools import cache, wraps
from typing import Any


@cache
def report_calls(report: Callable[[futures.Future[Any]], None]) -> None:
    """From now on, `report` gets the future of each call, in the thread that has submitted the call."""
    _wrap_submit(futures.ThreadPoolExecutor, report)
    with suppress(RuntimeError):  # Python refuses to load this class once the main thread has ended.
        _wrap_submit(futures.ProcessPoolExecutor, report)


def _wrap_submit(kind: Any, report: Callable[[futures.Future[Any]], None]) -> None:
    submit = kind.submit

    @wraps(submit)
    def submit_and_report(pool: futures.Executor, /, *args: Any, **kwargs: Any) -> Any:
        future = submit(pool, *args, **kwargs)
        report(future)
        return future

    kind.submit = submit_and_report
