"""Each error as the SDKs show it: by the class of the exception, and by its code."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

import pytest

from tests.harness.fixtures import StartNode
from tests.server.web.sqs.sdks.model_client import JsonClient, QueryClient, Refusal
from tests.server.web.sqs.sdks.sdk import PROGRAMS, Sdk, SdkError, given_token, variables

pytestmark = pytest.mark.sqs

WITHOUT_CLASS: Final = {
    "AccessDenied",
    "InvalidClientTokenId",
    "InvalidParameterValueException",
    "MissingAuthenticationToken",
    "MissingRequiredParameterException",
}
"""Types for which boto3 raises its general `ClientError`, and JavaScript an error that is named after the code."""
WITHOUT_CLASS_IN_QUERY: Final = WITHOUT_CLASS | {"InvalidAttributeValue"}
JSON: Final = "application/x-amz-json-1.0"
CODES: Final = {
    "InvalidParameterValueException": "InvalidParameterValue",
    "MissingRequiredParameterException": "MissingParameter",
    "QueueDoesNotExist": "AWS.SimpleQueueService.NonExistentQueue",
    "QueueNameExists": "QueueAlreadyExists",
    **{
        kind: f"AWS.SimpleQueueService.{kind}"
        for kind in (
            "BatchEntryIdsNotDistinct",
            "BatchRequestTooLong",
            "EmptyBatchRequest",
            "InvalidBatchEntryId",
            "TooManyEntriesInBatchRequest",
            "UnsupportedOperation",
        )
    },
}
"""Codes that differ from the type of the error."""
_ENTRY: Final = {"Id": "1", "MessageBody": "x"}
_TEXT: Final = {"DataType": "String", "StringValue": "x"}
_LONG: Final = [{"Id": str(number), "MessageBody": "x" * 600_000} for number in range(2)]
_MISSING_ARN: Final = "arn:aws:sqs:us-east-1:000000000000:missing"
CASES: Final = [
    ("QueueDoesNotExist", "GetQueueUrl", {"QueueName": "missing"}),
    ("QueueDoesNotExist", "SendMessage", {"QueueUrl": "missing", "MessageBody": "x"}),
    ("QueueDoesNotExist", "ReceiveMessage", {"QueueUrl": "missing"}),
    ("QueueNameExists", "CreateQueue", {"QueueName": "{name}", "Attributes": {"DelaySeconds": "9"}}),
    ("ReceiptHandleIsInvalid", "DeleteMessage", {"ReceiptHandle": "garbage"}),
    ("InvalidParameterValueException", "ReceiveMessage", {"MaxNumberOfMessages": 11}),
    ("InvalidParameterValueException", "ReceiveMessage", {"WaitTimeSeconds": 21}),
    ("InvalidParameterValueException", "CreateQueue", {"QueueName": "not a name"}),
    ("InvalidParameterValueException", "SendMessage", {"MessageBody": "x", "MessageDeduplicationId": "1"}),
    ("InvalidParameterValueException", "SendMessage", {"MessageBody": "x", "MessageAttributes": {"Größe": _TEXT}}),
    ("MissingRequiredParameterException", "SendMessage", {"MessageBody": ""}),
    ("InvalidAttributeName", "SetQueueAttributes", {"Attributes": {"Colour": "1"}}),
    ("InvalidAttributeValue", "SetQueueAttributes", {"Attributes": {"DelaySeconds": "x"}}),
    ("InvalidMessageContents", "SendMessage", {"MessageBody": "\x1b"}),
    ("EmptyBatchRequest", "SendMessageBatch", {"Entries": []}),
    (
        "TooManyEntriesInBatchRequest",
        "SendMessageBatch",
        {"Entries": [_ENTRY | {"Id": str(number)} for number in range(11)]},
    ),
    ("BatchEntryIdsNotDistinct", "SendMessageBatch", {"Entries": [_ENTRY] * 2}),
    ("InvalidBatchEntryId", "SendMessageBatch", {"Entries": [_ENTRY | {"Id": "!"}]}),
    ("BatchRequestTooLong", "SendMessageBatch", {"Entries": _LONG}),
    ("UnsupportedOperation", "AddPermission", {"Label": "x", "AWSAccountIds": ["1"], "Actions": ["*"]}),
    ("ResourceNotFoundException", "StartMessageMoveTask", {"SourceArn": _MISSING_ARN}),
]
"""(type, action, parameters). Without a queue it is the test's own."""


