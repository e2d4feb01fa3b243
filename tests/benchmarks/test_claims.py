"""Compares the performance figures in the docs with the JSON files that the benchmarks wrote.

Each claim is rendered from the results, so a failure shows the words that the docs should have.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cache, partial
from pathlib import Path

import pytest

from benchmarks.cluster import limits
from benchmarks.node import memory
from benchmarks.peers import report as peers
from benchmarks.peers.results import CQUEUE, ENQUEUES_ALONE, STREAMED
from benchmarks.production import outage, waits
from benchmarks.reports import report, scale
from benchmarks.reports.results import ONE_BY_ONE
from benchmarks.task_queues import sleeping
from benchmarks.task_queues.__main__ import DEFAULT_WORKERS
from benchmarks.task_queues.contents import LOADS

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(page for page in DOCS.rglob("*.md") if page.parent.name != "adr")]
"""Without the records of decisions, whose figures are those of the day of the decision."""

MEASURED = re.compile(
    r"(?<![^.|])"  # Otherwise the search would read each sentence again from each of its characters.
    r"[^.|]*(?:(?<!≤ )\b\d+ ?(?:µs|jobs/s|% of (?:a|one|the) (?:core|CPU))|\w+ of the throughput|on two cores)[^.|]*"
)
"""A sentence with a figure that only a measurement can give. Settings and limits are no such figures."""

LIBRARIES = {"cqueue": "cqueue", "celery": "Celery 5.7", "dramatiq": "Dramatiq 2.2", "taskiq": "Taskiq 0.13"}
BROKERS = {
    "memory, cqueue": "cqueue, in memory",
    "memory, redis": "Redis, in memory",
    "fsync, cqueue": "cqueue, synced to disk",
    "fsync, redis": "Redis, synced to disk",
}
MANY_RESULTS = {
    "Python, 10": "10 results in Python",
    "Python, 1,000": "1,000 results in Python",
    "Node.js, 10": "10 results in Node.js",
    "Node.js, 1,000": "1,000 results in Node.js",
    "Celery group, 30": "a Celery group of 30",
    "Celery group, 300": "a Celery group of 300",
    "Celery chord, 30": "a Celery chord of 30",
    "Celery chord, 300": "a Celery chord of 300",
}
FORWARDING = {
    "one cluster": "one cluster",
    "two, each client at its queue's": "two, clients at the cluster of their queue",
    "two, each client at any": "two, clients at any node: half of the requests are forwarded",
    "two, each client at the other": "two, clients at the other cluster: all are forwarded",
}
OPTIONS = {
    "concluded by `ids`": "concluded by `ids`, without lease tokens",
    "a concurrency limit that is not reached": "in a queue with a concurrency limit that is not reached",
    "one of 5 priorities": "with one of 5 priorities",
    "a backoff": "with a backoff",
    "an expiry": "with an expiry",
    "a clean-up": "with a clean-up",
    "one of 100 fairness keys": "with one of 100 fairness keys",
    "an order key of its own": "with an order key of its own",
    "a unique key": "with a unique key",
    "a tag of its own": "with a tag of its own",
    "purged by a filter": "purged by a filter while it waits",
    "failed for good": "that fails for good",
}
"""These tables: {name in the results: name in the docs}."""


def _near(value: float, step: int = 1) -> str:
    """A value to the nearest multiple of `step`."""
    return f"{step * round(value / step):,}"


def _span(values: Iterable[float], step: int = 1) -> str:
    """The least and the most of some values."""
    found = sorted(values)
    return " to ".join(dict.fromkeys([_near(found[0], step), _near(found[-1], step)]))


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _request_rates() -> str:
    """Requests a second with several clients, on one node and on three."""
    rows = report.read(DOCS / "performance.json").rows
    return _span((row.jobs_per_s for row in rows if row.what in ONE_BY_ONE and row.clients > 1), 1_000)


def _enqueue_ms(stage: str) -> float:
    """Median latency of an enqueue with one client."""
    rows = report.read(DOCS / "performance.json").rows
    return next(row.p50_ms for row in rows if row.key == f"{stage}/enqueue/1")


def _batch_rates(stage: str) -> str:
    """Jobs a second in batches of 1,000."""
    rows = report.read(DOCS / "performance.json").rows
    return _span((row.jobs_per_s for row in rows if row.stage == stage and row.what == "batch-1000"), 1_000)


def _replica_percent() -> str:
    """The replica's part of the CPU time of a single node, in batches of 1,000."""
    row = next(row for row in report.read(DOCS / "performance.json").rows if row.key == "one/batch-1000/4")
    return _near(100 * row.replica_cpu_us / row.server_cpu_us, 10)


