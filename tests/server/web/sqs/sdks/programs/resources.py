"""Uses the resource API of boto3, which wraps queues and messages in objects."""

from __future__ import annotations

import boto3


def main() -> None:
    """Send, receive and delete messages, in each way that the objects have."""
    sqs = boto3.resource("sqs")
    sqs.create_queue(QueueName="objects", Attributes={"VisibilityTimeout": "100"})
    queue = sqs.get_queue_by_name(QueueName="objects")
    assert queue in list(sqs.queues.filter(QueueNamePrefix="objects"))
    assert queue.attributes["VisibilityTimeout"] == "100"

    queue.send_message(MessageBody="1", MessageAttributes={"a": {"DataType": "String", "StringValue": "x"}})
    (message,) = queue.receive_messages(MessageAttributeNames=["All"], WaitTimeSeconds=20)
    assert (message.body, message.message_attributes["a"]["StringValue"]) == ("1", "x")
    message.change_visibility(VisibilityTimeout=0)
    (message,) = queue.receive_messages(AttributeNames=["All"], WaitTimeSeconds=20)
    assert message.attributes["ApproximateReceiveCount"] == "2"
    message.delete()

    queue.send_messages(Entries=[{"Id": str(number), "MessageBody": str(number)} for number in range(10)])
    messages = queue.receive_messages(MaxNumberOfMessages=10)
    entries = [{"Id": each.message_id, "ReceiptHandle": each.receipt_handle} for each in messages]
    assert len(queue.delete_messages(Entries=entries)["Successful"]) == 10

    queue.purge()
    queue.reload()
    assert queue.attributes["ApproximateNumberOfMessagesNotVisible"] == "0"
    queue.delete()
    assert list(sqs.queues.filter(QueueNamePrefix="objects")) == []


main()
