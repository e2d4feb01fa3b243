"""The commands of the guides about several machines, under a load that counts lost and repeated jobs."""

import re
import shutil
from contextlib import contextmanager
from functools import partial

import pytest

from cqueue.server.core.types.feature_level import LEVEL
from tests.cluster.machines import INSTALLATION, START, commands_of, start
from tests.compatibility.releases.conftest import older
from tests.harness import load
from tests.harness.processes import HOST, START_S
from tests.support import eventually

__all__ = ["older"]

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


@contextmanager
def under_load(*machines, remaining=()):
    """Afterwards, the `remaining` machines have every acknowledged job, and no job was delivered twice."""
    assert machines[0].call("PATCH", "/queues/default", {"lease_seconds": 3600}).status == 200
    clients = load.Load({*machines, *remaining})
    with clients.running():
        clients.wait_progress(3, machines)
        yield
        clients.wait_progress(3, remaining or machines)
    clients.record.check(remaining or machines)


def test_dead_nodes_are_replaced_at_the_same_and_at_another_address(site):
    one, two, three, four = site.machines
    page = partial(commands_of, "production/cluster.md#add-remove-or-replace-a-node")
    start(one, two, three)
    assert "leader" in one.type(commands_of(INSTALLATION, "cluster status"))
    with under_load(one, two, three, remaining=(one, three, four)):
        three.lose_disk()
        three.type(START)
        three.wait_ready()
        two.lose_disk()
        one.call("GET", "/jobs/stats")
        members = one.type(page("cluster status"))
        assert re.search(rf"{two.raft_addr} +member +disconnected", members)
        one.type(page("cluster remove"))
        four.type(page("export") + page("cqueue serve"))
        four.wait_ready()
        four.type(page("cluster verify"))


def test_a_single_node_grows_into_a_cluster_whose_members_change(site):
    one, two, three, four = site.machines
    page = partial(commands_of, "production/cluster.md#add-remove-or-replace-a-node")
    site.names["DIR"] = "/var/lib/cqueue"
    one.type("cqueue serve --data-dir DIR --tokens tokens.toml")
    with under_load(one, remaining=(one, three, four)):
        one.stop()
        one.type(page("cluster bootstrap"))
        start(one)
        for machine in (two, three):
            machine.type(START)
            one.type(page("cluster add").replace("node4", machine.name))
        four.type(page("export") + page("cqueue serve"))
        one.type(page("cluster transfer"))
        one.type(page("cluster remove"))
        two.stop()
    assert {member["id"] for member in one.status()["members"]} == {each.raft_addr for each in (one, three, four)}


def test_a_forced_bootstrap_recovers_from_a_lost_majority_and_from_new_addresses(site, ports):
    one, two, three, four = site.machines
    page = partial(commands_of, "production/disaster-recovery.md#forced-bootstrap")
    start(one, two, three)
    with under_load(one, two, three):
        four.type(START)
        one.type("cqueue cluster add node4:4000")
        three.lose_disk()
        four.lose_disk()
        eventually(lambda: one.status()["leader"] is two.status()["leader"] is None, within_s=START_S)
        one.type("cqueue cluster status", code=69)
        one.type(page("bootstrap --force --node"))

        # Both members have every acknowledged job, so either one can be chosen.
        for machine in (one, two):
            machine.stop()
            machine.raft_addr = f"{HOST}:{ports.reserve()}"
        site.names["new1"] = "node1"
        question = two.type(page("--members new1"), answer="n", code=1)
        assert "index" in question
        one.type(page("--members new1"))
        two.type(page("cluster rejoin"))
        for machine in (one, two, three):
            machine.configure((one, two, three))
            machine.type(START)
        one.wait_ready()
        one.type("cqueue cluster add node2:4000\ncqueue cluster add node3:4000")


