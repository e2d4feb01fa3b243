"""`CQUEUE_CA` adds to the trust in the nodes of `CQUEUE_NODE`, in both languages."""

import subprocess
import sys

import pytest

from tests.harness.https import DevCa
from tests.harness.processes import START_S, environment
from tests.javascript.package import installed

PYTHON = """
import os
from cqueue import Client, Worker

nodes, ca_file = os.environ.get("NODES", "").split(), os.environ.get("CA_FILE")
client = Client(*nodes, ca_file=ca_file, timeout_s=int(os.environ["TIMEOUT_S"]))
job = client.enqueue()
worker = Worker(*nodes)
worker.job(lambda job, context: 7)
worker.run(until_empty=True)
print(client.get(job).status)
"""
NODE_JS = """
import { Client, Worker } from "cqueue-client";

const { NODES, CA_FILE, TIMEOUT_S } = process.env;
const client = new Client(NODES, { caFile: CA_FILE, timeoutSeconds: Number(TIMEOUT_S) });
const job = await client.enqueue(null);
await new Worker(NODES).job(() => 7).run({ untilEmpty: true });
console.log((await client.get(job)).status);
"""


@pytest.mark.parametrize(
    "language", ["python", pytest.param("node", marks=[pytest.mark.javascript, pytest.mark.gate("nodes")])]
)
def test_the_variable_adds_trust_only_for_the_nodes_of_the_environment(start_node, tmp_path, language):
    ca = DevCa(tmp_path / "tls")
    own, other = str(ca.ca), str(DevCa(tmp_path / "other").ca)
    url = f"https://127.0.0.1:{start_node(tls=ca.trust(), **ca.flags).port}"
    command, folder = [sys.executable, "-c", PYTHON], tmp_path
    if language == "node":
        command, folder = ["node", "--input-type=module", "-e", NODE_JS], installed(tmp_path)

    def run(**variables):
        variables = environment() | {"CQUEUE_NODE": url, "TIMEOUT_S": "60"} | variables
        options = {"cwd": folder, "env": variables, "timeout": START_S}
        done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        return done.stdout.strip(), done.stderr.count("ca_file_ignored")

    of_system = {"SSL_CERT_FILE": own, "NODE_EXTRA_CA_CERTS": own}
    assert run(CQUEUE_CA=own) == ("CONCLUDED", 0)
    assert run(CQUEUE_CA=other, **of_system) == ("CONCLUDED", 0)
    assert run(CQUEUE_CA=other, SSL_CERT_FILE=own, NODE_OPTIONS="--use-openssl-ca") == ("CONCLUDED", 0)
    assert run(CQUEUE_CA="missing.pem", **of_system) == ("CONCLUDED", 1)
    assert run(CQUEUE_CA=own, CA_FILE=other, TIMEOUT_S="1") == ("", 0)
    assert run(CQUEUE_CA=own, NODES=url, CQUEUE_NODE="https://127.0.0.1:1", TIMEOUT_S="1") == ("", 0)
