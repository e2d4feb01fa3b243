"""Tells the application's own code from that of libraries, and a function that a library wraps from a hook.

Own code is in the package of a handler, or lies outside the installed packages and the standard library.
"""

import os
import sys
from collections.abc import Sequence
from functools import cache, partial
from inspect import CO_COROUTINE, getattr_static
from pathlib import Path
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, Final

_WRAPPERS_MAX: Final = 20
_FOLDERS_OF_PACKAGES: Final = frozenset(("site-packages", "dist-packages"))
_packages: Final[set[str]] = set()


def add_package_of(handler: object) -> None:
    """Count the package of a handler as own code, even if it is installed."""
    while isinstance(handler, partial):
        handler = handler.func
    package = str(getattr(handler, "__module__", "")).partition(".")[0]
    if package != "cqueue" and package not in sys.stdlib_module_names:
        _packages.add(package)


def is_own(frame: FrameType) -> bool:
    """Whether a frame runs the application's own code."""
    if not _is_library_file(frame.f_code.co_filename):
        return True
    return str(frame.f_globals.get("__name__")).partition(".")[0] in _packages


@cache
def _is_library_file(name: str) -> bool:
    path = Path(name)
    is_generated = name.startswith("<")
    if is_generated or not _FOLDERS_OF_PACKAGES.isdisjoint(path.parts):
        return True
    return path.is_relative_to(Path(os.__file__).parent) or path.is_relative_to(Path(__file__).parents[2])


def is_in_hook(stack: Sequence[FrameType]) -> bool:
    """Whether a library has called own code in the middle of its own work, as it calls a signal or an event hook.

    A function is no hook if the application has passed it to that very call, as with a decorator or a step. Nor is the
    coroutine of an asyncio task.

    stack: the frames of a handler, outermost first.
    """
    has_begun = False
    libraries: list[FrameType] = []
    for frame in stack:
        if not is_own(frame):
            libraries.append(frame)
            continue
        if has_begun and libraries and not _was_passed(frame.f_code, libraries):
            return True
        has_begun, libraries = True, []
    return False


def _was_passed(code: CodeType, libraries: Sequence[FrameType]) -> bool:
    if code.co_flags & CO_COROUTINE and not libraries[-1].f_code.co_flags & CO_COROUTINE:
        return True
    entered = libraries[0]
    arguments = entered.f_code.co_varnames[: entered.f_code.co_argcount + entered.f_code.co_kwonlyargcount]
    values = entered.f_locals
    return any(_leads_to(code, values.get(name)) for name in (*arguments, *entered.f_code.co_freevars))


def _leads_to(code: CodeType, value: Any) -> bool:
    """Whether a value is the function with this code, or wraps it. No code of the value runs, as it may be a proxy."""
    for _ in range(_WRAPPERS_MAX):
        kind = type(value)
        if kind is FunctionType and value.__code__ is code:
            return True
        if kind is partial:
            value = value.func
        elif kind is MethodType:
            value = value.__func__
        else:
            value = getattr_static(value, "__wrapped__", None)
        if value is None:
            break
    return False
