"""The query protocol of SQS: forms as botocore 1.31.80 writes them, malformed ones, and answers in XML."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlencode
from xml.etree import ElementTree as ET

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.messages import message_id_of
from cqueue.server.web.sqs.query_protocol import FIELDS_MAX, NAMESPACE, decode, encode, encode_error
from tests.server.web.sqs.client import signed
from tests.server.web.web import Reply, Web

URL: Final = "http://localhost:3000/000000000000/mail"
_QUEUE: Final = "Version=2012-11-05&QueueUrl=http%3A%2F%2Flocalhost%3A3000%2F000000000000%2Fmail"
_ATTRIBUTES: Final = {
    "a b": {"DataType": "String", "StringValue": "é &+%"},
    "n": {"DataType": "Binary", "BinaryValue": "AP8="},
}
_ATTRIBUTES_SENT: Final = (
    "MessageAttribute.1.Name=a+b&MessageAttribute.1.Value.DataType=String"
    "&MessageAttribute.1.Value.StringValue=%C3%A9+%26%2B%25"
    "&MessageAttribute.2.Name=n&MessageAttribute.2.Value.DataType=Binary&MessageAttribute.2.Value.BinaryValue=AP8%3D"
)


@pytest.mark.parametrize(
    ("form", "parameters"),
    [
        (
            (
                "Action=CreateQueue&Version=2012-11-05&QueueName=mail&Attribute.1.Name=VisibilityTimeout"
                "&Attribute.1.Value=60&Attribute.2.Name=DelaySeconds&Attribute.2.Value=0"
                "&Tag.1.Key=team&Tag.1.Value=a&Tag.2.Key=x&Tag.2.Value="
            ),
            {
                "QueueName": "mail",
                "Attributes": {"VisibilityTimeout": "60", "DelaySeconds": "0"},
                "tags": {"team": "a", "x": ""},
            },
        ),
        (
            "Action=GetQueueUrl&QueueName=mail&QueueOwnerAWSAccountId=1",
            {"QueueName": "mail", "QueueOwnerAWSAccountId": "1"},
        ),
        (
            "Action=ListQueues&Version=2012-11-05&QueueNamePrefix=&MaxResults=10&NextToken=t",
            {"QueueNamePrefix": "", "MaxResults": 10, "NextToken": "t"},
        ),
        (f"Action=DeleteQueue&{_QUEUE}", {"QueueUrl": URL}),
        (f"Action=PurgeQueue&{_QUEUE}", {"QueueUrl": URL}),
        (f"Action=GetQueueAttributes&{_QUEUE}&AttributeName.1=All", {"QueueUrl": URL, "AttributeNames": ["All"]}),
        (
            f"Action=SetQueueAttributes&{_QUEUE}&Attribute.1.Name=RedrivePolicy&Attribute.1.Value=",
            {"QueueUrl": URL, "Attributes": {"RedrivePolicy": ""}},
        ),
        (
            (
                f"Action=SendMessage&{_QUEUE}&MessageBody=x%0D%0Ay&DelaySeconds=5&{_ATTRIBUTES_SENT}"
                "&MessageSystemAttribute.1.Name=AWSTraceHeader&MessageSystemAttribute.1.Value.DataType=String"
                "&MessageSystemAttribute.1.Value.StringValue=Root%3D1&MessageGroupId=g&MessageDeduplicationId=d"
            ),
            {
                "QueueUrl": URL,
                "MessageBody": "x\r\ny",
                "DelaySeconds": 5,
                "MessageAttributes": _ATTRIBUTES,
                "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}},
                "MessageGroupId": "g",
                "MessageDeduplicationId": "d",
            },
        ),
        (
            f"Action=SendMessageBatch&{_QUEUE}&SendMessageBatchRequestEntry.1.Id=1"
            "&SendMessageBatchRequestEntry.1.MessageBody=a&"
            + _ATTRIBUTES_SENT.replace("MessageAttribute.", "SendMessageBatchRequestEntry.1.MessageAttribute.")
            + "&SendMessageBatchRequestEntry.2.Id=2&SendMessageBatchRequestEntry.2.MessageBody=b"
            "&SendMessageBatchRequestEntry.2.DelaySeconds=0",
            {
                "QueueUrl": URL,
                "Entries": [
                    {"Id": "1", "MessageBody": "a", "MessageAttributes": _ATTRIBUTES},
                    {"Id": "2", "MessageBody": "b", "DelaySeconds": 0},
                ],
            },
        ),
        (
            (
                f"Action=ReceiveMessage&{_QUEUE}&AttributeName.1=All&MessageAttributeName.1=a&MessageAttributeName.2=b.%2A"
                "&MessageSystemAttributeName.1=SenderId&MaxNumberOfMessages=10&VisibilityTimeout=30&WaitTimeSeconds=20"
                "&ReceiveRequestAttemptId=r"
            ),
            {
                "QueueUrl": URL,
                "AttributeNames": ["All"],
                "MessageAttributeNames": ["a", "b.*"],
                "MessageSystemAttributeNames": ["SenderId"],
                "MaxNumberOfMessages": 10,
                "VisibilityTimeout": 30,
                "WaitTimeSeconds": 20,
                "ReceiveRequestAttemptId": "r",
            },
        ),
        (f"Action=DeleteMessage&{_QUEUE}&ReceiptHandle=h", {"QueueUrl": URL, "ReceiptHandle": "h"}),
        (
            (
                f"Action=DeleteMessageBatch&{_QUEUE}&DeleteMessageBatchRequestEntry.1.Id=1"
                "&DeleteMessageBatchRequestEntry.1.ReceiptHandle=h"
            ),
            {"QueueUrl": URL, "Entries": [{"Id": "1", "ReceiptHandle": "h"}]},
        ),
        (f"Action=DeleteMessageBatch&{_QUEUE}&Entries=", {"QueueUrl": URL, "Entries": []}),
        (
            f"Action=ChangeMessageVisibility&{_QUEUE}&ReceiptHandle=h&VisibilityTimeout=0",
            {"QueueUrl": URL, "ReceiptHandle": "h", "VisibilityTimeout": 0},
        ),
        (
            (
                f"Action=ChangeMessageVisibilityBatch&{_QUEUE}&ChangeMessageVisibilityBatchRequestEntry.1.Id=1"
                "&ChangeMessageVisibilityBatchRequestEntry.1.ReceiptHandle=h"
                "&ChangeMessageVisibilityBatchRequestEntry.1.VisibilityTimeout=0"
            ),
            {"QueueUrl": URL, "Entries": [{"Id": "1", "ReceiptHandle": "h", "VisibilityTimeout": 0}]},
        ),
        (f"Action=TagQueue&{_QUEUE}&Tag.1.Key=team&Tag.1.Value=a", {"QueueUrl": URL, "Tags": {"team": "a"}}),
        (f"Action=UntagQueue&{_QUEUE}&TagKey.1=team&TagKey.2=b", {"QueueUrl": URL, "TagKeys": ["team", "b"]}),
        (f"Action=ListQueueTags&{_QUEUE}", {"QueueUrl": URL}),
        (f"Action=ListDeadLetterSourceQueues&{_QUEUE}&MaxResults=1", {"QueueUrl": URL, "MaxResults": 1}),
        (
            "Action=StartMessageMoveTask&SourceArn=a&DestinationArn=b&MaxNumberOfMessagesPerSecond=5",
            {"SourceArn": "a", "DestinationArn": "b", "MaxNumberOfMessagesPerSecond": 5},
        ),
        ("Action=ListMessageMoveTasks&SourceArn=a", {"SourceArn": "a"}),
        ("Action=CancelMessageMoveTask&TaskHandle=t", {"TaskHandle": "t"}),
    ],
    ids=lambda value: value.partition("&")[0].partition("=")[2] if isinstance(value, str) else "",
)
def test_the_form_of_each_action_becomes_its_parameters(form: str, parameters: dict[str, Any]) -> None:
    """As the JSON protocol has them."""
    assert decode(form.encode()) == (form.partition("&")[0].removeprefix("Action="), parameters)


@pytest.mark.parametrize(
    ("fields", "parameters"),
    [
        ("AttributeName.3=c&AttributeName.1=a&AttributeName.10=d", {"AttributeNames": ["a", "c", "d"]}),
        ("AttributeName=All", {"AttributeNames": ["All"]}),
        ("Attribute.Name=DelaySeconds&Attribute.Value=5", {"Attributes": {"DelaySeconds": "5"}}),
        ("MessageAttributeNames.1=All", {"MessageAttributeNames": ["All"]}),
        ("Signature=x&AWSAccessKeyId=y&a.b.c.d.e.f.g=z&.=&=x&&QueueName", {"QueueName": ""}),
        ("QueueName=%F0%9F%90%87=%2B+é", {"QueueName": "🐇=+ é"}),
        ("QueueUrl.1=x&MaxResults.1=5", {}),
        ("MaxResults=-1", {"MaxResults": -1}),
    ],
)
def test_forms_of_old_clients_are_understood(fields: str, parameters: dict[str, Any]) -> None:
    """Gaps between numbers, a single element without one, kombu's names, and fields that no action has."""
    assert decode(f"Action=X&{fields}".encode()) == ("X", parameters)


