"""Runs `programs/module_level.py` under `cqueue worker`, with real servers for its libraries."""

from __future__ import annotations

import json
import shutil
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from threading import Thread
from urllib.request import ProxyHandler, build_opener

from benchmarks.harness.servers import free_port
from tests.compatibility.libraries.collector import END_S, collector
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.relay.databases import Server
from tests.support import do_without, eventually

WITH_SERVER = ("psycopg2", "psycopg", "sqlalchemy", "django", "redis", "httpx", "openai", "boto3")
LIBRARIES = (*WITH_SERVER, "polars", "numpy", "tqdm", "prometheus", "sentry")


@contextmanager
def echo_server():
    """A server that responds to /echo/SECONDS/…/TEXT after that time: its URL, and how often each text has come."""
    requests = Counter()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            _, _, seconds, *_, text = self.path.split("/")
            requests[text] += 1
            time.sleep(float(seconds))
            body = json.dumps({"id": text}).encode()
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n")
            self.wfile.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))

        def handle(self):
            with suppress(ConnectionError):  # a process has crashed
                super().handle()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", requests
        server.shutdown()


class Application(ExitStack):
    """The program's servers and folder. requests: see `echo_server`. envelopes: what Sentry has received."""

    def __init__(self, q, start_command, folder):
        super().__init__()
        if not shutil.which("redis-server"):
            do_without("no redis-server (`make frameworks` installs it)")
        self._q, self._start_command, self._folder, self._numbers = q, start_command, folder, count()
        self._python, self._metrics_port = python_of("libraries"), free_port()
        self.database = self.enter_context(closing(Server()))
        self._echo_url, self.requests = self.enter_context(echo_server())
        self._sentry_url, self.envelopes = self.enter_context(collector())
        start_command(["redis-server", "--port", "0", "--save", "", "--dir", str(folder), "--unixsocket", "redis"])
        eventually((folder / "redis").exists, within_s=END_S)
        shutil.copy(Path(__file__).parent / "programs" / "module_level.py", folder)
        (folder / "metrics").mkdir()
        (folder / "events").touch()

    def start_worker(self, *options, python=()):
        variables = {
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": "none",
            "AWS_SECRET_ACCESS_KEY": "none",
            "CQUEUE_NODE": self._q.address,
            "DATABASE": self.database.url,
            "DSN": self._sentry_url.replace("//", "//key@") + "/1",
            "METRICS_PORT": str(self._metrics_port),
            "PROMETHEUS_MULTIPROC_DIR": "metrics",
            "PYTHONPATH": str(ROOT),
            "REDIS": "redis",
            "SERVER": self._echo_url,
            "no_proxy": "127.0.0.1",
        }
        command = [*(python or [self._python]), "-m", "cqueue", "worker", "module_level:app", *options]
        return self._start_command(["env", "-C", str(self._folder), *command], variables)

    def enqueue_uses(self, libraries=LIBRARIES, *, times=4, seconds=0.02):
        """Add jobs for these libraries, each with a text of its own."""
        texts = {f"{library}-{next(self._numbers)}": library for library in libraries for _ in range(times)}
        payloads = [{"library": library, "text": text, "seconds": seconds} for text, library in texts.items()]
        return list(self._q.enqueue_many([{"type": "use", "payload": payload} for payload in payloads]))

    def finished(self, worker, added):
        """Wait until these jobs have ended, and return them. The worker has to keep running."""
        for each in added:
            eventually(lambda each=each: self._q.get(each).is_finished or not worker.processes(), within_s=END_S)
        assert worker.processes(), worker.log
        return [self._q.get(each) for each in added]

    def pids(self, event):
        """The processes that have noted this event."""
        lines = (self._folder / "events").read_text().splitlines()
        return {int(pid) for name, pid in map(str.split, lines) if name == event}

    def metrics(self):
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self._metrics_port}", timeout=END_S) as response:
            return response.read().decode()
