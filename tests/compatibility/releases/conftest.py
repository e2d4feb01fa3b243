"""Provides earlier versions of cqueue from the Git history."""

from __future__ import annotations

import fcntl
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN
from tools.releases import ROOT, NoHistory, export, previous, variables_of

EXPORTS: Final = ROOT / ".sdks" / "releases"
"""A folder for each commit. All processes and runs of pytest share it, so Python compiles each version only once."""


@pytest.fixture(scope="session")
def older(subprocesses: None) -> Mapping[str, str]:
    """The environment variables with which `cqueue` is the previous version."""
    return _version_before(LEVEL)


@pytest.fixture(scope="session")
def outdated(subprocesses: None) -> Mapping[str, str]:
    """The same for version 1.7, the last one that cannot share a cluster with this version."""
    return _version_before(LEVEL_MIN)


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
