"""Generated transactions of Django and SQLAlchemy. `TRANSACTION_SEEDS=1000` runs more of them."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartNode
from tests.harness.processes import environment

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]


@pytest.mark.parametrize("library", ["django", "sync", "async"])
def test_a_call_arrives_exactly_if_its_row_is_committed(library: str, start_node: StartNode, tmp_path: Path) -> None:
    """With and without the outbox."""
    program, seeds = Path(__file__).parent / "programs" / "transactions.py", os.environ.get("TRANSACTION_SEEDS", "25")
    printed = subprocess.check_output(
        [python_of("libraries"), str(program), library, str(tmp_path / "shop.db"), seeds],
        env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=f"127.0.0.1:{start_node().port}"),
    )
    committed, made = map(int, printed.split())
    assert int(seeds) < committed < made


def test_a_message_waits_for_the_commit(q, tmp_path) -> None:
    program = Path(__file__).parent / "programs" / "messages.py"
    printed = subprocess.check_output(
        [python_of("libraries"), str(program), str(tmp_path / "shop.db")],
        env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=q.address),
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert [step.value for step in q.get(1).steps] == ["committed", "awaited", "outside"]
    assert "call_survived_rollback" not in printed


@pytest.mark.parametrize(("last_hook", "context"), [("returns", "NoneType"), ("raises", "KeyError")])
def test_a_rejected_message_is_raised_after_the_later_hooks_of_its_commit(q, tmp_path, last_hook, context) -> None:
    program = Path(__file__).parent / "programs" / "commit_hooks.py"
    printed = subprocess.check_output(
        [python_of("libraries"), str(program), str(tmp_path / "shop.db"), last_hook],
        env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=q.address),
        text=True,
    )
    assert printed.splitlines() == ["first", "last", f"already_finished {context}", "committed"]
    assert q.count_jobs() == 3


@pytest.mark.parametrize("place", ["memory", "outbox"])
def test_a_step_enqueues_a_task_unless_a_transaction_of_django_still_holds_the_call(q, tmp_path, place) -> None:
    program = Path(__file__).parent / "programs" / "enqueuing_steps.py"
    printed = subprocess.check_output(
        [python_of("libraries"), str(program), str(tmp_path / "shop.db"), place],
        env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=q.address),
        text=True,
    )
    assert (printed.splitlines()[-1], q.count_jobs(type="mail")) == ("CONCLUDED CONCLUDED DEAD", 2)


@pytest.mark.parametrize("place", ["test", "production"])
def test_a_step_is_not_stored_while_a_transaction_of_django_holds_its_writes(q, tmp_path, place) -> None:
    program = Path(__file__).parent / "programs" / "writing_steps.py"
    printed = subprocess.check_output(
        [python_of("libraries"), str(program), str(tmp_path / "shop.db"), place],
        env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=q.address),
        text=True,
    )
    statuses = dict(line.split() for line in printed.splitlines() if line)
    assert len(statuses) == 9
    assert statuses == {name: "DEAD" if name.startswith("lost") else "CONCLUDED" for name in statuses}
    assert all("are not committed" in q.get(job_id).errors[-1].error for job_id in (1, 2, 3, 4))
