"""`python -m benchmarks.cluster.clusters`: what a second cluster adds, with and without forwarded requests.

Each cluster is one node in memory, and gets the same small quota of CPU time, as if it had a machine of its own. That
takes root and cgroups. Clients run whole lifecycles of single jobs.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

import click
import msgspec

from benchmarks.harness import load, servers, workload
from benchmarks.harness.load import Script, Scripts, Share, expect, rendered
from benchmarks.harness.servers import Server
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

CLIENTS: Final = 64
QUEUES: Final = ("north", "south")
"""Each is in the cluster of its name."""
PERIOD_US: Final = 20_000
_CGROUPS: Final = Path("/sys/fs/cgroup")
_IN_GROUP: Final = 'echo $$ > "$0"/cgroup.procs && exec "$@"'


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--repetitions", default=5, show_default=True, type=click.IntRange(1, 100), help="Slices of each kind.")
@click.option("--slice-s", default=1.5, show_default=True, type=click.FloatRange(0.01, 60), help="How long one is.")
@click.option("--quota", default=20, show_default=True, type=click.IntRange(0, 1000), help="% of a core; 0: no limit.")
@scale.options
def main(*, repetitions: int, slice_s: float, quota: int, file: Path, check: bool) -> None:
    """Measure one and two clusters: about a minute."""
    about = (
        f"Single nodes in memory, {quota} % of a core each, {CLIENTS} clients, {repetitions} slices of {slice_s:g} s."
    )
    scale.conclude("clusters", about, lambda: _measure(repetitions, slice_s, quota), file, check=check)


def _measure(repetitions: int, slice_s: float, quota: int) -> list[Figure]:
    with TemporaryDirectory() as name, ExitStack() as groups:
        nodes = start_clusters(
            Path(name) / "clusters.toml", {each: groups.enter_context(_group(each, quota)) for each in QUEUES}
        )
        with servers.running(nodes):
            north, south = nodes
            cases = {
                "one cluster": ([north], QUEUES[:1]),
                "two, each client at its queue's": ([north, south], QUEUES),
                "two, each client at any": ([north, south, south, north], (*QUEUES, *QUEUES)),
                "two, each client at the other": ([south, north], QUEUES),
            }
            found: dict[str, list[tuple[float, float]]] = {what: [] for what in cases}
            for _ in range(repetitions):
                for what, (asked, queues) in cases.items():
                    before = servers.cpu_of(nodes)
                    result = load.run([node.address for node in asked], CLIENTS, slice_s, _lifecycles(queues))
                    used = servers.cpu_of(nodes) - before
                    found[what].append((result.jobs / result.elapsed_s, used.sum_s * 1e6 / max(result.jobs, 1)))
    figures = []
    for what, slices in found.items():
        figures += [
            Figure(what, median(rate for rate, _ in slices), "jobs/s"),
            Figure("CPU time for a job, in all processes", median(us for _, us in slices), "µs"),
        ]
    return figures


def start_clusters(file: Path, groups: dict[str, Path | None]) -> list[Server]:
    """Start a node for each {name of a cluster and of its queue: control group}. A single node gets no `file`."""
    ports = [servers.free_port() for _ in groups]
    lines = [
        f'{name} = {{number = {number}, nodes = ["http://127.0.0.1:{port}"]}}'
        for number, (name, port) in enumerate(zip(groups, ports, strict=True))
    ]
    rules = [f'{name} = "{name}"' for name in groups]
    file.write_text("\n".join(["[clusters]", *lines, "[queues]", *rules, f'"*" = "{next(iter(groups))}"']))
    nodes = []
    for (name, group), port in zip(groups.items(), ports, strict=True):
        command = [sys.executable, "-m", "cqueue", "serve", "--port", str(port), "--log-level", "error"]
        command += ["--data-dir", ":memory:"]
        if len(groups) > 1:
            command += ["--clusters", str(file), "--cluster", name]
        if group is not None:
            command = ["sh", "-c", _IN_GROUP, str(group), *command]
        # Ready when the other cluster can be reached.
        nodes.append(Server(command, port, _reaches_all, raft_addr=name))
    return nodes


def _reaches_all(address: load.Address) -> bool:
    with load.Connection(address) as connection:
        return b'"problem":"' not in connection.exchange(rendered("GET", "/clusters"))


@contextmanager
def _group(name: str, quota: int) -> Iterator[Path | None]:
    """A new control group with this quota, in version 1 or 2; None: no limit."""
    if not quota:
        yield None
        return
    is_first = (_CGROUPS / "cpu").is_dir()
    group = _CGROUPS / ("cpu" if is_first else "") / f"cqueue-{name}"
    group.mkdir(exist_ok=True)
    try:
        if is_first:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(PERIOD_US * quota // 100))
        else:
            (group / "cpu.max").write_text(f"{PERIOD_US * quota // 100} {PERIOD_US}")
        yield group
    finally:
        group.rmdir()


class _Handed(msgspec.Struct):
    id: int
    lease_token: int


def _lifecycles(queues: tuple[str, ...]) -> Scripts:
    """Enqueue, dequeue and conclude one job after the other; client i uses the i-th queue, and so on in turn."""

    def one(share: Share, queue: str) -> Script:
        named = msgspec.json.encode({"queue": queue})
        enqueue = rendered(
            "PUT", "/jobs/enqueue", msgspec.json.encode({"queue": queue, "payload": msgspec.Raw(workload.PAYLOADS[0])})
        )
        take = rendered("POST", "/jobs/dequeue", named)
        count = 0
        while not share.over:
            expect((yield enqueue), b"201")
            answer = yield take
            expect(answer, b"200")
            job = msgspec.json.decode(load.body_of(answer), type=_Handed)
            body = msgspec.json.encode({"lease_token": job.lease_token})
            expect((yield rendered("POST", f"/jobs/{job.id}/conclude", body)), b"200")
            count += 1
        return count, []

    return lambda share: [one(share, queues[i % len(queues)]) for i in range(share.clients)]


if __name__ == "__main__":
    main()
