"""Errors and logs of jobs: what their consumers report is kept, within limits."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.memory.job_memory import tail
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import JobLog, LogLine
from cqueue.server.core.types.operations import Progress, Report, SetBounds
from tests.compatibility import replicated_texts
from tests.server.core.driver import LEASE_MS, START_MS, Driver
from tools.simulation import invariants


def errors(queue: Driver) -> list[str | None]:
    """The errors of job 1, oldest first."""
    return [change.error for change in queue.changes(1) if change.event in {"retry", "retry_now", "give_up", "cancel"}]


def fail(queue: Driver, error: str | None) -> None:
    """Hand out job 1 and fail it."""
    queue.dequeue()
    queue.fail(1, error=error, retry_in_ms=0)
    assert invariants.check(queue.machine) == []


# -- errors ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "kept"), [("", ""), ("abcd", "abcd"), ("abcde", "…cde"), ("é" * 9, "…ééé")], ids=[0, 4, 5, 9]
)
def test_the_end_of_a_long_text_is_kept(text: str, kept: str) -> None:
    """The last lines of a traceback tell most. The result is never longer than the limit."""
    assert tail(text, 4) == kept


def test_earlier_errors_are_shortened_when_an_attempt_fails_with_another(queue: Driver) -> None:
    """The last one is kept as it was reported. The counted memory follows."""
    longest = "x" * constants.ERROR_CHARS_MAX
    queue.enqueue("mail", max_attempts=9)
    fail(queue, f"{longest[1:]}1")
    assert errors(queue) == [f"{longest[1:]}1"]
    before_bytes = queue.machine.state.bytes
    fail(queue, "short")
    assert errors(queue) == ["…" + "x" * (constants.OLD_ERROR_CHARS_MAX - 2) + "1", "short"]
    assert queue.machine.state.bytes == before_bytes - constants.ERROR_CHARS_MAX + constants.OLD_ERROR_CHARS_MAX + 5
    first = errors(queue)[0]
    fail(queue, longest)
    assert errors(queue) == [first, "short", longest]


def test_the_last_error_stays_while_attempts_fail_without_one(queue: Driver) -> None:
    """Or while leases expire. Then it still tells most about the job."""
    error = "x" * 2 * constants.OLD_ERROR_CHARS_MAX
    queue.enqueue("mail", max_attempts=9)
    fail(queue, error)
    fail(queue, None)
    queue.dequeue()
    queue.pass_time(LEASE_MS)
    assert errors(queue) == [error, None]


def test_errors_are_shortened_however_the_job_ends(queue: Driver, limit: Callable[..., None]) -> None:
    """Here it is cancelled during its last attempt. Old changes are still dropped."""
    limit(OLD_ERROR_CHARS_MAX=4, CHANGES_KEPT_MAX=6)
    queue.enqueue("mail", max_attempts=9)
    for error in ("first one", "second one", "third one"):
        fail(queue, error)
    queue.dequeue()
    queue.cancel(1)
    queue.fail(1, error="the third one")
    assert errors(queue) == [f"{replicated_texts.CUT_MARK}one", f"{replicated_texts.CUT_MARK}one", "the third one"]
    assert queue.status(1) == "CANCELLED"
    assert invariants.check(queue.machine) == []


def test_up_to_level_2_errors_are_not_shortened(limit: Callable[..., None]) -> None:
    """Nodes of older versions keep them as they are."""
    limit(OLD_ERROR_CHARS_MAX=4)
    older = Driver(level=2)
    older.enqueue("mail", max_attempts=9)
    fail(older, "first one")
    fail(older, "second one")
    assert errors(older) == ["first one", "second one"]


# -- logs ------------------------------------------------------------------------------------------


def test_a_consumer_can_add_lines_to_the_log_of_its_job(queue: Driver) -> None:
    """Each has its time and attempt. A snapshot contains them."""
    queue.enqueue("mail")
    queue.dequeue()
    assert queue.progress(1, log=("started", "é")) == "IN_PROGRESS"
    queue.now_ms += 10
    queue.fail(1, retry_in_ms=0)
    queue.dequeue()
    queue.progress(1, percent=50, log=("again",))
    assert queue.details(1).log == JobLog(
        (LogLine(START_MS, 1, "started"), LogLine(START_MS, 1, "é"), LogLine(START_MS + 10, 2, "again"))
    )
    assert queue.details(1).percent == 50
    before = queue.machine.snapshot()
    queue.restart()
    assert queue.machine.snapshot() == before
    assert invariants.check(queue.machine) == []


def test_a_job_keeps_its_newest_lines(queue: Driver, limit: Callable[..., None]) -> None:
    """And counts the others, even if one report has more lines than are kept."""
    limit(LOG_LINES_MAX=3)
    queue.enqueue("mail")
    queue.dequeue()
    for lines, kept, forgotten in (("ab", "ab", 0), ("cde", "cde", 2), ("f", "def", 3), ("ghijk", "ijk", 8)):
        queue.progress(1, log=tuple(lines))
        log = queue.details(1).log
        assert log is not None
        assert ("".join(line.text for line in log.lines), log.forgotten) == (kept, forgotten)
        assert invariants.check(queue.machine) == []


def test_the_log_stays_when_the_job_has_finished(queue: Driver) -> None:
    """Until the job is deleted, which frees its memory."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.progress(1, log=("x" * constants.LOG_LINE_CHARS_MAX,) * constants.LOG_REPORT_LINES_MAX)
    queue.conclude(1)
    log = queue.details(1).log
    assert log is not None
    assert len(log.lines) == constants.LOG_REPORT_LINES_MAX
    assert queue.machine.state.taken_bytes > constants.LOG_LINE_CHARS_MAX * constants.LOG_REPORT_LINES_MAX
    queue.purge(1)
    assert queue.machine.state.taken_bytes == 0


@pytest.mark.parametrize(("character", "lines"), [("x", 7), ("é", 7), ("你", 3), ("\U0001f600", 2)])
def test_a_log_that_finds_no_memory_is_only_counted(queue: Driver, character: str, lines: int) -> None:
    """All characters of a text take as much as the widest."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.perform(SetBounds(10, queue.machine.state.taken_bytes + 8_500))
    for _ in range(10):
        assert queue.progress(1, log=(character * 1_000,)) == "IN_PROGRESS"
    log = queue.details(1).log
    assert log is not None
    assert (len(log.lines), log.forgotten) == (lines, 10 - lines)


def test_only_the_consumer_that_holds_a_job_can_add_to_its_log(queue: Driver) -> None:
    """A refused report leaves no lines."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    queue.pass_time(LEASE_MS)
    assert queue.progress(1, job.lease_token, log=("late",)) == "lease_lost"
    assert queue.progress(1, log=("late",)) == "not_in_progress"
    assert queue.details(1).log is None


def test_an_answer_has_the_log_as_it_was(queue: Driver) -> None:
    """Not the lines of later reports in the same entry. A job that is named twice gets both."""
    queue.enqueue("mail")
    queue.dequeue()
    first, _, last = queue.perform(
        Progress([Report(1, log=("a",))]),
        Progress([Report(1, log=("b",)), Report(1, log=("c",))]),
        Progress([Report(1, note="done")]),
    )
    logs = [[line.text for line in answer.job.details.log.lines] for answer in (first, last)]
    assert logs == [["a"], ["a", "b", "c"]]
