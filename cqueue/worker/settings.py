"""The settings of a worker with their ranges, and its connection. `Worker` explains them, and has their defaults."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, TypedDict

RANGES: Final[Mapping[str, tuple[int, float]]] = {
    "concurrency": (1, 1_000),
    "processes": (1, 256),
    "prefetch": (0, 10_000),
    "lease_seconds": (1, 86_400),
    "grace_s": (0, 86_400),
    "cleanup_s": (0, 86_400),
    "max_jobs": (1, math.inf),
    "max_memory_mib": (1, math.inf),
}
"""The least and the greatest value of each setting that is a number."""
_VARIABLES: Final = {
    "token": "CQUEUE_TOKEN",
    "ca_file": "CQUEUE_CA",
    "cert_file": "CQUEUE_CERT",
    "key_file": "CQUEUE_KEY",
}


class WorkerSettings(TypedDict, total=False):
    """Which jobs a worker takes, and how it runs them."""

    queues: str | Sequence[str] | Mapping[str, int]
    tags: Mapping[str, str] | None
    concurrency: int
    processes: int
    prefetch: int | None
    lease_seconds: int
    timeout_s: float | None
    grace_s: float
    cleanup_s: float
    max_jobs: int | None
    max_memory_mib: int | None
    consumer: str | None


class Connection(NamedTuple):
    """How to reach the nodes, as for `Client`. Without nodes, the client reads `CQUEUE_NODE`."""

    nodes: tuple[str, ...] = ()
    token: str | None = None
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    token_file: str | None = None

    @property
    def credentials(self) -> dict[str, Any]:
        """The token and the TLS files, as keyword arguments for a client."""
        return {name: value for name, value in self._asdict().items() if name != "nodes"}

    def completed(self) -> Connection:
        """Return a copy whose missing credentials come from environment variables, such as `CQUEUE_TOKEN`."""
        missing = [
            name for name in _VARIABLES if self.credentials[name] is None and not (name == "token" and self.token_file)
        ]
        found: dict[str, Any] = {name: os.environ.get(_VARIABLES[name], "").strip() or None for name in missing}
        return self._replace(**found)


def absolute(path: str | os.PathLike[str] | None) -> str | None:
    """A path that stays valid if the program changes its working directory; None for None."""
    return None if path is None else os.path.abspath(path)  # noqa: PTH100 - a token file may be a link that changes


def check_timeout(timeout_s: float | None) -> None:
    """Raise `ValueError` unless the time limit is above 0 seconds, or is None for no limit."""
    if timeout_s is not None and not timeout_s > 0:
        raise ValueError("timeout_s: expected more than 0")
