"""GitHub's files match their schemas, and workflows only run targets of the Makefile, with minimal permissions."""

from __future__ import annotations

import re
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

ROOT: Final = Path(__file__).parents[2]
GITHUB: Final = ROOT / ".github"
WORKFLOWS: Final = sorted((GITHUB / "workflows").glob("*.yml"))
SCHEMAS: Final = {
    "vendor.github-workflows": WORKFLOWS,
    "custom.github-workflows-require-timeout": WORKFLOWS,
    "vendor.dependabot": [GITHUB / "dependabot.yml"],
    "vendor.github-issue-forms": [GITHUB / "ISSUE_TEMPLATE" / "bug.yml", GITHUB / "ISSUE_TEMPLATE" / "wish.yml"],
    "vendor.github-issue-config": [GITHUB / "ISSUE_TEMPLATE" / "config.yml"],
}

each_workflow = pytest.mark.parametrize("path", WORKFLOWS, ids=lambda path: path.stem)


def given_workflow(path: Path) -> dict[str, Any]:
    """The parsed workflow. YAML reads the key `on` as true."""
    workflow: dict[str, Any] = yaml.safe_load(path.read_text())
    return workflow


def given_steps(path: Path) -> Iterator[dict[str, Any]]:
    """All steps of the jobs on systems that have make; a job that calls another workflow has none."""
    for job in given_workflow(path)["jobs"].values():
        if not job.get("runs-on", "").startswith("windows"):
            yield from job.get("steps", [])


def given_targets() -> set[str]:
    """The targets of the Makefile."""
    return set(
        re.findall(
            r"^([a-z][a-z-]*):(?!=)",
            "".join(map(Path.read_text, [ROOT / "Makefile", *ROOT.glob("make/*.mk")])),
            re.MULTILINE,
        )
    )


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("schema", SCHEMAS)
def test_every_file_matches_its_schema(schema: str) -> None:
    """One of the schemas requires a timeout for each job."""
    done = subprocess.run(
        [sys.executable, "-m", "check_jsonschema", "--builtin-schema", schema, *map(str, SCHEMAS[schema])],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout


@pytest.mark.usefixtures("subprocesses")
def test_zizmor_finds_no_vulnerability() -> None:
    """Of any severity, in workflows, hooks and the configuration of Dependabot. It runs offline."""
    program = Path(sysconfig.get_path("scripts"), "zizmor")
    done = subprocess.run(
        [program, "--offline", "--no-progress", "--quiet", str(ROOT)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@each_workflow
def test_every_step_runs_a_target_of_the_makefile(path: Path) -> None:
    """So failures can be reproduced on any machine. Values from the event are passed as environment variables."""
    for step in given_steps(path):
        for command in step.get("run", "").splitlines():
            target = re.match(r"make (\$\{\{ matrix\.target \}\}|[a-z-]+)", command)
            assert target is not None, command
            assert target[1] in given_targets() or "matrix" in target[1], command
    for job in given_workflow(path)["jobs"].values():
        assert set(job.get("strategy", {}).get("matrix", {}).get("target", [])) <= given_targets()


@each_workflow
def test_every_action_is_pinned_to_a_commit(path: Path) -> None:
    """Its version is in a comment, for people and for Dependabot."""
    uses = re.findall(r"uses: (?!\./)(.+)$", path.read_text(), re.MULTILINE)
    for use in uses:
        assert re.fullmatch(r"[\w./-]+@[0-9a-f]{40} # v\d+\.\d+\.\d+", use), use


@each_workflow
def test_workflows_have_no_permissions_by_default(path: Path) -> None:
    """Each job declares those that it needs, and no job of ci.yml may write."""
    workflow = given_workflow(path)
    assert workflow["permissions"] == {}
    for name, job in workflow["jobs"].items():
        writes = {right for right, kind in job["permissions"].items() if kind == "write"}
        assert not writes or path.stem != "ci", name


def test_ci_runs_the_tests_on_every_python_version_of_the_classifiers() -> None:
    """And on no other."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    named = re.findall(r"'Programming Language :: Python :: (3\.\d+)'", str(project["classifiers"]))
    assert given_workflow(GITHUB / "workflows" / "ci.yml")["jobs"]["test"]["strategy"]["matrix"]["python"] == named


def test_ci_runs_every_tier_of_a_release_and_only_one_as_root() -> None:
    jobs = given_workflow(GITHUB / "workflows" / "ci.yml")["jobs"]
    steps = [step for job in jobs.values() for step in job["steps"] if step.get("run", "").startswith("make ")]
    made = {step["run"].split()[1] for step in steps} | set(jobs["tier"]["strategy"]["matrix"]["target"])
    [tiers] = re.findall(r"RELEASE_TIERS := (.*)", (ROOT / "make/gate.mk").read_text())

    assert set(tiers.split()) - {"processes", "slow"} | {"test-all"} <= made
    assert [step["run"].split()[1] for step in steps if "sudo" in step.get("shell", "")] == ["root"]


def test_the_job_that_may_publish_to_pypi_only_downloads_the_built_files() -> None:
    jobs = given_workflow(GITHUB / "workflows" / "release.yml")["jobs"].values()
    [job] = [job for job in jobs if "id-token" in job["permissions"]]

    assert [step.get("uses", "").partition("@")[0] for step in job["steps"]] == [
        "actions/download-artifact",
        "actions/attest-build-provenance",
        "pypa/gh-action-pypi-publish",
    ]


def test_every_hook_runs_a_command_of_the_makefile() -> None:
    """With the programs of the development environment."""
    makefile = (ROOT / "Makefile").read_text()
    (repository,) = yaml.safe_load((ROOT / ".pre-commit-config.yaml").read_text())["repos"]
    assert repository["repo"] == "local"
    for hook in repository["hooks"]:
        command = hook["entry"].removeprefix(".venv/bin/").removesuffix(" --force-exclude")
        assert f"$(BIN)/{command}" in makefile, hook["id"]
