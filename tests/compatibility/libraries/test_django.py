"""Runs tasks of Django: the tests of a project, and workers of a cluster whose leader dies."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue import Client
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.compatibility.libraries.project_copy import FINISHED_S, Project
from tests.harness.fixtures import StartCluster, StartCommand, StartNode
from tests.harness.processes import START_S, Cluster, Ports
from tests.server.web.clusters.two_clusters import Two
from tests.support import eventually

pytestmark = pytest.mark.frameworks

TASKS: Final = 300


@pytest.mark.parametrize("name", [pytest.param("django", marks=pytest.mark.gate("nodes")), "django-backport"])
def test_the_tests_of_the_project_pass(
    name: str, start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """With the tasks of Django, and with those of the backport."""
    said = Project(name, tmp_path, start_node(), start=start_command).run("test", "shop")
    assert "\nOK\n" in said


def test_no_task_is_lost_when_the_leader_dies(
    start_cluster: StartCluster, start_command: StartCommand, tmp_path: Path
) -> None:
    """Nor does one run twice: the number of an order is unique. Two workers run while tasks are enqueued."""
    cluster: Cluster = start_cluster(3)
    project = Project("django", tmp_path, *cluster.nodes, start=start_command)
    project.run("migrate")
    workers = [project.start("cqueue_worker", option, "2") for option in ("--concurrency", "--processes")]
    producer = project.start(
        "shell",
        "-c",
        f"""
