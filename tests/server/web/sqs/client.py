"""A client of the SQS endpoint, which sends requests as the SDKs do."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any, Final

from tests.server.web.web import Reply, Web

SCOPE: Final = "20260102/eu-west-1/sqs/aws4_request"
URL: Final = "http://localhost/000000000000/mail"


class SqsFailure(Exception):
    """An error of SQS. type: `__type`, without its namespace. code: as SDKs show it."""

    def __init__(self, reply: Reply) -> None:
        body = reply.json
        super().__init__(body["message"])
        self.status, self.headers, self.message = reply.status, reply.headers, body["message"]
        self.type = body["__type"].removeprefix("com.amazonaws.sqs#")
        self.code, self.fault = reply.headers["x-amzn-query-error"].split(";")


def signed(key: str) -> dict[str, str]:
    """The headers of a request that is signed with this access key id."""
    signature = f"Credential={key}/{SCOPE}, SignedHeaders=host;x-amz-date, Signature={'0f' * 32}"
    return {"Authorization": f"AWS4-HMAC-SHA256 {signature}", "X-Amz-Date": "20260102T030405Z"}


@dataclass
class SqsClient:
    """Calls actions with the JSON protocol, by default at `/`."""

    web: Web
    headers: dict[str, str] = field(default_factory=lambda: signed("anything"))
    path: str = "/"

    def send(self, action: str, parameters: dict[str, Any], **headers: str) -> Reply:
        """Send a request; `amz_sdk_invocation_id=` is a header."""
        lines = {name.replace("_", "-"): text for name, text in headers.items()}
        lines |= {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
        return self.web.request("POST", self.path, json.dumps(parameters).encode(), self.headers | lines)

    def call(self, action: str, **parameters: Any) -> Any:
        """The result of an action.

        Raises:
            SqsFailure: the response is an error.
        """
        reply = self.send(action, parameters)
        assert reply.headers["Content-Type"] == "application/x-amz-json-1.0"
        assert re.fullmatch("[0-9a-f]{16}", reply.headers["x-amzn-RequestId"])
        if reply.status != 200:
            raise SqsFailure(reply)
        return reply.json

    def given_queue(self, name: str = "mail", **attributes: str) -> str:
        """Create a queue; returns its URL."""
        url: str = self.call("CreateQueue", QueueName=name, Attributes=attributes)["QueueUrl"]
        return url

    def receive(self, url: str = URL, **parameters: Any) -> list[dict[str, Any]]:
        """Receive messages, by default up to ten."""
        given = {"QueueUrl": url, "MaxNumberOfMessages": 10} | parameters
        messages: list[dict[str, Any]] = self.call("ReceiveMessage", **given).get("Messages", [])
        return messages
