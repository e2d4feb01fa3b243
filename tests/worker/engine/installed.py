"""Loads a module as if it were an installed library."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType


def installed(name, source):
    module = ModuleType(name)
    exec(compile(source, f"/lib/site-packages/{name}.py", "exec"), vars(module))  # noqa: S102 - the test's own code
    return module


library = installed("library", Path(__file__).with_name("library.py").read_text())
