"""Calls an SQS endpoint with the AWS SDKs in `.sdks`, each in a process of its own."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from tests.harness.processes import CQUEUE, START_S
from tests.server.web.sqs.sdks.service_model import SDKS, record
from tests.support import do_without

FOLDER: Final = Path(__file__).parent / "programs"
ANYONE: Final = "anyone"
"""An access key for nodes without authentication, which take any."""
PYTHON: Final = str(SDKS / "sqs" / "bin" / "python")
"""With current versions of boto3 and Celery."""
PROGRAMS: Final = {
    "boto3": (PYTHON, str(FOLDER / "call_boto3.py")),
    "boto3 1.28, query protocol": (str(SDKS / "sqs-query" / "bin" / "python"), str(FOLDER / "call_boto3.py")),
    "JavaScript": ("node", str(FOLDER / "call_javascript.cjs")),
}


def variables(url: str, token: str = ANYONE) -> dict[str, str]:
    """The environment of a program that uses an AWS SDK, so that it calls the endpoint at `url` and no other host.

    token: the access key id.
    """
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "CQUEUE_"))}
    return {
        **kept,
        "AWS_ENDPOINT_URL": url,
        "AWS_ACCESS_KEY_ID": token,
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
        "NODE_PATH": str(SDKS / "node_modules"),
        "NODE_NO_WARNINGS": "1",
    }


def given_token(file: Path, *roles: str) -> str:
    """A new token for the queues `mail` and `celery`."""
    names = [part for role in roles for part in ("--role", role)]
    queues = ("--queues", "mail", "--queues", "celery")
    command = [*CQUEUE, "token", "new", "--name", "-".join(roles), *names, *queues, "--file", str(file)]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=START_S).stdout.strip()


class SdkError(Exception):
    """An exception of an SDK. name: of its class; code: the error's, "" if the SDK did not send the request."""

    def __init__(self, name: str, code: str, message: str) -> None:
        super().__init__(name, code, message)
        self.name, self.code = name, code


class Sdk:
    """A process with one of the SDKs in `PROGRAMS`, which makes one call at a time."""

    def __init__(self, name: str, environment: Mapping[str, str]) -> None:
        self.name = name
        command = PROGRAMS[name]
        if shutil.which(command[0]) is None:
            do_without(f"no {command[0]}: `make sqs` installs the SDKs, and Node.js 26 or newer has to be there")
        self._process = subprocess.Popen(
            command, env=dict(environment), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._call: tuple[str, dict[str, Any]] = ("", {})

    def call(self, action: str, **parameters: Any) -> dict[str, Any]:
        """Call an action; returns its result. Binary values are in Base64.

        Raises:
            SdkError: the SDK raised an exception.
        """
        self.start(action, **parameters)
        return self.result()

    def start(self, action: str, **parameters: Any) -> None:
        """Send a call without waiting for its result."""
        assert self._process.stdin is not None
        self._call = action, parameters
        print(json.dumps([action, parameters]), file=self._process.stdin, flush=True)

    def result(self) -> dict[str, Any]:
        """Wait for the result of the call that was started; see `call`."""
        assert self._process.stdout is not None
        outcome = json.loads(self._process.stdout.readline())
        if "error" in outcome:
            record(*self._call, errors=(outcome["error"], outcome["code"]))
            raise SdkError(outcome["error"], outcome["code"], outcome["message"])
        result: dict[str, Any] = outcome["result"]
        record(*self._call, result)
        return {name: value for name, value in result.items() if name not in {"ResponseMetadata", "$metadata"}}

    def close(self) -> None:
        """End the process."""
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()
        self._process.terminate()
        self._process.wait()
