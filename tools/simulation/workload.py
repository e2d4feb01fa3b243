"""Simulated clients: generates their random requests, and records the history of requests and responses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final, Literal, cast

import msgspec
from msgspec.structs import replace

from cqueue import step_parts
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types import queries
from cqueue.server.core.types.jobs import (
    CANCELLED,
    DEAD,
    DEFAULT_QUEUE,
    EXPIRED,
    WAITING,
    Attribute,
    Backoff,
    DependsOn,
    GroupKeys,
    Job,
    OnParentFailure,
    Options,
    Status,
    Unique,
)
from cqueue.server.core.types.operations import (
    Dequeue,
    DropLimit,
    DropQueue,
    Idempotent,
    NewJob,
    Operation,
    SetLimit,
    SetQueue,
)
from cqueue.server.core.types.queries import Query
from cqueue.server.core.types.results import Dequeued, Done, Enqueued, Page, Result, Settled
from cqueue.server.core.types.settings import KeyLimits, LimitSettings
from cqueue.server.core.types.tag_hashes import hashes_of
from cqueue.server.node import ipc
from tools.simulation.cluster import Cluster
from tools.simulation.features import Subset
from tools.simulation.rule_checkers import TAG
from tools.simulation.virtual_time import World

CLIENTS: Final = 6
THINK_S: Final = 0.04
TIMEOUT_S: Final = (0.02, 2.0, 2.0, 2.0)
"""How long clients wait for a response before they disconnect, or ignore it and continue."""

encode = msgspec.msgpack.Encoder().encode
decode: Callable[[bytes], Result] = msgspec.msgpack.Decoder(Result).decode


@dataclass(slots=True)
class Request:
    """One request. A retry under the same key is another `Request` with the same number.

    Times are in simulated seconds. `outcome`, `index` and `body` come from the reply, see `server.node.ipc`. Without a
    reply, `answered_s` and `outcome` are None.
    """

    number: int
    node: str
    what: Operation | Query
    sent_s: float
    answered_s: float | None = None
    outcome: int | None = None
    index: int = 0
    body: bytes = b""
    load: ipc.Load | None = None


class Workload:
    """Clients that send random requests, each mostly to its own node. So many `workers` also send a load."""

    def __init__(self, world: World, cluster: Cluster, generator: OperationGenerator, workers: int = 0) -> None:
        self._workers = workers
        self._world = world
        self._cluster = cluster
        self._generator = generator
        self._stopped = False
        self._number = 0
        self._seen_indexes = [0] * CLIENTS
        self.history: list[Request] = []
        for client in range(CLIENTS):
            home = cluster.first_ids[client % len(cluster.first_ids)]
            world.after(world.random.uniform(0.5, 1.5), self._ask, client, home)

    def stop(self) -> None:
        """Send no more requests."""
        self._stopped = True

    def _ask(self, client: int, home: str, again: tuple[int, Operation] | None = None) -> None:
        """Send a new request, or retry one without a response."""
        if self._stopped:
            return
        rng = self._world.random
        node_id = home if rng.random() < 0.7 else rng.choice(self._cluster.ids)  # noqa: PLR2004
        if not self._cluster.is_up(node_id):
            self._world.after(0.1, self._ask, client, home, again)
            return
        number, what, wait_ms = self._choose() if again is None else (*again, 0)
        if not isinstance(what, Query):
            what = self._generator.in_session(what, client, number, is_retry=again is not None)
            what = self._generator.with_key(what, client, number, self._seen_indexes[client])
        is_over = [False]

        def send_next(delay_s: float) -> None:
            if not is_over[0]:
                is_over[0] = True
                self._world.after(delay_s, self._ask, client, home, self._retry(request))

        def on_answer(request: Request) -> None:
            self._learn(request)
            if request.outcome == ipc.RESULT and not is_over[0]:
                self._seen_indexes[client] = request.index
            send_next(self._world.expo(THINK_S))

        def time_out(disconnect: Callable[[], None]) -> None:
            if not is_over[0] and rng.random() < 0.5:  # noqa: PLR2004
                disconnect()
            send_next(0.0)

        request = Request(number, node_id, what, self._world.now_s)
        request.load = self._load_of(client, what)
        self.history.append(request)
        disconnect = submit(self._cluster, request, wait_ms, on_answer)
        self._world.after(rng.choice(TIMEOUT_S) + wait_ms / 1000, time_out, disconnect)

    def _load_of(self, client: int, what: Operation | Query) -> ipc.Load | None:
        """A random load, if the client is a worker. The first worker does not number its loads, which is optional."""
        if client >= self._workers:
            return None
        key = ipc.key_of(what) if isinstance(what, Dequeue) else None
        sequence = len(self.history) if client else 0
        return ipc.Load(f"client {client}", self._world.random.randint(0, 4), 4, key, sequence=sequence)

    def _retry(self, request: Request) -> tuple[int, Operation] | None:
        """The (number, operation) to send again after a request got no result, or None for no retry.

        An operation with an idempotency key is repeated as it is. Half of the others are repeated under a new number.
        """
        if request.outcome == ipc.RESULT or isinstance(request.what, Query) or _waits_for_upgrade(request):
            return None
        if isinstance(request.what, Idempotent):
            return request.number, request.what
        if self._world.random.random() < 0.5:  # noqa: PLR2004
            return None
        self._number += 1
        operation = numbered(request.what, self._number)
        if isinstance(operation, Dequeue) and operation.key and self._number % 2:
            operation = replace(operation, count=0)  # it was cancelled
        return self._number, operation

    def _choose(self) -> tuple[int, Operation | Query, int]:
        """A new request: its number, the operation or query, and how long it may wait, in ms."""
        self._number += 1
        number, rng = self._number, self._world.random
        if rng.random() < 0.1:  # noqa: PLR2004
            return number, self._generator.query(), 0
        operation = self._generator.operation(number)
        return number, operation, rng.choice((0, 0, 0, 500)) if isinstance(operation, Dequeue) else 0

    def _learn(self, request: Request) -> None:
        if request.outcome == ipc.RESULT:
            self._generator.learn(decode(request.body))


def _waits_for_upgrade(request: Request) -> bool:
    """Whether the request was refused because not all nodes run the newer version. The client does not retry it."""
    return request.outcome == ipc.UNAVAILABLE and ipc.decode_failure(request.body).code == "not_upgraded"


def submit(
    cluster: Cluster, request: Request, wait_ms: int, on_answer: Callable[[Request], None]
) -> Callable[[], None]:
    """Send a request to its node, which must be running; `on_answer` is called with the outcome.

    Returns a function that disconnects the client: no response arrives after that.
    """
    node = cluster.nodes[request.node]
    replica = node.replica
    if replica is None:
        return lambda: None

    def reply(outcome: int, index: int, body: bytes) -> None:
        node.answers.append(partial(answer, outcome, index, body))

    def answer(outcome: int, index: int, body: bytes) -> None:
        request.answered_s, request.outcome, request.index, request.body = cluster.world.now_s, outcome, index, body
        on_answer(request)

    kind = ipc.QUERY if isinstance(request.what, Query) else ipc.OPERATE
    if request.load:
        replica.roster.note_load(request.load)
    handle = replica.submit(kind, encode(request.what), wait_ms, reply)
    cluster.wake(request.node)
    return partial(replica.cancel, handle)


# -- the choice of requests ------------------------------------------------------------------------

LEASES_MS: Final = (1_000, 3_000, 300_000)
QUEUES: Final = (DEFAULT_QUEUE, DEFAULT_QUEUE, "a", "b") * 2 + ("t.transient",)
STOPPED: Final[tuple[Status, ...]] = (CANCELLED, DEAD, EXPIRED)
FILTERS: Final[tuple[tuple[Status, ...], ...]] = ((DEAD,), STOPPED, tuple(sorted(WAITING)))
"""The statuses of jobs that operators look for, to redrive or update all of them."""
UNUSED: Final = "unused"
TYPES: Final = ("A", "A", "B", "TIME_CRITICAL")
TAGS: Final = ({"to": "ann"}, {"to": "bob"}, {"to": "ann", "tier": "1"})
ATTRIBUTES: Final = (None, None, {"shop": Attribute("String", "north"), "logo": Attribute("Binary", "AAE=")})
STEPS: Final = ("s", "s", "t", "é", "s#2")
VALUES: Final = (b"[1]", b"[1]", b"[ 1 ]", b"2", b"null")
ORDER_KEYS: Final = ("", "", "", "", "o", "p")
GROUP_KEYS: Final = (
    GroupKeys("ann"),
    GroupKeys("bob"),
    GroupKeys("", "smtp"),
    GroupKeys("ann", "smtp"),
    GroupKeys("bob", "ftp"),
    GroupKeys(shared="api"),
    GroupKeys("ann", shared="api", weight=3),
)
UNIQUES: Final = (Unique("k", "queued"), Unique("k"), Unique("l"), Unique("m", "window", 4_000))
ON_FAILURE: Final[tuple[OnParentFailure, ...]] = ("cancel", "run", "block")
BACKOFF: Final = Backoff("exponential", 200, 2_000, 50)
NO_JOB: Final = 9 * 10**15
"""An id above all real job ids. An operation carries its request number n by naming the job NO_JOB + n."""
CALLERS: Final = ("", "ann", "bob")
"""The callers to whom idempotency keys belong."""
PROGRAM: Final = "program"
"""The caller of the requests in `tools.simulation.calls`, which carry no numbers."""
CLIENT_LIFE: Final = 150
"""Each client starts a new session, as after a restart, whenever all clients together sent this many requests."""
REMEMBERED: Final = 40
"""How many ids of enqueued jobs a client remembers."""
RULES: Final = (ops.Rule(every_ms=700), ops.Rule(every_ms=2_500), ops.Rule("* * * * *", "Europe/Berlin"))
OVERLAPS: Final[tuple[ops.Overlap, ...]] = ("start", "start", "skip", "replace")
SCHEDULES: Final = ("s", "t")
IN_KEY: Final = (DropQueue, ops.ChangeSchedule, SetLimit, DropLimit, ops.SetQuota, ops.DropQuota)
"""The operations that have no field for their request number, and carry it in their idempotency key."""
VERBS: Final[tuple[Literal["pause", "resume", "run", "drop"], ...]] = ("pause", "resume", "resume", "run", "drop")


class OperationGenerator:
    """Generates random operations and queries. Each operation carries a request number that identifies it in the log.

    The number is stored where the log shows it, so that the checkers find it without asking a replica: in the payloads
    of an enqueue, the consumer of a dequeue, the results of a conclude, the error of a fail, the note of a progress
    report, or the priority of a type in queue settings. Operations without such a field name one additional job that
    does not exist. Deleting a queue and changing a schedule or a shared limit always use an idempotency key, which is
    the number.

    _held: (id, token) of jobs that were handed out. _added: ids of enqueued jobs. _parents: ids of jobs that may have
    children. _stopped, _waiting: ids of jobs that a query found, for an operation on all jobs that match a filter.
    _writers: ids of jobs that may have output. _paused: the queue to resume next, if any.
    _keyed: the last leased jobs with a unique key.
    leases_ms: the lease lengths for dequeues.
    only_original: generate only enqueue, dequeue and conclude, and only queries for one job and for the job counts.
    with_children: also let consumers add new jobs, costs and output, and erase jobs.
    with_quotas: also set quotas, which are small enough to be reached.
    subset: use only these features; None: all.
    """

    def __init__(
        self,
        rng: Random,
        leases_ms: tuple[int, ...] = LEASES_MS,
        *,
        only_original: bool = False,
        with_children: bool = True,
        with_quotas: bool = False,
        subset: Subset | None = None,
    ) -> None:
        self._subset = subset
        self._with_quotas = with_quotas and not only_original
        self._with_children = with_children and not only_original
        self._rng = rng
        self._leases_ms = leases_ms
        self._only_original = only_original
        self._held: list[tuple[int, int]] = []
        self._added: list[int] = [1]
        self._keyed: list[Job] = []
        self._parents: list[int] = [1]
        self._writers: list[int] = [1]
        self._stopped: list[int] = []
        self._waiting: list[int] = []
        self._paused: list[str] = []

    def learn(self, result: Result) -> None:
        """Remember the jobs in a response."""
        if isinstance(result, Dequeued):
            self._held += [(job.id, job.lease_token) for job in result.jobs]
            self._keyed = [*self._keyed, *(job for job in result.jobs if job.details and job.details.unique)][-3:]
        elif isinstance(result, Enqueued):
            self._added = [*self._added, *result.ids][-REMEMBERED:]
        elif isinstance(result, Settled):
            brought = [job_id for each in result.outcomes if isinstance(each, Done) for job_id in each.enqueued]
            self._added = [*self._added, *brought][-REMEMBERED:]
        elif isinstance(result, Page):
            self._stopped = [job.id for job in result.jobs if job.status in STOPPED] or self._stopped
            self._waiting = [job.id for job in result.jobs if job.status in WAITING] or self._waiting

    def query(self) -> Query:
        """Generate a query."""
        draw = self._rng.random()
        job_id = self._rng.choice(self._added) + self._rng.randint(0, 1)
        if self._only_original:
            return queries.GetStats() if draw < 0.5 else queries.GetJob(job_id)  # noqa: PLR2004
        if self._with_children and draw < 0.15:  # noqa: PLR2004
            parent_id, step = self._rng.choice(self._parents), self._rng.choice(("", *STEPS))
            of_parent = (queries.GetChildren(parent_id, step, count=3), queries.Explain(parent_id))
            return self._rng.choice((*of_parent, queries.GetGraph(parent_id)))
        if self._with_children and draw < 0.35:  # noqa: PLR2004
            return queries.GetOutput(self._rng.choice(self._writers))
        filtered = queries.ListJobs(count=9, queue=self._queue(), statuses=self._rng.choice(FILTERS))
        return self._rng.choice(
            (
                queries.GetStats(by_queue=self._chance(0.5)),
                queries.GetJob(job_id),
                queries.GetHistory(job_id),
                queries.Explain(job_id),
                queries.GetParents(job_id),
                queries.GetGraph(job_id),
                queries.GetQueue(self._queue()),
                queries.ListQueues(),
                queries.ListSchedules(),
                queries.ListLimits(),
                queries.ListJobs(after=max(0, job_id - 20), count=9, queue=self._rng.choice((None, *QUEUES))),
                queries.ListJobs(count=5, statuses=("DEAD", "QUEUED"), tags=self._rng.choice((None, *TAGS))),
                queries.ListJobs(after=job_id, count=5, newest_first=True),
                queries.ListJobs(count=9, has_failed=True, dead_letter_source=self._rng.choice((None, *QUEUES))),
                queries.ListJobs(count=9, waiting_for=self._rng.choice(STEPS)),
                queries.ListJobs(count=9, unique_key=self._rng.choice(UNIQUES).key),
                filtered,
                filtered,
                filtered,
                filtered,
            )
        )

    def operation(self, number: int) -> Operation:
        """Generate an operation that contains `number`, sometimes with an idempotency key."""
        operation: Any = numbered(self._of_subset(), number)
        if isinstance(operation, IN_KEY) or (self._chance(0.3) and not isinstance(operation, ops.Erase)):
            return ops.Idempotent(str(number), b"", operation, CALLERS[number % len(CALLERS)])
        return cast("Operation", operation)

    def with_key(self, operation: Operation, client: int, number: int, seen_index: int) -> Operation:
        """Give about half of the dequeues a dequeue key, with which a client recovers the jobs of a lost answer."""
        if not isinstance(operation, ops.Dequeue) or self._only_original or (operation.key is None and number % 2):
            return operation
        return replace(operation, key=ops.DequeueKey(f"client {client}", number, seen_index))

    def in_session(self, operation: Operation, client: int, number: int, *, is_retry: bool) -> Operation:
        """Turn an operation's idempotency key into a key of the client's session; every third client has no session.

        Clients restart now and then with a new session. Some requests lack `awaited`, as if a proxy had dropped it.
        """
        if not isinstance(operation, Idempotent) or self._only_original or not client % 3:
            return operation
        session = f"client-{client}-life-{number // CLIENT_LIFE:04}"
        has_awaited = (number + is_retry) % 5 > 0
        return replace(operation, key=f"{session}.{number}", caller=CALLERS[client % 2], awaited=number * has_awaited)

    def _of_subset(self) -> Operation:
        if self._subset is None:
            return self._plain()
        held = list(self._held)
        while not self._subset.allows(operation := self._plain()):
            self._held = list(held)
        return cast("Operation", self._subset.reduced(operation))

    def _plain(self) -> Operation:
        draw = self._rng.random()
        if self._with_quotas and self._chance(0.03):
            pattern = self._rng.choice(("a", "b", "*a*", "d*", "*"))
            quota = ops.SetQuota(pattern, self._rng.choice((6_000, 20_000, 40_000, 80_000)))
            return quota if self._chance(0.7) else ops.DropQuota(pattern)
        if self._with_children and self._held and self._chance(0.22):
            kinds = (self._spawn, self._change_parent, self._write, self._erase)
            return self._rng.choices(kinds, (7, 3, 10, 0.7))[0]()
        if draw < 0.33:  # noqa: PLR2004
            return self._enqueue()
        if draw < 0.62 or not self._held:  # noqa: PLR2004
            return self._dequeue()
        if draw < 0.84 or self._only_original:  # noqa: PLR2004
            return self._settle()
        return self._change_jobs() if self._chance(0.6) else self._administer()

    # -- kinds of operations -------------------------------------------------------------------

    def _enqueue(self) -> ops.Enqueue:
        rng = self._rng
        count = rng.choice((1, 1, 3))
        if self._only_original:
            return ops.Enqueue([NewJob(rng.choice(TYPES), b"") for _ in range(count)])
        return ops.Enqueue([NewJob(rng.choice(TYPES), b"", self._queue(), self._options(at)) for at in range(count)])

    def _options(self, position: int) -> Options | None:
        rng = self._rng
        if self._chance(0.3):
            return None
        return Options(
            priority=rng.choice((None, None, 0, 900)),
            delay_ms=rng.choice((0, 0, 0, 300, 2_000)),
            expires_in_ms=rng.choice((0, 0, 0, 0, 500, 3_000)),
            max_attempts=(max_attempts := rng.choice((0, 1, 2))),
            backoff=BACKOFF if max_attempts else None,
            unique=rng.choice((None, None, None, None, *UNIQUES)),
            tags=rng.choice((None, *TAGS)),
            group_keys=rng.choice((None, *GROUP_KEYS)),
            depends_on=self._depends_on(position) if self._chance(0.25) else None,
            debounce_ms=(debounce_ms := rng.choice((None, None, 0, 1_000))),
            follows_run=debounce_ms is not None and self._chance(0.5),
            shares_key=self._chance(0.5),
            order_key=rng.choice(ORDER_KEYS),
            attributes=rng.choice(ATTRIBUTES),
            on_failure=rng.choice(("", "", "B")) if self._with_children else "",
            cost=rng.choice((0, 5, 5, 40)) if self._with_children else 0,
        )

    def _depends_on(self, position: int) -> DependsOn:
        """Choose dependencies for a new job: the previous job of the request, or recently enqueued jobs."""
        rng = self._rng
        parents = [1 - position] if position and self._chance(0.7) else rng.sample(self._added[-9:], 1)
        return DependsOn((*parents, *rng.sample(self._added[-9:], rng.choice((0, 0, 1)))), rng.choice(ON_FAILURE))

    def _dequeue(self) -> ops.Dequeue:
        rng = self._rng
        count, lease_ms = rng.choice((1, 1, 2)), rng.choice(self._leases_ms)
        if self._only_original:
            return ops.Dequeue(count, lease_ms)
        if self._chance(0.3):
            of = (rng.choice((None, ("B",), ("A", "TIME_CRITICAL"))), rng.choice((None, *TAGS)))
            return ops.Dequeue(count, lease_ms, None, (self._queue(),), *of, knows_step_errors=self._chance(0.5))
        queues = tuple(rng.sample(("a", "b", DEFAULT_QUEUE), 3))
        weights = rng.choice((None, None, (3, 2, 1)))
        options = {"knows_step_errors": self._chance(0.5), "by_priority": self._chance(0.3)}
        return ops.Dequeue(count, lease_ms, None, queues, None, None, weights, None, **options)

    def _settle(self) -> Operation:
        """Generate a consumer's operation, such as conclude, fail or extend, on one or two leased jobs."""
        rng = self._rng
        count = min(rng.choice((1, 2)), len(self._held))
        # The lease of the oldest ones may be over.
        held = [self._held.pop(0 if self._chance(0.3) else rng.randrange(len(self._held))) for _ in range(count)]
        shown = [(job_id, rng.choice((token, token, None))) for job_id, token in held]
        draw = 0.0 if self._only_original else rng.random()
        if draw < 0.4:  # noqa: PLR2004
            return ops.Conclude([ops.Conclusion(*each, None, _run_ms(each[0]), self._used()) for each in shown])
        if draw < 0.6:  # noqa: PLR2004
            wait_ms, again = rng.choice((None, 0, 400, 3_000)), self._chance(0.8)
            return ops.Fail([self._failed(*each, wait_ms, is_retryable=again) for each in shown])
        if draw < 0.75:  # noqa: PLR2004
            return ops.Release([self._released(*each) for each in shown])
        if draw < 0.8:  # noqa: PLR2004
            return ops.EndLease([ops.EarlyEnd(*each, rng.choice((0, 0, 400))) for each in shown])
        self._held += held
        if draw < 0.86:  # noqa: PLR2004
            return ops.Extend([ops.Extension(*each, rng.choice((0, *self._leases_ms))) for each in shown])
        return ops.Progress([self._report(*each) for each in shown])

    def _spawn(self) -> ops.Spawn:
        """Generate an operation in which a consumer adds children to its leased job, or sometimes independent jobs."""
        rng = self._rng
        job_id, token = self._held.pop()
        step, news = rng.choice(("", *STEPS)), [replace(new, payload=b"0") for new in self._enqueue().jobs]
        if step and self._chance(0.9):
            news = [replace(new, options=new.options and _for_child(new.options)) for new in news]
        item = ops.Spawning(job_id, token, news, step, rng.choice((0, 0, 0, 0, 1, 3)) if step else 0)
        item = replace(item, at_once=rng.choice((0, 0, 1, 2)) if step else 0)
        self._parents = [*self._parents, job_id][-3:]
        draw = rng.random()
        if draw < 0.5:  # noqa: PLR2004
            held = ops.Held(job_id, token, rng.choice((400, 3_000, 60_000)), step)
            if step and self._chance(0.5):
                held = ops.Held(job_id, token, waits=(ops.NewWait((step, step + step_parts.TIMEOUT), held.delay_ms),))
            return ops.Spawn([replace(item, held=held if self._chance(0.8) else self._released(job_id, token))])
        self._held.append((job_id, token))
        return ops.Spawn([replace(item, conclusion=ops.Conclusion(job_id, token) if draw < 0.7 else None)])  # noqa: PLR2004

    def _write(self) -> Operation:
        """Generate a report with output, if possible of a job that has written before, or change how long it stays."""
        rng = self._rng
        if self._chance(0.08):
            return SetQueue(self._queue(), output_retention_ms=rng.choice((300, 2_000)))
        job_id, token = rng.choice([held for held in self._held[-6:] if held[0] in self._writers] or self._held[-3:])
        self._writers = [*self._writers, job_id][-12:]
        lines = (b"", b"1\n", b"1\n", b"1\n1\n", b'"a"\n')
        parts = [ops.Written(rng.choice(("", "", "s", "t")), rng.choice(lines)) for _ in range(rng.randint(1, 3))]
        report = self._report(job_id, token) if self._chance(0.4) else ops.Report(job_id, token)
        return ops.Progress([replace(report, output=tuple(parts), output_number=rng.choice((0, 0, 0, 1, 1, 2)))])

    def _change_parent(self) -> Operation:
        """An operator's change of a job that may have children."""
        ids, step = [self._rng.choice(self._parents)], self._rng.choice(STEPS)
        step += self._rng.choice(("", step_parts.GATHERED))
        again = (ops.Redrive(ids, step), ops.Update(ids, ops.Changes(from_step=step)), ops.AnswerStep(ids, step, b"0"))
        family = list(range(ids[0] + self._rng.randint(0, 1), ids[0] + 9))
        others = (ops.Purge(ids), ops.Purge(family, by_filter=True), ops.Update(family, ops.Changes(payload=b"1")))
        redrives = (ops.Redrive(self._parents), ops.Redrive(family))
        return self._with_choices(self._rng.choice((*(ops.Cancel(ids), *redrives) * 3, *others, *again)))

    def _erase(self) -> ops.Erase:
        """An erasure of two jobs that may have children or next jobs, run, or wait."""
        ids = self._rng.sample([*self._parents, self._held[-1][0], *self._added[-3:]], 2)
        return ops.Erase(ids, hashes_of(TAGS[ids[1] % len(TAGS)]) if ids[0] % 2 else ())

    def _with_choices(self, operation: Operation) -> Operation:
        """Sometimes let an operator's change skip children, drop or replace answers, or correct the payload."""
        if not self._with_children or self._chance(0.4):
            return operation
        skips = {"by_filter": self._chance(0.6), "skip_handled": self._chance(0.3)}
        if isinstance(operation, ops.Redrive):
            payload = self._rng.choice((None, None, b"7", b'"a corrected payload"'))
            failed_steps = not operation.from_step and self._chance(0.4)
            choices = {"drop_answers": self._chance(0.3), "payload": payload, "failed_steps": failed_steps}
            return replace(operation, **skips, **choices)
        if isinstance(operation, ops.Update):
            return replace(operation, **skips, changes=replace(operation.changes, drop_answers=self._chance(0.3)))
        if isinstance(operation, ops.AnswerStep):
            is_for_first = operation.name == "s" and sum(operation.ids) % 2
            return replace(operation, name="s#1" if is_for_first else operation.name, replace=self._chance(0.4))
        return operation

    def _message(self) -> Operation:
        """Generate a message, by unique key or for leased and waiting jobs. Some ids repeat."""
        rng = self._rng
        name, value, message_id = rng.choice(("s", "t")), rng.choice(VALUES), f"m{rng.randint(1, 12)}"
        if self._chance(0.5):
            return ops.SendMessage(self._queue(), rng.choice(UNIQUES).key, name, value, message_id, self._chance(0.1))
        ids = [job_id for job_id, _ in self._held[-4:]] + self._waiting[:2]
        return ops.AnswerStep(ids, name, value, message_id=message_id)

    def _renew(self) -> Operation:
        """Conclude a leased job with a next job that takes over its unique key, perhaps only for unread messages."""
        job = self._keyed.pop()
        successor = NewJob(job.type, b"0", job.queue, Options(unique=job.with_details().unique))
        item = ops.Spawning(job.id, job.lease_token, [successor], conclusion=ops.Conclusion(job.id, job.lease_token))
        return ops.Spawn([replace(item, if_unread=self._rng.choice(((), ("s",), ("s", "t"))))])

    def _used(self) -> int | None:
        """The cost that a consumer reports."""
        return self._rng.choice((None, None, 0, 9, 80)) if self._with_children else None

    def _cost_limit(self) -> Operation:
        """Set or remove a limit on cost. The limits of keys also change while keys are busy."""
        rng = self._rng
        rate_milli, burst = rng.choice((0, 30_000, 200_000)), rng.choice((0, 50))
        shared = LimitSettings(rng.choice((0, 4)), rng.choice((0, 9_000)), 2, rate_milli, burst, self._chance(0.7))
        of_keys = SetQueue(self._queue(), key_cost_milli=rate_milli, key_cost_burst=burst)
        return rng.choice(
            (SetQueue(self._queue(), cost_milli=rate_milli, cost_burst=burst), of_keys, SetLimit("api", shared))
        )

    def _failed(self, job_id: int, token: int | None, wait_ms: int | None, *, is_retryable: bool) -> ops.FailedAttempt:
        failed = ops.FailedAttempt(job_id, token, None, is_retryable, wait_ms, _run_ms(job_id), self._used())
        if not self._with_children or job_id % 3:
            return failed
        wait = ops.NewWait((STEPS[job_id % len(STEPS)],), 100 * (job_id % 7))
        return replace(failed, waits=(wait,), failures=job_id % 4)

    def _released(self, job_id: int, token: int | None) -> ops.Held:
        rng, delays_ms = self._rng, (0, 0, 400, 3_000)
        if self._chance(0.3):
            return ops.Held(job_id, token, is_unbegun=True)
        if self._with_children and self._chance(0.3):
            pause_ms = rng.choice((50, 400))
            return ops.Held(job_id, token, used=self._used(), pause_ms=pause_ms, pauses_queue=self._chance(0.2))
        if self._with_children and self._chance(0.3):
            held = ops.Held(job_id, token, rng.choice(delays_ms), used=self._used())
            reason = rng.choice(("x", "x", "yy"))
            return replace(held, parked=reason, has_unfit_payload=reason == "x")
        if self._chance(0.6):
            return ops.Held(job_id, token, rng.choice(delays_ms), rng.choice(("", "", *STEPS)), used=self._used())
        groups = [tuple(dict.fromkeys(rng.sample(STEPS, rng.choice((1, 2))))) for _ in range(rng.choice((1, 2)))]
        waits = [ops.NewWait(names, rng.choice(delays_ms), *rng.choices((0, 1), k=2)) for names in groups]
        read = (("s", "t"), ("s#2", "s")) if self._with_children and job_id % 2 else ()
        return ops.Held(job_id, token, waits=tuple(waits), answers_read=read)

    def _report(self, job_id: int, token: int | None) -> ops.Report:
        rng = self._rng
        names = list(dict.fromkeys(rng.sample(STEPS, rng.choice((0, 1, 1, 2)))))
        names += ["s" + step_parts.GATHERED] if self._with_children and self._chance(0.1) else []
        failed = names[: rng.choice((0, 0, 1, 2))]
        steps = tuple([(name, rng.choice(VALUES)) for name in names[len(failed) :]])
        errors = tuple([ops.StepError(name, rng.choice((b"3", b"3", None)), self._chance(0.3)) for name in failed])
        log = rng.choice(((), ("a", "b")))
        percent = rng.randint(0, 100)
        used = percent if percent % 2 else None
        report = ops.Report(job_id, token, percent, None, log, steps, errors or rng.choice(((), None)), used=used)
        if self._with_children and percent % 2:
            report = replace(report, answers_read=tuple([(name, STEPS[percent % len(STEPS)]) for name in STEPS[1:]]))
            report = replace(report, step_times=(("s", percent),), running_steps=(("t", percent),))
            report = replace(report, tries_are_attempts=percent % 3 == 0)
        if self._with_children and percent % 9 == 0:
            report = replace(report, steps=(*steps, ("t" + step_parts.HANDLED, b"null")))
        if self._with_children and percent % 5 == 0:
            backoff = Backoff("fixed", 300, 300) if percent % 3 else None
            defaults = Options(max_attempts=percent % 3, backoff=backoff, on_failure="B" * (percent % 4 > 0))
            return replace(report, defaults=defaults)
        return report

    def _change_jobs(self) -> Operation:
        """Generate an operator's change, such as cancel or redrive, of jobs that a query found or of random jobs."""
        rng = self._rng
        if self._with_children and self._chance(0.3):
            return self._renew() if self._keyed and self._chance(0.4) else self._message()
        ids = rng.sample(self._added, min(10, len(self._added)))
        waiting = rng.choice((ids, self._waiting))
        forced: list[Operation] = [ops.Redrive(self._stopped, force=True)] * (2 * self._with_children)
        operation = rng.choice(
            (
                ops.Cancel(ids[:3]),
                ops.Cancel(ids[:1]),
                ops.Purge(ids[:2], force=self._chance(0.5)),
                ops.Purge(sorted(ids)[:5]),  # the oldest may be forgotten, and still hold a unique key
                *(ops.Redrive(rng.choice((ids, self._stopped, self._stopped, self._stopped, self._waiting))),) * 5,
                *(self._update(waiting),) * 2,
                *(ops.Update(waiting, ops.Changes(queue=self._queue())),) * 3,
                ops.Update(waiting, self._own_values()),
                ops.Update(waiting, ops.Changes(from_step=rng.choice(STEPS), queue=rng.choice((None, *QUEUES)))),
                ops.Redrive(self._stopped, rng.choice(STEPS)),
                *forced,
                *(ops.AnswerStep(rng.choice((ids, waiting)), rng.choice(STEPS), rng.choice(VALUES)),) * 4,
            )
        )
        return self._with_choices(operation)

    def _update(self, ids: list[int]) -> ops.Update:
        changes, which_wait = self._changes(), self._rng.choice((None, None, "", "t"))
        return ops.Update(ids, changes, which_wait, ends_retries=which_wait == "" and changes.delay_ms == 0)

    def _administer(self) -> Operation:
        """Generate an operation on queues, limits or schedules. After a pause, the next call resumes the queue."""
        rng = self._rng
        if self._paused:
            return SetQueue(self._paused.pop(), paused=False)
        if self._chance(0.15):
            self._paused.append(self._queue())
            return SetQueue(self._paused[0], paused=True)
        if self._with_children and self._chance(0.25):
            return self._cost_limit()
        if self._with_children and self._chance(0.25):
            return self._of_keys()
        return rng.choice(
            (
                SetQueue(self._queue(), max_attempts=rng.choice((1, 5)), lease_ms=rng.choice((1_000, 3_000))),
                SetQueue(self._queue(), max_attempts=5, set_to_default=("max_attempts",)),
                *(SetQueue(self._queue(), retention_jobs=rng.choice((3, 9, 20))),) * 2,
                SetQueue("b", max_depth=rng.choice((0, 5)), require_lease_token=self._chance(0.5)),
                SetQueue(self._queue(), max_in_progress=rng.choice((0, 0, 1, 4))),
                SetQueue(self._queue(), rate_milli=rng.choice((0, 0, 500, 20_000)), rate_burst=rng.choice((0, 3))),
                SetQueue(self._queue(), key_max_in_progress=rng.choice((0, 1, 2))),
                SetQueue(self._queue(), key_rate_milli=rng.choice((0, 500, 5_000)), key_rate_burst=rng.choice((0, 2))),
                SetQueue(self._queue(), fairness_weights=rng.choice(({}, {"ann": 3})), ageing_ms=rng.choice((0, 10))),
                SetQueue(self._queue(), push_url=rng.choice(("", "http://a")), push_secret="s"),  # noqa: S106 - a dummy secret
                SetQueue(self._queue(), delay_ms=rng.choice((0, 0, 300))),
                *(SetQueue(self._queue(), expires_in_ms=rng.choice((0, 700, 3_000))),) * 3,
                SetQueue(self._queue(), dead_letter_queue=""),
                *(self._set_dead_letter_queue(),) * 4,
                SetQueue(self._queue(), labels={rng.choice(("team", "tier")): rng.choice((None, "mail"))}),
                SetLimit("api", LimitSettings(rng.choice((0, 1, 4)), rng.choice((0, 0, 2_000)), 2)),
                DropLimit("api"),
                SetQueue(UNUSED, paused=True),
                DropQueue(rng.choice((UNUSED, *QUEUES))),
                self._schedule(),
                self._schedule(),
                self._schedule(),
                ops.ChangeSchedule(rng.choice(SCHEDULES), rng.choice(VERBS)),
            )
        )

    def _of_keys(self) -> SetQueue:
        """Change what the fairness keys share, or pause, resume or limit one limit key."""
        rng = self._rng
        if self._chance(0.5):
            return SetQueue(self._queue(), fairness_by=rng.choice(("jobs", "time", "time")))
        limits = KeyLimits(rng.choice((None, 0, 1)), rng.choice((None, 0, 2_000)))
        change = ops.KeyChange(rng.choice(("smtp", "ftp")), rng.choice((None, True, False)), rng.choice((None, limits)))
        return SetQueue(self._queue(), key_change=change)

    def _set_dead_letter_queue(self) -> SetQueue:
        """Let jobs move to another queue after few attempts, whose late conclusions may still count."""
        rng = self._rng
        return SetQueue(
            rng.choice(QUEUES),
            max_attempts=rng.choice((1, 1, 2)),
            accept_late_conclude=self._chance(0.7),
            dead_letter_queue=rng.choice(("a", "b")),
        )

    def _changes(self) -> ops.Changes:
        rng = self._rng
        return ops.Changes(
            priority=rng.choice((None, None, 0, 900)),
            payload=rng.choice((None, b"[]")),
            tags=rng.choice((None, None, {}, *TAGS)),
            expires_in_ms=rng.choice((None, None, 0, 2_000)),
            max_attempts=rng.choice((None, 2, 5)),
            delay_ms=rng.choice((None, 0, 500)),
            queue=rng.choice((None, None, *QUEUES)),
        )

    def _own_values(self) -> ops.Changes:
        """Generate changes that need feature level 5: set a job's lease time, or revert to queue settings."""
        if self._chance(0.5):
            return ops.Changes(
                of_queue=self._rng.choice((("expires_in_ms",), ("max_attempts",), ("lease_ms", "backoff")))
            )
        return ops.Changes(lease_ms=self._rng.choice((1_000, 3_000)), queue=self._rng.choice((None, *QUEUES)))

    def _schedule(self) -> ops.SetSchedule:
        rng, name = self._rng, self._rng.choice(SCHEDULES)
        job = NewJob("A", b"", self._queue(), Options(tags={TAG: name}, unique=rng.choice((None, Unique("k")))))
        overlap = rng.choice(OVERLAPS)
        return ops.SetSchedule(name, ops.ScheduleSettings(rng.choice(RULES), job, rng.choice((0, 1, 5)), overlap))

    def _queue(self) -> str:
        return self._rng.choice(QUEUES)

    def _chance(self, share: float) -> bool:
        return self._rng.random() < share


