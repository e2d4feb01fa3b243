"""The modules for Celery, Django, tasks and tests import each other in no cycle.

The contracts of import-linter do not see `import_module`.
"""

from __future__ import annotations

import ast
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
MODULES: Final = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for package in ("celery", "django", "tasks", "testing")
    for path in (ROOT / "cqueue" / package).rglob("*.py")
}


def imports_in(source: str) -> set[str]:
    """Those of `MODULES` that a source imports anywhere, also in a function or under `TYPE_CHECKING`."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import():
                names |= {each.name for each in node.names}
            case ast.ImportFrom():
                inner = (f"{node.module}.{each.name}" for each in node.names)
                names |= {name if name in MODULES else node.module for name in inner}
            case ast.Call(func=ast.Name("import_module") | ast.Attribute(attr="import_module"), args=[ast.Constant()]):
                names.add(node.args[0].value)
    return names & MODULES.keys()


def test_no_module_imports_itself_through_others() -> None:
    """Otherwise the sorter raises an error that lists the cycle."""
    graph = {name: imports_in(path.read_text(encoding="utf-8")) for name, path in MODULES.items()}
    order = list(TopologicalSorter(graph).static_order())
    assert order.index("cqueue.tasks.calls") < order.index("cqueue.tasks.app")


def test_tasks_import_no_layer_above_them() -> None:
    for name, path in MODULES.items():
        if name.startswith("cqueue.tasks"):
            assert all(each.startswith("cqueue.tasks") for each in imports_in(path.read_text(encoding="utf-8"))), name


def test_hidden_imports_are_found() -> None:
    source = """
if TYPE_CHECKING:
    from cqueue.tasks.app import App
def later():
    from cqueue.django import outbox
    import_module("cqueue.celery.backend")
"""
    assert imports_in(source) == {"cqueue.tasks.app", "cqueue.django.outbox", "cqueue.celery.backend"}
