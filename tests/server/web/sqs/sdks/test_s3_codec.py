"""The example for large values, with the S3 server of moto. It is in this tier because the tier has boto3 and moto."""

from __future__ import annotations

import socket
import subprocess
from contextlib import suppress
from urllib.request import Request, urlopen

import pytest

from tests.docs.sections import follow
from tests.harness.processes import HOST, START_S
from tests.server.web.sqs.sdks.sdk import SDKS, variables
from tests.support import eventually

pytestmark = pytest.mark.sqs


def test_large_values_are_in_the_bucket_and_not_in_the_job(q, tmp_path, cleanup, monkeypatch):
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    server = subprocess.Popen([SDKS / "sqs/bin/moto_server", "-H", HOST, "-p", str(port)], stderr=subprocess.DEVNULL)
    cleanup.callback(server.wait)
    cleanup.callback(server.kill)
    url = f"http://{HOST}:{port}"

    def make_bucket():
        with suppress(OSError), urlopen(Request(f"{url}/job-values", method="PUT")):  # noqa: S310 - on loopback
            return True

    eventually(make_bucket, within_s=START_S)
    (libraries,) = SDKS.glob("sqs/lib/*/site-packages")
    for name, value in (variables(url) | {"AWS_ENDPOINT_URL_S3": url, "PYTHONPATH": str(libraries)}).items():
        monkeypatch.setenv(name, value)
    follow("tasks/arguments-and-results.md#large-arguments-and-uploaded-files", q, tmp_path, cleanup)

    job = q.get(1)
    with urlopen(f"{url}/job-values") as listing:  # noqa: S310 - on loopback
        objects = listing.read().decode()
    for stored in (job.payload, job.result):
        _, codec, key, data = stored.split(":")
        assert (codec, f"<Key>{key}</Key>" in objects, data) == ("s3", True, "")