def _run_ms(job_id: int) -> int | None:
    """The run time that a consumer reports: none, a short one, or one that exceeds most leases."""
    return (None, 5, 9_000)[job_id % 3]


def _for_child(options: Options) -> Options:
    """The options without those that children cannot have."""
    has_others = options.depends_on is not None and max(options.depends_on.parents) > 0
    return replace(options, unique=None, order_key="", depends_on=None if has_others else options.depends_on)


def numbered(operation: Operation, number: int) -> Operation:
    """The same operation with `number` in it, which replaces an earlier number."""
    if type(operation) not in _NUMBERS:
        return operation
    numbered_operation: Operation = _NUMBERS[type(operation)][0](operation, number)
    return numbered_operation


def number_of(operation: Operation) -> int:
    """The number in an operation; 0 if no client sent it, as when a replica releases the jobs of a lost client."""
    if isinstance(operation, ops.Idempotent):
        is_in_key = isinstance(operation.operation, IN_KEY) and operation.caller != PROGRAM
        return int(operation.key.rpartition(".")[2]) if is_in_key else number_of(operation.operation)
    return max(int(_NUMBERS[type(operation)][1](operation) or 0), 0) if type(operation) in _NUMBERS else 0


Number = tuple[Callable[[Any, int], Any], Callable[[Any], Any]]
"""Two functions that write a request number into an operation and read the number back."""


