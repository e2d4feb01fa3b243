"""Commands, tasks and the status cover both clusters, or name the one that they leave out."""

import shlex
import sys
import threading
from contextlib import ExitStack, closing

import pytest

from cqueue import App, Client, context
from cqueue.server.core.types.id_ranges import number_of
from cqueue.tasks.outbox_jobs import RELAY_QUEUE, OutboxJob
from tests.cli.running import run
from tests.harness.processes import START_S, Ports
from tests.server.web.clusters.two_clusters import OLD_FILE, Two
from tests.support import eventually


@pytest.fixture(scope="module")
def two(subprocesses, tmp_path_factory):
    with ExitStack() as cleanup:
        yield Two(tmp_path_factory.mktemp("two"), cleanup.enter_context(closing(Ports()))).started(cleanup)


def problems_of(two, subject):
    problems = two.ask("GET", "/status")[1].get("problems", ())
    return {each["code"]: each for each in problems if each["subject"] == subject}


def start_worker(app, cleanup, **settings):
    worker = app.worker(**settings)
    thread = threading.Thread(target=worker.run)
    thread.start()
    cleanup.callback(thread.join)
    cleanup.callback(worker.stop)


@pytest.mark.parametrize(
    ("command", "named"),
    [
        *[(each, "south") for each in ("export", "queues", "stats", "schedule list", "cancel --tag a:b --yes")],
        ("list --queue south-any", "north"),
        *[(each, None) for each in ("cancel --queue any --yes", "list --cluster south", "purge 999")],
    ],
)
def test_a_command_names_the_cluster_that_it_leaves_out(two, command, named):
    said = run(*command.split(), node=two.north.url).stderr
    assert next((name for name in ("north", "south") if f"--cluster {name}" in said), None) == named


def test_a_backup_is_that_of_the_chosen_cluster(two, tmp_path):
    two.ask("PUT", "/jobs/enqueue", {"queue": "south-saved"})
    assert "--cluster south" in run("backup", tmp_path / "north", node=two.north.url).stderr
    run("backup", tmp_path / "south", "--cluster", "south", node=two.north.url)
    assert ["south-saved" in run("inspect", tmp_path / name).stdout for name in ("north", "south")] == [False, True]