@pytest.mark.parametrize(
    ("form", "code"),
    [
        ("", "MissingAction"),
        ("Action=", "MissingAction"),
        ("Action.1=ListQueues", "MissingAction"),
        ("Action=X&QueueName=%4", "MalformedQueryString"),
        ("Action=X&QueueName=%zz", "MalformedQueryString"),
        ("Action=X&QueueName=%FF", "MalformedQueryString"),
        ("Action=X&QueueName=%ED%A0%80", "MalformedQueryString"),
        ("Action=X&QueueName=a&QueueName=a", "MalformedQueryString"),
        ("Action=X&Action=Y", "MalformedQueryString"),
        ("Action=X" + "&a" * FIELDS_MAX, "MalformedQueryString"),
        ("Action=X&MaxResults=", "InvalidParameterValue"),
        ("Action=X&MaxResults=1.5", "InvalidParameterValue"),
        ("Action=X&MaxResults=%D9%A1", "InvalidParameterValue"),  # a digit of another script
        ("Action=X&MaxResults=" + "9" * 5_000, "InvalidParameterValue"),
        ("Action=X&Tag.1.Key=a&Tag.1.Value=b&Tag.2.Key=a&Tag.2.Value=c", "InvalidParameterValue"),
        ("Action=X&Tag.1.Key=a", "MissingParameter"),
        ("Action=X&Tag.1.Value=a", "MissingParameter"),
        ("Action=X&MessageAttribute.1.Value.DataType=String", "MissingParameter"),
        ("Action=X&TagKey.0=a", "MissingParameter"),
        ("Action=X&TagKey.01=a", "MissingParameter"),
        ("Action=X&TagKey.1=a&TagKey.x=b", "MissingParameter"),
        ("Action=X&TagKey." + "9" * 5_000 + "=a", "MissingParameter"),
        ("Action=X&TagKey.1.2=a", "MissingParameter"),
    ],
    ids=lambda value: value[:60],
)
def test_malformed_forms_are_refused(form: str, code: str) -> None:
    """With a short message and an error that blames the client."""
    with pytest.raises(SqsError) as refusal:
        decode(form.encode())
    assert (refusal.value.code, refusal.value.status, refusal.value.is_sender) == (code, 400, True)
    assert len(refusal.value.message) < 300


