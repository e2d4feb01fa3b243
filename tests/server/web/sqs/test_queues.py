"""Queues of SQS: their names, URLs, attributes and tags."""

from __future__ import annotations

import time
from ipaddress import ip_network
from typing import Any

import pytest
from werkzeug.test import Client

from cqueue.server.web.http.connection import set_client_address
from cqueue.server.web.sqs.messages import message_id_of
from cqueue.server.web.sqs.queue_attributes import QueueUrls, arn_of, name_in_arn, name_in_url
from tests.server.web.conftest import given_app
from tests.server.web.sqs.client import URL, SqsClient, SqsFailure

ARN = "arn:aws:sqs:eu-west-1:000000000000"


def test_a_queue_has_the_defaults_of_sqs(sqs: SqsClient) -> None:
    """Not those of cqueue: a message is delivered until its retention ends."""
    url = sqs.given_queue()
    attributes = sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])["Attributes"]
    for name in ("CreatedTimestamp", "LastModifiedTimestamp"):
        assert abs(int(attributes.pop(name)) - time.time()) < 60
    assert attributes == {
        "QueueArn": f"{ARN}:mail",
        "VisibilityTimeout": "30",
        "DelaySeconds": "0",
        "ReceiveMessageWaitTimeSeconds": "0",
        "MessageRetentionPeriod": "345600",
        "MaximumMessageSize": "1048576",
        "SqsManagedSseEnabled": "false",
        "ApproximateNumberOfMessages": "0",
        "ApproximateNumberOfMessagesNotVisible": "0",
        "ApproximateNumberOfMessagesDelayed": "0",
    }
    assert sqs.web.send("GET", "/queues/mail").json["settings"]["max_attempts"] == 1_000


def test_attributes_count_messages(sqs: SqsClient) -> None:
    """The visible ones, those that consumers hold, and the delayed ones."""
    url = sqs.given_queue()
    for delay in (0, 0, 0, 5):
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a", DelaySeconds=delay)
    sqs.receive(url, MaxNumberOfMessages=1)
    names = [f"ApproximateNumberOfMessages{kind}" for kind in ("", "NotVisible", "Delayed")]
    counts = sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=names)["Attributes"]
    assert [counts[name] for name in names] == ["2", "1", "1"]


def test_creating_a_queue_again_returns_its_url(sqs: SqsClient, wording) -> None:
    """If the attributes in the request are the same. Others are an error that names one."""
    url = sqs.given_queue(VisibilityTimeout="60", DelaySeconds="0")
    assert url == f"http://127.0.0.1:{sqs.web.port}/000000000000/mail"
    for same in ({}, {"VisibilityTimeout": "60"}, {"MaximumMessageSize": "1048576"}):
        assert sqs.given_queue(**same) == url
    for other in ({"VisibilityTimeout": "61"}, {"Policy": "{}"}):
        with pytest.raises(SqsFailure) as failure:
            sqs.given_queue(**other)
        assert str(failure.value) == wording
        assert (failure.value.type, failure.value.code) == ("QueueNameExists", "QueueAlreadyExists")


def test_a_queue_of_other_clients_can_be_created(sqs: SqsClient) -> None:
    """If it only exists because of its jobs. It gets the attributes in the request, and keeps the jobs."""
    sqs.web.given_jobs(queue="mail")
    url = sqs.given_queue(VisibilityTimeout="60")
    assert sqs.web.send("GET", "/queues/mail").json["settings"]["lease_seconds"] == 60
    assert len(sqs.receive(url)) == 1


@pytest.mark.parametrize("name", ["", "a b", "a.b", "n" * 81, "a.fifo", "é", "a/b"])
def test_an_invalid_name_is_refused(sqs: SqsClient, name: str) -> None:
    """Names of FIFO queues also need an attribute."""
    with pytest.raises(SqsFailure) as failure:
        sqs.given_queue(name)
    assert failure.value.code == ("InvalidParameterValue" if name else "MissingParameter")


