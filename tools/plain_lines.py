"""Refuses lines in the server and the command line that are hard to read. `make lint` runs this.

Such a line may stay below a comment that begins with `Hot path:`, and that gives the measured cost of the plain form.
"""

import ast
import sys
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Final

FOLDERS: Final = ("cli", "server")
DECISIONS_MAX: Final = 2
UNNAMED_VALUES_MAX: Final = 5
EXCUSE: Final = "# Hot path:"


def faults_in(source: str) -> Iterator[tuple[int, str]]:
    """The number of each line that is hard to read and has no excuse, with the remedy."""
    lines = source.splitlines()
    for statement in ast.walk(ast.parse(source)):
        if not isinstance(statement, ast.stmt):
            continue
        remedy = _remedy_for(statement)
        if remedy and not _has_excuse(lines[: statement.lineno - 1]):
            yield statement.lineno, remedy


def _has_excuse(lines_above: list[str]) -> bool:
    comments = takewhile(lambda line: line.startswith("#"), map(str.strip, reversed(lines_above)))
    return any(comment.startswith(EXCUSE) for comment in comments)


def _remedy_for(statement: ast.stmt) -> str:
    if isinstance(statement, ast.For) and isinstance(statement.iter, ast.IfExp):
        return "a condition hides in this `for`. Write it as an `if`"
    own = [part for part in ast.iter_child_nodes(statement) if isinstance(part, ast.expr)]
    parts = [part for expression in own for part in ast.walk(expression)]
    if any(map(_is_record_without_names, parts)):
        return f"this record has more than {UNNAMED_VALUES_MAX} values without names. Pass them as keywords"
    is_counted = isinstance(statement, ast.Assign | ast.Return | ast.If | ast.While)
    if is_counted and sum(map(_decisions_of, parts)) > DECISIONS_MAX:
        return f"this expression has more than {DECISIONS_MAX} decisions. Give one a name, or return early"
    return ""


def _decisions_of(part: ast.AST) -> int:
    """Each `and`, `or` and ternary counts, and so does each `for` and `if` of a comprehension."""
    if isinstance(part, ast.BoolOp):
        return len(part.values) - 1
    if isinstance(part, ast.comprehension):
        return 1 + len(part.ifs)
    return int(isinstance(part, ast.IfExp))


def _is_record_without_names(part: ast.AST) -> bool:
    """Literal strings, such as a list of error codes, explain themselves."""
    if not isinstance(part, ast.Call):
        return False
    name = ast.unparse(part.func).rpartition(".")[2].lstrip("_")
    texts = [each for each in part.args if isinstance(each, ast.Constant) and isinstance(each.value, str)]
    return name[:1].isupper() and len(part.args) - len(texts) > UNNAMED_VALUES_MAX


def main() -> None:
    """Check the folders in ./cqueue."""
    paths = sorted(path for folder in FOLDERS for path in Path("cqueue", folder).rglob("*.py"))
    found = []
    for path in paths:
        found += [f"{path}:{line}: {remedy}." for line, remedy in faults_in(path.read_text(encoding="utf-8"))]
    if found:
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
