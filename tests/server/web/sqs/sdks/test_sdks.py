"""Every action, called by boto3 in both protocols and by the AWS SDK for JavaScript, which compares checksums."""

from __future__ import annotations

import json
import subprocess
from typing import Any, Final

import pytest

from tests.harness.processes import START_S, Node
from tests.server.web.sqs.sdks.sdk import FOLDER, PYTHON, Sdk, SdkError, variables
from tests.support import eventually

pytestmark = [pytest.mark.sqs, pytest.mark.gate("nodes")]

ATTRIBUTES: Final = {
    "text": {"DataType": "String", "StringValue": 'é 🐇 <&> "quoted"'},
    "number": {"DataType": "Number.int", "StringValue": "5"},
    "bytes": {"DataType": "Binary", "BinaryValue": "AP8="},
}
BODY: Final = "<body> & \r\n\té 🐇 ]]>"


def given_messages(sdk: Sdk, queue: str, count: int) -> None:
    """Messages with the bodies "0", "1" and so on."""
    entries = [{"Id": str(number), "MessageBody": str(number)} for number in range(count)]
    answer = sdk.call("SendMessageBatch", QueueUrl=queue, Entries=entries)
    assert [each["Id"] for each in answer["Successful"]] == [each["Id"] for each in entries]


def received(sdk: Sdk, queue: str, **parameters: Any) -> list[dict[str, Any]]:
    """Receive up to ten messages."""
    answer = sdk.call("ReceiveMessage", QueueUrl=queue, **{"MaxNumberOfMessages": 10, **parameters})
    assert answer.get("Messages") != []
    return answer.get("Messages", [])


def received_one(sdk: Sdk, queue: str, **parameters: Any) -> dict[str, Any]:
    """Wait for a message, and receive it with its system attributes."""
    (message,) = eventually(lambda: received(sdk, queue, AttributeNames=["All"], WaitTimeSeconds=5, **parameters))
    return message


def count_of(sdk: Sdk, queue: str) -> dict[str, int]:
    """Messages that are ready, held and delayed."""
    names = ["", "NotVisible", "Delayed"]
    wanted = [f"ApproximateNumberOfMessages{name}" for name in names]
    attributes = sdk.call("GetQueueAttributes", QueueUrl=queue, AttributeNames=wanted)["Attributes"]
    return {name or "Visible": int(attributes[each]) for name, each in zip(names, wanted, strict=True)}


def test_a_queue_is_created_found_changed_and_deleted(sdk: Sdk, name: str, node: Node) -> None:
    """Its URL has the host that the client called."""
    attributes = {"VisibilityTimeout": "60", "DelaySeconds": "0"}
    created = sdk.call("CreateQueue", QueueName=name, Attributes=attributes, tags={"team": "mail"})
    queue = created["QueueUrl"]
    assert queue.startswith(f"{node.url}/")
    assert queue.endswith(f"/{name}")
    assert sdk.call("CreateQueue", QueueName=name, Attributes=attributes) == created
    assert sdk.call("GetQueueUrl", QueueName=name) == created

    sdk.call("SetQueueAttributes", QueueUrl=queue, Attributes={"VisibilityTimeout": "90"})
    found = sdk.call("GetQueueAttributes", QueueUrl=queue, AttributeNames=["All"])["Attributes"]
    assert found["VisibilityTimeout"] == "90"
    assert found["QueueArn"].split(":")[:4] == ["arn", "aws", "sqs", "us-east-1"]
    assert found["QueueArn"].endswith(f":{name}")

    sdk.call("TagQueue", QueueUrl=queue, Tags={"stage": "test", "empty": ""})
    sdk.call("UntagQueue", QueueUrl=queue, TagKeys=["empty"])
    assert sdk.call("ListQueueTags", QueueUrl=queue)["Tags"] == {"team": "mail", "stage": "test"}

    sdk.call("DeleteQueue", QueueUrl=queue)
    with pytest.raises(SdkError, match="QueueDoesNotExist"):
        sdk.call("GetQueueUrl", QueueName=name)


def test_queues_are_listed_by_prefix_and_in_pages(sdk: Sdk, name: str) -> None:
    """Without a match there is no list."""
    urls = [sdk.call("CreateQueue", QueueName=f"{name}-{letter}")["QueueUrl"] for letter in "abc"]
    assert sdk.call("ListQueues", QueueNamePrefix=f"{name}-")["QueueUrls"] == urls
    first = sdk.call("ListQueues", QueueNamePrefix=f"{name}-", MaxResults=2)
    rest = sdk.call("ListQueues", QueueNamePrefix=f"{name}-", MaxResults=2, NextToken=first["NextToken"])
    assert first["QueueUrls"] + rest["QueueUrls"] == urls
    assert sdk.call("ListQueues", QueueNamePrefix="no queue has this name").get("QueueUrls", []) == []


