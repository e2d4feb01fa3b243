"""Provides a module with an application."""

from __future__ import annotations

import sys
from types import ModuleType

import pytest


@pytest.fixture
def module(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The module `checked_shop`, which is empty."""
    monkeypatch.setitem(sys.modules, "checked_shop", ModuleType("checked_shop"))
    monkeypatch.setattr(sys, "path", [*sys.path])
    return sys.modules["checked_shop"]
