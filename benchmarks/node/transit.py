"""`python -m benchmarks.node.transit`: the memory that large requests and responses take, by the number of clients.

Each kind of request runs with 1, 16 and 160 clients at once. A cell shows by how many MiB the replica and the web
process grew at most. With `--full`, steps first fill a node of 384 MiB. That node reads its limit from files that
imitate a cgroup, and the command fails if the anonymous memory of its processes exceeds that limit. With
`--forwarded`, the clients ask an empty node of that size, which belongs to another cluster than the jobs.

`--rates` measures instead how many large jobs a node handles in a second of its CPU time. It needs Linux.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

import click
from websockets.exceptions import ConnectionClosedError
from websockets.frames import CloseCode
from websockets.sync.client import connect

MIB: Final = 1024 * 1024
FULL_BYTES: Final = 384 * MIB
HEALTHY_BYTES: Final = 2_048 * MIB
JOB_BYTES: Final = 500_000
UPLOAD_BYTES: Final = 900_000
WAIT_S_MAX: Final = 120.0
STALL_S: Final = 1.5
ROUNDS: Final = 5
"""The nodes whose rates are compared take turns, so that they meet the same load of the machine."""
_JSON: Final = {"Content-Type": "application/json"}
_CLUSTERS: Final = """
clusters.home = {number = 0, nodes = ["http://127.0.0.1:%d"]}
clusters.away = {number = 1, nodes = ["http://127.0.0.1:%d"]}
queues."*" = "home"
"""
_IN_CGROUP: Final = (
    "import pathlib, runpy, sys; from cqueue.system import cgroups; cgroups.MOUNTS = pathlib.Path(sys.argv.pop(1)); "
    "cgroups.MEMBERSHIPS = cgroups.MOUNTS / 'none'; runpy.run_module('cqueue', run_name='__main__')"
)


def _until(is_done: Callable[[], object]) -> None:
    until_s = time.monotonic() + WAIT_S_MAX
    while not is_done():
        if time.monotonic() > until_s:
            raise click.ClickException("the node did not get ready")
        time.sleep(0.05)


def _size(pid: int, name: str, file: str = "status") -> int:
    with suppress(OSError):
        if found := re.search(rf"^{name}:\s+(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE):
            return int(found[1]) * 1024
    return 0


def _children(pid: int) -> list[int]:
    return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port: int = free.getsockname()[1]
    return port


class Node:
    """A node with one web process. peak_bytes: the most anonymous memory of all its processes."""

    def __init__(self, folder: Path, python: str, limit_bytes: int, port: int, more_options: Sequence[str]) -> None:
        self._folder = folder
        self.peak_bytes = self.used_bytes = 0
        self.port, self.limit_bytes = port, limit_bytes
        (folder / "memory.max").write_text(str(limit_bytes))
        (folder / "memory.current").write_text("0")
        options = f"--port {self.port} --workers 1 --data-dir data --fsync never --max-bytes {limit_bytes // 2}"
        command = [python, "-c", _IN_CGROUP, str(folder), "serve", *options.split(), *more_options]
        self._process = subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL, start_new_session=True)
        self._watch = threading.Thread(target=self._account)

    def wait_ready(self) -> None:
        """Wait until the node takes requests, and begin to account for its memory."""
        _until(self._is_ready)
        if self._watch.ident is None:
            self._watch.start()

    def close(self) -> None:
        """Kill the node."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        if self._watch.ident is not None:
            self._watch.join()

    @property
    def pids(self) -> list[int]:
        """The supervisor, the replica, gunicorn's master and the web process."""
        replica, master = _children(self._process.pid)
        return [self._process.pid, replica, master, *_children(master)[-1:]]

    @property
    def cpu_s(self) -> float:
        """The CPU time of the replica and of the web process."""
        stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids[1::2]]
        return sum([int(each[11]) + int(each[12]) for each in stats]) / os.sysconf("SC_CLK_TCK")

    def renew_web(self) -> None:
        """Replace the web process, so that it has no freed memory to reuse."""
        old = self.pids[-1]
        os.kill(old, signal.SIGKILL)
        _until(lambda: self.pids[-1] not in {old, self.pids[2]})
        self.wait_ready()

    def _is_ready(self) -> bool:
        with suppress(OSError):
            return self.call("GET", "/readyz")[0] == 200
        return False

    def _account(self) -> None:
        pids = self.pids
        shared_bytes = sum([_size(pid, "RssAnon") - _size(pid, "Pss_Anon", "smaps_rollup") for pid in pids])
        with suppress(OSError, ValueError):
            while self._process.poll() is None:
                self.used_bytes = sum([_size(pid, "RssAnon") for pid in self.pids]) - shared_bytes
                self.peak_bytes = max(self.peak_bytes, self.used_bytes)
                (self._folder / "new").write_text(str(self.used_bytes))
                (self._folder / "new").replace(self._folder / "memory.current")
                time.sleep(0.02)

    def send(self, method: str, path: str, body: Any = None, headers: dict[str, str] = _JSON) -> HTTPResponse:
        """Send a request on a new connection, and return the response with its body unread."""
        connection = HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S_MAX)
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection.request(method, path, data, headers | {"Connection": "close"})
        return connection.getresponse()

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """The status and the JSON of a response."""
        with self.send(method, path, body) as response:
            return response.status, json.loads(response.read() or "null")

    def must(self, method: str, path: str, body: Any = None) -> Any:
        """The JSON of a response that has to be a success."""
        status, found = self.call(method, path, body)
        if status >= 300:
            raise click.ClickException(f"{method} {path}: {status} {found}")
        return found

    def take(self, queue: str) -> dict[str, Any]:
        """Add a small job to a queue, and lease it."""
        self.must("PUT", "/jobs/enqueue", {"queue": queue, "payload": 1})
        job: dict[str, Any] = self.must("POST", "/jobs/dequeue", {"queues": [queue], "lease_seconds": 3_000})
        return job

    def add_step(self, job: dict[str, Any], name: str) -> int:
        """Store a step of 800 kB, and return the status of the response."""
        body = {"lease_token": job["lease_token"], "steps": [{"name": name, "value": "q" * 800_000}]}
        with self.send("POST", f"/jobs/{job['id']}/progress", body, _JSON | {"Prefer": "return=minimal"}) as response:
            return response.status


