"""Calls an SQS endpoint with boto3: reads a call a line, and writes its outcome as a line, both as JSON.

A call is `["SendMessage", {"MessageBody": "x", …}]`, with binary values in Base64. The environment has the endpoint.
"""

from __future__ import annotations

import json
import sys
from base64 import b64decode, b64encode
from typing import Any

import boto3
from botocore import xform_name
from botocore.exceptions import BotoCoreError, ClientError
from botocore.parsers import ResponseParserError


def with_bytes(mapping: dict[str, Any]) -> dict[str, Any]:
    """Decode the binary value of a message attribute."""
    if "BinaryValue" in mapping:
        mapping["BinaryValue"] = b64decode(mapping["BinaryValue"])
    return mapping


def main() -> None:
    """Make one call after the other."""
    client = boto3.client("sqs")
    for line in sys.stdin:
        action, parameters = json.loads(line, object_hook=with_bytes)
        try:
            outcome = {"result": getattr(client, xform_name(action))(**parameters)}
        except ClientError as error:
            told = error.response["Error"]
            outcome = {"error": type(error).__name__, "code": told["Code"], "message": told["Message"]}
        except (BotoCoreError, ResponseParserError) as error:
            outcome = {"error": type(error).__name__, "code": "", "message": str(error)}
        text = json.dumps(outcome, default=lambda value: b64encode(value).decode())
        sys.stdout.write(text + "\n")
        sys.stdout.flush()


main()
