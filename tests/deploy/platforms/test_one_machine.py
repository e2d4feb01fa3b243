"""Follows "Deploy on one server" on real systemd. The application's environment is a link to `/opt/cqueue`."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from tests.deploy.platforms.guest import CommandError, Guest, wait_until
from tests.deploy.platforms.guides import block
from tests.deploy.platforms.systemd import copy_units, installation_of, property_of

pytestmark = [pytest.mark.platforms, pytest.mark.timeout(3600)]

GUIDE = "production/one-server.md"
TASKS = """
from cqueue import App

app = App()

@app.task(name="ship")
def ship(order: str) -> str:
    return order
"""


@pytest.fixture
def guest(tmp_path):
    with closing(Guest(tmp_path)) as guest:
        guest.boot()
        copy_units(guest)
        guest.write("/srv/shop/shop/tasks.py", TASKS)
        guest.run("ln -s /opt/cqueue /srv/shop/.venv")
        yield guest


def enqueue(guest, order):
    job = json.dumps({"type": "ship", "payload": {"order": order}})
    guest.run("curl --fail --silent --json @- -X PUT localhost:3000/jobs/enqueue", stdin=job)


def wait_for_results(guest, expected):
    def results():
        jobs = json.loads(guest.run("curl --fail --silent localhost:3000/jobs"))["jobs"]
        return sorted(str(job.get("result")) for job in jobs)

    wait_until(lambda: results() == expected, ignoring=CommandError)


def test_the_jobs_survive_a_power_cut_and_come_back_from_the_nightly_backup(guest):
    guest.run(installation_of(GUIDE))
    assert property_of(guest, "cqueue-backup.timer", "ActiveState") == "active"
    assert guest.run(block(GUIDE, "cqueue status")) == "No queues yet"
    enqueue(guest, "before")
    wait_for_results(guest, ["before"])

    backup = guest.run(block(GUIDE, "systemctl start cqueue-backup"))
    assert backup == guest.run("date +%u.backup")
    guest.run("sync")  # for the units and the backup

    enqueue(guest, "later")
    guest.cut_power()
    guest.boot()
    wait_for_results(guest, ["before", "later"])

    guest.run(block(GUIDE, "runuser").replace("1.backup", backup))
    wait_for_results(guest, ["before"])
    guest.run(block(GUIDE, "cluster resume"))
    enqueue(guest, "restored")
    wait_for_results(guest, ["before", "restored"])


FILL = """
import json, time, urllib.error, urllib.request

def add(first):
    keys = [f"{number:08}" for number in range(first, first + 400)]
    jobs = [{"payload": "x" * 2_000, "fairness_key": key, "limit_key": key} for key in keys]
    request = urllib.request.Request("http://localhost:3000/jobs/enqueue", json.dumps(jobs).encode(), method="PUT")
    try:
        urllib.request.urlopen(request).close()
    except urllib.error.HTTPError as error:
        assert error.code == 503, error
        time.sleep(1)
        return 0
    return len(jobs)

added = 0
refusals = 0
while refusals < 10:
    count = add(added)
    added += count
    refusals = 0 if count else refusals + 1
print(added)
"""
WORK = """
while [ -e busy ]; do
    curl --silent --output /dev/null --json '{"count": 20, "lease_seconds": 1}' localhost:3000/jobs/dequeue
    sleep 0.1
done
"""


def test_a_node_that_is_full_within_its_memory_max_is_backed_up_under_load(guest):
    guest.write("/etc/systemd/system/cqueue.service.d/memory.conf", "[Service]\nMemoryMax=768M\nMemorySwapMax=0\n")
    guest.run(installation_of(GUIDE))
    wait_for_results(guest, [])
    added = int(guest.run("/opt/cqueue/bin/python -", stdin=FILL))
    assert added > 100_000

    guest.run(f"touch busy\n({WORK}) >/dev/null 2>&1 &")
    guest.run("systemctl start cqueue-backup; rm busy")
    assert json.loads(guest.run("curl --fail --silent localhost:3000/jobs/stats"))["total"] == added
    assert "oom_kill 0" in guest.run("cat /sys/fs/cgroup/system.slice/cqueue.service/memory.events")
    assert property_of(guest, "cqueue", "NRestarts") == "0"