def test_a_fifo_queue_has_a_name_of_its_kind(sqs: SqsClient, wording) -> None:
    """As on AWS."""
    with pytest.raises(SqsFailure) as failure:
        sqs.given_queue("mail", FifoQueue="true")
    assert str(failure.value) == wording
    assert failure.value.code == "InvalidParameterValue"


@pytest.mark.parametrize("url", ["{url}", "https://sqs.eu-west-1.amazonaws.com/123456789012/{name}", "{name}"])
def test_a_queue_is_identified_by_its_name(sqs: SqsClient, url: str) -> None:
    """Whatever host and account are in front of it."""
    sqs.given_queue()
    own = sqs.call("GetQueueUrl", QueueName="mail")["QueueUrl"]
    assert sqs.call("SendMessage", QueueUrl=url.format(url=own, name="mail"), MessageBody="a")[
        "MessageId"
    ] == message_id_of(1)


def test_a_name_that_sqs_does_not_allow_is_escaped_in_the_url(sqs: SqsClient) -> None:
    """Other clients can make such queues."""
    sqs.web.given_jobs(queue="é b")
    [url] = sqs.call("ListQueues")["QueueUrls"]
    assert url.endswith("/000000000000/%C3%A9%20b")
    assert len(sqs.receive(url)) == 1


@pytest.mark.parametrize(
    "action", ["GetQueueAttributes", "ReceiveMessage", "PurgeQueue", "DeleteQueue", "ListQueueTags", "DeleteMessage"]
)
def test_a_queue_that_does_not_exist_is_an_error(sqs: SqsClient, action: str, wording) -> None:
    """No action creates it by the way."""
    with pytest.raises(SqsFailure) as failure:
        sqs.call(action, QueueUrl="http://localhost/000000000000/nowhere", ReceiptHandle="1.1")
    assert str(failure.value) == wording
    assert (failure.value.type, failure.value.code) == (
        "QueueDoesNotExist",
        "AWS.SimpleQueueService.NonExistentQueue",
    )
    assert "QueueUrls" not in sqs.call("ListQueues")


def test_queues_are_listed_by_prefix_and_in_pages(sqs: SqsClient) -> None:
    """Sorted by name. A client that asks for no pages gets no token."""
    for name in ("b", "a", "ab", "abc", "ac", "B"):
        sqs.given_queue(name)

    def listed(**parameters: object) -> list[str]:
        return [url.rpartition("/")[2] for url in sqs.call("ListQueues", **parameters).get("QueueUrls", [])]

    assert listed(QueueNamePrefix="") == ["B", "a", "ab", "abc", "ac", "b"]
    assert listed(QueueNamePrefix="ab") == ["ab", "abc"]
    for prefix in ("x", "\0", "\ue000", "a-"):
        assert listed(QueueNamePrefix=prefix) == []
    page = sqs.call("ListQueues", QueueNamePrefix="a", MaxResults=3)
    assert len(page["QueueUrls"]) == 3
    assert listed(QueueNamePrefix="a", MaxResults=3, NextToken=page["NextToken"]) == ["ac"]
    assert "NextToken" not in sqs.call("ListQueues", QueueNamePrefix="ab", MaxResults=2)
    with pytest.raises(SqsFailure, match="NextToken"):
        listed(NextToken="!")


# -- attributes and tags -------------------------------------------------------------------------------


def test_attributes_can_be_changed(sqs: SqsClient, wording) -> None:
    """Those without a setting in cqueue are kept and shown. An empty text removes them."""
    url = sqs.given_queue()
    changes = {"VisibilityTimeout": "0", "MaximumMessageSize": "1024", "KmsMasterKeyId": "key", "Policy": '{"a": 1}'}
    assert sqs.call("SetQueueAttributes", QueueUrl=url, Attributes=changes) == {}
    wanted = {"QueueUrl": url, "AttributeNames": [*changes]}
    assert sqs.call("GetQueueAttributes", **wanted)["Attributes"] == changes
    sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"KmsMasterKeyId": "", "Policy": ""})
    assert set(sqs.call("GetQueueAttributes", **wanted)["Attributes"]) == {"VisibilityTimeout", "MaximumMessageSize"}
    with pytest.raises(SqsFailure) as raised:
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a" * 1025)
    assert str(raised.value) == wording