@given(st.binary(max_size=200) | st.text(alphabet="Attributename.Value=&%10MgTKy", max_size=200).map(str.encode))
def test_any_bytes_are_decoded_or_refused(form: bytes) -> None:
    """No other exception leaves the decoder."""
    with suppress(SqsError):
        action, parameters = decode(b"Action=SendMessageBatch&" + form)
        assert action == "SendMessageBatch"
        assert isinstance(parameters["Entries"], list)


def _parsed(document: bytes) -> ET.Element:
    """The root, with names that have no namespace."""
    root = ET.fromstring(document)  # noqa: S314 - our own answer
    for element in root.iter():
        assert element.tag.startswith(f"{{{NAMESPACE}}}")
        element.tag = element.tag.rpartition("}")[2]
    return root


def _outline(element: ET.Element) -> Any:
    """Elements as pairs of their name and their content, which is text or other elements."""
    return element.tag, [_outline(child) for child in element] or element.text


@pytest.mark.parametrize(
    ("action", "result", "elements"),
    [
        ("GetQueueUrl", {"QueueUrl": URL}, [("QueueUrl", URL)]),
        (
            "ListQueues",
            {"QueueUrls": ["a", "b"], "NextToken": "t"},
            [("QueueUrl", "a"), ("QueueUrl", "b"), ("NextToken", "t")],
        ),
        ("ListQueues", {}, None),
        ("ListDeadLetterSourceQueues", {"queueUrls": ["a"]}, [("QueueUrl", "a")]),
        ("GetQueueAttributes", {"Attributes": {"a": "1"}}, [("Attribute", [("Name", "a"), ("Value", "1")])]),
        ("ListQueueTags", {"Tags": {"a": "1"}}, [("Tag", [("Key", "a"), ("Value", "1")])]),
        (
            "SendMessageBatch",
            {
                "Successful": [{"Id": "1", "MessageId": "5"}],
                "Failed": [{"Id": "2", "SenderFault": True, "Code": "c"}, {"Id": "3", "SenderFault": False}],
            },
            [
                ("SendMessageBatchResultEntry", [("Id", "1"), ("MessageId", "5")]),
                ("BatchResultErrorEntry", [("Id", "2"), ("SenderFault", "true"), ("Code", "c")]),
                ("BatchResultErrorEntry", [("Id", "3"), ("SenderFault", "false")]),
            ],
        ),
        (
            "ReceiveMessage",
            {
                "Messages": [
                    {"Body": "x", "Attributes": {"SenderId": "s"}, "MessageAttributes": {"n": _ATTRIBUTES["n"]}},
                    {"Body": "y"},
                ]
            },
            [
                (
                    "Message",
                    [
                        ("Body", "x"),
                        ("Attribute", [("Name", "SenderId"), ("Value", "s")]),
                        (
                            "MessageAttribute",
                            [("Name", "n"), ("Value", [("DataType", "Binary"), ("BinaryValue", "AP8=")])],
                        ),
                    ],
                ),
                ("Message", [("Body", "y")]),
            ],
        ),
        (
            "ListMessageMoveTasks",
            {"Results": [{"Status": "RUNNING", "StartedTimestamp": 5}]},
            [("ListMessageMoveTasksResultEntry", [("Status", "RUNNING"), ("StartedTimestamp", "5")])],
        ),
    ],
)
def test_results_become_xml(action: str, result: dict[str, Any], elements: Any) -> None:
    """Lists and maps are repeated elements without one around them."""
    root = _parsed(encode(action, result, "r-1"))
    metadata = ("ResponseMetadata", [("RequestId", "r-1")])
    assert _outline(root) == (f"{action}Response", [(f"{action}Result", elements), metadata])


