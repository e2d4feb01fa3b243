"""`MessageRetentionPeriod` also ends messages that were received before."""

from __future__ import annotations

import json

from tests.server.web.sqs.client import SqsClient
from tests.server.web.stand_in_replica import StandInReplica

A_MINUTE = {"MessageRetentionPeriod": "60", "VisibilityTimeout": "10"}


def bodies_after(sqs: SqsClient, replica: StandInReplica, seconds: int, url: str) -> list[str]:
    """What a receive returns so much later."""
    replica.clock_ahead_ms += seconds * 1_000
    return [message["Body"] for message in sqs.receive(url)]


def test_a_message_returns_until_its_period_is_over(sqs: SqsClient, replica: StandInReplica) -> None:
    """The period counts from when it was sent. The consumer then gets the next message."""
    url = sqs.given_queue(**A_MINUTE)
    sqs.call("SendMessage", QueueUrl=url, MessageBody="old")
    assert [bodies_after(sqs, replica, seconds, url) for seconds in (30, 20)] == [["old"], ["old"]]
    sqs.call("SendMessage", QueueUrl=url, MessageBody="new")
    assert bodies_after(sqs, replica, 15, url) == ["new"]
    assert replica.machine.state.jobs[1].status == "CANCELLED"


def test_a_delayed_message_has_its_period_after_the_delay(sqs: SqsClient, replica: StandInReplica) -> None:
    """Otherwise its first failure would end it."""
    url = sqs.given_queue(**A_MINUTE)
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a", DelaySeconds=100)
    assert [bodies_after(sqs, replica, seconds, url) for seconds in (101, 50, 15)] == [["a"], ["a"], []]


def test_a_dead_letter_has_the_period_of_its_new_queue(sqs: SqsClient, replica: StandInReplica) -> None:
    """The time in its former queue does not count."""
    dead = sqs.given_queue("dead", **A_MINUTE)
    policy = {"deadLetterTargetArn": "arn:aws:sqs:eu-west-1:000000000000:dead", "maxReceiveCount": 1}
    url = sqs.given_queue(RedrivePolicy=json.dumps(policy))
    sqs.call("SendMessage", QueueUrl=url, MessageBody="a")
    assert bodies_after(sqs, replica, 500, url) == ["a"]
    assert [bodies_after(sqs, replica, seconds, dead) for seconds in (31, 50, 15)] == [["a"], ["a"], []]
