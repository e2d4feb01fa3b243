"""The examples of the page on SQS, unchanged but for the address of the node."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest
import yaml

from cqueue.cli.nodes.dev_cluster import RAFT_PORTS_ABOVE
from tests.docs.examples import DOCS, FENCE
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import CQUEUE, HOST, START_S, Node, Ports
from tests.server.web.sqs.sdks.sdk import SDKS, Sdk, variables
from tests.support import eventually

pytestmark = pytest.mark.sqs

HEALTHCHECK: Final = DOCS.parent / "deploy" / "docker" / "healthcheck.py"
IN_CONTAINER: Final = "docker compose exec queue "


@pytest.fixture
def node(start_node: StartNode) -> Node:
    """A node of the test's own, because the examples name their queues."""
    return start_node()


def blocks(page: str, heading: str) -> Iterator[str]:
    """The blocks below a heading or the title, up to the next section."""
    text = (DOCS / page).read_text(encoding="utf-8")
    section = re.search(rf"^#+ {heading}$(.*?)(?=^##+ |\Z)", text, re.MULTILINE | re.DOTALL)
    assert section is not None
    for _, code in FENCE.findall(section[1]):
        yield code


def examples(heading: str, node: Node) -> Iterator[str]:
    """The blocks of a section of docs/migrate/sqs.md, with `node` in place of localhost:3000."""
    for code in blocks("migrate/sqs.md", heading):
        yield code.replace("localhost:3000", f"{node.host}:{node.port}")


def commands(directory: Path) -> dict[str, str]:
    """The variable with which `celery` and `python` are those with the SDKs, and `cqueue` is this checkout's."""
    cqueue = directory / "bin" / "cqueue"
    cqueue.parent.mkdir()
    cqueue.write_text(f'#!/bin/sh\nPYTHONPATH={DOCS.parent} exec {sys.executable} -m cqueue "$@"\n')
    cqueue.chmod(0o755)
    path = os.pathsep.join([str(cqueue.parent), str(SDKS / "sqs" / "bin"), os.environ["PATH"]])
    return {"PATH": path}


def environment(node: Node, directory: Path) -> dict[str, str]:
    """The same, with the node and modules of a directory."""
    return variables(node.url) | commands(directory) | {"CQUEUE_NODE": node.url, "PYTHONPATH": str(directory)}


def run(program: str, environment: dict[str, str]) -> str:
    """The output of a shell example."""
    command = ["bash", "-ec", program]
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=False, timeout=START_S, cwd=environment["HOME"]
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_celery_runs_the_task_of_the_page(node: Node, start_command: StartCommand, tmp_path: Path) -> None:
    """Whether Celery enqueues it, or curl as the page on Celery shows."""
    tasks, start_worker = examples("Celery", node)
    (tmp_path / "tasks.py").write_text(tasks)
    installed, _, start_worker = start_worker.partition("\n")
    assert installed.startswith("pip install ")
    shell = environment(node, tmp_path) | {"HOME": str(tmp_path)}
    worker = start_command(["bash", "-c", start_worker], shell)
    eventually(lambda: " ready." in worker.log, within_s=START_S)
    [enqueue_with_curl] = blocks("migrate/celery.md", "Add a task without Celery")
    run(enqueue_with_curl.replace("localhost:3000", f"{node.host}:{node.port}"), shell)
    eventually(lambda: len(re.findall(r"Task tasks.add\[.* succeeded in .*: 5", worker.log)) == 2)


def test_boto3_needs_only_variables(node: Node, tmp_path: Path) -> None:
    """The program has no address and no key."""
    export, program = examples("Use SQS clients", node)
    shell = environment(node, tmp_path) | {"HOME": str(tmp_path)}
    shell["AWS_ENDPOINT_URL"] = "http://127.0.0.1:1"  # the variable for SQS takes precedence
    assert run(f"{export}\npython - <<'END'\n{program}\nEND", shell) == "hello\n"


def test_the_queue_for_laravel_is_created(node: Node, tmp_path: Path) -> None:
    """At the URL that Laravel makes of its variables."""
    given, create = examples("Laravel", node)
    shell = environment(node, tmp_path) | {"HOME": str(tmp_path)}
    assert '/mail"' in run(create, shell)
    variables = dict(line.split("=", 1) for line in given.splitlines())
    body = "Action=SendMessage&MessageBody=x"
    url = f"{variables['SQS_PREFIX']}/{variables['SQS_QUEUE']}"
    assert "<MessageId>00000000-0000-4000-8000-000000000001</MessageId>" in run(
        f"curl -sS --fail-with-body {url} -d '{body}'", shell
    )


def test_the_services_for_compose_have_queues_and_a_clock(
    start_command: StartCommand, ports: Ports, tmp_path: Path
) -> None:
    """Their commands run without containers, one after the other as the services depend on each other."""
    [text] = blocks("migrate/sqs.md", "With Compose")
    services = yaml.safe_load(text)["services"]
    port = str(ports.reserve_row(1, RAFT_PORTS_ABOVE))
    command = services["queue"]["command"].replace("3000", port).replace("0.0.0.0", HOST)
    node = start_command([*CQUEUE, *command.split()])

    def is_healthy() -> bool:
        check = [sys.executable, str(HEALTHCHECK)]
        done = subprocess.run(check, env={"CQUEUE_PORT": port}, capture_output=True, check=False, timeout=START_S)
        return done.returncode == 0

    eventually(is_healthy, within_s=START_S)
    [create] = services["queues"]["command"]
    create = create.replace("$$", "$").replace("queue:3000", f"{HOST}:{port}")
    done = subprocess.run([*services["queues"]["entrypoint"], create], capture_output=True, check=True, timeout=START_S)
    assert done.stdout.count(b"QueueUrl") == 2

    given = services["tests"]["environment"] | {"AWS_ENDPOINT_URL_SQS": f"http://{HOST}:{port}"}
    sdk = Sdk("boto3", variables("http://127.0.0.1:1") | given)
    sdk.call("SendMessage", QueueUrl="mail", MessageBody="later", DelaySeconds=900)
    assert sdk.call("ReceiveMessage", QueueUrl="mail") == {}
    [move] = blocks("migrate/sqs.md", "Move the time")
    assert move.startswith(IN_CONTAINER)
    run(move.removeprefix(IN_CONTAINER).replace("3000", port), commands(tmp_path) | {"HOME": str(tmp_path)})
    assert sdk.call("ReceiveMessage", QueueUrl="mail", WaitTimeSeconds=20)["Messages"][0]["Body"] == "later"
    sdk.close()
    assert node.stop() == 0


def test_a_python_test_has_a_node_of_its_own() -> None:
    """In its process, with boto3 beside cqueue."""
    [program] = blocks("migrate/sqs.md", "Test a program")
    [packages] = (SDKS / "sqs").glob("lib/python*/site-packages")
    program = f"import sys\nsys.path.append({str(packages)!r})\n{program}"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=START_S)
