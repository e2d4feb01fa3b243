"""Dead-letter queues: where messages go that are received too often, and how they get back."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any, cast

import pytest
from werkzeug.test import Client

from cqueue import App, ChildrenFailed, Dead, context
from cqueue.server.core.types.operations import Changes
from cqueue.server.web.sqs import redrive
from cqueue.server.web.sqs.call import KnownQueues
from cqueue.server.web.sqs.messages import message_id_of
from tests.server.web.conftest import given_app
from tests.server.web.sqs.client import SqsClient, SqsFailure
from tests.server.web.stand_in_replica import StandInReplica
from tests.support import eventually

ARN = "arn:aws:sqs:eu-west-1:000000000000"


@pytest.mark.parametrize("count", [2, "2"])
def test_messages_that_are_received_too_often_go_to_another_queue(
    sqs: SqsClient, replica: StandInReplica, count: object
) -> None:
    """With the same id and body, and the queue from which they come."""
    dead = sqs.given_queue("dead")
    policy = {"deadLetterTargetArn": f"{ARN}:dead", "maxReceiveCount": count}
    url = sqs.given_queue(RedrivePolicy=json.dumps(policy))
    shown = sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["RedrivePolicy"])["Attributes"]
    assert json.loads(shown["RedrivePolicy"]) == policy | {"maxReceiveCount": 2}
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    for _ in range(2):
        assert sqs.receive(url)
        replica.clock_ahead_ms += 30_000
    assert not sqs.receive(url)
    [message] = sqs.receive(dead, AttributeNames=["All"])
    assert (message["MessageId"], message["Body"]) == (message_id_of(1), "a")
    assert message["Attributes"]["DeadLetterQueueSourceArn"] == f"{ARN}:mail"
    sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"RedrivePolicy": ""})
    assert not sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["RedrivePolicy"])


@pytest.mark.parametrize(
    "policy",
    [
        "x",
        "{}",
        '{"deadLetterTargetArn": "dead", "maxReceiveCount": 1}',
        f'{{"deadLetterTargetArn": "{ARN}:nowhere", "maxReceiveCount": 1}}',
        f'{{"deadLetterTargetArn": "{ARN}:dead", "maxReceiveCount": 0}}',
        f'{{"deadLetterTargetArn": "{ARN}:dead.fifo", "maxReceiveCount": 1}}',
    ],
)
def test_an_invalid_redrive_policy_is_refused(sqs: SqsClient, policy: str) -> None:
    """Also if its queue does not exist, or is of the other kind."""
    sqs.given_queue("dead")
    with pytest.raises(SqsFailure, match="RedrivePolicy") as failure:
        sqs.given_queue(RedrivePolicy=policy)
    assert failure.value.code == "InvalidParameterValue"


def test_a_queue_can_be_its_own_dead_letter_queue(sqs: SqsClient, replica: StandInReplica) -> None:
    """Then its messages are received on and on."""
    url, dead = sqs.given_queue(VisibilityTimeout="1"), sqs.given_queue("dead")
    for target, urls in (("mail", [url]), ("dead", []), ("mail", [url])):
        policy = {"deadLetterTargetArn": f"{ARN}:{target}", "maxReceiveCount": 2}
        sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"RedrivePolicy": json.dumps(policy)})
        shown = sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["RedrivePolicy"])["Attributes"]
        assert json.loads(shown["RedrivePolicy"]) == policy
        assert sqs.call("ListDeadLetterSourceQueues", QueueUrl=url).get("queueUrls", []) == urls
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    for _ in range(5):
        assert sqs.receive(url)
        replica.clock_ahead_ms += 1_000
    sqs.call("SetQueueAttributes", QueueUrl=url, Attributes={"RedrivePolicy": ""})
    assert not sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["RedrivePolicy"])
    assert not sqs.receive(dead)


# -- move tasks ----------------------------------------------------------------------------------------


def given_dead_letters(sqs: SqsClient, count: int) -> None:
    """The queue `mail`, with its dead letters in the queue `dead`."""
    sqs.given_queue("dead")
    policy = {"deadLetterTargetArn": f"{ARN}:dead", "maxReceiveCount": 1}
    url = sqs.given_queue(RedrivePolicy=json.dumps(policy))
    for number in range(count):
        sqs.call("SendMessage", QueueUrl=url, MessageBody=str(number))
    assert len(sqs.receive(url, VisibilityTimeout=0)) == count
    sqs.web.replica.clock_ahead_ms += 10
    assert not sqs.receive(url)


def task_of(sqs: SqsClient) -> dict[str, Any]:
    """The last task of the queue `dead`."""
    [task] = sqs.call("ListMessageMoveTasks", SourceArn=f"{ARN}:dead")["Results"]
    return cast("dict[str, Any]", task)


@pytest.mark.parametrize("destination", ["", "other"])
def test_a_task_moves_dead_letters_back(sqs: SqsClient, destination: str) -> None:
    """To the queue from which they came, or to another one."""
    given_dead_letters(sqs, 3)
    sqs.given_queue("other")
    assert sqs.call("ListMessageMoveTasks", SourceArn=f"{ARN}:dead") == {}
    given = {"DestinationArn": f"{ARN}:{destination}"} if destination else {}
    assert sqs.call("StartMessageMoveTask", SourceArn=f"{ARN}:dead", **given)["TaskHandle"]
    eventually(lambda: task_of(sqs)["Status"] == "COMPLETED")
    task = task_of(sqs)
    assert task.pop("StartedTimestamp") > 1_700_000_000_000
    assert task == given | {
        "Status": "COMPLETED",
        "SourceArn": f"{ARN}:dead",
        "ApproximateNumberOfMessagesMoved": 3,
        "ApproximateNumberOfMessagesToMove": 3,
    }
    assert [message["Body"] for message in sqs.receive(destination or "mail")] == ["0", "1", "2"]


def test_a_task_can_be_cancelled(sqs: SqsClient, wording) -> None:
    """Only one runs at a time, at the rate that its client asks for."""
    given_dead_letters(sqs, 10)
    start = {"SourceArn": f"{ARN}:dead", "MaxNumberOfMessagesPerSecond": 1}
    handle = sqs.call("StartMessageMoveTask", **start)["TaskHandle"]
    shown = task_of(sqs)
    assert (shown["TaskHandle"], shown["MaxNumberOfMessagesPerSecond"]) == (handle, 1)
    with pytest.raises(SqsFailure) as raised:
        sqs.call("StartMessageMoveTask", **start)
    assert str(raised.value) == wording
    sqs.call("CancelMessageMoveTask", TaskHandle=handle)
    assert task_of(sqs)["Status"] in {"CANCELLING", "CANCELLED"}
    eventually(lambda: task_of(sqs)["Status"] == "CANCELLED")
    assert task_of(sqs)["ApproximateNumberOfMessagesMoved"] < 10
    with pytest.raises(SqsFailure) as failure:
        sqs.call("CancelMessageMoveTask", TaskHandle=handle)
    assert str(failure.value) == wording
    assert (failure.value.status, failure.value.code) == (404, "ResourceNotFoundException")


def test_a_task_fails_without_its_destination(sqs: SqsClient) -> None:
    """The other messages stay in the dead-letter queue."""
    given_dead_letters(sqs, 10)
    sqs.call("StartMessageMoveTask", SourceArn=f"{ARN}:dead", MaxNumberOfMessagesPerSecond=1)
    eventually(lambda: task_of(sqs)["ApproximateNumberOfMessagesMoved"] > 0)
    sqs.call("DeleteQueue", QueueUrl="mail")
    eventually(lambda: task_of(sqs)["Status"] == "FAILED")
    assert task_of(sqs)["FailureReason"] == "AWS.SimpleQueueService.NonExistentQueue"


@pytest.fixture
def call(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Any]]:
    """Calls actions of an application in this process, which runs no tasks. It has the queues `mail` and `dead`."""
    with given_app() as app:
        monkeypatch.setattr("gevent.spawn", lambda _: None)

        def call(action: str, **parameters: Any) -> Any:
            reply = Client(app).post("/", json=parameters, headers={"X-Amz-Target": f"AmazonSQS.{action}"})
            assert reply.status_code == 200
            return json.loads(reply.data or "{}")

        call("CreateQueue", QueueName="dead")
        policy = {"deadLetterTargetArn": f"{ARN}:dead", "maxReceiveCount": 1}
        call("CreateQueue", QueueName="mail", Attributes={"RedrivePolicy": json.dumps(policy)})
        yield call


def test_a_task_without_progress_has_failed(call: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """As after the end of the process that ran it. Another one can start."""
    source = {"SourceArn": f"{ARN}:dead"}
    call("StartMessageMoveTask", **source)
    assert call("ListMessageMoveTasks", **source)["Results"][0]["Status"] == "RUNNING"
    monkeypatch.setattr(redrive, "SILENT_S_MAX", -1)
    assert call("ListMessageMoveTasks", **source)["Results"][0]["Status"] == "FAILED"
    call("StartMessageMoveTask", **source)


def test_a_task_does_not_bring_its_deleted_queue_back(
    call: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Though it stores its progress there, and the queue is deleted just after the task has checked it."""
    monkeypatch.setattr(redrive._Mover, "_has_ended", lambda _: False)
    tasks: list[Callable[[], None]] = []
    monkeypatch.setattr("gevent.spawn", tasks.append)
    call("StartMessageMoveTask", SourceArn=f"{ARN}:dead")
    call("DeleteQueue", QueueUrl="dead")
    [run] = tasks
    run()
    [url] = call("ListQueues")["QueueUrls"]
    assert url.endswith("/mail")


