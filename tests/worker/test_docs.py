"""docs/reference/worker.md: examples run, and tables are complete and correct."""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import get_args

from cqueue import Context, Worker
from cqueue.worker import context, outcomes, subprocess_handler, worker
from cqueue.worker.engine import courier, intake, lease_keeper, time_limits
from cqueue.worker.processes import pool
from tests.docs.examples import run_examples
from tests.harness.fixtures import StartNode
from tools.generators.python_api import PUBLIC_MEMBERS
from tools.pages import unstated

TEXT = (Path(__file__).parents[2] / "docs" / "reference/worker.md").read_text(encoding="utf-8")


def test_the_examples_run(start_node: StartNode) -> None:
    """One after the other, on a node for each page."""
    run_examples(start_node(), "reference/worker.md")
    run_examples(start_node(), "how-to/move-from-another-queue.md")
    run_examples(start_node(), "reference/applications.md")


def test_every_name_is_documented() -> None:
    """Arguments, attributes of the context, reasons to stop, and environment variables."""
    names = set(inspect.signature(Worker).parameters) - {"nodes", "settings"}
    names |= {f"context.{name}" for name in PUBLIC_MEMBERS["cqueue.Context"] if name in vars(Context)} - {
        "context.stop"
    }
    names |= set(get_args(context.Reason))
    assert {name for name in names if not re.search(rf"`{name}[`(]", TEXT)} == set()


def test_documented_defaults_and_limits_are_correct() -> None:
    """They are compared with the constants."""
    settings, commands = "reference/worker.md#settings", "reference/worker.md#any-program-is-a-worker"
    assert not unstated(
        [
            (settings, "`prefetch`", intake.AHEAD_S, intake.AHEAD_JOBS_MAX, intake.STRANDED_S),
            ("reference/worker-processes.md#replacements", "pauses", pool.RESTART_S, pool.RESTART_S_MAX),
            ("reference/worker-processes.md#replacements", "`worker_gives_up`", pool.FAILING_S_MAX),
            (settings, lease_keeper.JOBS_MAX, courier.REPORT_BYTES_MAX),
            ("reference/worker.md", "types", worker.TYPES_MAX),
            ("reference/worker.md", "`context.progress(", context.NOTE_CHARS_MAX),
            ("reference/worker-processes.md#a-handler-hangs", time_limits.HUNG_MAX, time_limits.BLOCKED_S_MAX),
            ("reference/worker.md#results-retries-and-dead-jobs", "`errors`", outcomes.ERROR_CHARS_MAX),
            (commands, f"| {subprocess_handler.EXIT_RETRY} |"),
            (commands, f"| {subprocess_handler.EXIT_DEAD} |", "`DEAD`"),
            (commands, "`CONCLUDED`", subprocess_handler.RESULT_BYTES_MAX),
        ]
    )
