"""Provides earlier versions of cqueue from the Git history."""

from __future__ import annotations

import fcntl
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import pytest

from cqueue.core.types.feature_level import LEVEL, V0_5, V0_6, V0_8, V0_9, V1_0, V1_4
from tools.releases import ROOT, NoHistory, export, previous, variables_of

EXPORTS: Final = ROOT / ".sdks" / "releases"
"""A folder for each commit. All processes and runs of pytest share it, so Python compiles each version only once."""


@pytest.fixture(scope="session")
def older(subprocesses: None) -> Mapping[str, str]:
    """The environment variables with which `cqueue` is the previous version."""
    return _version_before(LEVEL)


@pytest.fixture(scope="session")
def without_steps(subprocesses: None) -> Mapping[str, str]:
    """The same for version 0.4, the last one without steps."""
    return _version_before(V0_5)


@pytest.fixture(scope="session")
def without_step_errors(subprocesses: None) -> Mapping[str, str]:
    """The same for version 0.5, the last one without errors of steps, and without children."""
    return _version_before(V0_6)


@pytest.fixture(scope="session")
def without_max_steps_bytes(subprocesses: None) -> Mapping[str, str]:
    """The same for version 0.7, the last one without that setting of a queue."""
    return _version_before(V0_8)


@pytest.fixture(scope="session")
def without_parking(subprocesses: None) -> Mapping[str, str]:
    """The same for version 0.8, the last one that cannot park a job."""
    return _version_before(V0_9)


@pytest.fixture(scope="session")
def without_paused_restores(subprocesses: None) -> Mapping[str, str]:
    """The same for version 0.9, the last one that cannot read a paused restore."""
    return _version_before(V1_0)


@pytest.fixture(scope="session")
def without_paused_keys(subprocesses: None) -> Mapping[str, str]:
    """The same for version 1.3, the last one that cannot pause one limit key."""
    return _version_before(V1_4)


def _version_before(level: int) -> Mapping[str, str]:
    try:
        return variables_of(_exported(previous(level)))
    except NoHistory as error:
        pytest.skip(f"the version before level {level} is not to be had: {error}")


def _exported(commit: str) -> Path:
    folder = EXPORTS / commit
    EXPORTS.mkdir(parents=True, exist_ok=True)
    with (EXPORTS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            # The folder gets its name last, so that an interrupted run leaves no half of a version under that name.
            export(commit, Path(tempfile.mkdtemp(dir=EXPORTS))).rename(folder)
    return folder
