"""Tests the comparison with other queues, none of which has to be installed.

Their clients get recorded answers, split at different positions.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from benchmarks.peers import chart, contest, report
from benchmarks.peers.beanstalkd import Beanstalkd
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.cqueue_stream import CqueueStream
from benchmarks.peers.nats import Nats
from benchmarks.peers.peer import Peer, Talk
from benchmarks.peers.redis import RedisList, RedisStream
from benchmarks.peers.results import Rest, Results, Row, Run, judge
from benchmarks.reports.results import Machine
from tests.benchmarks import RUN_S

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PEERS = (sys.executable, "-m", "benchmarks.peers")


def given_row(
    stage: str, peer: str, *, batch: int = 1_000, clients: int = 4, rate: float = 1, cpu_us: float = 1
) -> Row:
    """A row with placeholders in the fields that no threshold uses."""
    return Row(stage, peer, batch, clients, 1, rate, [rate], 1, 1, cpu_us, 0.1)


def given_results(rows: list[Row], rests: Sequence[Rest] = ()) -> Results:
    """The results of one run with these rows."""
    return Results(Machine(2, "a cpu", "Linux", "CPython 3"), [], {"any": Run({}, 0.5, 1, 1, rows, [*rests])})


def heard[T](talk: Talk[T], answers: list[bytes], cut: int) -> tuple[list[bytes], T]:
    """Answer the requests of `talk`, in pieces of `cut` bytes; returns the requests and what `talk` returns."""
    asked = []
    pieces: list[bytes] = []
    try:
        request = next(talk)
        while True:
            if request:
                assert not pieces, "there was more to the last answer"
                asked.append(request)
                answer = answers.pop(0)
                pieces = [answer[i : i + cut] for i in range(0, len(answer), cut)]
            request = talk.send(pieces.pop(0))
    except StopIteration as end:
        assert not pieces
        assert not answers
        return asked, end.value


@pytest.mark.long
def test_a_small_run_measures_cqueue_alone_and_writes_json(tmp_path: Path) -> None:
    """Real nodes with single jobs, batches, the client library, waiting jobs and waiting consumers."""
    file = tmp_path / "results.json"
    arguments = ["--slice-s", "0.02", "--repetitions", "1", "--consumers", "5"]
    arguments += ["--only", "one/memory/cqueue", "--only", "python/memory/cqueue"]
    run = subprocess.run(
        [*PEERS, *arguments, "--dir", str(tmp_path), "--json", str(file)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    results = report.read(file)
    assert [contest.Cell(row.batch, row.clients) for row in results.rows] == [*contest.CELLS * 2, contest.PROGRAM]
    assert all(row.jobs > 0 and row.jobs_per_s > 0 and 0 < row.p50_ms <= row.p99_ms for row in results.rows)
    (rest,) = results.rests
    assert rest.job_bytes > 0
    assert 0 < rest.p50_ms <= rest.p99_ms
    assert report.TITLES["one/memory"] in run.stdout
    assert report.TITLES_IN_PYTHON["python/memory"] in run.stdout
    assert [path.name for path in tmp_path.iterdir()] == [file.name]


def test_a_queue_that_is_not_installed_is_left_out() -> None:
    """The others are still compared."""
    missing: list[Peer] = [peer for peer in contest.PEERS if peer.name != "cqueue"]
    stages = contest.plan((), missing)
    assert [[entrant.peer.name for entrant in entrants] for entrants in stages] == [["cqueue"]] * 8


def test_rows_are_chosen_by_name() -> None:
    """By a part of the name or a pattern, ignoring case."""
    ((entrant,),) = contest.plan(("ONE/MEMORY/redis list/*/16",), [])
    assert entrant.cells == (contest.Cell(1, 16),)
    assert not entrant.rests
    assert not contest.plan(("reddis",), [])


# For two jobs: the answers to enqueue, dequeue and conclude, and a part of the request that concludes them.
TRANSCRIPTS = {
    Beanstalkd(): (
        b"INSERTED 1\r\nINSERTED 2\r\n",
        b'RESERVED 1 3\r\n"a"\r\nRESERVED 2 3\r\n"a"\r\n',
        b"DELETED\r\nDELETED\r\n",
        b"delete 1\r\ndelete 2\r\n",
    ),
    RedisList(): (
        b":2\r\n",
        b'$3\r\n"a"\r\n$3\r\n"b"\r\n',
        b":1\r\n:1\r\n",
        b'$3\r\n"b"\r\n',
    ),
    RedisStream(): (
        b"$3\r\n7-0\r\n$3\r\n7-1\r\n",
        (
            b"*1\r\n*2\r\n$4\r\njobs\r\n*2\r\n"
            b'*2\r\n$3\r\n7-0\r\n*2\r\n$1\r\np\r\n$3\r\n"a"\r\n'
            b'*2\r\n$3\r\n7-1\r\n*2\r\n$1\r\np\r\n$3\r\n"a"\r\n'
        ),
        b":2\r\n:2\r\n",
        b"XDEL\r\n$4\r\njobs\r\n$3\r\n7-0\r\n$3\r\n7-1\r\n",
    ),
}


@pytest.mark.parametrize("cut", [1, 7, 10_000])
@pytest.mark.parametrize("peer", TRANSCRIPTS, ids=lambda peer: peer.name)
def test_a_client_parses_answers_split_at_any_position(peer: Peer, cut: int) -> None:
    """It then concludes the jobs that it dequeued."""
    enqueued, dequeued, concluded, said = TRANSCRIPTS[peer]
    client = peer.client([b'"a"'] * 2)
    heard(client.enqueue(), [enqueued], cut)
    _, answer = heard(client.dequeue(), [dequeued], cut)
    assert answer == dequeued
    (asked,), _ = heard(client.conclude(), [concluded], cut)
    assert said in asked


def test_a_cqueue_client_concludes_a_job_with_the_request_for_the_next_one() -> None:
    """The last one is concluded when it leaves."""
    client = Cqueue().client([b'"a"'])

    def answer(body: bytes) -> bytes:
        return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)

    heard(client.dequeue(), [answer(b'{"id":1,"lease_token":7}')], 10_000)
    heard(client.conclude(), [], 10_000)
    (asked,), told = heard(
        client.dequeue(), [answer(b'{"job":{"status":"CONCLUDED"},"next":{"id":2,"lease_token":8}}')], 10_000
    )
    (last,), _ = heard(client.leave(), [answer(b'{"status":"CONCLUDED"}')], 10_000)

    assert asked.startswith(b"POST /jobs/1/conclude ")
    assert asked.endswith(b'{"lease_token":7,"next":{"wait":60}}')
    assert told == b'"next":{"id":2,"lease_token":8}}'
    assert last.startswith(b"POST /jobs/2/conclude ")


@pytest.mark.parametrize("cut", [1, 7, 10_000])
def test_a_streaming_client_concludes_a_job_with_the_frame_that_adds_the_next(cut: int) -> None:
    """It gives back a job that is pushed after the last."""
    client = CqueueStream().client([b'"a"'])

    def frame(text: bytes) -> bytes:
        return b"\x81" + (bytes((len(text),)) if len(text) < 126 else b"\x7e" + len(text).to_bytes(2)) + text

    added = b'{"re":1,"status":200},{"re":1,"status":201},{"event":"jobs","jobs":[{"id":1,"lease_token":7}]}'
    heard(client.enqueue(), [frame(b"[%s]" % added)], cut)
    heard(client.dequeue(), [], cut)
    concluded = b'{"re":1,"status":200,"body":{"results":[{"id":1,"status":"CONCLUDED"}]}}'
    pushed = b'{"event":"jobs","jobs":[{"id":2,"lease_token":8},{"id":3,"lease_token":9}]}'
    (asked,), _ = heard(client.enqueue(), [frame(b"[%s,%s,%s]" % (concluded, b'{"re":1,"status":201}', pushed))], cut)
    assert b'"conclude","id":1,"body":{"jobs":[{"id":1,"lease_token":7}]}' in asked
    heard(client.dequeue(), [], cut)
    last = [frame(b"[%s,%s]" % (b'{"re":1,"status":200}', concluded)), frame(b'{"re":1,"status":200}')]
    asked, _ = heard(client.leave(), last, cut)
    assert b'"release","id":1,"body":{"jobs":[{"id":3,"lease_token":9}]}' in asked[1]


@pytest.mark.parametrize("cut", [1, 7, 10_000])
def test_a_ping_from_nats_is_not_part_of_an_answer(cut: int) -> None:
    """The client sends acknowledgements with its next request."""
    client = Nats().client([b'"a"'] * 2)
    heard(client.enqueue(), [b'MSG i 1 9\r\n{"seq":1}\r\nPING\r\nMSG i 1 9\r\n{"seq":2}\r\n'], cut)
    heard(client.dequeue(), [b'MSG jobs 1 $JS.ACK.1 3\r\n"a"\r\nMSG jobs 1 $JS.ACK.2 3\r\n"a"\r\n'], cut)
    assert heard(client.conclude(), [], cut) == ([], None)
    (asked,), _ = heard(client.leave(), [b"PONG\r\n"], cut)
    assert asked.count(b"+ACK") == 2


def test_a_threshold_compares_queues_of_the_same_stage() -> None:
    """So a node with a journal is not compared with a queue in memory."""
    rows = [
        given_row("one/journal", "cqueue", rate=90),
        given_row("one/journal", "Redis list", rate=100),
        given_row("one/memory", "Redis list", rate=1_000),
    ]
    judged = [(bar.what, bar.measured, bar.ok) for bar in judge(given_results(rows)) if bar.ok is not None]
    assert judged == [("one/journal, by 1,000: rate / that of Redis list", 0.9, True)]


def test_enqueues_alone_are_compared_only_with_the_enqueues_of_rabbitmq() -> None:
    (entrants,) = contest.plan(("enqueues alone",), [])
    assert [entrant.cells for entrant in entrants] == [contest.ENQUEUES] * 2
    ours, theirs = (entrant.peer.name for entrant in entrants)
    rates = {f"{ours}, enqueues alone": 75, f"{theirs}, enqueues alone": 100, theirs: 10}
    rows = [given_row("three/fsync", peer, batch=1, clients=1, rate=rate) for peer, rate in rates.items()]
    assert [bar.measured for bar in judge(given_results(rows)) if bar.measured] == [0.75]


def test_a_threshold_needs_all_its_rows_and_applies_to_the_worst() -> None:
    """So `--only` does not make thresholds easier to meet."""
    rows = [given_row("three/fsync", peer, batch=1, clients=16, cpu_us=us) for peer, us in (("cqueue", 1), ("etcd", 9))]
    assert not [bar for bar in judge(given_results(rows)) if bar.ok is not None]
    rows += [
        given_row("three/fsync", peer, batch=1, clients=64, cpu_us=us) for peer, us in (("cqueue", 4), ("etcd", 9))
    ]
    (bar,) = [bar for bar in judge(given_results(rows)) if bar.ok is not None]
    assert (bar.measured, bar.row, bar.ok) == (4 / 9, "64 clients", False)


def test_the_report_shows_the_cpu_time_of_client_libraries() -> None:
    """Here the program uses a tenth of all CPU time per job, and the server the rest."""
    results = given_results([])
    rows = [given_row("python/memory", "cqueue", clients=1, rate=50_000, cpu_us=9)]
    results.stages = {"python/memory": Run({}, 0.5, 1, 1, rows, [])}
    assert "python/memory  cqueue          50,000/s               1.00               9.00" in report.markdown(results)


def test_thresholds_for_waiting_consumers_apply_to_a_single_node_in_memory() -> None:
    """The same figures of three nodes are not judged."""
    rests = [Rest("one/memory", "cqueue", 500, 1_000, 0.5, 3, 21), Rest("three/memory", "cqueue", 500, 1_000, 5, 9, 99)]
    assert [bar.ok for bar in judge(given_results([], rests)) if bar.ok is not None] == [True, True, False]


@pytest.mark.release
@pytest.mark.usefixtures("subprocesses")  # on a new machine, matplotlib starts a program to list the fonts
def test_the_page_and_its_chart_match_the_stored_results() -> None:
    """Both are generated from docs/peers.json."""
    results = report.read(DOCS / "peers.json")
    page = (DOCS / "contributing/benchmarks.md").read_text(encoding="utf-8")
    assert report.rewritten(page, results) == page
    assert chart.peers(results.rows, report.TITLES) == (DOCS / "images" / report.PICTURE).read_text(encoding="utf-8")
