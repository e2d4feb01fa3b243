"""The commands and requests with which an operator repairs jobs: dry runs, choices, corrections and warnings."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from cqueue import Refused
from cqueue.cli import confirmation, output
from cqueue.cli.command import Exit
from cqueue.server.core.types import constants
from cqueue.testing import LocalQueue
from tests.cli.fallbacks import CASES, given_a_dead_job
from tests.cli.orders import given_a_failed_step, given_an_approved_quote, given_orders, statuses
from tests.cli.running import at


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the commands take their input for a terminal."""

    class System:
        stdin = SimpleNamespace(isatty=lambda: True)

        def __getattr__(self, name: str) -> Any:
            return getattr(sys, name)

    for module in (confirmation, output):
        monkeypatch.setattr(module, "sys", System())


@pytest.mark.parametrize(
    ("words", "typed", "handled"),
    [
        (["--yes"], None, "DEAD"),
        (["--yes", "--skip-handled"], None, "DEAD"),
        (["--include-handled"], "y\n", "QUEUED"),
        ([], "\nskip\ny\n", "DEAD"),
        ([], "include\ny\n", "QUEUED"),
    ],
    ids=["program", "skips", "includes", "asked and skips", "asked and includes"],
)
@pytest.mark.usefixtures("terminal")
def test_a_redrive_by_filter_skips_given_up_children_and_lets_the_operator_decide_on_handled_ones(
    q: LocalQueue, words: list[str], typed: str | None, handled: str, wording
) -> None:
    given_orders(q)
    said = at(q, "redrive", "--queue", "default", *words, stdin=typed)
    assert (said.exit_code, statuses(q, 2, 4, 6)) == (0, ["DEAD", handled, "QUEUED"])
    assert said.stderr == wording


def test_the_redrive_of_a_queue_and_by_ids_can_skip_handled_children(q: LocalQueue) -> None:
    given_orders(q)
    assert at(q, "redrive", 4, "--skip-handled").rows == [["4", "handled"]]
    assert q.redrive_queue("default", skip_handled=True).refused == {"given_up": 1, "handled": 1}


def test_a_redrive_by_id_names_the_ancestor_and_takes_a_payload(q: LocalQueue, wording) -> None:
    given_orders(q)
    assert at(q, "redrive", 2, "--payload", "false").stderr == wording
    assert (q.get(2).status, q.get(2).payload, q.get(2).given_up_by) == ("QUEUED", False, 1)


@pytest.mark.parametrize("verb", ["redrive", "update"])
@pytest.mark.parametrize(
    ("words", "typed", "is_kept"),
    [(["--yes"], None, True), (["--drop-answers"], None, False), ([], "keep\n", True), ([], "drop\n", False)],
    ids=["program", "drops", "asked and keeps", "asked and drops"],
)
@pytest.mark.usefixtures("terminal")
def test_a_rewind_names_the_answers_that_it_keeps(
    q: LocalQueue, verb: str, words: list[str], typed: str | None, wording, *, is_kept: bool
) -> None:
    given_an_approved_quote(q)
    said = at(q, verb, 1, "--from-step", "quote", *words, stdin=typed)
    assert said.stdout + said.stderr == wording
    assert [step.name for step in q.get(1).steps] == ["approval"] * is_kept


@pytest.mark.parametrize(
    ("words", "typed", "errors"),
    [([1], "include\ny\n", 0), ([1, "--dry-run"], None, 1), (["--queue", "default"], "include\ny\n", 0)],
    ids=["by id", "dry run", "by filter"],
)
@pytest.mark.usefixtures("terminal")
def test_a_redrive_of_failed_steps_lists_them_and_warns_of_fallbacks(
    q: LocalQueue, words: list[Any], typed: str | None, errors: int, wording
) -> None:
    given_a_failed_step(q)
    said = at(q, "redrive", *words, "--failed-steps", stdin=typed)
    assert said.stderr == wording
    assert (said.exit_code, len(q.get(1).step_errors), len(q.get(1).steps)) == (0, errors, 2)


