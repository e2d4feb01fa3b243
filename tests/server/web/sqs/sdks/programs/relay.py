"""A producer and consumers that use boto3. Prints each message once it was received and deleted."""

from __future__ import annotations

import os
import sys
import threading

import boto3

MESSAGES = 1_000
CONSUMERS = 4

seen: set[str] = set()


def consume(queue: str) -> None:
    """Wait for messages until all were received."""
    sqs = boto3.client("sqs")
    while len(seen) < MESSAGES:
        messages = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=5).get("Messages")
        if messages:
            entries = [{"Id": each["MessageId"], "ReceiptHandle": each["ReceiptHandle"]} for each in messages]
            answer = sqs.delete_message_batch(QueueUrl=queue, Entries=entries)
            assert len(answer["Successful"]) == len(messages), answer
            bodies = [each["Body"] for each in messages]
            seen.update(bodies)
            sys.stdout.write("".join(f"deleted {body}\n" for body in bodies))
            sys.stdout.flush()


def main() -> None:
    """Send the messages one by one."""
    sqs = boto3.client("sqs")
    queue = sqs.create_queue(QueueName=os.environ["QUEUE"], Attributes={"VisibilityTimeout": "10"})["QueueUrl"]
    consumers = [threading.Thread(target=consume, args=(queue,)) for _ in range(CONSUMERS)]
    for consumer in consumers:
        consumer.start()
    for number in range(MESSAGES):
        sqs.send_message(QueueUrl=queue, MessageBody=str(number))
    for consumer in consumers:
        consumer.join()


main()
