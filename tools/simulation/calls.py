"""A simulated program that calls the cluster through the shipped client, and the check of what its calls have done.

The client's own `RetryPolicy` and `Race` decide which requests are sent, and what a call reports. This module stands in
for the sockets and the web processes. A frozen node keeps its requests, and handles them when it wakes, although the
client has hung up by then.

The program repeats stories with new names: it deletes a queue that does not exist, creates the queue, pauses it,
resumes it, and so on. So a request that arrives late would undo a later call, or succeed although it was refused.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from cqueue.client.requests import jobs, queues
from cqueue.client.requests.request import Request
from cqueue.client.transport import hedging, retry, sessions
from cqueue.client.transport.hedging import PASSED_OVER, Race, check_of
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.transport.retry import Attempts, Pause, RetryPolicy
from cqueue.client.transport.sends import Lost, NotSent, Response, Send, SendOutcome
from cqueue.errors import CqueueError, OutcomeUnknown
from cqueue.server.core.types import log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.constants import KEY_MS
from cqueue.server.core.types.feature_level import V0_9
from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.results import Enqueued, Refusal, Result, Settled
from cqueue.server.core.types.settings import LimitSettings
from cqueue.server.node import ipc
from tools.simulation.cluster import Cluster, SimNode
from tools.simulation.forks import ForkedLog
from tools.simulation.mutations import replaced
from tools.simulation.rule_checkers import TAG
from tools.simulation.virtual_time import World
from tools.simulation.workload import PROGRAM, decode, encode

THINK_S: Final = 0.03
TIMEOUT_S: Final = 3.0
ANSWER_S: Final = 0.8
FREEZE_SHARE: Final = 0.3
FREEZE_S: Final = (0.3, 1.5)
"""This share of the requests finds that the node's web process has just frozen, unless another one is frozen."""
OWN_KEY_SHARE: Final = 0.15
NEW_SESSION_SHARE: Final = 0.7
"""So many calls begin a session, as commands do. In an old session, the next call would make a late copy outdated."""
LOOK_S: Final = 0.05
"""How often a socket notices that its node has woken or died."""
_RETRIED: Final = frozenset(("queue_full", "keys_full"))
"""The refusals of the state machine that have the status 503."""

Done = Callable[[SendOutcome], None]
Story = Generator[tuple[Request[Any], ops.ClientOperation], int]
"""Yields each request with the operation that a web process makes of it, and gets the id of a job that it added."""


def _story(name: str, key: Callable[[], str | None]) -> Story:
    """Changes of every kind. The queue stays, for a late copy to delete. `key` sometimes returns the caller's key."""
    yield queues.delete_queue(name, key=key()), ops.DropQueue(name)
    yield queues.configure_queue(name, max_attempts=9, key=key()), ops.SetQueue(name, max_attempts=9)
    yield queues.pause_queue(name, key=key()), ops.SetQueue(name, paused=True)
    yield queues.resume_queue(name, key=key()), ops.SetQueue(name, paused=False)
    if job_id := (yield jobs.enqueue(0, queue=name, key=key()), ops.Enqueue([ops.NewJob("A", b"0", name)])):
        yield queues.delete_queue(name, key=key()), ops.DropQueue(name)
        yield jobs.update(job_id, priority=1, key=key()), ops.Update([job_id], ops.Changes(priority=1))
        yield jobs.cancel(job_id, key=key()), ops.Cancel([job_id])
        yield queues.redrive_queue(name), ops.Redrive([job_id])
        yield jobs.purge(job_id, key=key()), ops.Purge([job_id])


def _story_of_settings(name: str, key: Callable[[], str | None]) -> Story:
    """The same for a schedule, a shared limit and a quota."""
    job = ops.NewJob("A", b"0", options=Options(tags={TAG: name}))
    settings = ops.ScheduleSettings(ops.Rule(every_ms=3_600_000), job, 0, "start")
    yield queues.delete_schedule(name, key=key()), ops.ChangeSchedule(name, "drop")
    yield queues.set_schedule(name, every_seconds=3_600, job={}, key=key()), ops.SetSchedule(name, settings)
    yield queues.pause_schedule(name, key=key()), ops.ChangeSchedule(name, "pause")
    yield queues.delete_limit(name, key=key()), ops.DropLimit(name)
    yield queues.set_limit(name, max_in_progress=1, key=key()), ops.SetLimit(name, LimitSettings(1))
    yield queues.set_quota(name, 50_000, key=key()), ops.SetQuota(name, 50_000)
    yield queues.delete_quota(name, key=key()), ops.DropQuota(name)


