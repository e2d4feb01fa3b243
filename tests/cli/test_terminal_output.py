"""Output on terminals of 80 and 140 columns, completion, and how commands stop."""

from __future__ import annotations

import io
import os
import pty
import re
import select
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from rich.console import Console, ConsoleDimensions

from cqueue.cli.command import Exit
from cqueue.cli.inspection import top
from cqueue.client.models import Member
from cqueue.testing import LocalQueue
from tests.cli.running import run
from tests.harness.processes import CQUEUE, START_S, environment
from tests.harness.wording import without_numbers
from tests.support import eventually

ESCAPES = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]")


class Terminal:
    """A command on a pseudo-terminal of this width."""

    def __init__(self, q: LocalQueue, columns: int, *words: str) -> None:
        self._main, side = pty.openpty()
        env = {**environment(), "CQUEUE_NODE": q.address, "COLUMNS": str(columns), "LINES": "24", "TERM": "xterm"}
        self.process = subprocess.Popen(
            [*CQUEUE, *words], stdin=side, stdout=side, stderr=side, env=env, start_new_session=True
        )
        os.close(side)
        self.text = ""

    def read(self) -> str:
        """All output so far, without escape sequences."""
        while select.select([self._main], [], [], 0)[0]:
            try:
                self.text += os.read(self._main, 65536).decode()
            except OSError:
                break
        return ESCAPES.sub("", self.text)

    def type(self, keys: str) -> None:
        """Send keys to the command."""
        os.write(self._main, keys.encode())

    def wait(self) -> tuple[int, str]:
        """Wait until the command exits. Returns its exit code and all output."""
        eventually(lambda: [self.read(), self.process.poll() is not None][1], within_s=START_S)
        told = self.read()
        os.close(self._main)
        return self.process.wait(), told


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("columns", [80, 140])
def test_a_table_fits_the_width_of_the_terminal(q: LocalQueue, columns: int) -> None:
    """It has a header, and long text is cut."""
    q.enqueue({"text": "long " * 60}, queue="a-queue-with-a-long-name", type="a.type.with.a.long.name")
    for words in (["list"], ["queues"], ["stats"], ["explain", "1"]):
        code, told = Terminal(q, columns, *words).wait()
        assert code == 0
        lines = [line.rstrip("\r") for line in told.splitlines()]
        assert max(map(len, lines)) <= columns, lines
        assert lines[0].split()[0] in {"id", "queue"}
        assert words != ["list"] or "a.type.with.a.long.name" in told
    code, told = Terminal(q, columns, "show", "1").wait()
    assert (code, "payload" in told) == (0, True)


@pytest.mark.usefixtures("subprocesses")
def test_a_traceback_keeps_its_lines_on_a_terminal(q: LocalQueue) -> None:
    """The tables of changes and events have its last line. Lines of a log are wrapped, not cut."""
    error = "Traceback (most recent call last):\n  File \"x.py\", line 1, in f\nKeyError: 'receipt \x1b[31m'"
    q.enqueue(max_attempts=1)
    job = q.dequeue()
    assert job is not None
    q.progress(job, log=["word " * 40 + "end"])
    q.fail(job, error=error)
    code, told = Terminal(q, 140, "show", "1").wait()
    lines = [line.strip() for line in told.splitlines()]
    at = lines.index('File "x.py", line 1, in f')
    assert (code, lines[at + 1]) == (0, r"KeyError: 'receipt \x1b[31m'")
    for words in (["show", "1", "--history"], ["log", "1"]):
        _, told = Terminal(q, 140, *words).wait()
        assert told.split()[-1] in {r"\x1b[31m'", "end"}


