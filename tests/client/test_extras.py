"""Optional libraries: what needs one that is missing says how to install it."""

from __future__ import annotations

import pytest

from cqueue import AsyncClient, Client, Worker
from cqueue.cli import output
from cqueue.client import extras
from tests.cli.running import run


@pytest.fixture
def _only_required(monkeypatch: pytest.MonkeyPatch) -> None:
    """No library of an extra is found."""
    monkeypatch.setattr(extras, "find_spec", lambda _: None)


@pytest.mark.usefixtures("_only_required")
def test_a_missing_library_is_reported_before_it_is_used(wording) -> None:
    """As a `ModuleNotFoundError`, like that of Python. Both clients and the worker need no extra."""
    AsyncClient()
    Worker()
    with pytest.raises(ModuleNotFoundError) as raised:
        Client().stream()
    assert str(raised.value) == wording


@pytest.mark.usefixtures("_only_required")
def test_a_command_reports_a_missing_library_in_one_line(monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """With the exit code for wrong usage."""
    monkeypatch.setenv("CQUEUE_DATABASE", "postgresql:///shop")
    done = run("relay")
    assert done == (2, "", wording)


def test_without_rich_a_terminal_gets_the_output_of_a_pipe(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Tab-separated fields."""
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setattr(output, "has_rich", lambda: False)
    output.table(["id", "queue"], [(12345, "mail")])
    assert capsys.readouterr().out == "12345\tmail\n"
