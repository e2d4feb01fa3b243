"""Finds the places where a line could have been forgotten, and plants a bug behind a switch there."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

SWITCH: Final = '__import__("cqueue.planted").planted'
EFFECTS: Final = {
    "skip": "is not called",
    "never": "never holds",
    "always": "always holds",
    "nothing": "is not counted",
}


@dataclass(frozen=True)
class Bug:
    """An expression of a file, and what goes wrong with it. kind: a key of `EFFECTS`."""

    path: Path
    expression: ast.expr
    kind: str

    def __str__(self) -> str:
        return f"{self.path}:{self.expression.lineno}: `{ast.unparse(self.expression)[:100]}` {EFFECTS[self.kind]}"


def possible_bugs(path: Path) -> list[Bug]:
    """The bugs that the functions of a file could have."""
    nodes = _inside_functions(ast.parse(path.read_bytes()))
    return [bug for node in nodes if (bug := _bug_at(path, node))]


def _inside_functions(node: ast.AST, *, is_inside: bool = False) -> Iterator[ast.AST]:
    if is_inside:
        yield node
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    for child in ast.iter_child_nodes(node):
        yield from _inside_functions(child, is_inside=is_inside or is_function)


def _bug_at(path: Path, node: ast.AST) -> Bug | None:
    match node:
        case ast.Expr(ast.Call(function) as call) if not ast.unparse(function).startswith(("log.", "super()")):
            return Bug(path, call, "skip")
        case ast.BoolOp(operator, [*_, last]) if not isinstance(last, ast.Constant):
            return Bug(path, last, "always" if isinstance(operator, ast.And) else "never")
        case ast.If(condition) if not isinstance(condition, ast.BoolOp):
            return Bug(path, condition, "never")
        case ast.AugAssign(_, ast.Add() | ast.Sub(), amount):
            return Bug(path, amount, "nothing")
    return None


def plant(bugs: Sequence[Bug]) -> None:
    """Rewrite the files. The number of a bug is its position, and all lines keep their numbers."""
    insertions = defaultdict(list)
    for number, bug in enumerate(bugs):
        node = bug.expression
        end = (node.end_lineno, node.end_col_offset)
        opening = f"({SWITCH}.is_on({number}) or (" if bug.kind == "skip" else f"{SWITCH}.{bug.kind}({number}, ("
        # Of two expressions with the same start, the longer one has to open first.
        insertions[bug.path].append((node.lineno, node.col_offset, -len(ast.unparse(node)), opening))
        insertions[bug.path].append((*end, 0, "))"))
    for path, texts in insertions.items():
        lines = [bytearray(line) for line in path.read_bytes().splitlines(keepends=True)]
        for line, column, _, text in sorted(texts, reverse=True):
            lines[line - 1][column:column] = text.encode()
        path.write_bytes(b"".join(lines))