@pytest.mark.parametrize(
    "action",
    [
        "ChangeMessageVisibility",
        "DeleteMessage",
        "DeleteQueue",
        "PurgeQueue",
        "SetQueueAttributes",
        "TagQueue",
        "UntagQueue",
    ],
)
def test_actions_without_a_result_have_no_element_for_it(action: str) -> None:
    """Only the id of the request."""
    assert _outline(_parsed(encode(action, {}, "r"))) == (
        f"{action}Response",
        [("ResponseMetadata", [("RequestId", "r")])],
    )


def test_errors_become_xml() -> None:
    """With the code, and the party that is to blame."""
    root = _parsed(encode_error(SqsError("QueueDoesNotExist", "no <queue> & more"), "r"))
    content = [
        ("Type", "Sender"),
        ("Code", "AWS.SimpleQueueService.NonExistentQueue"),
        ("Message", "no <queue> & more"),
        ("Detail", None),
    ]
    assert _outline(root) == ("ErrorResponse", [("Error", content), ("RequestId", "r")])
    assert _parsed(encode_error(SqsError("InternalFailure", ""), "r")).findtext("Error/Type") == "Receiver"


@given(st.text())
def test_text_survives_xml(body: str) -> None:
    """All of it but characters that XML does not have, in place of which U+FFFD stands."""
    received = _parsed(encode("ReceiveMessage", {"Messages": [{"Body": body}]}, "r")).findtext(".//Body")
    kept = "".join(char if char in "\t\n\r" or " " <= char not in "\ufffe\uffff" else "\ufffd" for char in body)
    assert received == kept


