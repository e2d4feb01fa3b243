"""One cluster goes through all accidents of "Recover a cluster", with a running worker, producer and archiver."""

import re
import shutil
import threading
from contextlib import suppress

import pytest

from cqueue import Client, CqueueError, Dead, Worker
from cqueue.server.archive import sources
from tests.cluster.machines import START, commands_of, each_command, start
from tests.harness.client import Unreachable
from tests.harness.load import repeated
from tests.harness.processes import CQUEUE, HOST, START_S, Command
from tests.support import eventually
from tests.worker.running import running

PAGE = "production/disaster-recovery.md"
FOLDER, DIRECTORY = "/var/lib/cqueue-archive", "/var/lib/cqueue"
BUG = """
from cqueue.server.core import state_machine
state_machine._HANDLERS[state_machine.DropQueue] = None
"""


def soon(condition):
    return eventually(condition, within_s=START_S, ignoring=Unreachable)


class Shop:
    """The programs and the operator. starts: the lease token of each run of a handler. ids: those that enqueues got."""

    def __init__(self, site, cleanup):
        *self.nodes, self.spare = site.machines
        self.site, self.starts, self.effects, self.ids = site, [], [], []
        urls, token = ",".join(each.url for each in self.nodes), site.variables["CQUEUE_TOKEN"]
        archiver = Command([*CQUEUE, "backup", "--follow", self.spare.translate(FOLDER)], self.spare.home / "log")
        archiver.variables = site.variables | {"CQUEUE_NODE": urls}
        cleanup.callback(archiver.close)
        archiver.start()
        self.client = cleanup.enter_context(Client(urls, token=token))
        worker = Worker(urls, token=token)
        worker.job()(self._handle)
        cleanup.enter_context(running(worker))
        self._ended = threading.Event()
        producer = threading.Thread(target=self._produce)
        producer.start()
        cleanup.callback(producer.join)
        cleanup.callback(self._ended.set)

    def _handle(self, job, context):
        self.starts.append(job.lease_token)
        if job.type == "order" and not context.wait_for("approval", 3600):
            raise Dead("no approval")
        if job.type != "visit":
            self.effects.append(job.type)

    def _produce(self):
        while not self._ended.wait(0.1):
            with suppress(CqueueError):
                self.ids.append(self.client.enqueue(type="visit").id)

    def wait_work(self):
        """Wait until a job of the producer has run, and the archiver has it."""
        job_id = self.wait_enqueue()
        soon(lambda: self.client.get(job_id).status == "CONCLUDED")
        view, folder = self.nodes[0].status(), self.spare.home / FOLDER[1:]

        def is_archived():
            end = sources.ends_of(folder, lambda _problem: None)[-1]
            return end.history == view["origin"] and end.log_index >= view["applied_index"]

        eventually(is_archived, within_s=START_S, ignoring=CqueueError)

    def wait_enqueue(self):
        count = len(self.ids)
        return soon(lambda: self.ids[count + 3 :])[0]

    def restore(self, machine, source, until="", refusal=None):
        """Type the page's commands on the machine with the source. refusal: finds the moment that step 3 asks for."""
        printed = ""
        commands = commands_of(PAGE, "systemctl stop") + commands_of(PAGE, "ssh $node systemctl start")
        for line in each_command(commands.replace(FOLDER, source)):
            if remote := re.fullmatch(r"ssh node(\d) (.*)", line):
                self.nodes[int(remote[1]) - 1].type(remote[2].replace("< ", f"< {machine.home}/"))
            elif "--output" in line:
                until = re.search(refusal, machine.type(line, code=1))[1] if refusal else until
                printed, starts = machine.type(f"{line} --until {until}" if until else line), len(self.starts)
            else:
                machine.type(line)
        for node in self.nodes:
            node.wait_ready()
        self.wait_enqueue()
        assert "all_paused" in [each.code for each in self.client.status().problems]
        *repairs, _ = re.findall(r"(?m)^    (cqueue .*)", printed)
        repairs += [f"cqueue purge {job_id}" for job_id in re.findall(r"(?m)^  job (\d+) got", printed)]
        machine.type("\n".join([f"export CQUEUE_NODE={self.nodes[0].url}", *repairs]))
        assert len(self.starts) == starts
        machine.type(f"export CQUEUE_NODE={self.nodes[0].url}\n{commands_of(PAGE, 'cluster resume')}")
        self.wait_work()


