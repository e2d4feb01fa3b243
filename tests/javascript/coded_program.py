"""Runs a program of Node.js whose client encrypts its values."""

from __future__ import annotations

import json

import pytest

from tests.harness.processes import START_S
from tests.javascript.package import start

PROGRAM = """
import { Client, Dead, Encryption, Worker } from "cqueue-client";

const keys = Object.fromEntries(["old", "new", "acme", "bolt"].map((name) => [name, Buffer.from(name.padEnd(32))]));
const codec = new Encryption(keys, { default: "new", choose: ({ tags }) => tags.tenant });
const client = new Client(undefined, { codec });
const PRIVATE = "ada@example.com";
const work = (handler, own = codec) =>
  new Worker(undefined, { codec: own, log() {} }).job(handler).run({ untilEmpty: true });
const codeOf = (promise) => promise.then(() => "none", (error) => error.code);
console.log(JSON.stringify((await (async () => { BODY })()) ?? null));
"""


@pytest.fixture
def run(q, project, cleanup):
    def run(body):
        process = start(PROGRAM.replace("BODY", body), q.address, project, cleanup)
        return json.loads(process.communicate(timeout=START_S)[0])

    return run
