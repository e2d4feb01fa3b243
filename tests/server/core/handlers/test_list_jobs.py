"""Lists of jobs: filters, order, and pages that stay correct while jobs change."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from cqueue.server.core.handlers import job_lists
from cqueue.server.core.types.jobs import Attribute, DependsOn
from cqueue.server.core.types.operations import Cancel, Purge
from cqueue.server.core.types.queries import ListJobs, ScopedQuery
from cqueue.server.core.types.results import Page
from cqueue.text.error_lines import failure_id
from tests.server.core.driver import START_MS, Driver, given_a_dead_job


def given_jobs_of_all_sorts(queue: Driver) -> None:
    """1 and 2 are mails for ann and bob, 3 is a scan in queue a. A second later come 4, concluded, and 5, scheduled."""
    queue.enqueue("mail", tags={"to": "ann", "tier": "1"})
    queue.enqueue("mail", tags={"to": "bob", "tier": "1"})
    queue.enqueue("scan", queue="a")
    queue.now_ms += 1_000
    queue.enqueue("TIME_CRITICAL")
    queue.conclude(queue.dequeue()[0].id)
    queue.enqueue("mail", delay_ms=1_000)


def ids(page: Page) -> list[int]:
    """The ids of a page, which must be the last one."""
    assert page.next is None
    return [job.id for job in page.jobs]


@pytest.mark.parametrize(
    ("of", "expected"),
    [
        ({}, [1, 2, 3, 4, 5]),
        ({"queue": "a"}, [3]),
        ({"queue": "b"}, []),
        ({"statuses": ("QUEUED",)}, [1, 2, 3]),
        ({"statuses": ("CONCLUDED", "SCHEDULED")}, [4, 5]),
        ({"types": ("mail",)}, [1, 2, 5]),
        ({"types": ("mail", "scan")}, [1, 2, 3, 5]),
        ({"tags": {"tier": "1"}}, [1, 2]),
        ({"tags": {"tier": "1", "to": "bob"}}, [2]),
        ({"tags": {"to": "eve"}}, []),
        ({"created_from_ms": START_MS + 1_000}, [4, 5]),
        ({"created_before_ms": START_MS + 1_000}, [1, 2, 3]),
        ({"created_from_ms": START_MS, "created_before_ms": START_MS}, []),
        ({"after": 2}, [3, 4, 5]),
        ({"until": 2}, [1, 2]),
        ({"after": 1, "until": 4, "types": ("mail",)}, [2]),
        ({"after": 99}, []),
        ({"until": 99}, [1, 2, 3, 4, 5]),
        ({"newest_first": True}, [5, 4, 3, 2, 1]),
        ({"newest_first": True, "after": 3}, [2, 1]),
        ({"newest_first": True, "until": 4, "types": ("mail",)}, [2, 1]),
        ({"newest_first": True, "until": 2, "after": 4}, [2, 1]),
        ({"newest_first": True, "after": 1}, []),
    ],
)
def test_a_list_has_the_jobs_that_match_all_filters(queue: Driver, of: dict[str, Any], expected: list[int]) -> None:
    """`newest` is the highest id, whatever the filters."""
    given_jobs_of_all_sorts(queue)
    assert ids(queue.page(**of)) == expected
    assert queue.page(**of).newest == 5


def test_each_page_starts_after_the_last_id_of_the_one_before(queue: Driver) -> None:
    """The last page has no `next`."""
    queue.enqueue(*["mail"] * 5)
    assert [job.id for job in queue.page(count=2).jobs] == [1, 2]
    assert queue.page(count=2).next == 2
    assert [job.id for job in queue.page(count=2, after=2).jobs] == [3, 4]
    assert ids(queue.page(count=2, after=4)) == [5]
    assert ids(queue.page(count=5)) == [1, 2, 3, 4, 5]


def test_pages_stay_correct_while_jobs_change(queue: Driver) -> None:
    """A job that exists all the time is listed once; deleted jobs are skipped."""
    queue.enqueue(*["mail"] * 6)
    assert [job.id for job in queue.page(count=2).jobs] == [1, 2]
    queue.purge(1)
    queue.purge(2)
    queue.purge(3)
    queue.dequeue()
    queue.enqueue("mail")
    assert ids(queue.page(after=2)) == [4, 5, 6, 7]


def test_one_page_examines_a_limited_number_of_ids(queue: Driver, limit: Callable[..., None]) -> None:
    """So a page can have few jobs or none without being the last."""
    limit(LOOK_JOBS_MAX=3)
    queue.enqueue(*["mail"] * 5, "scan")
    page = queue.page(types=("scan",))
    assert (page.jobs, page.next) == ([], 3)
    assert ids(queue.page(types=("scan",), after=3)) == [6]


@pytest.mark.parametrize("has_many", [False, True])
def test_a_few_jobs_in_progress_are_found_without_examining_the_others(queue, limit, monkeypatch, has_many):
    monkeypatch.setattr(job_lists, "LEASES_MAX", 2 if has_many else 3)
    queue.enqueue(*["mail"] * 9)
    for _ in range(3):
        queue.dequeue()
    running = partial(queue.page, statuses=("IN_PROGRESS",))
    assert ids(running(after=1, until=2)) == [2]
    assert ids(running(after=3, newest_first=True)) == [2, 1]
    limit(LOOK_JOBS_MAX=5)
    page = running(newest_first=True)
    assert ([job.id for job in page.jobs], page.next) == (([], 5) if has_many else ([3, 2, 1], None))


def test_ranges_of_deleted_ids_are_not_examined(queue: Driver, limit: Callable[..., None]) -> None:
    """So thousands of deleted jobs do not slow a list down."""
    for _ in range(9):
        queue.enqueue(*["mail"] * 1_000)
    queue.enqueue("scan")
    queue.perform(Purge(list(range(2, 9_001))))
    limit(LOOK_JOBS_MAX=5_000)
    assert [job.id for job in queue.page(count=1).jobs] == [1]
    assert ids(queue.page(after=4_095, until=9_001)) == [9_001]
    assert ids(queue.page(after=4_096, until=5_000)) == []


def test_the_bytes_of_one_page_are_limited(queue: Driver, limit: Callable[..., None]) -> None:
    """Those of payloads, results and errors. A single larger job is returned alone."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    queue.enqueue("mail", "mail", "mail", payload=b"12345")
    queue.enqueue("mail", payload=b"12345678901")
    assert [job.id for job in queue.page().jobs] == [1, 2]
    assert queue.page().next == 2
    assert [job.id for job in queue.page(after=2).jobs] == [3]
    assert ids(queue.page(after=3)) == [4]