def a_member_is_damaged(shop):
    member = shop.nodes[2]
    member.stop()
    min((member.home / DIRECTORY[1:] / "journal").iterdir()).write_text("damaged")
    member.type(commands_of(PAGE, "# systemd"))
    member.wait_ready()


def a_mistake_is_taken_back(shop):
    client = shop.client
    order = client.enqueue(type="order", on_failure="refund").id
    mail = client.enqueue(type="mail", tags={"customer": "4711"}, queue="later").id
    soon(lambda: client.get(order).waiting_for)
    client.pause_queue("later")
    shop.wait_work()
    client.update(order, delay_seconds=10)  # the wait is overdue at the restore
    moment, deadline = max(node.status()["applied_index"] for node in shop.nodes), client.get(order).run_at
    client.answer(order, "approval", value=True)
    shop.nodes[0].type("cqueue erase --tag customer:4711 --yes")
    soon(lambda: client.get(shop.wait_enqueue()).created_at > deadline)
    shop.wait_work()
    shop.restore(shop.spare, FOLDER, moment)
    assert shop.nodes[0].call("GET", f"/jobs/{order}").body["code"] == "gone"
    assert (shop.effects, shop.nodes[0].call("GET", f"/jobs/{mail}").body["code"]) == (["order"], "gone")
    assert client.get_queue("later").paused


def the_majority_is_lost(shop):
    one, *others = shop.nodes
    for node in others:
        node.lose_disk()
    for node in others:
        node.type(START)
    soon(lambda: b"majority_lost" in one.ask("GET", "/status").data)
    shop.restore(one, DIRECTORY)


def the_disks_are_rolled_back_at_new_addresses(shop, ports):
    for node in shop.nodes:
        node.stop()
        shutil.copytree(node.home / "var", node.home / "earlier", ignore=shutil.ignore_patterns("ballast"))
    start(*shop.nodes)
    shop.wait_work()
    for node in shop.nodes:
        node.lose_disk()
        (node.home / "earlier").rename(node.home / "var")
        node.raft_addr = f"{HOST}:{ports.reserve()}"
    for node in shop.nodes:
        node.configure(shop.nodes)
    shop.restore(shop.nodes[2], DIRECTORY)


def a_bug_stops_the_nodes(shop):
    [leader] = soon(lambda: [node for node in shop.nodes if node.status()["role"] == "leader"])
    with suppress(Unreachable):
        leader.ask("DELETE", "/queues/unlucky")
    soon(lambda: "after-a-bug" in leader.node.log)
    for node in shop.nodes:
        node.node.close()
    shop.restore(leader, DIRECTORY, refusal=r"(\d+)$")


def all_disks_are_lost(shop):
    for node in shop.nodes:
        node.lose_disk()
    shop.restore(shop.spare, FOLDER)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_no_handler_starts_before_the_resume_and_no_number_is_given_twice(site, cleanup, ports, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(BUG)
    site.variables["PYTHONPATH"] = str(tmp_path)
    for machine in site.machines:
        machine.version = {"PYTHONPATH": str(tmp_path)}
    start(*site.machines[:3])
    shop = Shop(site, cleanup)
    kept = shop.client.enqueue("kept", delay_seconds=86_400).id
    a_member_is_damaged(shop)
    a_mistake_is_taken_back(shop)
    the_majority_is_lost(shop)
    the_disks_are_rolled_back_at_new_addresses(shop, ports)
    a_bug_stops_the_nodes(shop)
    all_disks_are_lost(shop)
    assert (repeated(shop.ids), repeated(shop.starts), shop.effects) == ([], [], ["order"])
    assert (shop.client.get(kept).payload, shop.client.verify().result) == ("kept", "equal")


@pytest.mark.parametrize(
    "blocks",
    [("systemctl stop", "ssh $node systemctl start"), ("compose stop", "compose up"), ("stopped.yaml", "apply -k")],
)
def test_a_folder_is_restored_on_three_nodes_with_at_most_14_commands(blocks):
    commands = each_command("".join(commands_of(PAGE, words) for words in (*blocks, "cluster resume")))
    assert len(commands) <= 14