def _price_of_flask() -> str:
    """The CPU time of an empty Flask route, and of an enqueue."""
    row = next(row for row in report.read(DOCS / "performance.json").rows if row.key == "one/enqueue/16")
    bare_us, enqueue_us = _near(row.bare_cpu_us, 10), _near(row.server_cpu_us, 10)
    return f"takes {bare_us} µs for a request, and a whole enqueue of cqueue takes {enqueue_us} µs"


def _lifecycle_rates(how: str) -> str:
    """Single jobs a second from enqueue to conclude, with several clients, in memory."""
    rows = [row for row in peers.read(DOCS / "peers.json").rows if row.peer == how and row.stage.endswith("/memory")]
    return _span((row.jobs_per_s for row in rows if row.batch == 1 and row.clients > 1), 100)


def _lone_enqueues() -> str:
    """The median time of an enqueue on three synced nodes, in cqueue and in RabbitMQ."""
    rows = [row for row in peers.read(DOCS / "peers.json").rows if row.stage == "three/fsync" and row.clients == 1]
    ours, theirs = (row.p50_ms for row in rows if row.peer.endswith(ENQUEUES_ALONE))
    return f"{ours:.1f} | {theirs:.1f} with [RabbitMQ]"


def _idle_percent() -> str:
    """CPU time of three idle nodes, in percent of one core."""
    rests = peers.read(DOCS / "peers.json").rests
    return _span(rest.idle_percent for rest in rests if rest.peer == CQUEUE and rest.stage.startswith("three/"))


@cache
def _runs() -> dict[str, scale.Run]:
    return scale.read(DOCS / "scale.json").runs


def _all(name: str, what: str) -> list[float]:
    """Figures of a long run whose description matches the pattern `what`."""
    return [figure.measured for figure in _runs()[name].figures if re.match(what, figure.what)]


def _one(name: str, what: str, step: int = 1) -> str:
    """The first such figure, rounded."""
    return _near(_all(name, what)[0], step)


def _tenths(name: str, what: str) -> str:
    return f"{_all(name, what)[0]:.1f}"


def _results_row(work: str) -> str:
    return _row(MANY_RESULTS[work], *map(_near, _all("results", f"{work} jobs: (?!ratio)")))


def _percent_less(name: str, what: str) -> str:
    """By how much some ratios are below 1."""
    return _span(100 * (1 - ratio) for ratio in _all(name, what))


def _longest_ms(what: str) -> str:
    """The longest iteration of the matching requests among a million jobs."""
    return _near(max(_all("steps", f"({what}).*, longest iteration among 1,000,000")))


def _sustained_rate() -> str:
    """The mean rate of the hour."""
    assert "for 3600 s" in _runs()["soak"].about
    return _near(_all("soak", "jobs$")[0] / 3600, 100)


def _node_memory() -> str:
    waiting_mb, idle_mb = _all("waiting", "memory of the whole node|the same before anybody")
    return f"{_near(idle_mb)} MB, and {_near((waiting_mb - idle_mb) * 1_000 / 5_000, 5)} kB for each waiting consumer"


def _memory_row(kind: str) -> str:
    return _row(kind, *(_one("memory", f"{kind}: {what}", 5) for what in ("counted", "taken", "copied")))


def _options_row(name: str) -> str:
    return _row(OPTIONS[name], _tenths("options", f"{name}$"))


def _capacity_row(clusters: int) -> str:
    """Jobs a second of several clusters, one by one and in batches: with the busiest one full, and with all."""
    rates = _all("limits", "the leader's replica allows")
    parts = limits.evenness(clusters), 1
    return _row(str(clusters), *(_span((rate * clusters * part for part in parts), 1_000) for rate in rates))


