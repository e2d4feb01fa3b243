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
