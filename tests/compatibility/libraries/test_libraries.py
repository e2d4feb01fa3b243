"""Whatever a handler does its work with, the job ends as a plain call would, and the next one runs."""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue import Client
from tests.compatibility.libraries.collector import END_S, collector
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import environment
from tests.relay.databases import Server
from tests.support import eventually

pytestmark = pytest.mark.frameworks

WAYS: Final = Path(__file__).parent / "programs" / "ways.py"
WAYS_MIN: Final = 30
ENDED: Final = "the process ended"
OF_MAIN_THREAD: Final = "signal.setitimer"
"""The way that Python allows only in the main thread, which runs handlers if a process has one at a time."""


def outcome_of(client: Client, job_id: int) -> Any:
    """The same for a job as `ways.outcome_of` tells for a call."""
    job = client.get(job_id)
    if job.status == "CONCLUDED":
        return job.result
    error = job.errors[-1].error or ""
    # Only the error of a job whose process has ended is not that of an exception.
    return error.splitlines()[-1] if re.search(r"^[\w.]+(: |$)", error, re.MULTILINE) else ENDED


def test_a_job_ends_as_a_plain_call(start_node: StartNode, start_command: StartCommand) -> None:
    """In threads, and in processes that have one job at a time. The next ones run, and no span is lost."""
    python, node = python_of("libraries"), start_node()
    with closing(Server()) as database, collector() as (url, bodies), Client(node.url) as client:
        variables = {"DATABASE": database.url, "SERVER": url, "PYTHONPATH": str(ROOT)}
        calls = [python, str(WAYS), "plain"]
        plain = json.loads(subprocess.check_output(calls, env=environment(**variables), timeout=END_S))
        assert len(plain) >= WAYS_MIN
        for mode in ("threads", "processes"):
            bodies.clear()
            worker = start_command([python, str(WAYS), mode, node.url], variables)
            found = {}
            for name in plain:
                if mode == "threads" and plain[name] == ENDED:
                    continue  # such a worker has no other process
                added = client.enqueue_many([{"type": kind, "max_attempts": 1} for kind in (name, "next", "next")])
                eventually(lambda added=added: all(client.get(job.id).is_finished for job in added), within_s=60)  # type: ignore[misc]
                found[name], *following = (outcome_of(client, job.id) for job in added)
                assert following == ["ran", "ran"], name
            print(mode, json.dumps(found, indent=1))  # noqa: T201 - pytest shows it with a failure
            assert worker.stop() == 0, worker.log
            assert b"span-of-" in b"".join(bodies), worker.log
            expected = {name: plain[name] for name in found}
            if mode == "threads":
                expected[OF_MAIN_THREAD] = "ValueError: signal only works in main thread of the main interpreter"
            assert found == expected
