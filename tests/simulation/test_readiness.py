"""A follower is ready while it applies committed entries promptly, even if it lacks the very last ones."""

import pytest

from cqueue.server.raft import log_replication
from cqueue.server.raft.lag import Lag
from tests.server.replica.simulated import replica_of
from tools.simulation.archiving import Nodes
from tools.simulation.cluster import Setup
from tools.simulation.runner import simulated
from tools.simulation.scenario_steps import Stage

LEADER, FOLLOWER = "n1:1", "n3:1"


@pytest.fixture
def stage():
    with simulated(None):
        made = Stage(1, Setup(3, jitter_s=0.004))
        made.open()
        made.run(0.5)
        yield made


def is_ready(stage):
    return replica_of(stage.cluster, FOLLOWER).status().not_ready is None


@pytest.mark.slow
def test_a_follower_under_load_is_always_ready_and_serves_the_archiver(stage, monkeypatch):
    monkeypatch.setattr(log_replication, "WINDOW_BYTES_MAX", 1)  # so that entries wait for the slower disk
    stage.cluster.nodes[FOLLOWER].disk.jitter_s = 0.02
    source, times_behind = Nodes(stage.cluster), 0
    for _ in range(400):
        stage.write(LEADER)
        stage.run(0.004)
        times_behind += not stage.node(FOLLOWER).is_current
        assert is_ready(stage)
        source.change_node()
        assert source.read(0, is_linearizable=False, keeps=False).applied_index > 0
    assert times_behind > 0


@pytest.mark.parametrize("restarts", [True, False])
def test_a_follower_that_was_away_is_not_ready_before_it_has_caught_up(stage, restarts):
    if restarts:
        stage.cluster.crash(FOLLOWER, wipe=False)
    stage.isolate(FOLLOWER)
    stage.write_each(LEADER, *20 * [100])
    stage.run(2.0)
    missed_index = stage.node(LEADER).commit_index
    if not restarts:
        stage.reconnect(LEADER, FOLLOWER)
    stage.repair()
    stage.reach(lambda: is_ready(stage), 10.0)
    assert stage.node(FOLLOWER).applied_index >= missed_index


def test_the_lag_is_short_only_while_goals_are_reached_in_time():
    lag = Lag(1.0)
    for now_s, applied_index, commit_index, is_short in [
        (0.0, 0, 10, False),  # the node starts
        (0.5, 10, 20, True),
        (1.4, 19, 30, True),
        (1.6, 19, 40, False),  # entry 20 is overdue
        (1.7, 20, 50, False),  # a goal that was reached late does not count
        (1.8, 50, 60, True),
        (1.9, 50, None, False),  # the leader is lost
        (2.0, 60, 70, False),
    ]:
        lag.note(applied_index, commit_index, now_s)
        assert lag.is_short(now_s) == is_short, now_s
