"""The public Python API: its page, and its compatibility with the last release."""

from __future__ import annotations

import inspect
import json
import re
from importlib import import_module

import pytest
from msgspec import Struct

import cqueue
from cqueue import logs, models
from cqueue.tasks.app_worker import AppWorker
from cqueue.worker import runner
from tools.generators.openapi import DOCS
from tools.generators.python_api import (
    MODULES,
    PUBLIC_MEMBERS,
    RELEASED,
    WITH_FRAMEWORK,
    breaks,
    described,
    user_manual,
    words_of,
)

ANNOUNCED_BREAKS: list[str] = []
"""What the changelog lists under "Breaking". Empty this list when a release renews the record of the API."""


def test_the_api_keeps_everything_of_the_last_release_except_for_the_announced_breaks():
    assert list(breaks(json.loads(RELEASED.read_bytes()), described())) == ANNOUNCED_BREAKS


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda a=0, b=1, c=2: (a, b, c), []),
        (lambda a: a, ["f has lost 1:b", "f has lost b"]),
        (lambda a, c=2, b=1: (a, b, c), ["f has lost 1:b"]),
        (lambda a, b: (a, b), ["f requires b"]),
        (None, ["f is gone"]),
    ],
)
def test_the_comparison_finds_what_breaks_a_call(function, expected):
    current = {"f": " ".join(words_of(function))} if function else {}
    assert list(breaks({"f": " ".join(words_of(lambda a, b=1: (a, b)))}, current)) == expected


@pytest.mark.parametrize("module", MODULES)
def test_the_page_lists_exactly_the_public_names(module):
    page = (DOCS / "reference/python-api.md").read_text(encoding="utf-8")
    section = page.partition(f"## `{module}`\n")[2].partition("\n## ")[0]
    listed = re.findall(r"`(\w+)`", "".join(re.findall(r"^\|[^|]*", section, re.MULTILINE)))
    assert sorted(listed) == sorted(import_module(module).__all__)


@pytest.mark.parametrize("module", [module for module in MODULES if module not in WITH_FRAMEWORK])
def test_each_public_callable_has_a_signature(module):
    """`inspect.signature` evaluates annotations, so it raises if they name a class that only type checkers import.

    Private methods count, too, because `create_autospec` reads them.
    """
    values = [getattr(import_module(module), name) for name in import_module(module).__all__]
    classes = [AppWorker] + [value for value in values if isinstance(value, type)]
    methods = [method for kind in classes for _, method in inspect.getmembers(kind, inspect.isfunction)]
    functions = [*filter(inspect.isfunction, values), *methods]
    models = [kind for kind in classes if issubclass(kind, Struct)]
    assert [inspect.signature(each) for each in (*functions, *models)]


def test_each_listed_member_exists():
    assert {f"{kind}.{name}" for kind, names in PUBLIC_MEMBERS.items() for name in names} <= described().keys()


def test_a_task_knows_its_max_attempts(cqueue_queue):
    app = cqueue.App()

    def limit():
        return cqueue.context().max_attempts

    handles = [app.task(name="own", max_attempts=3)(limit).enqueue(), app.task(name="usual")(limit).enqueue()]
    cqueue_queue.run_due(app)
    assert [handle.result() for handle in handles] == [3, 25]
    assert app.tasks["own"]() == 3


def test_the_manual_imports_only_public_names():
    imports = re.findall(r"from (cqueue[\w.]*) import (\w+(?:, \w+)*)", user_manual())
    imported = {f"{module}.{name}" for module, names in imports for name in names.split(", ")}
    assert "cqueue.App" in imported
    assert imported - {*described(), *MODULES} == set()


def test_every_model_that_a_client_returns_is_public():
    methods = inspect.getmembers(cqueue.Client, inspect.isfunction)
    returned = " ".join(str(inspect.signature(method).return_annotation) for _, method in methods)
    internal = vars(import_module("cqueue.client.models")).keys() - {*models.__all__, "Any", "AnyPage"}
    assert internal & set(re.findall(r"\w+\b(?!\.)", returned)) == set()


def test_the_documented_loggers_keep_their_names():
    assert logs.AUDIT == "cqueue.audit"
    assert runner.log._logger.name.startswith("cqueue.worker.")
