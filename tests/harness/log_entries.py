"""Records the entries of the replicated log, to search all that a node in the process of the test has ever stored."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from cqueue.server.core.state_machine import StateMachine

if TYPE_CHECKING:
    import pytest


def recorded_entries(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """A list that gets each entry which a node applies from now on."""
    entries: list[bytes] = []
    apply = StateMachine.apply

    def record(machine: StateMachine, index: int, data: bytes, *others: Any) -> Any:
        entries.append(bytes(data))
        return apply(machine, index, data, *others)

    monkeypatch.setattr(StateMachine, "apply", record)
    return entries