def test_markup_and_line_ends_survive_xml() -> None:
    """Also what would be an entity, the end of a section, or half of a surrogate pair."""
    body = " <!DOCTYPE a [<!ENTITY b 'c'>]>&b;]]>\r\n\r\t\N{RABBIT} "
    document = encode("ReceiveMessage", {"Messages": [{"Body": body + "\0\x1b\ud800\uffff"}]}, "r")
    assert _parsed(document).findtext(".//Body") == body + "\ufffd" * 4


# -- the query protocol at the endpoint ------------------------------------------------------------


FORM = "application/x-www-form-urlencoded; charset=utf-8"


def send(web: Web, path: str, action: str, **fields: str) -> Reply:
    """Send a form; `Attribute__1__Name=` is the field `Attribute.1.Name`."""
    form = {"Action": action, "Version": "2012-11-05"} | {
        name.replace("__", "."): text for name, text in fields.items()
    }
    reply = web.request("POST", path, urlencode(form).encode(), signed("x") | {"Content-Type": FORM})
    assert reply.headers["Content-Type"] == "text/xml"
    assert f"<RequestId>{reply.headers['x-amzn-RequestId']}</RequestId>" in reply.body.decode()
    return reply


def text_of(reply: Reply, name: str) -> list[str]:
    """The text of the elements with this name."""
    return re.findall(f"<{name}>([^<]*)</{name}>", reply.body.decode())


def test_older_clients_send_forms_and_read_xml(web: Web) -> None:
    """From the creation of a queue to the deletion of a message."""
    created = send(
        web, "/", "CreateQueue", QueueName="mail", Attribute__1__Name="DelaySeconds", Attribute__1__Value="0"
    )
    [url] = text_of(created, "QueueUrl")
    entries = {"SendMessageBatchRequestEntry__1__Id": "x", "SendMessageBatchRequestEntry__1__MessageBody": "<a>"}
    sent = send(web, "/", "SendMessageBatch", QueueUrl=url, **entries)
    assert (text_of(sent, "Id"), text_of(sent, "MessageId")) == (["x"], [message_id_of(1)])
    received = send(web, "/", "ReceiveMessage", QueueUrl=url, MaxNumberOfMessages="10", AttributeName__1="All")
    assert text_of(received, "Body") == ["&lt;a&gt;"]
    [handle] = text_of(received, "ReceiptHandle")
    assert send(web, "/", "DeleteMessage", QueueUrl=url, ReceiptHandle=handle).status == 200
    assert web.send("GET", "/jobs/1").json["status"] == "CONCLUDED"


def test_the_url_of_a_request_can_name_the_queue(web: Web) -> None:
    """If the form does not."""
    web.given_jobs(queue="é b", payload="a")
    path = text_of(send(web, "/", "ListQueues"), "QueueUrl")[0].partition(str(web.port))[2]
    assert text_of(send(web, path, "ReceiveMessage"), "Body") == ["a"]


def test_errors_are_xml_as_well(web: Web) -> None:
    """Whether they are found in the form or by the endpoint."""
    for action, fields, code in (
        ("SendMessage", {"QueueUrl": "nowhere", "MessageBody": "a"}, "AWS.SimpleQueueService.NonExistentQueue"),
        ("ReceiveMessage", {"QueueUrl": "nowhere", "MaxNumberOfMessages": "x"}, "InvalidParameterValue"),
        ("SetQueueAttributes", {"QueueUrl": "nowhere"}, "AWS.SimpleQueueService.NonExistentQueue"),
        ("SetQueueAttributes", {"AttributeName__1": "a", "Attribute__1__Name": "a", "Attribute__1__Value__b": "a"}, ""),
        ("Sleep", {}, "InvalidAction"),
        ("", {}, "MissingAction"),
    ):
        reply = send(web, "/", action, **fields)
        assert reply.status == 400
        assert code in text_of(reply, "Code")[0]
        assert text_of(reply, "Type") == ["Sender"]
