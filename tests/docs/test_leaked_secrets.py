"""Runs the search for leaked secrets of the changelog, and the erasure that follows it."""

import shlex
import shutil

import pytest

from cqueue import testing
from tests.docs.examples import said
from tests.docs.sections import blocks_of, section_at

pytestmark = [
    pytest.mark.usefixtures("subprocesses"),
    pytest.mark.skipif(shutil.which("jq") is None, reason="this machine has no jq"),
]

SEARCH, ERASURE = (block.code for block in blocks_of(section_at("../CHANGELOG.md#170---2027-01-04").text))


@pytest.fixture
def q():
    """A queue whose only job has no secret."""
    with testing.queue() as queue:
        queue.enqueue("harmless")
        yield queue


@pytest.mark.parametrize("secret", ["hunter2", 'pa"ss\\word', "pässword"])
def test_only_the_job_with_the_secret_is_found_and_erased(q, tmp_path, secret):
    leaked = q.enqueue({"settings": {"key": f"Bearer {secret}"}})

    said(q, f"SECRET={shlex.quote(secret)}\n{SEARCH}", tmp_path)
    assert (tmp_path / "leaked.txt").read_text() == f"{leaked.id}\n"
    assert q.stats().total == 2

    said(q, ERASURE, tmp_path)
    assert [job.payload for job in q.iter_jobs()] == ["harmless"]


@pytest.mark.parametrize("preparation", ["unset SECRET", "SECRET="])
def test_both_blocks_fail_without_a_secret_and_erase_nothing(q, tmp_path, preparation):
    for block in (SEARCH, ERASURE):
        assert said(q, f"{preparation}\n({block}) || echo failed", tmp_path) == "failed\n"
    assert [job.payload for job in q.iter_jobs()] == ["harmless"]
