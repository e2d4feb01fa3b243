"""Messages of SQS: sending, receiving and deleting them, batches, and FIFO queues."""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import UUID

import pytest

from cqueue.server.web.sqs.call import KEYS_REST_S
from cqueue.server.web.sqs.messages import message_id_of
from cqueue.server.web.sqs.queue_attributes import MESSAGE_BYTES_MAX
from tests.server.web.sqs.client import URL, SqsClient, SqsFailure
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web
from tests.support import eventually


def test_a_message_is_sent_received_and_deleted(sqs: SqsClient) -> None:
    """As by Celery: the queue is created first, and a deleted message does not come back."""
    url = sqs.given_queue()
    sent = sqs.call("SendMessage", QueueUrl=url, MessageBody="hello")
    digest = "5d41402abc4b2a76b9719d911017c592"
    assert sent == {"MD5OfMessageBody": digest, "MessageId": message_id_of(1)}
    assert sqs.receive(url) == [
        {"MessageId": message_id_of(1), "ReceiptHandle": "1.1", "MD5OfBody": digest, "Body": "hello"}
    ]
    assert sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle="1.1") == {}
    assert sqs.web.send("GET", "/jobs/1").json["status"] == "CONCLUDED"


def test_an_empty_queue_answers_without_a_list(sqs: SqsClient) -> None:
    """Some SDKs take neither null nor an empty list."""
    assert sqs.call("ReceiveMessage", QueueUrl=sqs.given_queue()) == {}


def test_a_message_is_a_job(sqs: SqsClient) -> None:
    """Its payload is the body as a JSON string. Other clients can enqueue and dequeue in the same queue."""
    url = sqs.given_queue()
    sqs.call("SendMessage", QueueUrl=url, MessageBody='{"é": "\t\n"}')
    job = sqs.web.send("POST", "/jobs/dequeue", {"queue": "mail"}).json
    assert (job["type"], job["payload"]) == ("message", '{"é": "\t\n"}')
    sqs.web.given_jobs(queue="mail", payload={"to": "ada"})
    sqs.web.given_jobs(queue="mail", payload="text")
    assert [message["Body"] for message in sqs.receive(url)] == ['{"to": "ada"}', "text"]


def test_messages_wait_for_the_end_of_their_visibility_timeout(sqs: SqsClient, replica: StandInReplica) -> None:
    """That of the queue when they are received, or of the request; 0: they stay visible."""
    url = sqs.given_queue(VisibilityTimeout="60")
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    assert sqs.receive(url, VisibilityTimeout=0)
    replica.clock_ahead_ms += 10
    sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"VisibilityTimeout": "100"})
    assert sqs.receive(url)
    replica.clock_ahead_ms += 99_000
    assert not sqs.receive(url)
    replica.clock_ahead_ms += 1_000
    [message] = sqs.receive(url, AttributeNames=["ApproximateReceiveCount"])
    assert message["Attributes"] == {"ApproximateReceiveCount": "3"}


def test_a_consumer_waits_for_messages(sqs: SqsClient, replica: StandInReplica) -> None:
    """As long as it asks for, or else as long as the queue says."""
    url = sqs.given_queue(ReceiveMessageWaitTimeSeconds="20")
    assert not sqs.receive(url, WaitTimeSeconds=0)
    with ThreadPoolExecutor(2) as threads:
        waiting = [threads.submit(sqs.receive, url), threads.submit(sqs.receive, url, WaitTimeSeconds=19)]
        eventually(lambda: replica.parked == 2)
        for body in "ab":
            sqs.call("SendMessage", QueueUrl=url, MessageBody=body)
        assert sorted(each.result()[0]["Body"] for each in waiting) == ["a", "b"]


def test_a_consumer_that_disconnects_stops_waiting(sqs: SqsClient, replica: StandInReplica) -> None:
    """It gets no message, and the attempt does not count."""
    url = sqs.given_queue()
    body = b'{"QueueUrl": "mail", "WaitTimeSeconds": 20}'
    head = f"POST / HTTP/1.1\r\nHost: x\r\nX-Amz-Target: AmazonSQS.ReceiveMessage\r\nContent-Length: {len(body)}\r\n"
    with socket.create_connection(("127.0.0.1", sqs.web.port)) as connection:
        connection.sendall(head.encode() + b"\r\n" + body)
        eventually(lambda: replica.parked == 1)
    eventually(lambda: replica.parked == 0)
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    assert sqs.web.send("GET", "/jobs/1").json["status"] == "QUEUED"


