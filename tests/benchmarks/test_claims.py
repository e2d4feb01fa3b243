"""Compares the performance figures in the docs with the JSON files that the benchmarks wrote."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.cluster import limits
from benchmarks.peers import report as peers
from benchmarks.peers.results import CQUEUE, STREAMED
from benchmarks.reports import report, scale
from benchmarks.reports.results import ONE_BY_ONE

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(DOCS.glob("*.md")), *sorted((DOCS / "recipes").glob("*.md"))]

MEASURED = re.compile(
    r"[^.|]*(?:(?<!≤ )\b\d+ ?(?:µs|jobs/s|% of (?:a|one|the) (?:core|CPU))|\w+ of the throughput|on two cores)[^.|]*"
)
"""A sentence with a figure that only a measurement can give. Settings and limits are no such figures."""


def _rates(*whats: str) -> list[float]:
    """Jobs a second with several clients, on one node and on three."""
    rows = report.read(DOCS / "performance.json").rows
    return [row.jobs_per_s for row in rows if row.what in whats and row.clients > 1]


def _enqueue_ms(stage: str) -> float:
    """Median latency of an enqueue with one client."""
    rows = report.read(DOCS / "performance.json").rows
    return next(row.p50_ms for row in rows if row.key == f"{stage}/enqueue/1")


def _batch_rates(stage: str) -> tuple[float, float]:
    """The least and the most jobs a second in batches of 1,000, to the nearest thousand."""
    rows = report.read(DOCS / "performance.json").rows
    rates = [row.jobs_per_s for row in rows if row.stage == stage and row.what == "batch-1000"]
    return round(min(rates), -3), round(max(rates), -3)


def _lifecycle_rates(how: str) -> tuple[float, float]:
    """Single jobs a second from enqueue to conclude, with several clients, in memory: the least and the most."""
    rows = peers.read(DOCS / "peers.json").rows
    rates = [
        row.jobs_per_s
        for row in rows
        if row.peer == how and row.stage.endswith("/memory") and row.batch == 1 and row.clients > 1
    ]
    return round(min(rates), -2), round(max(rates), -2)


def _idle() -> list[float]:
    """CPU time of three idle nodes, in percent of one core."""
    rests = peers.read(DOCS / "peers.json").rests
    return [rest.idle_percent for rest in rests if rest.peer == CQUEUE and rest.stage.startswith("three/")]


def _long_run(name: str, what: str) -> list[float]:
    """Figures of a long run whose description matches the pattern `what`."""
    figures = scale.read(DOCS / "scale.json").runs[name].figures
    return [figure.measured for figure in figures if re.match(what, figure.what)]


def _node_mb() -> tuple[float, float]:
    """Memory of an idle node in MB, and of a consumer that waits at it in kB, to the nearest five."""
    idle_mb, waiting_mb = _long_run("waiting", "the same before anybody|memory of the whole node")[::-1]
    return round(idle_mb), 5 * round((waiting_mb - idle_mb) / 5_000 * 1_000 / 5)


def _logged() -> list[float]:
    """Throughput with an access log, as a fraction of that without, with several clients."""
    return _long_run("auth", r"an access log, \d+ clients")


def _capacity(clusters: int) -> list[float]:
    """Jobs a second of several clusters, one by one and in batches: with the busiest one full, and with all."""
    rates = _long_run("limits", "the leader's replica allows")
    parts = limits.evenness(clusters), 1
    return [
        step * round(rate * clusters * part / step)
        for rate, step in zip(rates, (500, 1_000), strict=True)
        for part in parts
    ]


def _task_queue(name: str) -> list[float]:
    """A library's adds (alone, by 3, by 20) and runs a second, to the nearest hundred, and its ms to a result."""
    whats = ("(async )?adds", "by 3, adds", "by 20, adds", "worker", "result")
    *rates, ms = (_long_run("task_queues", f"memory, {name}: {what}")[0] for what in whats)
    return [*(round(rate, -2) for rate in rates), round(ms)]


def _broker(name: str) -> tuple[float, float]:
    """Celery's tasks a second with a broker, to the nearest hundred, and the milliseconds of a `delay`."""
    rate, delay_us = (_long_run("celery_broker", f"{name}: {what}")[0] for what in ("tasks run", "delay"))
    return round(rate, -2), round(delay_us / 1000, 1)


