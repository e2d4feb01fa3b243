"""The output of a job: what replaces it, its limits, and that a reader at any position ends up with the same chunks."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_6, V0_7, level_of
from cqueue.server.core.types.queries import GetOutput, Position
from cqueue.server.core.types.results import OutputFound, Refusal
from tests.server.core.driver import LEASE_MS, Driver
from tests.simulation.compared import Compared
from tools.simulation import invariants
from tools.simulation.model import output as model


@pytest.fixture
def queue() -> Iterator[Compared]:
    """A cluster whose job 1 is leased, and whose answers are compared with those of the model."""
    queue = Compared()
    queue.enqueue("answer", max_attempts=1_000)
    queue.dequeue()
    yield queue
    queue.compare()
    queue.restart()
    assert invariants.check(queue.machine) == []


def write(queue: Driver, *parts: str, number: int = 0, stores: str = "", fails: str = "") -> str:
    """Report output of job 1. A part such as `s:12` has the chunks 1 and 2 of the step `s`."""
    split = [part.rpartition(":") for part in parts]
    output = tuple([ops.Written(step, "".join(f"{each}\n" for each in chunks).encode()) for step, _, chunks in split])
    steps, errors = ((stores, b"0"),) if stores else (), (ops.StepError(fails, b"0"),) if fails else ()
    return queue.settle(ops.Progress([ops.Report(1, None, None, None, (), steps, errors, output, number)]))


def again(queue: Driver, end: Callable[[int], object]) -> None:
    """End the lease of job 1 in this way, and hand the job out again."""
    end(1)
    assert queue.dequeue_ids(knows_step_errors=True) == [1]


class Reader:
    """Follows the output of job 1. `drops` counts how often it had to take chunks back."""

    def __init__(self, queue: Driver) -> None:
        self._queue, self._position = queue, Position()
        self.chunks: list[bytes] = []
        self.drops = 0

    def read(self) -> OutputFound:
        """Take the next answer."""
        found = self._queue.machine.query(GetOutput(1, self._position))
        assert isinstance(found, OutputFound)
        self.drops += found.keep is not None
        self.chunks = self.chunks[: found.keep] + found.lines.splitlines()
        self._position = Position(found.start.drop, found.start.offset + len(found.lines), found.is_cut)
        return found

    def text(self) -> str:
        """All chunks up to now."""
        while self.read().lines:
            pass
        return b"".join(self.chunks).decode()


def test_a_reader_gets_each_chunk_once_and_then_the_end(queue: Compared) -> None:
    """A repeated report adds nothing, and a consumer that has lost its lease writes nothing."""
    reader = Reader(queue)
    assert not reader.read().has_news
    assert [write(queue, "12", number=1), write(queue, "12", number=1), reader.text()] == [*["IN_PROGRESS"] * 2, "12"]
    write(queue, "3", number=2)
    queue.conclude(1)
    assert (write(queue, "4"), reader.read().status, reader.text()) == ("not_in_progress", "CONCLUDED", "123")
    assert level_of(ops.Progress([ops.Report(1, output_number=1)])) == V0_7
    assert level_of(ops.Progress([ops.Report(1, step_errors=())])) == V0_6


def test_after_a_failure_only_stored_steps_keep_their_output(queue: Compared) -> None:
    """New output takes its place before and behind such a step. A redrive from the step drops its output, too."""
    reader = Reader(queue)
    write(queue, "1", "s:2", "3", "t:4", stores="s")
    assert reader.text() == "1234"
    again(queue, queue.end_lease)
    assert reader.text() == "2"
    write(queue, "5", "s:", "6", "t:7")
    assert reader.text() == "5267"
    write(queue, "8", fails="t")
    queue.fail(1, retryable=False)
    assert (reader.text(), reader.read().status) == ("5268", "DEAD")
    again(queue, lambda job_id: queue.redrive(job_id, "s"))
    assert reader.text() == ""


def test_after_a_sleep_output_stays_until_the_first_difference(queue: Compared) -> None:
    """What the last call does not repeat is dropped with the conclusion."""
    reader = Reader(queue)
    write(queue, "12", "s:3", "45", stores="s")
    assert reader.text() == "12345"
    again(queue, queue.release)
    write(queue, "1")
    write(queue, "2", "", "s:", "456")
    assert (reader.text(), reader.drops) == ("123456", 0)
    again(queue, queue.release)
    write(queue, "19", "s:", "45")
    assert (reader.text(), reader.drops) == ("19345", 1)
    again(queue, queue.release)
    write(queue, "19")
    queue.conclude(1)
    assert reader.text() == "193"


def test_a_step_that_runs_again_writes_before_a_stored_step_that_follows_it(queue: Compared) -> None:
    """As with a step in a `finally`. A step that an operator has answered loses the output of its failed call."""
    write(queue, "s:1", "t:2", "u:3", stores="t")
    queue.answer(1, "u", b"0")
    again(queue, queue.end_lease)
    write(queue, "s:4", "t:", "u:", "5")
    assert Reader(queue).text() == "425"


def test_readers_at_any_position_end_up_with_the_output_of_the_model(queue: Compared) -> None:
    """Some readers miss more drops than the output remembers. The node restarts from its snapshot meanwhile."""
    chance = random.Random(1)  # noqa: S311 - the same choices each time
    readers = [Reader(queue) for _ in range(4)]
    for turn in range(400):
        write(queue, *chance.choices(("1", "1", "12", "s:3", "s:", "t:4", f"u{turn}:5"), k=2))
        if chance.random() < 0.3:
            write(queue, f"kept{turn}:6", "7", stores=f"kept{turn}")
            again(queue, chance.choice((queue.release, queue.end_lease)))
        if turn % 100 == 0:
            queue.restart()
        expected = model.show(queue.model.jobs[0])["lines"].replace(b"\n", b"").decode()
        for at, reader in enumerate(readers):
            assert turn % 4**at or reader.text() == expected


def test_output_is_cut_at_its_limits_and_the_next_attempt_begins_anew(
    queue: Compared, limit: Callable[..., None]
) -> None:
    """A skipped number cuts it, too. It stays cut once a step is stored, whose chunks may be the missing ones."""
    limit(OUTPUT_BYTES_MAX=7, OUTPUT_PAGE_BYTES=1)
    reader = Reader(queue)
    write(queue, "1234")
    assert not reader.read().is_cut
    assert (reader.text(), reader.read().is_cut, reader.read().has_news) == ("123", True, False)
    again(queue, queue.end_lease)
    write(queue, "s:1", number=1)
    assert (reader.text(), reader.read().is_cut) == ("1", False)
    write(queue, "s:3", number=3, stores="s")
    again(queue, queue.end_lease)
    assert (reader.text(), reader.read().is_cut) == ("1", True)


def test_parallel_steps_may_take_turns_only_so_often(limit: Callable[..., None]) -> None:
    """Each turn takes more memory than a chunk."""
    limit(OUTPUT_RUNS_MAX=2)
    queue = Driver()
    queue.enqueue("answer")
    queue.dequeue()
    write(queue, "s:1", "t:23", "s:4")
    assert (Reader(queue).text(), Reader(queue).read().is_cut) == ("123", True)


def test_output_counts_for_a_quota_and_goes_after_its_time(queue: Compared, wording) -> None:
    """At the quota it is cut. The time does not run for a job that was redriven."""
    before = queue.queue_state().bytes
    queue.perform(ops.SetQuota("*", 6_000))
    write(queue, "1" * 500)
    write(queue, "2" * 600)
    assert (Reader(queue).text(), queue.queue_state().bytes - before) == ("1" * 500, 2_150)
    queue.fail(1, retryable=False)
    queue.redrive(1)
    queue.pass_time(constants.OUTPUT_RETENTION_MS_DEFAULT)
    queue.cancel(1)
    queue.restart()
    assert Reader(queue).text() == "1" * 500
    queue.pass_time(constants.OUTPUT_RETENTION_MS_DEFAULT)
    refusal = queue.machine.query(GetOutput(1))
    assert (refusal.code, refusal.detail) == ("gone", wording)
    assert isinstance(queue.machine.query(GetOutput(1, created_ms=1)), Refusal)
    queue.purge(1)
    assert not queue.machine.state.outputs


def test_a_dead_letter_has_ended_for_its_readers(queue: Compared) -> None:
    """The consumer of the dead-letter queue changes nothing."""
    queue.set_queue(dead_letter_queue="dead")
    write(queue, "1")
    queue.fail(1, retryable=False)
    queue.dequeue(queues=("dead",))
    write(queue, "2")
    queue.conclude(1)
    assert (Reader(queue).text(), Reader(queue).read().status) == ("1", "DEAD")


def test_a_late_conclusion_cuts_the_output(queue: Compared) -> None:
    """The chunks that the consumer has sent after the end of its lease were refused."""
    queue.set_queue(accept_late_conclude=True)
    write(queue, "1")
    queue.pass_time(LEASE_MS)
    queue.conclude(1, queue.job(1).lease_token)
    assert (Reader(queue).text(), Reader(queue).read().is_cut) == ("1", True)
