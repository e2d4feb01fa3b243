"""The common errors of real libraries come back on a replay, and a mistake in a step stores no secret."""

import json
import subprocess
from pathlib import Path

import pytest

from cqueue import Client
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import environment

pytestmark = pytest.mark.frameworks


def test_an_error_keeps_its_class_cause_text_and_attributes_but_no_credential():
    command = [python_of("libraries"), "-P", Path(__file__).with_name("programs") / "stored_errors.py"]
    lines = subprocess.check_output(command, env=environment() | {"PYTHONPATH": str(ROOT)}).splitlines()
    assert len(lines) == 30
    for first, replayed, flaw, has_credential, missed in map(json.loads, lines):
        assert (replayed, flaw, has_credential, missed) == (first, None, False, [])


@pytest.mark.timeout(300)
def test_a_mistake_in_a_step_puts_no_secret_into_a_job_or_the_journal(start_node, tmp_path):
    planted, folder = "not-for-the-queue", tmp_path / "data"
    node = start_node(data_dir=str(folder))
    command = [python_of("libraries"), "-P", Path(__file__).with_name("programs") / "mistakes.py"]
    variables = environment() | {"PYTHONPATH": str(ROOT)}
    count = int(subprocess.check_output([*command, node.url, planted], env=variables).split()[-1])
    with Client(node.url) as client:
        jobs = [client.get(number + 1) for number in range(count)]
    journal = b"".join(path.read_bytes() for path in folder.rglob("*") if path.is_file())
    assert count == 90
    assert [job.id for job in jobs if not job.errors and not job.step_errors] == []
    assert [job.id for job in jobs if planted in repr((job.errors, job.step_errors, job.steps))] == []
    assert (b"SUPPORT_ADDRESS" in journal, planted.encode() in journal) == (True, False)
