"""Runs one engine in simulated time, and writes down its requests, its log and the calls of its handlers.

The network has a fixed delay, and only the faults that a test names. So a wake-up that a timeout has to repair, or a
request too many, shows in the timeline.

A timeline always shows the handlers, the reports on jobs, and the warnings. Nearly every run also dequeues, extends
leases, checks in and stops. That routine shows only in the tests that name it as a topic, as in `@played(DEQUEUES)`,
so that a change of the routine fails only the tests that are about it. A timeline has no messages: a script compares
those with the fixture `wording`.
"""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import random
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial, wraps
from inspect import signature
from itertools import groupby
from unittest.mock import Mock, patch

import msgspec

from cqueue.client.models import Outcome
from cqueue.client.transport.sends import NotSent, Response, Send
from cqueue.server.web.schemas import enqueue, job
from cqueue.server.web.schemas.settle import VERBS
from cqueue.worker.engine import engine, executors
from cqueue.worker.engine.lease_keeper import LeaseKeeper
from cqueue.worker.engine.watched_client import WatchedClient
from cqueue.worker.plan import Entry, Plan
from cqueue.worker.settings import SETTINGS, Settings
from tests.worker.simulation import Coroutines, Functions, Node, NoKeeper, VirtualLoop

LEASE_S, DELAY_S, END_S = 6, 0.0137, 200
UNTOLD = frozenset(("lease_token", "lease_seconds", "queues", "consumer", "knows_step_errors"))
"""The fields that are the same in all requests, or differ between runs."""
DEQUEUES, EXTENSIONS, CHECK_INS, STOP = "dequeues", "extensions", "check-ins", "stop"
WAITS = "waits"
"""With `DEQUEUES`: how long each dequeue may wait for a job. Otherwise a timeline shows only whether it may wait."""
ROUTINE = {
    "dequeue": DEQUEUES,
    "left": DEQUEUES,
    "extend": EXTENSIONS,
    "check-in": CHECK_INS,
    "worker_stopping": STOP,
    "worker_waits_for_jobs": STOP,
    "worker_stopped": STOP,
}
"""{the verb of a request, or an event of the log: its topic}."""
DONE = "CONCLUDED"
NOTHING_LEFT = dict.fromkeys(("ready", "paused", "scheduled", "blocked", "in_progress"), 0)
INVALID, LOST, FULL = (400, "invalid_field"), (409, "lease_lost"), (429, "queue_full")
TOO_OLD = (400, "invalid_field", "/new: unknown field")


async def work(job, _context):
    """A handler that takes as many seconds as its payload says."""
    await asyncio.sleep(job.payload)


async def stubborn(job, _context):
    """The same, but the handler ignores requests to stop."""
    for _ in range(job.payload):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1)


def outline(value):
    """A short form of a request's body, which has no texts."""
    if isinstance(value, dict):
        return " ".join(f"{name}={outline(each)}".rstrip("=") for name, each in value.items() if name not in UNTOLD)
    if isinstance(value, list):
        return f"[{', '.join(map(outline, value))}]" if len(value) < 4 else f"[{len(value)}]"
    return "" if isinstance(value, str) else str(round(value, 1) if isinstance(value, float) else value)


class Keeper(NoKeeper):
    """A lease keeper that extends no lease, and only reports the jobs that the engine has left at its end."""

    def __init__(self, plan, line):
        super().__init__(plan)
        self._line, self.is_possible, self.has_ended = line, True, False

    def ensure(self):
        """Start the keeper again, if a test has ended it."""
        if self.has_ended:
            self._line.note("(the keeper starts)")
            self.has_ended = False
        return self.is_possible

    def settle(self):
        """Do what the keeper does when its worker's process has ended."""
        keeper = LeaseKeeper(self.held, 0, lease_seconds=LEASE_S, consumer=None, is_replaceable=False, client={})
        keeper._client = self
        with patch("cqueue.worker.engine.lease_keeper.Thread", lambda target, **_: Mock(start=target)):
            keeper.settle()  # without a thread, because the node needs this event loop

    def _send(self, verb, lines, **fields):
        body = {"jobs": [line | fields for line in lines]}
        self._line.note(f"(the keeper: {verb} {outline(body)})")
        _, answer = self._line.node.answer(Send("node", "POST", f"/jobs/{verb}", {}, json.dumps(body).encode(), 0))
        return msgspec.convert(json.loads(answer)["results"], list[Outcome])

    def __getattr__(self, name):
        return partial(self._send, name.removesuffix("_many"))


