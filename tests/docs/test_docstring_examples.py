"""Runs the example at the start of the docstring of each main class, unchanged, as a program with a node."""

import inspect
import sys

import pytest

from cqueue import App, Client, Context, Worker, testing
from tests.docs.examples import FENCE
from tests.docs.sections import run
from tests.harness.processes import environment


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("described", [App, App.task, Worker, Client, Context], ids=lambda each: each.__qualname__)
def test_a_docstring_begins_with_an_example_that_passes_its_own_assertions(described, tmp_path):
    summary, language, code, *_ = FENCE.split(inspect.getdoc(described))
    assert len(summary.strip().splitlines()) == 1
    assert language == "python"
    assert "assert " in code

    with testing.queue() as q:
        run([sys.executable, "-c", code], {"cwd": tmp_path, "env": environment() | {"CQUEUE_NODE": q.address}})
