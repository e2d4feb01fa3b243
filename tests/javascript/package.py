"""Installs the package for Node.js, as `make javascript` has built it."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Final

import cqueue
from tests.docs.examples import DOCS, FENCE
from tests.harness.processes import environment
from tests.support import do_without
from tools.generators.javascript_types import PACKAGE

TOOLS: Final = PACKAGE.parents[1] / ".sdks" / "javascript" / "node_modules"
"""What `make javascript` installs to build and test it."""
TARBALL: Final = TOOLS.parent / f"cqueue-client-{cqueue.__version__}.tgz"
"""What `npm pack` has built and packed."""
GUIDE: Final = DOCS / "other-languages/nodejs.md"
PAGES: Final = sorted(DOCS.rglob("*.md"))
ENVIRONMENT: Final = {
    **os.environ,
    "npm_config_audit": "false",
    "npm_config_fund": "false",
    "npm_config_offline": "true",
}


def blocks_of(page: Path, language: str) -> list[str]:
    """The blocks of a page in this language."""
    parts = FENCE.split(page.read_text(encoding="utf-8"))
    return [code for kind, code in zip(parts[1::3], parts[2::3], strict=True) if kind == language]


def block_with(text: str) -> str:
    """The only program in the docs that has this text."""
    found = [code for page in PAGES for code in blocks_of(page, "js") + blocks_of(page, "ts") if text in code]
    assert len(found) == 1, f"{len(found)} programs have {text!r}"
    return found[0]


def npm(*arguments: str, folder: Path) -> str:
    """Run npm without a network; returns its output."""
    command = ["npm", "--silent", *arguments]
    return subprocess.run(command, cwd=folder, env=ENVIRONMENT, check=True, capture_output=True, text=True).stdout


@cache
def installed(folder: Path) -> Path:
    """An empty project below `folder` with nothing but the packed package."""
    if shutil.which("npm") is None or not TARBALL.exists():
        do_without("`make javascript` builds the package; it needs Node.js 26 or newer, and npm")
    project = folder / "project"
    project.mkdir()
    (project / "package.json").write_text("{}")
    npm("install", str(TARBALL), folder=project)
    return project


def start(program: str, address: str, project: Path, cleanup: ExitStack) -> subprocess.Popen[str]:
    """Start a program, with the address of a node instead of the default one. It is killed after the test."""
    (project / "program.mjs").write_text(program.replace("localhost:3000", address))
    variables = environment(CQUEUE_NODE=address)
    process = subprocess.Popen(["node", "program.mjs"], cwd=project, env=variables, stdout=subprocess.PIPE, text=True)
    cleanup.callback(process.communicate)
    cleanup.callback(process.kill)
    return process