@pytest.mark.usefixtures("subprocesses")
def test_queue_names_are_complete_on_a_narrow_terminal(q: LocalQueue) -> None:
    """Long names are wrapped, not cut."""
    names = ["a-queue-with-a-long-name", "q" * 128]
    q.enqueue_many([{"queue": name} for name in names])
    for command in ("stats", "queues"):
        code, told = Terminal(q, 80, command).wait()
        first = [line.split()[0] for line in told.splitlines()[1:] if line.strip()]
        assert (code, names[0] in first, names[1] in "".join(first)) == (0, True, True)


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.usefixtures("still_clock")
def test_statistics_are_tables_on_a_terminal(q: LocalQueue, wording) -> None:
    """History, failures and consumers, with or without jobs."""
    for command in ("history", "failures", "consumers"):
        assert Terminal(q, 140, command).wait()[0] == Exit.DONE
    q.enqueue_many([{"queue": "mail", "type": "receipt"}] * 3)
    jobs = q.dequeue_many(2, queue="mail")
    q.fail(jobs[0], error="order 4711 not found", retryable=False)
    _, history = Terminal(q, 140, "history").wait()
    assert re.search(r"^\S+Z +3 +0 +1 +1 +1 ", history, re.MULTILINE)
    _, by_type = Terminal(q, 140, "history", "--by", "type", "--range", "day").wait()
    assert re.search(r"^receipt +3 +0 +1 +1 +1 ", by_type, re.MULTILINE)
    _, failures = Terminal(q, 140, "failures", "--frequent", "--type", "receipt").wait()
    assert re.search(r"^order 4711 not found\s", failures, re.MULTILINE)
    assert re.search("cqueue redrive --failing-with [0-9a-f]{16}", failures)
    assert re.sub(r"\d\S*Z|\b\d+s\b", "<time>", " ".join(failures.split())) == wording
    _, consumers = Terminal(q, 140, "consumers").wait()
    assert re.search(r"^\S.* +1 +\d+s +0 +1 +\S+Z +mail", consumers, re.MULTILINE)


@pytest.mark.usefixtures("subprocesses")
def test_graph_prints_a_tree_on_a_terminal(q: LocalQueue, wording) -> None:
    """A job is below each of its dependencies, its own dependents only once. Deep indentation is shortened."""
    q.enqueue_many(
        [
            {"type": "fetch"},
            {"type": "resize", "depends_on": [{"position": 0}]},
            {"type": "resize", "depends_on": [{"position": 0}]},
            {"type": "publish", "depends_on": [{"position": 1}, {"position": 2}]},
        ]
    )
    code, told = Terminal(q, 80, "graph", "3").wait()
    assert code == Exit.DONE
    assert [line.rstrip() for line in told.splitlines()] == [
        "1 fetch QUEUED",
        "├─ 2 resize BLOCKED",
        "│  └─ 4 publish BLOCKED",
        "└─ 3 resize BLOCKED",
        wording,
    ]
    chain = q.enqueue_many([{}, *({"depends_on": [{"position": at}]} for at in range(50))])
    code, told = Terminal(q, 80, "graph", str(chain[0].id)).wait()
    lines = told.splitlines()
    assert (code, len(lines)) == (Exit.DONE, 51)
    assert re.fullmatch(r"… +└─ 55 NOT_TIME_CRITICAL BLOCKED", lines[-1].rstrip())


def screen_of(sample: top.Sample, columns: int, first: int = 0) -> list[str]:
    """The lines of `cqueue top` on a terminal with 24 lines."""
    out = io.StringIO()
    console = Console(file=out, width=columns, height=24)
    console.print(top.drawn(sample, "", console.size, first))
    return out.getvalue().splitlines()


