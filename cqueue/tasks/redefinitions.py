"""Tells a new version of a function, as from a notebook's cell or a reloaded module, from a second function."""

import ast
import inspect
import linecache
from collections.abc import Callable
from types import CodeType
from typing import Any


def is_redefinition(earlier: Callable[..., Any], later: Callable[..., Any]) -> bool:
    """Whether `later` comes from running the definition of `earlier` again, perhaps after an edit."""
    old, new = inspect.unwrap(earlier), inspect.unwrap(later)
    if not inspect.isfunction(old) or not inspect.isfunction(new):
        return False
    if (old.__module__, old.__qualname__) != (new.__module__, new.__qualname__):
        return False
    if "<" in new.__qualname__:  # Different lambdas and inner functions share their names.
        return False
    share_globals = old.__globals__ is new.__globals__
    if old.__code__.co_filename != new.__code__.co_filename:
        return share_globals  # Each version of a cell may have a file name of its own.
    if old.__code__ is new.__code__:
        return not share_globals  # Otherwise a loop has made both functions, or they are one function.
    return old.__code__.co_firstlineno == new.__code__.co_firstlineno or _has_moved(old.__code__, new.__code__)


def _has_moved(old: CodeType, new: CodeType) -> bool:
    """Whether the present source defines the function at its new line, and no longer at its old line."""
    linecache.checkcache(new.co_filename)
    try:
        source = ast.parse("".join(linecache.getlines(new.co_filename)))
    except SyntaxError:
        return False
    lines = set()
    for node in ast.walk(source):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == new.co_name:
            first = node.decorator_list[0] if node.decorator_list else node
            lines.add(first.lineno)
    return new.co_firstlineno in lines and old.co_firstlineno not in lines
