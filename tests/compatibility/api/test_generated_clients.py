"""Popular generators make clients from the contract, and these clients work with a node."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

from tests.compatibility.libraries.environments import SDKS
from tests.harness.fixtures import StartNode
from tests.server.web.clusters.clusters_file import clusters
from tests.support import do_without
from tools.generators.openapi import COPY

pytestmark = pytest.mark.probe

PROGRAMS: Final = Path(__file__).parent / "generators"
ROUND_TRIP: Final = ["HELLO", "not_found", "CONCLUDED", "hour"]
"""What the Python and TypeScript programs print: the result, an error's code, and a field of each history."""


def installed(name: str) -> Path:
    """The environment of a generator."""
    if not (SDKS / name / ".ready").exists():
        do_without(f"no {SDKS / name} (`make probe` creates it)")
    return SDKS / name


def run(folder: Path, *command: str | Path) -> str:
    """Run a command that has to succeed without a warning; returns its output."""
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return done.stdout


def test_openapi_python_client(start_node: StartNode, tmp_path: Path) -> None:
    programs = installed("generators") / "bin"
    (tmp_path / "settings.yaml").write_text("post_hooks: []")  # these would only format the code
    options = ["--meta=none", "--config=settings.yaml", "--output-path=generated", "--fail-on-warning"]
    run(tmp_path, programs / "openapi-python-client", "generate", "--path", COPY, *options)
    program = shutil.copy(PROGRAMS / "round_trip.py", tmp_path)
    assert run(tmp_path, programs / "python", program, start_node().url).split() == ROUND_TRIP


def test_openapi_typescript(start_node: StartNode, tmp_path: Path) -> None:
    modules = installed("typescript-generator") / "node_modules"
    (tmp_path / "node_modules").symlink_to(modules)
    run(tmp_path, modules / ".bin" / "openapi-typescript", COPY, "--output=generated.d.ts")
    program = shutil.copy(PROGRAMS / "round_trip.mts", tmp_path)
    options = ["--strict", "--skipLibCheck", "--target", "esnext", "--module", "nodenext"]
    run(tmp_path, modules / ".bin" / "tsc", *options, program)
    assert run(tmp_path, "node", "round_trip.mjs", start_node().url).split() == ROUND_TRIP


def test_openapi_generator_for_go_with_an_id_and_a_token_above_32_bits(start_node: StartNode, tmp_path: Path) -> None:
    """The options are those of the manual. A cluster with the number 1 has large ids and tokens from its start."""
    if shutil.which("go") is None:
        do_without("no Go (`make tools` installs it)")
    manual = (COPY.parent / "other-languages" / "http.md").read_text(encoding="utf-8")
    manual = manual.partition("## Generate a client")[2].partition("\n## ")[0]
    options = " ".join(re.findall(r"^\| (?:for Go: )?`(--[a-z-]+ \S+)`", manual, re.MULTILINE))
    generator = installed("generators") / "bin" / "openapi-generator-cli"
    command = [generator, "generate", "-g", "go", "-i", COPY, *options.split()]
    subprocess.run(command, cwd=tmp_path, check=True)
    (tmp_path / "program").mkdir()
    shutil.copy(PROGRAMS / "round_trip.go", tmp_path / "program")
    # The client needs only the standard library, so Go need not download a newer toolchain or a test library.
    (tmp_path / "go.mod").write_text("module github.com/GIT_USER_ID/GIT_REPO_ID\ngo 1.18\n")
    node = start_node(variables=clusters(tmp_path, "south"))

    job_id, token = map(int, run(tmp_path, "go", "run", "-trimpath", "./program", node.url).split())

    assert min(job_id, token) > 2**32
    first, second = (node.call("GET", f"/jobs/{each}").body for each in (job_id, job_id + 1))
    assert (first["type"], first["result"]) == ("greet", "hello")
    assert first["status"] == second["status"] == "CONCLUDED"