@pytest.mark.parametrize("columns", [80, 140, 200])
def test_top_fits_the_size_of_the_terminal(q: LocalQueue, columns: int) -> None:
    """It shows the cluster's state, the queues that fit, totals and failures. Numbers are near the names."""
    q.enqueue_many([{"queue": f"queue-{number:02}"} for number in range(40)])
    job = q.dequeue(queue="queue-17")
    assert job is not None
    q.fail(job, error="Traceback (most recent call last):\n  …\nKeyError: 4711" + " long" * 40, retryable=False)
    lines = screen_of(top.take_sample(q, top.take_sample(q, None)), columns)
    assert len(lines) == 24
    assert max(map(len, lines)) <= columns
    assert "writable" in lines[0]
    assert "leader" in lines[0]
    assert any(re.match(r"1 to 14 of 40", line) for line in lines)
    [total] = [line for line in lines if line.startswith("all ")]
    assert len(total.rstrip()) <= 80
    assert any(re.match(r" +1 +\d+s +NOT_TIME_CRITICAL +KeyError: 4711", line) for line in lines)


def test_top_scrolls_the_queues(q: LocalQueue) -> None:
    """Up to the last page."""
    q.enqueue_many([{"queue": f"queue-{number:02}"} for number in range(40)])
    sample, size, first = top.take_sample(q, None), ConsoleDimensions(80, 24), 0
    for key, expected in (
        ("j", 1),
        ("\x1b[B", 2),
        ("\x1b[6~", 12),
        ("k", 11),
        ("G", 23),
        ("j", 23),
        ("g", 0),
        ("x", 0),
    ):
        first = top.scrolled(sample, size, first, key)
        assert first == expected
    assert any(line.startswith("24 to 40 of 40") for line in screen_of(sample, 80, 23))
    assert any(line.startswith("queue-39 ") for line in screen_of(sample, 80, 23))


def test_top_says_whether_the_cluster_can_be_written(q: LocalQueue, wording) -> None:
    """As the web page does."""
    members = [Member("a", "self"), Member("b", "connected"), Member("c", "disconnected")]
    cluster = replace(q.cluster(), members=tuple(members))
    assert top.health_of(cluster)[::2] == ("degraded", ": 2 of 3 nodes")
    assert top.health_of(replace(cluster, accepts_jobs=False))[0] == wording
    assert top.health_of(replace(cluster, leader=None))[0] == "read-only"
    assert top.health_of(replace(cluster, members=(members[0], members[2], members[2])))[0] == "read-only"
    sample = top.take_sample(q, None)._replace(cluster=cluster)
    assert any(re.match(r"c +away", line) for line in screen_of(sample, 80))


def test_top_shows_no_queues_without_a_leader(q: LocalQueue) -> None:
    """Neither old figures, nor zeros."""
    q.enqueue(queue="mail")
    sample = top.take_sample(q, None)
    lines = screen_of(sample._replace(cluster=replace(sample.cluster, leader=None), queues=()), 80)
    assert "read-only" in lines[0]
    assert not [line for line in lines if line.startswith(("queue", "all", "mail"))]


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("key", ["q", "\x03"], ids=["q", "Ctrl-C"])
def test_top_exits_on_q_and_on_ctrl_c(q: LocalQueue, key: str) -> None:
    """With exit code 0 and without a traceback."""
    terminal = Terminal(q, 80, "top", "--interval", "0.2")
    eventually(lambda: "leader" in terminal.read(), within_s=START_S)
    terminal.type("\x1b[B")
    if key == "q":
        terminal.type(key)
    else:
        os.killpg(terminal.process.pid, signal.SIGINT)
    code, told = terminal.wait()
    assert code == Exit.DONE
    assert "Traceback" not in told


def test_top_without_a_terminal_is_wrong_usage(q: LocalQueue) -> None:
    """Unless `--json` is given."""
    assert run("top", node=q.address).exit_code == Exit.USAGE


@pytest.mark.usefixtures("subprocesses")
def test_purge_by_filter_asks_for_confirmation(q: LocalQueue) -> None:
    """No job is deleted if the user declines."""
    q.enqueue()
    terminal = Terminal(q, 80, "purge", "--queue", "default")
    eventually(lambda: "purge 1 job with queue default?" in terminal.read(), within_s=START_S)
    terminal.type("n\n")
    assert terminal.wait()[0] == Exit.REFUSED
    assert q.stats().total == 1


