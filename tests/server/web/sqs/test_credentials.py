"""Who may call an action: the access key id is the token, and the signature is not checked."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cqueue.server.web.auth.authenticator import bearer_of
from cqueue.server.web.auth.principal import ROLES
from cqueue.server.web.sqs.endpoint import ACTIONS
from tests.server.web.callers import Callers, SecuredApp, given_secured_app, given_secured_app_with_replica
from tests.server.web.sqs.client import signed
from tests.server.web.stand_in_replica import StandInReplica
from tests.support import eventually

ROLES_OF = {
    "producer": {"SendMessage", "SendMessageBatch"},
    "consumer": {
        "ReceiveMessage",
        "DeleteMessage",
        "DeleteMessageBatch",
        "ChangeMessageVisibility",
        "ChangeMessageVisibilityBatch",
    },
    "viewer": {
        "GetQueueUrl",
        "ListQueues",
        "GetQueueAttributes",
        "ListQueueTags",
        "ListDeadLetterSourceQueues",
        "ListMessageMoveTasks",
    },
}
"""Actions by the role that is for them. Those of viewers are for all, and the others for operators."""


@pytest.fixture
def callers(tmp_path: Path) -> Callers:
    """One caller of each role, and one for some queues."""
    callers = Callers(tmp_path)
    for role in ROLES:
        callers.add(role, role)
    callers.add("mailer", "producer", "consumer", queues=("mail*",))
    return callers


@pytest.fixture
def secured(callers: Callers, own_replica: StandInReplica) -> Iterator[SecuredApp]:
    """An application with authentication."""
    with given_secured_app_with_replica(callers, own_replica) as secured:
        yield secured


def call(secured: SecuredApp, name: str | None, action: str, **parameters: Any) -> tuple[int, str, Any]:
    """The status, the error code and the body of the response to a caller; None: a request without a signature."""
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Host": "localhost"}
    headers |= {} if name is None else signed(secured.callers.secrets.get(name, name))
    reply = secured.call(None, "POST", "/", parameters, headers)
    return reply.status_code, reply.headers.get("x-amzn-query-error", "").partition(";")[0], json.loads(reply.data)


@pytest.mark.parametrize("role", ROLES)
def test_each_action_accepts_exactly_its_roles(callers: Callers, tmp_path: Path, role: str) -> None:
    """Operators and admins may call all of them."""
    others = {"canceller": ROLES_OF["viewer"], "scheduler": ROLES_OF["viewer"], "monitor": set(), "backup": set()}
    allowed = others.get(role, ROLES_OF["viewer"] | (ROLES_OF.get(role) or ACTIONS.keys()))
    with given_secured_app(callers, tmp_path / "missing.sock") as secured:
        refused = {action for action in ACTIONS if call(secured, role, action)[1] == "AccessDenied"}
    assert refused == ACTIONS.keys() - allowed


@pytest.mark.parametrize(
    ("name", "code"), [(None, "MissingAuthenticationToken"), ("AKIAIOSFODNN7EXAMPLE", "InvalidClientTokenId")]
)
def test_a_request_without_a_valid_token_is_refused(secured: SecuredApp, name: str | None, code: str) -> None:
    """403, which SDKs do not retry, also once there were too many wrong ones."""
    for _ in range(12):
        status, found, body = call(secured, name, "ListQueues")
        assert (status, found) == (403, code)
        assert "AKIA" not in body["message"]


def test_a_caller_uses_and_sees_only_its_queues(secured: SecuredApp) -> None:
    """As on the other routes."""
    for name in ("mail", "mail-2", "pay"):
        assert call(secured, "operator", "CreateQueue", QueueName=name)[0] == 200
    _, _, page = call(secured, "mailer", "ListQueues")
    assert [url.rpartition("/")[2] for url in page["QueueUrls"]] == ["mail", "mail-2"]
    assert call(secured, "mailer", "SendMessage", QueueUrl="mail", MessageBody="a")[0] == 200
    assert call(secured, "operator", "SendMessage", QueueUrl="pay", MessageBody="a")[0] == 200
    for action in ("SendMessage", "ReceiveMessage", "GetQueueAttributes", "ChangeMessageVisibility"):
        refused = call(secured, "mailer", action, QueueUrl="pay", MessageBody="a", ReceiptHandle="2.1")
        assert refused[:2] == (403, "AccessDenied")
    [message] = call(secured, "operator", "ReceiveMessage", QueueUrl="pay")[2]["Messages"]
    # The handle of another queue deletes nothing.
    assert call(secured, "mailer", "DeleteMessage", QueueUrl="mail", ReceiptHandle=message["ReceiptHandle"])[0] == 200
    assert (
        secured.call("operator", "GET", f"/jobs/{int(message['MessageId'][-12:])}").get_json()["status"]
        == "IN_PROGRESS"
    )


def test_operators_are_audited_without_their_token(secured: SecuredApp, caplog: pytest.LogCaptureFixture) -> None:
    """With the action, its queue and the outcome. Actions of others are not."""
    with caplog.at_level(logging.DEBUG):
        call(secured, "operator", "CreateQueue", QueueName="mail")
        call(secured, "producer", "DeleteQueue", QueueUrl="mail")
        call(secured, "producer", "SendMessage", QueueUrl="mail", MessageBody="a")
    lines = [record.getMessage() for record in caplog.records if record.name == "cqueue.audit"]
    assert [line.partition(" address=")[0] for line in lines] == [
        "operator_acted who=operator what='POST / CreateQueue mail' outcome=200",
        "operator_acted who=producer what='POST / DeleteQueue' outcome=403",
    ]
    assert not any(secret in caplog.text for secret in secured.callers.secrets.values())


@pytest.mark.parametrize(("action", "status"), [("ListQueues", 403), ("ReceiveMessage", 503)])
def test_the_rate_limit_of_a_caller_makes_sdks_wait(callers: Callers, tmp_path: Path, action: str, status: int) -> None:
    """They retry after the code `RequestThrottled`. Celery receives again only after a 503."""
    with given_secured_app(callers, tmp_path / "missing.sock", request_rate=1) as secured:
        codes = {call(secured, "consumer", action)[:2] for _ in range(3)}
    assert (status, "RequestThrottled") in codes


@pytest.mark.parametrize("action", [name for name, action in ACTIONS.items() if action.holds])
def test_a_consumer_can_end_its_messages_beyond_the_rate_limit(callers: Callers, tmp_path: Path, action: str) -> None:
    """Otherwise a message whose work is done would be delivered again."""
    with given_secured_app(callers, tmp_path / "missing.sock", request_rate=1) as secured:
        assert "RequestThrottled" not in {call(secured, "consumer", action)[1] for _ in range(3)}


def test_a_move_task_ends_with_the_token_of_its_caller(callers: Callers, own_replica: StandInReplica) -> None:
    """Its other messages stay where they are."""
    before = callers.path.read_text()
    callers.add("leaver", "operator")
    with given_secured_app_with_replica(callers, own_replica) as secured:
        arn = "arn:aws:sqs:eu-west-1:000000000000:dead"
        policy = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
        call(secured, "admin", "CreateQueue", QueueName="dead")
        call(secured, "admin", "CreateQueue", QueueName="mail", Attributes={"RedrivePolicy": policy})
        for _ in range(5):
            call(secured, "admin", "SendMessage", QueueUrl="dead", MessageBody="a")
        start = {"SourceArn": arn, "DestinationArn": arn.replace("dead", "mail"), "MaxNumberOfMessagesPerSecond": 1}
        assert call(secured, "leaver", "StartMessageMoveTask", **start)[0] == 200

        def task() -> Any:
            return call(secured, "admin", "ListMessageMoveTasks", SourceArn=arn)[2]["Results"][0]

        eventually(lambda: task()["ApproximateNumberOfMessagesMoved"] == 1)
        callers.path.write_text(before)
        assert secured.access.renew(with_keys=False)
        eventually(lambda: task()["Status"] == "FAILED")
        assert task()["FailureReason"] == "InvalidClientTokenId"
        assert task()["ApproximateNumberOfMessagesMoved"] < 5


@pytest.mark.parametrize(
    ("headers", "token"),
    [
        (signed("cqueue_a-b_c"), "Bearer cqueue_a-b_c"),
        (signed("cqueue_a") | {"X-Amz-Security-Token": "of.aws"}, "Bearer cqueue_a"),
        (signed("x") | {"X-Amz-Security-Token": "a.jw.t"}, "Bearer a.jw.t"),
        ({"Authorization": "Bearer cqueue_a"}, "Bearer cqueue_a"),
        ({}, None),
    ],
)
def test_the_token_is_the_access_key_or_the_session_token(headers: dict[str, str], token: str | None) -> None:
    """A JWT is too long for an access key id in some SDKs."""
    environ = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in headers.items()}
    assert bearer_of(environ) == token