def test_an_empty_cluster_has_an_empty_list(queue: Driver) -> None:
    """Its first page is the last one."""
    page = queue.page()
    assert (page.jobs, page.next, page.newest) == ([], None, 0)


# -- searching in payloads and errors ----------------------------------------------------------------


def given_failed_jobs(queue: Driver, *errors: str | None) -> None:
    """A DEAD job of the type mail for each error."""
    for error in errors:
        job_id = queue.enqueue("mail")[0]
        queue.dequeue(consumer="ann")
        queue.fail(job_id, error=error, retryable=False)


@pytest.mark.parametrize(
    ("payload", "text", "is_found"),
    [
        ('{"order": 4711}', "4711", True),
        ('{"order": 4711}', '"order": 47', True),
        ('{"order": 4711}', "4712", False),
        ('{"to": "Ada"}', "ada", True),
        ('{"to": "ada"}', "ADA", True),
        ('{"to": "Müller"}', "müller", True),
        ('{"to": "MÜLLER"}', "müller", True),
        ('{"to": "m\\u00fcller"}', "MÜLLER", True),
        ('{"to": "M\\u00DCLLER"}', "müller", True),
        ('{"to": "Élève"}', "élève", True),
        ('{"to": "\\u00c9l\\u00e8ve"}', "ÉLÈVE", True),
        ('{"to": "東京"}', "東京", True),
        ('{"to": "\\u6771\\u4eac"}', "東京", True),
        ('{"to": "\\ud83d\\ude00"}', "😀", True),
        ('{"path": "C:\\\\temp"}', "c:\\temp", True),
        ('{"url": "https:\\/\\/a.example\\/b"}', "a.example/b", True),
        ('{"from": "\\u003cada@a.example\\u003e"}', "<ada@a.example>", True),
        ('{"from": "<ada@a.example>"}', "<ada@a.example>", True),
        ('{"say": "\\"hi\\""}', '"hi"', True),
        ('{"ticket":"T-99","of":[1,2]}', '"ticket": "T-99", "of": [ 1,', True),
        ('{ "ticket" :\n\t"T-99" }', '{"ticket":"T-99"}', True),
        ('{"note": "a  b"}', '"a b"', False),
    ],
)
def test_text_is_found_however_the_payload_writes_it(queue: Driver, payload: str, text: str, *, is_found: bool) -> None:
    """In upper or lower case, and with the escapes of any JSON library."""
    queue.enqueue("mail", payload=payload.encode())
    assert bool(ids(queue.page(text=text))) == is_found


def test_text_is_found_in_any_error(queue: Driver) -> None:
    """Not only in the newest one."""
    given_failed_jobs(queue, "Connection to SHOP-7 refused", None, "no card for Ümit")
    queue.redrive(1)
    queue.dequeue()
    queue.fail(1, error="no card", retryable=False)

    assert ids(queue.page(text="shop-7")) == [1]
    assert ids(queue.page(text="ümit")) == [3]
    assert ids(queue.page(text="no card")) == [1, 3]