@dataclass(eq=False)
class Call:
    """One call of the program.

    sent: the forms in which the operation has reached nodes, encoded: with the call's key, or without any.
    report: "success", or the name of the error's class; empty until the call has ended.
    """

    name: str
    operation: ops.ClientOperation
    sent: set[bytes] = field(default_factory=set)
    report: str = ""
    job_id: int = 0


@contextmanager
def simulated_client(world: World) -> Iterator[None]:
    """Give the client's modules the clock and the random numbers of the simulation, and the state of a new process."""
    time = SimpleNamespace(monotonic=lambda: world.now_s, time=lambda: world.now_s)
    with ExitStack() as stack:
        stack.enter_context(replaced(hedging, time=time, shared=hedging.Shared()))
        stack.enter_context(replaced(retry, time=time, uniform=world.random.uniform, _passed_over_s={}))
        os = SimpleNamespace(urandom=world.random.randbytes)
        stack.enter_context(replaced(sessions, time=time, os=os, _idle=PerProcess(list)))
        yield


class Program:
    """The program, with its connections to the nodes. It must run within `simulated_client`.

    _frozen, _frozen_s: the node whose web process froze last, and until when.
    _applied: {encoded operation: (index, log time, feature level, code of its refusal) of each time in the log}.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._numbers = count(1)
        self._stopped = False
        self._frozen, self._frozen_s = "", 0.0
        self._applied: defaultdict[bytes, list[tuple[int, int, int, str]]] = defaultdict(list)
        self.calls: list[Call] = []
        clock = cluster.nodes[cluster.ids[0]].clock.monotonic_s
        self._policy = RetryPolicy(tuple(cluster.ids), timeout_s=TIMEOUT_S, answer_s=ANSWER_S, clock=clock)
        self._world.after(self._world.random.uniform(0.5, 1.5), self._call, self._stories(), None)

    def stop(self) -> None:
        """Begin no more calls."""
        self._stopped = True

    def _stories(self) -> Story:
        rng = self._world.random

        def key() -> str | None:
            return f"own-{next(self._numbers)}" if rng.random() < OWN_KEY_SHARE else None

        while True:
            yield from rng.choice((_story, _story_of_settings))(f"story-{next(self._numbers)}", key)

    # -- the client's driver, as in `cqueue.client.transport.blocking_http` ------------------------------

    def _call(self, stories: Story, job_id: Any) -> None:
        if self._stopped:
            return
        if self._world.random.random() < NEW_SESSION_SHARE:
            sessions._idle.get().clear()
        request, operation = stories.send(job_id)
        call = Call(f"call {len(self.calls) + 1} ({request.method} {request.target})", operation)
        self.calls.append(call)
        attempts: Attempts[Any] = self._policy.attempts(request._replace(read=bytes, then=None))

        def go_on(outcome: SendOutcome | None = None) -> None:
            try:
                step = attempts.send(outcome)
            except (StopIteration, CqueueError) as end:
                call.report = "success" if isinstance(end, StopIteration) else type(end).__name__
                self._world.log(f"{call.name} reports {call.report}")
                self._world.after(self._world.expo(THINK_S), self._call, stories, call.job_id)
            else:
                if isinstance(step, Pause):
                    self._world.after(step.seconds, go_on)
                else:
                    self._send(call, step, go_on)

        go_on()

    def _send(self, call: Call, request: Send, done: Done) -> None:
        hedging.shared.credit += 1
        if request.watch is None or request.watch.mode != "check first":
            self._race(call, request, done)
            return

        def after_check(outcome: SendOutcome) -> None:
            if outcome is PASSED_OVER:
                done(outcome)
            else:
                self._race(call, request._replace(watch=None), done)

        self._race(call, check_of(request.node, request.watch), after_check)

    def _race(self, call: Call, request: Send, done: Done) -> None:
        if request.watch is None:
            self._exchange(call, request, done)
            return
        race, finish = Race(request, request.watch), _once(done)

        def ended(sent: Send, outcome: SendOutcome) -> None:
            race.ended(sent, outcome)
            advance()

        def advance() -> None:
            if extra := race.next_request():
                self._race(call, extra, partial(ended, extra))
            if race.outcome is not None:
                finish(race.outcome)

        def on_time() -> None:
            advance()
            if race.outcome is None:
                self._world.after(max(race.wait_s, LOOK_S), on_time)

        self._exchange(call, request, partial(ended, request))
        self._world.after(race.wait_s, on_time)

    # -- sockets and web processes -------------------------------------------------------------

    def _exchange(self, call: Call, request: Send, done: Done) -> None:
        node, rng = self._cluster.nodes[request.node.removeprefix("http://")], self._world.random
        if node.replica is None or node.is_stray:
            self._world.after(0.001, done, NotSent("down"))
            return
        if rng.random() < FREEZE_SHARE and self._frozen_s <= self._world.now_s:
            self._frozen, self._frozen_s = node.id, self._world.now_s + rng.uniform(*FREEZE_S)
        done = _once(done)
        self._world.after(request.answer_s, done, Lost("timeout"))
        self._world.after(0.001, self._handle, call, request, node, node.lives, done)

    def _handle(self, call: Call, request: Send, node: SimNode, life: int, done: Done) -> None:
        """Let a node read a request from its socket, as soon as the node is awake."""
        if node.replica is None or node.lives != life:
            done(Lost("reset"))
        elif max(node.paused_until_s, self._frozen_s if node.id == self._frozen else 0.0) > self._world.now_s:
            self._world.after(LOOK_S, self._handle, call, request, node, life, done)
        elif request.target == "/readyz":
            done(_error(503, "not_ready", 0) if node.replica.status().not_ready else Response(200, {}, b""))
        else:
            operation: ops.Operation = call.operation
            if key := request.headers.get(sessions.KEY):
                awaited = int(request.headers.get(sessions.AWAITED, 0))
                operation = ops.Idempotent(sessions.unquoted(key), b"", call.operation, PROGRAM, awaited)
            call.sent.add(encoded := encode(operation))

            def reply(outcome: int, index: int, body: bytes) -> None:
                node.answers.append(partial(self._world.after, 0.001, done, _response(call, outcome, index, body)))

            node.replica.submit(ipc.OPERATE, encoded, 0, reply)
            self._cluster.wake(node.id)

    # -- the check -----------------------------------------------------------------------------

    def note(self, operation: ops.Operation, result: Result, index: int, now_ms: int) -> None:
        """Record an operation of the log, with the result of its replay."""
        level = log_entry.RULES[self._cluster.log[index][0] - 1]
        refusal = _refusal_in(result)
        self._applied[encode(operation)].append((index, now_ms, level, refusal.code if refusal else ""))

    def violations(self) -> list[str]:
        """Check that a success took effect once, a refusal never, and an unknown outcome at most once."""
        found = []
        is_forked = isinstance(self._cluster.log, ForkedLog)  # it may lack a success, or a stored refusal
        for call in self.calls:
            applied = sorted([each for sent in call.sent for each in self._applied[sent]])
            effects = [index for index, _, _, refusal in applied if not refusal]
            if call.sent != {encode(call.operation)}:
                del effects[1:]  # under a key, later results only repeat the first one
            # A restart of all nodes can advance the log's time beyond the life of a key.
            has_expired = bool(applied) and applied[-1][1] - applied[0][1] >= KEY_MS
            keeps_refusals = all(level >= V0_9 for _, _, level, _ in applied)
            allowed = {1} if call.report == "success" else {0}
            # Nothing remains of a pause if the schedule is deleted during the call, so the call may report either.
            is_pause = isinstance(call.operation, ops.ChangeSchedule) and call.operation.verb == "pause"
            refusals = [refusal for _, _, _, refusal in applied]
            is_undone = is_pause and refusals[:1] == [""] and "schedule_not_found" in refusals
            is_excused = is_forked or has_expired or (call.report == "Refused" and (is_undone or not keeps_refusals))
            if is_excused or call.report in {"", OutcomeUnknown.__name__}:
                allowed = {0, 1}
            if len(effects) not in allowed:
                found.append(f"{call.name} reported {call.report}, and took effect at the indexes {effects}")
        return found


def _once(done: Done) -> Done:
    """A function that passes only its first outcome on to `done`."""
    waiting = [done]
    return lambda outcome: waiting.pop()(outcome) if waiting else None


def _refusal_in(result: Result) -> Refusal | None:
    outcome = result.outcomes[0] if isinstance(result, Settled) else result
    return outcome if isinstance(outcome, Refusal) else None


def _response(call: Call, outcome: int, index: int, body: bytes) -> Response:
    """The HTTP response for a reply of the replica."""
    if outcome != ipc.RESULT:
        return _error(504 if outcome == ipc.UNKNOWN else 503, ipc.decode_failure(body).code, index)
    result = decode(body)
    if refusal := _refusal_in(result):
        return _error(503 if refusal.code in _RETRIED else 409, refusal.code, index)
    if isinstance(result, Enqueued):
        call.job_id = result.ids[0]
    return Response(200, {"x-cqueue-index": str(index)}, b"")


def _error(status: int, code: str, index: int) -> Response:
    headers = {"x-cqueue-index": str(index)} | ({"retry-after": "0"} if status == 503 else {})  # noqa: PLR2004
    return Response(status, headers, msgspec.json.encode({"code": code, "detail": code}))
