"""Finds the previous version in the Git history: the last release with a lower feature level.

It runs unchanged, with the current dependencies. cqueue.server.core.types.feature_level describes the levels.
"""

from __future__ import annotations

import io
import re
import subprocess
import tarfile
from functools import cache
from pathlib import Path
from typing import Final

from cqueue.server.core.types.feature_level import LEVEL

ROOT: Final = Path(__file__).parents[1]
MODULES: Final = (
    "cqueue/server/core/types/feature_level.py",
    "cqueue/core/types/feature_level.py",
    "cqueue/core/feature_level.py",
    "cqueue/core/levels.py",
)
"""Where the level is declared; the other paths are those of earlier versions."""
COMMITS: Final = {
    1: "b170d54",
    2: "689935e",
    3: "3cf2c64",
    4: "e59fdc3",
    5: "43b79b95",
    6: "cdadf5d8",
    8: "70bf9be1",
    9: "eddf34b5",
    10: "44ad1230",
    11: "d50b6f82",
    12: "2fe8d0a2",
    13: "99152b5f",
    14: "cf7d68bc",
    15: "0a9709f6",
    16: "e47fe55d",
    17: "e96ba98a",
}
"""The releases that are not the last commit of their level."""
_LEVEL: Final = re.compile(r"^LEVEL: Final = (\d+)$", re.MULTILINE)


class NoHistory(Exception):
    """The previous version is not available from this directory."""


@cache
def previous(level: int = LEVEL) -> str:
    """The commit of the release before this level. The missing history of a shallow clone is fetched first.

    Raises:
        NoHistory: this is not a clone, or its history is not available.
    """
    if _git("rev-parse", "--is-shallow-repository").strip() == b"true":
        _git("fetch", "--quiet", "--unshallow")
    if level - 1 in COMMITS:
        return _git("rev-parse", f"{COMMITS[level - 1]}^{{commit}}").decode().strip()
    raised = _git("log", "--format=%H", "-G^LEVEL: Final = ", "--", *MODULES)
    for commit in ("HEAD", *(f"{commit}^" for commit in raised.decode().split())):
        if level_at(commit) < level:
            return _git("rev-parse", commit).decode().strip()
    raise NoHistory(f"no commit reads less than level {level}")


def level_at(commit: str) -> int:
    """The feature level of the version at a commit."""
    there = _git("ls-tree", "--name-only", commit, "--", *MODULES).decode().split()
    found = _LEVEL.search(_git("show", f"{commit}:{there[0]}").decode())
    assert found is not None, f"{there[0]} at {commit} names no level"
    return int(found[1])


def export(commit: str, directory: Path) -> Path:
    """Write the files of a commit into an empty directory; returns it."""
    # With the permissions of a checkout, so that an image build reuses the layers that did not change.
    extract(_git("-c", "tar.umask=0022", "archive", commit), directory)
    return directory


def extract(archive: bytes, directory: Path) -> None:
    """Write the files of a tar archive into a directory."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory, filter="data")


def variables_of(directory: Path) -> dict[str, str]:
    """The environment variables with which Python runs the version in this directory."""
    return {"PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1"}


def _git(*arguments: str) -> bytes:
    try:
        done = subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, check=False, timeout=60)
    except FileNotFoundError as error:
        raise NoHistory("git is not installed") from error
    if done.returncode != 0:
        raise NoHistory(done.stderr.decode().strip())
    return done.stdout