def test_a_message_arrives_with_its_body_and_attributes(sdk: Sdk, queue: str) -> None:
    """And is gone once it is deleted, however often."""
    sent = sdk.call("SendMessage", QueueUrl=queue, MessageBody=BODY, MessageAttributes=ATTRIBUTES)
    message = received_one(sdk, queue, MessageAttributeNames=["All"])
    assert (message["MessageId"], message["Body"]) == (sent["MessageId"], BODY)
    assert message["MessageAttributes"] == ATTRIBUTES
    assert (message["MD5OfBody"], message["MD5OfMessageAttributes"]) == (
        sent["MD5OfMessageBody"],
        sent["MD5OfMessageAttributes"],
    )
    assert message["Attributes"]["ApproximateReceiveCount"] == "1"
    assert count_of(sdk, queue) == {"Visible": 0, "NotVisible": 1, "Delayed": 0}
    for _ in range(2):
        sdk.call("DeleteMessage", QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
    assert count_of(sdk, queue) == {"Visible": 0, "NotVisible": 0, "Delayed": 0}


def test_a_consumer_gets_the_attributes_that_it_names(sdk: Sdk, queue: str) -> None:
    """Exactly or by a prefix. Without any there is neither a map nor a checksum."""
    for names, expected in ((["num.*", "text"], {"number", "text"}), (["other"], set()), ([], set())):
        sdk.call("SendMessage", QueueUrl=queue, MessageBody="x", MessageAttributes=ATTRIBUTES)
        message = received_one(sdk, queue, MessageAttributeNames=names)
        assert set(message.get("MessageAttributes", {})) == expected
        assert ("MD5OfMessageAttributes" in message) == bool(expected)


def test_batches_report_each_entry(sdk: Sdk, queue: str) -> None:
    """One with an unusable receipt handle does not fail the others."""
    given_messages(sdk, queue, 10)
    messages = received(sdk, queue)
    assert sorted(message["Body"] for message in messages) == [str(number) for number in range(10)]

    entries = [{"Id": each["Body"], "ReceiptHandle": each["ReceiptHandle"]} for each in messages]
    entries[0]["ReceiptHandle"] = "garbage"
    longer = [{**entry, "VisibilityTimeout": 100} for entry in entries]
    changed = sdk.call("ChangeMessageVisibilityBatch", QueueUrl=queue, Entries=longer)
    deleted = sdk.call("DeleteMessageBatch", QueueUrl=queue, Entries=entries)
    for answer in (changed, deleted):
        assert [each["Id"] for each in answer["Successful"]] == [entry["Id"] for entry in entries[1:]]
        (failed,) = answer["Failed"]
        assert (failed["Id"], failed["SenderFault"], failed["Code"]) == (
            entries[0]["Id"],
            True,
            "ReceiptHandleIsInvalid",
        )


def test_a_message_returns_after_its_visibility_timeout(sdk: Sdk, queue: str) -> None:
    """At once if the consumer sets it to 0. The attempt counts, and the handle still deletes the message."""
    sdk.call("SendMessage", QueueUrl=queue, MessageBody="x")
    first = received_one(sdk, queue, VisibilityTimeout=1)
    second = received_one(sdk, queue)
    sdk.call("ChangeMessageVisibility", QueueUrl=queue, ReceiptHandle=second["ReceiptHandle"], VisibilityTimeout=0)
    third = received_one(sdk, queue)
    counts = [each["Attributes"]["ApproximateReceiveCount"] for each in (first, second, third)]
    assert counts == ["1", "2", "3"]
    sdk.call("ChangeMessageVisibility", QueueUrl=queue, ReceiptHandle=third["ReceiptHandle"], VisibilityTimeout=0)
    sdk.call("DeleteMessage", QueueUrl=queue, ReceiptHandle=third["ReceiptHandle"])
    assert sum(count_of(sdk, queue).values()) == 0


def test_a_waiting_consumer_gets_a_message_at_once(sdk: Sdk, queue: str, node: Node) -> None:
    """Long before its wait ends."""
    waiting = node.status()["consumers_waiting"]
    sdk.start("ReceiveMessage", QueueUrl=queue, WaitTimeSeconds=20)
    eventually(lambda: node.status()["consumers_waiting"] > waiting)
    body = json.dumps({"queue": queue.rpartition("/")[2], "payload": "x"})
    assert node.call("PUT", "/jobs/enqueue", json.loads(body)).status == 201
    (message,) = sdk.result()["Messages"]
    assert message["Body"] == "x"


def test_a_delayed_message_waits(sdk: Sdk, queue: str) -> None:
    """By its own delay, or by that of its queue."""
    sdk.call("SendMessage", QueueUrl=queue, MessageBody="later", DelaySeconds=900)
    sdk.call("SetQueueAttributes", QueueUrl=queue, Attributes={"DelaySeconds": "800"})
    sdk.call("SendMessage", QueueUrl=queue, MessageBody="later, too")
    sdk.call("SendMessage", QueueUrl=queue, MessageBody="soon", DelaySeconds=1)
    assert received_one(sdk, queue)["Body"] == "soon"
    assert count_of(sdk, queue) == {"Visible": 0, "NotVisible": 1, "Delayed": 2}


def test_a_purge_deletes_all_messages(sdk: Sdk, queue: str) -> None:
    """Those of consumers, too."""
    given_messages(sdk, queue, 5)
    received(sdk, queue, MaxNumberOfMessages=2)
    sdk.call("PurgeQueue", QueueUrl=queue)
    eventually(lambda: sum(count_of(sdk, queue).values()) == 0)


def test_a_message_moves_to_the_dead_letter_queue_and_back(sdk: Sdk, queue: str, name: str) -> None:
    """After as many attempts as the redrive policy allows."""
    dead = sdk.call("CreateQueue", QueueName=f"{name}-dead")["QueueUrl"]
    arns = [
        sdk.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        for url in (queue, dead)
    ]
    policy = json.dumps({"deadLetterTargetArn": arns[1], "maxReceiveCount": "1"})
    sdk.call("SetQueueAttributes", QueueUrl=queue, Attributes={"RedrivePolicy": policy})
    assert sdk.call("ListDeadLetterSourceQueues", QueueUrl=dead)["queueUrls"] == [queue]

    sdk.call("SendMessage", QueueUrl=queue, MessageBody="x")
    message = received_one(sdk, queue)
    sdk.call("ChangeMessageVisibility", QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    moved = received_one(sdk, dead)
    assert (moved["Body"], moved["Attributes"]["DeadLetterQueueSourceArn"]) == ("x", arns[0])
    assert received(sdk, queue) == []
    sdk.call("ChangeMessageVisibility", QueueUrl=dead, ReceiptHandle=moved["ReceiptHandle"], VisibilityTimeout=0)

    task = sdk.call("StartMessageMoveTask", SourceArn=arns[1])["TaskHandle"]
    assert received_one(sdk, queue)["Body"] == "x"

    def is_completed() -> bool:
        (latest,) = sdk.call("ListMessageMoveTasks", SourceArn=arns[1])["Results"]
        assert latest["ApproximateNumberOfMessagesMoved"] <= 1
        return bool(latest["Status"] == "COMPLETED")

    eventually(is_completed)
    with pytest.raises(SdkError) as refusal:
        sdk.call("CancelMessageMoveTask", TaskHandle=task)
    assert refusal.value.code


def test_a_fifo_queue_keeps_the_order_of_each_group(sdk: Sdk, name: str) -> None:
    """A group waits while one of its messages is held, and a duplicate is not added."""
    attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    queue = sdk.call("CreateQueue", QueueName=f"{name}.fifo", Attributes=attributes)["QueueUrl"]
    for body, group in (("1", "a"), ("2", "a"), ("1", "a"), ("3", "b")):
        sent = sdk.call("SendMessage", QueueUrl=queue, MessageBody=body, MessageGroupId=group)
        assert sent["SequenceNumber"].isdigit()
    assert sum(count_of(sdk, queue).values()) == 3
    first = received_one(sdk, queue, MaxNumberOfMessages=1)
    other = received_one(sdk, queue, MaxNumberOfMessages=1)
    assert [(each["Body"], each["Attributes"]["MessageGroupId"]) for each in (first, other)] == [("1", "a"), ("3", "b")]
    assert received(sdk, queue) == []
    sdk.call("DeleteMessage", QueueUrl=queue, ReceiptHandle=first["ReceiptHandle"])
    assert received_one(sdk, queue)["Body"] == "2"


def test_the_resources_of_boto3_work(node: Node) -> None:
    """With all methods of queues and messages."""
    command = [PYTHON, str(FOLDER / "resources.py")]
    done = subprocess.run(
        command, env=variables(node.url), capture_output=True, text=True, check=False, timeout=START_S
    )
    assert done.returncode == 0, done.stderr
