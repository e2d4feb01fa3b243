"""Runs a test with a worker in Python, and with the same worker in Node.js."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.javascript.package import installed

in_both_languages = pytest.mark.parametrize(
    "language", ["py", pytest.param("mjs", marks=[pytest.mark.javascript, pytest.mark.gate("nodes")])]
)


def command_of(name, language, tmp_path_factory):
    """The command that starts the program with this name from this folder."""
    program = Path(__file__).with_name(f"{name}.{language}")
    if language == "py":
        return [sys.executable, "-P", str(program)]
    return ["node", shutil.copy(program, installed(tmp_path_factory.getbasetemp()))]
