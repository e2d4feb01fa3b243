"""The guides have each piece of code that `make platforms` takes from them. That target is too slow for the gate."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

import pytest

CALL = re.compile(r"""\b(block|inline)\(([A-Z]+), ["'](.+?)["']\)""")
QUOTATIONS = [
    (file.stem, *call) for file in sorted(Path(__file__).parent.glob("*.py")) for call in CALL.findall(file.read_text())
]


@pytest.mark.parametrize(("module_name", "reader", "page", "containing"), QUOTATIONS)
def test_the_page_has_the_piece_of_code_once(module_name, reader, page, containing):
    names = vars(import_module(f"tests.deploy.platforms.{module_name}"))

    assert containing in names[reader](names[page], containing)
