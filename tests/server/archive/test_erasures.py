"""An erasure wins over the archiver, and a restore warns of the later erasures that its folder knows of."""

import re

import pytest

from cqueue.server.archive import archiver, moments
from cqueue.server.archive.folder import Folder
from cqueue.server.core.types import operations as ops
from cqueue.server.replica.erasures import ARCHIVER_WAIT_S
from tests.server.archive.conftest import command, lines
from tests.server.replica.simulated import ENQUEUE

pytestmark = pytest.mark.slow


def warnings_of_restore(archived, directory, *arguments):
    messages = command("restore", archived.path, "--data-dir", directory, "--force", *arguments).stderr
    return [re.sub(r"\d{4}-\S+Z", "TIME", line) for line in messages.splitlines() if "erase" in line]


@pytest.mark.parametrize(("away_s", "periods"), [(1.0, 1), (ARCHIVER_WAIT_S + 1.0, 2)], ids=["in time", "too late"])
def test_the_archiver_catches_up_or_records_a_gap_and_a_restore_warns(archived, tmp_path, away_s, periods, wording):
    before = archived.do(ENQUEUE, ENQUEUE)
    archived.catch_up()
    archived.do(ops.Erase([1]))
    archived.wait(away_s)
    archived.catch_up()
    archived.wait(1.0)
    archived.catch_up()
    archived.wait(0.5)

    assert not archived.cluster.nodes[archived.node].consensus.compaction.is_erasing
    assert len(moments.spans(Folder(archived.path))[0]) == periods
    assert warnings_of_restore(archived, tmp_path / "new", "--until", before) == wording
    assert warnings_of_restore(archived, tmp_path / "new") == []


def test_an_erased_job_is_not_written_as_lost(archived):
    before = archived.do(*[ops.Enqueue([ops.NewJob("A", payload)]) for payload in (b"1", b"2", b"3")])
    archived.do(ops.Purge([1, 2]), ops.Erase([2, 3]))
    archived.catch_up()
    assert [line["payload"] for line in lines(archived.path, "--at", before)] == [1]


def test_keep_deletes_the_files_from_before_an_erasure_on_an_idle_cluster(archived, monkeypatch):
    monkeypatch.setattr(archiver, "DELETE_EVERY_S", 1.0)
    archived.stop()
    archived.keep_ms = 3_000
    archived.do(ENQUEUE, ops.Erase([1]))
    for _ in range(10):
        archived.catch_up()
        archived.wait(1.0)
    folder = Folder(archived.path)
    assert len(folder.snapshots) == 1
    assert [entry for chain in folder.chains([], 0) for entry in chain.entries()] == []
    assert lines(archived.path, "--json")[0]["problems"] == []


@pytest.mark.parametrize("ids", [[1], []], ids=["by id", "no match after a purge"])
def test_exports_warn_of_a_later_erasure(archived, ids, wording):
    before = archived.do(ENQUEUE)
    archived.do(ops.Purge([1]), ops.Erase(ids))
    archived.catch_up()
    for export in (["--finished"], ["--at", before]):
        messages = command("inspect", archived.path, *export).stderr
        assert [re.sub(r"\d{4}-\S+Z", "TIME", line) for line in messages.splitlines() if "erase" in line] == wording
