"""A node keeps its jobs on disk unless it is told not to."""

import stat
import subprocess

import pytest

from cqueue import Client
from cqueue.errors import Unusable
from cqueue.server.node.config import load
from tests.cli.running import run
from tests.compatibility.releases.write import KEPT
from tests.harness.processes import CQUEUE, START_S
from tests.support import eventually

IN_IMAGE = {"CQUEUE_DEFAULT_DATA_DIR": "/var/lib/cqueue"}


@pytest.fixture
def serve(start_command, tmp_path):
    """Start `cqueue serve` in an empty folder, with the default that users have."""
    (tmp_path / "project").mkdir()

    def start(port, *flags):
        in_project = ["env", "-C", str(tmp_path / "project"), "-u", "CQUEUE_DEFAULT_DATA_DIR"]
        return start_command([*in_project, *CQUEUE, "serve", "--port", str(port), "--workers", "1", *flags])

    return start


def test_a_killed_node_finds_its_jobs_in_a_private_directory_that_git_ignores(serve, ports, tmp_path):
    port, project = ports.reserve(), tmp_path / "project"
    node = serve(port)
    eventually(lambda: str(project / "cqueue-data") in node.log, within_s=START_S)
    with Client(f"localhost:{port}") as client:
        job = client.enqueue("kept")
        node.kill()
        node.start()
        assert client.get(job).payload == "kept"
    assert stat.S_IMODE((project / "cqueue-data").stat().st_mode) == 0o700
    subprocess.run(["git", "init", "-q", project], check=True)
    assert subprocess.check_output(["git", "-C", project, "status", "--porcelain"]) == b""


def test_a_second_node_in_the_folder_names_both_remedies_and_the_second_one_works(serve, ports, tmp_path):
    first = serve(ports.reserve())
    eventually(lambda: " serves " in first.log, within_s=START_S)
    second = serve(ports.reserve())
    assert second.wait(START_S) == 4
    assert all(words in second.log for words in ("in use", "another directory", "--data-dir :memory:"))
    third = serve(ports.reserve(), "--data-dir", ":memory:")
    eventually(lambda: "in memory" in third.log, within_s=START_S)
    assert [path.name for path in (tmp_path / "project").iterdir()] == ["cqueue-data"]


@pytest.mark.parametrize(("value", "expected"), [("elsewhere", "elsewhere"), (":memory:", "")])
def test_a_flag_a_variable_and_a_settings_file_win_over_the_default_of_the_image(value, expected, tmp_path):
    (tmp_path / "node.toml").write_text(f"data_dir = {value!r}")
    assert load({}, IN_IMAGE).data_dir == "/var/lib/cqueue"
    assert load({"data_dir": value}, IN_IMAGE).data_dir == expected
    assert load({}, {**IN_IMAGE, "CQUEUE_DATA_DIR": value}).data_dir == expected
    assert load({"config": str(tmp_path / "node.toml")}, IN_IMAGE).data_dir == expected


@pytest.mark.parametrize(("flags", "variables"), [({"data_dir": ""}, {}), ({}, {"CQUEUE_DATA_DIR": " "})])
def test_an_empty_value_is_refused(flags, variables):
    with pytest.raises(Unusable, match="empty"):
        load(flags, variables)


@pytest.mark.parametrize("value", ["", ":memory:"])
def test_a_restore_needs_a_real_directory(value):
    said = run("restore", KEPT / "16" / "backup", "--data-dir", value)
    assert (said.exit_code, "name a directory" in said.stderr) == (2, True)
