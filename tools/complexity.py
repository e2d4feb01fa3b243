"""Refuses a dense function or a large class in cqueue. `make lint` runs this.

`older_sizes.txt` has the size of each function and class that is older than its limit. That size is a ceiling, so the
list needs no edit when the code shrinks or is removed. The list has no paths, so the code may also move.
`python -m tools.complexity --tighten` lowers the ceilings to the current sizes, and never raises one.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Container, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import click
from radon.visitors import ComplexityVisitor

COMPLEXITY_MAX: Final = 15
"""Cyclomatic complexity, as radon counts it. Unlike ruff's C901, radon counts `and`, `or` and ternaries, too."""
ATTRIBUTES_MAX: Final = 25
"""How many attributes the methods of a class may assign to `self`. The fields of a struct do not count."""
OLDER_SIZES: Final = Path(__file__).with_name("older_sizes.txt")


class Definition(NamedTuple):
    """A function with its complexity, or a class with the number of its attributes.

    name: includes the enclosing classes and functions, but not the module, as in `Queue.add`.
    place: the path and the line.
    """

    name: str
    size: int
    is_class: bool
    place: str

    @property
    def limit(self) -> int:
        """The largest size that new code may have."""
        return ATTRIBUTES_MAX if self.is_class else COMPLEXITY_MAX


class Ceiling(NamedTuple):
    """A line of `older_sizes.txt`."""

    name: str
    size: int


def definitions_in(folder: Path) -> list[Definition]:
    """All functions and classes of the Python files below `folder`."""
    found: list[Definition] = []
    for path in sorted(folder.rglob("*.py")):
        found.extend(_definitions_below(ast.parse(path.read_bytes()), path, prefix=""))
    return found


def _definitions_below(parent: ast.AST, path: Path, prefix: str) -> Iterator[Definition]:
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            name = prefix + node.name
            yield Definition(name, _size_of(node), isinstance(node, ast.ClassDef), f"{path}:{node.lineno}")
            yield from _definitions_below(node, path, f"{name}.")
        elif not isinstance(node, ast.expr):  # An expression cannot contain a definition.
            yield from _definitions_below(node, path, prefix)


def _size_of(node: ast.AST) -> int:
    if isinstance(node, ast.ClassDef):
        return len(set(_assigned_attributes(node)))
    return int(ComplexityVisitor.from_ast(node).functions[0].complexity)


def _assigned_attributes(class_node: ast.ClassDef) -> Iterator[str]:
    for node in ast.walk(class_node):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store()):
                yield node.attr


def refusals(definitions: Sequence[Definition], ceilings: Iterable[Ceiling]) -> list[str]:
    """A line for each definition that is above its limit, and fits below no ceiling. A ceiling serves only once."""
    names = {definition.name for definition in definitions}
    unused = sorted(ceilings, key=lambda ceiling: ceiling.size, reverse=True)
    lines = []
    for definition in sorted(_above_limit(definitions), key=lambda each: each.size, reverse=True):
        own = [ceiling for ceiling in unused if ceiling.name == definition.name]
        candidates = own or [ceiling for ceiling in unused if _has_moved(ceiling, definition, names)]
        if not candidates:
            lines.append(_refusal(definition, f"the limit is {definition.limit}"))
        elif definition.size > candidates[0].size:
            lines.append(_refusal(definition, f"it may not grow beyond {candidates[0].size}"))
        else:
            unused.remove(candidates[0])
    return lines


def _above_limit(definitions: Iterable[Definition]) -> list[Definition]:
    return [definition for definition in definitions if definition.size > definition.limit]


def _has_moved(ceiling: Ceiling, definition: Definition, names: Container[str]) -> bool:
    """Whether the ceiling's code is now `definition`, in another class: `Old.run` is gone, and `New.run` is there."""
    if ceiling.name in names:
        return False
    return ceiling.name.rpartition(".")[2] == definition.name.rpartition(".")[2]


def _refusal(definition: Definition, bound: str) -> str:
    subject = f"{definition.place}: {definition.name}"
    if definition.is_class:
        return f"{subject} has {definition.size} attributes, and {bound}. Give a part of its state its own class."
    return f"{subject} has a complexity of {definition.size}, and {bound}. Move some decisions into named functions."


def read_ceilings(path: Path) -> list[Ceiling]:
    """Read a list that has a name and a size in each line."""
    rows = [line.split() for line in path.read_text(encoding="utf-8").splitlines()]
    return [Ceiling(name, int(size)) for name, size in rows]


def write_ceilings(path: Path, definitions: Iterable[Definition]) -> None:
    """Write the list of the definitions that are above their limits."""
    lines = [f"{definition.name} {definition.size}\n" for definition in sorted(_above_limit(definitions))]
    path.write_text("".join(lines), encoding="utf-8")


@click.command()
@click.option("--tighten", is_flag=True, help="If the check passes, lower the ceilings to the current sizes.")
def main(*, tighten: bool) -> None:
    """Check the sizes of the functions and classes in ./cqueue and in the simulator."""
    definitions = definitions_in(Path("cqueue")) + definitions_in(Path("tools/simulation"))
    lines = refusals(definitions, read_ceilings(OLDER_SIZES))
    if lines:
        sys.exit("\n".join(lines))
    if tighten:
        write_ceilings(OLDER_SIZES, definitions)


if __name__ == "__main__":
    main()
