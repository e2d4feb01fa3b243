"""A command that `cqueue check` or `cqueue status` advises changes the jobs of its finding, and no others."""

from __future__ import annotations

import re
import shlex
import sys
from types import SimpleNamespace

import pytest

from cqueue import App, Dead, Parked, Worker, context
from cqueue.status_problems import KINDS
from cqueue.testing import LocalQueue
from tests.cli.running import at, good
from tests.worker.running import eventually, running

CHANGES_JOBS = r"(?:update|redrive|cancel|purge|answer|end-lease) [-{\d][^`\n]*"
FATES = {"parks": Parked, "dies": Dead, "fails": OSError}


def app_of(queue: str, *, has_approval: bool = True) -> App:
    app = App(name=queue, queue=queue)

    @app.task
    def order(fate: str = "") -> None:
        if not has_approval:
            context().optional("approval")
        context().step("charge", lambda: 1)
        if fate:
            raise FATES[fate]("no")
        if has_approval:
            context().wait_for("approval")

    @app.task
    def refund(_failed) -> None:
        raise Dead("no")

    return app


def cause(code: str, q: LocalQueue, queue: str) -> None:
    """Give the app of a queue the problem with this code, except for the time that has to pass."""
    app = app_of(queue)
    jobs = {
        "check": [{}],
        "jobs_parked": [{"payload": {"fate": "parks"}}],
        "jobs_dead": [{"payload": {"fate": "dies"}}],
        "failing": [{"payload": {"fate": "dies"}}] * 10,
        "cleanup_dead": [{"payload": {"fate": "dies"}, "on_failure": "refund"}],
        "jobs_retrying": [{"payload": {"fate": "fails"}, "max_attempts": 9, "backoff": {"seconds": 3_000}}],
        "jobs_expired": [{"expires_in_seconds": 3_000}],
        "no_progress": [{}],
    }[code]
    added = q.enqueue_many([{"type": "order", "queue": queue, **job} for job in jobs])
    if code == "no_progress":
        q.dequeue(queue=queue, lease_seconds=86_400)
    q.run_due(app)
    for _ in range(4 * (code == "jobs_retrying")):
        q.update(added[0].id, delay_seconds=0)
        q.run_due(app)


@pytest.mark.slow
@pytest.mark.usefixtures("still_clock")
@pytest.mark.parametrize(
    "code",
    ["check", *(code for code, kind in KINDS.items() if re.search(CHANGES_JOBS, f"{kind.advice} {kind.command}"))],
)
def test_an_advised_command_leaves_another_app_with_the_same_names_alone(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch, code: str
) -> None:
    """The other app even has the same problem. A third app shares the queue and the name of the wait."""
    third = App(queue="shop")
    third.task(name="claim")(lambda: context().wait_for("approval"))
    q.enqueue(type="claim", queue="shop")
    q.run_due(third)
    for queue in ("shop", "other"):
        cause(code, q, queue)
    q.advance({"jobs_dead": 600, "jobs_expired": 3_601, "no_progress": 3_601}.get(code, 0))
    if code == "check":
        monkeypatch.setitem(sys.modules, "advised", SimpleNamespace(app=app_of("shop", has_approval=False)))
        monkeypatch.setattr(sys, "path", [*sys.path])
        advice = at(q, "check", "advised:app", "--queue", "shop", "--type", "order").stdout
    else:
        [problem] = [each for each in q.status().problems if (each.code, each.subject) == (code, "shop")]
        advice = f"{problem.advice}\n{problem.command}"
    [command] = re.findall(f"cqueue ({CHANGES_JOBS})", advice)
    before = list(q.iter_jobs())
    good(at(q, *shlex.split(command), *["--yes"] * ("--queue" in command)))
    changed = {(job.queue, job.type) for job in q.iter_jobs() if job not in before}
    assert changed == {("shop", "refund" if code == "cleanup_dead" else "order")}


def test_the_advised_redrive_brings_dead_letters_back(q: LocalQueue) -> None:
    q.configure_queue("shop", dead_letter_queue="failed")
    cause("jobs_dead", q, "shop")
    [command] = re.findall(f"cqueue ({CHANGES_JOBS})", at(q, "status").stdout)
    good(at(q, *shlex.split(command), "--yes"))
    assert q.get(1).queue == "shop"


def test_no_redrive_is_advised_while_no_job_is_dead(q: LocalQueue) -> None:
    q.enqueue_many([{"type": "order", "queue": "shop", "payload": {"fate": "fails"}, "backoff": {"seconds": 600}}] * 10)
    q.run_due(app_of("shop"))
    assert [(each.code, "redrive" in each.advice) for each in q.status().problems] == [("failing", False)]


@pytest.mark.parametrize("words", ["redrive 1", "update --waiting-for approval"])
def test_a_rewind_and_its_dry_run_name_the_steps_that_run_again(q: LocalQueue, words: str, wording) -> None:
    cause("check", q, "shop")
    rewind = [*words.split(), "--from-step", "charge"]
    assert at(q, *rewind, "--dry-run", "--json").values[0]["repeated_steps"] == {"charge": 1}
    assert [at(q, *rewind, flag).stderr for flag in ("--dry-run", "--yes")] == wording


def test_the_status_names_the_schedule_of_a_removed_task(q: LocalQueue) -> None:
    """But only while a worker runs: without any, the task may still exist."""

    def commands() -> list[str]:
        return [each.command for each in q.status().problems if each.code == "schedule_unclaimed"]

    for name in ("removed", "kept"):
        q.set_schedule(name, every_seconds=3_600, job={"type": name})
    q.advance(3_600)
    eventually(lambda: q.count_jobs() >= 2)
    q.advance(61)
    assert commands() == []
    worker = Worker(q.address)
    worker.job("kept")(lambda *_: None)
    with running(worker):
        [command] = eventually(commands)
        good(at(q, *shlex.split(command)[1:]))
        assert ([each.name for each in q.iter_schedules()], commands()) == (["kept"], [])
