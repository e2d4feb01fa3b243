"""Types the shell examples that start nodes themselves, or that need a terminal."""

from __future__ import annotations

import os
import re
from contextlib import ExitStack

import pytest

from cqueue import testing
from tests.docs.checkout import ROOT, copy_checkout
from tests.docs.examples import COLOUR, follow, pattern_of, said, steps_of, terminals
from tests.docs.sections import section_at, text_of

pytestmark = pytest.mark.usefixtures("subprocesses")


@pytest.mark.gate("clusters")
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "address",
    [
        "production/several-clusters.md",
        "other-languages/push.md",
        "production/cluster.md#try-a-failover",
    ],
)
def test_each_command_prints_what_the_page_shows(address, prefix, cleanup, tmp_path):
    """Each page gets its own copy of the repository. The failover kills the leader, and later all nodes."""
    checkout = copy_checkout(tmp_path / "cqueue", ROOT / ".venv" / "bin")
    installed = ["env", f"PATH={checkout / '.venv/bin'}{os.pathsep}{os.environ['PATH']}"]
    open_terminal = terminals(checkout, tmp_path, [*prefix, *installed], cleanup)
    follow(section_at(address).text if "#" in address else text_of(address), open_terminal)


@pytest.mark.gate("clusters")
@pytest.mark.timeout(300)
def test_the_readme_works_again_with_the_jobs_of_the_first_time(prefix, tmp_path):
    checkout = copy_checkout(tmp_path / "cqueue", ROOT / ".venv" / "bin")
    path = f"{checkout / '.venv/bin'}{os.pathsep}{os.environ['PATH']}"
    shell = [*prefix, "env", "-u", "CQUEUE_DEFAULT_DATA_DIR", f"PATH={path}"]
    for number in (1, 2):
        notes = tmp_path / f"round-{number}"
        notes.mkdir()
        with ExitStack() as cleanup:
            follow(text_of("../README.md"), terminals(checkout, notes, shell, cleanup))
        assert (checkout / "cqueue-data").is_dir()


def test_the_commands_on_dependencies_print_what_the_page_shows(tmp_path):
    """`cqueue graph` draws its tree only in a terminal."""
    steps = steps_of(section_at("tasks/dependencies.md#with-http").text)
    assert steps
    with testing.queue() as q:
        for step in steps:
            typed = step.typed.replace("localhost:3000", q.address).replace("curl ", "curl --fail-with-body ")
            (tmp_path / "typed.sh").write_text(typed)
            printed = COLOUR.sub("", said(q, "script -qec 'sh -e typed.sh' /dev/null </dev/null", tmp_path))
            assert re.search(pattern_of(step.shown), printed), printed
