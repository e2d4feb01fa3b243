"""The tests with containers fail on CI if there is no Docker engine."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[2]
NOBODY: Final = "unix:///nobody/listens/here"


@pytest.mark.release
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    ("variables", "exit_code", "said"),
    [
        ({"CI": "true"}, 1, "on CI this test must run"),
        ({"CI": "true", "CQUEUE_NO_DOCKER": "1"}, 0, "no Docker engine: CQUEUE_NO_DOCKER=1"),
        ({"CI": ""}, 0, "no Docker engine: none answers"),
    ],
    ids=["on CI", "told to do without", "elsewhere"],
)
def test_without_an_engine_the_docker_tests_fail_on_ci_and_are_skipped_elsewhere(
    variables: dict[str, str], exit_code: int, said: str
) -> None:
    """The reason is shown in one line. `CQUEUE_NO_DOCKER=1` skips them on CI, too."""
    kept = {name: value for name, value in os.environ.items() if name not in {"CI", "CQUEUE_NO_DOCKER"}}
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "--disable-plugin-autoload",
            "-p",
            "pytest_timeout",
            "-m",
            "docker",
            "tests/deploy/containers/test_image.py",
        ],
        cwd=ROOT,
        env={**kept, "DOCKER_HOST": NOBODY, **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (done.returncode, said in done.stdout) == (exit_code, True), done.stdout + done.stderr
