"""The web as a separate process, and an HTTP client for it."""

from __future__ import annotations

import json
import os
import signal
import socket
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import urllib3

from tests.compatibility.api import answers
from tests.harness.preloaded import Preloaded
from tests.server.web import serve
from tests.server.web.stand_in_replica import StandInReplica
from tests.support import eventually

ANSWER_S = 30
"""How long a test waits for an answer before it gives up."""
NEEDED: dict[str, dict[str, Any]] = {"update": {"priority": 1}, "answer": {"name": "approval", "value": True}}
"""The fields without which an action is refused. test_update.py and test_steps.py have their other tests."""


@dataclass(frozen=True)
class Reply:
    """A response. `headers` ignores the case of names."""

    status: int
    headers: Any
    body: bytes

    @property
    def json(self) -> Any:
        """The body as Python values."""
        return json.loads(self.body)

    @property
    def index(self) -> int:
        """The log index the answer reflects."""
        return int(self.headers["X-Cqueue-Index"])


@dataclass
class Web:
    """A gunicorn master in front of `replica`, with one worker and no load shedding, unless `settings` say otherwise.

    Its log is at `log_path`; `environ` is added to the environment of this process.
    tls: with which clients connect; None: they do so without.
    """

    replica: StandInReplica
    directory: Path
    settings: dict[str, int | str] = field(default_factory=dict)
    environ: dict[str, str] = field(default_factory=dict)
    port: int = 0
    tls: ssl.SSLContext | None = None

    def start(self) -> None:
        """Start the process and wait until it answers."""
        self.log_path = self.directory / "web.log"
        self.log_path.write_bytes(b"")
        with socket.socket() as listener:
            listener.bind(("127.0.0.1", 0))
            listener.listen(128)
            self.port = listener.getsockname()[1]
            texts = {name: str(value) for name, value in ({"workers": 1, "overload_ms": 0} | self.settings).items()}
            main = partial(serve.main, listener, str(self.replica.path), texts)
            self.process = Preloaded(main, os.environ | self.environ, self.log_path, self.log_path)
        kind, more = urllib3.HTTPConnectionPool, {}
        if self.tls is not None:
            kind, more = urllib3.HTTPSConnectionPool, {"ssl_context": self.tls}
        self.pool = kind("127.0.0.1", self.port, maxsize=16, retries=False, timeout=ANSWER_S, **more)
        eventually(self.is_up, within_s=ANSWER_S, ignoring=urllib3.exceptions.HTTPError)

    def is_up(self) -> bool:
        """Whether it answers `GET /livez`."""
        return self.request("GET", "/livez").status == 200

    def stop(self) -> int:
        """Stop it with SIGTERM if it still runs; returns its exit status."""
        self.pool.close()
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(ANSWER_S)

    @property
    def log(self) -> str:
        """Its log so far."""
        return self.log_path.read_text(encoding="utf-8")

    def worker_pids(self) -> list[int]:
        """The pids of the workers."""
        pid = self.process.pid
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

    def request(
        self, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send a request exactly as given. The test fails if the OpenAPI contract does not have the response."""
        answer = self.pool.request(method, path, body=body, headers=headers or {}, redirect=False)
        if self.replica.failure is None and self.replica.garbage is None:
            # These settings cause replies that a real replica never gives to this call.
            answers.check(method, path, answer.status, answer.headers, answer.data)
        return Reply(answer.status, answer.headers, answer.data)

    def send(self, method: str, path: str, value: Any = None, **headers: str) -> Reply:
        """Send a request with `value` as its JSON body, unless it is None; `consumer_id=` is `Consumer-Id:`."""
        lines = {name.replace("_", "-"): text for name, text in headers.items()}
        if value is None:
            return self.request(method, path, None, lines)
        return self.request(method, path, json.dumps(value).encode(), lines | {"Content-Type": "application/json"})

    # -- requests that prepare a test ---------------------------------------------------------------

    def given_jobs(self, count: int = 1, **fields: Any) -> list[int]:
        """Enqueue `count` equal jobs; returns their ids."""
        ids: list[int] = self.send("PUT", "/jobs/enqueue", [fields] * count).json["ids"]
        return ids

    def given_job_in_progress(self, **fields: Any) -> dict[str, Any]:
        """Enqueue a job and dequeue it; returns the job."""
        self.given_jobs()
        job: dict[str, Any] = self.send("POST", "/jobs/dequeue", fields).json
        return job


@contextmanager
def serving(
    settings: dict[str, int | str], environ: dict[str, str] | None = None, tls: ssl.SSLContext | None = None
) -> Iterator[Web]:
    """A web with a replica of its own, ready to answer."""
    # Not tmp_path: a unix socket's path has 107 characters at most.
    with tempfile.TemporaryDirectory(prefix="cqueue-") as name:
        replica = StandInReplica(Path(name) / "replica.sock")
        replica.start()
        web = Web(replica, Path(name), settings, environ or {}, tls=tls)
        try:
            web.start()
            eventually(lambda: web.send("GET", "/readyz").status == 200)
            yield web
        finally:
            web.stop()
            replica.stop()


def counts(web: Web) -> tuple[int, int]:
    """How many jobs are queued, and how many in progress."""
    jobs = web.send("GET", "/jobs/stats").json["jobs"]
    return jobs["QUEUED"], jobs["IN_PROGRESS"]
