"""The commands of the guides about backup folders and bugs, with real nodes."""

import json
import shlex
from functools import partial

import pytest

from cqueue.server.archive import moments
from cqueue.server.archive.folder import Folder
from tests.cluster.machines import commands_of, start
from tests.harness import load
from tests.harness.processes import CQUEUE, START_S, Command
from tests.support import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

BUGS = """
from cqueue.server.core import state_machine
from cqueue.server.raft import compaction, snapshots
def raising(*arguments):
    raise KeyError(7)
state_machine.run_out = snapshots.FileSnapshots._fill = raising
compaction.COMPACT_BYTES = 1
"""


def test_a_folder_restores_a_cluster_that_has_lost_all_disks_and_undoes_a_purge(site, cleanup):
    *three, four = site.machines
    page = partial(commands_of, "production/backups.md")
    variables = site.variables | {"CQUEUE_NODE": ",".join(each.url for each in three)}
    arguments = ["env", "-C", str(four.home), *CQUEUE, *shlex.split(page("--follow"))[1:]]
    archiver = Command(arguments, four.home / "archiver.log")
    archiver.variables = variables
    cleanup.callback(archiver.close)
    archiver.start()
    start(*three)
    eventually(lambda: list(four.home.glob("backups/*.open")), within_s=START_S)

    clients = load.Load(three)
    with clients.running():
        clients.wait_progress(5, three)
    job_id = three[0].call("PUT", "/jobs/enqueue", {"queue": "mail", "payload": "lost"}).body["id"]
    site.names.update({"2026-12-29T06:00Z": str(three[0].status()["applied_index"]), "2026-12-01": "2020-01-01"})
    three[0].call("POST", f"/jobs/{job_id}/purge")
    last = max(machine.status()["applied_index"] for machine in three)
    eventually(lambda: moments.spans(Folder(four.home / "backups"))[0][-1].last_index >= last, within_s=START_S)
    for machine in three:
        machine.lose_disk()

    four.type(page("restore backups").replace("--until 2026-12-29T06:00Z", ""))
    four.type("cqueue serve --data-dir rehearsal")
    four.wait_ready()
    jobs = clients.record.check([four])
    printed = four.type(page("--at") + page("--print-ids") + page("--finished"))
    assert str(four.call("GET", "/jobs?queue=mail").body["jobs"][0]["id"]) in printed.splitlines()
    assert [job["payload"] for job in four.call("GET", "/jobs?queue=mail").body["jobs"]] == ["lost"]
    exported = [json.loads(line)["id"] for line in (four.home / "finished.jsonl").read_text().splitlines()]
    assert sorted(exported) == sorted(job_id for job_id, job in jobs.items() if job["status"] == "CONCLUDED")
    assert archiver.stop() == 0


def test_a_node_survives_bugs_in_its_snapshots_and_in_a_timer(site, tmp_path):
    one = site.machines[0]
    page = partial(commands_of, "production/disaster-recovery.md#after-a-bug")
    (tmp_path / "sitecustomize.py").write_text(BUGS)
    one.version = {"PYTHONPATH": str(tmp_path)}
    site.variables.update(one.version)
    one.configure([one])
    start(one)
    one.call("PUT", "/jobs/enqueue", [{"payload": number} for number in range(1, 4)])
    eventually(lambda: "snapshot_failed" in one.node.log, within_s=START_S)
    one.call("POST", "/jobs/dequeue", {"lease_seconds": 1})
    eventually(lambda: "after-a-bug" in one.node.log, within_s=START_S)
    one.node.close()

    site.names[" 17"] = " 1"
    one.type(page("--at end") + "cqueue restore saved.cqueue --data-dir /var/lib/cqueue --force --without-job 17")
    start(one)
    one.type(page("enqueue"))
    assert [job["payload"] for job in one.call("GET", "/jobs").body["jobs"]] == [2, 3, 1]
