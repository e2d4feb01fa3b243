"""Provides earlier versions of cqueue from the Git history."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from cqueue.core.types.feature_level import LEVEL, V0_5, V0_6
from tests.compatibility.releases.previous import NoHistory, export, previous, variables_of


@pytest.fixture(scope="session")
def older(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, str]:
    """The environment variables with which `cqueue` is the previous version."""
    return _version_before(LEVEL, tmp_path_factory)


@pytest.fixture(scope="session")
def without_steps(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, str]:
    """The same for version 0.4, the last one without steps."""
    return _version_before(V0_5, tmp_path_factory)


@pytest.fixture(scope="session")
def without_step_errors(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, str]:
    """The same for version 0.5, the last one without errors of steps, and without children."""
    return _version_before(V0_6, tmp_path_factory)


def _version_before(level: int, directories: pytest.TempPathFactory) -> Mapping[str, str]:
    try:
        return variables_of(export(previous(level), directories.mktemp("older")))
    except NoHistory as error:
        pytest.skip(f"the version before level {level} is not to be had: {error}")
