"""The FastAPI application of the page on live output relays the events of a job, with a token for its queue."""

import re
import subprocess

import pytest

from cqueue import Client
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.docs.examples import pattern_of
from tests.docs.sections import blocks_of, section_at, text_of
from tests.harness.processes import CQUEUE, START_S, environment
from tests.server.web.callers import Callers

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]

PAGE = "tasks/live-output.md"
REQUESTS = """
from answers_web import web
from fastapi.testclient import TestClient

with TestClient(web) as browser:
    print(browser.get("/answers/1/output-url").text + browser.get("/answers/1/output").text)
    for job in (2, 3):  # a job of another type, and no job
        assert browser.get(f"/answers/{job}/output").status_code == 404
"""


def test_fastapi_relays_the_output_of_its_own_jobs(start_node, start_command, tmp_path):
    callers = Callers(tmp_path)
    token = callers.add("shop", "producer", "consumer", queues=("default",))
    node = start_node(tokens=str(callers.path))
    address = f"{node.host}:{node.port}"
    variables = {"CQUEUE_NODE": address, "CQUEUE_TOKEN": token, "PYTHONPATH": f"{ROOT}:{tmp_path}"}
    for block in blocks_of(text_of(PAGE)):
        if block.file_name:
            (tmp_path / block.file_name).write_text(block.code)
    with Client(address, token=token) as client:
        client.enqueue({"question": "What is six times seven?"}, type="answer")
        client.enqueue(None, type="other")
    start_command([*CQUEUE, "worker", "answers:app"], variables)

    command = [python_of("examples"), "-c", REQUESTS]
    printed = subprocess.check_output(command, env=environment(**variables), text=True, timeout=START_S)

    *_, shown = blocks_of(section_at(f"{PAGE}#stream-through-fastapi").text)
    assert re.search(pattern_of(shown.code), printed), printed
