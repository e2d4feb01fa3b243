"""No test quotes a message of cqueue, so that rewording a message changes only snapshots and generated pages.

Compare a message with the fixture `wording` instead. Texts that must never change are pinned by name, in the
modules of `PINNED`.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[1]
PINNED: Final = {ROOT / "tests/compatibility/replicated_texts.py", ROOT / "tests/compatibility/matched_texts.py"}
QUOTING_OTHER_TEXTS: Final = {
    ROOT / "tests/benchmarks/test_claims.py",  # sentences of the docs
    ROOT / "tests/docs/test_api.py",  # sentences of the docs
    ROOT / "tests/text/test_error_lines.py",  # errors of other programs
}
EXCEPTION: Final = "# no message:"
"""With a reason, this comment marks a line whose string only resembles a message, such as a command or a header."""
WORDS_IN_COMMON: Final = 4
"""A string with a run of this many words of a message quotes that message. So does a shorter one that is all in it."""


def words_of(text: str) -> tuple[str, ...]:
    """The plain words of a string, with an empty word in place of each number, flag, path or name from the code."""
    words = (word.strip(".,:;!?()\\^$") for word in text.split())
    return tuple(word if re.fullmatch(r"[A-Za-z][a-z']*", word) else "" for word in words)


def runs_of(words: tuple[str, ...], length: int) -> set[tuple[str, ...]]:
    return {run for run in zip(*(words[start:] for start in range(length)), strict=False) if all(run)}


def strings_in(node: ast.AST) -> Iterator[ast.Constant]:
    """The string literals below a node, without docstrings, names of cases and explanations of assertions."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node
    elif (
        not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)) and getattr(node, "arg", "") != "ids"
    ):
        for child in parts_of(node):
            yield from strings_in(child)


def parts_of(node: ast.AST) -> Iterable[ast.AST]:
    if isinstance(node, ast.Assert):
        return [node.test]
    return node.values if isinstance(node, ast.Dict) else ast.iter_child_nodes(node)


def name_of(function: ast.expr) -> str:
    return getattr(function, "attr", None) or getattr(function, "id", "")


def expectations_in(tree: ast.AST) -> set[ast.Constant]:
    """The strings with which a test module may compare: those in assertions, in `match=` and in tables of cases."""
    found = set()
    for node in ast.walk(tree):
        is_table = isinstance(node, ast.Assign | ast.AnnAssign) and node.col_offset == 0
        is_call = isinstance(node, ast.Call) and name_of(node.func) in {"parametrize", "eventually"}
        if is_table or is_call or isinstance(node, ast.Assert | ast.Compare) or getattr(node, "arg", None) == "match":
            found.update(strings_in(node))
    return found


@cache
def runs_of_messages() -> set[tuple[str, ...]]:
    trees = (ast.parse(file.read_bytes()) for file in (ROOT / "cqueue").rglob("*.py"))
    messages = {words_of(string.value) for tree in trees for string in strings_in(tree) if " " in string.value}
    return {run for words in messages for length in range(2, WORDS_IN_COMMON + 1) for run in runs_of(words, length)}


def quotes_a_message(text: str) -> bool:
    if "Traceback" in text or text.count("\n") > 2:  # another program, or its output
        return False
    words = words_of(text)
    plain = sum(map(bool, words))
    return plain > 1 and not runs_of(words, min(plain, WORDS_IN_COMMON)).isdisjoint(runs_of_messages())


def quotations_in(file: Path) -> list[str]:
    source = file.read_text(encoding="utf-8")
    lines = source.splitlines()
    return [
        f"{file.relative_to(ROOT)}:{string.lineno}: {string.value[:80]!r}"
        for string in sorted(expectations_in(ast.parse(source)), key=lambda string: string.lineno)
        if quotes_a_message(string.value) and EXCEPTION not in lines[string.end_lineno - 1]
    ]


@pytest.mark.slow
def test_no_test_quotes_a_message() -> None:
    files = sorted(set((ROOT / "tests").rglob("*.py")) - PINNED - QUOTING_OTHER_TEXTS)
    assert [quotation for file in files for quotation in quotations_in(file)] == []
