"""An operator who repairs generated orders at random, with the advised commands, does no harm.

No order is both refunded and shipped, nothing starts below a cancelled job, each answer is read only by the wait that
it was sent to, every family ends, and each dry run is right. `REPAIRS_PROGRAMS=2000` runs more orders.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cqueue.server.core.lifecycle import given_up, rewinds
from tests.worker.generated_handlers.repairs import PROGRAMS, faults_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(600 + 2 * PROGRAMS)]


def test_the_advised_repairs_do_no_harm() -> None:
    faults, commands = faults_of(range(PROGRAMS))
    assert faults == []
    assert all(commands[name] for name in ("cancel", "redrive", "rewind", "correct", "answer", "given_up", "handled"))


def test_without_the_rule_for_given_up_work_a_job_starts_below_a_cancelled_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(given_up, "given_up_by", lambda *_: 0)
    assert "has started below a cancelled job" in "\n".join(faults_of(range(30))[0])


def test_without_the_rule_for_answers_a_question_reads_the_answer_to_another(monkeypatch: pytest.MonkeyPatch) -> None:
    rewound = rewinds.rewound
    monkeypatch.setattr(
        rewinds,
        "rewound",
        lambda steps, first, rules, **how: rewound(steps, first, replace(rules, answers_stay_with_waits=False), **how),
    )
    assert "has read the answer" in "\n".join(faults_of(range(60))[0])
