"""Compares the alert rules, their runbook and the dashboard with the metrics.

If promtool is installed, it checks the rules and the expressions, too.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Final

import pytest

from cqueue.relay.metrics import METRICS as RELAY_METRICS
from cqueue.relay.metrics import READABLE
from cqueue.server.node.metrics import METRICS
from tests.docs.monitoring import DASHBOARD, EXPRESSIONS, PROMETHEUS, PROMTOOL, promtool
from tools.pages import ROOT, subsections_of

RULES: Final = (PROMETHEUS / "cqueue.rules.yml").read_text(encoding="utf-8")
RULE_TESTS: Final = (PROMETHEUS / "cqueue.rules.test.yml").read_text(encoding="utf-8")
OPERATIONS: Final = (ROOT / "docs" / "reference/operations.md").read_text(encoding="utf-8")

ALERTS: Final = re.findall(r"- alert: (\w+)", RULES)
OF_SCRAPES: Final = {"job", "instance", "le"}
"""Labels that no node gives."""


def metrics_in(text: str) -> set[str]:
    """The metrics that a text names. The series of a histogram count as that histogram."""
    named = set(re.findall(r"\bcqueue_\w+", text))
    return {re.sub(r"_(bucket|sum|count)$", "", name) if name not in METRICS else name for name in named}


def labels_in(text: str) -> set[str]:
    """The labels by which an expression selects, groups or joins."""
    grouped = re.findall(r"(?:by|on) \(([^)]*)\)", text)
    selected = re.findall(r"[{,] ?(\w+)(?:=|!)", text)
    return {label.strip() for group in grouped for label in group.split(",")} | set(selected)


def test_rules_and_dashboard_use_existing_metrics() -> None:
    """And the dashboard shows every metric of a node."""
    assert metrics_in(RULES) | metrics_in(RULE_TESTS) <= METRICS.keys() | RELAY_METRICS.keys() | {READABLE}
    assert metrics_in(" ".join(EXPRESSIONS)) == METRICS.keys()


def test_rules_and_dashboard_use_existing_labels() -> None:
    """Those of the metrics in the same expression, and those that Prometheus adds."""
    for expression in [*EXPRESSIONS, *re.findall(r"expr: (.*)", RULES)]:
        known = {label for name in metrics_in(expression) for label in METRICS[name].labels}
        assert labels_in(expression) <= known | OF_SCRAPES, expression


def test_every_alert_links_to_its_section_in_the_runbook() -> None:
    """The sections are in the order of the rules, and none is empty."""
    sections = subsections_of(OPERATIONS, "Alerts")
    assert list(sections) == ALERTS
    linked = re.findall(r"runbook: docs/reference/operations\.md#(\w+)", RULES)
    assert linked == [alert.lower() for alert in ALERTS]
    for alert, section in sections.items():
        assert section.strip(), alert


def test_every_alert_fires_in_a_test_of_the_rules() -> None:
    """These tests are in deploy/prometheus/cqueue.rules.test.yml."""
    tested = set(re.findall(r"alertname: (\w+)\n +eval_time: \w+\n +exp_alerts:", RULE_TESTS))
    assert tested == set(ALERTS)


def test_panels_have_unique_titles_and_positions() -> None:
    """And each of their series has a name in the legend."""
    panels = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
    assert len({panel["title"] for panel in panels}) == len(panels)
    places = [(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in DASHBOARD["panels"]]
    assert len(set(places)) == len(places)
    assert all(target["legendFormat"] for panel in panels for target in panel["targets"])


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")
def test_promtool_accepts_the_rules_and_their_tests_pass() -> None:
    """It parses them as Prometheus does."""
    promtool("check", "rules", str(PROMETHEUS / "cqueue.rules.yml"))
    promtool("test", "rules", str(PROMETHEUS / "cqueue.rules.test.yml"))


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")
def test_promtool_accepts_the_expressions_of_the_dashboard(tmp_path: Path) -> None:
    """With values in place of Grafana's variables."""
    rules = [
        {"record": f"panel:{number}", "expr": expression.replace("$__rate_interval", "1m").replace("$queue", ".*")}
        for number, expression in enumerate(EXPRESSIONS)
    ]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}), encoding="utf-8")
    promtool("check", "rules", str(file))
