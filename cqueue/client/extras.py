"""Optional libraries of the client: says what to install when one is missing.

The extras are declared in packages/client/pyproject.toml.
"""

from __future__ import annotations

from importlib.util import find_spec


class NotInstalled(ModuleNotFoundError):
    """An optional library is missing, which only some features of the client need."""


def require(library: str, user: str, extra: str) -> None:
    """Raise `NotInstalled` if `library` is missing. The message names the feature `user` and the pip `extra`."""
    if find_spec(library) is None:
        raise NotInstalled(f"{user} needs {library}: pip install 'cqueue-client[{extra}]'", name=library)
