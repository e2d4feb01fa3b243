"""Schedules among two clusters, which are played by dictionaries."""

import json
from types import SimpleNamespace

import pytest

from cqueue.errors import Unavailable
from cqueue.server.web.clusters.forwarder import Forwarder, for_caller
from cqueue.server.web.clusters.schedules import ask_for_schedule, set_schedule
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer

SET = for_caller({}, "PUT", "/schedules/tick", b'{"every_seconds": 1}')


class Played(Forwarder):
    """stored: the schedule in each cluster that has it. After `changes_left` changes, all further changes fail."""

    def __init__(self, changes_left=99, down=None, **stored):
        self.stored, self.changes_left, self.down, self._left_out_until_s = stored, changes_left, down, {}
        self.clusters = SimpleNamespace(by_name=["north", "south"])
        self.queues = SimpleNamespace(had_schedule=lambda cluster, _name: cluster in stored)

    def ask(self, cluster, environ, _body=None):
        method = environ["REQUEST_METHOD"]
        self.changes_left -= method != "GET"
        if self.changes_left < 0 or cluster == self.down:
            raise Unavailable("down")
        if method == "PUT":
            self.stored.setdefault(cluster, {"paused": False}).update(json.loads(environ[BODY]))
        if cluster not in self.stored:
            return Answer(404, b"{}")
        if environ["PATH_INFO"].endswith("/pause"):
            self.stored[cluster]["paused"] = True
        found = self.stored.pop(cluster) if method == "DELETE" else self.stored[cluster]
        return Answer(200, json.dumps(found).encode())


@pytest.mark.parametrize("changes", range(4))
def test_an_interrupted_move_starts_no_paused_schedule_and_is_finished_by_the_next(changes):
    clusters = Played(changes, north={"paused": True, "every_seconds": 1})
    with pytest.raises(Unavailable):
        set_schedule(clusters, "tick", "south", SET)
    assert "north" in clusters.stored
    assert {"paused": False, "every_seconds": 1} not in clusters.stored.values()
    clusters.changes_left = 99
    set_schedule(clusters, "tick", "south", SET)
    assert clusters.stored == {"south": {"paused": True, "every_seconds": 1}}


@pytest.mark.parametrize(("verb", "changes"), [("run", 1), ("pause", 2)])
def test_a_schedule_in_two_clusters_is_run_once_and_paused_twice(verb, changes):
    clusters = Played(changes, north={"paused": False}, south={"paused": False})
    ask_for_schedule(clusters, "tick", for_caller({}, "POST", f"/schedules/tick/{verb}"))
    assert clusters.changes_left == 0


def test_only_the_cluster_with_the_schedule_has_to_be_up():
    pause = for_caller({}, "POST", "/schedules/tick/pause")
    assert ask_for_schedule(Played(down="north", south={"paused": False}), "tick", pause).status.startswith("200")
    with pytest.raises(Unavailable):
        ask_for_schedule(Played(down="north"), "tick", pause)
