"""A Celery worker with a token."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import START_S
from tests.server.web.sqs.sdks.sdk import FOLDER, PYTHON, Sdk, given_token, variables

pytestmark = [pytest.mark.sqs, pytest.mark.gate("nodes")]


def test_celery_needs_the_roles_of_producers_and_consumers(
    start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """An operator creates the queue. The task is retried once, for which the worker sends a message."""
    file, results = tmp_path / "tokens.toml", tmp_path / "results"
    results.mkdir()
    operator, token = given_token(file, "operator"), given_token(file, "producer", "consumer")
    node = start_node(tokens=str(file))
    sdk = Sdk("boto3", variables(node.url, operator))
    sdk.call("CreateQueue", QueueName="celery")
    sdk.close()

    broker = node.url.replace("http://", f"sqs://{token}:any@")
    program = {"BROKER": f"{broker}//", "RESULTS": results.as_uri(), "PYTHONPATH": str(FOLDER)}
    environment = variables(node.url, token) | program
    start_command([PYTHON, "-m", "celery", "-A", "celery_app", "worker", "--concurrency", "1"], environment)
    producer = f"from celery_app import square; print(square.delay(5).get(timeout={START_S}))"
    done = subprocess.run(
        [PYTHON, "-c", producer], env=environment, capture_output=True, text=True, check=False, timeout=2 * START_S
    )
    assert done.stdout == "25\n", done.stderr
