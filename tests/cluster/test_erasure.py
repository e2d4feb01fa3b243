"""Generated families with a marker in every field are erased on three real nodes, and the marker is then nowhere.

`ERASURE_SEEDS=20 .venv/bin/pytest tests/cluster/test_erasure.py` runs more seeds.
"""

from __future__ import annotations

import os
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final
from urllib.request import urlopen

import pytest

from cqueue import Client
from cqueue.cli.command import Exit
from cqueue.models import Job
from cqueue.server.archive import moments
from cqueue.server.archive.folder import Folder
from tests.cli.running import run
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.journals import stored_by
from tests.harness.processes import CQUEUE, Node
from tests.support import SEED, eventually

pytestmark = pytest.mark.long

SEEDS: Final = range(int(os.environ.get("ERASURE_SEEDS", "1")))
KEPT: Final = "stays-for-good"
"""The marker of the families that are not erased. Finding it shows that a search can see the data."""
ENDS: Final = ("children", "next", "dead", "retry", "conclude", "wait", "park", "throttle", "hold")
OF_A_JOB: Final = ("", "/history", "/log", "/output", "/explain", "/parents", "/children", "/graph")
OF_ALL: Final = ("/jobs?limit=1000", "/jobs/stats", "/failures", "/status", "/history", "/consumers", "/metrics")
SETTINGS: Final = ("/queues", "/limits", "/quotas", "/schedules", "/declarations", "/cluster")


class Families:
    """Adds families whose fields all have one marker. Only the roots have the tag `customer`."""

    def __init__(self, client: Client, rng: Random, marker: str) -> None:
        self._client, self._rng, self._marker, self._numbers = client, rng, marker, count()
        self._ends = rng.sample(ENDS[2:], len(ENDS) - 2)
        self.held: list[Job] = []

    def grow(self) -> None:
        """Run some roots and their descendants, until a job has ended in each possible way."""
        self._client.configure_queue("work", dead_letter_queue="dead", key_rate_per_second=0.001, key_rate_burst=9)
        for end in ("children", "next", "children", "children"):
            root = self._client.enqueue(**self._job() | {"tags": {"customer": self._marker}})
            self._run(root.id, end, depth=0)

    def _text(self) -> str:
        return f"{self._marker}-{next(self._numbers)}"

    def _job(self, *, is_child: bool = False) -> dict[str, Any]:
        keys = {"unique_key": self._text(), "unique_seconds": 3_600, "order_key": self._text()}
        return ({} if is_child else keys) | {
            "queue": "work",
            "payload": {"to": self._text()},
            "on_failure": "undo",
            "tags": {"own": self._text()},
            "fairness_key": self._text(),
            "limit_key": self._text(),
            "attributes": {"header": self._text()},
        }

    def _run(self, job_id: int, end: str, depth: int) -> None:
        client, text = self._client, self._text
        job = client.dequeue(queue="work", tags=client.get(job_id).tags, lease_seconds=3_600)
        assert job is not None
        client.progress(job, note=text(), log=[text()], steps={text(): text()}, output=[text()])
        client.answer(job_id, "approval", text())
        news = [self._job(is_child=end == "children") for _ in range(self._rng.randint(2, 3))]
        reports = {
            "children": lambda: client.release(job, enqueue=news, children=text()),
            "next": lambda: client.conclude(job, result=text(), enqueue=news),
            "dead": lambda: client.fail(job, error=f"no mailbox {text()}", retryable=False),
            "retry": lambda: client.fail(job, error=f"timeout for {text()}", retry_in_seconds=3_600),
            "conclude": lambda: client.conclude(job, result=text()),
            "wait": lambda: client.release(job, wait_for=text()),
            "park": lambda: client.release(job, parked=text()),
            "throttle": lambda: client.release(job, pause_seconds=3_600),
            "hold": lambda: self.held.append(job),
        }
        reported = reports[end]()
        for new_id in reported.enqueued if end in ENDS[:2] else ():
            ends = ENDS if depth < 2 else ENDS[2:]
            self._run(new_id, self._ends.pop() if self._ends else self._rng.choice(ends), depth + 1)


def shown_by(node: Node, last_id: int) -> bytes:
    """The responses of all routes that show data, with the events and a new backup."""
    paths = [*OF_ALL, *SETTINGS, *(f"/jobs/{job_id}{path}" for job_id in range(1, last_id + 1) for path in OF_A_JOB)]
    return b"".join([node.call("GET", path).data for path in [*paths, "/cluster/backup"]])


def events_of(node: Node, after: str, last_id: int) -> bytes:
    """The events from the position `after` up to the enqueue of the job `last_id`."""
    events = b""
    with urlopen(f"{node.url}/events?after={after}", timeout=60) as stream:  # noqa: S310 - a node of this test
        while b'"id":%d,' % last_id not in events:
            events += stream.readline()
    return events


@pytest.mark.parametrize("seed", SEEDS)
def test_no_route_backup_or_file_has_the_marker_of_an_erased_family(
    start_cluster: StartCluster, start_command: StartCommand, tmp_path: Path, seed: int
) -> None:
    """First with all members, and then with a member that is down until after the erasure."""
    rng = Random(f"{SEED} {seed}")  # noqa: S311 - test data
    cluster = start_cluster(
        durable=True, variables={"CQUEUE_ACCESS_LOG": "1"}, fsync=rng.choice(("always", "interval", "never"))
    )
    up, other, down = rng.sample(cluster.nodes, 3)
    first, second = (f"private-{name}-{rng.getrandbits(32)}" for name in "ab")
    folder = tmp_path / "backups"
    start_command([*CQUEUE, "backup", "--follow", str(folder), "--node", up.url])
    eventually(lambda: folder.is_dir() and Folder(folder).logs)
    with Client(up.url) as client:
        families = {marker: Families(client, rng, marker) for marker in (first, KEPT, second)}
        for each in families.values():
            each.grow()
        last_id = client.enqueue().id
        assert first.encode() in shown_by(up, 0)
        assert first.encode() in events_of(up, "0.0", last_id)
        eventually(lambda: all(first.encode() in stored_by(node) for node in cluster.nodes))

        erased = client.erase_where(tags={"customer": first})
        assert (erased.matched, erased.interrupted) == (4, len(families[first].held))
        if erased.unreachable:  # the call does not wait for a member that has stalled for three seconds
            erased = eventually(lambda: not (checked := client.check_erasure()).unreachable and checked)
        assert erased.complete
        for data in map(stored_by, cluster.nodes):
            assert (first.encode() in data, KEPT.encode() in data) == (False, True)
        assert first.encode() not in shown_by(up, last_id) + shown_by(other, 0) + events_of(up, "0.0", last_id)

        late = client.conclude_many([{"id": job.id, "result": first} for job in families[first].held])
        assert {outcome.code for outcome in late} == {"gone"}
        down.kill()
        cluster.leader(among=[up, other])
        incomplete = run("erase", "--text", second, "--yes", node=up.url)
        assert (incomplete.exit_code, second.encode() in stored_by(down)) == (Exit.UNKNOWN, True)
        down.start_ready()
        eventually(lambda: client.check_erasure().complete)
        index = client.index

    # The files of a backup folder are compressed, so the test searches the state that they restore.
    archived = eventually(
        lambda: (moment := moments.rebuild(Folder(folder), moments.Until(), print)).index >= index and moment
    )
    places = [archived.machine.snapshot(), shown_by(down, last_id), *map(stored_by, cluster.nodes)]
    for data in places:
        assert (b"private-" in data, KEPT.encode() in data) == (False, True)