def test_the_advice_for_a_damaged_and_for_a_restored_member_can_be_typed_word_for_word(site):
    one, two, three, _ = site.machines
    data = three.home / "var/lib/cqueue"

    def follow(advice):
        three.type(re.search(r"`(cqueue [^`]+)`", advice)[1].replace(str(three.home), ""))
        start(three)

    start(one, two, three)
    with under_load(one, two, three):
        three.type("cqueue backup nightly")
        three.type("cqueue serve --data-dir /var/lib/cqueue --raft-addr node3:4000")
        assert three.node.wait() == 4
        assert "--peers" in three.node.log
        three.node.wait_gone()
        min((data / "journal").iterdir()).write_text("damaged")
        three.type(START)
        assert three.node.wait() == 4
        three.node.wait_gone()
        follow(three.node.log)

        three.stop()
        three.type(f"cqueue restore nightly --data-dir /var/lib/cqueue --force\n{START}")
        advice = three.wait_refusal("cqueue cluster rejoin")
        assert f"origin {one.status()['origin']}" in advice
        assert f"origin {three.status()['origin']}" in advice
        assert three.ask("GET", "/jobs/1?consistency=stale").status == 503
        assert b"cqueue_node_excluded 1" in three.ask("GET", "/metrics").data
        assert one.status()["differing"] == [three.raft_addr]
        one.type("cqueue cluster status")
        verdicts = one.type("cqueue cluster verify", code=1)
        assert "DIFFERS" in verdicts
        follow(advice)
    assert len(list(data.glob("set-aside-*/journal"))) == 3


def test_the_cluster_secret_is_changed_while_all_members_stay_connected(site):
    members = site.machines[:3]
    page = partial(commands_of, "production/authentication.md#change-the-cluster-secret")
    start(*members)

    def are_connected():
        return all(member["state"] != "disconnected" for each in members for member in each.status()["members"])

    with under_load(*members):
        members[0].type(page("openssl"))
        site.share("old-secret", "new-secret")
        for commands in (page("echo"), page("old-secret /etc"), page("sed")):
            for machine in members:
                machine.type(commands)
                machine.wait_ready()
                eventually(are_connected, within_s=START_S)
                ticket = machine.call("POST", "/jobs/1/output-ticket").body["ticket"]
                assert {each.client.call("GET", f"/jobs/1/output?ticket={ticket}").status for each in members} == {200}


def test_a_cluster_with_tls_is_upgraded_and_goes_back_before_its_last_node(site, older):
    one, two, three = members = site.machines[:3]
    page, tls_page = partial(commands_of, "production/upgrading.md"), partial(commands_of, "production/tls.md")
    one.type(tls_page("dev-ca tls").splitlines()[0])
    files = {
        "tls/ca.pem": "ca.pem",
        "tls/localhost.pem": "web.pem",
        "tls/localhost.key": "web.key",
        "admin.token": "token",
    }
    for machine in members:
        for name, copy in files.items():
            shutil.copy(one.home / name, machine.home / copy)
        machine.use_tls()
        machine.configure(members, 'tls_cert = "web.pem"\ntls_key = "web.key"\n')
    serve, curl = tls_page("--tls-cert web.pem").splitlines()
    one.type(serve)
    one.wait_ready()
    assert '"total":0' in one.type(curl)
    site.variables["CQUEUE_CA"] = "ca.pem"
    for machine in members:
        machine.version = older
    start(*members)

    with under_load(*members):
        one.type(tls_page("cqueue stats"))
        one.type(page("cqueue backup"))
        for machine in (one, two):
            machine.type(page("pip install"))
        for machine in (one, two):
            machine.version = older
            machine.type(page("# on one node"))
        assert {each.status()["level_max"] for each in members} == {LEVEL - 1}
        three.stop()
        for machine in members:  # the last one is down while the others are upgraded
            machine.type(page("pip install"))
        eventually(lambda: all(each.status()["origin"].startswith("cluster-") for each in members), within_s=START_S)
    assert len({each.status()["origin"] for each in members}) == 1
    printed = one.type(page("cqueue cluster status"))
    assert re.search(rf"\b{LEVEL}\b\D+\b{LEVEL}\b", printed)
    assert (one.status()["level"], one.status()["level_max"]) == (LEVEL, LEVEL)
