"""An exception in cqueue's own code: a node survives it in a read, and names what a failed log entry was about."""

from __future__ import annotations

import re

import pytest

from cqueue.errors import Unusable
from cqueue.server.core import state_machine
from cqueue.server.core.handlers import schedules
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.node import ipc
from cqueue.server.replica.admin_commands import AdminCommands
from cqueue.server.replica.bugs import EntryFailed, ReadGuard, apply_entry, last_message
from cqueue.server.replica.host_checks import HostChecks
from tests.server.replica.simulated import ENQUEUE, operate, replica_of, until
from tools.simulation.cluster import Setup

JOB = ops.NewJob("A", b"1", "mail")


def apply(machine: StateMachine, *operations: ops.Operation, at_ms: int = 1) -> None:
    entry = log_entry.encode(0, 0, 0, list(map(ipc.encode, operations)))
    apply_entry(machine, machine.applied_index + 1, log_entry.stamp(entry, at_ms, LEVEL))


def subjects_of(error: EntryFailed) -> list[str]:
    """The jobs, schedules and queues that the error names."""
    return re.findall(r"(?:job|schedule|queue) \w+", error.detail)


def test_a_node_does_not_survive_a_read_that_finds_its_data_unusable():
    def read():
        raise Unusable("damaged")

    with pytest.raises(Unusable):
        ReadGuard(lambda: 1).run(None, read)


def test_a_failed_slot_names_its_schedule(monkeypatch):
    machine = StateMachine()
    apply(machine, ops.SetSchedule("nightly", ops.ScheduleSettings(ops.Rule(every_ms=1_000), JOB)))
    apply(machine, ops.Plan([ops.Planned("nightly", 1, 1, (1_000,))]))
    monkeypatch.setattr(schedules, "enqueue", lambda *_, **__: 1 / 0)
    with pytest.raises(EntryFailed) as failed:
        apply(machine, at_ms=1_000)
    assert subjects_of(failed.value) == ["schedule nightly", "queue mail"]
    assert "--paused" in last_message(failed.value, "data", []).split()


@pytest.mark.parametrize(
    ("operation", "subjects"),
    [(ops.Dequeue(1, queues=("scan", "mail")), ["queue scan", "queue mail"]), (ops.ResumeAll(), ["queue mail"])],
)
def test_a_failed_operation_names_its_own_queues_or_else_the_queue_in_work(monkeypatch, operation, subjects):
    def handle(state, _operation):
        queue = state.queues["mail"]
        raise KeyError(queue.name)

    machine = StateMachine()
    apply(machine, ops.Enqueue([JOB]))
    monkeypatch.setitem(state_machine._HANDLERS, type(operation), handle)
    with pytest.raises(EntryFailed) as failed:
        apply(machine, operation)
    assert subjects_of(failed.value) == subjects


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_node_does_not_survive_a_bug_in_a_change(calm, monkeypatch):
    """It could not tell the client that nothing has changed."""
    replica = replica_of(calm, calm.ids[0])
    replica.guard.is_on = True
    monkeypatch.setattr(HostChecks, "why_no_capacity", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        operate(calm, calm.ids[0], ENQUEUE)
    monkeypatch.setattr(AdminCommands, "advance", lambda *_: 1 / 0)
    until(calm, lambda: calm.nodes[calm.ids[0]].replica is None, 0.5)
    assert "ZeroDivisionError" in calm.violations[0]