def check(sdk: Sdk, error: SdkError, kind: str) -> None:
    """Compare an exception with the type of an error."""
    code = name = CODES.get(kind, kind)
    if kind not in (WITHOUT_CLASS_IN_QUERY if "query" in sdk.name else WITHOUT_CLASS):
        name = kind
    elif sdk.name != "JavaScript":
        name = "ClientError"
    assert (error.name, error.code) == (name, code)


@pytest.mark.parametrize("case", CASES, ids=lambda case: "-".join(case[:2]))
def test_errors_have_the_class_and_the_code_of_sqs(
    sdk: Sdk, queue: str, name: str, case: tuple[str, str, dict[str, Any]]
) -> None:
    """In both protocols."""
    kind, action, parameters = case
    parameters = parameters if {"QueueName", "SourceArn"} & {*parameters} else {"QueueUrl": queue} | parameters
    if parameters.get("QueueName") == "{name}":
        parameters = parameters | {"QueueName": name}
    with pytest.raises(SdkError) as raised:
        sdk.call(action, **parameters)
    check(sdk, raised.value, kind)


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.gate("nodes")
def test_the_access_key_is_a_token(program: str, start_node: StartNode, cleanup: ExitStack, tmp_path: Path) -> None:
    """Its roles and queues decide what the client may do."""
    file = tmp_path / "tokens.toml"
    tokens = {role: given_token(file, role) for role in ("producer", "consumer", "operator")}
    node = start_node(tokens=str(file))
    sdks = {}
    for caller, token in (tokens | {"stranger": f"cqueue_{'x' * 43}"}).items():
        sdks[caller] = Sdk(program, variables(node.url, token))
        cleanup.callback(sdks[caller].close)

    queue = sdks["operator"].call("CreateQueue", QueueName="mail")["QueueUrl"]
    sdks["producer"].call("SendMessage", QueueUrl=queue, MessageBody="x")
    (message,) = sdks["consumer"].call("ReceiveMessage", QueueUrl=queue)["Messages"]
    sdks["consumer"].call("DeleteMessage", QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])

    for caller, kind, action, parameters in (
        ("producer", "AccessDenied", "ReceiveMessage", {"QueueUrl": queue}),
        ("consumer", "AccessDenied", "SendMessage", {"QueueUrl": queue, "MessageBody": "x"}),
        ("consumer", "AccessDenied", "PurgeQueue", {"QueueUrl": queue}),
        ("operator", "AccessDenied", "CreateQueue", {"QueueName": "of-others"}),
        ("stranger", "InvalidClientTokenId", "ReceiveMessage", {"QueueUrl": queue}),
    ):
        with pytest.raises(SdkError) as raised:
            sdks[caller].call(action, **parameters)
        check(sdks[caller], raised.value, kind)

    unsigned = node.ask("POST", "/", {}, {"X-Amz-Target": "AmazonSQS.ListQueues", "Content-Type": JSON})
    assert (unsigned.status, unsigned.body["__type"]) == (403, "com.amazonaws.sqs#MissingAuthenticationToken")
    assert unsigned.headers["x-amzn-query-error"] == "MissingAuthenticationToken;Sender"


def test_a_caller_with_too_many_requests_is_throttled(start_node: StartNode) -> None:
    """The code makes SDKs try again."""
    node = start_node(request_rate=1)
    for client in (JsonClient(node.host, node.port), QueryClient(node.host, node.port)):
        with closing(client), pytest.raises(Refusal) as raised:
            [client.call("ListQueues", {}) for _ in range(100)]
        assert (raised.value.code, raised.value.status) == ("RequestThrottled", 403)
