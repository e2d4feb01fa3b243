"""Messages are jobs: the commands of cqueue show what SQS clients send, and these receive jobs of the HTTP API."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from cqueue.server.web.sqs.messages import message_id_of
from tests.harness.processes import CQUEUE, START_S, Node, environment
from tests.server.web.sqs.sdks.sdk import Sdk

pytestmark = pytest.mark.sqs


def curl(url: str, body: Any) -> Any:
    """Put a JSON body with curl; returns the decoded answer."""
    command = ["curl", "-sS", "--fail-with-body", "-X", "PUT", url, "-d", json.dumps(body)]
    done = subprocess.run(command, check=True, capture_output=True, text=True, timeout=START_S)
    return json.loads(done.stdout)


def test_the_command_line_shows_a_message(sdk: Sdk, queue: str, name: str, node: Node) -> None:
    """Its body is the payload."""
    attributes = {"colour": {"DataType": "String", "StringValue": "red"}}
    sent = sdk.call("SendMessage", QueueUrl=queue, MessageBody="hello", MessageAttributes=attributes)
    command = [*CQUEUE, "list", "--queue", name, "--json"]
    done = subprocess.run(
        command, env=environment(CQUEUE_NODE=node.url), check=True, capture_output=True, text=True, timeout=START_S
    )
    job = json.loads(done.stdout)
    assert (message_id_of(job["id"]), job["type"], job["payload"]) == (sent["MessageId"], "message", "hello")
    assert job["attributes"] == {"colour": {"data_type": "String", "value": "red"}}


def test_a_job_added_with_curl_is_received(sdk: Sdk, queue: str, name: str, node: Node) -> None:
    """A payload that is text is the body, and any other one is the body in JSON."""
    payloads: list[Any] = ["hello", {"to": "ada"}, None]
    added = [curl(f"{node.url}/jobs/enqueue", {"queue": name, "payload": payload})["id"] for payload in payloads]
    messages = sdk.call("ReceiveMessage", QueueUrl=queue, MaxNumberOfMessages=10)["Messages"]
    assert [message["MessageId"] for message in messages] == list(map(message_id_of, added))
    assert messages[0]["Body"] == "hello"
    assert [json.loads(message["Body"]) for message in messages[1:]] == payloads[1:]
