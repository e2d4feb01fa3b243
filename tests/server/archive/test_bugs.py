"""An exception is planted in each kind of handler, in timers, in reads and in snapshots of a simulated node."""

import gc
import re
import shlex
import time
from functools import partial

import pytest

from cqueue.cli.nodes.backup import read_backup
from cqueue.errors import Unusable
from cqueue.server.core import state_machine
from cqueue.server.core.state.change_feed import ChangeFilter, Feed
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.queries import GetStats
from cqueue.server.node import ipc, vitals
from cqueue.server.replica import bugs, replica, watchdog
from cqueue.server.replica.bugs import EntryFailed, apply_entry
from tests.server.archive.conftest import command, machine_in
from tests.server.archive.planted_bug import PAYLOAD, bug
from tests.server.replica.operations import OPERATIONS
from tests.server.replica.simulated import ENQUEUE, Asked, answered, operate, until

pytestmark = pytest.mark.slow

ONE_OF_EACH = {type(each): each for each in OPERATIONS if type(each) in state_machine._HANDLERS}


def raising(*_arguments, **_options):
    raise KeyError(PAYLOAD)


def stops(archived):
    """Wait until the node has stopped, and return its message."""
    until(archived.cluster, lambda: archived.cluster.nodes[archived.node].replica is None)
    (message,) = archived.cluster.violations
    assert PAYLOAD not in message
    return message


def restore(archived, *options):
    """Restore the node's own directory up to the index that a first attempt names. Returns the restored state."""
    directory = archived.cluster.nodes[archived.node].disk.path
    arguments = "restore", directory, "--data-dir", directory, "--force", *options
    assert command("backup", "saved.cqueue", "--stale", "--data-dir", directory).exit_code == 0
    with pytest.raises(EntryFailed) as refused:
        command(*arguments)
    assert command(*arguments, "--until", refused.value.detail.split()[-1]).exit_code == 0
    return machine_in(directory)