@pytest.mark.parametrize(
    ("name", "value", "code"),
    [
        ("Unknown", "1", "InvalidAttributeName"),
        ("ApproximateNumberOfMessages", "1", "InvalidAttributeName"),
        ("FifoQueue", "false", "InvalidAttributeName"),
        ("ContentBasedDeduplication", "true", "InvalidAttributeName"),
        ("VisibilityTimeout", "x", "InvalidAttributeValue"),
        ("VisibilityTimeout", "86401", "InvalidAttributeValue"),
        ("VisibilityTimeout", "-1", "InvalidAttributeValue"),
        ("MaximumMessageSize", "1023", "InvalidAttributeValue"),
        ("SqsManagedSseEnabled", "yes", "InvalidAttributeValue"),
        ("Policy", "x" * 16_385, "InvalidAttributeValue"),
    ],
)
def test_an_invalid_attribute_is_refused(sqs: SqsClient, name: str, value: str, code: str) -> None:
    """When a queue is created, and later."""
    for action in ("CreateQueue", "SetQueueAttributes"):
        with pytest.raises(SqsFailure, match=name) as failure:
            sqs.call(action, QueueName="mail", QueueUrl=sqs.given_queue("other"), Attributes={name: value})
        assert failure.value.code == code


def test_a_queue_has_tags(sqs: SqsClient) -> None:
    """They are labels of the queue. Other labels of the endpoint are no tags."""
    url = sqs.call("CreateQueue", QueueName="mail", tags={"team": "mail"})["QueueUrl"]
    sqs.call("TagQueue", QueueUrl=url, Tags={"env": "test", "empty": ""})
    assert sqs.call("ListQueueTags", QueueUrl=url) == {"Tags": {"team": "mail", "env": "test", "empty": ""}}
    sqs.call("UntagQueue", QueueUrl=url, TagKeys=["team", "empty", "aws:CreatedTimestamp", "none"])
    assert sqs.call("ListQueueTags", QueueUrl=url) == {"Tags": {"env": "test"}}
    names = ["CreatedTimestamp"]
    assert sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=names)["Attributes"]
    for tags in ({"aws:x": ""}, {"": "a"}, {"a": "b" * 257}, {str(number): "" for number in range(50)}):
        with pytest.raises(SqsFailure, match="Tags"):
            sqs.call("TagQueue", QueueUrl=url, Tags=tags)


# -- delete --------------------------------------------------------------------------------------------


def test_purging_deletes_held_messages_as_well(sqs: SqsClient) -> None:
    """Their handles delete nothing any more, without an error."""
    url = sqs.given_queue()
    for delay in (0, 0, 5):
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a", DelaySeconds=delay)
    handle = sqs.receive(url, MaxNumberOfMessages=1)[0]["ReceiptHandle"]
    for _ in range(2):
        sqs.call("PurgeQueue", QueueUrl=url)
        assert sqs.web.send("GET", "/jobs/stats").json["total"] == 0
    assert sqs.call("DeleteMessage", QueueUrl=url, ReceiptHandle=handle) == {}


def test_a_queue_is_deleted_with_its_messages(sqs: SqsClient) -> None:
    """Also with those that consumers hold."""
    url = sqs.given_queue()
    for _ in range(2):
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    sqs.receive(url, MaxNumberOfMessages=1)
    assert sqs.call("DeleteQueue", QueueUrl=url) == {}
    assert "QueueUrls" not in sqs.call("ListQueues")
    with pytest.raises(SqsFailure):
        sqs.call("SendMessage", QueueUrl=url, MessageBody="a")