class Timeline(logging.Handler):
    """A node, a network and an engine. refusals: {bytes: the status and code for requests that have these bytes}."""

    def __init__(self, topics):
        super().__init__()
        self._topics = topics
        self.loop, self.node = asyncio.get_running_loop(), Node()
        self.advice = {}
        """The response to check-ins."""
        self.notes, self.refusals, self.ids, self.is_down = [], {}, [], False
        self.responses = {}
        """{the end of a path: a function that returns the JSON of the response}, for the routes that `Node` lacks."""
        self.proxy = lambda request, forward: forward(request)
        """A test's own faults: gets each request, and the function that passes a request to the node."""
        self.delays_s = {}
        """{a part of a path: how much longer such requests take to reach the node}."""
        self.checked_queues = []
        """The queues whose names the engine has checked for typos."""
        self.records, self.requests, self.has_exited = [], [], False

    def note(self, text, topic=None):
        if topic is None or topic in self._topics:
            self.notes.append((self.loop.time() - 1, text))

    def _note_request(self, verb, body):
        shown = dict(body)
        if DEQUEUES not in self._topics:
            shown.pop("next", None)
        if WAITS not in self._topics and shown.pop("wait", 0):
            shown["waits"] = ""
        self.note(f"{verb} {outline(shown)}".rstrip(), ROUTINE.get(verb))

    def emit(self, record):
        self.records.append(record)
        self.note(f"{record.levelname} {record.event}", ROUTINE.get(record.event))

    def logged(self, event):
        """The fields of each line of the log with this event."""
        return [record.fields for record in self.records if record.event == event]

    def sent(self, verb):
        """The bodies of the requests with this verb."""
        return [body for each, body in self.requests if each == verb]

    def add(self, *payloads, **options):
        for payload in payloads:
            new = {"type": "mail", "payload": payload, "backoff": {"kind": "fixed", "seconds": 1000}, **options}
            self.ids += self.node.apply(enqueue.operation_of(json.dumps(new).encode())[0]).ids
        self.node.changed.set()

    def intervene(self, verb, job_id, **fields):
        """Change a job behind the back of the worker."""
        self.note(f"(another client: {verb} {job_id})")
        self.node.apply(VERBS[verb].of_one(json.dumps(fields).encode(), job_id).operation)

    def job(self, job_id):
        return json.loads(job.job_json(self.node.machine.state.jobs[job_id]))

    @property
    def statuses(self):
        return [self.job(job_id)["status"] for job_id in self.ids]

    async def send(self, request):
        """Respond in place of the worker's HTTP connections."""
        body, verb = json.loads(request.body or b"{}"), request.target.split("/", 2)[2]
        if not self.is_down:
            self.requests.append((verb, body))
            self._note_request(verb, body)
        await asyncio.sleep(DELAY_S + sum(s for part, s in self.delays_s.items() if part in request.target))
        if self.is_down:
            return NotSent("refused")
        return await self.proxy(request, partial(self._respond, verb, body))

    async def _respond(self, verb, body, request):
        headers = {"content-type": "application/json"}
        for part, (status, code, *detail) in self.refusals.items():
            if part in (request.body or request.target.encode()):
                return Response(status, headers, json.dumps({"code": code, "detail": "".join(detail)}).encode())
        if verb == "check-in":
            return Response(200, headers, json.dumps(self.node.advice | self.advice).encode())
        if respond := self.responses.get(verb.rpartition("/")[2].partition("?")[0]):
            return Response(200, headers, json.dumps(respond()).encode())
        if verb.isdigit():
            return Response(200, headers, json.dumps(self.job(int(verb))).encode())
        if verb == "dequeue" and "QUEUED" not in self.statuses:
            self.node.changed.clear()
            timer = self.loop.call_later(body.get("wait", 0), self.node.changed.set)
            await self.node.changed.wait()
            timer.cancel()
        status, answer = self.node.answer(request)
        if status == 200 and verb.endswith("/progress"):
            answer = json.dumps(self.job(int(verb.partition("/")[0]))).encode()
        return Response(status, {**headers, "x-cqueue-index": str(self.node.index)}, answer)

    def start(self, handler, entry=(), types=(), **settings):
        """Start the engine.

        entry: fields of the handler's `Entry`. types: {type: such fields}, for the types with an entry of their own.
        settings: fields of the `Plan` and of its `Settings`.
        """

        async def noted(held, context):
            self.note(f"(job {held.id} begins)")
            try:
                return await handler(held, context)
            finally:
                if context.reason:
                    self.note(f"(job {held.id} ends: {context.reason})")

        fields = {None: entry, **dict(types)}
        entries = {name: replace(Entry(noted, True, None), **dict(each)) for name, each in fields.items()}
        usual = Settings(lease_seconds=LEASE_S, concurrency=2, prefetch=0, grace_s=3, cleanup_s=1, log_jobs=False)
        changes = {name: settings.pop(name) for name in SETTINGS if name in settings}
        plan = Plan({"queues": ["default"], "lease_seconds": LEASE_S}, replace(usual, **changes), entries=entries)
        plan = replace(plan, **settings)
        self.client = client = WatchedClient("node", answer_s=2, codecs=plan.codecs)
        client._http, client._policy.clock = self, self.loop.time
        client.warn_of_mistyped = self._check_names
        self.keeper = Keeper(plan, self)
        self.engine = engine.Engine(plan, client, self.keeper)
        self.task = asyncio.create_task(self.engine.run())

    async def _check_names(self, queues):
        self.checked_queues += queues

    def start_forked(self, *arguments, **settings):
        """Start the engine of a forked process, which a new process can replace."""
        self.start(*arguments, replace=lambda: self.note("(a new process starts)") or True, **settings)

    def attempt(self, job_id):
        """The engine's record of a held job."""
        return next(attempt for attempt in self.engine._held if attempt.job.id == job_id)

    def notify(self, job_id, notice):
        """Leave a notice of the lease keeper about a held job."""
        attempt = self.attempt(job_id)
        self.keeper.held.answer(attempt.row, attempt.job.lease_token, notice)

    def block_loop(self, job_id):
        """Let the engine find that the handler of this job blocks the handlers' loop. None: no handler does."""
        blocking = job_id and self.attempt(job_id)
        self.engine._executors.coroutines.blocking = lambda: blocking

    async def exit(self):
        """Wait for the engine, and end its process with the handlers that still run. Returns the jobs' statuses."""
        await self.task
        self.has_exited = True
        self.keeper.settle()
        return self.statuses

    async def stop_after(self, seconds):
        """Stop the engine, and return the statuses of the jobs."""
        await asyncio.sleep(seconds)
        self.engine.stop()
        await self.task
        return self.statuses

    def leftovers(self):
        """What the stopped engine still keeps of its jobs."""
        running = self.engine
        held, limits = running._held, running._limits
        kept = {
            "held": list(held),
            "slots": held.table.rows - len(held._free) or any(held.table.states),
            "busy": running._executors.busy,
            "limited": running._executors.limited,
            "limits": [*limits._next, *limits._hanging, *limits._outlived],
            "telling": running._reporter._telling,
            "leases": [*running._leases._extending, *running._leases.warnings],
            "lines": running._leases.lines and running._leases.lines._lookups,
            "tasks": asyncio.all_tasks() - {asyncio.current_task()},
        }
        return {name: value for name, value in kept.items() if value}

    def __str__(self):
        runs = [list(alike) for _, alike in groupby(self.notes, key=lambda note: note[1])]
        return "\n".join(f"{run[0][0]:5.1f} {run[0][1]}" + (f" x{len(run)}" if run[1:] else "") for run in runs)


