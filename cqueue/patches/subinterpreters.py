"""Lets the further interpreters of a process import the application, as they can import the modules beside a script."""

from functools import cache, wraps
from importlib import import_module
from typing import Any


@cache
def add_to_path(folder: str) -> None:
    """Put a folder first in the `sys.path` of each new interpreter, which does not inherit changes of that list."""
    interpreters: Any = import_module("_interpreters")
    create = interpreters.create

    @wraps(create)
    def create_with_folder(*args: Any, **kwargs: Any) -> Any:
        created = create(*args, **kwargs)
        interpreters.exec(created, f"import sys; sys.path.insert(0, {folder!a})")
        return created

    interpreters.create = create_with_folder
