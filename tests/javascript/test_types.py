"""The package for Node.js has the types of the HTTP API and the version of the server."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

import cqueue
from tools.generators.javascript_types import PACKAGE, TYPES, made

NAMES: Final = ("package.json", "package-lock.json")


def test_the_types_are_up_to_date() -> None:
    """`make contract` makes them from docs/openapi.json."""
    assert TYPES.read_text(encoding="utf-8") == made()


def test_the_package_has_the_version_of_the_server() -> None:
    """And no dependencies."""
    package, lock = (json.loads((PACKAGE / name).read_text(encoding="utf-8")) for name in NAMES)
    assert package["version"] == lock["version"] == lock["packages"][""]["version"] == cqueue.__version__
    assert "dependencies" not in package


def test_no_lock_file_names_an_index() -> None:
    """The project does not know where packages come from."""
    for folder in (PACKAGE, Path(__file__).with_name("projects")):
        assert '"resolved"' not in (folder / "package-lock.json").read_text(encoding="utf-8")
