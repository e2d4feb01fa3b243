"""Runs all shell examples of the README, the tutorial and the pages on clusters, HTTP and push.

Each page gets a separate copy of the repository.
"""

from __future__ import annotations

import fcntl
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from tests.docs.examples import follow, terminals
from tests.harness.network import Network, NoNetwork
from tools.pages import guide_of

ROOT: Final = Path(__file__).parents[2]


@pytest.fixture
def prefix(cleanup: ExitStack) -> list[str]:
    """The start of a command that runs in an empty network namespace, as the examples use fixed ports.

    Without root they use the network of this machine, and a lock lets only one page run at a time.
    """
    try:
        network = Network(1)
    except NoNetwork:
        alone = cleanup.enter_context((Path(tempfile.gettempdir()) / "cqueue-pages.lock").open("w"))
        fcntl.flock(alone, fcntl.LOCK_EX)
        return []
    cleanup.callback(network.close)
    return network.command(0)


def copy_checkout(target: Path, programs: Path) -> Path:
    """Copy the repository into a new folder, with the programs of an environment; returns the folder.

    `make` must find a complete environment, or it would install this copy into the one that runs the tests.
    """
    shutil.copytree(ROOT, target, symlinks=True, ignore=shutil.ignore_patterns(".*", "site", "tests", "dist"))
    (target / ".venv").mkdir()
    for name in ("bin", "lib", "pyvenv.cfg"):
        (target / ".venv" / name).symlink_to(programs.parent / name)
    (target / ".venv" / ".ready").touch()
    return target


@pytest.mark.gate("clusters")
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "page",
    [
        "README.md",
        "docs/how-to/add-a-second-cluster.md",
        "docs/start/http.md",
        "docs/how-to/push-jobs.md",
        "docs/start/tutorial.md",
    ],
)
def test_each_command_prints_what_the_page_shows(
    page: str, prefix: list[str], cleanup: ExitStack, tmp_path: Path
) -> None:
    """They run in their order, and none fails. The tutorial kills the leader, and later all nodes."""
    checkout = copy_checkout(tmp_path / "cqueue", ROOT / ".venv" / "bin")
    open_terminal = terminals(checkout, tmp_path, prefix, cleanup)
    follow(guide_of((ROOT / page).read_text(encoding="utf-8")), open_terminal)