def _in_jobs(field: str, text_of: Callable[[str], str | bytes]) -> Number:
    """The (write, read) functions that store the request number in `field` of each job of an operation."""
    return (
        lambda operation, number: replace(
            operation, jobs=[replace(job, **{field: text_of(str(number))}) for job in operation.jobs]
        ),
        lambda operation: getattr(operation.jobs[0], field),
    )


def _in_last_id(field: str, item_of: Callable[[int], Any]) -> Number:
    """The (write, read) functions that store the request number as the id of an extra, nonexistent job.

    `item_of` turns that id into an item for the operation's list `field`.
    """

    def id_of(item: Any) -> int:
        return int(getattr(item, "id", item))

    def write(operation: Any, number: int) -> Any:
        items = [item for item in getattr(operation, field) if id_of(item) < NO_JOB]
        return replace(operation, **{field: [*items, item_of(NO_JOB + number)]})

    return write, lambda operation: id_of(getattr(operation, field)[-1]) - NO_JOB


def _in_schedule(operation: ops.SetSchedule, number: int) -> ops.SetSchedule:
    job = replace(operation.settings.job, payload=str(number).encode())
    return replace(operation, settings=replace(operation.settings, job=job))


_NUMBERS: Final[dict[type, Number]] = {
    ops.Enqueue: _in_jobs("payload", str.encode),
    ops.Conclude: _in_jobs("result", str.encode),
    ops.Fail: _in_jobs("error", str),
    ops.Progress: _in_jobs("note", str),
    ops.Dequeue: (
        lambda operation, number: replace(operation, consumer=str(number)),
        lambda operation: operation.consumer,
    ),
    ops.Release: _in_last_id("jobs", ops.Held),
    ops.Spawn: _in_last_id("jobs", lambda job_id: ops.Spawning(job_id, 0, [NewJob("A", b"0")])),
    ops.Extend: _in_last_id("jobs", ops.Extension),
    ops.EndLease: _in_last_id("jobs", ops.EarlyEnd),
    **dict.fromkeys((ops.AnswerStep, ops.Cancel, ops.Redrive, ops.Purge, ops.Update), _in_last_id("ids", int)),
    ops.Erase: _in_last_id("ids", int),
    ops.SendMessage: (lambda operation, number: replace(operation, value=b"%d" % number), lambda sent: sent.value),
    SetQueue: (
        lambda operation, number: replace(operation, priorities={str(number): 0, "TIME_CRITICAL": 0}),
        lambda operation: next(iter(operation.priorities or ()), None),
    ),
    ops.SetSchedule: (_in_schedule, lambda operation: operation.settings.job.payload),
}
