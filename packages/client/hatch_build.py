"""Build hook of cqueue-client: takes its version and its modules from the repository, two folders above this one.

A symbolic link cannot do that, because Git for Windows checks a link out as a text file. A source distribution has the
modules beside this file.
"""

from __future__ import annotations

from pathlib import Path
from runpy import run_path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

HERE: Final = Path(__file__).resolve().parent
SOURCES: Final = HERE if (HERE / "PKG-INFO").exists() else HERE.parents[1]
"""The folder that contains the package `cqueue`."""


def version() -> str:
    """The version of the package."""
    return run_path(str(SOURCES / "cqueue" / "__init__.py"))["__version__"]


class Modules(BuildHookInterface):
    """Adds the files of the package, except those that `exclude` in pyproject.toml names."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """See `BuildHookInterface`. An editable installation uses the repository itself."""
        if version != "editable" and SOURCES != HERE:
            left_out = {"/cqueue/__pycache__", *self.build_config.build_config["exclude"]}
            names = [f"cqueue/{each.name}" for each in (SOURCES / "cqueue").iterdir()]
            names = [name for name in names if f"/{name}" not in left_out]
            build_data["force_include"].update({str(SOURCES / name): name for name in names})
