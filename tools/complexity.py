"""Refuses a new function of cqueue whose cyclomatic complexity is above 20, as radon counts it. `make lint` runs this.

`dense_functions.txt` names the functions that are older than this rule. It has no paths, so that a file may move.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from radon.complexity import add_inner_blocks, cc_visit
from radon.visitors import Function

COMPLEXITY_MAX: Final = 20
KNOWN: Final = Path(__file__).with_name("dense_functions.txt")


def dense_functions(folder: Path) -> Iterator[tuple[Path, Function]]:
    """The functions above the limit, with their files."""
    for path in sorted(folder.rglob("*.py")):
        for block in add_inner_blocks(cc_visit(path.read_text(encoding="utf-8"))):
            if isinstance(block, Function) and block.complexity > COMPLEXITY_MAX:
                yield path, block


def refusals(folder: Path, known: Iterable[str]) -> list[str]:
    """A line for each dense function whose name more dense functions have than `known` allows."""
    dense = list(dense_functions(folder))
    new = Counter(function.fullname for _, function in dense) - Counter(known)
    return [
        f"{path}:{function.lineno}: {function.fullname} has a complexity of {function.complexity}, "
        f"and the limit is {COMPLEXITY_MAX}. Move some of its decisions into named functions."
        for path, function in dense
        if function.fullname in new
    ]


if __name__ == "__main__":
    if lines := refusals(Path("cqueue"), KNOWN.read_text(encoding="utf-8").split()):
        sys.exit("\n".join(lines))
