"""Workers under simulated faults, and what follows from a failed request."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

import cqueue
from cqueue.server.core.state.outages import Grace
from cqueue.worker.engine import courier
from cqueue.worker.engine.decisions import decide
from cqueue.worker.handler_run import HandlerRun
from tests.worker.simulation import simulate

CASES = yaml.safe_load(Path(__file__).with_name("failed_requests.yaml").read_text(encoding="utf-8"))
SEEDS = range(41, 81)


def test_each_failed_request_gets_the_decision_of_the_table() -> None:
    """The worker in JavaScript is tested with the same table."""
    for case in CASES:
        kind, code = case["error"]
        given = {name: value for name, value in case.items() if name not in {"error", "detail", "timed_out", "then"}}
        error = getattr(cqueue, kind)(case.get("detail", ""), code=code)
        error.__cause__ = TimeoutError() if case.get("timed_out") else None
        assert decide(error, **given) == case["then"], case


@pytest.mark.slow
def test_no_fault_makes_a_worker_lose_or_repeat_work() -> None:
    """`python -m tests.worker.simulation FIRST LAST` runs more seeds."""
    for seed in SEEDS:
        simulate(seed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "name", "broken"),
    [
        pytest.param(Grace, "begin", lambda *_: None, id="no grace after an outage"),
        pytest.param(HandlerRun, "doubt_lease", lambda own, **_: own.stop("lease_lost"), id="a doubt is final"),
        pytest.param(courier, "decide", lambda *_, **__: "repeat", id="every request is repeated"),
    ],
)
def test_a_seed_fails_without_a_rule(monkeypatch: pytest.MonkeyPatch, owner: object, name: str, broken: object) -> None:
    """So the checks of the simulation do see these rules."""
    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(AssertionError, match="seed"):
        test_no_fault_makes_a_worker_lose_or_repeat_work()
