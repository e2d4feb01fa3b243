"""cqueue, over HTTP."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

import cqueue
from benchmarks.harness import load, servers, workload
from benchmarks.harness.load import rendered
from benchmarks.harness.servers import Server
from benchmarks.peers.peer import FSYNC, JOURNAL, MEMORY, WAIT_S, Client, Peer, Stage, Talk

_SYNCED: Final = {JOURNAL: "never", FSYNC: "always"}


class Cqueue(Peer):
    """Jobs with leases, replicated by Raft."""

    name = "cqueue"
    program = sys.executable
    stages = frozenset(Stage(nodes, keeps) for nodes in (1, 3) for keeps in (MEMORY, JOURNAL, FSYNC))
    speech = load.HTTP

    def version(self) -> str:
        """This one's."""
        return cqueue.__version__

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """As anybody would."""
        if stage.keeps == MEMORY:
            return servers.start_nodes(stage.nodes, None)
        return servers.start_nodes(stage.nodes, directory, fsync=_SYNCED[stage.keeps])

    def client(self, payloads: list[bytes]) -> Client:
        """Two requests for each batch."""
        return _Client(payloads)


class Held(Struct):
    """What concludes a job that was handed out."""

    id: int
    lease_token: int


class _Jobs(Struct):
    """The answer to a dequeue of many."""

    jobs: list[Held]


class _Next(Struct):
    """The answer to a conclude that took the next batch."""

    next: Held | list[Held]


_encode = msgspec.json.Encoder().encode
_decode_job = msgspec.json.Decoder(Held).decode
_decode_jobs = msgspec.json.Decoder(_Jobs).decode
_decode_next = msgspec.json.Decoder(_Next).decode


class _Client(Client):
    """Concludes a batch with the request that takes the next one, as `cqueue.Worker` does."""

    def __init__(self, payloads: list[bytes]) -> None:
        jobs = [b'{"payload":%s}' % payload for payload in payloads]
        self._batch = len(jobs)
        body = jobs[0] if self._batch == 1 else b"[" + b",".join(jobs) + b"]"
        self._enqueue = rendered("PUT", "/jobs/enqueue", body)
        self._wanted = b'{"wait":%d}' % WAIT_S if self._batch == 1 else b'{"count":%d}' % self._batch
        self._held: list[Held] = []

    def enqueue(self) -> Talk[None]:
        load.expect((yield self._enqueue), b"201")

    def dequeue(self) -> Talk[bytes]:
        if self._held:
            answer = yield self._conclude(b',"next":' + self._wanted)
            workload.check_concluded(answer, self._batch)
            answer = answer[answer.rindex(b'"next":') :]
            following = _decode_next(b"{" + answer).next
            self._held = following if isinstance(following, list) else [following]
        else:
            answer = yield rendered("POST", "/jobs/dequeue", self._wanted)
            load.expect(answer, b"200")
            body = load.body_of(answer)
            self._held = [_decode_job(body)] if self._batch == 1 else _decode_jobs(body).jobs
        if len(self._held) != self._batch:
            raise load.WrongAnswer(f"{len(self._held)} jobs were handed out, there were {self._batch} and more")
        return answer

    def _conclude(self, more: bytes = b"") -> bytes:
        if self._batch == 1:
            [job] = self._held
            return rendered("POST", f"/jobs/{job.id}/conclude", b'{"lease_token":%d%s}' % (job.lease_token, more))
        return rendered("POST", "/jobs/conclude", b'{"jobs":%s%s}' % (_encode(self._held), more))

    def conclude(self) -> Talk[None]:
        yield from ()

    def leave(self) -> Talk[None]:
        """Conclude the last batch."""
        if self._held:
            workload.check_concluded((yield self._conclude()), self._batch)
