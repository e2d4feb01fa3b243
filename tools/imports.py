"""Refuses the imports that would tangle tests, benchmarks and tools. `make lint` runs this.

No file imports a `test_*` module, so a test file can be moved or deleted without breaking another one. Shared helpers
belong in a `conftest.py`, or in a module with a plain name. A folder in `LAYERS` imports no folder to its left.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

LAYERS: Final = ("tests", "benchmarks", "tools", "cqueue")


def imports_of(path: Path, root: Path) -> Iterator[tuple[int, list[str]]]:
    """The line of each import in a file, and the parts of the imported name."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name.split(".")) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = path.relative_to(root).parts[: -node.level] if node.level else ()
            module = node.module.split(".") if node.module else []
            yield from ((node.lineno, [*package, *module, alias.name]) for alias in node.names)


def refusals(root: Path) -> Iterator[str]:
    """A line for each forbidden import in a checkout. import-linter checks the imports of cqueue itself."""
    for position, folder in enumerate(LAYERS[:-1]):
        for path in sorted((root / folder).rglob("*.py")):
            for line, parts in imports_of(path, root):
                place = f"{path.relative_to(root)}:{line}"
                if parts[0] in LAYERS[:position]:
                    yield f"{place}: {folder}/ must not import {parts[0]}/. Move the shared code to {folder}/."
                elif parts[0] == "tests" and any(part.startswith("test_") for part in parts):
                    yield f"{place}: a test module is imported. Move the shared code to a module with a plain name."


if __name__ == "__main__":
    sys.exit("\n".join(refusals(Path(__file__).parents[1])) or None)