def test_a_delayed_message_is_not_received_earlier(sqs: SqsClient, replica: StandInReplica) -> None:
    """The delay of the message replaces that of the queue, also if it is 0."""
    url = sqs.given_queue(DelaySeconds="10")
    for delay in ({}, {"DelaySeconds": 0}, {"DelaySeconds": 900}):
        sqs.call("SendMessage", QueueUrl=url, MessageBody=str(delay), **delay)
    assert [message["MessageId"] for message in sqs.receive(url)] == [message_id_of(2)]
    replica.clock_ahead_ms += 10_000
    assert [message["MessageId"] for message in sqs.receive(url)] == [message_id_of(1)]
    replica.clock_ahead_ms += 890_000
    assert message_id_of(3) in [message["MessageId"] for message in sqs.receive(url)]


# -- receipt handles -----------------------------------------------------------------------------------


def test_a_message_can_be_deleted_after_its_timeout(sqs: SqsClient, replica: StandInReplica) -> None:
    """Unless another consumer has received it: then nothing changes. To delete it again is no error."""
    url = sqs.given_queue()
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    first = sqs.receive(url)[0]["ReceiptHandle"]
    replica.clock_ahead_ms += 30_000
    second = sqs.receive(url)[0]["ReceiptHandle"]
    assert sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=first) == {}
    assert sqs.web.send("GET", "/jobs/1").json["status"] == "IN_PROGRESS"
    replica.clock_ahead_ms += 30_000
    for _ in range(2):
        assert sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=second) == {}
        assert sqs.web.send("GET", "/jobs/1").json["status"] == "CONCLUDED"


def test_a_consumer_can_hold_a_message_longer(sqs: SqsClient, replica: StandInReplica) -> None:
    """The time counts from now. 0 returns the message at once, and its receive count stays."""
    url = sqs.given_queue()
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    handle = sqs.receive(url)[0]["ReceiptHandle"]
    sqs.call("ChangeMessageVisibility", QueueUrl=url, ReceiptHandle=handle, VisibilityTimeout=43_200)
    replica.clock_ahead_ms += 43_000_000
    assert not sqs.receive(url)
    sqs.call("ChangeMessageVisibility", QueueUrl=url, ReceiptHandle=handle, VisibilityTimeout=0)
    [again] = sqs.receive(url, MessageSystemAttributeNames=["All"])
    assert again["Attributes"]["ApproximateReceiveCount"] == "2"


def test_the_timeout_of_a_deleted_message_cannot_change(sqs: SqsClient, replica: StandInReplica, wording) -> None:
    """That of a message whose timeout is over can, without effect."""
    url = sqs.given_queue()
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    handle = sqs.receive(url)[0]["ReceiptHandle"]
    wanted = {"QueueUrl": url, "ReceiptHandle": handle, "VisibilityTimeout": 5}
    replica.clock_ahead_ms += 30_000
    assert sqs.call("ChangeMessageVisibility", **wanted) == {}
    sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=handle)
    for _ in range(2):
        with pytest.raises(SqsFailure) as failure:
            sqs.call("ChangeMessageVisibility", **wanted)
        assert str(failure.value) == wording
        assert failure.value.code == "InvalidParameterValue"
        sqs.web.send("POST", "/jobs/1/purge")


@pytest.mark.parametrize("handle", ["garbage", "1", "1.0", "0.1", "1.2.3", f"{2**63}.1", "1.٣"])
def test_other_text_is_no_receipt_handle(sqs: SqsClient, handle: str) -> None:
    """An error, and not success as for handles of deleted messages."""
    url = sqs.given_queue()
    with pytest.raises(SqsFailure) as failure:
        sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=handle)
    assert failure.value.type == failure.value.code == "ReceiptHandleIsInvalid"


# -- retries -------------------------------------------------------------------------------------------