def test_jobs_are_found_by_the_group_of_their_newest_error(queue: Driver) -> None:
    """As `failure_id` defines it; jobs without an error are in no group."""
    given_failed_jobs(queue, "order 12 not found", "order 4711 not found", "no card", None)
    queue.enqueue("mail", tags={"to": "ann"})
    queue.enqueue("mail")

    assert ids(queue.page(failure=failure_id("mail", "order 3 not found"))) == [1, 2]
    assert ids(queue.page(failure=failure_id("sms", "order 3 not found"))) == []
    assert ids(queue.page(failure=failure_id("mail", None))) == [4]
    assert ids(queue.page(failure=failure_id("mail", "no card"), text="order")) == []


def test_jobs_are_found_by_consumer_and_by_the_value_of_any_tag(queue: Driver) -> None:
    """The consumer is the last one, also after the end of its lease."""
    given_failed_jobs(queue, "no card")
    queue.enqueue("mail", "mail", tags={"to": "ann", "tier": "1"})
    queue.dequeue(consumer="bob")

    assert ids(queue.page(consumer="ann")) == [1]
    assert ids(queue.page(consumer="bob")) == [2]
    assert ids(queue.page(tag_value="1")) == [2, 3]
    assert ids(queue.page(tag_value="to")) == []


def test_dead_letters_are_found_by_the_queue_that_they_come_from(queue: Driver) -> None:
    """Jobs that wait in the same queue for other reasons are not among them."""
    queue.set_queue(dead_letter_queue="letters")
    given_failed_jobs(queue, "no card", "no card")
    queue.enqueue("mail", queue="letters")
    queue.enqueue("mail", queue="letters", tags={"to": "ann"})

    assert ids(queue.page(dead_letter_source="default")) == [1, 2]
    assert ids(queue.page(dead_letter_source="letters")) == []
    assert ids(queue.page(has_failed=True)) == [1, 2]


def test_what_died_is_found_in_the_queue_where_it_did_and_where_it_waits(queue: Driver) -> None:
    """Dead jobs, and dead letters until they are finished."""
    given_failed_jobs(queue, "no card")
    queue.set_queue(dead_letter_queue="letters")
    given_failed_jobs(queue, "no card", "no card")
    queue.enqueue("mail")
    queue.perform(Cancel([3]))

    assert ids(queue.page(has_died=True)) == ids(queue.page(has_died=True, queue="default")) == [1, 2]
    assert ids(queue.page(has_died=True, queue="letters")) == [2]


def test_one_query_searches_a_limited_number_of_bytes(queue: Driver, limit: Callable[..., None]) -> None:
    """So large payloads make pages short, and a search does not delay other requests."""
    limit(SEARCH_BYTES_MAX=10_000, SEARCH_JOB_BYTES_MAX=6_000)
    queue.enqueue(*["mail"] * 5, payload=b'"' + b"x" * 7_000 + b'yy"')

    page = queue.page(text="nothing")
    assert (page.jobs, page.next) == ([], 2)
    assert queue.page(text="nothing", after=4) == Page([], None, 5)
    assert ids(queue.page(text="yy", after=4)) == []  # only the start of a large payload is searched


# -- shorter answers ---------------------------------------------------------------------------------


def test_a_summary_has_the_newest_error_but_no_payload(queue: Driver) -> None:
    """Nor results, attributes and logs. The stored job keeps them."""
    queue.enqueue("mail", payload=b'"long"', attributes={"a": Attribute("String", "b")}, tags={"to": "ann"})
    for error in ("first", "second"):
        queue.dequeue()
        queue.fail(1, error=error, retry_in_ms=0)
    queue.dequeue()
    queue.conclude(1, result=b'"done"')
    queue.enqueue("mail")

    [job, plain] = queue.page(show="summary").jobs
    assert job.details is not None
    assert (job.payload, job.result, job.details.attributes, job.tags) == (b"null", None, None, {"to": "ann"})
    assert [change.error for change in job.details.changes] == ["second"]
    assert plain.details is None
    assert (queue.page(show="ids").ids, queue.page(show="ids").jobs) == ([1, 2], [])
    assert (queue.job(1).payload, queue.job(1).result) == (b'"long"', b'"done"')