def test_a_task_does_not_bring_a_queue_back_that_another_node_deleted(
    call: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Though this one still knows it."""
    tasks: list[Callable[[], None]] = []
    monkeypatch.setattr("gevent.spawn", tasks.append)
    for queue in ("dead", "mail"):
        call("SendMessage", QueueUrl=queue, MessageBody="a")
    call("StartMessageMoveTask", SourceArn=f"{ARN}:dead", DestinationArn=f"{ARN}:mail")
    monkeypatch.setattr(KnownQueues, "forget", lambda *_: None)
    call("DeleteQueue", QueueUrl="mail")
    [run] = tasks
    run()
    [url] = call("ListQueues")["QueueUrls"]
    assert url.endswith("/dead")


def test_a_task_fails_if_its_destination_is_deleted_just_before_a_move(
    call: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The task has already checked that the queue exists. The message stays in the dead-letter queue."""

    def delete_first(queue: str) -> Changes:
        call("DeleteQueue", QueueUrl=queue)
        return Changes(queue=queue)

    monkeypatch.setattr(redrive, "Changes", delete_first)
    monkeypatch.setattr("gevent.spawn", lambda run: run())
    call("SendMessage", QueueUrl="dead", MessageBody="a")
    call("StartMessageMoveTask", SourceArn=f"{ARN}:dead", DestinationArn=f"{ARN}:mail")
    [url] = call("ListQueues")["QueueUrls"]
    [message] = call("ReceiveMessage", QueueUrl=url)["Messages"]
    [task] = call("ListMessageMoveTasks", SourceArn=f"{ARN}:dead")["Results"]
    assert (url.endswith("/dead"), message["Body"], task["Status"]) == (True, "a", "FAILED")


@pytest.mark.parametrize(
    ("parameters", "code"),
    [
        ({}, "MissingParameter"),
        ({"SourceArn": "dead"}, "InvalidParameterValue"),
        ({"SourceArn": f"{ARN}:nowhere"}, "ResourceNotFoundException"),
        ({"SourceArn": f"{ARN}:mail"}, "InvalidParameterValue"),
        ({"SourceArn": f"{ARN}:mail", "DestinationArn": f"{ARN}:nowhere"}, "ResourceNotFoundException"),
        ({"SourceArn": f"{ARN}:mail", "MaxNumberOfMessagesPerSecond": 501}, "InvalidParameterValue"),
    ],
)
def test_an_impossible_task_is_refused(sqs: SqsClient, parameters: dict[str, Any], code: str, wording) -> None:
    """As by SQS."""
    sqs.given_queue()
    with pytest.raises(SqsFailure) as failure:
        sqs.call("StartMessageMoveTask", **parameters)
    assert str(failure.value) == wording
    assert failure.value.code == code
    with pytest.raises(SqsFailure, match="TaskHandle"):
        sqs.call("CancelMessageMoveTask", TaskHandle="!")


def test_the_sources_of_a_dead_letter_queue_are_listed(sqs: SqsClient) -> None:
    """By name, in pages."""
    dead = sqs.given_queue("dead")
    policy = json.dumps({"deadLetterTargetArn": f"{ARN}:dead", "maxReceiveCount": 1})
    urls = [sqs.given_queue(name, RedrivePolicy=policy) for name in "abc"]
    assert sqs.call("ListDeadLetterSourceQueues", QueueUrl=dead) == {"queueUrls": urls}
    page = sqs.call("ListDeadLetterSourceQueues", QueueUrl=dead, MaxResults=2)
    assert page["queueUrls"] == urls[:2]
    rest = sqs.call("ListDeadLetterSourceQueues", QueueUrl=dead, MaxResults=2, NextToken=page["NextToken"])
    assert rest == {"queueUrls": urls[2:]}
    assert sqs.call("ListDeadLetterSourceQueues", QueueUrl=urls[0]) == {}


def test_a_receive_count_of_five_is_not_left_to_workers(sqs, replica):
    sqs.given_queue("dead")
    sqs.given_queue("mail", RedrivePolicy=json.dumps({"deadLetterTargetArn": f"{ARN}:dead", "maxReceiveCount": 5}))
    assert replica.machine.state.queues["mail"].settings.is_set("max_attempts")


def test_a_task_leaves_a_dead_letter_whose_parent_has_handled_its_failure(q):
    app = App(q.address)

    @app.task
    def ship():
        raise Dead("no stock")

    @app.task
    def order():
        try:
            context().gather("ship", [ship.call()])
        except ChildrenFailed:
            context().step("refund", lambda: None)

    q.configure_queue("default", dead_letter_queue="dead")
    refunded, alone = order.enqueue(), ship.enqueue()
    q.run_due(app)
    assert (refunded.status(), q.count_jobs(queue="dead")) == ("CONCLUDED", 2)

    def call(action):
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        with closing(HTTPConnection(q.address)) as connection:
            connection.request("POST", "/", json.dumps({"SourceArn": f"{ARN}:dead"}), headers)
            return json.load(connection.getresponse())

    call("StartMessageMoveTask")
    eventually(lambda: call("ListMessageMoveTasks")["Results"][0]["Status"] == "COMPLETED")
    assert (alone.job().queue, q.count_jobs(queue="dead")) == ("default", 1)
