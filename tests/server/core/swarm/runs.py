"""Plays the steps of a case on a state machine and on its twin, and checks both.

Nothing may raise or hang, and the invariants must hold. The twin is restored from snapshots, answers no queries and
takes no fast path, but must give the same results and snapshots. A run that begins at the last
release's level has that level's bugs, so these checks begin with its upgrade.
"""

from __future__ import annotations

import re
import signal
import traceback
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import import_module
from typing import NamedTuple

from msgspec import Struct
from msgspec.msgpack import Decoder, decode, encode
from msgspec.structs import replace

from cqueue.server.archive.moments import pause_all
from cqueue.server.core import state_machine
from cqueue.server.core.capacity import capacity_of
from cqueue.server.core.handlers import settle
from cqueue.server.core.snapshots import Snapshot
from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types import log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, fingerprint, level_of
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.results import Result
from cqueue.server.core.types.traces import untraced_fingerprint
from tests.server.core.swarm import endings
from tests.server.core.swarm.cases import START_MS
from tests.server.core.swarm.families import Workflows
from tests.server.core.swarm.validity import STALE
from tools.simulation import invariants
from tools.simulation.mutations import replaced

HUNG_S = 120
"""A run counts as hung after this much processor time. Most runs take a tenth of a second."""
NAMES_PER_STEP = 1_000
NO_JOB = 999_999
REFERRING = {
    "id",
    "ids",
    "parent_id",
    "parents",
    "lease_token",
    "seen_index",
    "jobs",
    "options",
    "depends_on",
    "operation",
    "query",
    "held",
    "conclusion",
    "key",
}
"""The fields that name jobs, leases or log entries, and the fields that contain those."""

decode_results = Decoder(list[Result]).decode


class Failure(NamedTuple):
    """What a run has found. `kind` stays the same while the case is shrunk."""

    kind: str
    text: str


class Run:
    """The state machines of one case. Each action of a step is a method.

    names, ids: the name of each job by its id, and the reverse. A name stays the same if earlier steps are left out.
    entries: the stamped log entries. story: what has happened, for the report.
    """

    def __init__(self, level):
        self.level, self.now_ms = level, START_MS
        self.machine, self.twin = StateMachine(), None
        self.machine.keep_feed(50)
        self.state = self.machine.state
        self.names, self.ids, self._keyed = {}, {}, {}
        self.entries, self.story = [], []

    def apply(self, step):
        self.now_ms = max(self.now_ms, step.at_ms)
        first_id = self.state.next_id
        self.perform(*[self.resolve(operation) for operation in step.value if level_of(operation) <= self.level])
        self._name_jobs(first_id, step.number)

    def _name_jobs(self, first_id, number):
        for name, job_id in enumerate(self.state.jobs.ids(first_id, self.state.next_id), number * NAMES_PER_STEP):
            self.names[job_id], self.ids[name] = name, job_id

    def ask(self, step):
        query = self.resolve(step.value)
        self.story.append(("query", query))
        if self.is_upgraded:
            decode_results(encode([self.machine.query(query, step.at_ms)]))

    def wait(self, step):
        """Ask what the replica asks for a dequeue that waits."""
        self.story.append(("waiting", step.value))
        self.machine.available(step.value, 10)
        self.machine.makes_ready_soon(step.value.queues)
        self.machine.hands_out_at_once(step.value.queues[0])

    def restore(self, _step=None):
        self.story.append(("restore",))
        restored = StateMachine.restore(self._same_snapshot())
        self.twin = restored if self.is_upgraded else None

    def upgrade(self, _step):
        if self.level < LEVEL:
            self.story.append(("upgrade",))
        self.level = LEVEL

    def pause_all(self, _step):
        self.story.append(("restore --pause-all",))
        for machine in filter(None, (self.machine, self.twin)):
            pause_all(machine.state)

    def check(self, _step=None):
        self._same_snapshot()
        self.state.feed.look(ChangeFilter(), (0, 0))
        capacity_of(self.machine, self.now_ms)
        violated = invariants.check(self.machine) if self.is_upgraded else []
        assert not violated, "\n".join(violated)

    def drain(self, _step):
        self.story.append(("drain",))
        endings.drain(self)

    def purge(self, _step):
        self.story.append(("purge all",))
        endings.purge(self)

    def fill_with_workflows(self, step):
        workflows = Workflows(self, step.value)
        workflows.finish(workflows.fill())

    @property
    def is_upgraded(self):
        return self.state.rules.level == LEVEL

    def perform(self, *operations):
        """Apply one log entry, and return its results."""
        self.story.append((f"at {self.now_ms - START_MS} ms", *operations))
        entry = log_entry.stamp(log_entry.encode(0, 0, 0, list(map(encode, operations))), self.now_ms, self.level)
        self.entries.append(entry)
        is_alone = len(operations) == 1 and self.is_upgraded
        is_unlogged = is_alone and self.machine.finds_nothing(operations[0], self.now_ms)
        results = self.machine.apply(len(self.entries), entry).results
        encoded = encode(results)
        decode_results(encoded)
        if self.twin:
            with without_fast_paths():
                of_twin = self.twin.apply(len(self.entries), entry).results
            assert encode(of_twin) == encoded, f"the twin has other results{difference(results, of_twin)}"
        assert not (is_unlogged and getattr(results[0], "jobs", None)), "a dequeue that would not be logged gets a job"
        return results

    def _same_snapshot(self):
        data = self.machine.snapshot()
        if self.twin:
            of_twin = self.twin.snapshot()
            assert data == of_twin, f"the twin has another snapshot{difference(_decoded(data), _decoded(of_twin))}"
            assert self.twin.state.taken_bytes == self.state.taken_bytes, "the twin counts other bytes"
            assert self.twin.next_due_ms() == self.machine.next_due_ms(), "the twin has other timers"
        return data

    def resolve(self, value):
        """Put the ids, lease tokens and slots of this run into a request, or into a part of it."""
        if isinstance(value, int):
            return self.ids.get(value, NO_JOB) if value > 0 else value
        if isinstance(value, list | tuple):
            return type(value)(map(self.resolve, value))
        if isinstance(value, ops.Idempotent):
            inner = self.resolve(value.operation)
            keyed = replace(
                value, operation=inner, fingerprint=fingerprint(inner), untraced=untraced_fingerprint(inner)
            )
            return self._keyed.setdefault(value.key, keyed)
        if isinstance(value, ops.Plan):
            return ops.Plan([_planned(schedule) for schedule in self.state.schedules if len(schedule.slots) < 5])
        changes = {name: self.resolve(part) for name in _referring(type(value)) if (part := getattr(value, name))}
        if "lease_token" in changes:
            token = getattr(self.state.jobs.get(changes["id"]), "lease_token", 0)
            changes["lease_token"] = max(token - (value.lease_token == STALE), 1)
        if "seen_index" in changes:
            changes["seen_index"] = self.state.index
        return replace(value, **changes) if changes else value