@contextmanager
def running(
    python: str = sys.executable, limit_bytes: int = HEALTHY_BYTES, options: Sequence[str] = (), port: int = 0
) -> Iterator[Node]:
    """A node for the duration of a `with` block."""
    port = port or _free_port()
    with TemporaryDirectory() as folder, closing(Node(Path(folder), python, limit_bytes, port, options)) as node:
        node.wait_ready()
        yield node


@contextmanager
def forwarding(python: str, limit_bytes: int, options: Sequence[str]) -> Iterator[Node]:
    """A node that forwards all requests for jobs to a healthy node of another cluster."""
    home_port, port = _free_port(), _free_port()
    with TemporaryDirectory() as folder:
        file = Path(folder, "clusters.toml")
        file.write_text(_CLUSTERS % (home_port, port))
        with (
            running(python, HEALTHY_BYTES, [f"--clusters={file}", "--cluster=home"], home_port),
            running(python, limit_bytes, [f"--clusters={file}", "--cluster=away", *options], port) as node,
        ):
            _until(lambda: node.call("GET", "/jobs?queue=large")[0] == 200)
            yield node


class Scene(NamedTuple):
    """A node with large jobs in the queue `large`, a leased job with large steps, and a parent of large results."""

    node: Node
    flow: dict[str, Any]
    parent_id: int


def prepare(node: Node, jobs: int = 160, steps: int = 18) -> Scene:
    """Add the jobs that the clients read."""
    for _ in range(jobs):
        node.must("PUT", "/jobs/enqueue", {"queue": "large", "payload": "p" * JOB_BYTES})
    for _ in range(4):  # A list of these is just small enough to be copied.
        node.must("PUT", "/jobs/enqueue", [{"queue": "medium", "payload": "p" * 20_000}] * 25)
    flow = node.take("flows")
    for number in range(steps):
        node.add_step(flow, f"page {number}")
    node.must(
        "POST", "/jobs/progress", {"jobs": [{"id": flow["id"], "lease_token": flow["lease_token"], "log": ["a"]}]}
    )
    parent = node.take("parents")
    body = {"lease_token": parent["lease_token"], "children": "parts", "enqueue": [{"queue": "parts"}] * 16}
    node.must("POST", f"/jobs/{parent['id']}/release", body)
    for child in node.must("POST", "/jobs/dequeue", {"queues": ["parts"], "count": 16})["jobs"]:
        node.must(
            "POST", f"/jobs/{child['id']}/conclude", {"lease_token": child["lease_token"], "result": "r" * JOB_BYTES}
        )
    node.must("PUT", "/jobs/enqueue", [{"queue": "failing", "max_attempts": 1}] * 1_000)
    failing = node.must("POST", "/jobs/dequeue", {"queues": ["failing"], "count": 200})["jobs"]
    node.must(
        "POST",
        "/jobs/fail",
        {"jobs": [{"id": each["id"], "lease_token": each["lease_token"], "error": "e" * 4_000} for each in failing]},
    )
    return Scene(node, flow, parent["id"])


