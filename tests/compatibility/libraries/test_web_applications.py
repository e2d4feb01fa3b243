"""The applications of the guides for Django, FastAPI and Flask send and run tasks with a token for their queues."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.compatibility.libraries.project_copy import Project
from tests.docs.examples import PYTHON
from tests.docs.how_tos import HOW_TOS, follow
from tests.harness.processes import CQUEUE, START_S, environment
from tests.web.callers import Callers

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]

FASTAPI_REQUESTS = """
from app import app
from fastapi.testclient import TestClient

with TestClient(app) as browser:
    print(browser.post("/reports?year=2030").text)
    print(browser.get("/reports/1/output").text)  # ends with the job
    print(browser.get("/reports/1/output-url").text)
    print(browser.get("/reports/1").text)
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


def test_flask_sends_a_task_after_its_commit(secured, tmp_path, cleanup):
    follow(HOW_TOS["send-tasks-from-flask"], secured, tmp_path, cleanup, **secured.variables)


def test_fastapi_sends_a_task_and_relays_its_output(secured, tmp_path, start_command):
    for example in PYTHON.finditer(HOW_TOS["send-tasks-from-fastapi"]):
        (tmp_path / example["name"]).write_text(example["code"])
    start_command([*CQUEUE, "worker", "reports:queue"], secured.variables)
    command = [python_of("examples"), "-c", FASTAPI_REQUESTS]
    printed = subprocess.check_output(command, env=environment(**secured.variables), text=True, timeout=START_S)
    assert 'data: "Reading the books of 2030."' in printed
    assert "/jobs/1/output-events?ticket=" in printed
    assert '{"status":"CONCLUDED","report":"the report of 2030"}' in printed


def test_django_sends_a_task_after_its_commit(secured, tmp_path, cleanup):
    """The environment `libraries` has Django, and all that `cqueue worker` needs."""
    guide = HOW_TOS["send-tasks-from-django"].replace("pip install django\n", "")
    guide = guide.replace("\ncqueue worker ", "\npython -m cqueue worker ")
    folders = [Path(python_of("libraries")).parent, Path(sys.executable).parent, os.environ["PATH"]]
    follow(guide, secured, tmp_path, cleanup, PATH=os.pathsep.join(map(str, folders)), **secured.variables)


def test_djangos_own_tasks_run_and_return_their_results(secured, tmp_path, start_command):
    project = Project("django", tmp_path, secured.node, start=start_command, **secured.variables)
    with (project.directory / "shop/settings.py").open("a") as settings:
        settings.write('del TASKS["default"]["OPTIONS"]["nodes"]\n')  # The variables name the node and the token.
    project.run("migrate")
    worker = project.start("cqueue_worker")
    assert "SUCCESSFUL orders: 1" in project.run("shell", "-c", DJANGO_CALL)
    assert worker.stop() == 0