@cache
def _referring(kind):
    return [name for name in getattr(kind, "__struct_fields__", ()) if name in REFERRING]


def _planned(schedule):
    every_ms = schedule.settings.rule.every_ms or 1_000
    slots = tuple(schedule.planned_ms + number * every_ms for number in range(1, 6))
    return ops.Planned(schedule.name, schedule.changed_index, schedule.planned_ms, slots)


def _decoded(data):
    snapshot = decode(data, type=Snapshot)
    return replace(snapshot, jobs=decode(snapshot.jobs, type=list[Job]), statistics=decode(snapshot.statistics))


def difference(one, other):
    """The path to the first part in which two values differ, and on a further line that part of both."""
    pairs = []
    if type(one) is type(other) and isinstance(one, Struct):
        pairs = [(f".{name}", getattr(one, name), getattr(other, name)) for name in one.__struct_fields__]
    elif type(one) is type(other) and isinstance(one, list | tuple) and len(one) == len(other):
        pairs = [("", *pair) for pair in zip(one, other, strict=True)]
    for path, left, right in pairs:
        if encode(left) != encode(right):
            return path + difference(left, right)
    return f"\n{one!s:.400} != {other!s:.400}"


def play(setup, steps_of):
    """Play the steps of `steps_of(run)`. Returns the run, the steps that it has played, and its `Failure` or None."""
    played = []
    with lowered(setup.thresholds), _ending_hangs():
        run = Run(setup.level)
        try:
            for step in steps_of(run):
                played.append(step)
                getattr(run, step.action)(step)
        except Exception as error:  # noqa: BLE001 - any exception is a finding
            return run, played, Failure(_kind_of(error), "".join(traceback.format_exception(error, limit=-9)))
    return run, played, None


@contextmanager
def lowered(thresholds):
    with ExitStack() as stack:
        for (module, name), value in thresholds.items():
            stack.enter_context(replaced(import_module(f"cqueue.server.core.{module}"), **{name: value}))
        yield


@contextmanager
def without_fast_paths():
    with (
        replaced(FairQueue, is_simple=lambda *_: False),
        replaced(state_machine, _BATCH_HANDLERS={}),
        replaced(settle, _find_plain=lambda _state, items: ([], [False] * len(items)), _purge_ready=lambda *_: []),
    ):
        yield


@contextmanager
def _ending_hangs():
    def interrupt(*_):
        raise AssertionError("the run hangs")

    handler = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, HUNG_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, handler)


def _kind_of(error):
    if isinstance(error, AssertionError):
        return re.sub(r"-?\d+|\b(default|ab|c\.transient)\b|(?<=queue )a\b", "_", str(error).partition("\n")[0])[:90]
    innermost = reversed(traceback.extract_tb(error.__traceback__, limit=-3))
    return f"{type(error).__name__} in {', from '.join(frame.name for frame in innermost)}"
