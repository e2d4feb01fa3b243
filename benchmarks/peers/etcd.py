"""etcd over HTTP: no queue, but what people build small ones on. A job is a key; taking it is a transaction."""

from __future__ import annotations

import json
from base64 import b64encode
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from benchmarks.harness import load, servers
from benchmarks.harness.load import WrongAnswer, body_of, rendered
from benchmarks.harness.servers import Server
from benchmarks.peers.peer import FSYNC, Client, Peer, Stage, Talk, number, output


class Etcd(Peer):
    """Its log is always synced."""

    name = "etcd"
    program = "etcd"
    stages = frozenset({Stage(3, FSYNC)})
    speech = load.HTTP
    waits = False

    def version(self) -> str:
        """Of the program."""
        return output("etcd", "--version").split()[2]

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """Its members know each other from the start."""
        ports = [servers.free_port() for _ in range(stage.nodes)]
        links = {port: f"http://127.0.0.1:{servers.free_port()}" for port in ports}
        members = ",".join(f"{port}={link}" for port, link in links.items())
        nodes = []
        for port, link in links.items():
            url = f"http://127.0.0.1:{port}"
            command = ["etcd", "--name", str(port), "--data-dir", str(directory / str(port)), "--log-level", "error"]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", link, "--initial-advertise-peer-urls", link, "--initial-cluster", members]
            nodes.append(Server(command, port, servers.answers(rendered("GET", "/health"))))
        return nodes

    def takes_batches(self, stage: Stage) -> bool:
        """Its transactions are short."""
        del stage
        return False

    def client(self, payloads: list[bytes]) -> Client:
        """Each has keys of its own, so that no two ever try to take the same job."""
        return _Client(payloads[0])


class _Key(Struct):
    key: str
    mod_revision: str


class _Range(Struct):
    kvs: list[_Key] = []


_decode_range = msgspec.json.Decoder(_Range).decode


def _text(data: bytes) -> str:
    return b64encode(data).decode()


def _request(path: str, body: dict[str, Any]) -> bytes:
    return rendered("POST", f"/v3/kv/{path}", json.dumps(body).encode())


class _Client(Client):
    def __init__(self, payload: bytes) -> None:
        name = number()
        self._payload = _text(payload)
        self._put = _request("put", {"key": _text(b"jobs/" + name), "value": self._payload})
        own = {"key": _text(b"jobs/" + name), "range_end": _text(b"jobs/" + name + b"\xff"), "limit": 1}
        self._first = _request("range", own)
        self._taken = _text(b"taken/" + name)
        self._delete = _request("deleterange", {"key": self._taken})

    def enqueue(self) -> Talk[None]:
        load.expect((yield self._put), b"200")

    def dequeue(self) -> Talk[bytes]:
        answer = yield self._first
        load.expect(answer, b"200")
        (job,) = _decode_range(body_of(answer)).kvs
        take = {
            "compare": [{"key": job.key, "target": "MOD", "mod_revision": job.mod_revision}],
            "success": [
                {"request_delete_range": {"key": job.key}},
                {"request_put": {"key": self._taken, "value": self._payload}},
            ],
        }
        done = yield _request("txn", take)
        if b'"succeeded":true' not in done:
            raise WrongAnswer(f"a job could not be taken: {done[:300].decode(errors='replace')}")
        return answer

    def conclude(self) -> Talk[None]:
        load.expect((yield self._delete), b"200")
