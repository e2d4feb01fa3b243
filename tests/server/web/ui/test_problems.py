"""Each incident appears in the command, on the page and in the metric, and disappears after the advised action.

An incident is a generator: it causes its problem, yields the subject, gets the problem, and follows the advice. With
the variable `SCREENSHOTS`, a folder gets a picture of each incident at two widths.
"""

import os
import re
import resource
import shlex
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path
from tempfile import mkdtemp
from threading import Event

import pytest
import urllib3
from playwright.sync_api import expect

from benchmarks.harness.delays import Delays
from cqueue import Client, testing
from cqueue.server.raft.log_replication import WINDOW_BYTES_MAX
from tests.cli.running import run
from tests.compatibility.releases.conftest import older
from tests.compatibility.releases.upgrades import restart
from tests.harness.processes import HOST
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.support import eventually

__all__ = ["older"]

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

DAY_S = 86_400
OTHER_HOST = "127.0.0.2"
RESOLVER = """
import os, pathlib, socket
look_up = socket.getaddrinfo
def look_up_in_files(host, *rest, **named):
    file = pathlib.Path(os.environ["HOSTS"], str(host))
    return look_up(file.read_text() if file.exists() else host, *rest, **named)
socket.getaddrinfo = look_up_in_files
"""
"""Lets a node look host names up in a folder of its own, which has a file for each name."""


class Scene:
    """The node or the cluster of one incident. `url` is the node that the operator asks."""

    def __init__(self, request):
        self.fixture, self.url = request.getfixturevalue, ""

    @cached_property
    def q(self):
        """A node whose clock can be moved."""
        queue = self.fixture("cleanup").enter_context(testing.queue())
        self.url = f"http://{queue.address}"
        return queue

    def member(self, **settings):
        """Start three nodes, and return a follower. The operator asks the other follower."""
        self.cluster = self.fixture("start_cluster")(**settings)
        self.asked, member = self.cluster.others(self.cluster.leader())
        self.url = self.asked.url
        return member

    def machine(self, name, address=HOST):
        """Start one of the members a, b and c. It finds its own name at `address`, and the others at `HOST`."""
        folder = Path(mkdtemp(dir=self.fixture("tmp_path")))
        (folder / "sitecustomize.py").write_text(RESOLVER)
        for host in self.ids:
            (folder / host).write_text(address if host == name else HOST)
        variables = {"PYTHONPATH": str(folder), "HOSTS": str(folder), "CQUEUE_CLUSTER_SECRET": "s" * 64}
        peers = ",".join(node_id for host, node_id in self.ids.items() if host != name)
        return self.fixture("start_node")(wait=False, variables=variables, raft_addr=self.ids[name], peers=peers)

    @cached_property
    def ids(self):
        """The ids of the members that `machine` starts, by their host names."""
        return {name: f"{name}:{self.fixture('ports').reserve()}" for name in "abc"}

    def ask(self, node):
        """Let the operator ask this node, as soon as it is ready."""
        node.wait_ready()
        self.url = node.url

    def type(self, command):
        said = run(*shlex.split(command)[1:], node=self.url)
        assert said.exit_code == 0, said
        return said

    def send(self, method, path, body=None):
        return urllib3.request(method, self.url + path, json=body, retries=False, timeout=60)

    def running(self, **options):
        self.q.enqueue(**options)
        return self.q.dequeue(lease_seconds=DAY_S)

    def work(self):
        while jobs := self.q.dequeue_many(1000):
            self.q.conclude_many(jobs)

    def counted(self):
        """The codes for which the metric is not 0, or None if the node has sent no metrics."""
        samples = re.findall(r'cqueue_problems\{code="(\w+)".* (\d+)', self.send("GET", "/metrics").data.decode())
        return {code for code, count in samples if int(count)} if samples else None


def a_member_is_killed(scene):
    member = scene.member()
    member.kill()
    yield member.settings["raft_addr"]
    member.start_ready()