from shop import models, tasks
results = []
for number in range({TASKS}):
    results.append(tasks.take.enqueue(number))
    if number == {TASKS // 3}:
        print("a third is enqueued", flush=True)
for result in results:
    tasks.take.get_backend().client.wait(int(result.id))
    result.refresh()
print("results:", *{{result.status.value for result in results}}, "orders:", models.Order.objects.count())
""",
    )
    eventually(lambda: "a third is enqueued" in producer.log, within_s=START_S)
    cluster.leader().kill()
    assert producer.wait(FINISHED_S) == 0, producer.log
    assert f"results: SUCCESSFUL orders: {TASKS}" in producer.log
    assert [worker.stop() for worker in workers] == [0, 0]


def test_each_process_sets_django_up_itself(start_node, start_command, tmp_path) -> None:
    project = Project("django", tmp_path, start_node(), start=start_command)
    project.run("migrate")
    project.run("shell", "-c", "from shop import tasks; tasks.take.enqueue(1); tasks.take.enqueue(2)")
    with (project.directory / "shop" / "settings.py").open("a") as settings:
        settings.write("print('settings_read')\n")
    log = project.run("cqueue_worker", "--max-jobs", "1", "--until-empty")
    # The command itself, one process for each task, and one that finds the queue empty.
    assert (log.count("settings_read"), log.count("SUCCESSFUL")) == (4, 2)


@pytest.mark.parametrize(
    ("launch", "arguments"),
    [
        ("sys.argv += ['cqueue_worker', '--until-empty']", ()),
        ("assert sys.argv.pop(1) == 'prod'", ("prod", "cqueue_worker", "--until-empty")),
        ("sys.argv[0] = '-c'", ("cqueue_worker", "--until-empty")),
    ],
    ids=["added arguments", "removed argument", "no script"],
)
def test_a_worker_runs_tasks_although_its_command_line_cannot_run_again(
    start_node, start_command, tmp_path, launch, arguments
) -> None:
    project = Project("django", tmp_path, start_node(), start=start_command)
    project.run("shell", "-c", "from shop import tasks; tasks.add.enqueue(3, 4)")
    manage = project.directory / "manage.py"
    manage.write_text(manage.read_text().replace("import sys\n", f"import sys\n{launch}\n"))
    assert "SUCCESSFUL" in project.run(*arguments)


@pytest.mark.parametrize("run", ["run_path(sys.argv[0]", "run_module('inner', alter_sys=True"], ids=["path", "module"])
def test_no_child_skips_a_launcher_that_uses_runpy(start_node, start_command, tmp_path, run) -> None:
    project = Project("django", tmp_path, start_node(), start=start_command)
    project.run("shell", "-c", "from shop import tasks; tasks.add.enqueue(3, 4)")
    manage = project.directory / "manage.py"
    manage.with_name("inner.py").write_text("print('script_ran')\n" + manage.read_text())
    manage.write_text(f"import runpy, sys\nsys.argv = sys.argv[1:]\nrunpy.{run}, run_name='__main__')\n")
    program = str(manage.with_name("inner.py")) if "path" in run else "inner"
    log = project.run(program, "cqueue_worker", "--until-empty")
    assert (log.count("script_ran"), log.count("SUCCESSFUL")) == (1, 1)


@pytest.mark.parametrize(
    ("how", "options", "attempts"), [("crash", (), 5), ("retry", (), 5), ("retry", ("--max-attempts", "7"), 7)]
)
def test_a_task_without_options_has_five_attempts_and_its_crash_ends_no_worker(
    start_node, start_command, tmp_path, *, how, options, attempts
) -> None:
    node = start_node()
    project = Project("django", tmp_path, node, start=start_command)
    project.run("shell", "-c", f"from shop import tasks; tasks.never_finish.enqueue({how!r})")
    worker = project.start("cqueue_worker", "--no-reload", *options)
    with Client(node.url) as client:
        job = client.wait(1, FINISHED_S)
    assert (job.status, job.attempt, worker.stop()) == ("DEAD", attempts, 0)


@pytest.mark.parametrize("options", [(), ("--preload",)])
def test_the_child_process_of_a_worker_notices_a_new_queue(start_node, start_command, tmp_path, options) -> None:
    node = start_node()
    project = Project("django", tmp_path, node, start=start_command)
    worker = project.start("cqueue_worker", "--no-reload", "--backend", "any_queue", *options)
    eventually(lambda: "Looking for new queues" in worker.log, within_s=START_S)
    enqueue = "from shop import tasks; tasks.add.using(backend='any_queue', queue_name='new').enqueue(3, 4)"
    project.run("shell", "-c", enqueue)
    with Client(node.url) as client:
        assert client.result(1, timeout_s=FINISHED_S) == 7


def test_results_are_found_in_other_clusters(
    ports: Ports, cleanup: ExitStack, start_command: StartCommand, tmp_path: Path
) -> None:
    """The node of the settings need not be in the cluster of the tasks."""
    two = Two(tmp_path, ports)
    for node in (two.north, two.south):
        cleanup.callback(node.close)
    two.start_ready()
    project = Project("django", tmp_path, two.south, start=start_command)
    project.run("migrate")
    code = """
from django.core.management import call_command
from django.db import transaction
from shop import tasks
for backend in ("after_commit", "outbox"):
    for _ in range(2):
        with transaction.atomic():
            added = tasks.add.using(backend=backend).enqueue(3, 4)
        call_command("cqueue_worker", backend=backend, until_empty=True, verbosity=0)
        added.refresh()
        print(added.return_value)
"""
    assert project.run("shell", "-v", "0", "-c", code).split() == ["7"] * 4


def test_the_worker_restarts_when_code_has_changed(
    start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """After an error in the code, it starts with the next change. SIGTERM ends it."""
    project = Project("django", tmp_path, start_node(), start=start_command)
    code = project.directory / "shop" / "tasks.py"
    text = code.read_text()
    worker = project.start("cqueue_worker", "--reload")

    def result(starts: int) -> str:
        eventually(lambda: worker.log.count("Ctrl-C") == starts, within_s=START_S)
        code = "from shop.tasks import add; print(add.get_backend().client.result(int(add.enqueue(3, 4).id)))"
        return project.run("shell", "-v", "0", "-c", code).strip()

    assert result(1) == "7"
    code.write_text(text.replace("return x + y", "return x * y"))
    assert result(2) == "12"
    code.write_text("import shop.missing\n" + text)
    eventually(lambda: "No module named 'shop.missing'" in worker.log, within_s=START_S)
    code.write_text(text.replace("return x + y", "return x - y"))
    assert result(3) == "-1"
    assert worker.stop() == 0
    worker.wait_gone()


POOLS = """
import django, django.conf
from cqueue import Worker
pools = {"default": True, "small": {"min_size": 2}, "grows": {"max_size": 8}, "large": {"min_size": 8}, "none": False}
engine = "django.db.backends.postgresql"
databases = {name: {"ENGINE": engine, "OPTIONS": {"pool": pool}} for name, pool in pools.items()}
django.conf.settings.configure(DATABASES=databases)
django.setup()
worker = Worker()
worker.job(print)
worker.run(until_empty=True)
"""


def test_a_worker_warns_of_each_pool_that_is_smaller_than_its_concurrency(q, start_command) -> None:
    worker = start_command([python_of("libraries"), "-c", POOLS], {"CQUEUE_NODE": q.address, "PYTHONPATH": str(ROOT)})
    assert worker.wait() == 0
    warnings = [line.split()[1:3] for line in worker.log.splitlines() if line.startswith("django_pool_too_small")]
    assert warnings == [["database=default", "size=4"], ["database=small", "size=2"]]
