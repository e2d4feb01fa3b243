"""The applications of the guides for Django, FastAPI and Flask send and run tasks with a token for their queues."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.compatibility.libraries.project_copy import Project
from tests.docs.sections import blocks_of, follow, text_of
from tests.harness.processes import CQUEUE, START_S, environment
from tests.relay.databases import File, Server
from tests.server.web.callers import Callers
from tests.support import eventually

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]

FASTAPI_REQUESTS = """
import sys
from importlib import import_module

from fastapi.testclient import TestClient

module, path = sys.argv[1:]
with TestClient(import_module(module).app) as browser:
    job = browser.post(path).json()["job"]
    from report_tasks import queue
    print(queue.client.result(job))
    print(browser.get(f"/reports/{job}").text)
"""

DJANGO_CALL = """
from shop import models, tasks
result = tasks.take.enqueue(17)
tasks.take.get_backend().client.wait(int(result.id))
result.refresh()
print(result.status.value, "orders:", models.Order.objects.count())
"""


@pytest.fixture
def secured(start_node, tmp_path):
    """A node that requires a token, and the variables of an application whose token has only the usual roles."""
    callers = Callers(tmp_path)
    token = callers.add("shop", "producer", "consumer", queues=("default", "mail", "shop"))
    node = start_node(tokens=str(callers.path))
    address = f"{node.host}:{node.port}"
    variables = {"CQUEUE_NODE": address, "CQUEUE_TOKEN": token, "PYTHONPATH": f"{ROOT}{os.pathsep}{tmp_path}"}
    return SimpleNamespace(node=node, address=address, variables=variables)


@pytest.fixture
def fastapi_files(tmp_path):
    for block in blocks_of(text_of("frameworks/fastapi.md")):
        if block.file_name:
            (tmp_path / block.file_name).write_text(block.code)


def post_to_fastapi(module, path, secured, folder):
    """Send a request to an application of the guide. Returns the result of its job, and the status route's response."""
    command = [python_of("examples"), "-c", FASTAPI_REQUESTS, module, path]
    variables = environment(**secured.variables)
    return subprocess.check_output(command, cwd=folder, env=variables, text=True, timeout=START_S)


def test_flask_sends_a_task_after_its_commit(secured, tmp_path, cleanup):
    follow("frameworks/flask.md", secured, tmp_path, cleanup, **secured.variables)


@pytest.mark.usefixtures("fastapi_files")
def test_fastapi_sends_a_task_and_shows_its_result(secured, tmp_path, start_command):
    start_command([*CQUEUE, "worker", "report_tasks:queue"], secured.variables)
    assert "the report of 2029" in post_to_fastapi("report_app", "/reports?year=2029", secured, tmp_path)
    printed = post_to_fastapi("report_api", "/reports?year=2030", secured, tmp_path)
    assert '{"status":"CONCLUDED","report":"the report of 2030"}' in printed


@pytest.mark.usefixtures("fastapi_files")
def test_fastapi_sends_a_task_after_its_commit(secured, tmp_path, start_command):
    program = "from orders_api import queue; queue.worker().run()"
    worker = start_command(["env", "-C", str(tmp_path), python_of("examples"), "-c", program], secured.variables)
    eventually(lambda: "worker_started" in worker.log, within_s=START_S)  # it has created the table by then
    printed = post_to_fastapi("orders_api", "/orders?address=ada@example.org", secured, tmp_path)
    assert "confirmed to ada@example.org" in printed


@pytest.mark.usefixtures("fastapi_files")
def test_fastapi_runs_and_stops_a_worker_in_its_own_process(secured, tmp_path):
    assert "the report of 2030" in post_to_fastapi("report_all_in_one", "/reports?year=2030", secured, tmp_path)


def path_with_libraries(folder):
    """A `PATH` with the environment `libraries`, which has Django, FastAPI, and all that `cqueue worker` needs."""
    programs = folder / "programs"
    programs.mkdir()
    for name, script in {"pip": "true", "cqueue": 'exec python -m cqueue "$@"'}.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    folders = [programs, Path(python_of("libraries")).parent, Path(sys.executable).parent, os.environ["PATH"]]
    return os.pathsep.join(map(str, folders))


@pytest.mark.parametrize(
    "database",
    [
        "postgresql with an outbox",
        *(pytest.param(each, marks=pytest.mark.release) for each in ("postgresql", "sqlite", "sqlite with an outbox")),
    ],
)
def test_fastapi_with_alembic_gets_an_outbox_and_transaction_steps(q, tmp_path, cleanup, database):
    variables = {"PATH": path_with_libraries(tmp_path), "PYTHONPATH": str(ROOT)}
    if database.startswith("postgresql"):
        outbox = cleanup.enter_context(closing(Server()))
        variables |= outbox.variables | {"DATABASE_URL": "postgresql+asyncpg:///postgres"}
    else:
        outbox = File(tmp_path)
        variables["DATABASE_URL"] = outbox.url.replace("sqlite:", "sqlite+aiosqlite:")
    connection = cleanup.enter_context(closing(outbox.connect()))
    for table in () if database.endswith("outbox") else ("cqueue_outbox", "cqueue_outbox_position"):
        connection.execute(f"DROP TABLE {table}")
    follow("frameworks/fastapi.md#lose-no-task-and-write-exactly-once", q, tmp_path, cleanup, **variables)
    (migration,) = tmp_path.glob("migrations/versions/*.py")
    assert ("cqueue_outbox" in migration.read_text()) != database.endswith("outbox"), migration.read_text()
    assert connection.execute("SELECT text FROM entries ORDER BY id").fetchall() == [
        ("requested 1990",),
        ("booked 1990",),
    ]
    subprocess.run(["sh", "-c", "alembic check"], cwd=tmp_path, env=environment(**variables), check=True)


def test_a_task_from_after_the_commit_raises_in_fastapis_test_client_and_log(q):
    program = Path(__file__).parent / "programs" / "late_calls.py"
    variables = environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=q.address)
    printed = subprocess.check_output([python_of("libraries"), program], env=variables, text=True, timeout=START_S)
    behind_function, behind_class, with_sockets, *with_dependencies = printed.splitlines()
    assert (behind_function, behind_class) == ("403 409 503 dropped dropped", "403 409 dropped dropped")
    assert with_sockets == "dropped 1008"
    assert with_dependencies == [f"{route} True True 404" for route in ("plain", "async")]


def test_django_sends_a_task_after_its_commit(secured, tmp_path, cleanup):
    follow("frameworks/django.md", secured, tmp_path, cleanup, PATH=path_with_libraries(tmp_path), **secured.variables)


def test_djangos_own_tasks_run_and_return_their_results(secured, tmp_path, start_command):
    project = Project("django", tmp_path, secured.node, start=start_command, **secured.variables)
    with (project.directory / "shop/settings.py").open("a") as settings:
        settings.write('del TASKS["default"]["OPTIONS"]["nodes"]\n')  # The variables name the node and the token.
    project.run("migrate")
    worker = project.start("cqueue_worker")
    assert "SUCCESSFUL orders: 1" in project.run("shell", "-c", DJANGO_CALL)
    assert worker.stop() == 0
