"""Callers with access to some queues: which jobs they can change and see."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    Extend,
    Extension,
    Fail,
    FailedAttempt,
    Held,
    Idempotent,
    PerJob,
    Progress,
    Purge,
    Redrive,
    Release,
    Report,
    Scoped,
    reaches,
)
from cqueue.server.core.types.queries import Explain, GetHistory, GetJob, GetStats, ListJobs, ListQueues, ScopedQuery
from cqueue.server.core.types.results import Found, Page, Queues, Refusal, Settled, Stats
from tests.server.core.driver import Driver, word

MAIL = ("mail-*",)
LETTERS = st.text("ab*", max_size=6)


def words(queue: Driver, operation: PerJob | Scoped | Idempotent) -> list[str]:
    """The outcomes of an operation, in order."""
    [settled] = queue.perform(operation)
    assert isinstance(settled, Settled)
    return [word(outcome) for outcome in settled.outcomes]


def given_two_held_jobs(queue: Driver) -> None:
    """Job 1 in the queue mail-1, job 2 in the queue other, both in progress."""
    queue.enqueue("mail", queue="mail-1")
    queue.enqueue("mail", queue="other")
    queue.dequeue(2, queues=("mail-1", "other"))


@pytest.mark.parametrize(
    ("pattern", "name", "fits"),
    [
        ("mail", "mail", True),
        ("mail", "mails", False),
        ("mail", "Mail", False),
        ("*", "anything at all", True),
        ("mail-*", "mail-", True),
        ("mail-*", "mail", False),
        ("*-dead", "mail-dead", True),
        ("ab*ba", "aba", False),
        ("ab*ba", "abba", True),
        ("a*b*c", "a-c-b-c", True),
        ("a*b*c", "a-c-b", False),
        ("a?c", "abc", False),
        ("[a]", "a", False),
        ("", "mail", False),
    ],
)
def test_a_pattern_matches_whole_names(pattern: str, name: str, *, fits: bool) -> None:
    """`*` matches any characters, or none; nothing else is special."""
    assert reaches((pattern,), name) == fits


@given(LETTERS, st.text("ab", max_size=8))
def test_a_star_means_the_same_as_in_a_shell(pattern: str, name: str) -> None:
    """Compared with `fnmatchcase` of the standard library."""
    assert reaches((pattern,), name) == fnmatchcase(name, pattern)


def test_one_matching_pattern_is_enough() -> None:
    """Without patterns, a caller may access no queue."""
    assert reaches(("a", "b*"), "bb")
    assert not reaches((), "bb")


@pytest.mark.parametrize(
    "operation",
    [
        Conclude([Conclusion(2)]),
        Fail([FailedAttempt(2)]),
        Release([Held(2)]),
        Extend([Extension(2)]),
        Progress([Report(2, percent=1)]),
        Cancel([2]),
        Redrive([2]),
        Purge([2]),
    ],
)
def test_no_operation_changes_a_job_that_the_caller_may_not_access(queue: Driver, operation: PerJob) -> None:
    """The answer is `not_found`, as if there were no such job."""
    given_two_held_jobs(queue)
    if isinstance(operation, Redrive):
        queue.perform(Fail([FailedAttempt(2, retryable=False)]))
    elif isinstance(operation, Purge):
        queue.perform(Release([Held(2)]))
    before = queue.machine.query(GetJob(2))

    assert words(queue, Scoped(MAIL, operation)) == ["not_found"]

    assert queue.machine.query(GetJob(2)) == before


def test_of_many_jobs_only_those_that_the_caller_may_access_change(queue: Driver) -> None:
    """Outcomes are in the order of the request. For unknown and deleted jobs they are as usual."""
    given_two_held_jobs(queue)
    queue.enqueue("mail", queue="other")
    queue.perform(Purge([3]))

    conclude = Conclude([Conclusion(2), Conclusion(1), Conclusion(3), Conclusion(99)])
    assert words(queue, Scoped(MAIL, conclude)) == ["not_found", "CONCLUDED", "gone", "not_found"]


def test_an_idempotency_key_of_a_caller_with_access_to_other_queues_is_refused(queue: Driver) -> None:
    """Its stored answer contains a job that this caller may not see."""
    given_two_held_jobs(queue)
    conclude = Conclude([Conclusion(2)])
    assert words(queue, Idempotent("k", b"unbound", conclude)) == ["CONCLUDED"]

    [answer] = queue.perform(Idempotent("k", b"within mail", Scoped(MAIL, conclude)))

    assert isinstance(answer, Refusal)
    assert answer.code == "key_reused"


def test_a_restriction_to_some_queues_does_not_change_the_weight_of_a_key() -> None:
    """Only the number of jobs counts."""
    conclude = Conclude([Conclusion(1), Conclusion(2)])
    assert Idempotent("k", b"", Scoped(MAIL, conclude)).weight == Idempotent("k", b"", conclude).weight == 3


@pytest.mark.parametrize("look", [GetJob, GetHistory, Explain])
def test_a_job_that_the_caller_may_not_access_cannot_be_read(
    queue: Driver, look: type[GetJob | GetHistory | Explain]
) -> None:
    """The answer is `not_found`, and does not reveal the name of the queue."""
    given_two_held_jobs(queue)
    machine = queue.machine

    assert machine.query(ScopedQuery(MAIL, look(1))) == machine.query(look(1))
    hidden = machine.query(ScopedQuery(MAIL, look(2)))
    assert isinstance(hidden, Refusal)
    assert hidden.code == "not_found"
    assert "other" not in hidden.detail


def test_lists_and_counts_include_only_queues_that_the_caller_may_access(queue: Driver) -> None:
    """Nothing reveals that there are others."""
    given_two_held_jobs(queue)
    machine = queue.machine

    found, jobs, counts, queues = (
        machine.query(ScopedQuery(MAIL, query)) for query in (GetJob(1), ListJobs(), GetStats(), ListQueues())
    )

    assert isinstance(found, Found)
    assert isinstance(jobs, Page)
    assert [job.id for job in jobs.jobs] == [1]
    assert isinstance(counts, Stats)
    assert set(counts.queues) == {"mail-1"}
    assert isinstance(queues, Queues)
    assert [each.queue for each in queues.queues] == ["mail-1"]


@pytest.mark.parametrize(("name", "fits"), [("mail-eu-7", True), ("mail-us-7", False), ("mail-eu", True)])
def test_text_between_two_stars_has_to_occur_in_the_name(name: str, *, fits: bool) -> None:
    """Here, that is `eu`."""
    assert reaches(("mail-*eu*",), name) == fits