def _forwarding_row(case: str) -> str:
    """The rate of a case, and the figure after it: its CPU time."""
    figures = _runs()["clusters"].figures
    at = [figure.what for figure in figures].index(case)
    return _row(FORWARDING[case], _near(figures[at].measured, 10), _near(figures[at + 1].measured, 10))


def _division() -> str:
    two, four = _all("division", ". against one")
    return f"{two:.2f} times the CPU time for a job with two clusters, and {four:.2f} times with four"


def _library_row(name: str) -> str:
    whats = ("(async )?adds", "by 3, adds", "by 20, adds", "worker")
    rates = (_one("task_queues", f"memory, {name}: {what}", 100) for what in whats)
    return _row(LIBRARIES[name], *rates, _one("task_queues", f"memory, {name}: result"))


def _content_row(load: str) -> str:
    return _row(load, *(_one("task_queues", f"{name}: {load}$") for name in DEFAULT_WORKERS))


def _broker_row(name: str) -> str:
    delay_us = _all("celery_broker", f"{name}: delay")[0]
    return _row(BROKERS[name], _one("celery_broker", f"{name}: tasks run", 100), f"{delay_us / 1000:.1f}")


def _production_row(name: str) -> str:
    _, *rates = _all("production", name)
    return _row(name, *(_near(rate, 10) for rate in rates))


def _rates_row(run: str, case: str) -> str:
    """The rates of cqueue and of the other system in one case of a run."""
    return _row(case, *map(_near, _all(run, f"{case}: (?!ratio)")))


def _waits_row(what: str) -> str:
    return _row(what, *(_one("waits", f"{name}.*: {what}") for name in ("cqueue", "Celery", "an ideal")))


def _outage_row(what: str) -> str:
    pairs = [_all("outage", f".*: {what}, {figure}") for figure in ("median", "p99", "webhooks")]
    return _row(what, *(" / ".join(f"{each:.{2 if each < 1 else 0}f}" for each in pair) for pair in pairs))


