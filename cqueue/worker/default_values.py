"""The argument `defaults` of `App` and `Worker`: a version's values for the options that a program does not set."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from cqueue.system.processes import IS_FORK_SAFE
from cqueue.worker.settings import Interrupt, Settings

DefaultsVersion = Literal["1.0"]


class DefaultValues(NamedTuple):
    """Values for the options of the same names; see docs/reference/tasks.md#defaults.

    fork: holds only under `cqueue worker`, because a program that calls `run` itself may have threads by then.
    on_commit: holds only for an app with `django`.
    """

    max_attempts: int | None = None
    interrupt: Interrupt = False
    fork: bool = False
    on_commit: bool = False
    enqueue_timeout_s: float | None = None
    park_bugs: bool = False

    @property
    def settings(self) -> Settings:
        """The settings of a worker that sets nothing itself."""
        return Settings(max_attempts=self.max_attempts, interrupt=self.interrupt, park_bugs=self.park_bugs)


_BY_VERSION: Final = {
    None: DefaultValues(),
    "1.0": DefaultValues(
        max_attempts=25, interrupt="always", fork=IS_FORK_SAFE, on_commit=True, enqueue_timeout_s=10, park_bugs=True
    ),
}


def values_of(version: DefaultsVersion | None) -> DefaultValues:
    """The default values of a version. Raises `ValueError` for an unknown version."""
    if not isinstance(version, str | None) or version not in _BY_VERSION:
        raise ValueError(f'defaults: expected the string "1.0", but got {version!r}')
    return _BY_VERSION[version]