@contextmanager
def _without_garbage_collection():
    """A handler that an earlier test has abandoned logs a failure when it is collected. No timeline may show that."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def play(script, topics=()):
    """Run `await script(timeline)`, check that the engine has left nothing behind, and return the timeline's text."""

    async def run():
        timeline, logger = Timeline(topics), logging.getLogger("cqueue")
        logger.setLevel(logging.INFO)
        with (
            patch.object(logger, "handlers", [timeline]),
            patch("time.monotonic", timeline.loop.time),
            patch("cqueue.system.clock.monotonic", timeline.loop.time),
        ):
            async with asyncio.timeout(END_S):
                await script(timeline)
            await asyncio.sleep(0.01)
        assert timeline.has_exited or not timeline.leftovers(), timeline.leftovers()
        return str(timeline)

    random.seed(0)  # for the pauses of the client
    with (
        _without_garbage_collection(),
        patch.multiple(executors, LoopExecutor=Coroutines, ThreadExecutor=Functions),
        asyncio.Runner(loop_factory=VirtualLoop) as runner,
    ):
        return runner.run(run())


def played(*topics):
    """Turn a script into a test of its timeline, which shows these topics of the engine's routine."""

    def decorate(script):
        @wraps(script)
        def test(timeline, **arguments):
            assert play(partial(script, **arguments), topics) == timeline

        first, *others = signature(script).parameters.values()
        test.__signature__ = signature(script).replace(parameters=[first.replace(name="timeline"), *others])
        return test

    return decorate