def given_events(q: LocalQueue) -> subprocess.Popen[bytes]:
    """A running `cqueue events` that has printed its first event."""
    q.enqueue()
    command = [*CQUEUE, "events", "--after", "0.0", "--json", "--node", q.address]
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, stdout=pipe, stderr=pipe, env=environment())
    assert process.stdout is not None
    line = process.stdout.readline()
    assert b'"event":"enqueue"' in line
    assert b'"place":"' in line
    return process


@pytest.mark.usefixtures("subprocesses")
def test_ctrl_c_ends_a_command_without_a_message(q: LocalQueue) -> None:
    """With exit code 130."""
    process = given_events(q)
    process.send_signal(signal.SIGINT)
    _, said = process.communicate(timeout=START_S)
    assert (process.returncode, said) == (Exit.INTERRUPTED, b"")


@pytest.mark.usefixtures("subprocesses")
def test_a_closed_pipe_ends_a_command_without_a_message(q: LocalQueue) -> None:
    """With exit code 141, as after SIGPIPE."""
    process = given_events(q)
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdout.close()
    q.enqueue()
    try:
        assert process.wait(START_S) == Exit.CLOSED
        assert process.stderr.read() == b""
    finally:
        process.kill()
        process.stderr.close()


def test_bench_leaves_no_queue_behind(q: LocalQueue) -> None:
    """It prints a result for each of enqueue, dequeue and conclude."""
    said = run("bench", "--seconds", "0.2", "--batch", "5", "--threads", "2", "--json", node=q.address)
    assert [row["verb"] for row in said.values] == ["enqueue", "dequeue", "conclude"]
    assert all(row["jobs"] > 0 for row in said.values)
    assert q.list_queues().queues == ()


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_prints_a_script_for_each_shell(shell: str) -> None:
    """The script sets the variable that makes `cqueue` print completions."""
    assert "_CQUEUE_COMPLETE" in run("completion", shell).stdout


@pytest.mark.usefixtures("subprocesses")
def test_queue_names_are_completed(q: LocalQueue) -> None:
    """The names come from the node. Commands are completed, too."""
    q.enqueue_many([{"queue": "mail"}, {"queue": "metrics"}, {"queue": "sms"}])
    for words, expected in (
        ("cqueue queues m", {"mail", "metrics"}),
        ("cqueue work --queue sms/2 --queue m", {"mail", "metrics"}),
        ("cqueue conc", {"conclude"}),
    ):
        env = {"COMP_WORDS": words, "COMP_CWORD": str(len(words.split()) - 1), "_CQUEUE_COMPLETE": "bash_complete"}
        script = str(Path(sys.executable).with_name("cqueue"))
        done = subprocess.run(
            [script],
            env={**environment(), **env, "CQUEUE_NODE": q.address},
            capture_output=True,
            text=True,
            check=True,
            timeout=START_S,
        )
        assert {line.split(",")[1] for line in done.stdout.splitlines()} == expected


@pytest.mark.usefixtures("subprocesses")
def test_an_import_shows_its_progress_on_a_terminal(q: LocalQueue, tmp_path: Path, wording) -> None:
    """The last message has the number of added jobs and the duration."""
    file = tmp_path / "jobs.ndjson"
    file.write_text("{}\n" * 30_000)
    code, told = Terminal(q, 80, "enqueue", "--file", str(file)).wait()
    assert code == Exit.DONE
    assert "30,000" in told.splitlines()[-1]
    assert without_numbers(told.splitlines()[-1].rpartition("\x1b[2K")[2]) == wording


def test_top_computes_rates_from_the_time_between_two_samples(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(top, "time", SimpleNamespace(monotonic=iter([10.0, 10.25]).__next__))
    before = top.take_sample(q, None)
    q.enqueue_many([{}] * 3)
    assert top.take_sample(q, before).rates["default"]["enqueued"] == 12
