"""`cqueue completion`: bash completion quotes queue names."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.cli.running import run
from tests.harness.processes import environment

NAMES = ["a $(touch run)", "b`touch run`", "c'; touch run #", 'd"; touch run #', "e\\ !! * {x,y}", "f,g,", "plain"]


@pytest.fixture(scope="module")
def q() -> Iterator[LocalQueue]:
    """A queue for each of `NAMES`."""
    with testing.queue() as queue:
        queue.enqueue_many([{"queue": name} for name in NAMES])
        yield queue


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("quote", ["", "'", '"'])
def test_bash_reads_a_completed_queue_name_unchanged(q: LocalQueue, tmp_path: Path, quote: str) -> None:
    """It executes nothing in the name, also if the word begins with a quote, which bash closes after it."""
    script = f"""
        {run("completion", "bash").stdout.replace("complete -o", "true -o")}
        COMP_WORDS=(cqueue queues "$1") COMP_CWORD=2
        _cqueue_completion cqueue
        for found in "${{COMPREPLY[@]}}"; do eval "printf '%s\\n' $1$found$1"; done
    """
    env = environment()
    env |= {"CQUEUE_NODE": q.address, "PATH": f"{Path(sys.executable).parent}:{env['PATH']}"}
    done = subprocess.run(
        ["bash", "-c", script, "bash", quote], cwd=tmp_path, env=env, capture_output=True, text=True, check=True
    )
    assert (done.stdout.splitlines(), done.stderr) == (NAMES, "")
    assert list(tmp_path.iterdir()) == []