@pytest.mark.parametrize(("names", "asks"), CASES)
def test_a_redrive_of_failed_steps_needs_consent_for_a_step_that_may_have_had_a_fallback(
    q: LocalQueue, names: list[str], *, asks: bool
) -> None:
    given_a_dead_job(q, *names)
    said = at(q, "redrive", 1, "--failed-steps")
    assert (said.exit_code, q.get(1).status) == ((Exit.USAGE, "DEAD") if asks else (0, "QUEUED"))
    if asks:
        assert "with a fallback: failing card\n" in said.stderr
        assert at(q, "redrive", 1, "--failed-steps", "--yes").exit_code == 0
        assert q.get(1).step_errors == ()


@pytest.mark.parametrize(("typed", "status"), [("y\n", "QUEUED"), ("n\n", "DEAD")])
@pytest.mark.usefixtures("terminal")
def test_a_terminal_asks_about_a_step_that_may_have_had_a_fallback(q: LocalQueue, typed: str, status: str) -> None:
    given_a_dead_job(q, "failing card", "transfer")
    at(q, "redrive", 1, "--failed-steps", stdin=typed)
    assert q.get(1).status == status


def test_failed_steps_cannot_be_combined_with_a_rewind(q: LocalQueue) -> None:
    given_a_failed_step(q)
    assert at(q, "redrive", 1, "--failed-steps", "--from-step", "page 2").exit_code == Exit.USAGE
    with pytest.raises(Refused, match="from_step"):
        q.redrive_many([1], failed_steps=True, from_step="page 2")
    assert q.redrive_where(queue="default", failed_steps=True, dry_run=True).repeated_steps == {"page 1": 1}


def test_a_dry_run_counts_each_affected_job_once_and_changes_nothing(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """Even if the jobs are on several pages, and a child matches the filter itself."""
    monkeypatch.setattr(constants, "PAGE_JOBS_MAX", 1)
    q.enqueue(type="order", on_failure="undo")
    q.release(q.dequeue(), enqueue=[{"type": "order", "on_failure": "undo"}, {"type": "ship"}], children="parts")
    q.enqueue(type="mail", depends_on=[1, 2])
    found = q.cancel_where(type="order", dry_run=True)
    assert (found.matched, found.cancelled_descendants, found.cancelled_dependents, found.started_cleanups) == (
        2,
        1,
        1,
        2,
    )
    assert at(q, "cancel", "--type", "order", "--dry-run").stderr == wording
    assert q.purge_where(type="mail", dry_run=True).matched == 1
    assert q.answer_where("paid", 1, type="mail", dry_run=True).receivers == 1
    assert (statuses(q, 1, 2, 3, 4), q.get(4).steps) == (["SCHEDULED", "QUEUED", "QUEUED", "BLOCKED"], ())


def test_the_sender_of_an_answer_learns_that_no_job_will_read_it(q: LocalQueue, wording) -> None:
    q.enqueue(unique_key="order-1")
    q.cancel(1)
    answered = q.answer_where("paid", 1, queue="default", unique_key="order-1")
    assert (answered.matched, answered.receivers) == (1, 0)
    by_id, by_key = (at(q, "answer", *which, "paid", 1, "--json") for which in ([1], ["--unique-key", "order-1"]))
    assert by_id.stderr == by_key.stderr == wording
    q.redrive(1)
    q.conclude(q.dequeue())
    assert q.answer_where("paid", 1, queue="default", unique_key="order-1").receivers == 1


def test_an_answer_can_be_replaced(q: LocalQueue) -> None:
    given_an_approved_quote(q)
    assert at(q, "answer", 1, "approval", "false", "--replace").exit_code == 0
    assert q.get(1).steps[-1].value is False


@pytest.mark.parametrize(
    "words",
    [
        ("redrive", "--queue", "default", "--payload", "1", "--yes"),
        ("redrive", "1", "--keep-answers"),
        ("answer", "--unique-key", "k", "paid", "1", "--replace"),
    ],
)
def test_options_that_do_not_go_together_are_wrong_usage(q: LocalQueue, words: tuple[str, ...]) -> None:
    assert at(q, *words).exit_code == Exit.USAGE


@pytest.mark.parametrize(
    "call", [lambda q: q.redrive(1, drop_answers=True), lambda q: q.update(1, priority=1, drop_answers=True)]
)
def test_answers_can_be_dropped_only_by_a_rewind(q: LocalQueue, call: Callable[[LocalQueue], Any]) -> None:
    with pytest.raises(Refused) as raised:
        call(q)
    assert raised.value.code == "invalid_field"
