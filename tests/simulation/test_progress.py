"""The check of progress finds jobs that wait for ever, without the help of the model."""

from __future__ import annotations

import pytest

from cqueue.server.core.state_machine import StateMachine
from tools.simulation import mutations
from tools.simulation.runner import check_progress, simulated

pytestmark = pytest.mark.slow


@pytest.mark.long
@pytest.mark.parametrize("rule", mutations.TURNS)
def test_a_seed_fails_without_a_rule_of_turns(rule: str) -> None:
    """The same seed passes with the rule."""

    def violations(seed: int, without: str | None) -> list[str]:
        with simulated(without):
            return check_progress(seed, StateMachine().snapshot())

    failed = next(seed for seed in range(40) if violations(seed, rule))
    assert violations(failed, None) == []