def test_a_request_that_an_sdk_repeats_is_sent_once(sqs: SqsClient) -> None:
    """SDKs send the same id with all tries of a call."""
    sqs.given_queue()
    one = {"QueueUrl": URL, "MessageBody": "a"}
    many = {"QueueUrl": URL, "Entries": [{"Id": "x", "MessageBody": "a"}, {"Id": "y", "MessageBody": "b"}]}
    for action, parameters in (("SendMessage", one), ("SendMessageBatch", many)):
        first, again = (sqs.send(action, parameters, amz_sdk_invocation_id=f"id-{action}").json for _ in range(2))
        assert first == again
    assert len(sqs.receive()) == 3
    # Another message under the same id is a mistake of the client, and is sent.
    assert sqs.send("SendMessage", one | {"MessageBody": "c"}, amz_sdk_invocation_id="id-SendMessage").status == 200
    assert [message["Body"] for message in sqs.receive()] == ["c"]


def test_messages_are_sent_without_an_id_if_no_more_can_be_remembered(
    sqs: SqsClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The message counts for more than the id."""
    monkeypatch.setattr("cqueue.server.core.types.constants.KEYS_BYTES_MAX", 1)
    sqs.given_queue()
    for name in ("a", "b"):
        reply = sqs.send("SendMessage", {"QueueUrl": URL, "MessageBody": name}, amz_sdk_invocation_id=name)
        assert reply.status == 200
    assert len(sqs.receive()) == 2
    time.sleep(KEYS_REST_S)  # other tests share the web process, which sends without ids meanwhile


# -- what is refused -----------------------------------------------------------------------------------

REFUSED = [
    ("SendMessage", {}, "MissingParameter", "MessageBody"),
    ("SendMessage", {"MessageBody": ""}, "MissingParameter", "MessageBody"),
    ("SendMessage", {"MessageBody": "a\0"}, "InvalidMessageContents", "#x0"),
    ("SendMessage", {"MessageBody": "\ufffe"}, "InvalidMessageContents", "#xfffe"),
    ("SendMessage", {"MessageBody": 1}, "InvalidParameterValue", "MessageBody"),
    ("SendMessage", {"MessageBody": "a", "DelaySeconds": 901}, "InvalidParameterValue", "DelaySeconds"),
    ("SendMessage", {"MessageBody": "a", "MessageGroupId": "a b"}, "InvalidParameterValue", "MessageGroupId"),
    ("SendMessage", {"MessageBody": "é" * 2**19 + "a"}, "InvalidParameterValue", "1048576"),
    ("ReceiveMessage", {"MaxNumberOfMessages": 11}, "InvalidParameterValue", "MaxNumberOfMessages"),
    ("ReceiveMessage", {"MaxNumberOfMessages": 0}, "InvalidParameterValue", "MaxNumberOfMessages"),
    ("ReceiveMessage", {"WaitTimeSeconds": 21}, "InvalidParameterValue", "WaitTimeSeconds"),
    ("ReceiveMessage", {"VisibilityTimeout": -1}, "InvalidParameterValue", "VisibilityTimeout"),
    ("DeleteMessage", {}, "MissingParameter", "ReceiptHandle"),
    ("ChangeMessageVisibility", {"ReceiptHandle": "1.1"}, "MissingParameter", "VisibilityTimeout"),
    (
        "ChangeMessageVisibility",
        {"ReceiptHandle": "1.1", "VisibilityTimeout": 86_401},
        "InvalidParameterValue",
        "VisibilityTimeout",
    ),
]


@pytest.mark.parametrize(("action", "parameters", "code", "told"), REFUSED)
def test_an_invalid_parameter_is_refused(
    sqs: SqsClient, action: str, parameters: dict[str, object], code: str, told: str
) -> None:
    """The message names it."""
    url = sqs.given_queue()
    with pytest.raises(SqsFailure) as failure:
        sqs.call(action, QueueUrl=url, **parameters)
    assert (failure.value.status, failure.value.code, failure.value.fault) == (400, code, "Sender")
    assert told in failure.value.message


@pytest.mark.parametrize("escaped", [False, True])
def test_a_message_may_have_a_mebibyte(sqs: SqsClient, escaped: bool) -> None:  # noqa: FBT001
    """However its characters are escaped in the request. Other routes keep their limit."""
    url = sqs.given_queue()
    body = "<" * 2**20
    text = "\\u003c" * 2**20 if escaped else body
    headers = {"X-Amz-Target": "AmazonSQS.SendMessage", "Content-Type": "application/x-amz-json-1.0"}
    request = f'{{"QueueUrl": "{url}", "MessageBody": "{text}"}}'.encode()
    assert sqs.web.request("POST", "/", request, headers).status == 200
    assert sqs.receive(url)[0]["Body"] == body


def test_a_larger_request_is_refused_unread(web: Web, sqs: SqsClient) -> None:
    """By its length, before the client has sent it."""
    sqs.given_queue()
    for action, code in (("SendMessage", b"InvalidParameterValue"), ("SendMessageBatch", b"BatchRequestTooLong")):
        with socket.create_connection(("127.0.0.1", web.port), timeout=30) as connection:
            head = f"POST / HTTP/1.1\r\nHost: x\r\nX-Amz-Target: AmazonSQS.{action}\r\nContent-Length: 7000000\r\n\r\n"
            connection.sendall(head.encode())
            answer = connection.makefile("rb").read()
        assert answer.startswith(b"HTTP/1.1 400 ")
        assert code in answer


def test_the_id_of_a_message_is_a_uuid_that_ends_with_the_id_of_the_job() -> None:
    """Java programs parse it. Ids after a restored backup are longer than its last group."""
    for job_id, ends in ((17, "-000000000017"), (2 * 10**12 + 5, "-000000000005"), (2**53, "-199254740992")):
        message_id = message_id_of(job_id)
        assert str(UUID(message_id)) == message_id
        assert message_id.endswith(ends)
        assert int(message_id[:8] + message_id[-12:]) == job_id


def test_the_trace_of_a_request_is_that_of_its_messages(sqs: SqsClient) -> None:
    """Unless a message has its own."""
    url = sqs.given_queue()
    own = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=2"}}
    entries = [{"Id": "a", "MessageBody": "a"}, {"Id": "b", "MessageBody": "b", "MessageSystemAttributes": own}]
    sqs.send("SendMessageBatch", {"QueueUrl": url, "Entries": entries}, X_Amzn_Trace_Id="Root=1")
    messages = sqs.receive(url, AttributeNames=["AWSTraceHeader"])
    assert [message["Attributes"]["AWSTraceHeader"] for message in messages] == ["Root=1", "Root=2"]


@pytest.mark.parametrize(
    "parameters",
    [
        {"MessageGroupId": ""},
        {"MessageAttributes": {"a": {"DataType": "String", "StringValue": "\x08"}}},
    ],
)
def test_values_that_aws_refuses_are_refused(sqs: SqsClient, parameters: dict[str, Any]) -> None:
    """An empty group is not the same as none."""
    url = sqs.given_queue()
    with pytest.raises(SqsFailure) as failure:
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a", **parameters)
    assert failure.value.code == "InvalidParameterValue"


# -- batches ---------------------------------------------------------------------------------------


def test_the_valid_messages_of_a_batch_are_sent(sqs: SqsClient, wording) -> None:
    """The result has a list of those that were sent, and one of the others, but none that is empty."""
    url = sqs.given_queue()
    entries: list[dict[str, Any]] = [
        {"Id": "a", "MessageBody": "a"},
        {"Id": "b"},
        {"Id": "c", "MessageBody": "c", "DelaySeconds": 9},
        {"Id": "d", "MessageBody": "d", "DelaySeconds": 1_000},
    ]
    result = sqs.call("SendMessageBatch", QueueUrl=url, Entries=entries)
    assert [(entry["Id"], entry["MessageId"]) for entry in result["Successful"]] == [
        ("a", message_id_of(1)),
        ("c", message_id_of(2)),
    ]
    assert result["Successful"][0]["MD5OfMessageBody"] == "0cc175b9c0f1b6a831c399e269772661"
    assert result["Failed"][0] == {
        "Id": "b",
        "SenderFault": True,
        "Code": "MissingParameter",
        "Message": wording,
    }
    assert result["Failed"][1]["Code"] == "InvalidParameterValue"
    assert sqs.call("SendMessageBatch", QueueUrl=url, Entries=[{"Id": "x"}]).keys() == {"Failed"}
    assert [message["Body"] for message in sqs.receive(url)] == ["a"]


def test_one_message_can_make_a_whole_batch_too_long(sqs: SqsClient) -> None:
    """Then nothing is sent."""
    url = sqs.given_queue()
    entries = [{"Id": "a", "MessageBody": "a"}, {"Id": "b", "MessageBody": "b" * (MESSAGE_BYTES_MAX + 1)}]
    with pytest.raises(SqsFailure) as failure:
        sqs.call("SendMessageBatch", QueueUrl=url, Entries=entries)
    assert failure.value.type == "BatchRequestTooLong"
    assert not sqs.receive(url)


def test_messages_are_deleted_in_a_batch(sqs: SqsClient) -> None:
    """A receipt handle that is none fails alone."""
    url = sqs.given_queue()
    sqs.call("SendMessageBatch", QueueUrl=url, Entries=[{"Id": name, "MessageBody": name} for name in "abc"])
    handles = [message["ReceiptHandle"] for message in sqs.receive(url)]
    entries = [{"Id": str(number), "ReceiptHandle": handle} for number, handle in enumerate([*handles, "x"])]
    result = sqs.call("DeleteMessageBatch", QueueUrl=url, Entries=entries)
    assert result["Successful"] == [{"Id": "0"}, {"Id": "1"}, {"Id": "2"}]
    assert [(entry["Id"], entry["Code"]) for entry in result["Failed"]] == [("3", "ReceiptHandleIsInvalid")]
    assert sqs.web.send("GET", "/jobs/stats").json["jobs"]["CONCLUDED"] == 3
    assert sqs.call("DeleteMessageBatch", QueueUrl=url, Entries=[{"Id": "a", "ReceiptHandle": "x"}])["Failed"]


def test_visibility_timeouts_are_changed_in_a_batch(sqs: SqsClient, replica: StandInReplica) -> None:
    """Each has its own, in any order."""
    url = sqs.given_queue()
    sqs.call("SendMessageBatch", QueueUrl=url, Entries=[{"Id": name, "MessageBody": name} for name in "abcd"])
    handles = [message["ReceiptHandle"] for message in sqs.receive(url)]
    sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=handles[3])
    entries = [
        {"Id": str(number), "ReceiptHandle": handle, "VisibilityTimeout": timeout}
        for number, (handle, timeout) in enumerate(zip(handles, (0, 100, 0, 5), strict=True))
    ]
    result = sqs.call("ChangeMessageVisibilityBatch", QueueUrl=url, Entries=[*entries, {"Id": "x"}])
    assert [entry["Id"] for entry in result["Successful"]] == ["0", "1", "2"]
    assert [(entry["Id"], entry["Code"]) for entry in result["Failed"]] == [
        ("x", "MissingParameter"),
        ("3", "InvalidParameterValue"),
    ]
    assert [message["Body"] for message in sqs.receive(url, VisibilityTimeout=1_000)] == ["a", "c"]
    replica.clock_ahead_ms += 99_000
    assert not sqs.receive(url)
    replica.clock_ahead_ms += 1_000
    assert [message["Body"] for message in sqs.receive(url)] == ["b"]


@pytest.mark.parametrize("action", ["SendMessageBatch", "DeleteMessageBatch", "ChangeMessageVisibilityBatch"])
@pytest.mark.parametrize(
    ("ids", "kind"),
    [
        ([], "EmptyBatchRequest"),
        ([str(number) for number in range(11)], "TooManyEntriesInBatchRequest"),
        (["a", "b", "a"], "BatchEntryIdsNotDistinct"),
        ([""], "InvalidBatchEntryId"),
        (["a:b"], "InvalidBatchEntryId"),
        (["a" * 81], "InvalidBatchEntryId"),
    ],
)
def test_an_invalid_batch_is_refused(sqs: SqsClient, action: str, ids: list[str], kind: str) -> None:
    """No entry is processed."""
    url = sqs.given_queue()
    entries = [{"Id": name, "MessageBody": "a", "ReceiptHandle": "1.1", "VisibilityTimeout": 1} for name in ids]
    with pytest.raises(SqsFailure) as failure:
        sqs.call(action, QueueUrl=url, Entries=entries)
    assert (failure.value.type, failure.value.code) == (kind, f"AWS.SimpleQueueService.{kind}")
    assert not sqs.receive(url)


def test_an_entry_without_an_id_is_named(sqs: SqsClient) -> None:
    """By its number, as there is nothing else."""
    entries = [{"Id": "a", "ReceiptHandle": "1.1"}, {"ReceiptHandle": "1.1"}]
    with pytest.raises(SqsFailure, match=r"DeleteMessageBatchRequestEntry\.2\.Id") as failure:
        sqs.call("DeleteMessageBatch", QueueUrl=sqs.given_queue(), Entries=entries)
    assert failure.value.code == "MissingParameter"


def test_a_batch_may_have_a_mebibyte(sqs: SqsClient, wording) -> None:
    """All its messages together."""
    url = sqs.given_queue()
    sizes = [2**19, 2**19 - 1]
    entries = [{"Id": str(size), "MessageBody": "a" * size} for size in sizes]
    assert len(sqs.call("SendMessageBatch", QueueUrl=url, Entries=entries)["Successful"]) == 2
    with pytest.raises(SqsFailure) as failure:
        sqs.call("SendMessageBatch", QueueUrl=url, Entries=[*entries, {"Id": "x", "MessageBody": "ab"}])
    assert str(failure.value) == wording
    assert failure.value.type == "BatchRequestTooLong"


# -- FIFO queues -----------------------------------------------------------------------------------


def given_fifo(sqs: SqsClient, **attributes: str) -> str:
    """Create a FIFO queue; returns its URL."""
    return sqs.given_queue("mail.fifo", FifoQueue="true", **attributes)


def send(sqs: SqsClient, url: str, body: str, group: str = "g", **parameters: Any) -> dict[str, Any]:
    """Send a message to a group."""
    sent: dict[str, Any] = sqs.call("SendMessage", QueueUrl=url, MessageBody=body, MessageGroupId=group, **parameters)
    return sent


def test_messages_of_a_group_are_received_in_their_order(sqs: SqsClient, replica: StandInReplica) -> None:
    """One that is received again holds up its group, and no other."""
    url = given_fifo(sqs, ContentBasedDeduplication="true")
    for body, group in (("1", "a"), ("2", "a"), ("3", "b")):
        send(sqs, url, body, group)
    names = ["ApproximateNumberOfMessages"]
    assert sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=names)["Attributes"] == {names[0]: "3"}
    assert [message["Body"] for message in sqs.receive(url)] == ["1", "3"]
    replica.clock_ahead_ms += 30_000
    again = sqs.receive(url)
    assert [message["Body"] for message in again] == ["1", "3"]
    sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=again[0]["ReceiptHandle"])
    assert [message["Body"] for message in sqs.receive(url)] == ["2"]


def test_a_message_is_sent_once_in_five_minutes(sqs: SqsClient, replica: StandInReplica) -> None:
    """By its deduplication id, or the hash of its body. The duplicate gets the id of the first, also once deleted."""
    url = given_fifo(sqs, ContentBasedDeduplication="true")
    for parameters in ({}, {"MessageDeduplicationId": "x"}):
        first = send(sqs, url, "a", **parameters)
        [message] = sqs.receive(url)
        sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        assert send(sqs, url, "a", "other", **parameters) == first
        assert not sqs.receive(url)
    replica.clock_ahead_ms += 300_000
    assert send(sqs, url, "a")["MessageId"] == message_id_of(3)


def test_python_writes_true_and_false_in_its_own_way(sqs: SqsClient) -> None:
    """AWS takes both."""
    url = sqs.given_queue("own.fifo", FifoQueue="True", ContentBasedDeduplication="False")
    shown = sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert (shown["FifoQueue"], shown["ContentBasedDeduplication"]) == ("true", "false")


def test_groups_can_have_their_own_deduplication_ids(sqs: SqsClient) -> None:
    """With the deduplication scope `messageGroup`."""
    url = given_fifo(sqs, DeduplicationScope="messageGroup", FifoThroughputLimit="perMessageGroupId")
    ids = [send(sqs, url, "a", group, MessageDeduplicationId="x")["MessageId"] for group in ("a", "b", "a")]
    assert ids == [message_id_of(number) for number in (1, 2, 1)]


def test_messages_have_sequence_numbers(sqs: SqsClient) -> None:
    """And show their group and deduplication id."""
    url = given_fifo(sqs)
    number = f"{1:020}"
    assert send(sqs, url, "a", MessageDeduplicationId="x")["SequenceNumber"] == number
    [message] = sqs.receive(url, AttributeNames=["All"])
    shown = {name: message["Attributes"][name] for name in ("MessageGroupId", "MessageDeduplicationId")}
    assert shown == {"MessageGroupId": "g", "MessageDeduplicationId": "x"}
    assert message["Attributes"]["SequenceNumber"] == number
    attributes = sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert (attributes["FifoQueue"], attributes["ContentBasedDeduplication"]) == ("true", "false")


def test_a_repeated_receive_gets_the_same_messages(sqs: SqsClient) -> None:
    """If it has the same attempt id, as after a lost answer."""
    url = given_fifo(sqs)
    send(sqs, url, "a", MessageDeduplicationId="x")
    first = sqs.receive(url, ReceiveRequestAttemptId="1")
    assert len(first) == 1
    assert sqs.receive(url, ReceiveRequestAttemptId="1") == first
    assert not sqs.receive(url, ReceiveRequestAttemptId="2")
    with pytest.raises(SqsFailure, match="ReceiveRequestAttemptId"):
        sqs.receive(url, ReceiveRequestAttemptId="x" * 129)


def test_an_expired_receipt_handle_is_an_error(sqs: SqsClient, replica: StandInReplica, wording) -> None:
    """Another consumer may have the group already."""
    url = given_fifo(sqs)
    send(sqs, url, "a", MessageDeduplicationId="x")
    handle = sqs.receive(url)[0]["ReceiptHandle"]
    replica.clock_ahead_ms += 30_000
    with pytest.raises(SqsFailure) as failure:
        sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=handle)
    assert str(failure.value) == wording
    assert failure.value.code == "InvalidParameterValue"
    entries = [{"Id": "a", "ReceiptHandle": handle}]
    assert sqs.call("DeleteMessageBatch", QueueUrl=url, Entries=entries)["Failed"][0]["Id"] == "a"


@pytest.mark.parametrize(
    ("parameters", "code"),
    [
        ({"MessageDeduplicationId": "x"}, "MissingParameter"),
        ({"MessageGroupId": "g"}, "InvalidParameterValue"),
        ({"MessageGroupId": "g", "MessageDeduplicationId": "é"}, "InvalidParameterValue"),
        ({"MessageGroupId": "g", "MessageDeduplicationId": "x", "DelaySeconds": 2}, "InvalidParameterValue"),
    ],
)
def test_a_message_without_what_a_fifo_queue_needs_is_refused(
    sqs: SqsClient, parameters: dict[str, object], code: str, wording
) -> None:
    """In a batch, a missing id refuses all messages."""
    url = given_fifo(sqs)
    with pytest.raises(SqsFailure) as failure:
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a", **parameters)
    assert str(failure.value) == wording
    assert failure.value.code == code
    if len(parameters) == 1:
        with pytest.raises(SqsFailure) as failure:
            sqs.call("SendMessageBatch", QueueUrl=url, Entries=[{"Id": "a", "MessageBody": "a"} | parameters])
        assert str(failure.value) == wording
        assert failure.value.code == "InvalidParameterValue"


def test_a_queue_keeps_its_type(sqs: SqsClient) -> None:
    """The attribute can only be repeated."""
    url = given_fifo(sqs)
    sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"FifoQueue": "true"})
    with pytest.raises(SqsFailure, match="FifoQueue"):
        sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"FifoQueue": "false"})
