"""A copy of the repository, in which the commands of the docs run."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]


def copy_checkout(target: Path, programs: Path) -> Path:
    """Copy the repository into a new folder, with the programs of an environment; returns the folder.

    `make` must find a complete environment, or it would install this copy into the one that runs the tests.
    """
    left_out = shutil.ignore_patterns(".*", "site", "tests", "dist", "cqueue-data")
    shutil.copytree(ROOT, target, symlinks=True, ignore=left_out)
    (target / ".venv").mkdir()
    for name in ("bin", "lib", "pyvenv.cfg"):
        (target / ".venv" / name).symlink_to(programs.parent / name)
    (target / ".venv" / ".ready").touch()
    return target
