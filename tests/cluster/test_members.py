"""Nodes are added, removed and restarted under load, and clients need at most one retry for each request."""

from __future__ import annotations

import json
import shutil
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
from click.testing import CliRunner, Result

from cqueue.cli import main
from tests.harness.client import Answer, Unreachable
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.load import told_by_all
from tests.harness.processes import HOST, Cluster, Node, Ports
from tests.harness.wording import without_numbers
from tests.support import eventually

WITHIN_S: Final = 60
CLIENTS: Final = 4


class Stubborn:
    """Clients that enqueue, and retry a failed request once, with the same idempotency key.

    The retry goes to another node, after the time in `Retry-After`. nodes: the nodes that clients use, which tests may
    change. written: {payload: id}. failed: requests whose retry failed too.
    """

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = list(nodes)
        self.written: dict[str, int] = {}
        self.failed: list[str] = []
        self.retries = 0
        self._stopped = threading.Event()

    @contextmanager
    def working(self) -> Iterator[None]:
        """Run the clients during the `with` statement."""
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self._work, number) for number in range(CLIENTS)]
            try:
                yield
                self.wait_progress(20)
            finally:
                self._stopped.set()
            for client in clients:
                client.result()

    def wait_progress(self, count: int) -> None:
        """Wait until `count` more jobs are written."""
        before = len(self.written)
        eventually(lambda: len(self.written) >= before + count or self.failed, within_s=WITHIN_S)

    def _work(self, client: int) -> None:
        number = client
        while not self._stopped.wait(0.01):
            number += CLIENTS
            payload = f"job {number}"
            first = self.nodes[number // CLIENTS % len(self.nodes)]
            answer = self._try(first, payload)
            if answer is None or answer.status >= 500:
                self.retries += 1
                time.sleep(0.0 if answer is None else float(answer.headers.get("retry-after", 0)))
                other = next(node for node in self.nodes if node is not first)
                tried, answer = answer, self._try(other, payload)
                if answer is None or answer.status not in {200, 201}:
                    self.failed.append(f"{payload}: {first} said {tried}, then {other} said {answer}")
                    continue
            assert answer.status in {200, 201}, answer
            self.written[payload] = answer.body["id"]

    @staticmethod
    def _try(node: Node, payload: str) -> Answer | None:
        try:
            return node.ask("PUT", "/jobs/enqueue", {"payload": payload}, {"Idempotency-Key": f'"{payload}"'})
        except Unreachable:
            return None

    def check(self, nodes: Sequence[Node]) -> None:
        """Check that no retry failed, and that every node has each written job exactly once."""
        assert self.failed == []
        told = told_by_all(nodes)
        assert {job["payload"]: job_id for job_id, job in told.items()} == self.written
        assert len(told) == len(self.written)


def given_another_node(start_node: StartNode, cluster: Cluster, ports: Ports, **settings: str | int) -> Node:
    """A new node that knows the members, but is not one of them yet."""
    members = ",".join(str(node.settings["raft_addr"]) for node in cluster.nodes)
    return start_node(
        wait=False,
        variables=cluster.nodes[0].variables,
        raft_addr=f"{HOST}:{ports.reserve()}",
        peers=members,
        **settings,
    )


def id_of(node: Node) -> str:
    """Its id as a member."""
    return str(node.settings["raft_addr"])


def members_of(node: Node) -> set[str]:
    """The members of the cluster, as this node sees them."""
    return {member["id"] for member in node.status()["members"]}


def cqueue(*arguments: str) -> Result:
    """Run a command of the command line."""
    return CliRunner().invoke(main, list(arguments), catch_exceptions=False)


def url_of(node: Node) -> str:
    """Its URL for the command line."""
    return f"http://{node.host}:{node.port}"


def why_not_ready(node: Node) -> str:
    """The reason why a node is not ready; "" if it is."""
    answer = node.ask("GET", "/readyz")
    return "" if answer.status == 200 else str(answer.body["detail"])


@pytest.mark.parametrize("durable", [False, True], ids=["memory", "data directory"])
def test_clients_need_at_most_one_retry_during_a_rolling_restart(start_cluster: StartCluster, *, durable: bool) -> None:
    """Each node in turn is stopped and restarted, including the leader."""
    cluster = start_cluster(durable=durable)
    load = Stubborn(cluster.nodes)

    with load.working():
        for node in cluster.nodes:
            load.wait_progress(10)
            assert node.stop() == 0
            load.wait_progress(10)
            node.start_ready()

    load.check(cluster.nodes)


@pytest.mark.parametrize(
    "durable", [pytest.param(False, marks=pytest.mark.release), True], ids=["memory", "data directory"]
)
def test_a_node_is_replaced_under_load(
    start_cluster: StartCluster, start_node: StartNode, ports: Ports, tmp_path: Path, wording, *, durable: bool
) -> None:
    """A fourth node is added, and the leader removed after it has handed over; no job is lost."""
    cluster = start_cluster(durable=durable)
    data_dir = {"data_dir": str(tmp_path / "node4")} if durable else {}
    fourth = given_another_node(start_node, cluster, ports, **data_dir)
    load = Stubborn(cluster.nodes)

    with load.working():
        load.wait_progress(20)
        follower = cluster.others(cluster.leader())[0]
        added = follower.ask("POST", "/cluster/members", {"id": id_of(fourth)})
        assert (added.status, len(added.body["members"])) == (200, 4), added
        fourth.wait_ready()
        load.nodes.append(fourth)
        load.wait_progress(20)
        leader = cluster.leader()
        removed = leader.ask("DELETE", f"/cluster/members/{id_of(leader)}")
        assert (removed.status, id_of(leader) in removed.body["members"]) == (200, False), removed
        assert removed.body["leader"] != id_of(leader)
        load.wait_progress(20)
        load.nodes.remove(leader)

    remaining = [*cluster.others(leader), fourth]
    for node in remaining:
        eventually(lambda node=node: members_of(node) == {id_of(each) for each in remaining}, within_s=WITHIN_S)
    load.check(remaining)
    assert why_not_ready(leader) == wording
    assert leader.ask("PUT", "/jobs/enqueue").body["code"] == "not_ready"
    # The removed node has no leader, but does not disturb the cluster with elections.
    eventually(lambda: leader.status()["leader"] is None, within_s=WITHIN_S)
    assert remaining[0].status()["term"] == cluster.leader(remaining).status()["term"]


def test_a_removed_node_can_be_added_again(start_cluster: StartCluster) -> None:
    """Without a restart; it gets the entries that it has missed."""
    cluster = start_cluster()
    leader = cluster.leader()
    other, gone = cluster.others(leader)

    assert other.ask("DELETE", f"/cluster/members/{id_of(gone)}").status == 200
    eventually(lambda: id_of(gone) not in members_of(gone) and why_not_ready(gone), within_s=WITHIN_S)
    written = leader.call("PUT", "/jobs/enqueue", [{"payload": number} for number in range(50)]).body["ids"]
    assert leader.ask("POST", "/cluster/members", {"id": id_of(gone)}).status == 200

    gone.wait_ready()
    assert gone.ask("GET", f"/jobs/{written[-1]}?consistency=stale").body["payload"] == 49
    leader.kill()
    assert cluster.leader([other, gone]).call("PUT", "/jobs/enqueue").status == 201


def test_members_are_kept_across_a_restart_whatever_peers_is_set_to(
    start_cluster: StartCluster, start_node: StartNode, ports: Ports, tmp_path: Path
) -> None:
    """`--peers` is only the initial configuration; after a restart, the one in the log is in effect."""
    cluster = start_cluster(durable=True)
    fourth = given_another_node(start_node, cluster, ports, data_dir=str(tmp_path / "node4"))
    first = cluster.nodes[0]
    assert first.ask("POST", "/cluster/members", {"id": id_of(fourth)}).status == 200
    assert first.ask("DELETE", f"/cluster/members/{id_of(first)}").status == 200
    remaining = [*cluster.nodes[1:], fourth]
    job_id = remaining[0].call("PUT", "/jobs/enqueue").body["id"]

    for node in (*remaining, first):
        node.kill()
    for node in remaining:
        node.start()
    for node in remaining:
        node.wait_ready()

    assert {frozenset(members_of(node)) for node in remaining} == {frozenset(map(id_of, remaining))}
    assert remaining[0].call("GET", f"/jobs/{job_id}").status == 200


def test_a_second_membership_change_is_refused_while_one_is_in_progress(
    start_cluster: StartCluster, ports: Ports
) -> None:
    """With 409 and Retry-After. The first change fails, since the new node does not exist, and has no effect."""
    cluster = start_cluster()
    before = members_of(cluster.nodes[0])
    nobody = f"{HOST}:{ports.reserve()}"

    first = cluster.nodes[0].send("POST", "/cluster/members", {"id": nobody, "wait": 8})
    leader = cluster.leader()
    eventually(lambda: leader.status()["change"])
    assert leader.status()["change"] == {"verb": "add", "node": nobody, "phase": "catching up"}
    second = cluster.nodes[1].ask("DELETE", f"/cluster/members/{id_of(cluster.nodes[2])}")

    assert (second.status, second.body["code"]) == (409, "change_in_progress")
    assert second.headers["retry-after"] == "1"
    refused = first.answer()
    assert (refused.status, refused.body["code"]) == (409, "not_caught_up")
    assert nobody in refused.body["detail"]
    for node in cluster.nodes:
        assert (members_of(node), node.status()["change"]) == (before, None)
    assert cluster.nodes[2].call("PUT", "/jobs/enqueue").status == 201


def test_the_leadership_can_be_transferred(start_cluster: StartCluster) -> None:
    """To a given member, or to any other one; a node that is not a member is refused with 404."""
    cluster = start_cluster()
    leader = cluster.leader()
    to, asked = cluster.others(leader)

    moved = asked.ask("POST", "/cluster/transfer", {"to": id_of(to)})
    assert (moved.status, moved.body["leader"]) == (200, id_of(to))
    assert cluster.leader() is to
    moved = asked.ask("POST", "/cluster/transfer")
    assert (moved.status, moved.body["leader"] == id_of(to)) == (200, False)
    nowhere = asked.ask("POST", "/cluster/transfer", {"to": "127.0.0.1:1"})
    assert (nowhere.status, nowhere.body["code"]) == (404, "not_found")


def test_a_change_that_could_not_be_committed_is_refused(start_cluster: StartCluster) -> None:
    """If one of three nodes is down, no other one can be removed: the rest would have no majority."""
    cluster = start_cluster(durable=True)
    leader = cluster.leader()
    dead, other = cluster.others(leader)
    dead.kill()

    def refused() -> Answer | None:
        answer = other.ask("DELETE", f"/cluster/members/{id_of(other)}")
        return answer if answer.body["code"] == "no_majority" else None

    answer = eventually(refused, within_s=WITHIN_S)
    assert answer is not None
    assert id_of(dead) in answer.body["detail"]
    assert other.ask("DELETE", f"/cluster/members/{id_of(dead)}").status == 200
    assert leader.call("PUT", "/jobs/enqueue").status == 201


def test_the_command_line_can_change_the_members_and_the_leader(
    start_cluster: StartCluster, start_node: StartNode, ports: Ports, wording
) -> None:
    """`cqueue cluster` prints text, or JSON with `--json`, and its exit code reports success."""
    cluster = start_cluster()
    fourth = given_another_node(start_node, cluster, ports)
    node = ("--node", url_of(cluster.nodes[0]))

    assert cqueue("cluster", "add", id_of(fourth), *node).exit_code == 0
    fourth.wait_ready()
    told = cqueue("cluster", "status", *node, "--json")
    assert {member["id"] for member in json.loads(told.stdout)["members"]} == set(map(id_of, [*cluster.nodes, fourth]))
    moved = cqueue("cluster", "transfer", id_of(fourth), "--node", url_of(fourth), "--json")
    assert json.loads(moved.stdout)["leader"] == id_of(fourth)
    removed = cqueue("cluster", "remove", id_of(fourth), *node)
    assert (removed.exit_code, removed.stderr) == (0, wording)
    again = cqueue("cluster", "remove", id_of(fourth), *node)
    assert (again.exit_code, "(not_found)" in again.stderr) == (1, True)
    assert f"{id_of(cluster.nodes[1])}  " in cqueue("cluster", "status", *node).stdout


@pytest.mark.parametrize("how", ["the running node", "its data directory"])
def test_the_last_node_of_a_lost_cluster_can_continue_alone(
    start_cluster: StartCluster, tmp_path: Path, how: str, wording
) -> None:
    """After `cqueue cluster bootstrap --force`; it keeps its data, and a node with an empty disk can be added."""
    cluster = start_cluster(durable=True)
    last, lost, _ = cluster.nodes
    job_id = last.call("PUT", "/jobs/enqueue", {"payload": "kept"}).body["id"]
    eventually(lambda: last.ask("GET", f"/jobs/{job_id}?consistency=stale").status == 200)
    for node in cluster.others(last):
        node.kill()
    eventually(lambda: last.status()["leader"] is None, within_s=WITHIN_S)

    if how == "the running node":
        assert cqueue("cluster", "status", "--node", url_of(last)).exit_code == 69
        done = cqueue("cluster", "bootstrap", "--force", "--yes", "--node", url_of(last))
    else:
        data_dir = str(last.settings["data_dir"])
        assert cqueue("cluster", "bootstrap", "--force", "--yes", "--data-dir", data_dir).exit_code == 4
        last.stop()
        done = cqueue("cluster", "bootstrap", "--force", "--yes", "--data-dir", data_dir)
        last.start()
    assert done.exit_code == 0, done.output
    assert without_numbers(done.stderr) == wording

    last.wait_ready()
    assert members_of(last) == {id_of(last)}
    assert last.call("GET", f"/jobs/{job_id}").body["payload"] == "kept"
    shutil.rmtree(str(lost.settings["data_dir"]))
    lost.start()
    added = last.ask("POST", "/cluster/members", {"id": id_of(lost)})
    assert (added.status, set(added.body["members"])) == (200, {id_of(last), id_of(lost)}), added
    lost.wait_ready()
    assert lost.ask("GET", f"/jobs/{job_id}?consistency=stale").body["payload"] == "kept"


@pytest.mark.parametrize(
    "durable", [True, pytest.param(False, marks=pytest.mark.release)], ids=["durable", "in memory"]
)
def test_a_node_of_the_old_cluster_can_join_the_forced_one(
    start_cluster: StartCluster, wording, *, durable: bool
) -> None:
    """Once it has no leader. Its data is replaced: on disk it leaves a backup, in memory it needs a restart first."""
    cluster = start_cluster(durable=durable)
    forced, old, other = cluster.nodes
    for node in (old, other):
        node.pause()
    eventually(lambda: forced.status()["leader"] is None, within_s=WITHIN_S)
    assert cqueue("cluster", "bootstrap", "--force", "--yes", "--node", url_of(forced)).exit_code == 0
    forced.wait_ready()
    forced.call("PUT", "/jobs/enqueue", {"payload": "new"})
    for node in (old, other):
        node.resume()
    cluster.leader([old, other])  # until their election, both may take the forced node for their leader
    for node in (old, other):
        node.wait_ready()
    old.call("PUT", "/jobs/enqueue", [{"payload": "old"}] * 2)

    refused = forced.ask("POST", "/cluster/members", {"id": id_of(old)})
    assert (refused.status, refused.body["code"], refused.body["detail"]) == (409, "not_caught_up", wording)
    other.kill()
    eventually(lambda: old.status()["leader"] is None, within_s=WITHIN_S)
    if not durable:
        refused = forced.ask("POST", "/cluster/members", {"id": id_of(old)})
        assert (refused.status, refused.body["detail"]) == (409, wording)
        old.kill()
        old.start()
    assert forced.ask("POST", "/cluster/members", {"id": id_of(old)}).status == 200
    old.wait_ready()
    assert [job["payload"] for job in told_by_all([forced, old]).values()] == ["new"]
    if durable:
        assert len(list(Path(str(old.settings["data_dir"])).glob("replaced-*.cqueue"))) == 1


def test_an_operator_can_bootstrap_a_cluster_that_lost_its_memory(start_cluster: StartCluster) -> None:
    """Two of three nodes restart empty, and the third is gone: one is bootstrapped, and the other added to it."""
    cluster = start_cluster()
    first, second, gone = cluster.nodes
    for node in cluster.nodes:
        node.kill()
    for node in (first, second):
        node.start()
    # The node names the members that have started without their data.
    eventually(lambda: id_of(second) in why_not_ready(first), within_s=WITHIN_S, ignoring=Unreachable)
    assert first.ask("POST", "/cluster/bootstrap", {"force": False}).status == 422

    begun = cqueue("cluster", "bootstrap", "--force", "--yes", "--node", url_of(first))

    assert begun.exit_code == 0, begun.output
    first.wait_ready()
    assert first.ask("POST", "/cluster/members", {"id": id_of(second)}).status == 200
    second.wait_ready()
    assert second.call("PUT", "/jobs/enqueue").body == {"id": 1}
    refused = second.ask("POST", "/cluster/bootstrap", {"force": True})
    assert (refused.status, refused.body["code"]) == (409, "leader_known")
    assert id_of(gone) not in members_of(second)


def test_the_node_with_the_longest_log_is_kept(start_cluster: StartCluster, tmp_path: Path) -> None:
    """`cluster bootstrap --force` compares the nodes that are left, and adds the others. Both look alike otherwise."""
    cluster = start_cluster(4, durable=True)
    behind, ahead, *_ = cluster.nodes
    behind.stop()
    cluster.others(behind)[0].wait_ready()
    eventually(lambda: ahead.ask("PUT", "/jobs/enqueue", [{"payload": "acknowledged"}] * 3).status == 201)
    for node in cluster.others(behind):
        node.kill()
    for node in (behind, ahead):
        node.start()
    # The command asks each node only once, so both have to be up.
    eventually(
        lambda: ahead.status()["leader"] is behind.status()["leader"] is None, within_s=WITHIN_S, ignoring=Unreachable
    )
    both = f"{url_of(behind)},{url_of(ahead)}"

    file = str(tmp_path / "stale.backup")
    assert cqueue("backup", "--stale", file, "--node", url_of(ahead)).exit_code == 0
    assert json.loads(cqueue("inspect", file, "--json").stdout)["queues"]["default"]["QUEUED"] == 3
    done = cqueue("cluster", "bootstrap", "--force", "--yes", "--node", both)

    assert done.exit_code == 0, done.output
    assert members_of(ahead) == {id_of(behind), id_of(ahead)}
    behind.wait_ready()
    assert [job["payload"] for job in told_by_all([behind, ahead]).values()] == ["acknowledged"] * 3


def test_a_single_node_refuses_changes_of_members_and_leader(start_node: StartNode) -> None:
    """With 409 `no_cluster`, since it was started without `--peers`."""
    node = start_node()
    for answer in (
        node.ask("POST", "/cluster/members", {"id": "127.0.0.1:1"}),
        node.ask("POST", "/cluster/transfer"),
        node.ask("POST", "/cluster/bootstrap", {"force": True}),
    ):
        assert (answer.status, answer.body["code"]) == (409, "no_cluster")
