"""Optional libraries of the client: their lowest versions, and the errors for a library that is missing or too old.

A version below the lowest is refused only where cqueue cannot work with it, so a program may have such a version
installed, and may use the features that work with it. The extras are declared in packages/client/pyproject.toml.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib.util import find_spec
from typing import Final

LOWEST_VERSIONS: Final = {
    "anyio": "4.10",
    "asgiref": "3.8.1",
    "Celery": "5.3",
    "cryptography": "45",
    "Django": "5.2",
    "django-tasks": "0.12",
    "kombu": "5.3",
    "openpyxl": "3.1.5",
    "opentelemetry-api": "1.38",
    "psycopg": "3.2.10",
    "pydantic": "2.12",
    "pydantic-ai-slim": "2.79",
    "pytest": "8.4",
    "rich": "13",
    "sentry-sdk": "2.0",
    "SQLAlchemy": "2.0.41",
    "websockets": "15",
}
"""By the name of the distribution. `make lowest` checks that the extras, its pins and the docs have these versions."""


class NotInstalled(ModuleNotFoundError):
    """An optional library is missing, which only some features of the client need."""


class TooOld(NotInstalled):
    """An optional library is installed in a version with which the requested feature cannot work."""


def require(library: str, user: str, extra: str) -> None:
    """Raise `NotInstalled` if `library` is missing. The message names the feature `user` and the pip `extra`."""
    if find_spec(library) is None:
        raise NotInstalled(f"{user} needs {library}: pip install 'cqueue-client[{extra}]'", name=library)


def release_of(version: str) -> tuple[int, ...]:
    """The three leading numbers of a version, for comparisons: (2, 1, 0) for "2.1rc1"."""
    numbers = re.split(r"[^\d.]", version, maxsplit=1)[0].split(".")
    return (*map(int, filter(None, numbers)), 0, 0, 0)[:3]


@cache
def why_too_old(library: str, user: str) -> str | None:
    """An error text for the feature `user` if the installed version of `library` is below the lowest, or else None."""
    from importlib.metadata import PackageNotFoundError, version  # noqa: PLC0415 - slow to import

    lowest = LOWEST_VERSIONS[library]
    try:
        installed = version(library)
    except PackageNotFoundError:  # also in a bundled program, which has its libraries without their metadata
        return None
    if not installed or release_of(installed) >= release_of(lowest):
        return None
    return f"{user} needs {library} {lowest} or newer, but {installed} is installed: pip install '{library}>={lowest}'"


def check_version(library: str, user: str) -> None:
    """Raise `TooOld` if `library` is below its lowest version. Only for a feature that works with no such version."""
    if why := why_too_old(library, user):
        raise TooOld(why, name=library)


@contextmanager
def explain_old(library: str, user: str) -> Iterator[None]:
    """Raise `TooOld` if the block fails for lack of a name or a parameter, and `library` is too old."""
    try:
        yield
    except ImportError, AttributeError, TypeError:
        check_version(library, user)
        raise
