"""A state machine of Hypothesis, which sends the same log entries to the queue and to its model."""

from __future__ import annotations

import hashlib
from typing import Any, cast, get_args

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL, V0_5, V0_6, V0_7, V0_8
from cqueue.server.core.types.jobs import DependsOn
from cqueue.server.core.types.operations import (
    Conclusion,
    Dequeue,
    DequeueKey,
    Enqueue,
    Held,
    Idempotent,
    NewJob,
    Operation,
    Options,
    Outage,
    PerJob,
    Plan,
    Planned,
    Reach,
    Scoped,
    SetBounds,
    Spawn,
    Spawning,
    Update,
)
from cqueue.server.core.types.queries import (
    CountLeft,
    Explain,
    GetChildren,
    GetGraph,
    GetHistory,
    GetJob,
    GetLimit,
    GetParents,
    GetQueue,
    GetSchedule,
    GetStats,
    ListJobs,
    ListLimits,
    ListQueues,
    ListSchedules,
    ScopedQuery,
)
from cqueue.server.core.types.results import Page, QueueState
from tests.server.core.driver import batch, encode
from tests.simulation.strategies import (
    CONSUMERS,
    LEASES_MS,
    NAMES,
    QUEUES,
    REACHES,
    STEPS_MS,
    TYPES,
    Who,
    about_costs_and_quotas,
    about_limits,
    about_queues,
    about_schedules,
    anything,
    costly_enqueues,
    costly_settlements,
    dequeues,
    enqueues,
    graphs,
    keyable,
    newer_settlements,
    newer_updates,
    newest_settlements,
    queries,
    settlements,
    spawnings,
    updates,
)
from tools.simulation import invariants
from tools.simulation.model import Model, show
from tools.simulation.model.responses import answer, events_since
from tools.simulation.model.timers import next_due_ms


