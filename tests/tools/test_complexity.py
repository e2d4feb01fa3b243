"""`make lint` refuses new dense functions and large classes, and the growth of older ones."""

from __future__ import annotations

from textwrap import indent

import pytest
from click.testing import CliRunner

from tools import complexity


def function_of(size, name="decide"):
    return f"def {name}(x):\n" + "    if x: x -= 1\n" * (size - 1) + "    return x\n"


def method_of(size, owner):
    return f"class {owner}:\n" + indent(function_of(size), "    ")


def class_of(size):
    return "class Large:\n    def __init__(self):\n" + "".join(f"        self.a{n} = 0\n" for n in range(size))


@pytest.fixture
def older(tmp_path, monkeypatch):
    path = tmp_path / "older_sizes.txt"
    path.touch()
    monkeypatch.setattr(complexity, "OLDER_SIZES", path)
    return path


@pytest.fixture
def refused(tmp_path, monkeypatch, older):
    """Runs the command on modules with these sources, and returns the lines of its refusal."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cqueue").mkdir()

    def run(*arguments, **sources):
        for module, source in sources.items():
            (tmp_path / "cqueue" / f"{module}.py").write_text(source)
        result = CliRunner().invoke(complexity.main, arguments, catch_exceptions=False)
        assert result.exit_code == (1 if result.output else 0)
        return result.output.splitlines()

    return run


@pytest.mark.parametrize(
    "around", ["if True:\n", "class Rules:\n", "async def outer():\n", "try: pass\nexcept OSError:\n"]
)
def test_a_new_function_has_a_complexity_of_at_most_fifteen(around, refused):
    assert refused(new=around + indent(function_of(15), "    ")) == []
    [line] = refused(new=around + indent(function_of(16), "    "))
    assert "decide has a complexity of 16, and the limit is 15" in line


@pytest.mark.parametrize("decision", ["x = 1 if x else 2", "x = x or 1"])
def test_a_decision_in_an_expression_counts_like_an_if(decision, refused):
    assert len(refused(new="def decide(x):\n" + f"    {decision}\n" * 15)) == 1


def test_a_new_class_has_at_most_twenty_five_attributes(refused):
    no_new_attribute = "    def reset(self, other):\n        self.a0 = other.b = self.c\n"
    assert refused(new=class_of(25) + no_new_attribute) == []
    [line] = refused(new=class_of(25) + "    def start(self):\n        self.late: int = 0\n")
    assert line.startswith("cqueue/new.py:1: Large has 26 attributes, and the limit is 25")


@pytest.mark.parametrize(("name", "source_of"), [("decide", function_of), ("Large", class_of)])
def test_older_code_may_shrink_or_vanish_but_not_grow(name, source_of, refused, older):
    older.write_text(f"{name} 30\n")
    for source in (source_of(30), source_of(29), source_of(2), ""):
        assert refused(old=source) == []
    [line] = refused(old=source_of(31))
    assert "may not grow beyond 30" in line


def test_an_older_function_may_be_in_any_file_but_excuses_no_namesake(refused, older):
    older.write_text("decide 30\n")
    assert refused(moved=function_of(30)) == []
    [line] = refused(new=function_of(16))
    assert line.startswith("cqueue/new.py:1: ")


def test_older_namesakes_have_a_ceiling_each(refused, older):
    older.write_text("decide 20\ndecide 30\n")
    assert refused(first=function_of(20), second=function_of(30)) == []
    [line] = refused(first=function_of(21))
    assert line.startswith("cqueue/first.py:1: ")


def test_an_older_method_may_move_to_another_class_or_become_a_function(refused, older):
    older.write_text("Old.decide 30\n")
    assert refused(moved=method_of(30, "New")) == []
    assert refused(moved=function_of(30)) == []
    assert len(refused(moved=method_of(31, "New"))) == 1
    assert len(refused(moved=function_of(30, name="other"))) == 1


def test_a_method_that_has_shrunk_leaves_its_ceiling_to_no_other_class(refused, older):
    older.write_text("Old.decide 30\n")
    assert len(refused(old=method_of(2, "Old"), new=method_of(16, "New"))) == 1


def test_tightening_lowers_and_removes_ceilings_but_raises_none(refused, older):
    older.write_text("decide 30\ngone 20\nsimplified 20\n")
    assert refused("--tighten", old=function_of(18) + function_of(15, name="simplified")) == []
    assert older.read_text() == "decide 18\n"
    assert len(refused("--tighten", old=function_of(19))) == 1
    assert older.read_text() == "decide 18\n"