def test_a_queue_that_a_job_has_created_is_deleted(sqs: SqsClient) -> None:
    """It ends with its last job."""
    sqs.web.given_jobs(queue="jobs")
    assert sqs.call("DeleteQueue", QueueUrl="jobs") == {}
    assert "QueueUrls" not in sqs.call("ListQueues")


def test_permissions_of_queues_are_not_supported(sqs: SqsClient) -> None:
    """Tokens have them."""
    with pytest.raises(SqsFailure) as failure:
        sqs.call("AddPermission", QueueUrl=URL, Label="x", AWSAccountIds=["1"], Actions=["*"])
    assert failure.value.code == "AWS.SimpleQueueService.UnsupportedOperation"


# -- URLs of queues --------------------------------------------------------------------------------


PROXIES = ("10.0.0.5",)


def url_for(peer: str, **headers: str) -> str:
    """The URL of the queue `mail` for a request over http with `Host: inner:3000`, from this address."""
    environ: dict[str, Any] = {"wsgi.url_scheme": "http", "HTTP_HOST": "inner:3000", "REMOTE_ADDR": peer}
    environ |= {f"HTTP_{name.upper()}": text for name, text in headers.items()}
    set_client_address(environ, [ip_network(proxy) for proxy in PROXIES])
    return QueueUrls(PROXIES).of(environ, "mail")


@pytest.mark.parametrize(
    ("headers", "origin"),
    [
        ({}, "http://inner:3000"),
        ({"x_forwarded_proto": "https"}, "https://inner:3000"),
        ({"x_forwarded_proto": "https", "x_forwarded_host": "sqs.example"}, "https://sqs.example"),
        ({"x_forwarded_proto": "HTTPS, http", "x_forwarded_host": "a.example, b.example"}, "https://a.example"),
        ({"forwarded": 'for=1.2.3.4;proto=https;host="a.example:8443", for=10.0.0.5'}, "https://a.example:8443"),
        ({"x_forwarded_proto": "gopher", "x_forwarded_host": "a/b"}, "http://inner:3000"),
    ],
)
def test_a_trusted_proxy_names_the_host_of_the_request(headers: dict[str, str], origin: str) -> None:
    """Also if it reports no client, or one that looks like itself. Other clients could name any host."""
    for client in ({}, {"x_forwarded_for": "10.0.0.5"}, {"x_forwarded_for": "1.2.3.4"}):
        assert url_for("10.0.0.5", **headers, **client) == f"{origin}/000000000000/mail"
    assert url_for("10.0.0.6", **headers) == "http://inner:3000/000000000000/mail"


def test_a_url_can_be_made_without_the_header_host() -> None:
    """HTTP/1.0 does not require it: then it is the address of the node."""
    environ = {"wsgi.url_scheme": "http", "SERVER_NAME": "127.0.0.1", "SERVER_PORT": "3000"}
    assert QueueUrls(()).of(environ, "é") == "http://127.0.0.1:3000/000000000000/%C3%A9"


def test_a_queue_is_found_in_urls_and_arns() -> None:
    """By the last part of each."""
    assert name_in_url("https://sqs.eu-west-1.amazonaws.com/123456789012/mail%20b") == "mail b"
    assert name_in_url("mail") == "mail"
    assert name_in_arn(arn_of({}, "mail")) == "mail"
    assert arn_of({}, "mail") == "arn:aws:sqs:us-east-1:000000000000:mail"
    for other in ("mail", "arn:aws:sns:us-east-1:1:mail", None, 1):
        assert name_in_arn(other) is None


def test_only_urls_of_queues_belong_to_the_endpoint() -> None:
    """An account has twelve digits."""
    with given_app() as app:
        client = Client(app)
        for path, status in (("/000000000000/a", 400), ("/00000000000/a", 404), ("/000000000000/a/b", 404)):
            assert client.post(path).status_code == status