class QueueAgainstModel(RuleBasedStateMachine):
    """`machine` applies the whole log; `replica` sometimes restarts from a snapshot."""

    def __init__(self, level: int) -> None:
        super().__init__()
        self.machine = StateMachine()
        self.replica = StateMachine()
        self.model = Model()
        self.log: list[bytes] = []
        self.ids: set[int] = set()  # of all jobs that there were
        self.level = level
        self.sessions: list[int] = []
        self.numbers: dict[int, int] = {0: 0}
        self.batches: list[tuple[int, int, int, list[Operation]]] = []
        self.keyed: list[Idempotent] = []

    # -- entries ------------------------------------------------------------------------------

    @initialize()
    def start(self) -> None:
        """Start a session and set low limits."""
        self.start_a_session()
        self.propose([SetBounds(12, 1_000_000)], 1_000)

    @rule()
    def start_a_session(self) -> None:
        """A replica process starts."""
        self.sessions.append(1_000 + len(self.sessions))
        self.numbers[self.sessions[-1]] = 0

    @rule(operation=enqueues, step_ms=STEPS_MS)
    def enqueue(self, operation: Enqueue, step_ms: int | None) -> None:
        """One request with jobs of all kinds."""
        self.propose([operation], step_ms)

    @rule(operation=dequeues, step_ms=STEPS_MS)
    def dequeue(self, operation: Dequeue, step_ms: int | None) -> None:
        """A consumer asks for jobs."""
        self.propose([operation], step_ms)

    @rule(types=st.lists(TYPES, min_size=1, max_size=4), step_ms=STEPS_MS)
    def enqueue_plain_jobs(self, types: list[str], step_ms: int | None) -> None:
        """Jobs without options."""
        self.propose([Enqueue([NewJob(kind, b"1") for kind in types])], step_ms)

    @rule(jobs=graphs, queue=NAMES, reach=st.none() | REACHES, step_ms=STEPS_MS)
    def enqueue_a_graph(self, jobs: Any, queue: str, reach: Reach | None, step_ms: int | None) -> None:
        """Jobs that depend on existing jobs, on earlier ones of the request, and sometimes on missing ones."""
        news = []
        for position, (options, parents, on_failure) in enumerate(jobs):
            named = tuple(self.parent(position, *parent) for parent in parents)
            depends_on = DependsOn(named, on_failure) if named else None
            news.append(NewJob("mail", b"1", queue, replace(options or Options(), depends_on=depends_on)))
        operation = Enqueue(news)
        self.propose([operation if reach is None else Scoped(reach, operation)], step_ms)

    def parent(self, position: int, how: str, which: int) -> int:
        """A parent of the job at `position` of a request, as operations name it."""
        if how == "earlier" and position:
            return -(which % position)
        ids = [job["id"] for job in self.model.jobs]
        return ids[which % len(ids)] if ids and how != "any" else which - 3

    @rule(count=st.integers(1, 4), consumer=CONSUMERS, lease_ms=LEASES_MS, step_ms=STEPS_MS)
    def dequeue_from_all_queues(self, count: int, consumer: str | None, lease_ms: int, step_ms: int | None) -> None:
        """A dequeue without filters."""
        self.propose([Dequeue(count, lease_ms, consumer, QUEUES)], step_ms)

    @rule(name=st.sampled_from("ab"), step=st.sampled_from([-1, 0, 1, 1, 1]), ago=st.integers(0, 3), what=dequeues)
    def repeat_a_dequeue(self, name: str, step: int, ago: int, what: Dequeue) -> None:
        """A client may have missed the last answers, and may be overtaken by its own next request."""
        number = next((each["number"] for each in self.model.deliveries if each["name"] == name), 1)
        key = DequeueKey(name, max(number + step, 0), max(self.model.index - ago, 0))
        self.propose([replace(what, count=what.count - 1, key=key)], 1)

    @rule(settlement=settlements, step_ms=STEPS_MS)
    def settle_jobs(self, settlement: Any, step_ms: int | None) -> None:
        """By current and former holders, and others."""
        self.propose([self.resolve(settlement)], step_ms)

    @rule(settlement=settlements, reach=REACHES, step_ms=STEPS_MS)
    def settle_jobs_within_reach(self, settlement: Any, reach: Reach, step_ms: int | None) -> None:
        """By a caller that may use only some queues."""
        self.propose([Scoped(reach, self.resolve(settlement))], step_ms)  # type: ignore[arg-type] # settlements are of jobs

    @rule(update=updates, reach=st.none() | REACHES, step_ms=STEPS_MS)
    def update_jobs(self, update: Any, reach: Reach | None, step_ms: int | None) -> None:
        """A client changes options of waiting jobs."""
        jobs, changes = update
        operation = Update([self.choose(who)[0] for (who,) in jobs], changes)
        self.propose([operation if reach is None else Scoped(reach, operation)], step_ms)

    @precondition(lambda self: self.level >= V0_8)
    @rule(update=updates, step_ms=STEPS_MS)
    def update_without_creating_a_queue(self, update: Any, step_ms: int | None) -> None:
        """As a move task of SQS does."""
        jobs, changes = update
        self.propose([Update([self.choose(who)[0] for (who,) in jobs], changes, must_exist=True)], step_ms)

    @precondition(lambda self: self.level >= V0_5)
    @rule(update=newer_updates, step_ms=STEPS_MS)
    def update_own_values(self, update: Any, step_ms: int | None) -> None:
        """A client changes what jobs have of their own, or gives it back to their queue."""
        jobs, changes = update
        self.propose([Update([self.choose(who)[0] for (who,) in jobs], changes)], step_ms)

    @precondition(lambda self: self.level >= V0_5)
    @rule(settlement=newer_settlements, reach=st.none() | REACHES, step_ms=STEPS_MS)
    def use_steps(self, settlement: Any, reach: Reach | None, step_ms: int | None) -> None:
        """Store them, wait for them, and start again from one."""
        operation = self.resolve(settlement)
        self.propose([operation if reach is None else Scoped(reach, operation)], step_ms)  # type: ignore[arg-type] # of jobs

    @precondition(lambda self: self.level >= V0_6)
    @rule(settlement=newest_settlements, what=dequeues, step_ms=STEPS_MS)
    def use_errors_and_waits(self, settlement: Any, what: Dequeue, step_ms: int | None) -> None:
        """Store errors of steps or wait for several things; then a consumer that knows such errors asks for jobs."""
        self.propose([self.resolve(settlement), replace(what, knows_step_errors=True)], step_ms)

    @precondition(lambda self: self.level >= V0_6)
    @rule(spawning=spawnings, reach=st.sampled_from([None, None, None, ("d*", "b")]), step_ms=STEPS_MS)
    def bring_jobs(self, spawning: Any, reach: Reach | None, step_ms: int | None) -> None:
        """A consumer reports on a job, with children or with independent jobs."""
        who, news, step, offset, verb = spawning
        job_id, token = self.choose(who)
        held = {"wait": Held(job_id, token, 86_400_000, step), "release": Held(job_id, token)}.get(verb)
        conclusion = Conclusion(job_id, token) if verb == "conclude" else None
        operation = Spawn([Spawning(job_id, token or 0, news, step, offset, conclusion, held)])
        self.propose([operation if reach is None else Scoped(reach, operation)], step_ms)

    @precondition(lambda self: self.level >= V0_7)
    @rule(operation=about_costs_and_quotas | costly_enqueues, step_ms=STEPS_MS)
    def use_costs_quotas_and_cleanups(self, operation: Operation, step_ms: int | None) -> None:
        """Set a cost limit or a quota, or enqueue jobs with costs and clean-ups."""
        self.propose([operation], step_ms)

    @precondition(lambda self: self.level >= V0_7)
    @rule(settlement=costly_settlements, step_ms=STEPS_MS)
    def report_costs_and_output(self, settlement: Any, step_ms: int | None) -> None:
        """A consumer reports a cost, a throttled job or output, or an operator deals with a failed job."""
        self.propose([self.resolve(settlement)], step_ms)

    @precondition(lambda self: self.level >= V0_7)
    @rule(length_ms=st.sampled_from([1_500, 40_000]))
    def end_an_outage(self, length_ms: int) -> None:
        """The leader reports for how long no lease could be renewed."""
        self.propose([Outage(self.model.now_ms + length_ms, length_ms)], length_ms, 0)

    @rule(operation=about_queues, step_ms=STEPS_MS)
    def change_a_queue(self, operation: Operation, step_ms: int | None) -> None:
        """Its settings, its deletion, or the limits of the cluster."""
        self.propose([operation], step_ms)

    @rule(operation=about_limits, step_ms=STEPS_MS)
    def change_a_limit(self, operation: Operation, step_ms: int | None) -> None:
        """The settings of a shared limit, or its deletion."""
        self.propose([operation], step_ms)

    @rule(operation=about_schedules, step_ms=STEPS_MS)
    def change_a_schedule(self, operation: Operation, step_ms: int | None) -> None:
        """Create, pause, resume, run or delete it."""
        self.propose([operation], step_ms)

    @precondition(lambda self: self.model.schedules)
    @rule(
        which=st.integers(0, 1),
        steps_ms=st.lists(st.sampled_from([1_000, 1_000, 1_000, 60_000, 0]), min_size=1, max_size=4),
        goes_on=st.sampled_from([True, True, True, False]),
        step_ms=STEPS_MS,
    )
    def plan_slots(self, which: int, steps_ms: list[int], step_ms: int | None, *, goes_on: bool) -> None:
        """The leader plans slots of a schedule; the plan may not continue the previous one."""
        schedule = self.model.schedules[which % len(self.model.schedules)]
        after_ms = schedule["planned_ms"]
        slots = tuple(after_ms + sum(steps_ms[: n + 1]) for n in range(len(steps_ms)))
        planned = Planned(schedule["name"], schedule["changed_index"], after_ms - (not goes_on), slots)
        self.propose([Plan([planned])], step_ms, 0)

    @rule(batch=st.lists(anything, max_size=4), whose=st.integers(0, 3), step_ms=STEPS_MS, arrives=st.booleans())
    def send_a_batch(self, batch: list[Any], whose: int, step_ms: int | None, *, arrives: bool) -> None:
        """Several operations in one entry, from any session; the batch may be lost at first."""
        session = [0, *self.sessions][whose % (1 + len(self.sessions))]
        # `done_below` can be lower than necessary, or cover a batch that is still in flight.
        done_below = max(0, self.numbers[session] + 1 - whose)
        self.propose([self.resolve(each) for each in batch], step_ms, session, done_below, arrives=arrives)

    @rule(
        operation=keyable,
        key=st.sampled_from(["a", "b", *(f"{session * 16}.{number}" for session in "st" for number in (1, 2, 3))]),
        awaited=st.integers(0, 3),
        caller=st.sampled_from(["", "ann"]),
        reach=REACHES,
        step_ms=STEPS_MS,
    )
    def perform_with_a_key(
        self,
        *,
        operation: Any,
        key: str,
        awaited: int,
        caller: str,
        reach: Reach,
        step_ms: int | None,
    ) -> None:
        """A request with an idempotency key that is new, or was used for another operation."""
        operation = self.resolve(operation)
        if reach and isinstance(operation, get_args(PerJob)):
            operation = Scoped(reach, operation)
        keyed = Idempotent(key, hashlib.sha256(encode(operation)).digest(), operation, caller, awaited)
        self.keyed.append(keyed)
        self.propose([keyed], step_ms)

    @precondition(lambda self: self.keyed)
    @rule(which=st.integers(0, 15), step_ms=STEPS_MS)
    def repeat_with_the_same_key(self, which: int, step_ms: int | None) -> None:
        """A client retries a request."""
        self.propose([self.keyed[-1 - which % len(self.keyed)]], step_ms)

    @precondition(lambda self: self.batches)
    @rule(which=st.integers(0, 7), step_ms=STEPS_MS)
    def send_a_batch_again(self, which: int, step_ms: int | None) -> None:
        """A batch arrives a second time, or a lost one arrives."""
        self.arrive(*self.batches[-1 - which % len(self.batches)], step_ms)

    @precondition(lambda self: self.level < LEVEL and len(self.log) > 40)
    @rule()
    def upgrade(self) -> None:
        """The last member is upgraded; the newer rules apply to the existing state."""
        self.level = LEVEL

    @rule(step_ms=STEPS_MS)
    def tick(self, step_ms: int | None) -> None:
        """An entry without operations."""
        self.arrive(0, 0, 0, [], step_ms)

    @rule()
    def restart_the_replica(self) -> None:
        """Replace the second replica by a restored snapshot of the first."""
        self.replica = StateMachine.restore(self.machine.snapshot())

    @rule(query=queries)
    def list_jobs(self, query: ListJobs) -> None:
        """A page of jobs, also for callers that may use only some queues."""
        for request in (query, *(ScopedQuery(reach, query) for reach in (("*a*t", "b"), ("a",)))):
            page = self.machine.query(request)
            assert isinstance(page, Page)
            assert show(page) == answer(self.model, request, page.next)
            if page.next is not None and query.after:
                assert page.next < query.after if query.newest_first else page.next > query.after

    # -- applying them -------------------------------------------------------------------------

    def resolve(self, drawn: Any) -> Operation:
        """Choose the jobs of an operation among the existing ones."""
        if not isinstance(drawn, tuple):
            return cast("Operation", drawn)
        operation, shape, items = drawn
        chosen = [(*self.choose(who), *details) for who, *details in items]
        return cast("Operation", operation([job_id if shape is None else shape(job_id, *of) for job_id, *of in chosen]))

    def choose(self, who: Who) -> tuple[int, int | None]:
        """The id of a job, and a token or None."""
        how, which, whose = who
        ids = [job["id"] for job in self.model.jobs if how == "kept" or job["status"] == "IN_PROGRESS"]
        job_id = ids[which % len(ids)] if ids and how != "any" else which
        job = self.model.find(job_id)
        if whose == "its" and job is not None:
            return job_id, job["lease_token"]
        return job_id, None if whose == "none" else which

    def propose(
        self,
        operations: list[Operation],
        step_ms: int | None,
        session: int | None = None,
        done_below: int = 0,
        *,
        arrives: bool = True,
    ) -> None:
        """Give the batch the next number of its session, and apply it unless it is lost."""
        session = self.sessions[-1] if session is None else session
        self.numbers[session] += 1
        sent = (session, self.numbers[session], done_below, operations)
        self.batches.append(sent)
        if arrives:
            self.arrive(*sent, step_ms)

    def arrive(
        self, session: int, number: int, done_below: int, operations: list[Operation], step_ms: int | None
    ) -> None:
        """Apply the same entry to both replicas and to the model, and compare the results."""
        due_ms = next_due_ms(self.model)
        stamp_ms = max(0, self.model.now_ms + step_ms) if step_ms is not None else (due_ms or 0)
        data = log_entry.stamp(batch(number, *operations, session=session, done_below=done_below), stamp_ms, self.level)
        self.log.append(data)
        applied = self.machine.apply(len(self.log), data)
        assert (applied.session, applied.number) == (session, number)
        answers = None if applied.results is None else [show(result) for result in applied.results]
        assert answers == self.model.apply(len(self.log), data)
        assert encode(self.replica.apply(len(self.log), data)) == encode(applied)

    # -- invariants ----------------------------------------------------------------------------

    @invariant()
    def invariants_hold(self) -> None:
        """In both replicas."""
        assert invariants.check(self.machine) == []
        assert invariants.check(self.replica) == []

    @invariant()
    def the_model_agrees(self) -> None:
        """All queries have the same responses."""
        self.ids.update(job["id"] for job in self.model.jobs)
        for job_id in (0, *self.ids, self.model.last_job_id + 1):
            for query in (kind(job_id) for kind in (GetJob, GetHistory, Explain, GetParents, GetChildren, GetGraph)):
                assert show(self.machine.query(query)) == answer(self.model, query)
                assert show(self.machine.query(ScopedQuery(("d*", "b"), query))) == answer(
                    self.model, ScopedQuery(("d*", "b"), query)
                )
        for reach in (("d*", "b"), ("c",)):
            for within in (ScopedQuery(reach, GetStats()), ScopedQuery(reach, ListQueues("", 1))):
                assert show(self.machine.query(within)) == answer(self.model, within)
        for query in (
            GetStats(),
            GetStats(by_queue=False),
            ListQueues(),
            ListQueues("a", 1),
            ListQueues(count=2),
            *map(GetQueue, QUEUES),
            ListSchedules(),
            ListSchedules("hourly", 1, ("d*",)),
            ListSchedules(count=1),
            GetSchedule("nightly"),
            GetSchedule("nightly", ("a",)),
            GetLimit("api"),
            ListLimits(),
            ListLimits("api", 1),
            ListLimits(count=1),
            CountLeft(Dequeue(1, queues=tuple(QUEUES), knows_step_errors=True)),
            CountLeft(Dequeue(1, queues=tuple(QUEUES), types=("mail",))),
        ):
            found = self.machine.query(query)
            assert show(found) == answer(self.model, query, getattr(found, "next", None))
        assert self.machine.next_due_ms() == next_due_ms(self.model)
        assert self.machine.now_ms == self.model.now_ms
        assert self.machine.state.taken_bytes == self.model.taken_bytes()

    @invariant()
    def recent_events_agree(self) -> None:
        """They cover one to two minutes."""
        for name in QUEUES:
            queue = self.machine.query(GetQueue(name))
            if isinstance(queue, QueueState):
                assert 60_000 <= queue.recent_ms <= 120_000
                recent = {event: jobs for event, jobs in queue.recent.items() if jobs}
                assert recent == events_since(self.model.queue(name), self.model.now_ms - queue.recent_ms)

    @invariant()
    def applied_batches_agree(self) -> None:
        """Both know the same sessions and batches."""
        known = {session["id"]: session for session in self.model.sessions}
        for session in self.sessions:
            expected = known.get(session)
            assert (session in self.machine.sessions) == (expected is not None)
            for number in range(self.numbers[session] + 2):
                is_applied = expected and (number < expected["done_below"] or number in expected["applied"])
                assert self.machine.sessions.was_applied(session, number) == bool(is_applied)

    @invariant()
    def replicas_are_equal(self) -> None:
        """Their snapshots have the same bytes."""
        assert self.machine.snapshot() == self.replica.snapshot()
        assert self.machine.next_due_ms() == self.replica.next_due_ms()

    def teardown(self) -> None:
        """A replay of the log gives the same state."""
        again = StateMachine()
        for index, data in enumerate(self.log, start=1):
            again.apply(index, data)
        assert again.snapshot() == self.machine.snapshot()
