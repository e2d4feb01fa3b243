"""Makes requests from the service model, and the queues and messages that they are about."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import count
from typing import Any, Final

from tests.server.web.sqs.sdks.model_client import ModelClient
from tests.server.web.sqs.sdks.service_model import CURRENT, ServiceModel

ARN: Final = "arn:aws:sqs:us-east-1:000000000000:"
TEXT: Final = {"DataType": "String", "StringValue": "é"}
_NUMBERS: Final = count(1)


class Queue:
    """A queue for one test, and what it needs, made when it is asked for."""

    def __init__(self, client: ModelClient, suffix: str = "") -> None:
        self.client, self.suffix, self.name = client, suffix, f"model-{next(_NUMBERS)}{suffix}"

    @cached_property
    def url(self) -> str:
        """The URL of the queue, which is created with it."""
        attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if self.suffix else {}
        url: str = self.client.call("CreateQueue", {"QueueName": self.name, "Attributes": attributes})["QueueUrl"]
        return url

    @cached_property
    def receipt(self) -> str:
        """The receipt handle of a message."""
        self.client.call("SendMessage", {"QueueUrl": self.url, "MessageBody": "x"})
        handle: str = self.client.call("ReceiveMessage", {"QueueUrl": self.url})["Messages"][0]["ReceiptHandle"]
        return handle

    @cached_property
    def source(self) -> Queue:
        """A queue whose dead letters go to this one, in which there are three messages."""
        assert self.url
        source = Queue(self.client, self.suffix)
        policy = json.dumps({"deadLetterTargetArn": ARN + self.name, "maxReceiveCount": 1})
        self.client.call("SetQueueAttributes", {"QueueUrl": source.url, "Attributes": {"RedrivePolicy": policy}})
        group = {"MessageGroupId": "a"} if self.suffix else {}
        for body in "abc":
            self.client.call("SendMessage", {"QueueUrl": self.url, "MessageBody": body} | group)
        return source

    @cached_property
    def task(self) -> str:
        """The handle of a task that moves a message a second to the source, for more than a minute."""
        entries = [{"Id": str(number), "MessageBody": "x"} for number in range(10)]
        for _ in range(6):
            self.client.call("SendMessageBatch", {"QueueUrl": self.url, "Entries": entries})
        given = {"SourceArn": ARN + self.name, "DestinationArn": ARN + self.source.name}
        return self.client.call("StartMessageMoveTask", given | {"MaxNumberOfMessagesPerSecond": 1})["TaskHandle"]

    @cached_property
    def token(self) -> str:
        """The token of a second page of queues."""
        assert self.source.url
        token: str = self.client.call("ListQueues", {"MaxResults": 1})["NextToken"]
        return token


def queue_for(client: ModelClient, path: str) -> Queue:
    """A queue that takes the parameter."""
    return Queue(client, ".fifo" if path.endswith("MessageDeduplicationId") else "")


VALUES: Final[dict[str, Callable[[Queue], Any]]] = {
    "AWSAccountIds": lambda _: ["000000000000"],
    "Actions": lambda _: ["SendMessage"],
    "AttributeNames": lambda _: ["All"],
    "Attributes": lambda _: {"DelaySeconds": "0"},
    "DelaySeconds": lambda _: 1,
    "DestinationArn": lambda queue: ARN + queue.source.name,
    "Id": lambda _: "an-id_1",
    "Label": lambda _: "a",
    "MaxNumberOfMessages": lambda _: 1,
    "MaxNumberOfMessagesPerSecond": lambda _: 1,
    "MaxResults": lambda _: 1,
    "MessageAttributeNames": lambda _: ["All", "a.*"],
    "MessageAttributes": lambda _: {"order.size": TEXT, "b": {"DataType": "Binary", "BinaryValue": "AP8="}},
    "MessageBody": lambda _: "x",
    "MessageDeduplicationId": lambda _: "x",
    "MessageGroupId": lambda _: "x",
    "MessageSystemAttributeNames": lambda _: ["All"],
    "MessageSystemAttributes": lambda _: {"AWSTraceHeader": TEXT},
    "NextToken": lambda queue: queue.token,
    "QueueName": lambda queue: queue.url.rpartition("/")[2],
    "QueueNamePrefix": lambda _: "model-",
    "QueueOwnerAWSAccountId": lambda _: "000000000000",
    "QueueUrl": lambda queue: queue.url,
    "ReceiptHandle": lambda queue: queue.receipt,
    "ReceiveRequestAttemptId": lambda _: "x",
    "SourceArn": lambda queue: ARN + (queue.source and queue.name),
    "TagKeys": lambda _: ["a"],
    "Tags": lambda _: {"a": "b"},
    "TaskHandle": lambda queue: queue.task,
    "VisibilityTimeout": lambda _: 10,
    "WaitTimeSeconds": lambda _: 0,
    "tags": lambda _: {"a": "b"},
}
"""A valid value of each parameter."""
REQUIRED: Final = {"ChangeMessageVisibilityBatchRequestEntry": ["VisibilityTimeout"]}
"""Members that AWS needs, although its model does not say so."""


def parameters_of(model: ServiceModel) -> Iterator[tuple[str, str]]:
    """Operations and their parameters, with those of the entries of batches. `VALUES` has the parts of the others."""
    for operation in model.operations:
        for path, _ in model.members(model.shape_of(operation, "input")):
            if path.rpartition(".")[0] in {"", "Entries"}:
                yield operation, path


def required(shape: str) -> set[str]:
    """The members that a structure needs."""
    return {*CURRENT.shapes[shape].get("required", []), *REQUIRED.get(shape, [])}


def request(queue: Queue, operation: str, wanted: str = "") -> dict[str, Any]:
    """A valid request with the parameters that the operation needs, and the one that is wanted."""

    def structure(shape: str, wanted: str) -> dict[str, Any]:
        name_wanted, _, rest = wanted.partition(".")
        names = required(shape) | {name_wanted} | ({"MessageGroupId"} if queue.suffix else set())
        found = {}
        for name, member in CURRENT.shapes[shape]["members"].items():
            if name in names:
                inner = CURRENT.shapes[member["shape"]]
                found[name] = [structure(inner["member"]["shape"], rest)] if name == "Entries" else VALUES[name](queue)
        return found

    return structure(CURRENT.shape_of(operation, "input"), wanted)


def changed(parameters: dict[str, Any], path: str, value: Any) -> dict[str, Any]:
    """The parameters with another value; `...` removes one."""
    inner = parameters["Entries"][0] if path.startswith("Entries.") else parameters
    name = path.removeprefix("Entries.")
    if value is ...:
        del inner[name]
    else:
        inner[name] = value
    return parameters
