"""Attributes of messages: what consumers get of them, and their checksum."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.jobs import Attribute
from cqueue.server.web.sqs import messages
from tests.server.web.sqs.client import SqsClient, SqsFailure

GIVEN = {
    "Hello": {"DataType": "String", "StringValue": "There"},
    "General": {"DataType": "String", "StringValue": "Kenobi"},
    "Help.Me": {"DataType": "String", "StringValue": "Me"},
}


@pytest.mark.parametrize(
    ("names", "shown", "digest"),
    [
        (["All"], {"Hello", "General", "Help.Me"}, "4c360f3fdafd970e05fae2f149d997f5"),
        (["*"], {"Hello", "General", "Help.Me"}, "4c360f3fdafd970e05fae2f149d997f5"),
        ([".*"], {"Hello", "General", "Help.Me"}, "4c360f3fdafd970e05fae2f149d997f5"),
        (["Hello", "General"], {"Hello", "General"}, "fca026605781cb4126a1e9044df24232"),
        (["Hello", "Foo"], {"Hello"}, "a311262e065454b75da111d535b8dacd"),
        (["Hel.*"], {"Hello", "Help.Me"}, "83fee93c1bcd8b9a5a923ffacdc636c7"),
        (["Foo", "Hel"], set(), None),
        ([], set(), None),
    ],
)
def test_consumers_choose_attributes_by_name(
    sqs: SqsClient, names: list[str], shown: set[str], digest: str | None
) -> None:
    """The checksum is of those returned, as AWS computes it. Without any, both fields are missing."""
    url = sqs.given_queue()
    sent = sqs.call("SendMessage", QueueUrl=url, MessageBody="msg", MessageAttributes=GIVEN)
    assert sent["MD5OfMessageAttributes"] == "4c360f3fdafd970e05fae2f149d997f5"
    [message] = sqs.receive(url, MessageAttributeNames=names)
    assert message.get("MD5OfMessageAttributes") == digest
    assert message.get("MessageAttributes", {}) == {name: GIVEN[name] for name in shown}
    assert ("MessageAttributes" in message) == bool(shown)


def test_a_binary_attribute_is_returned_as_it_was_sent(sqs: SqsClient) -> None:
    """In Base64."""
    given = {"b": {"DataType": "Binary.png", "BinaryValue": "AP8="}, "n": {"DataType": "Number", "StringValue": "-1.5"}}
    url = sqs.given_queue()
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a", MessageAttributes=given)
    assert sqs.receive(url, MessageAttributeNames=["All"])[0]["MessageAttributes"] == given
    assert sqs.web.send("GET", "/jobs/1").status == 200


def test_system_attributes_describe_a_message(sqs: SqsClient) -> None:
    """A trace header is one, and no attribute of the message. A group of a standard queue takes turns with others."""
    url = sqs.given_queue()
    header = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}}
    sent = sqs.call(
        "SendMessage", QueueUrl=url, MessageBody="a", MessageGroupId="tenant", MessageSystemAttributes=header
    )
    assert sent["MD5OfMessageSystemAttributes"] == messages.attributes_md5(
        {"AWSTraceHeader": Attribute("String", "Root=1")}
    )
    [message] = sqs.receive(url, MessageSystemAttributeNames=["All"], MessageAttributeNames=["All"])
    assert "MessageAttributes" not in message
    attributes = message["Attributes"]
    assert attributes.pop("SentTimestamp") <= attributes.pop("ApproximateFirstReceiveTimestamp")
    assert attributes == {
        "SenderId": "000000000000",
        "ApproximateReceiveCount": "1",
        "AWSTraceHeader": "Root=1",
        "MessageGroupId": "tenant",
    }
    assert sqs.web.send("GET", "/jobs/1").json["fairness_key"] == "tenant"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("a", {"DataType": "String", "StringValue": ""}),
        ("a", {"DataType": "Binary", "StringValue": "a"}),
        ("a", {"DataType": "Binary", "BinaryValue": "a"}),
        ("a", {"DataType": "Number", "StringValue": "1x"}),
        ("a", {"DataType": "Text", "StringValue": "a"}),
        ("a", {"StringValue": "a"}),
        ("AWS.a", {"DataType": "String", "StringValue": "a"}),
        ("a..b", {"DataType": "String", "StringValue": "a"}),
        ("a b", {"DataType": "String", "StringValue": "a"}),
        ("", {"DataType": "String", "StringValue": "a"}),
    ],
)
def test_an_invalid_attribute_is_refused(sqs: SqsClient, name: str, value: dict[str, str], wording) -> None:
    """The message names it."""
    url = sqs.given_queue()
    with pytest.raises(SqsFailure) as failure:
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a", MessageAttributes={name: value})
    assert str(failure.value) == wording
    assert failure.value.code == "InvalidParameterValue"


def test_a_message_has_up_to_ten_attributes_which_count_for_its_size(sqs: SqsClient, wording) -> None:
    """As in SQS."""
    url = sqs.given_queue(MaximumMessageSize="1024")
    value = {"DataType": "String", "StringValue": "a"}
    many = {str(number): value for number in range(11)}
    too_large = {"a": value | {"StringValue": "a" * 1017}}
    for attributes in (many, too_large):
        with pytest.raises(SqsFailure) as raised:
            sqs.call("SendMessage", QueueUrl=url, MessageBody="a", MessageAttributes=attributes)
        assert str(raised.value) == wording
    large = {"a": value | {"StringValue": "a" * 1016}}
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a", MessageAttributes=large)


def test_only_the_trace_header_can_be_a_system_attribute_of_a_new_message(sqs: SqsClient) -> None:
    """SQS knows no other."""
    url = sqs.given_queue()
    for name, kind in (("SenderId", "String"), ("AWSTraceHeader", "Binary")):
        value = {name: {"DataType": kind, "StringValue": "a"}}
        with pytest.raises(SqsFailure, match="MessageSystemAttributes"):
            sqs.call("SendMessage", QueueUrl=url, MessageBody="a", MessageSystemAttributes=value)


def test_the_checksum_is_that_of_the_documentation() -> None:
    """Of one attribute, as other implementations compute it."""
    assert messages.attributes_md5({"a": Attribute("String", "x")}) == "a512aac9938034acb0b3c3d965944bf1"
