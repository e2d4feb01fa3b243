"""The Node.js workers of the last release and of this version continue each other's jobs."""

import shutil
import subprocess
from pathlib import Path

import pytest

from cqueue import Client, Encryption
from tests.harness.processes import START_S, environment
from tests.javascript.package import TOOLS, start
from tests.worker.generated_handlers import trial
from tools.generators.javascript_types import PACKAGE

pytestmark = pytest.mark.javascript

WORKER = """
import { Encryption, Worker } from "cqueue-client";

const worker = new Worker(undefined, { codec: new Encryption({ k: Buffer.alloc(32) }, { default: "k" }) });
worker.job("child", (job) => job.payload);
worker.job("parent", async (job, context) => {
  context.write("word");
  const payload = await context.step("first", () => job.payload);
  const values = await context.gather("parts", [{ queue: "default", type: "child", payload }]);
  return [...values, await context.waitFor("go")];
});
await worker.run({ untilEmpty: true });
"""


@pytest.fixture
def older_project(project, older, tmp_path):
    """A project with the package of the last release, which is built from its source."""
    package = tmp_path / "node_modules" / "cqueue-client"
    shutil.copytree(Path(older["PYTHONPATH"]) / "packages" / "javascript", package)
    for name in ("build.mjs", "tsconfig.json"):  # Those of the release may not fit the installed compiler.
        shutil.copy(PACKAGE / name, package)
    subprocess.run(["node", "build.mjs"], cwd=package, env=environment(CQUEUE_NODE_MODULES=str(TOOLS)), check=True)
    return tmp_path


def test_one_version_continues_the_job_of_the_other(q, project, older_project, cleanup):
    with Client(q.address, codec=Encryption({"k": bytes(32)}, default="k")) as client:
        for projects in ((older_project, project), (project, older_project)):
            job = client.enqueue("ada", type="parent")
            for folder in projects:
                assert start(WORKER, q.address, folder, cleanup).wait(START_S) == 0
                client.answer(job, "go", "yes")
            assert client.get(job).result == ["ada", "yes"]
            assert [event.value for event in client.read_output(job) if event.kind == "chunk"] == ["word"]


@pytest.mark.timeout(600 + 5 * trial.PROGRAMS)
@pytest.mark.parametrize("interrupted", ["random", "each"])
@pytest.mark.parametrize("has_tries", [False, True], ids=["old", "tries"])
def test_a_generated_program_finishes_wherever_a_version_has_left_it(project, older_project, interrupted, has_tries):
    worker = Path(trial.__file__).with_name("worker.mjs")
    newer, older = (["node", shutil.copy(worker, folder)] for folder in (project, older_project))
    workers = trial.Workers(newer, interrupted, has_tries=has_tries, older=older)
    assert trial.faults_of(workers, older_project, trial.SEEDS) == []
