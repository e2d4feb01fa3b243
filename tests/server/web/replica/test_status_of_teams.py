"""The status of a team reports refusals only in the team's own queues."""

from __future__ import annotations

import signal
from pathlib import Path

from tests.harness.fixtures import StartNode
from tests.server.web.callers import Callers
from tests.support import eventually


def test_only_callers_with_the_queue_learn_of_its_refusals(start_node: StartNode, tmp_path: Path) -> None:
    """The enqueue is repeated, because the status forgets a refusal after ten seconds."""
    callers = Callers(tmp_path)
    for name, pattern in (("shop", "shop-*"), ("mail", "mail-*"), ("all", "*")):
        callers.add(name, "operator", queues=(pattern,))
    node, shop = start_node(tokens=str(callers.path)), callers.header("shop")
    node.ask("PATCH", "/queues/shop-1", {"max_depth": 1}, shop)

    def refusals() -> list[str | None]:
        assert node.ask("PUT", "/jobs/enqueue", [{"queue": "shop-1"}] * 2, shop).status == 503
        return [node.ask("GET", "/status", None, callers.header(name)).body.get("refused") for name in callers.secrets]

    eventually(lambda: refusals() == ["queue_full", None, "queue_full"])


def test_a_team_sees_only_the_problems_of_its_queues(start_node, tmp_path):
    callers = Callers(tmp_path)
    callers.add("shop", "operator", queues=("shop-*",))
    callers.add("all", "operator")
    node = start_node(tokens=str(callers.path))
    for queue in ("shop-1", "mail-1"):
        node.ask("POST", f"/queues/{queue}/pause", None, callers.header("all"))
    callers.path.write_text("no TOML")
    node.send_signal(signal.SIGHUP)

    def codes(name):
        return [each["code"] for each in node.ask("GET", "/status", None, callers.header(name)).body["problems"]]

    eventually(lambda: codes("all") == ["reload_failed", "queue_paused", "queue_paused"])
    assert codes("shop") == ["queue_paused"]
    assert b'"queue_paused",severity="warning"} 1\n' in node.ask("GET", "/metrics", None, callers.header("shop")).data
