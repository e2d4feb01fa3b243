"""docs/reference/client.md and docs/production/logging.md: examples run, and tables are complete and correct."""

from __future__ import annotations

import inspect
import re
from pathlib import Path

import cqueue
from cqueue.client.requests.trace_tags import TAGS_MAX
from cqueue.client.transport import batching, blocking_http, connections, retry, wire
from cqueue.client.transport.node_urls import NODE_DEFAULT
from cqueue.otel import OPERATIONS, TAG_CHARS_MAX
from cqueue.server.core.types import constants
from cqueue.text.addresses import NODE_VARIABLE
from tests.docs.examples import run_examples
from tests.harness.fixtures import StartNode
from tools.generators.python_api import PUBLIC_MEMBERS
from tools.pages import unstated

DOCS = Path(__file__).parents[2] / "docs"
TEXT = (DOCS / "reference/client.md").read_text(encoding="utf-8")
TRACING = (DOCS / "production/logging.md").read_text(encoding="utf-8")


def test_the_examples_run(start_node: StartNode) -> None:
    """One after the other, on one node."""
    run_examples(start_node(), "reference/client.md", "production/logging.md")


def test_every_operation_with_a_span_is_in_the_table_of_spans() -> None:
    """With its kind and its type."""
    rows = [[cell.strip() for cell in row.split("|")[1:-1]] for row in TRACING.splitlines() if row.startswith("| `")]
    told = {verb: tuple(row[2:4]) for row in rows for verb in re.findall(r"`(\w+)`", row[0])}
    for verb, kind in OPERATIONS.items():
        assert told[verb] == ("producer" if verb == "enqueue" else "client", f"`{kind}`"), verb
    place = "production/logging.md#how-a-job-carries-its-trace"
    assert not unstated([(place, "tags", TAGS_MAX), (place, "`tracestate`", TAG_CHARS_MAX)])
    assert (TAGS_MAX, TAG_CHARS_MAX) == (constants.TAGS_MAX, constants.TAG_CHARS_MAX)


def test_every_method_and_argument_is_documented() -> None:
    """The methods are in the Python reference, and the arguments of the constructor on the client's page."""
    methods = {name for name, _ in inspect.getmembers(cqueue.Client, inspect.isfunction) if not name.startswith("_")}
    assert methods <= set(PUBLIC_MEMBERS["cqueue.Client"])
    assert [name for name in methods if not inspect.getdoc(getattr(cqueue.Client, name))] == []
    arguments = set(inspect.signature(cqueue.Client).parameters) - {"nodes"}
    assert set(re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| (`[^|]*) \|", TEXT, re.MULTILINE)))) >= arguments


def test_documented_defaults_and_limits_are_correct() -> None:
    """They are compared with the constants."""
    settings, combined = "reference/client.md#settings", "reference/client.md#enqueue-from-many-threads"
    assert not unstated(
        [
            (settings, f"| `timeout_s` | {retry.TIMEOUT_S_DEFAULT:g} |", retry.TIMEOUT_S_MAX),
            (settings, f"| `answer_s` | {retry.ANSWER_S_DEFAULT:g} |"),
            (settings, f"`{NODE_VARIABLE}`", f"`{NODE_DEFAULT}`"),
            ("reference/client.md#connections", blocking_http.CONNECTIONS_MAX, wire.IDLE_S_MAX),
            ("reference/client.md#connections", f"{connections.NEXT_ADDRESS_S * 1000:g} ms"),
            (combined, "`enqueue`", batching.CALLS_MAX),
            (combined, "bytes", batching.JOB_BYTES_MAX),
        ]
    )
