"""Every patch of a test fails if its target is gone. A plain assignment would create the target, and test nothing.

Patch with the fixture `monkeypatch`, with `tools.simulation.mutations.replaced`, or with `tests.harness.patches`.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.raft.node import Consensus
from tests.harness.patches import patch
from tools.simulation import mutations

ROOT: Final = Path(__file__).parents[1]


def unchecked_patches(source: str, private_names: set[str]) -> Iterator[str]:
    """Assignments to a part of anything imported, or to a private attribute that is not among `private_names`."""
    nodes = list(ast.walk(ast.parse(source)))
    imported = {(node.asname or node.name).partition(".")[0] for node in nodes if isinstance(node, ast.alias)}
    for node in nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            owner = ast.unparse(node.value)
            is_of_import = re.fullmatch(r"[\w.]+", owner) and owner.partition(".")[0] in imported
            is_unknown = owner != "self" and re.match(r"_[a-z]", node.attr) and node.attr not in private_names
            if is_of_import or is_unknown:
                yield ast.unparse(node)
        elif isinstance(node, ast.keyword) and node.arg == "raising":
            yield ast.unparse(node)


@pytest.mark.slow
def test_no_test_patches_without_a_check() -> None:
    source = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "cqueue").rglob("*.py"))
    private_names = set(re.findall(r"\b_[a-z]\w*", source))
    files = sorted((ROOT / "tests").rglob("*.py"))
    found = {file: list(unchecked_patches(file.read_text(encoding="utf-8"), private_names)) for file in files}
    assert {file: patches for file, patches in found.items() if patches} == {}


def test_unchecked_patches_are_found() -> None:
    source = "from web import exchange\nexchange.recall = 1\nlink._gone = link._kept = link.url = 2\nf(raising=False)"
    assert list(unchecked_patches(source, {"_kept"})) == ["exchange.recall", "link._gone", "raising=False"]


def test_a_patch_fails_if_its_target_is_gone() -> None:
    with pytest.raises(AttributeError, match="_gone"):
        patch(Consensus, _gone=None)
    with pytest.raises(AttributeError, match="_gone"), mutations.replaced(Consensus, _gone=None):
        pass
    assert not hasattr(Consensus, "_gone")


@pytest.mark.parametrize("name", [*mutations.FIXES, *mutations.RULES, *mutations.TURNS])
def test_each_switch_of_the_simulator_has_its_target(name: str) -> None:
    """tests/simulation shows that a scenario or a seed fails with the switch, which takes longer."""
    owner, attribute, replacement = (mutations._REPLACEMENTS | mutations._OLD_RULES | mutations._TURNS)[name]
    with mutations.without(name):
        assert vars(owner)[attribute] is replacement
    assert vars(owner).get(attribute) is not replacement
