"""`cqueue enqueue --file`: adds each line exactly once, and reports errors by line."""

from __future__ import annotations

import json
import secrets
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from cqueue.cli.command import Exit
from cqueue.cli.producers import enqueue_file
from cqueue.server.core.types import constants
from cqueue.testing import LocalQueue
from tests.cli.running import Said, run
from tests.harness.fixtures import StartNode
from tests.harness.processes import CQUEUE, START_S, environment
from tests.harness.wording import without_numbers
from tests.support import eventually


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit parts to a few lines, so that a short file has several."""
    monkeypatch.setattr(enqueue_file, "PART_BYTES_MAX", 60)


def given_file(directory: Path, *jobs: Any) -> Path:
    """Write a file with one job per line. Strings are written as they are."""
    file = directory / "jobs.ndjson"
    file.write_text("".join(f"{job if isinstance(job, str) else json.dumps(job)}\n" for job in jobs), encoding="utf-8")
    return file


def added(q: LocalQueue, file: object, *words: object, stdin: str | None = None) -> Said:
    """Add the jobs of a file."""
    return run("enqueue", "--file", file, "--retry", 1, *words, node=q.address, stdin=stdin)


def payloads(q: LocalQueue) -> list[Any]:
    """The payloads of all jobs, in the order of their ids."""
    return [job.payload for job in q.iter_jobs(limit=1_000)]


def test_each_line_except_empty_ones_becomes_a_job(q: LocalQueue, tmp_path: Path) -> None:
    """In order. The command prints the number of jobs and leaves no state file."""
    file = given_file(tmp_path, {"payload": 1}, "", '  {"payload": 2, "queue": "mail"}  ', {})
    said = added(q, file)
    assert (said.exit_code, said.stdout) == (Exit.DONE, "3\n")
    assert [(job.payload, job.queue) for job in q.iter_jobs()] == [(1, "default"), (2, "mail"), (None, "default")]
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.usefixtures("small_parts")
def test_a_file_is_sent_in_parts_in_order(q: LocalQueue, tmp_path: Path) -> None:
    """Each part has as many lines as fit."""
    file = given_file(tmp_path, *({"payload": n} for n in range(50)))
    assert json.loads(added(q, file, "--json").stdout).items() >= {"jobs": 50, "duplicates": 0, "lines": 50}.items()
    assert payloads(q) == list(range(50))


def test_options_apply_to_lines_without_that_field(q: LocalQueue, tmp_path: Path) -> None:
    """Also to an empty object. Fields inside the payload do not matter."""
    file = given_file(tmp_path, {}, {"queue": "sms", "payload": {"queue": "no"}})
    assert added(q, file, "--queue", "mail", "--priority", 3).exit_code == Exit.DONE
    assert [(job.queue, job.priority) for job in q.iter_jobs()] == [("mail", 3), ("sms", 3)]


def test_jobs_are_read_from_stdin(q: LocalQueue) -> None:
    """With `--file -`. The last line needs no line feed."""
    assert added(q, "-", stdin='{"payload": 1}\n{"payload": 2}').stdout == "2\n"


def test_duplicates_by_unique_key_are_counted_separately(q: LocalQueue, tmp_path: Path) -> None:
    """They are not errors."""
    file = given_file(tmp_path, {"unique_key": "a"}, {"unique_key": "a"}, {"unique_key": "b"})
    assert json.loads(added(q, file, "--json").stdout).items() >= {"jobs": 2, "duplicates": 1, "lines": 3}.items()


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(
    "line",
    [
        "{",
        "[1]",
        "{}, {}",
        '{"payload": "\udcff"}',
        '{"payload": "\\ud800"}',
        '{"typ": 1}',
        '{"priority": -1}',
        '{"payload": NaN}',
        '{"depends_on": [{"position": 0}]}',
    ],
)
def test_an_import_resumes_after_an_invalid_line_is_corrected(
    q: LocalQueue, tmp_path: Path, line: str, wording
) -> None:
    """The error names the line. The lines before and after it are added exactly once."""
    good: list[Any] = [{"payload": n} for n in range(10)]
    file = tmp_path / "jobs.ndjson"
    text = "".join(f"{json.dumps(job)}\n" for job in good)
    file.write_bytes(f"{text}{line}\n{text}".encode("utf-8", "surrogateescape"))

    said = added(q, file)
    assert said.exit_code == Exit.REFUSED
    assert said.stderr.splitlines()[-1] == wording
    assert said.stdout == ""
    assert f" {len(payloads(q))} " in said.stderr, "the message has the number of lines that are done"

    file.write_text(text + json.dumps({"payload": "mended"}) + "\n" + text)
    assert added(q, file).exit_code == Exit.DONE
    assert payloads(q) == [*range(10), "mended", *range(10)]


def test_parts_shrink_to_the_body_limit_of_the_node(start_node: StartNode, tmp_path: Path, wording) -> None:
    """A single line above the limit is refused, and the message has its number."""
    node = start_node(body_bytes_max=2_000)
    file = given_file(tmp_path, *({"payload": "x" * 300} for _ in range(40)))
    assert run("enqueue", "--file", file, node=node.url).stdout == "40\n"

    said = run("enqueue", "--file", given_file(tmp_path, {}, {"payload": "x" * 3_000}, {}), node=node.url)

    assert said.stderr.splitlines()[-1] == wording
    assert said.exit_code == Exit.REFUSED


@pytest.mark.parametrize("was_added", [True, False])
def test_a_part_that_was_being_sent_is_added_once(q: LocalQueue, tmp_path: Path, *, was_added: bool) -> None:
    """A command that was killed cannot know whether the node added it, so the next one sends it with the same key."""
    file = given_file(tmp_path, *({"payload": n} for n in range(5)))
    killed_in_the_middle(q, file, lines_sent=3, was_added=was_added, ago_s=60)

    assert added(q, file).exit_code == Exit.DONE
    assert payloads(q) == [0, 1, 2, 3, 4]
    assert list(tmp_path.iterdir()) == [file]


def killed_in_the_middle(q: LocalQueue, file: Path, lines_sent: int, *, was_added: bool, ago_s: float) -> None:
    """Create the state that a command leaves when it is killed while sending the first lines."""
    with file.open("rb") as source:
        part = enqueue_file.Lines(str(file), source, {}).part(1, lines_sent)
    state = enqueue_file.State(
        secrets.token_hex(4), lines=lines_sent, digest=enqueue_file._digest(part), sent_s=time.time() - ago_s
    )
    Path(f"{file}.state").write_bytes(enqueue_file.msgspec.json.encode(state))
    if was_added:
        q.enqueue_many([json.loads(line) for line in part.lines], key=state.key)


def test_lines_in_doubt_for_too_long_require_a_decision(q: LocalQueue, tmp_path: Path, wording) -> None:
    """Nodes forget idempotency keys after ten minutes. The command then requires --in-doubt."""
    file = given_file(tmp_path, *({"payload": n} for n in range(4)))
    for word, expected in (("skip", [2, 3]), ("add", [2, 3, 0, 1, 2, 3])):
        killed_in_the_middle(q, file, lines_sent=2, was_added=False, ago_s=590)
        said = added(q, file)
        assert said.exit_code == Exit.UNKNOWN
        assert said.stderr == wording
        assert added(q, file, "--in-doubt", word).exit_code == Exit.DONE
        assert payloads(q) == expected


def test_an_import_does_not_resume_with_a_changed_file_or_other_options(q: LocalQueue, tmp_path: Path, wording) -> None:
    """The command is refused and adds no job."""
    file = given_file(tmp_path, {"payload": 1}, {"payload": 2})
    killed_in_the_middle(q, file, lines_sent=2, was_added=False, ago_s=0)
    assert added(q, file, "--queue", "mail").exit_code == Exit.USAGE
    given_file(tmp_path, {"payload": 1}, {"payload": 3})
    said = added(q, file)
    assert said.exit_code == Exit.USAGE
    assert said.stderr == wording
    Path(f"{file}.state").write_bytes(enqueue_file.msgspec.json.encode(enqueue_file.State("run", line=9, offset=999)))
    assert added(q, file).stderr == wording
    assert q.stats().total == 0


def test_an_invalid_state_file_is_refused(q: LocalQueue, tmp_path: Path) -> None:
    """The message names it."""
    file = given_file(tmp_path, {})
    Path(f"{file}.state").write_text("what?")
    said = added(q, file)
    assert (said.exit_code, f"{file}.state" in said.stderr) == (Exit.USAGE, True)


def test_an_import_from_stdin_resumes_with_a_state_file(q: LocalQueue, tmp_path: Path) -> None:
    """Lines that were added before are skipped."""
    state = tmp_path / "state"
    state.write_bytes(
        enqueue_file.msgspec.json.encode(enqueue_file.State("run", line=2, offset=len('{"payload": 1}\n') * 2))
    )
    text = "".join(f'{{"payload": {n}}}\n' for n in (1, 2, 3))
    assert added(q, "-", "--state", state, stdin=text).stdout == "1\n"
    assert payloads(q) == [3]


@pytest.mark.usefixtures("subprocesses")
def test_an_import_waits_until_nodes_accept_new_idempotency_keys(
    q: LocalQueue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """Nodes remember a limited number of keys, for ten minutes."""
    monkeypatch.setattr(constants, "KEYS_BYTES_MAX", 500)
    q.enqueue_many([{"payload": "before"}] * 4, key="before")
    process = started(q, given_file(tmp_path, {"payload": 1}))
    try:
        assert process.stderr is not None
        assert without_numbers(process.stderr.readline()) == wording
        q.advance(601)
        assert process.wait(START_S) == Exit.DONE
        assert q.stats().total == 5
    finally:
        process.kill()
        process.communicate()


def started(q: LocalQueue, file: Path) -> subprocess.Popen[str]:
    """Start the import in a new process, with parts of a few lines. At a full queue it waits instead of ending."""
    program = """
