"""docs/contributing/patches.md lists what cqueue changes in a user's process, and cqueue/patches has all patches."""

from __future__ import annotations

import ast
import re
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import pytest

from tools.pages import ROOT, part_of

PAGE: Final = "contributing/patches.md"
PATCHES: Final = ROOT / "cqueue/patches"
HOOKS: Final = re.compile(
    r"\b(?:sys\.(?:set\w+|meta_path|path_hooks|path\.insert|monitoring|addaudithook)|threading\.set\w+"
    r"|signal\.(?:signal|set_wakeup_fd)|register_at_fork|atexit\.register|setrlimit|reconfigure|faulthandler"
    r"|logging\.(?:set\w+|basicConfig|captureWarnings)|addHandler|addFilter"
    r"|set_(?:default_executor|task_factory|event_loop_policy|start_method)|execute_wrappers|event\.listen)\b"
    r"|(?<=@signals\.)\w+"
)


@pytest.fixture(scope="module")
def sources():
    """{path: text} of the modules that run in the processes of users, without the patches."""
    package = ROOT / "cqueue"
    roots = [path for path in package.iterdir() if path not in {PATCHES, package / "server"}]
    roots += [package / "server/embedded_node.py", ROOT / "packages/client/_cqueue_kombu.py"]
    paths = [path for root in roots for path in (root, *root.rglob("*.py"))]
    return {path: path.read_text() for path in paths if path.suffix == ".py"}


def assignments_in(nodes: list[ast.AST]) -> Iterator[tuple[ast.expr, str]]:
    """Yield the owner and the name of each attribute that is set. A name that is computed is `?`."""
    loops = {id(call): loop.iter for loop in nodes if isinstance(loop, ast.For) for call in ast.walk(loop)}
    for node in nodes:
        match node:
            case ast.Attribute(owner, name, ast.Store()):
                yield owner, name
            case ast.Subscript(ast.Call(ast.Name("vars"), [owner]), ast.Constant(name), ast.Store()):
                yield owner, name
            case ast.Call(ast.Attribute(ast.Call(ast.Name("vars"), [owner]), "update"), _, keywords):
                yield from ((owner, keyword.arg) for keyword in keywords)
            case ast.Call(ast.Name("setattr"), [owner, name, _]):
                names = getattr(loops.get(id(node)), "elts", [name])
                yield from ((owner, getattr(each, "value", "?")) for each in names)


def patches_in(source: str) -> list[str]:
    """The attributes that a module sets on what it has imported from other libraries."""
    nodes = list(ast.walk(ast.parse(source)))
    foreign = {"import_module"}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom) and "cqueue" not in ast.unparse(node):
            foreign.update((each.asname or each.name).partition(".")[0] for each in node.names)
    targets = [f"{ast.unparse(owner)}.{name}" for owner, name in assignments_in(nodes)]
    return [target for target in targets if target.replace("import_module(", "import_module.").split(".")[0] in foreign]


def test_each_module_of_patches_is_listed_with_all_attributes_that_it_sets():
    listed = defaultdict(set)
    for module, replaced in re.findall(r"(?m)^\| `(\w+)` \|(.*?)\|", part_of(PAGE, "Patches")):
        listed[module].update(re.findall(r"(\w+)`", replaced))

    assert set(listed) == {path.stem for path in PATCHES.glob("[a-z]*.py")}
    for module, names in listed.items():
        nodes = list(ast.walk(ast.parse((PATCHES / f"{module}.py").read_text())))
        assert {name for owner, name in assignments_in(nodes) if ast.unparse(owner) != "self"} <= names, module


@pytest.mark.slow
def test_no_other_module_patches_a_library(sources):
    assert [(path, patch) for path, source in sources.items() for patch in patches_in(source)] == []


@pytest.mark.parametrize(
    "source",
    [
        "import threading; threading.Thread.start = f",
        "from threading import Thread as T; setattr(T, name, f)",
        "import os.path; vars(os)['fork'] = f",
        "import os; vars(os).update(fork=f)",
        "import_module('os').fork = f",
    ],
)
def test_each_way_to_patch_is_found(source):
    assert len(patches_in(source)) == 1


def test_no_other_module_hides_a_private_name_from_the_linter(sources):
    allowed = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["lint"]["flake8-self"]
    names = re.findall(r'(?:get|has|set)attr\(.*?, "(_[a-zA-Z]\w*)"', "".join(sources.values()))

    assert set(names) <= set(allowed["extend-ignore-names"])


def test_the_public_hooks_in_use_are_listed(sources):
    section = part_of(PAGE, "Public hooks and settings")
    used = set(HOOKS.findall("".join(sources.values())))

    assert "sys.setswitchinterval" in used
    assert {hook for hook in used if f"{hook}`" not in section} == set()