@pytest.mark.parametrize("kind", sorted(state_machine._HANDLERS, key=str), ids=lambda kind: kind.__name__)
def test_a_restore_saves_the_state_before_an_operation_that_raises(archived, kind, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    index = archived.do(ops.Enqueue([ops.NewJob("B", b"1")]), ops.Dequeue(1, 60_000, queues=("default",)))
    before, correct, operation = archived.replica.machine.snapshot(), state_machine._HANDLERS[kind], ONE_OF_EACH[kind]
    planted = lambda state, given: (bug if given == operation else correct)(state, given)  # noqa: E731
    monkeypatch.setitem(state_machine._HANDLERS, kind, planted)
    archived.cluster.nodes[archived.node].consensus.propose(log_entry.encode(0, 0, 0, [ipc.encode(operation)]))

    assert {str(index + 1), type(log_entry.inner_of(operation)).__name__} <= {*re.findall(r"\w+", stops(archived))}
    machine = restore(archived)
    assert read_backup("saved.cqueue")[2].snapshot() == before
    assert [job.id for job in machine.state.jobs] == [1]


def test_the_message_names_all_jobs_of_a_failed_report(archived, monkeypatch):
    archived.do(ENQUEUE, ENQUEUE, ops.Dequeue(2))
    monkeypatch.setitem(state_machine._HANDLERS, ops.Conclude, bug)
    report = ops.Conclude([ops.Conclusion(1), ops.Conclusion(2)])
    archived.cluster.nodes[archived.node].consensus.propose(log_entry.encode(0, 0, 0, [ipc.encode(report)]))

    assert "Conclude (job 1 or 2, queue default)" in stops(archived)


@pytest.mark.parametrize("timer", ["run_out", "requeue", "finish"])
def test_a_restore_leaves_out_the_job_whose_timer_raises(archived, timer, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    options = {"run_out": None, "requeue": Options(delay_ms=500), "finish": Options(expires_in_ms=500)}[timer]
    archived.do(ops.Enqueue([ops.NewJob("A", b"1", "mail", options)]), ENQUEUE)
    if timer == "run_out":
        archived.do(ops.Dequeue(1, 500, queues=("mail",)))
    monkeypatch.setattr(state_machine, timer, bug)

    assert re.findall(r"\((job .*?)\)", stops(archived)) == ["job 1, queue mail"]
    machine = restore(archived, "--without-job", 1)
    machine.apply(100, log_entry.stamp(log_entry.TICK, machine.now_ms + 10_000, 9))
    assert [job.id for job in machine.state.jobs] == [2]


def test_a_restore_ends_although_an_entry_hangs(archived, monkeypatch, tmp_path):
    def hang(*_arguments):
        with monkeypatch.context() as patches:
            patches.setattr(bugs, "REPLAY_ROUNDS_MAX", 3)
            while True:
                time.sleep(1)

    monkeypatch.chdir(tmp_path)
    archived.do(ENQUEUE)
    archived.do(ONE_OF_EACH[ops.SetQueue])
    archived.do(ENQUEUE)
    archived.cluster.crash(archived.node, wipe=False)
    monkeypatch.setitem(state_machine._HANDLERS, ops.SetQueue, hang)
    monkeypatch.setattr(bugs, "REPLAY_ROUND_S", 0.05)
    monkeypatch.setattr(bugs, "REPLAY_ROUNDS_MAX", 10**6)
    assert [job.id for job in restore(archived).state.jobs] == [1]


def test_a_node_names_the_entry_in_which_it_hangs(monkeypatch, caplog):
    dog = watchdog.Watchdog(lambda: 1, "")

    def last(rounds, *_arguments):
        for _ in range(rounds):
            dog.check(0)

    monkeypatch.setattr(vitals, "of_node", vitals.Vitals())
    data = log_entry.encode(0, 0, 0, [ipc.encode(ONE_OF_EACH[ops.SetQueue])])
    for index, rounds in ((811, watchdog.ENTRY_ROUNDS - 1), (812, watchdog.ENTRY_ROUNDS)):
        assert not caplog.text
        monkeypatch.setitem(state_machine._HANDLERS, ops.SetQueue, partial(last, rounds))
        apply_entry(StateMachine(), index, data)
    assert {"entry_hangs", "812", "811", "SetQueue"} <= {*re.findall(r"\w+", caplog.text)}


def test_a_queue_can_be_left_out(archived, tmp_path):
    archived.do(ops.Enqueue([ops.NewJob("A", b"1", "mail")] * 2), ops.Dequeue(1, queues=("mail",)), ENQUEUE)
    archived.catch_up()
    command("restore", archived.path, "--data-dir", tmp_path / "new", "--without-queue", "mail")
    state = machine_in(tmp_path / "new").state
    assert ([job.id for job in state.jobs], list(state.queues)) == ([3], ["default"])


def test_a_failed_batch_names_its_operation_and_queue(monkeypatch):
    monkeypatch.setitem(state_machine._BATCH_HANDLERS, ops.Enqueue, bug)
    with pytest.raises(EntryFailed) as failed:
        apply_entry(StateMachine(), 5, log_entry.encode(0, 0, 0, [ipc.encode(ENQUEUE)] * 2))
    assert {"5", "Enqueue", "default"} <= {*re.findall(r"\w+", failed.value.detail)}


@pytest.mark.parametrize("archived", [3], indirect=True)
@pytest.mark.parametrize(
    ("kind", "body", "owner", "name"),
    [
        (ipc.QUERY, GetStats(), StateMachine, "query"),
        (ipc.PEEK, GetStats(), StateMachine, "query"),
        (ipc.STATUS, None, replica, "node_status"),
        (ipc.FOLLOW, ChangeFilter(), Feed, "look"),
    ],
)
def test_a_read_that_raises_fails_alone(archived, monkeypatch, kind, body, owner, name):  # noqa: PLR0917
    archived.replica.guard.is_on = True
    with monkeypatch.context() as patches:
        patches.setattr(owner, name, raising)
        asked = Asked(archived.cluster, archived.node, kind, ipc.encode(body))
        answered(archived.cluster, asked)
    written = operate(archived.cluster, archived.node, ENQUEUE)
    answered(archived.cluster, written)
    assert (asked.failure, written.answer[0], archived.cluster.violations) == ("internal", ipc.RESULT, [])


@pytest.mark.parametrize("kind", ["directory", "folder"])
@pytest.mark.parametrize("target", ["--output", "--data-dir"])
def test_a_restore_whose_state_would_not_load_names_the_last_entry_that_does(archived, monkeypatch, kind, target):
    loading = archived.do(ENQUEUE)
    last = archived.do(ops.Enqueue([ops.NewJob("A", b"1", "damaged")]), *[ENQUEUE] * 4)
    archived.catch_up()
    archived.cluster.crash(archived.node, wipe=False)
    load = Queue.load
    monkeypatch.setattr(
        Queue, "load", lambda record, *rest: (raising if record.name == "damaged" else load)(record, *rest)
    )
    source = archived.path if kind == "folder" else archived.cluster.nodes[archived.node].disk.path
    written = archived.path.with_name("restored")

    with pytest.raises(Unusable) as refused:
        command("restore", source, target, written, "--until", last)
    assert re.findall(r"(?<= )\d+", refused.value.detail) == [str(last), str(loading), "5", "5", str(loading)]
    assert PAYLOAD not in refused.value.detail
    assert not written.exists()
    assert command("restore", source, target, written, "--until", loading).exit_code == 0


@pytest.mark.parametrize("target", [("--output", "-"), ("--output", "file"), ("--data-dir", "new/data")])
def test_a_restore_frees_its_state_before_it_loads_the_result(archived, monkeypatch, tmp_path, target):
    monkeypatch.chdir(tmp_path)
    archived.do(ENQUEUE)
    archived.catch_up()
    load, states_before = state_machine.snapshots.load, []
    earlier = {id(each): each for each in gc.get_objects() if type(each) is State}  # Other tests may have left some.

    def counting(data):
        states = [each for each in gc.get_objects() if type(each) is State and id(each) not in earlier]
        states_before.append(sum(len(each.jobs) > 0 for each in states))
        return load(data)

    monkeypatch.setattr(state_machine.snapshots, "load", counting)
    assert command("restore", archived.path, "--pause-all", *target).exit_code == 0
    assert states_before == [0, 0]


@pytest.mark.parametrize(("failing", "left"), [("operation", [1, 2]), ("timer", [2])])
def test_the_command_in_the_last_message_of_a_node_works_as_printed(archived, monkeypatch, tmp_path, failing, left):
    monkeypatch.chdir(tmp_path)
    archived.do(ops.Enqueue([ops.NewJob("A", b"1", "mail", Options(delay_ms=500))]), ENQUEUE)
    if failing == "timer":
        monkeypatch.setattr(state_machine, "requeue", bug)
    else:
        monkeypatch.setitem(state_machine._HANDLERS, ops.Cancel, bug)
        operate(archived.cluster, archived.node, ops.Cancel([1]))
    stops(archived)
    directory = archived.cluster.nodes[archived.node].disk.path
    with pytest.raises(EntryFailed) as failed:
        machine_in(directory)

    _, *words = shlex.split(bugs.last_message(failed.value, str(directory), []).split("`")[1])
    assert command(*words).exit_code == 0
    assert [job.id for job in read_backup(words[-1])[2].state.jobs] == left
