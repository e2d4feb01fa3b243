"""docs/worker.md: examples run, and tables are complete and correct."""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import get_args

import pytest

from cqueue import Context, Worker
from cqueue.worker import context, engine, lease_keeper, outcomes, reporter, subprocess_handler, time_limits, worker
from cqueue.worker.settings import RANGES
from tests.cluster.fixtures import StartNode
from tests.docs.examples import run_examples

TEXT = (Path(__file__).parents[2] / "docs" / "worker.md").read_text(encoding="utf-8")


@pytest.mark.cluster
def test_the_examples_run(start_node: StartNode) -> None:
    """One after the other, on a node for each page."""
    run_examples(start_node(), "worker.md")
    run_examples(start_node(), "moving.md")


def test_every_name_is_documented() -> None:
    """Arguments, attributes of the context, reasons to stop, and environment variables."""
    names = set(inspect.signature(Worker).parameters) - {"nodes"}
    names |= {f"context.{name}" for name in ("cancelled", "reason", *vars(Context)) if not name.startswith("_")} - {
        "context.end_steps",
        "context.end_steps_async",
        "context.forbid_retries",
        "context.guard_waits",
        "context.has_attempts_left",
        "context.next_jobs",
        "context.stop",
        "context.take_reports",
    }
    names |= set(get_args(context.Reason))
    assert {name for name in names if not re.search(rf"`{name}[`(]", TEXT)} == set()


def test_documented_defaults_and_limits_are_correct() -> None:
    """They are compared with the constants."""
    for figure in (
        f"| `concurrency` | {worker.CONCURRENCY_DEFAULT} |",
        f"1 to {RANGES['concurrency'][1]:,} |",
        f"1 to {RANGES['processes'][1]} |",
        f"| `prefetch` | as many as end in {engine.AHEAD_S:g} s, up to {engine.AHEAD_JOBS_MAX:,} |",
        f"0 to {RANGES['prefetch'][1]:,} |",
        f"| `lease_seconds` | {worker.LEASE_S_DEFAULT} |",
        f"1 to {RANGES['lease_seconds'][1]:,} |",
        f"| `grace_s` | {worker.GRACE_S_DEFAULT:.0f} |",
        f"| `cleanup_s` | {worker.CLEANUP_S_DEFAULT:.0f} |",
        f"for {engine.STRANDED_S:.0f} s goes back to the queue",
        f"{time_limits.HUNG_MAX} handlers hang",
        f"blocked the event loop for {time_limits.BLOCKED_S_MAX:.0f} s more",
        f"up to {worker.TYPES_MAX:,} of them",
        f"up to {context.NOTE_CHARS_MAX:,} characters",
        f"more than {outcomes.ERROR_CHARS_MAX:,} characters the end is kept",
        f"at most {lease_keeper.JOBS_MAX:,} jobs, and {reporter.REPORT_BYTES_MAX:,} bytes of results",
        f"| {subprocess_handler.EXIT_RETRY} |",
        f"| {subprocess_handler.EXIT_DEAD} |",
        f"up to {subprocess_handler.RESULT_BYTES_MAX:,} bytes",
    ):
        assert figure in TEXT, figure