def a_member_is_frozen(scene):
    member = scene.member()
    member.pause()
    yield member.settings["raft_addr"]
    state = rf"{member.settings['raft_addr']} +member +disconnected"
    members = scene.type("cqueue cluster status").stdout
    assert re.search(state, members)
    member.resume()


def a_majority_is_down(scene):
    member = scene.member(durable=True)
    for node in scene.cluster.others(scene.asked):
        node.kill()
    yield scene.asked.settings["raft_addr"]
    said = scene.type("cqueue status").stdout
    assert member.settings["raft_addr"] in said
    member.start_ready()


def two_members_cannot_reach_each_other(scene):
    asked, _, misled = map(scene.machine, "abc")
    scene.ask(asked)
    misled.stop()
    Path(misled.variables["HOSTS"], "b").write_text(OTHER_HOST)
    misled.start()
    yield f"{scene.ids['b']} and {scene.ids['c']}"
    Path(misled.variables["HOSTS"], "b").write_text(HOST)


def a_machine_is_cloned(scene):
    asked, *_ = map(scene.machine, "abc")
    scene.ask(asked)
    clone = scene.machine("c", OTHER_HOST)
    yield scene.ids["c"]
    clone.stop()


def a_member_has_too_little_memory(scene):
    member = scene.member()
    before = resource.prlimit(member.replica_pid, resource.RLIMIT_DATA)
    resource.prlimit(member.replica_pid, resource.RLIMIT_DATA, (256 * 2**20, before[1]))
    for _ in range(40):
        assert (
            scene.asked.call("PUT", "/jobs/enqueue", {"payload": "x" * 1_000_000, "delay_seconds": DAY_S}).status == 201
        )
    yield member.settings["raft_addr"]
    resource.prlimit(member.replica_pid, resource.RLIMIT_DATA, before)


def a_member_keeps_logging_an_error(scene):
    settings = scene.fixture("tmp_path") / "cqueue.toml"
    settings.write_text("")
    member = scene.member(config=str(settings))
    settings.write_text("no TOML")
    is_repaired = Event()

    def reload_regularly():
        while not is_repaired.wait(1):
            member.send_signal(signal.SIGHUP)

    cleanup = scene.fixture("cleanup")
    cleanup.enter_context(ThreadPoolExecutor()).submit(reload_regularly)
    cleanup.callback(is_repaired.set)
    problem = yield member.settings["raft_addr"]
    is_repaired.set()
    assert "settings_kept" in problem["message"]
    settings.write_text("")
    member.send_signal(signal.SIGHUP)


def a_disk_stalls(scene, megabytes=1):
    delays = Delays(scene.fixture("tmp_path"), 1, 0)
    # With a variable of Python, the nodes are not forked, and so load the library.
    variables = {"LD_PRELOAD": str(delays.directory / "delays.so"), "PYTHONUNBUFFERED": "1"}
    member = scene.member(durable=True, variables=variables, fsync="always")
    with delays.stalled(member.name):
        for _ in range(megabytes):
            scene.asked.call("PUT", "/jobs/enqueue", {"payload": "x" * 1_000_000, "delay_seconds": DAY_S})
        yield member.settings["raft_addr"]


