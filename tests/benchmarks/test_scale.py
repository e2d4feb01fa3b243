"""Runs each long benchmark for a moment, and checks the page that is generated from the stored results.

The measured figures are not checked: such short runs on a busy machine mean nothing.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import gettempdir

import pytest

from benchmarks.cluster import limits
from benchmarks.harness import servers, workload
from benchmarks.harness.load import Result, Share
from benchmarks.peers.postgresql import PostgreSQL
from benchmarks.reports import report, scale
from benchmarks.reports.results import Machine
from benchmarks.reports.scale import Figure, Run, Runs
from tests.benchmarks import RUN_S
from tests.support import do_without

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"

MOMENTS = {
    "deep": ["--jobs", "10000", "--slice-s", "0.02"],
    "failover": ["--times", "1"],
    "auth": ["--repetitions", "1", "--slice-s", "0.02"],
    "fsync": ["--repetitions", "1", "--slice-s", "0.02"],
    "slow_disks": ["--repetitions", "1", "--slice-s", "0.1", "--alone"],
    "production": ["--jobs", "20", "--rounds", "1", "--alone"],
    "outage": ["--jobs", "20", "--timeout-s", "0.5", "--outage-s", "1", "--alone"],
    "durable_steps": ["--rounds", "1", "--steps", "2", "--alone"],
    "transaction_steps": ["--rounds", "1", "--steps", "2", "--alone"],
    "million": ["--jobs", "2000", "--slices", "1", "--slice-s", "0.25"],
    "erase": ["--jobs", "2000", "--quiet-s", "0.05"],
    "purge": ["--jobs", "3000", "--quiet-s", "0.05"],
    "expiry": ["--jobs", "2000", "--quiet-s", "0.05"],
    "restart": ["--jobs", "1000"],
    "memory": ["--mib", "1"],
    "options": ["--rounds", "1"],
    "batching": ["--calls", "1000", "--pairs", "1"],
    "encryption": ["--tasks", "250", "--pairs", "1"],
    "archive": ["--jobs", "100", "--repetitions", "1", "--late-s", "0.1"],
    "steps": ["--jobs", "10000"],
    "scrape": ["--jobs", "10000", "--queues", "10", "--scrapes", "1"],
    "output": ["--jobs", "2", "--seconds", "1"],
    "push": ["--jobs", "20"],
    "relay": ["--rows", "20", "--repetitions", "1", "--singles", "2"],
    "clusters": ["--repetitions", "1", "--slice-s", "0.05", "--quota", "0"],
    "division": ["--jobs", "2"],
    "limits": ["--clients", "8", "--repetitions", "1", "--slice-s", "0.05"],
    "soak": ["--seconds", "0.2"],
    "task_queues": ["--jobs", "20", "--rounds", "1", "--only", "cqueue"],
    "sleeping": ["--jobs", "4", "--rounds", "1", "--alone"],
    "waiting": [
        "--consumers",
        "20",
        "--pollers",
        "20",
        "--wait-s",
        "1",
        "--seconds",
        "0.2",
        "--singles",
        "2",
        "--burst",
        "5",
    ],
}

KEEPS_NOTHING = {
    "batching",
    "clusters",
    "deep",
    "division",
    "encryption",
    "memory",
    "options",
    "outage",
    "relay",
    "scrape",
    "steps",
}
"""Those whose nodes have no data directories."""


def given_runs(*figures: Figure) -> Runs:
    """The results of one run with these figures."""
    return Runs({"failover": Run("0", Machine(2, "a cpu", "Linux", "CPython 3"), "Some kills.", 0.5, [*figures])})


@pytest.mark.long
@pytest.mark.parametrize("name", MOMENTS)
def test_each_long_benchmark_runs_and_adds_its_results_to_the_file(tmp_path: Path, name: str) -> None:
    """It starts real processes."""
    if name in {"relay", "transaction_steps"} and not PostgreSQL().is_there():
        do_without("no PostgreSQL (`make relay` installs it)")
    if name in {"slow_disks", "production", "durable_steps", "transaction_steps"} and shutil.which("cc") is None:
        do_without("no C compiler")
    file = tmp_path / "results.json"
    scale.write(Runs({"another": given_runs().runs["failover"]}), file)
    directory = gettempdir() if name == "transaction_steps" else tmp_path  # PostgreSQL's user may not enter `tmp_path`.
    where = [] if name in KEEPS_NOTHING else ["--dir", str(directory)]
    run = subprocess.run(
        [sys.executable, "-m", scale.RUNS[name], *MOMENTS[name], *where, "--json", str(file)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    found = scale.read(file).runs
    assert sorted(found) == sorted(["another", name])
    assert found[name].figures
    assert all(figure.what in run.stdout for figure in found[name].figures)
    assert [path.name for path in tmp_path.iterdir()] == [file.name]


def test_a_slice_ends_after_its_maximum_of_requests() -> None:
    """Even if time is left: the next slice needs waiting jobs, too."""
    answer = b'HTTP/1.1 200 OK\r\n\r\n{"jobs":[{"lease_token":1},{"lease_token":2}]}'
    (script,) = workload.take(2, times_max=3)(Share(0, 1, clients=1))
    next(script)
    script.send(answer)
    script.send(answer)
    with pytest.raises(StopIteration) as end:
        script.send(answer)
    assert end.value.value == (6, [])


def test_the_cost_of_a_slice_is_never_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel counts CPU time in ticks, and a short slice may end before the first one."""
    monkeypatch.setattr(servers, "leader_last", lambda _: [None])
    monkeypatch.setattr(servers, "loopback_bytes", lambda: 1_000)
    monkeypatch.setattr(limits, "_used", lambda *_: limits.Cost(1.0, 1.0, 1.0, 1.0, 1.0))
    cost = limits._cost([], [], lambda _: Result(10, 1.0, 1.0, [], [], 0.0), repetitions=1)
    assert min(cost) > 0