import time
from cqueue.cli.producers import enqueue_file
from cqueue.cli import main
enqueue_file.PART_BYTES_MAX = 80
enqueue_file._named = lambda *refusal: time.sleep(600)
main()
"""
    command = [sys.executable, "-c", program, "enqueue", "--file", str(file), "--node", q.address]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, env=environment(), stdout=pipe, stderr=pipe, text=True)


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("name", ["SIGKILL", "SIGINT"])
def test_an_import_that_is_killed_repeatedly_adds_each_line_once(q: LocalQueue, tmp_path: Path, name: str) -> None:
    """The signals arrive at arbitrary points."""
    count, kills = 2_000, 4
    file = given_file(tmp_path, *({"payload": n} for n in range(count)))
    for number in range(1, kills + 1):
        # The queue has no room for the whole file, so that no import ends before its signal arrives.
        q.configure_queue("default", max_depth=count * number // (kills + 1))
        code = code_of_killed(q, file, getattr(signal, name))
        assert code == (Exit.INTERRUPTED if name == "SIGINT" else -signal.SIGKILL)
    q.configure_queue("default", max_depth=count + 1)
    assert run("enqueue", "--file", file, node=q.address).exit_code == Exit.DONE
    assert payloads(q) == list(range(count))


def code_of_killed(q: LocalQueue, file: Path, number: signal.Signals) -> int:
    """Start the import, send it a signal as soon as it has added some jobs, and return its exit code."""
    before = q.stats().total + 50  # the last part of the import before may still arrive
    with started(q, file) as process:
        try:
            eventually(lambda: process.poll() is not None or q.stats().total > before, within_s=START_S)
            process.send_signal(number)
            _, said = process.communicate(timeout=START_S)
        finally:
            process.kill()
    assert "Traceback" not in said
    return process.returncode


def test_a_file_is_imported_by_one_command_at_a_time(q: LocalQueue, tmp_path: Path, wording) -> None:
    """A second command is refused."""
    import fcntl  # noqa: PLC0415

    file = given_file(tmp_path, {})
    with file.open() as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        said = added(q, file)
    assert (said.exit_code, said.stdout) == (Exit.REFUSED, "")
    assert said.stderr == wording


@pytest.mark.parametrize(
    "words",
    [
        ["--file", "x", "1"],
        ["--file", "x", "--text"],
        ["--file", "x", "--encoding", "no"],
        ["--file", "x", "--separator", "no"],
        ["--file", "/no"],
        ["--state", "x"],
        ["--in-doubt", "add"],
        ["--as-payload"],
    ],
)
def test_incompatible_options_are_wrong_usage(words: list[str]) -> None:
    """So is a missing file."""
    assert run("enqueue", *words, node="127.0.0.1:1").exit_code == Exit.USAGE


def test_the_import_of_a_table_says_first_what_its_columns_become(q: LocalQueue, tmp_path: Path, wording) -> None:
    """With the first job, as it is sent."""
    file = tmp_path / "people.csv"
    file.write_text("to,priority\nada,3\nbo,\n")
    said = added(q, file, "--queue", "mail")
    assert said.stderr.splitlines()[:2] == wording
    assert [(job.queue, job.priority, job.payload) for job in q.iter_jobs()] == [
        ("mail", 3, {"to": "ada"}),
        ("mail", 500, {"to": "bo"}),
    ]


def test_the_import_of_a_table_resumes_after_an_invalid_row(
    q: LocalQueue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """Once the row is corrected, the same command adds the remaining rows, each only once."""
    monkeypatch.setattr(enqueue_file, "PART_BYTES_MAX", 60)
    file = tmp_path / "jobs.csv"
    good = "".join(f"{n},x\n" for n in range(9))
    file.write_text(f"n,priority,b\n{good.replace(',', ',1,')}9,-1,x\n")
    said = added(q, file)
    assert (said.exit_code, said.stderr.splitlines()[-1]) == (Exit.REFUSED, wording)
    assert len(payloads(q)) > 0
    file.write_text(file.read_text().replace("-1", "1"))
    assert added(q, file).exit_code == Exit.DONE
    assert [payload["n"] for payload in payloads(q)] == [str(n) for n in range(10)]


def test_records_without_a_payload_are_refused_with_their_right_place(q: LocalQueue, tmp_path: Path, wording) -> None:
    """With --as-payload they become jobs as they are."""
    file = tmp_path / "people.json"
    file.write_text('[{"to": "ada"}, {"to": "bo"}]')
    said = added(q, file)
    assert said.exit_code == Exit.REFUSED
    assert said.stderr == wording
    assert added(q, file, "--as-payload").exit_code == Exit.DONE
    assert payloads(q) == [{"to": "ada"}, {"to": "bo"}]


@pytest.mark.usefixtures("subprocesses")
def test_an_import_without_a_node_exits_with_code_69(tmp_path: Path, wording) -> None:
    """No line was added, so the command can be repeated."""
    file = given_file(tmp_path, {})
    words = [*CQUEUE, "enqueue", "--file", str(file), "--node", "127.0.0.1:1", "--retry", "0.01"]
    done = subprocess.run(words, env=environment(), capture_output=True, text=True, check=False, timeout=START_S)
    assert done.returncode == Exit.UNAVAILABLE
    assert done.stderr == wording


@pytest.mark.parametrize("delay", ["inf", "nan"])
def test_a_delay_that_is_not_finite_is_refused(q: LocalQueue, tmp_path: Path, delay: str) -> None:
    said = added(q, given_file(tmp_path, {"payload": 1}), "--delay-seconds", delay)
    assert (said.exit_code, "delay_seconds" in said.stderr, list(q.iter_jobs())) == (Exit.REFUSED, True, [])