def a_member_misses_many_writes(scene):
    """The leader's window is full. After a compaction, the member would get a snapshot, and be down while it syncs."""
    yield from a_disk_stalls(scene, megabytes=2 * WINDOW_BYTES_MAX // 1_000_000)


def one_member_is_restored_from_a_backup(scene):
    member = scene.member(durable=True)
    directory = member.settings["data_dir"]
    member.stop()
    scene.type(f"cqueue backup {directory}.backup")
    scene.type(f"cqueue restore {directory}.backup --data-dir {directory} --force")
    member.start()
    yield member.settings["raft_addr"]
    scene.type(f"cqueue cluster rejoin --data-dir {directory}")
    member.stop()
    member.start_ready()


def an_upgrade_misses_a_member(scene):
    member = scene.member(durable=True, variables=scene.fixture("older"))
    summary = scene.type("cqueue status --check").stdout
    assert summary.count("\n") == 1
    [version] = {each["version"] for each in scene.send("GET", "/cluster").json()["members"]} - {None}
    for node in scene.cluster.others(member):
        restart(node, {})
    named = rf"{member.settings['raft_addr']}\D+{re.escape(version)}"
    eventually(lambda: re.search(named, scene.send("GET", "/status").data.decode()))
    yield ""
    restart(member, {})


def a_reload_fails_on_another_member(scene):
    settings = scene.fixture("tmp_path") / "cqueue.toml"
    settings.write_text("")
    member = scene.member(config=str(settings))
    settings.write_text("no TOML")
    member.send_signal(signal.SIGHUP)
    yield member.settings["raft_addr"]
    settings.write_text("")
    member.send_signal(signal.SIGHUP)


def the_cluster_is_full(scene):
    scene.url = scene.fixture("start_node")(max_jobs=2).url
    scene.send("PUT", "/jobs/enqueue", [{}, {}])
    assert scene.send("PUT", "/jobs/enqueue", {}).status == 503
    yield "jobs"
    assert b"raise --max-jobs" in scene.send("GET", "/status").data
    scene.type("cqueue purge 1 2 --yes")


def a_quota_refuses_every_job(scene):
    scene.q.set_quota("shop-*", 100_000)
    while scene.send("PUT", "/jobs/enqueue", {"queue": "shop-mail", "delay_seconds": DAY_S}).status == 201:
        pass
    yield "shop-*"
    scene.type("cqueue quota set shop-* --max-bytes 300KB")
    scene.q.advance(10)


def a_quota_refuses_children(scene):
    scene.q.set_quota("default", 100_000)
    scene.q.enqueue("x" * 60_000, delay_seconds=DAY_S)
    parent = scene.running()
    children = {"lease_token": parent.lease_token, "children": "parts", "enqueue": [{"payload": "x" * 90_000}]}
    assert scene.send("POST", f"/jobs/{parent.id}/release", children).status == 503
    scene.q.release(parent, delay_seconds=3600)
    yield "default"
    why = scene.type("cqueue explain 2").rows[0][2]
    assert "'default'" in why
    scene.type("cqueue quota set default --max-bytes 1MB")
    scene.q.advance(3600)
    scene.work()


def a_queue_is_full(scene):
    scene.q.configure_queue("default", max_depth=1)
    scene.q.enqueue(delay_seconds=DAY_S)
    yield "default"
    scene.type("cqueue configure default max_depth=10")


def every_attempt_fails(scene):
    jobs = [scene.running() for _ in range(5)]
    scene.q.fail_many(jobs, error="ConnectionError: the bank is down", retry_in_seconds=0)
    problem = yield "default"
    assert scene.type(problem["command"]).rows[0][-1] == problem["error"]
    scene.q.enqueue_many([{}] * 30)
    scene.work()


def a_job_has_died(scene):
    scene.q.fail(scene.running(), error="no address", retryable=False)
    scene.q.advance(900)
    yield "default"
    scene.type("cqueue redrive 1")
    scene.work()


def a_clean_up_died_hours_ago(scene):
    scene.q.fail(scene.running(on_failure="refund"), retryable=False)
    scene.q.fail(scene.q.dequeue(), error="the bank is down", retryable=False)
    scene.q.advance(7200)
    scene.type((yield "default")["command"])
    scene.work()


def a_dependency_was_cancelled(scene):
    scene.q.enqueue(depends_on=[scene.q.enqueue().id], on_parent_failure="block")
    scene.type("cqueue status")
    scene.q.cancel(1)
    yield "default"
    scene.type("cqueue redrive 1")
    scene.q.dequeue(lease_seconds=DAY_S)


def a_hung_job_blocks_fifty(scene):
    scene.running(order_key="ada")
    scene.q.enqueue_many([{"order_key": "ada"}] * 50)
    scene.q.advance(7200)
    scene.type((yield "default")["command"])
    scene.work()


def no_worker_runs(scene):
    scene.q.enqueue()
    scene.q.advance(90)
    yield "default"
    scene.work()


def the_workers_are_too_few(scene):
    scene.running()
    scene.q.enqueue()
    scene.q.advance(400)
    yield "default"
    scene.work()


def a_provider_throttles(scene, subject="default", **options):
    scene.q.release(scene.running(**options), pause_seconds=3600)
    scene.type((yield subject)["command"])
    scene.work()


def a_provider_throttles_a_shared_limit(scene):
    scene.q.set_limit("bank", consumers_adjust=True)
    yield from a_provider_throttles(scene, "bank", shared_limit="bank")


def a_customer_is_paused(scene):
    scene.q.pause_key("default", "ada's shop")
    scene.type((yield "default")["command"])


def a_shared_limit_is_missing(scene):
    scene.running(shared_limit="bank")
    yield "bank"
    scene.type("cqueue limit set bank --max-in-progress 5")


def a_deployment_parks_a_job(scene):
    scene.q.release(scene.running(), parked="the value of the step charge does not fit its type")
    scene.type((yield "default")["command"] + " --yes")
    scene.work()


def a_queue_is_paused(scene):
    scene.q.pause_queue("mail")
    scene.type((yield "mail")["command"])


INCIDENTS = {
    a_member_is_killed: "member_down",
    a_member_is_frozen: "member_down",
    a_majority_is_down: "no_leader",
    two_members_cannot_reach_each_other: "link_down",
    a_machine_is_cloned: "member_duplicated",
    a_member_has_too_little_memory: "memory_low",
    a_member_keeps_logging_an_error: "errors_recur",
    a_disk_stalls: "disk_slow",
    a_member_misses_many_writes: "member_behind",
    one_member_is_restored_from_a_backup: "member_diverged",
    an_upgrade_misses_a_member: "upgrade_unfinished",
    a_reload_fails_on_another_member: "reload_failed",
    the_cluster_is_full: "limit_full",
    a_quota_refuses_every_job: "quota_full",
    a_quota_refuses_children: "spawn_refused",
    a_queue_is_full: "queue_full",
    every_attempt_fails: "failing",
    a_job_has_died: "jobs_dead",
    a_deployment_parks_a_job: "jobs_parked",
    a_clean_up_died_hours_ago: "cleanup_dead",
    a_dependency_was_cancelled: "dependency_failed",
    a_hung_job_blocks_fifty: "no_progress",
    no_worker_runs: "no_consumer",
    the_workers_are_too_few: "queue_late",
    a_provider_throttles: "throttled",
    a_customer_is_paused: "key_paused",
    a_provider_throttles_a_shared_limit: "limit_throttled",
    a_shared_limit_is_missing: "limit_missing",
    a_queue_is_paused: "queue_paused",
}


@pytest.fixture
def scene(request, cleanup):
    return Scene(request)


@pytest.mark.parametrize("incident", INCIDENTS)
def test_an_incident_is_shown_everywhere_until_the_advice_is_followed(incident, scene, open_page):
    steps, code = incident(scene), INCIDENTS[incident]
    subject = next(steps)

    def listed():
        problems = scene.send("GET", "/status").json().get("problems", ())
        return [each for each in problems if (each["code"], each["subject"]) == (code, subject)]

    [problem] = eventually(listed, within_s=90)
    said = run("status", "--check", "--retry", 60, node=scene.url)
    assert (said.exit_code, f"[{code}]" in said.stdout, problem["advice"] in said.stdout) == (1, True, True)
    eventually(lambda: code in (scene.counted() or ()))
    page = open_page(f"{scene.url}/ui")
    row = page.locator(f"[data-code={code}]", has_text=subject)
    if code in {
        "failing",
        "jobs_dead",
        "jobs_expired",
        "jobs_retrying",
        "jobs_parked",
        "queue_full",
        "queue_nearly_full",
    }:
        expect(row).to_contain_text("open")  # The page advises its own buttons.
        expect(row).not_to_contain_text("--")
    else:
        expect(row).to_contain_text(problem["advice"].replace("`", ""))
    for width in (1200, 390) if (folder := os.environ.get("SCREENSHOTS")) else ():
        page.set_viewport_size({"width": width, "height": 520})
        page.screenshot(path=f"{folder}/{code}-{width}.png")

    with pytest.raises(StopIteration):
        steps.send(problem)
    command = "cqueue status --retry 60"
    eventually(lambda: not listed() and code not in scene.type(command).stdout, within_s=90)
    eventually(lambda: (codes := scene.counted()) is not None and code not in codes)
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # the page then asks at once
    expect(row).to_have_count(0)


def test_a_cluster_under_load_with_saturated_limits_and_sleeping_jobs_is_well(scene):
    scene.member()
    queues, is_over = ["narrow", "slow", "keyed", "shared", "free"], Event()
    with Client(scene.url) as client, ThreadPoolExecutor() as pool:
        client.configure_queue("narrow", max_in_progress=1)
        client.configure_queue("slow", rate_per_second=5)
        client.configure_queue("keyed", key_rate_per_second=5)
        client.set_limit("bank", rate_per_second=5)
        client.enqueue_many([{}] * 20)
        for job in client.dequeue_many(20):
            client.release(job, wait_for="approval")
        keys = {"keyed": {"limit_key": "ada"}, "shared": {"shared_limit": "bank"}}

        def work():
            while not is_over.is_set():
                client.enqueue_many([{"queue": queue, **keys.get(queue, {})} for queue in queues] * 5)
                if jobs := client.dequeue_many(50, queues=queues):
                    client.conclude_many(jobs)

        def is_well_until_much_is_done():
            scene.type("cqueue status --check --retry 60")
            assert not scene.counted()
            return client.count_jobs(queue="slow", status="CONCLUDED") >= 15

        workers = [pool.submit(work) for _ in range(2)]
        try:
            eventually(is_well_until_much_is_done, within_s=90)
        finally:
            is_over.set()
        for worker in workers:
            worker.result()


def test_the_list_of_jobs_shows_arguments_selects_by_key_and_hides_transient_jobs(scene, open_page):
    scene.q.enqueue_many(
        [{"payload": {"to": name, "text": "x" * 999}, "fairness_key": name} for name in ("ada", "bob")]
    )
    scene.q.enqueue("heartbeat", queue="events.transient", fairness_key="ada")
    page = open_page(f"{scene.url}/ui#/jobs")
    rows = page.locator("tbody tr")
    expect(rows).to_have_text([re.compile(f'"to":"{name}".*x…') for name in ("bob", "ada")])
    page.get_by_text("More filters").click()
    page.get_by_label("Fairness key").fill("ada")
    page.keyboard.press("Enter")
    expect(rows).to_have_count(1)
    page.get_by_role("button", name="Cancel…").click()
    page.get_by_role("button", name="Cancel 1 job").click()
    eventually(lambda: [job.status for job in scene.q.iter_jobs()] == ["CANCELLED", "QUEUED", "QUEUED"])
    page.goto(f"{scene.url}/ui#/jobs?queue=events.transient")
    expect(rows).to_contain_text(["heartbeat"])


def test_the_list_of_queues_marks_pauses_and_full_quotas(scene, open_page):
    next(a_quota_refuses_every_job(scene))
    next(a_provider_throttles(scene))
    page = open_page(f"{scene.url}/ui#/queues")
    expect(page.locator("tr[data-key=shop-mail] .badge")).to_have_text("Quota full")
    expect(page.locator("tr[data-key=default] .badge")).to_have_text("Throttled")
