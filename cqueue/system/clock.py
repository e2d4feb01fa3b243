"""The machine's clock and the class of times, in forms that a test's frozen clock does not reach.

freezegun replaces `time.monotonic` and `datetime` in every module, and may be active while cqueue is imported.
"""

import sys
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Annotated, Any


def real_class(kind: type) -> Any:
    """The class of the module `datetime` from which this class derives, or None."""
    return next((base for base in kind.__mro__ if base.__module__ == "datetime"), None)


def _real_monotonic() -> Callable[[], float]:
    module: Any = time
    if isinstance(module.monotonic, BuiltinFunctionType) or not hasattr(module, "clock_gettime"):
        return partial(module.monotonic)
    return partial(module.clock_gettime, module.CLOCK_MONOTONIC)


monotonic = _real_monotonic()
"""`time.monotonic`, for deadlines that have to pass while a test has frozen the time."""

# `time.monotonic` stands still while the machine sleeps, and these clocks do not: clock_gettime(2) of Linux, and
# clock_gettime(3) of macOS. Only nodes need that.
if sys.platform == "linux":
    monotonic_with_sleep = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    monotonic_with_sleep = partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW)
else:
    monotonic_with_sleep = monotonic

if TYPE_CHECKING:
    Time = datetime
else:
    Time = Annotated[real_class(datetime), "time"]
    """`datetime`, for annotations that msgspec reads at their first use, and then remembers."""