def test_a_figure_that_equals_its_threshold_meets_it() -> None:
    """Both for upper and for lower thresholds."""
    assert scale.at_most("a", 3.0, "s", 3.0).ok
    assert not scale.at_most("a", 3.1, "s", 3.0).ok
    assert scale.at_least("a", 0.5, "", 0.5).ok
    assert not scale.at_least("a", 0.49, "", 0.5).ok
    assert scale.at_least("a", 0.49, "", 0.5).bound == "≥ 0.5"


def test_the_report_shows_whether_the_machine_was_busy() -> None:
    """It is in the docs."""
    found = (
        scale.at_most("to the next write", 3.5, "s", 3.0),
        Figure("kills", 20),
        scale.at_most("of them bad", 0, "", 0),
    )
    runs = given_runs(*found, Figure("best", 0.25, "s"))
    assert scale.markdown(runs) == "On 2 cores (a cpu)."
    runs.runs["failover"].load_before = 2.5
    assert "Other programs ran during `failover`." in scale.markdown(runs)
    runs.runs["failover"].busy_before = 0.1  # The load average was that of the benchmark before.
    assert "Other programs" not in scale.markdown(runs)


@pytest.mark.release
@pytest.mark.usefixtures("subprocesses")
def test_the_page_and_its_charts_match_the_results_of_the_long_runs() -> None:
    """`benchmarks.reports.scale` generates them from docs/scale.json."""
    page = (DOCS / report.PAGE).read_text(encoding="utf-8")
    runs = scale.read(DOCS / "scale.json")
    assert scale.rewritten(page, runs) == page
    for name, picture in scale.pictures(runs).items():
        assert (DOCS / "images" / name).read_text(encoding="utf-8") == picture


@pytest.mark.slow
def test_more_groups_are_used_less_evenly() -> None:
    """Queues are assigned to groups by name, and the busiest group is full before the others."""
    parts = [limits.evenness(groups) for groups in limits.GROUPS]
    assert parts[0] == 1
    assert parts == sorted(parts, reverse=True)
    assert parts[-1] > 1 / limits.GROUPS[-1]


def test_each_benchmark_replaces_only_its_part_of_the_page() -> None:
    """Their parts have different markers."""
    page = f"{report.BEGIN}\nrates\n{report.END}\n{scale.BEGIN}\nlong runs\n{scale.END}\n"
    assert "rates" in scale.rewritten(page, given_runs())
    assert "long runs" not in scale.rewritten(page, given_runs())
