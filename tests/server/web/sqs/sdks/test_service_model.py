"""Every operation, parameter, limit, enum and error of the service model, in both protocols.

The cases are made from the model. The tables have what it does not say.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import pytest

from cqueue.server.web.sqs.endpoint import ACTIONS
from tests.harness.processes import Node
from tests.server.web.sqs.sdks.model_client import SHAPES, JsonClient, ModelClient, QueryClient, Refusal
from tests.server.web.sqs.sdks.model_requests import (
    ARN,
    TEXT,
    VALUES,
    Queue,
    changed,
    parameters_of,
    queue_for,
    request,
    required,
)
from tests.server.web.sqs.sdks.service_model import CURRENT, QUERY
from tests.support import do_without, eventually

pytestmark = pytest.mark.sqs

CLIENTS: Final = {"json": JsonClient, "query": QueryClient}
UNSUPPORTED: Final = {"AddPermission", "RemovePermission"}
IGNORED: Final = {"QueueOwnerAWSAccountId"}
"""Any account will do."""
HIGHER: Final = {"VisibilityTimeout": 86_400}
"""Limits that are higher than those of AWS."""
SET: Final = {
    "ContentBasedDeduplication": "true",
    "DeduplicationScope": "messageGroup",
    "FifoThroughputLimit": "perMessageGroupId",
    "KmsDataKeyReusePeriodSeconds": "60",
    "KmsMasterKeyId": "alias/aws/sqs",
    "Policy": "{}",
    "RedriveAllowPolicy": '{"redrivePermission": "allowAll"}',
    "SqsManagedSseEnabled": "true",
}
"""Attributes that have no default, and others."""
ERRORS: Final[dict[str, tuple[str, str, Any]]] = {
    "BatchEntryIdsNotDistinct": ("DeleteMessageBatch", "Entries", [{"Id": "a", "ReceiptHandle": "1.1"}] * 2),
    "BatchRequestTooLong": ("SendMessageBatch", "Entries", [{"Id": "a", "MessageBody": "x" * (2**20 + 1)}]),
    "EmptyBatchRequest": ("SendMessageBatch", "Entries", []),
    "InvalidAttributeName": ("GetQueueAttributes", "AttributeNames", ["Colour"]),
    "InvalidAttributeValue": ("SetQueueAttributes", "Attributes", {"DelaySeconds": "soon"}),
    "InvalidBatchEntryId": ("DeleteMessageBatch", "Entries.Id", "é"),
    "InvalidMessageContents": ("SendMessage", "MessageBody", "\x08"),
    "QueueDoesNotExist": ("SendMessage", "QueueUrl", "missing"),
    "QueueNameExists": ("CreateQueue", "Attributes", {"DelaySeconds": "9"}),
    "ReceiptHandleIsInvalid": ("DeleteMessage", "ReceiptHandle", "x"),
    "ResourceNotFoundException": ("ListMessageMoveTasks", "SourceArn", f"{ARN}missing"),
    "TooManyEntriesInBatchRequest": (
        "DeleteMessageBatch",
        "Entries",
        [{"Id": str(number), "ReceiptHandle": "1.1"} for number in range(11)],
    ),
    "UnsupportedOperation": ("AddPermission", "Label", "a"),
}
"""A value that causes an error: the operation, the parameter and the value."""
NOT_HERE: Final = {
    "InvalidAddress": "any address that leads to the node will do",
    "InvalidIdFormat": "deprecated",
    "InvalidSecurity": "TLS and signatures are optional",
    "MessageNotInflight": "AWS itself answers with InvalidParameterValue, or with success",
    "OverLimit": "needs ten thousand queues: tests/server/web/sqs has it",
    "PurgeQueueInProgress": "a purge is over with its answer",
    "QueueDeletedRecently": "a name is free at once",
    "RequestThrottled": "needs a node with a limit: test_errors.py has it",
    **{name: "messages are not encrypted with KMS" for name in CURRENT.errors if name.startswith("Kms")},
}
"""Errors that no request to this node causes, and why."""
MISSING: Final = {"QueueUrl": "missing", "SourceArn": f"{ARN}missing", "DestinationArn": f"{ARN}missing"}
"""Values that name no queue."""
PARAMETERS: Final = [(name, *case) for name, client in CLIENTS.items() for case in parameters_of(client.model)]
each_parameter: Final = pytest.mark.parametrize(("client", "operation", "path"), PARAMETERS, indirect=["client"])


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, node: Node) -> Iterator[ModelClient]:
    """A client of each protocol."""
    client = CLIENTS[request.param](node.host, node.port)
    yield client
    client.close()


def test_every_operation_is_served() -> None:
    """And no other."""
    if not CURRENT.operations:
        do_without("no service model: `make sqs` installs botocore")
    assert ACTIONS.keys() == CURRENT.operations.keys() == QUERY.operations.keys()


def outcome(client: ModelClient, operation: str, parameters: dict[str, Any]) -> str:
    """The error of a call, or of the only entry of a batch; "": it succeeded."""
    try:
        result = client.call(operation, parameters)
    except Refusal as refusal:
        return refusal.shape if refusal.is_sender else f"{refusal.status}"
    return "".join(SHAPES.get(failed["Code"], failed["Code"]) for failed in result.get("Failed", []))


@each_parameter
def test_every_parameter_is_taken(client: ModelClient, operation: str, path: str) -> None:
    """The client compares the result with the model."""
    expected = "UnsupportedOperation" if operation in UNSUPPORTED else ""
    assert outcome(client, operation, request(queue_for(client, path), operation, path)) == expected


@each_parameter
def test_a_parameter_has_the_type_of_the_model(client: ModelClient, operation: str, path: str) -> None:
    """So none is ignored. In forms only numbers have a type."""
    member = dict(client.model.members(client.model.shape_of(operation, "input")))[path]
    kind = client.model.shapes[member["shape"]]["type"]
    if path not in IGNORED and (isinstance(client, JsonClient) or kind == "integer"):
        other = "x" if kind == "integer" else 1
        assert outcome(client, operation, changed(request(queue_for(client, path), operation, path), path, other))


@each_parameter
def test_a_parameter_that_is_missing_is_named(client: ModelClient, operation: str, path: str) -> None:
    """If the operation needs it. SDKs send null for one that was not set, or nothing."""
    shape, name = CURRENT.shape_of(operation, "input"), path.removeprefix("Entries.")
    if name != path:
        shape = CURRENT.shapes[CURRENT.shapes[shape]["members"]["Entries"]["shape"]]["member"]["shape"]
    expected = "MissingRequiredParameterException" if name in required(shape) else ""
    expected = "UnsupportedOperation" if operation in UNSUPPORTED else expected
    expected = "EmptyBatchRequest" if name == "Entries" else expected
    for value in (..., None) if isinstance(client, JsonClient) else (...,):
        assert (
            outcome(client, operation, changed(request(queue_for(client, path), operation, path), path, value))
            == expected
        )


@pytest.mark.parametrize(
    ("operation", "path", "least", "most"),
    [(operation, *limits) for operation in CURRENT.operations for limits in CURRENT.limits(operation)],
)
def test_a_parameter_has_the_limits_of_the_model(
    client: ModelClient, operation: str, path: str, least: int, most: int
) -> None:
    """Numbers, and the length of text."""
    member = dict(CURRENT.members(CURRENT.shape_of(operation, "input")))[path]
    is_text = CURRENT.shapes[member["shape"]]["type"] == "string"
    suffix = ".fifo" if path.endswith(("DeduplicationId", "AttemptId")) else ""
    most = HIGHER.get(path, most)
    for value, is_valid in ((least - 1, False), (least, True), (most, True), (most + 1, False)):
        given = request(Queue(client, suffix), operation, path)
        found = outcome(client, operation, changed(given, path, "a" * value if is_text else value))
        assert found in {"", "QueueDoesNotExist"} if is_valid else found


@pytest.mark.parametrize(("name", "least", "most"), [*CURRENT.limits_of_attributes()])
def test_an_attribute_has_the_limits_of_the_model(client: ModelClient, name: str, least: int, most: int) -> None:
    """And is shown as it was set."""
    queue, most = Queue(client), HIGHER.get(name, most)
    for value in (least, most):
        client.call("SetQueueAttributes", {"QueueUrl": queue.url, "Attributes": {name: str(value)}})
        shown = client.call("GetQueueAttributes", {"QueueUrl": queue.url, "AttributeNames": [name]})
        assert shown == {"Attributes": {name: str(value)}}
    for value in (least - 1, most + 1):
        given = {"QueueUrl": queue.url, "Attributes": {name: str(value)}}
        assert outcome(client, "SetQueueAttributes", given) == "InvalidAttributeValue"


def test_a_queue_has_every_attribute_of_the_model(client: ModelClient) -> None:
    """Each can be asked for alone."""
    queue = Queue(client, ".fifo")
    assert queue.source
    client.call("SetQueueAttributes", {"QueueUrl": queue.source.url, "Attributes": SET})
    given = {"QueueUrl": queue.source.url, "AttributeNames": ["All"]}
    everything = client.call("GetQueueAttributes", given)["Attributes"]
    assert everything.keys() == {*CURRENT.shapes["QueueAttributeName"]["enum"]} - {"All"}
    assert everything.items() >= SET.items()
    for name, value in everything.items():
        given["AttributeNames"] = [name]
        assert client.call("GetQueueAttributes", given) == {"Attributes": {name: value}}


def test_a_message_has_every_attribute_of_the_model(client: ModelClient) -> None:
    """Each can be asked for alone, by either parameter."""
    queue = Queue(client, ".fifo")
    sent = {"QueueUrl": queue.source.url, "MessageBody": "x", "MessageGroupId": "a"}
    client.call("PurgeQueue", {"QueueUrl": queue.url})
    client.call("SendMessage", sent | {"MessageSystemAttributes": {"AWSTraceHeader": TEXT}})
    client.call("ReceiveMessage", {"QueueUrl": queue.source.url, "VisibilityTimeout": 0})
    names = {*CURRENT.shapes["MessageSystemAttributeName"]["enum"]} - {"All"}
    members = client.model.shapes["ReceiveMessageRequest"]["members"]
    for parameter in members.keys() & {"AttributeNames", "MessageSystemAttributeNames"}:
        for wanted, expected in (("All", names), *((name, {name}) for name in sorted(names))):
            given = {"QueueUrl": queue.url, "VisibilityTimeout": 0, "WaitTimeSeconds": 5, parameter: [wanted]}
            [message] = client.call("ReceiveMessage", given)["Messages"]
            assert message["Attributes"].keys() == expected


def test_results_have_every_member_of_the_model(client: ModelClient) -> None:
    """Each operation that has a result is called so that it has everything."""
    found: set[str] = set()

    def call(operation: str, **parameters: Any) -> dict[str, Any]:
        result = client.call(operation, parameters)
        found.update(
            f"{operation} {path}" for path, _ in CURRENT.members(CURRENT.shape_of(operation, "output"), result)
        )
        return result

    queue, other = Queue(client, ".fifo"), Queue(client, ".fifo")
    url, task = queue.url, {"SourceArn": ARN + queue.name}
    call("CreateQueue", QueueName=queue.name, Attributes={"FifoQueue": "true"})
    call("GetQueueUrl", QueueName=queue.name)
    call("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])
    client.call("TagQueue", {"QueueUrl": url, "Tags": {"a": "b"}})
    call("ListQueueTags", QueueUrl=url)

    attributes = {"MessageAttributes": VALUES["MessageAttributes"](queue)}
    attributes["MessageSystemAttributes"] = VALUES["MessageSystemAttributes"](queue)
    message = {"MessageBody": "x", "MessageGroupId": "a"} | attributes
    call("SendMessage", QueueUrl=url, **message)
    invalid = message | {"Id": "b", "MessageBody": "\x08"}
    call("SendMessageBatch", QueueUrl=url, Entries=[message | {"Id": "a", "MessageGroupId": "b"}, invalid])
    given = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
    [received] = call("ReceiveMessage", QueueUrl=url, **given)["Messages"]
    entries = [{"Id": "a", "ReceiptHandle": received["ReceiptHandle"]}, {"Id": "b", "ReceiptHandle": "x"}]
    call("ChangeMessageVisibilityBatch", QueueUrl=url, Entries=[each | {"VisibilityTimeout": 9} for each in entries])
    call("DeleteMessageBatch", QueueUrl=url, Entries=entries)

    assert queue.source
    policy = client.call("GetQueueAttributes", {"QueueUrl": queue.source.url, "AttributeNames": ["RedrivePolicy"]})
    client.call("SetQueueAttributes", {"QueueUrl": other.url} | policy)
    call("ListQueues", MaxResults=1)
    call("ListDeadLetterSourceQueues", QueueUrl=url, MaxResults=1)
    moving = Queue(client)
    assert moving.task
    call("ListMessageMoveTasks", SourceArn=ARN + moving.name)
    call("CancelMessageMoveTask", TaskHandle=moving.task)
    # A task fails if the queue to which a dead letter should return has been deleted.
    dead_letters = {"QueueUrl": url, "AttributeNames": ["ApproximateNumberOfMessages"]}
    before = client.call("GetQueueAttributes", dead_letters)
    client.call("SendMessage", {"QueueUrl": other.url, **message})
    client.call("ReceiveMessage", {"QueueUrl": other.url, "VisibilityTimeout": 0})
    eventually(lambda: client.call("GetQueueAttributes", dead_letters) != before)
    client.call("DeleteQueue", {"QueueUrl": other.url})
    call("StartMessageMoveTask", **task)
    eventually(lambda: call("ListMessageMoveTasks", **task)["Results"][0].get("FailureReason"))

    every = {
        f"{operation} {path}"
        for operation in CURRENT.operations
        for path, _ in CURRENT.members(CURRENT.shape_of(operation, "output"))
    }
    assert {path for path in every - found if not path.endswith("ListValues")} == set()  # those are for future use


@pytest.mark.parametrize(
    ("client", "operation", "path"),
    [case for case in PARAMETERS if case[2] in MISSING and case[1] not in UNSUPPORTED],
    indirect=["client"],
)
def test_a_missing_queue_is_an_error_of_the_model(client: ModelClient, operation: str, path: str) -> None:
    """Whether a URL or an ARN names it."""
    found = outcome(client, operation, changed(request(queue_for(client, path), operation, path), path, MISSING[path]))
    assert found == ("QueueDoesNotExist" if path == "QueueUrl" else "ResourceNotFoundException")
    assert found in {error["shape"] for error in CURRENT.operations[operation]["errors"]}


@pytest.mark.parametrize("shape", sorted(CURRENT.errors.keys() - NOT_HERE.keys()))
def test_every_error_is_as_in_the_model(client: ModelClient, shape: str) -> None:
    """With its code, its status, and who is to blame."""
    operation, path, value = ERRORS[shape]
    with pytest.raises(Refusal) as raised:
        client.call(operation, changed(request(queue_for(client, path), operation, path), path, value))
    error = QUERY.errors.get(shape, {}).get("error", {})
    found = raised.value
    assert (found.shape, found.code) == (shape, error.get("code", shape))
    assert (found.status, found.is_sender) == (error.get("httpStatusCode", 400), error.get("senderFault", True))