TRANSACTIONS = [f"{size}, {jobs} at a time" for size in ("100 B", "100 kB") for jobs in (1, 32)]
WAITS = (*(what for what, *_ in waits.BARS), f"{waits._BURST}, median ms", waits._IN_USE)
CLAIMS: dict[str, Callable[[], str]] = {
    **{f"waits: {what}": partial(_waits_row, what) for what in WAITS},
    **{f"production: {name}": partial(_production_row, name) for name in ("cqueue", "Celery")},
    **{f"outage: {what}": partial(_outage_row, what) for what in outage.LOADS},
    **{f"sleeping: {case}": partial(_rates_row, "sleeping", case) for case in sleeping.LOADS},
    **{f"transactions: {case}": partial(_rates_row, "transaction_steps", case) for case in TRANSACTIONS},
    "steps": lambda: f"stores {_one('durable_steps', 'cqueue, 32', 100)} [steps](../workflows/steps.md) a second",
    "steps of DBOS": lambda: f"on PostgreSQL 18 stores {_one('durable_steps', 'DBOS.*, 32', 10)}.",
    "steps of one job": lambda: (
        f"stores {_span(_all('durable_steps', '.*, 1 at a time'), 10)} steps a second with either"
    ),
    "slow disks": lambda: "takes {:.1f} ms, and {:.1f} ms with".format(*_all("slow_disks", ".*healthy: median")),
    "stalled disk": lambda: f"the p99 is at most {max(_all('slow_disks', '.*/ healthy p99')):.1f} times",
    "sustained": lambda: (
        f"{_sustained_rate()} jobs a second for an hour. Its last ten minutes had "
        f"{_one('soak', 'singly', 100)} with single calls and {_one('soak', 'batches', 100)} with batches of 400"
    ),
    "expiry": lambda: f"jobs expired in {_one('expiry', 'until')} s",
    "enqueue during an expiry": lambda: "took {} ms in the median, {} ms at the p99, and {} ms at most".format(
        *[_near(each, 10) for each in _all("expiry", "an enqueue during")]
    ),
    "restart with keys": lambda: f"two tags each was ready after {_one('restart', 'until')} s",
    "backlog": lambda: (
        f"Adding five million jobs took {_one('purge', 'adding')} s, and purging them {_one('purge', 'purging')} s. "
        f"The largest node had {_one('purge', 'memory.* before', 10)} MiB before the purge, "
        f"and {_one('purge', 'memory.* after', 10)} MiB after it"
    ),
    "without pinned memory": lambda: f"the node had {_one('purge', 'the same', 10)} MiB",
    "requests": lambda: f"{_request_rates()} requests a second on two cores",
    "lifecycles": lambda: f"{_lifecycle_rates(CQUEUE)} jobs a second",
    "streamed": lambda: f"{_lifecycle_rates(STREAMED)} jobs a second",
    "batches": lambda: f"{_batch_rates('one')} jobs a second on one node, {_batch_rates('three')} on three",
    "replica": lambda: f"the replica takes about {_replica_percent()} % of the CPU time",
    "flask": _price_of_flask,
    "lone enqueues": _lone_enqueues,
    "latency": lambda: _row("one", "none", "minimal HTTP", f"{_enqueue_ms('one'):.1f}"),
    "latency of three": lambda: _row("three", "none", "minimal HTTP", f"{_enqueue_ms('three'):.1f}"),
    "latency in a cloud": lambda: (
        f"{_tenths('production', 'cqueue')} | {_tenths('production', 'Celery')} with Celery on RabbitMQ"
    ),
    "headline": lambda: f"about {_one('production', 'run a second')} times as fast as with Celery",
    "fsync": lambda: f"{_percent_less('fsync', '')} % fewer jobs a second",
    "delivery": lambda: f"{_tenths('waiting', '5,000 wait: single job')} ms to one of 5,000 waiting consumers",
    "failover": lambda: (
        f"{_tenths('failover', 'kill')} s in the median, {_tenths('failover', 'the same, worst')} s at worst"
    ),
    "restart": lambda: f"{_one('million', 'a node killed')} s until the node is ready",
    "idle": lambda: f"{_idle_percent()} % of one core",
    "push": lambda: f"{_one('push', 'pushed', 100)} jobs a second",
    "relay": lambda: f"{_one('relay', 'rows', 100)} rows a second, and {_one('relay', 'end of a commit')} ms from",
    "without a relay": lambda: f"{_near(1 / _all('relay', 'the same / jobs')[0])} times as many a second",
    "access log": lambda: f"takes {_percent_less('auth', 'an access log, .. clients')} % of the throughput",
    "scrape": lambda: f"{_one('scrape', 'a scrape, median', 10)} ms for a scrape",
    "polling": lambda: f"{_one('waiting', '500 poll: CPU')} % of a core",
    "waiting": lambda: f"5,000 that wait take {_tenths('waiting', 'CPU while nothing happens')} %",
    "batching": lambda: (
        f"asyncio tasks {_one('batching', 'asyncio.* / ')} times as fast, "
        f"and 64 threads {_one('batching', '64 threads.* / ')} times"
    ),
    "lone call": lambda: "{:.1f} | {:.1f} with [Dramatiq".format(
        *(1000 / rate for rate in _all("task_queues", "memory, (cqueue|dramatiq): adds"))
    ),
    "bullmq": lambda: (
        f"{_tenths('bullmq', 'memory: ratio')} times as many jobs a second in memory, "
        f"and {_tenths('bullmq', 'fsync: ratio')} times"
    ),
    **{f"results: {work}": partial(_results_row, work) for work in MANY_RESULTS},
    "output": lambda: f"within {_one('output', 'write to reader')} ms",
    "fairness": lambda: (
        f"takes {min(_all('deep', '.*fairness')):.1f} to {max(_all('deep', '.*fairness')):.1f} times the CPU time"
    ),
    "one cluster": lambda: "about {} single jobs a second, or {} in batches".format(
        *(_near(rate, 1_000) for rate in _all("limits", "the leader's replica allows"))
    ),
    "plain enqueue": lambda: _row("enqueue 10,000 jobs without options", _longest_ms("enqueue.* without")),
    "keyed enqueue": lambda: _row("the same with unique keys, or fairness and limit keys", _longest_ms("enq.* keys")),
    "dequeue": lambda: _row("dequeue 1,000", _longest_ms("dequeue")),
    "changes": lambda: _row(
        "conclude, fail, release, update or cancel 10,000",
        _longest_ms("conclude|fail|release|update|move|delay|cancel"),
    ),
    "purge": lambda: _row("purge 10,000", _longest_ms("purge")),
    "in all": lambda: f"{max(_all('steps', '.*in all among 1,000,000')) / 1000:.1f} s of CPU time in all",
    "children": lambda: f"the longest iteration took {_one('steps', 'a parent.*longest')} ms",
    "large request": lambda: f"up to {_near(max(_all('steps', '.*memory among 1,000,000')))} MB for a large request",
    "job": lambda: f"{_one('deep', 'memory', 5)} bytes for a waiting job",
    "encryption": lambda: (
        f"needs {_one('encryption', 'encrypted: CPU')} µs instead of {_one('encryption', 'plain: CPU')} µs for an empty"
        " task with arguments of 2 kB"
    ),
    "encrypted rate": lambda: f"and runs {_all('encryption', 'tasks a second')[0]:.2f} times as many",
    "erasure": lambda: (
        f"took {_one('erase', '.* during .* longest')} ms and the median {_one('erase', '.* median')} ms. "
        f"All members had confirmed the erasure after {_one('erase', 'the erasure')} s"
    ),
    "archiver": lambda: (
        f"| {_one('archive', 'rate without', 100)} and {_one('archive', 'rate with ', 100)} jobs a second |"
    ),
    "archiver's CPU": lambda: f"| {_one('archive', 'CPU.* without')} and {_one('archive', 'CPU.* with ')} seconds |",
    "lost with all disks": lambda: f"were killed | {_tenths('archive', 'oldest lost')} seconds",
    "folder": lambda: f"size of the folder | {_tenths('archive', 'size')} MB",
    "restore": lambda: f"restore of the last moment | {_one('archive', 'restore')} seconds",
    "export": lambda: f"export of all jobs | {_one('archive', 'export')} seconds",
    "node": _node_memory,
    **{f"memory: {kind}": partial(_memory_row, kind) for kind in memory.LISTED},
    **{f"options: {name}": partial(_options_row, name) for name in OPTIONS},
    **{f"capacity: {clusters}": partial(_capacity_row, clusters) for clusters in (1, 2, 4)},
    "division": _division,
    **{f"forwarding: {case}": partial(_forwarding_row, case) for case in FORWARDING},
    **{f"library: {name}": partial(_library_row, name) for name in LIBRARIES},
    **{f"content: {load}": partial(_content_row, load) for load in LOADS},
    **{f"broker: {name}": partial(_broker_row, name) for name in BROKERS},
}
"""{name: renders what the docs must say}."""


@cache
def prose(page: Path) -> str:
    """A page without the tables that a benchmark wrote into it, in one line."""
    text = page.read_text(encoding="utf-8")
    for begin, end in ((report.BEGIN, report.END), (scale.BEGIN, scale.END), (peers.BEGIN, peers.END)):
        if begin in text:
            text = report.between(text, begin, end, "")
    return " ".join(text.split())


@pytest.mark.slow
def test_every_performance_figure_of_a_page_is_a_checked_claim() -> None:
    """Each sentence with such a figure contains one of `CLAIMS`."""
    claims = [render() for render in CLAIMS.values()]
    found = [(str(page.relative_to(ROOT)), said) for page in PAGES for said in MEASURED.findall(prose(page))]
    assert not [(page, said) for page, said in found if not any(claim in said for claim in claims)]


@pytest.mark.parametrize("name", CLAIMS)
def test_the_docs_say_what_was_measured(name: str) -> None:
    """The newest results of the benchmarks count."""
    claim = CLAIMS[name]()
    whole = re.compile(rf"(?<![\d,.]){re.escape(claim)}")
    assert any(claim in text and whole.search(text) for text in map(prose, PAGES)), f"no page says: {claim}"
