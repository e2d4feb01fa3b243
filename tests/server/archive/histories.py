"""Builds the histories of clusters and their backup folders, and restores them."""

from __future__ import annotations

import re

from cqueue.server.archive.folder import Folder
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Options
from cqueue.server.replica.erasures import ARCHIVER_WAIT_S
from tests.server.archive.conftest import Archived, command, lines, machine_in
from tests.server.replica.simulated import ENQUEUE

DAY_MS = 86_400_000


def job(number, queue="default", **options):
    """Enqueue a job whose payload is the id that it will get."""
    return ops.Enqueue([ops.NewJob("A", b"%d" % number, queue, Options(**options))])


def named(*arguments):
    """The ids in each warning of `cqueue inspect` that lists jobs."""
    return re.findall(r"warning: \d+ jobs? \((.*?)\)", command("inspect", *arguments).stderr)


def written(*arguments):
    return [line["payload"] for line in lines(*arguments)]


def restored(archived, directory, *arguments):
    """The restored state machine, and the messages."""
    messages = command("restore", archived.path, "--data-dir", directory, "--force", *arguments).stderr
    return machine_in(directory), messages


def replace_cluster(archived, next_number=1, *later):
    """Let the folder continue with another cluster, which has one job, and then applies the `later` operations."""
    archived.stop()
    other = Archived(archived.path)
    other.wait(archived.cluster.world.now_s + 5.0)
    state = other.replica.machine.state
    state.next_id = state.next_token = next_number
    other.do(ops.SetQueue("other"), ENQUEUE)
    other.catch_up()
    if later:
        other.do(*later)
        other.catch_up()
    other.stop()


def lease_of(archived, job_id):
    return job_id, archived.replica.machine.state.jobs[job_id].lease_token


def leave_a_gap(archived, *operations):
    """Apply operations that the archiver misses, because the node compacts its log before the archiver returns."""
    archived.stop()
    filler = ops.Enqueue([ops.NewJob("A", b"1" * 1_000, "filler.transient")] * 30)
    archived.do(*operations, filler, ops.SetQueue("filler.transient"))
    archived.wait(ARCHIVER_WAIT_S + 2.0 if any(type(each) is ops.Erase for each in operations) else 2.0)
    archived.catch_up()
    assert len(Folder(archived.path).snapshots) == 2