@pytest.mark.parametrize(
    ("of", "count"),
    [
        ({}, 5),
        ({"queue": "a"}, 1),
        ({"queue": "b"}, 0),
        ({"statuses": ("CONCLUDED", "SCHEDULED")}, 2),
        ({"types": ("mail",)}, 3),
        ({"types": ("mail",), "after": 1}, 2),
    ],
)
def test_jobs_can_be_counted(queue: Driver, of: dict[str, Any], count: int) -> None:
    """Without a filter for more than queues and statuses, no job is read."""
    given_jobs_of_all_sorts(queue)
    assert queue.page(show="count", **of) == Page([], None, 5, count)


def test_a_caller_counts_only_jobs_that_it_may_access(queue: Driver) -> None:
    """With and without reading the jobs."""
    given_jobs_of_all_sorts(queue)
    for query in (ListJobs(show="count"), ListJobs(show="count", types=("scan", "mail"))):
        assert queue.machine.query(ScopedQuery(("a*",), query)) == Page([], None, 5, 1)


def test_a_count_of_many_jobs_continues_after_the_last_one(queue: Driver, limit: Callable[..., None]) -> None:
    """Like a list."""
    limit(LOOK_JOBS_MAX=3)
    queue.enqueue(*["mail"] * 5)
    assert queue.page(show="count", types=("mail",)) == Page([], 3, 5, 3)
    assert queue.page(show="count", types=("mail",), after=3) == Page([], None, 5, 2)


def test_died_from_finds_the_jobs_that_died_in_a_queue_since_then(queue: Driver) -> None:
    """They are DEAD or dead letters. A dead letter counts for the queue in which it died, not for its own."""
    early = given_a_dead_job(queue)
    queue.pass_time(1)
    dead = given_a_dead_job(queue)
    queue.set_queue(dead_letter_queue="letters")
    letter, other = given_a_dead_job(queue), given_a_dead_job(queue, queue="others")
    queue.enqueue("mail")
    searches = [
        {"died_from_ms": 0},
        *({"died_from_ms": queue.now_ms, "queue": name} for name in ("default", "letters")),
    ]
    found = [[job.id for job in queue.page(**search).jobs] for search in searches]
    assert found == [[early, dead, letter, other], [dead, letter], []]


def test_asleep_finds_the_jobs_that_wait_for_an_answer(queue: Driver) -> None:
    """Other delayed jobs are left out."""
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    queue.release(1, delay_ms=1_000)
    queue.release(2, delay_ms=1_000, wait_for="approval")
    assert [job.id for job in queue.page(is_asleep=True).jobs] == [2]


def test_parent_failed_finds_the_jobs_that_stay_blocked(queue: Driver) -> None:
    """A job that was cancelled because of its parent is not among them."""
    dead, [waiting] = given_a_dead_job(queue), queue.enqueue("mail")
    kinds = [DependsOn((dead,), "block"), DependsOn((dead,)), DependsOn((waiting,), "block")]
    [stuck], *_ = [queue.enqueue("mail", depends_on=depends_on) for depends_on in kinds]
    assert [job.id for job in queue.page(has_failed_parent=True).jobs] == [stuck]


def test_a_period_finds_the_jobs_that_changed_or_failed_in_it(queue: Driver) -> None:
    """Job 1 fails before the period. In it, 2 fails, 3 ends, 4 only waits and 5 is added. Job 6 follows it."""
    queue.enqueue("mail", "mail", "mail", "mail")
    queue.dequeue(3)
    queue.fail(1, retry_in_ms=60_000)
    queue.pass_time(1_000)
    queue.fail(2, retry_in_ms=60_000)
    queue.conclude(3)
    queue.enqueue("mail")
    queue.pass_time(1_000)
    queue.enqueue("mail")

    period = {"changed_from_ms": START_MS + 1_000, "changed_before_ms": START_MS + 2_000}
    assert ids(queue.page(**period)) == [2, 3, 5]
    assert ids(queue.page(**period, newest_first=True)) == [5, 3, 2]
    assert ids(queue.page(**period, has_failed=True)) == [2]
    assert ids(queue.page(changed_from_ms=START_MS + 2_000)) == [6]


def test_a_period_finds_a_job_that_has_only_started_in_it(queue: Driver) -> None:
    queue.enqueue("mail", "mail")
    queue.pass_time(1_000)
    queue.dequeue()
    assert ids(queue.page(changed_from_ms=START_MS + 1_000)) == [1]


def test_a_list_of_results_has_the_named_jobs_that_have_a_result_or_may_get_one(queue):
    queue.enqueue(*["mail"] * 4, payload=b'"ann"')
    queue.dequeue(2)
    queue.conclude(1, result=b'"sent"')
    queue.fail(2, retryable=False)
    page = queue.page(ids=(3, 2, 1, 1, 99), show="result")
    assert [(job.id, job.status, job.result) for job in page.jobs] == [(1, "CONCLUDED", b'"sent"'), (3, "QUEUED", None)]
    assert b'"ann"' not in [job.payload for job in page.jobs]