def fill(node: Node) -> None:
    """Store steps until the node refuses them for lack of memory."""
    jobs = [node.take("filling") for _ in range(30)]
    for number in range(len(jobs) * 16):
        if node.add_step(jobs[number % len(jobs)], f"page {number}") != 200:
            return
    raise click.ClickException("the steps did not fill the node")


Client = Callable[[ExitStack], int]
"""Makes one request, and returns its status. It leaves a connection that stalls in the `ExitStack`."""


def kinds_of(scene: Scene) -> dict[str, Client]:
    """A client for each kind of request. The uploads repeat themselves, so that they store nothing."""
    node, flow, token = scene.node, f"/jobs/{scene.flow['id']}", {"lease_token": scene.flow["lease_token"]}
    dequeue = {"queues": ["large"], "count": 16, "lease_seconds": 600}
    of_sqs = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": "AmazonSQS.ReceiveMessage"}
    job = {"queue": "uploads", "unique_key": "one", "payload": "u" * UPLOAD_BYTES}
    upload = json.dumps(job).encode()
    step = json.dumps(token | {"steps": [{"name": "page 0", "value": "q" * 800_000}]}).encode()
    message = json.dumps({"id": 1, "do": "enqueue", "body": job})

    def read(*request: Any) -> Client:
        def client(_held: ExitStack) -> int:
            with node.send(*request) as response:
                buffer = bytearray(256 * 1024)
                while response.readinto(buffer):
                    pass
                return response.status

        return client

    def stall(*request: Any) -> Client:
        return lambda held: held.enter_context(node.send(*request)).status

    def stall_upload(held: ExitStack) -> int:
        connection = held.enter_context(socket.create_connection(("127.0.0.1", node.port)))
        connection.sendall(b"PUT /jobs/enqueue HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(upload))
        connection.sendall(memoryview(upload)[:-1])
        return 0

    def stream(text: str) -> Client:
        def client(held: ExitStack) -> int:
            options: Any = {"subprotocols": ["cqueue.v1"], "max_size": None, "max_queue": 1, "close_timeout": 0}
            opened = held.enter_context(
                connect(f"ws://127.0.0.1:{node.port}/stream", open_timeout=WAIT_S_MAX, **options)
            )
            try:
                opened.send(text)
                reply = json.loads(opened.recv(WAIT_S_MAX))
            except ConnectionClosedError as error:
                return error.rcvd.code if error.rcvd else CloseCode.ABNORMAL_CLOSURE
            return int((reply[0] if isinstance(reply, list) else reply)["status"])

        return client

    subscription = {"id": 1, "do": "subscribe", "body": {"queues": ["large"], "credit": 16}}
    return {
        "list of 8 MB": read("GET", "/jobs?queue=large"),
        "list of 2 MB": read("GET", "/jobs?queue=medium"),
        "job with steps": read("GET", flow),
        "its log": read("GET", f"{flow}/log"),
        "its extension": read("POST", f"{flow}/extend", token),
        "dequeue of 16": read("POST", "/jobs/dequeue", dequeue),
        "children's results": read("GET", f"/jobs/{scene.parent_id}/children"),
        "SQS receive": read("POST", "/", {"QueueUrl": "large", "MaxNumberOfMessages": 10}, of_sqs),
        "stream, stalled": stream(json.dumps(subscription)),
        "list, stalled": stall("GET", "/jobs?queue=large"),
        "2 MB, stalled": stall("GET", "/jobs?queue=medium"),
        "events, stalled": stall("GET", "/events?after=0.0"),
        "upload, stalled": stall_upload,
        "upload of a job": read("PUT", "/jobs/enqueue", upload),
        "upload of a step": read("POST", f"{flow}/progress", step, _JSON | {"Prefer": "return=minimal"}),
        "upload on a stream": stream(message),
    }


class Growth(NamedTuple):
    """By how many bytes the processes grew at most, and the statuses of the responses."""

    replica_bytes: int
    web_bytes: int
    statuses: Counter[int]


def measure(node: Node, client: Client, clients: int, stall_s: float = 0.0) -> Growth:
    """Run so many clients at once, and then give the jobs back that they have taken."""
    pids = node.pids[1::2]
    before = [_size(pid, "VmRSS") for pid in pids]
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    with ExitStack() as held, ThreadPoolExecutor(clients) as threads:
        statuses = Counter(threads.map(client, [held] * clients))
        time.sleep(stall_s)
        node.must("GET", "/jobs?queue=large&limit=4")  # The clients that stall hold up no other.
        replica_bytes, web_bytes = [max(_size(pid, "VmHWM") - was, 0) for pid, was in zip(pids, before, strict=True)]
    leased = node.must("GET", "/jobs?queue=large&status=IN_PROGRESS&payload=false&limit=1000")["jobs"]
    held_jobs = [{"id": job["id"], "lease_token": job["lease_token"], "begun": False} for job in leased]
    node.must("POST", "/jobs/release", {"jobs": held_jobs})
    return Growth(replica_bytes, web_bytes, statuses)


def _show_growth(started: AbstractContextManager[Node], wanted: tuple[str, ...], *, is_full: bool) -> None:
    with started as node:
        scene = prepare(node)
        if is_full:
            fill(node)
        size_bytes = sum([queue["bytes"] for queue in node.must("GET", "/queues")["queues"]])
        click.echo(f"jobs {size_bytes / MIB:.0f} MiB, node {node.used_bytes / MIB:.0f} MiB; replica + web in MiB")
        for name, client in kinds_of(scene).items():
            if wanted and name not in wanted:
                continue
            node.renew_web()
            found = [measure(node, client, clients, STALL_S * ("stalled" in name)) for clients in (1, 16, 160)]
            cells = "".join([f"{each.replica_bytes / MIB:6.0f} +{each.web_bytes / MIB:3.0f}" for each in found])
            click.echo(f"{name:20}{cells}   peak {node.peak_bytes / MIB:.0f}   {dict(found[-1].statuses)}")
        allowed_bytes = FULL_BYTES if node.limit_bytes == FULL_BYTES else 1.3 * size_bytes + 300 * MIB
        click.echo(f"peak {node.peak_bytes / MIB:.0f} MiB of {allowed_bytes / MIB:.0f} MiB")
        if node.peak_bytes > allowed_bytes:
            raise click.ClickException("the node needed too much memory")


def _cpu_s_of_jobs(node: Node, size: int, count: int, clients: int) -> float:
    """The node's CPU time for enqueuing, dequeuing and concluding so many jobs, one in each request."""
    body = json.dumps({"payload": "p" * size}).encode()

    def client(_number: int) -> None:
        with closing(HTTPConnection("127.0.0.1", node.port, timeout=WAIT_S_MAX)) as connection:

            def call(path: str, data: bytes) -> bytes:
                connection.request("POST", path, data, _JSON | {"Prefer": "return=minimal"})
                return connection.getresponse().read()

            for _ in range(count // clients):
                call("/jobs/enqueue", body)
                job = json.loads(call("/jobs/dequeue", b"{}"))
                call(f"/jobs/{job['id']}/conclude", b'{"lease_token":%d}' % job["lease_token"])

    begun_s = node.cpu_s
    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(client, range(clients)))
    return node.cpu_s - begun_s


def _show_rates(python: str, other: str) -> None:
    for size, count in ((100_000, 96), (900_000, 16)):
        for clients in (1, 16):
            with running(python) as own, running(other) as theirs:
                spent = {own: 0.0, theirs: 0.0}
                for node in (own, theirs, theirs, own) * ROUNDS:
                    spent[node] += _cpu_s_of_jobs(node, size, count, clients)
            rate, their_rate = (2 * ROUNDS * count / cpu_s for cpu_s in spent.values())
            shown = f"{rate:.0f} jobs in a second of CPU time, beside {their_rate:.0f}: {rate / their_rate:.2f}"
            click.echo(f"{size // 1000} kB, {clients:2} clients: {shown}")


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--full", is_flag=True, help="Use a node of 384 MiB that steps have filled.")
@click.option("--forwarded", is_flag=True, help="Use a node that forwards the requests to another cluster.")
@click.option("--data-dir", default="data", help="The node's data directory; :memory: leaves it no disk.")
@click.option("--kind", multiple=True, help="Measure only this kind of request; repeatable.")
@click.option("--python", default=sys.executable, help="The Python whose cqueue runs the node.")
@click.option("--rates", metavar="PYTHON", help="Compare the rates with those of the cqueue of this Python.")
def main(*, full: bool, forwarded: bool, data_dir: str, kind: tuple[str, ...], python: str, rates: str | None) -> None:
    """Measure the memory of large requests and responses."""
    if rates:
        _show_rates(python, rates)
        return
    start = forwarding if forwarded else running
    limit_bytes = FULL_BYTES if full or forwarded else HEALTHY_BYTES
    _show_growth(start(python, limit_bytes, ["--data-dir", data_dir]), kind, is_full=full)


if __name__ == "__main__":
    main()
