"""Errors as SDKs need them: type, code and status, whatever part of cqueue they come from."""

from __future__ import annotations

import socket

import pytest
from werkzeug.test import Client

from cqueue.server.node import ipc
from cqueue.server.web.http.problems import KINDS
from cqueue.server.web.replica.link import HELD_FACTOR, ReplicaLink
from cqueue.server.web.sqs import errors
from tests.server.web.conftest import given_app
from tests.server.web.sqs.client import SqsClient, SqsFailure
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web

SEND = {"QueueUrl": "mail", "MessageBody": "a"}


@pytest.mark.parametrize(
    ("outcome", "code", "retry_after_s"),
    [
        (ipc.UNAVAILABLE, "no_leader", "1"),
        (ipc.UNAVAILABLE, "not_upgraded", "5"),
        (ipc.UNAVAILABLE, "disk_full", "5"),
        (ipc.UNKNOWN, "outcome_unknown", None),
    ],
)
def test_an_error_that_a_retry_resolves_has_the_status_503(
    sqs: SqsClient, replica: StandInReplica, outcome: int, code: str, retry_after_s: str | None
) -> None:
    """SDKs then send the request again. A message is added once, because all tries have the same id."""
    sqs.given_queue()
    sqs.call("SendMessage", **SEND)
    replica.failure = outcome, ipc.Failure(code, "some-detail", int(retry_after_s or 0))
    with pytest.raises(SqsFailure, match="some-detail") as failure:
        sqs.call("SendMessage", **SEND)
    assert (failure.value.status, failure.value.type, failure.value.fault) == (503, "ServiceUnavailable", "Receiver")
    assert failure.value.headers.get("Retry-After") == retry_after_s


def test_a_message_at_a_full_quota_is_refused_with_the_name_of_the_quota(sqs: SqsClient, web: Web, wording) -> None:
    """SDKs try again, as the quota may have room by then."""
    sqs.given_queue()
    web.send("PUT", "/quotas/m*", {"max_bytes": 4_000})
    sqs.call("SendMessage", **SEND)
    with pytest.raises(SqsFailure) as failure:
        sqs.call("SendMessage", **SEND)
    assert str(failure.value) == wording
    assert (failure.value.status, failure.value.type) == (503, "ServiceUnavailable")


def test_no_more_queues_is_a_limit(sqs: SqsClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """SDKs do not try again."""
    monkeypatch.setattr("cqueue.server.core.types.constants.QUEUES_MAX", 0)
    with pytest.raises(SqsFailure) as failure:
        sqs.given_queue()
    assert (failure.value.status, failure.value.code) == (403, "OverLimit")


def test_an_unexpected_error_has_the_status_500(own_web: Web) -> None:
    """The log has it under the request id; the client sees neither a traceback nor HTML."""
    sqs = SqsClient(own_web)
    own_web.replica.garbage = b"\xc1"
    with pytest.raises(SqsFailure) as failure:
        sqs.call("ListQueues")
    assert (failure.value.status, failure.value.code) == (500, "InternalFailure")
    assert failure.value.headers["x-amzn-RequestId"] in failure.value.message
    assert f"request_id={failure.value.headers['x-amzn-RequestId']}" in sqs.web.log


def test_the_request_id_is_that_of_the_client(sqs: SqsClient) -> None:
    """If it sends one, as on other routes."""
    for action in ("ListQueues", "Nothing"):
        assert sqs.send(action, {}, X_Request_Id="mine").headers["x-amzn-RequestId"] == "mine"


@pytest.mark.parametrize(
    ("headers", "body", "code"),
    [
        ({}, b"{}", "MissingAction"),
        ({"Content-Type": "text/plain"}, b"Action=ListQueues", "MissingAction"),
        ({"X-Amz-Target": "AmazonSQS.Sleep"}, b"{}", "InvalidAction"),
        ({"X-Amz-Target": "AmazonSQS.ListQueues"}, b"{", "InvalidParameterValue"),
        ({"X-Amz-Target": "AmazonSQS.ListQueues"}, b'{"QueueNamePrefix": "\\ud800"}', "InvalidParameterValue"),
        ({"X-Amz-Target": "AmazonSQS.ListQueues"}, b'{"QueueNamePrefix": 1}', "InvalidParameterValue"),
    ],
)
def test_a_request_that_is_not_understood_gets_an_error_of_sqs(
    web: Web, headers: dict[str, str], body: bytes, code: str
) -> None:
    """400, and the code in the header."""
    reply = web.request("POST", "/", body, headers)
    assert (reply.status, reply.headers["x-amzn-query-error"]) == (400, f"{code};Sender")


def test_parameters_in_the_query_string_are_refused(web: Web) -> None:
    """A signature in the URL would get into logs of proxies."""
    target = {"X-Amz-Target": "AmazonSQS.ListQueues"}
    reply = web.request("POST", "/?X-Amz-Credential=cqueue_secret%2F20260102&X-Amz-Signature=0f", b"{}", target)
    assert (reply.status, reply.headers["x-amzn-query-error"]) == (400, "InvalidParameterValue;Sender")
    assert b"secret" not in reply.body
    assert "cqueue_secret" not in web.log


def test_a_body_that_ends_early_is_refused(web: Web) -> None:
    """It is not JSON."""
    with socket.create_connection(("127.0.0.1", web.port), timeout=30) as connection:
        connection.sendall(
            b"POST / HTTP/1.1\r\nHost: x\r\nX-Amz-Target: AmazonSQS.ListQueues\r\nContent-Length: 9\r\n\r\n{}"
        )
        connection.shutdown(socket.SHUT_WR)
        assert connection.makefile("rb").read().startswith(b"HTTP/1.1 400 ")


def test_every_error_of_cqueue_has_a_type() -> None:
    """Retries help with those that have the status 503, and with `RequestThrottled`; others are final."""
    for code, kind in KINDS.items():
        refusal = errors.of(errors.Problem(code, "detail"))
        may_retry = kind.retry_after_s is not None or kind.status == 504
        if code not in {"too_many_failures", "too_many_requests"}:
            assert (refusal.status == 503) == may_retry, code


def test_an_overloaded_node_refuses_new_work_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the status 503, and not requests about messages that a consumer holds."""
    with given_app() as app:
        client = Client(app)

        def call(action: str) -> int:
            headers = {"X-Amz-Target": f"AmazonSQS.{action}"}
            return client.post("/", json={"QueueUrl": "nowhere", "ReceiptHandle": "1.1"}, headers=headers).status_code

        monkeypatch.setattr(ReplicaLink, "is_behind", lambda _, factor=1: factor == 1)
        assert [call(action) for action in ("ReceiveMessage", "ListQueues", "DeleteMessage")] == [503, 503, 400]
        monkeypatch.setattr(ReplicaLink, "is_behind", lambda _, factor=1: factor <= HELD_FACTOR)
        assert call("DeleteMessage") == 503


def test_a_page_of_another_origin_can_call_no_action() -> None:
    """Also with a form, which browsers send without asking the node first."""
    with given_app() as app:
        for media in ("application/x-www-form-urlencoded", "text/plain", "application/x-amz-json-1.0"):
            for path in ("/", "/000000000000/mail"):
                reply = Client(app).post(
                    path,
                    data=b"Action=CreateQueue&QueueName=mail",
                    content_type=media,
                    headers={"Origin": "https://other.example", "Host": "localhost"},
                )
                assert (reply.status_code, b"AccessDenied" in reply.data) == (403, True)
