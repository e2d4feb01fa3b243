"""A simulated cluster with an archiver, and the commands run in this process."""

import json

import pytest
from click.testing import CliRunner

from cqueue.cli.nodes import backup
from cqueue.errors import Unavailable
from cqueue.server.archive import archiver, moments
from cqueue.server.archive.archiver import Archiver
from cqueue.server.raft.stored_log import StoredLog
from cqueue.system import files
from tests.server.replica.simulated import answered, operate, replica_of, until
from tools.simulation.archiving import Nodes, at_once
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import NodeClock, World


class Archived:
    """One simulated node that compacts its log often, and an archiver that moves only when the test says so."""

    def __init__(self, path, nodes=1):
        self.path, self.archiver, self.keep_ms = path, None, None
        self.cluster = Cluster(World(7), Setup(nodes, compact_bytes=2_000, trailing_entries=0))
        self.node = self.cluster.ids[0]
        self.wait_ready()

    @property
    def replica(self):
        return replica_of(self.cluster, self.node)

    def wait_ready(self):
        until(self.cluster, lambda: self.replica.status().not_ready is None)
        self.wait(0.3)

    def wait(self, seconds):
        self.cluster.world.run_until(self.cluster.world.now_s + seconds)

    def do(self, *operations):
        """Apply each operation in an entry of its own. Returns the last index."""
        for operation in operations:
            answered(self.cluster, operate(self.cluster, self.node, operation))
        return self.replica.index

    def catch_up(self):
        clock = NodeClock(self.cluster.world, 0)
        self.archiver = self.archiver or Archiver(self.path, Nodes(self.cluster), clock, self.keep_ms, at_once)
        for _ in range(50):
            try:
                if not self.archiver.step():
                    return
            except Unavailable:
                self.wait(0.1)
        raise AssertionError("the archiver does not catch up")

    def stop(self):
        if self.archiver is not None:
            self.archiver.close()
            self.archiver = None

    def names(self):
        return sorted(path.name.lstrip("0") for path in self.path.glob("0*"))


@pytest.fixture
def archived(request, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "sync", lambda _descriptor: None)
    monkeypatch.setattr(archiver, "first_number", lambda _time_ms: 1)
    with simulated(None):
        made = Archived(tmp_path / "folder", getattr(request, "param", 1))
        made.catch_up()
        until(made.cluster, lambda: made.replica.machine.state.has_archiver)
        made.catch_up()
        yield made
        made.stop()


def command(name, *arguments):
    """Run `cqueue backup`, `restore` or `inspect`, which must succeed."""
    return CliRunner().invoke(getattr(backup, name), list(map(str, arguments)), catch_exceptions=False)


def lines(*arguments):
    """The JSON lines that `cqueue inspect` prints."""
    result = command("inspect", *arguments)
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines() if line.startswith("{")]


def machine_in(directory):
    """The state machine at the end of a data directory's log."""
    return moments.replay_directory(StoredLog(directory), moments.Until()).machine
