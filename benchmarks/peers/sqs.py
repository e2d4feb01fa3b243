"""boto3 with two SQS endpoints: cqueue's, and the server of moto, which imitates AWS for tests.

It can send, receive and delete up to ten messages with one request.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks.harness import servers
from benchmarks.harness.load import HTTP, Address, Connection
from benchmarks.harness.servers import Server
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.libraries import Library, Lifecycle
from benchmarks.peers.peer import MEMORY, Client, Stage

_TEN: Final = 10
_MOTO: Final = Path(__file__).parents[2] / ".sdks" / "sqs" / "bin" / "moto_server"
"""`make bench-peers` installs it."""


class _Boto3(Library):
    packages = ("boto3",)
    jobs = 100  # moto needs a second for them
    stages = frozenset((Stage(1, MEMORY, in_python=True),))

    @contextmanager
    def connected(self, address: Address) -> Iterator[Lifecycle]:
        """With its default settings."""
        import boto3  # noqa: PLC0415 - it may not be installed

        sqs = boto3.client(
            "sqs",
            endpoint_url=f"http://{address[0]}:{address[1]}",
            region_name="us-east-1",
            aws_access_key_id="any",
            aws_secret_access_key="any",  # noqa: S106 - neither endpoint checks it
        )
        queue = sqs.create_queue(QueueName="jobs")["QueueUrl"]

        def lifecycle(payloads: list[Any]) -> list[Any]:
            for first in range(0, len(payloads), _TEN):
                bodies = [msgspec.json.encode(payload).decode() for payload in payloads[first : first + _TEN]]
                entries = [{"Id": str(number), "MessageBody": body} for number, body in enumerate(bodies)]
                sqs.send_message_batch(QueueUrl=queue, Entries=entries)
            taken: list[Any] = []
            while len(taken) < len(payloads):
                messages = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=_TEN)["Messages"]
                held = [{"Id": each["MessageId"], "ReceiptHandle": each["ReceiptHandle"]} for each in messages]
                sqs.delete_message_batch(QueueUrl=queue, Entries=held)
                taken += [msgspec.json.decode(message["Body"]) for message in messages]
            return taken

        yield lifecycle


class Boto3WithCqueue(_Boto3, Cqueue):
    """The endpoint of a node."""

    name = "boto3, by 10 (cqueue)"


class Boto3WithMoto(_Boto3):
    """The whole service in one process of Python, with threads."""

    name = "boto3, by 10 (moto)"
    program = str(_MOTO)
    speech = HTTP

    def is_up(self, address: Address) -> bool:
        """Whether it accepts connections."""
        with Connection(address):
            return True

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """It keeps messages in memory only."""
        del stage, directory
        port = servers.free_port()
        return [Server([self.program, "-H", "127.0.0.1", "-p", str(port)], port, self.is_up)]

    def client(self, payloads: list[bytes]) -> Client:
        """The load generator does not call it."""
        raise NotImplementedError


LIBRARIES: Final[tuple[Library, ...]] = (Boto3WithCqueue(), Boto3WithMoto())
