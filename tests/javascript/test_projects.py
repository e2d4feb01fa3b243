"""The projects in tests/javascript/projects are built and run with the packed package, by the tools of their users."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue.testing import LocalQueue
from tests.harness.processes import START_S, environment
from tests.javascript.package import GUIDE, TARBALL, TOOLS, block_with, blocks_of
from tests.support import do_without

PROJECTS: Final = Path(__file__).with_name("projects")
MODULES: Final = TOOLS.parents[1] / "javascript-projects" / "node_modules"
"""The tools of all projects, as `make javascript` installs them."""
BIN: Final = MODULES / ".bin"
TOOL_S: Final = 4 * START_S
TEST_MS: Final = int(START_S * 1_000)
SEEN: Final = {
    "sum": 3,
    "hasFrame": True,
    "dead": ["JobFailed", True],
    "hasTwoCopies": True,
    "instances": [True, False, False],
}
"""What projects/bundle/app.js prints."""

Run = Callable[..., str]

pytestmark = [pytest.mark.javascript, pytest.mark.timeout(2 * TOOL_S)]


@pytest.fixture
def folder(project: Path, tmp_path: Path) -> Path:
    """A copy of the projects, which finds the package in its own `node_modules`, and the tools in that above it."""
    if not MODULES.exists():
        do_without("`make javascript` installs the tools of the projects")
    (tmp_path / "node_modules").symlink_to(MODULES)
    copy = shutil.copytree(PROJECTS, tmp_path / "projects")
    shutil.copytree(project / "node_modules" / "cqueue-client", copy / "node_modules" / "cqueue-client")
    return copy


@pytest.fixture
def run(folder: Path, q: LocalQueue) -> Run:
    """Runs a command in the folder of one project, with a queue. Returns its output, if the command succeeds."""

    def run(name: str, *command: str | Path) -> str:
        variables = environment(CQUEUE_NODE=q.address, NO_COLOR="1", DO_NOT_TRACK="1", TMPDIR=str(folder))
        done = subprocess.run(
            command, cwd=folder / name, env=variables, check=False, capture_output=True, text=True, timeout=TOOL_S
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def test_the_package_passes_the_checkers_of_packages(run: Run) -> None:
    """Its exports and types are right for each way in which Node.js, TypeScript and bundlers find modules."""
    run("", BIN / "publint", "run", TARBALL, "--strict")
    run("", BIN / "attw", TARBALL, "--no-definitely-typed", "--entrypoints", ".")


def test_vitest_runs_the_test_of_the_guide(folder: Path, run: Run) -> None:
    """In a project of ES modules, with fake timers."""
    (folder / "vitest" / "guide.test.js").write_text(block_with("a reminder is sent"))
    assert re.search(r"Tests +1 passed", run("vitest", BIN / "vitest", "run", f"--testTimeout={TEST_MS}"))


def test_jest_runs_the_test_of_the_guide(folder: Path, run: Run) -> None:
    """In a project of CommonJS, with the changes that the guide names."""
    test = re.sub(r'import .* from "vitest";', "", block_with("a reminder is sent")).replace("vi.", "jest.")
    (folder / "jest" / "guide.test.js").write_text(re.sub(r"import (.*) from (.*);", r"const \1 = require(\2);", test))
    assert re.search(r"Tests: +2 passed", run("jest", BIN / "jest", "--runInBand", f"--testTimeout={TEST_MS}"))


def test_nestjs_runs_the_provider_of_the_guide(folder: Path, run: Run, q: LocalQueue, cleanup: ExitStack) -> None:
    """TypeScript compiles it to CommonJS, and checks the declared types of jobs. SIGTERM ends the application."""
    (folder / "nest" / "mail-worker.ts").write_text(block_with("@nestjs").replace("localhost:3000", q.address))
    run("nest", TOOLS / ".bin" / "tsc", "--typeRoots", TOOLS / "@types")
    variables = environment(CQUEUE_NODE=q.address)
    app = subprocess.Popen(["node", "dist/main.js"], cwd=folder / "nest", env=variables, stdout=subprocess.PIPE)
    cleanup.callback(app.communicate)
    cleanup.callback(app.kill)
    assert json.loads(app.stdout.readline()) == {"sentTo": "ada"}
    app.terminate()
    assert app.wait(START_S) == -signal.SIGTERM


@pytest.mark.parametrize(("kind", "file"), [("cjs", "out.cjs"), ("esm", "out.mjs")])
def test_a_minified_bundle_runs_jobs(folder: Path, run: Run, kind: str, file: str) -> None:
    """Its errors keep their names and frames."""
    if kind == "esm":  # Such a bundle cannot `require` the modules of Node.js, so both copies are ES modules.
        (folder / "bundle" / "other.cjs").write_text('module.exports = require("../node_modules/copy/dist/index.js");')
        shutil.copytree(folder / "node_modules" / "cqueue-client", folder / "node_modules" / "copy")
    options = ["--bundle", "--minify", "--platform=node", f"--format={kind}", f"--outfile={file}"]
    run("bundle", BIN / "esbuild", "app.js", *options)
    shutil.rmtree(folder / "node_modules")
    assert json.loads(run("bundle", "node", file)) == SEEN


@pytest.mark.parametrize("runtime", ["node", BIN / "bun"], ids=os.path.basename)
def test_a_program_with_both_formats_runs_jobs(run: Run, runtime: str | Path) -> None:
    """Each copy of the package recognizes the errors of the other."""
    assert json.loads(run("bundle", runtime, "app.js")) == SEEN


@pytest.mark.realtime
@pytest.mark.parametrize("runtime", ["node", BIN / "bun"], ids=os.path.basename)
def test_a_handler_that_computes_keeps_its_lease_in_a_bundle(folder: Path, run: Run, runtime: str | Path) -> None:
    options = ["--bundle", "--minify", "--keep-names", "--platform=node", "--format=esm", "--outfile=out.mjs"]
    run("bundle", BIN / "esbuild", "computes.js", *options)
    shutil.rmtree(folder / "node_modules")
    assert run("bundle", runtime, "out.mjs") == "CONCLUDED\n"


def test_bun_runs_the_main_example(folder: Path, run: Run, q: LocalQueue) -> None:
    """As the guide has it."""
    (folder / "bundle" / "main.js").write_text(blocks_of(GUIDE, "js")[0].replace("localhost:3000", q.address))
    assert 'sentTo: "ada@example.org"' in run("bundle", BIN / "bun", "main.js")


def test_bun_parks_a_job_before_a_renamed_step(folder: Path, run: Run, q: LocalQueue) -> None:
    """Its stack traces do not show whether a step is in a branch."""
    (folder / "bundle" / "renamed.mjs").write_text("""
        import { Worker } from "cqueue-client";
        await new Worker().job(async (job, { step, sleep }) => {
          await step(job.steps ? "pay" : "charge", () => 1);
          await sleep("pause", { seconds: 0 });
        }).run({ untilEmpty: true });
    """)
    q.enqueue()
    run("bundle", BIN / "bun", "renamed.mjs")
    assert "would begin pay" in q.get(1).parked.reason