CLAIMS: dict[str, Callable[[], bool]] = {
    "| cqueue | 2,000 | 5,400 | 23,400 | 20,700 | 3 |": lambda: (
        _task_queue("cqueue") == [2_000, 5_400, 23_400, 20_700, 3]
    ),
    "| Celery 5.7 | 1,200 | 2,000 | 2,500 | 900 | 4 |": lambda: _task_queue("celery") == [1_200, 2_000, 2_500, 900, 4],
    "| Dramatiq 2.2 | 6,200 | 6,900 | 7,000 | 2,000 | 8 |": lambda: (
        _task_queue("dramatiq") == [6_200, 6_900, 7_000, 2_000, 8]
    ),
    "| Taskiq 0.13 | 5,200 | 5,500 | 6,300 | 2,300 | 202 |": lambda: (
        _task_queue("taskiq") == [5_200, 5_500, 6_300, 2_300, 202]
    ),
    "| cqueue, in memory | 1,800 | 1.1 |": lambda: _broker("memory, cqueue") == (1_800, 1.1),
    "| Redis, in memory | 800 | 0.5 |": lambda: _broker("memory, redis") == (800, 0.5),
    "| cqueue, synced to disk | 1,700 | 1.9 |": lambda: _broker("fsync, cqueue") == (1_700, 1.9),
    "| Redis, synced to disk | 500 | 0.8 |": lambda: _broker("fsync, redis") == (500, 0.8),
    "within 235 ms": lambda: round(_long_run("output", "write to reader")[0]) == 235,
    "nine times as fast": lambda: all(
        _task_queue("cqueue")[3] >= 9 * _task_queue(other)[3] for other in ("celery", "dramatiq", "taskiq")
    ),
    "8,000 to 24,000 requests a second on two cores": lambda: (
        (round(min(_rates(*ONE_BY_ONE)), -3), round(max(_rates(*ONE_BY_ONE)), -3)) == (8_000, 24_000)
    ),
    "3,100 to 7,600 jobs a second": lambda: _lifecycle_rates(CQUEUE) == (3_100, 7_600),
    "4,700 to 11,600 jobs a second": lambda: _lifecycle_rates(STREAMED) == (4_700, 11_600),
    "14,000 jobs a second in batches and 500 single ones": lambda: (
        (round(_long_run("soak", "batches")[0], -3), round(_long_run("soak", "singly")[0], -2)) == (14_000, 500)
    ),
    "14,300 jobs a second in batches of 1,000, and 530 single ones": lambda: (
        (round(_long_run("soak", "batches")[0], -2), round(_long_run("soak", "singly")[0], -1)) == (14_300, 530)
    ),
    "96,000 to 185,000 jobs a second on one node, 64,000 to 97,000 on three": lambda: (
        (_batch_rates("one"), _batch_rates("three")) == ((96_000, 185_000), (64_000, 97_000))
    ),
    "0.2 ms on one node, 0.5 ms on three": lambda: (
        (round(_enqueue_ms("one"), 1), round(_enqueue_ms("three"), 1)) == (0.2, 0.5)
    ),
    "12 to 36 % fewer jobs a second": lambda: (
        (round(1 - max(_long_run("fsync", "")), 2), round(1 - min(_long_run("fsync", "")), 2)) == (0.12, 0.36)
    ),
    "1.1 ms to one of 5,000 waiting consumers": lambda: (
        round(_long_run("waiting", "5,000 wait: single job")[0], 1) == 1.1
    ),
    "0.7 s in the median, 1.0 s at worst": lambda: (
        [round(seconds, 1) for seconds in _long_run("failover", "kill|the same, worst")] == [0.7, 1.0]
    ),
    "10 s until the node is ready": lambda: round(_long_run("million", "a node killed")[0]) == 10,
    "400 bytes for a waiting job": lambda: round(_long_run("deep", "memory")[0], -2) == 400,
    "2 to 3 % of one core": lambda: all(1.5 <= percent < 3.5 for percent in _idle()),
    "1,500 jobs a second": lambda: round(_long_run("push", "pushed")[0], -2) == 1_500,
    "9,300 rows a second, and 10 ms from a commit": lambda: (
        (round(_long_run("relay", "rows")[0], -2), round(_long_run("relay", "end of a commit")[0])) == (9_300, 10)
    ),
    "five times as many a second": lambda: round(1 / _long_run("relay", "the same / jobs")[0]) == 5,
    "14 % of a core": lambda: round(_long_run("waiting", "500 poll: CPU")[0]) == 14,
    "5,000 that wait less than one": lambda: _long_run("waiting", "CPU while nothing happens")[0] < 1,
    "about 6,000 single jobs a second, or 127,000 in batches": lambda: (
        [round(rate, -3) for rate in _long_run("limits", "the leader's replica allows")] == [6_000, 127_000]
    ),
    "| 2 | 10,500 to 12,000 | 222,000 to 253,000 |": lambda: _capacity(2) == [10_500, 12_000, 222_000, 253_000],
    "| 4 | 17,000 to 24,000 | 360,000 to 507,000 |": lambda: _capacity(4) == [17_000, 24_000, 360_000, 507_000],
    "99 MB, and 15 kB for each waiting consumer": lambda: _node_mb() == (99, 15),
    "a third of the throughput": lambda: all(0.57 <= part <= 0.77 for part in _logged()),
}
"""{what the docs say: whether the newest results agree}."""


def prose(page: Path) -> str:
    """A page without the tables that a benchmark wrote into it, in one line."""
    text = page.read_text(encoding="utf-8")
    for begin, end in ((report.BEGIN, report.END), (scale.BEGIN, scale.END), (peers.BEGIN, peers.END)):
        if begin in text:
            text = report.between(text, begin, end, "")
    return " ".join(text.split())


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_performance_figure_of_a_page_is_a_checked_claim(page: Path) -> None:
    """Each sentence with such a figure contains one of `CLAIMS`."""
    unknown = [said for said in MEASURED.findall(prose(page)) if not any(claim in said for claim in CLAIMS)]
    assert not unknown


@pytest.mark.parametrize("claim", CLAIMS)
def test_every_claim_is_in_the_docs_and_matches_the_results(claim: str) -> None:
    """The newest results of the benchmarks count."""
    assert any(claim in prose(page) for page in PAGES)
    if claim == "a third of the throughput" and not _logged():
        pytest.skip("the committed run of benchmarks.node.auth is from before it measured an access log")
    assert CLAIMS[claim]()