@pytest.fixture
def check(tmp_path, monkeypatch):
    """Runs `cqueue check` at a node, for an app that has no task for the jobs of `south-checked`."""
    code = "from cqueue import App\napp = App()\napp.task(name='other', queue='south-checked')(lambda: None)"
    (tmp_path / "checked_shop.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    yield lambda node: run("check", "checked_shop:app", "--queue", "south-checked", "--json", "--node", node.url)
    sys.modules.pop("checked_shop", None)


def test_the_check_reads_the_jobs_of_a_queue_in_both_clusters(two, check):
    for headers in ({}, OLD_FILE):
        two.north.ask("PUT", "/jobs/enqueue", {"queue": "south-checked", "type": "gone"}, headers)
    said = check(two.north)
    assert (said.exit_code, [each["jobs"] for each in said.values]) == (1, [2])


@pytest.mark.parametrize("options", [{}, {"unique_key": "held"}])
def test_an_outbox_call_is_found_outside_its_home_and_is_no_duplicate_of_a_job_there(two, options):
    two.ask("PUT", "/jobs/enqueue", {"queue": RELAY_QUEUE})
    two.ask("PUT", "/jobs/enqueue", {"queue": "south-relayed", **options})
    row = OutboxJob({"queue": "south-relayed", **options})
    with Client(two.south.url) as client:
        row.search(client)
        assert row.added is None
        added = two.north.ask("PUT", "/jobs/enqueue", row.fields, OLD_FILE).body
        row.search(client)
    assert (row.added.id, row.added.duplicate) == (added["id"], False)


def test_a_block_needs_one_request_for_each_cluster_however_many_queues_it_has(two, monkeypatch):
    app, targets, send = App(two.north.url), [], Client.run
    task = app.task(name="note")(lambda: None)
    monkeypatch.setattr(Client, "run", lambda client, call: targets.append(call.target) or send(client, call))
    with app.collect():
        handles = [task.using(queue=f"{side}-{n}").enqueue() for n in range(10) for side in ("south", "north")]
    assert targets == ["/jobs/enqueue", "/clusters/lookup", "/jobs/enqueue", "/jobs/enqueue"]
    ids = [each.id for each in handles]
    assert sorted(ids) == ids[1::2] + ids[::2]


@pytest.mark.parametrize(("queue", "options"), [("south-plain", {}), ("south-keyed", {"order_key": "k"})])
def test_jobs_outside_their_home_are_a_problem_only_with_keys_or_limits(two, queue, options):
    job_id = two.north.ask("PUT", "/jobs/enqueue", {"queue": queue, **options}, OLD_FILE).body["id"]
    assert ("jobs_outside_home" in problems_of(two, queue)) == bool(options)
    two.ask("PATCH", f"/queues/{queue}?cluster=north", {"max_in_progress": 1})
    assert problems_of(two, queue).keys() == {"jobs_outside_home", "limit_left_behind"}
    two.ask("PATCH", f"/queues/{queue}", {"max_in_progress": 1})
    two.ask("POST", f"/jobs/{job_id}/cancel")
    assert not problems_of(two, queue)


def test_the_status_names_any_setting_that_the_home_lacks(two):
    two.ask("PATCH", "/queues/south-once?cluster=north", {"max_attempts": 1})
    assert problems_of(two, "south-once").keys() == {"limit_left_behind"}
    two.ask("PATCH", "/queues/south-once", {"max_attempts": 1})
    assert not problems_of(two, "south-once")


def test_the_commands_of_the_status_bring_a_pause_and_a_quota_to_the_home(two):
    two.ask("POST", "/queues/south-team-a/pause?cluster=north")
    two.ask("PUT", "/quotas/south-team-*", {"max_bytes": 2**20})
    for subject, code in (("south-team-a", "pause_left_behind"), ("south-team-*", "quota_left_behind")):
        found = problems_of(two, subject)[code]
        run(*shlex.split(found["command"])[1:], "--cluster", found["cluster"], node=two.north.url)
        assert code not in problems_of(two, subject)


def test_a_paused_limit_key_is_missed_until_the_home_has_the_same_key(two):
    for cluster, key in (("north", "acme"), ("south", "other")):
        two.ask("POST", f"/queues/south-hooks/keys/pause?cluster={cluster}", {"limit_key": key})
    assert "key_left_behind" in problems_of(two, "south-hooks")
    assert "--cluster north" in run("keys", "south-hooks", node=two.north.url).stderr
    two.ask("POST", "/queues/south-hooks/keys/pause", {"limit_key": "acme"})
    assert "key_left_behind" not in problems_of(two, "south-hooks")


def test_a_file_moves_a_schedule_to_its_queue_with_its_pause(two):
    two.north.ask("PUT", "/schedules/nightly", {"cron": "0 3 * * *", "job": {"queue": "south-nights"}}, OLD_FILE)
    assert two.south.ask("POST", "/schedules/nightly/pause").status == 200
    assert problems_of(two, "south-nights").keys() == {"schedule_left_behind"}
    file = '[schedules.nightly]\ncron = "0 3 * * *"\njob.queue = "south-nights"'
    assert run("apply", "-", "--cluster", "south", stdin=file, node=two.north.url).exit_code == 0
    assert two.ask("GET", "/schedules/nightly?cluster=south")[1]["paused"]
    assert not problems_of(two, "south-nights")
    assert "nightly" not in run("apply", "-", "--dry-run", stdin=file, node=two.north.url).stdout
    assert "nightly" in run("export", "--cluster", "south", node=two.north.url).stdout
    two.north.ask("PUT", "/schedules/nightly", {"cron": "0 3 * * *"}, OLD_FILE)
    assert problems_of(two, "south-nights").keys() == {"schedule_duplicated"}


def test_a_parent_whose_children_cannot_follow_is_parked(two, cleanup):
    app = App(two.north.url)
    child = app.task(name="child", queue="south-media", shared_limit="south-gpu")(lambda: None)
    app.task(name="parent", queue="parents")(lambda: context().gather("all", [child.call()])).enqueue()
    start_worker(app, cleanup)
    assert "south" in eventually(lambda: problems_of(two, "parents"))["jobs_parked"]["message"]


@pytest.mark.usefixtures("subprocesses")
def test_a_dead_cluster_holds_up_neither_calls_nor_slots_nor_the_start_of_a_worker(tmp_path, ports, cleanup, check):
    two, charges, is_down = Two(tmp_path, ports).started(cleanup), [], threading.Event()
    app = App(two.north.url, request_timeout_s=1, keep_unsent_s=600)
    mail = app.task(name="mail", queue="mail")(lambda: "sent")

    @app.task(name="order", queue="south-orders")
    def order():
        context().step("charge", lambda: charges.append(context().job.id) or is_down.wait(START_S))

    orders = [order.enqueue(), order.enqueue()]
    start_worker(app, cleanup, concurrency=2, lease_seconds=600)
    eventually(lambda: len(charges) == 2)
    two.south.kill()
    is_down.set()

    scheduled = App(two.north.url)
    sweeps = [scheduled.task(name=name, queue=name, cron="0 3 1 1 *")(lambda: 1) for name in ("south-sweep", "sweep")]
    start_worker(scheduled, cleanup)
    orders.append(order.enqueue())
    dependent, first = mail.using(depends_on=[orders[-1]]).enqueue(), mail.enqueue()
    eventually(lambda: first.is_sent)
    assert (first.result(), sweeps[1].enqueue().result()) == ("sent", 1)
    eventually(lambda: two.ask("GET", "/schedules/sweep")[0] == 200)
    said = check(two.north)
    assert said.exit_code != 0
    assert "south" in said.stderr

    two.south.start()
    eventually(lambda: dependent.is_sent, within_s=START_S)
    assert (dependent.result(), number_of(dependent.id)) == ("sent", 1)
    assert [each.result() for each in orders] == [None] * 3
    assert sorted(charges) == [each.id for each in orders]
    eventually(lambda: two.ask("GET", "/schedules/south-sweep?cluster=south")[0] == 200)
