"""`make lint` refuses new dense functions."""

from __future__ import annotations

from textwrap import indent

import pytest

from tools.complexity import refusals


def function_of(complexity: int) -> str:
    return "def decide(x):\n" + "    if x: x -= 1\n" * (complexity - 1)


@pytest.mark.parametrize("around", ["if True:\n", "class Rules:\n", "def outer():\n"])
@pytest.mark.parametrize(("complexity", "refused"), [(20, 0), (21, 1)])
def test_a_function_above_twenty_is_refused(around, complexity, refused, tmp_path):
    (tmp_path / "new.py").write_text(around + indent(function_of(complexity), "    "))
    assert len(refusals(tmp_path, [])) == refused


def test_a_known_function_may_be_in_any_file_but_excuses_no_namesake(tmp_path):
    (tmp_path / "moved.py").write_text(function_of(30))
    assert refusals(tmp_path, ["decide"]) == []

    (tmp_path / "new.py").write_text(function_of(21))
    assert f"{tmp_path / 'new.py'}:1: " in "".join(refusals(tmp_path, ["decide"]))
