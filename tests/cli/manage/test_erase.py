"""`cqueue erase`, its route and its client methods, and what `cqueue purge` says about the jobs that it leaves."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import pytest

from cqueue import AsyncClient, Refused, Unavailable, Worker
from cqueue.cli.command import Exit
from cqueue.client.requests import erasure
from cqueue.client.requests.request import Pause
from cqueue.client.transport.retry import RetryPolicy
from cqueue.client.transport.sends import NotSent
from cqueue.logs import AUDIT
from cqueue.server.core.types import constants
from cqueue.testing import LocalQueue
from tests.cli.running import Said, at

TAGS = {"customer": "ada"}


def given_a_family(q: LocalQueue) -> None:
    """The tagged job 1 waits for its children 2 and 3, of which 2 is running. Job 4 depends on job 1."""
    q.enqueue("ada@example.org", tags=TAGS)
    q.release(q.dequeue(), enqueue=[{}, {}], children="parts")
    q.dequeue()
    q.enqueue(depends_on=[1])


def done(q: LocalQueue, *words: object) -> Said:
    said = at(q, *words)
    assert said.exit_code == 0, said.stderr
    return said


def test_empty_tags_do_not_select_all_jobs(q: LocalQueue) -> None:
    job = q.enqueue(tags=TAGS)
    with pytest.raises(Refused) as refusal:
        q.erase_where(tags={})
    assert (refusal.value.code, refusal.value.pointer) == ("invalid_field", "/filter/tags")
    assert q.get(job).status == "QUEUED"


def test_an_erasure_gives_up_on_unreachable_nodes_after_the_clients_timeout() -> None:
    now_s = 0.0
    attempts = RetryPolicy(("a:3000",), timeout_s=4, clock=lambda: now_s).attempts(erasure.erase([1], dry_run=True))
    step = next(attempts)
    with pytest.raises(Unavailable):  # noqa: PT012 - any of the steps may raise
        while True:
            now_s += step.seconds if isinstance(step, Pause) else 0
            step = attempts.send(NotSent("Connection refused"))
    assert now_s <= 4


def test_erase_says_first_what_it_would_interrupt(q: LocalQueue, wording) -> None:
    given_a_family(q)
    assert at(q, "erase", "--tag", "customer:ada").exit_code == Exit.USAGE  # it cannot ask without a terminal
    assert done(q, "erase", 3, "--dry-run").stderr == wording
    erased = done(q, "erase", "--tag", "customer:ada", "--yes")
    assert (erased.stdout, erased.stderr) == ("3\n", wording)
    assert [(job.id, job.status) for job in q.iter_jobs()] == [(4, "CANCELLED")]
    assert done(q, "erase", "--check").stderr == wording


@pytest.mark.parametrize("words", [(), (1, "--queue", "mail"), ("--check", 1), ("--check", "--dry-run")])
def test_erase_needs_one_selection(q: LocalQueue, words: tuple[Any, ...]) -> None:
    assert at(q, "erase", *words, "--yes").exit_code == Exit.USAGE


@pytest.mark.parametrize("body", [{}, {"filter": {}}, {"ids": [1], "check": True}, {"ids": [1], "after": 1}])
def test_the_route_refuses_a_body_without_exactly_one_selection(q: LocalQueue, body: dict[str, Any]) -> None:
    with pytest.raises(Refused) as refused:
        q.run(erasure.erase([1])._replace(body=erasure.encode_fields(body)))
    assert refused.value.code == "invalid_field"


def test_the_audit_log_has_the_names_of_the_conditions_only(q: LocalQueue, caplog: pytest.LogCaptureFixture) -> None:
    given_a_family(q)
    with caplog.at_level(logging.INFO, AUDIT):
        q.erase_where(text="ada@example.org", tags=TAGS)
    [line] = [record.getMessage() for record in caplog.records if record.name == AUDIT]
    assert ("ada" in line, line.endswith(" filter='tags text' jobs=3")) == (False, True)


def test_a_filter_also_finds_the_stored_results_that_lists_hide(q: LocalQueue) -> None:
    q.enqueue("ada@example.org", queue="celery-results.transient")
    assert (q.count_jobs(text="ada@"), q.erase_where(text="ada@").jobs) == (0, 1)


def test_a_large_erasure_takes_several_requests(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(constants, "PAGE_JOBS_MAX", 2)
    monkeypatch.setattr(constants, "SETTLE_JOBS_MAX", 3)
    given_a_family(q)
    q.enqueue_many([{"tags": TAGS}] * 6)

    async def erase() -> erasure.Erased:
        async with AsyncClient(q.address) as client:
            return await client.erase_where(tags=TAGS)

    erased = asyncio.run(erase())
    assert (erased.matched, erased.jobs, erased.complete, q.count_jobs()) == (7, 9, True, 1)


@pytest.mark.parametrize(("words", "left"), [((1, 2), [3]), (("--parent-id", 9), [1, 2, 3])], ids=["ids", "no match"])
def test_only_the_selected_jobs_are_erased(q: LocalQueue, words: tuple[Any, ...], left: list[int]) -> None:
    q.enqueue_many([{}] * 3)
    done(q, "erase", *words, "--yes")
    assert [job.id for job in q.iter_jobs()] == left


@pytest.mark.parametrize("words", [(1,), ("--tag", "customer:ada")], ids=["id", "filter"])
def test_purge_says_how_many_descendants_it_leaves(q: LocalQueue, words: tuple[Any, ...], wording) -> None:
    given_a_family(q)
    assert q.purge_where(tags=TAGS, dry_run=True).left_descendants == 2
    assert done(q, "purge", *words, "--yes").stderr == wording


def test_erase_by_text_first_shows_the_jobs_that_match(q: LocalQueue, wording) -> None:
    q.enqueue_many([{"payload": "ada@example.org"}, {"payload": "nada@example.org"}])
    assert done(q, "erase", "--text", "ada@example.org", "--dry-run").stderr == wording


@pytest.mark.parametrize("words", [("--tag", "customer:ada", "--yes"), ("--text", "ada@", "--dry-run")])
def test_erase_names_the_schedules_that_match(q: LocalQueue, words: tuple[str, ...], wording) -> None:
    q.set_schedule("digest", every_seconds=60, job={"payload": {"to": "ada@example.org"}, "tags": TAGS})
    q.set_schedule("other", every_seconds=60, job={"tags": {"customer": "bob"}})
    assert [line for line in done(q, "erase", *words).stderr.splitlines() if "schedule" in line] == wording


def test_erase_names_the_jobs_that_it_spares_and_the_chords_that_fail(q: LocalQueue, wording) -> None:
    q.enqueue(tags=TAGS)
    q.conclude(q.dequeue(), enqueue=[{"tags": {"customer": "bob"}}, {"attributes": {"celery_chord": "g1"}}])
    record = q.enqueue(queue="results.transient", unique_key="celery-task-meta-g1.chord", delay_seconds=3_600)
    assert done(q, "erase", "--tag", "customer:ada", "--yes").stderr == wording
    assert [(job.id, job.status) for job in q.iter_jobs()] == [(2, "QUEUED"), (record.id, "QUEUED")]


def test_the_advice_saves_a_parent_whose_child_depends_on_an_erased_child(q: LocalQueue, wording) -> None:
    worker = Worker(q.address)
    children = [{"type": "invoice", "tags": TAGS}, {"type": "sum", "depends_on": [{"position": 0}]}]
    worker.job("bill")(lambda _job, context: context.gather("parts", children))
    worker.job("sum")(lambda _job, _context: 5)
    q.enqueue(type="bill")
    q.run_due(worker)
    assert done(q, "erase", "--tag", "customer:ada", "--yes").stderr == wording
    q.run_due(worker)
    q.redrive(1, from_step="parts#gathered")
    q.answer(1, "parts#erased", 0)
    q.run_due(worker)
    assert q.get(1).result == [0, 5]


def test_erase_asks_for_a_repetition_if_a_shared_job_keeps_the_tag(q: LocalQueue, wording) -> None:
    for name in ("ada", "bob"):
        q.enqueue(unique_key="index", tags={"customer": name})
    assert done(q, "erase", "--tag", "customer:ada", "--yes").stderr == wording


def test_erase_warns_that_a_spared_dependent_needs_a_redrive(q: LocalQueue, wording) -> None:
    q.enqueue(tags=TAGS)
    q.enqueue(unique_key="index", tags=TAGS, depends_on=[1])
    q.enqueue(unique_key="index", tags={"customer": "bob"})
    assert done(q, "erase", "--tag", "customer:ada", "--yes").stderr == wording
    assert q.get(2).status == "CANCELLED"
    done(q, "redrive", 2)
    assert q.dequeue().id == 2


def test_two_values_of_one_tag_are_refused(q: LocalQueue, wording) -> None:
    q.enqueue_many([{"tags": TAGS}, {"tags": {"customer": "bob"}}])
    said = at(q, "erase", "--tag", "customer:ada", "--tag", "customer:bob", "--yes")
    assert (said.exit_code, len(list(q.iter_jobs()))) == (Exit.USAGE, 2)
    assert said.stderr.splitlines()[-1] == wording
    assert done(q, "erase", "--tag", "customer:ada", "--tag", "customer:ada", "--yes").stdout == "1\n"
