"""Each error code that a client compares with is one that a node or a client can give."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.web.http.problems import KINDS

ROOT: Final = Path(__file__).parents[3]
CLIENTS: Final = [f"{name}/**/*.py" for name in ("celery", "cli", "client", "django", "relay", "tasks", "worker")]


def strings_in(node: ast.AST, constants: dict[str, ast.AST]) -> Iterator[str]:
    """The strings in an expression, and in the constants that it names."""
    for part in ast.walk(node):
        if isinstance(part, ast.Constant) and isinstance(part.value, str):
            yield part.value
        elif isinstance(part, ast.Name) and part.id in constants:
            yield from strings_in(constants[part.id], constants)


def compared_codes(source: str) -> Iterator[str]:
    """The strings with which a Python module compares a `code`."""
    tree = ast.parse(source)
    assigned = [each for each in tree.body if isinstance(each, ast.AnnAssign) and each.value]
    constants = {each.target.id: each.value for each in assigned if not isinstance(each.value, ast.Dict)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare) and re.search(r"\bcode$|^code_of\(", ast.unparse(node.left)):
            yield from strings_in(node.comparators[0], constants)


@pytest.mark.slow
def test_clients_compare_only_with_codes_that_exist() -> None:
    """A comparison with a wrong code is never true, so the case that it is meant for would go unhandled."""
    python = [path.read_text() for pattern in CLIENTS for path in (ROOT / "cqueue").glob(pattern)]
    node = "".join(path.read_text() for path in (ROOT / "packages/javascript/src").rglob("*.ts"))
    compared = {code for source in python for code in compared_codes(source)}
    compared |= set(re.findall(r'(?<!typeof )\bcode(?:Of\(\w+\))? [!=]== "([a-z]+_[a-z_]+)"', node))
    # A client makes these codes itself, if it gets no response, or that of a proxy.
    of_clients = {"no_answer", "unreachable", *(code for code in compared if re.fullmatch(r"(http_)?\d*", code))}
    of_clients |= set(re.findall(r'\bcode="(\w+)"', "".join(python)))
    assert {"too_many_queues", "steps_full"} <= compared
    assert compared - KINDS.keys() - of_clients == set()
