"""Does with the Python client what test_shared_behaviour.py asks for: it makes calls, or runs a worker.

client.py call                        a line of JSON for each call on stdin, and for each outcome on stdout
client.py work NODES SETTINGS TYPES   runs a worker; TYPES has the actions of each handler
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from inspect import isawaitable
from itertools import count
from threading import Barrier, Event, Thread
from typing import Any, Final

import msgspec

from cqueue import AsyncClient, Cancelled, Client, Context, Dead, Job, Retry, Throttled, Worker
from cqueue.errors import CqueueError
from tests.harness.patches import patch

TENANT: Final[ContextVar[str | None]] = ContextVar("tenant", default=None)
TRIES: Final = count(1)
ERRORS: Final = {"type": TypeError, "range": ValueError}
REAL_TIME: Final = time.time
RUNNING: Final[set[int]] = set()
CALLED: Final[set[int]] = set()
CROWDED: Final = Event()
WORKERS: Final[list[Worker]] = []


def say(line: object) -> None:
    """Write a line to stdout."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def resolve(value: Any, known: dict[str, Any]) -> Any:
    """Replace `$name` by the outcome of that name."""
    if isinstance(value, str) and value.startswith("$"):
        return known[value[1:]]
    return [resolve(each, known) for each in value] if isinstance(value, list) else value


def plain(value: Any) -> Any:
    """A result as JSON, with the text of a job's payload."""
    if isinstance(value, list | Iterator):
        return [plain(each) for each in value]
    made = msgspec.to_builtins(value)
    return {**made, "payload_json": value.payload_json.decode()} if isinstance(value, Job) else made


def make_worker(**settings: Any) -> None:
    """Make a worker, which checks its settings."""
    Worker(**settings)


def register(handlers: list[list[str] | int], **options: Any) -> None:
    """Give a new worker a handler for each list of types. A number stands for a list of so many types."""
    worker = Worker()
    for types in handlers:
        names = [f"type{at}" for at in range(types)] if isinstance(types, int) else types
        worker.job(*names, **options)(lambda _job, _context: None)


class Listener(logging.Handler):
    """Passes the name of each event of the log to a function."""

    def __init__(self, listen: Callable[[str], None]) -> None:
        super().__init__()
        self._listen = listen
        logging.getLogger("cqueue").addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        """See `logging.Handler`."""
        logging.lastResort.handle(record)
        self._listen(record.event)


def hold_wall_clock(seconds: float | None) -> None:
    """Hold the wall clock at this time; None lets it go."""
    patch(time, time=REAL_TIME if seconds is None else lambda: seconds)


def outcome_of_error(error: BaseException) -> dict[str, Any]:
    """What a scenario sees of an error."""
    if isinstance(error, CqueueError):
        details = {"pointer": error.pointer, "request_id": error.request_id}
        return {"error": type(error).__name__, "code": error.code, "message": str(error), **details}
    if isinstance(error, asyncio.CancelledError):
        return {"code": "aborted"}
    return {"error": "invalid", "argument": str(error).partition(":")[0]}


def options_in(arguments: list[Any]) -> dict[str, Any]:
    """Remove the options from the arguments of a call, and return them."""
    options = arguments.pop() if arguments and isinstance(arguments[-1], dict) else {}
    return options | options.pop("next", {})


class Caller:
    """Makes the calls of one scenario after the other, which saves the start of a process for each."""

    def __init__(self) -> None:
        self._client = Client()
        self._async_client: AsyncClient | None = None
        self._known: dict[str, Any] = {}
        self._begun: list[list[asyncio.Task[Any]]] = []
        self._logged: list[str] = []
        Listener(self._logged.append)
        self._loop = asyncio.new_event_loop()
        Thread(target=self._loop.run_forever, daemon=True).start()

    def outcome_of(self, name: str, arguments: list[Any], target: str = "") -> dict[str, Any]:
        """The result or the error of a call. target: the name under which later calls get the result."""
        try:
            self._known[target] = result = self._call(name, arguments)
        except (CqueueError, TypeError, ValueError) as error:
            return outcome_of_error(error)
        return {"result": plain(result)}

    def _call(self, name: str, arguments: list[Any]) -> Any:
        if name == "together":
            return self._together(arguments)
        options = options_in(arguments)
        others = {
            "begin": lambda *calls: self._in_loop(self._begin(calls)),
            "end": lambda how: self._in_loop(self._end(how)),
            "output": self._output,
            "logged": lambda: self._logged,
            "wall_clock": hold_wall_clock,
            "answer_where": lambda which, *answer: self._client.answer_where(*answer, **which),
            "open": self._open,
            "open_with_variable": self._open_with_variable,
            "index": lambda: self._client.index,
            "make_worker": make_worker,
            "register": register,
            "run_without_handlers": lambda nodes: Worker(nodes).run(),
        }
        return (others.get(name) or getattr(self._client, name))(*resolve(arguments, self._known), **options)

    def _output(self, job: Any) -> dict[str, Any]:
        *events, end = self._client.output(job)
        chunks = [event.value for event in events if event.kind == "chunk"]
        return {"count": len(chunks), "text": " ".join(map(str, chunks))[:99], "status": end.status, "cut": end.cut}

    def _open(self, *nodes: str, **settings: Any) -> None:
        self._client.close()
        if self._async_client is not None:
            self._in_loop(self._async_client.close())
        self._logged.clear()
        self._client = Client(*nodes, **settings)
        self._async_client = AsyncClient(*nodes, **settings)

    def _in_loop(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _begin(self, calls: Sequence[list[Any]]) -> None:
        self._begun.append([])
        for name, arguments in calls:
            options = options_in(arguments)
            self._begun[-1].append(asyncio.create_task(getattr(self._async_client, name)(*arguments, **options)))

    async def _end(self, how: str) -> list[dict[str, Any]]:
        tasks = self._begun.pop()
        for task in tasks if how == "abort" else ():
            task.cancel()
        ended = await asyncio.gather(*tasks, return_exceptions=True)
        return [
            outcome_of_error(each) if isinstance(each, BaseException) else {"result": plain(each)} for each in ended
        ]

    def _open_with_variable(self, variable: str, *nodes: str) -> None:
        os.environ["CQUEUE_NODE"] = variable
        try:
            self._open(*nodes)
        finally:
            del os.environ["CQUEUE_NODE"]

    def _together(self, calls: list[list[Any]]) -> list[dict[str, Any]]:
        start = Barrier(len(calls))

        def run(call: list[Any]) -> dict[str, Any]:
            start.wait()
            return self.outcome_of(*call)

        with ThreadPoolExecutor(len(calls)) as pool:
            return list(pool.map(run, calls))


def call() -> None:
    """Make the calls on stdin."""
    caller = Caller()
    for line in sys.stdin:
        say(json.dumps(caller.outcome_of(*json.loads(line))))


def report_for_ever(context: Context) -> None:
    """Report progress until that raises."""
    while True:
        context.progress(1)
        time.sleep(0.02)


def circle() -> list[Any]:
    """A value that has no JSON."""
    value: list[Any] = []
    value.append(value)
    return value


def swap_tenant(name: str) -> str | None:
    """Set a variable of the context, and return what it was."""
    before = TENANT.get()
    TENANT.set(name)
    return before


def wait_for_stop(context: Context) -> None:
    """Wait until the handler has to stop, and print why."""
    try:
        context.cancelled.wait()
        context.check()
    finally:  # The worker may interrupt the handler before its check.
        say(context.reason)


def fail(error: Exception, *, when: bool = True) -> None:
    """Raise an exception."""
    if when:
        raise error


def caught(actions: list[dict[str, Any]], job: Job, context: Context) -> Any:
    """The result of these actions, or "caught" if one of them raises."""
    try:
        return perform(actions, job, context)
    except Exception:  # noqa: BLE001 - as many programs do
        return "caught"


def gather_texts(value: list[Any], context: Context) -> list[Any]:
    """The result or the text of the error of each child. value: the name, the children, and perhaps a timeout."""
    name, jobs, *timeout = value
    outcomes = context.gather(name, jobs, return_errors=True, timeout=timeout[0] if timeout else None)
    return [str(each) if isinstance(each, Dead) else each for each in outcomes]


def pass_on(name: str, child: Any, context: Context) -> str:
    """Pass the answer `name` through a step and a child, and return the child's result as a text."""
    value = context.step("copy", lambda answer: answer, context.wait_for(name))
    return str(context.gather("child", [{**child, "payload": value}])[0])


def step_of(value: list[Any], job: Job, context: Context) -> Any:
    """Run a step. value: its name, its actions, and perhaps its attempts and the seconds between them."""
    name, actions, *retries = value
    steps = context.retrying(retries[0], backoff={"seconds": retries[1]}) if retries else context
    return steps.step(name, perform, actions, job, context)


def loop_around(kinds: list[str], context: Context) -> list[Any]:
    """Call a step until it succeeds. Returns the kinds of its errors, and then how often its function has run."""

    def act() -> int:
        tries = next(TRIES)
        if tries <= len(kinds):
            raise ERRORS[kinds[tries - 1]]
        return tries

    course: list[Any] = []
    while True:
        try:
            return [*course, context.step("card", act)]
        except (TypeError, ValueError) as error:
            course.append("type" if isinstance(error, TypeError) else "range")
            context.sleep("pause", 0)


def nested(depth: int) -> list[Any]:
    """So many lists within each other."""
    return [nested(depth - 1)] if depth > 1 else []


def crowd(count: int, job: Job) -> int:
    """Wait until so many handlers have run at a time. Returns how many ran when this one began."""
    RUNNING.add(job.id)
    if (running := len(RUNNING)) >= count:
        CROWDED.set()
    CROWDED.wait()
    time.sleep(0.01)
    RUNNING.remove(job.id)
    return running


def first_and_later(value: list[Any], job: Job, context: Context) -> Any:
    """Do the first actions when the handler is first called for a job, and the second ones in later calls."""
    actions = value[job.id in CALLED]
    CALLED.add(job.id)
    return perform(actions, job, context)


def rethrow(value: list[Any], job: Job, context: Context) -> Any:
    """Do the first actions. If they raise, do the second ones, and then raise the error, or a `Retry` because of it."""
    first, second, how = value
    try:
        return perform(first, job, context)
    except TypeError as error:
        perform(second, job, context)
        if how == "retry":
            raise Retry from error
        if how == "throttled":
            raise Throttled(0.1) from None
        raise


ACTIONS: Final[dict[str, Callable[[Any, Job, Context], Any]]] = {
    "pause": lambda value, _job, _context: time.sleep(value),
    "block": lambda value, _job, _context: time.sleep(value),
    "wait_for_stop": lambda _value, _job, context: wait_for_stop(context),
    "wait_for_go": lambda _value, _job, _context: sys.stdin.readline(),
    "hang": lambda _value, _job, _context: Event().wait(),
    "stop_worker": lambda _value, _job, _context: WORKERS[0].stop(),
    "crowd": lambda value, job, _context: crowd(value, job),
    "first_and_later": first_and_later,
    "own_job": lambda _value, job, _context: job,
    "abort": lambda value, _job, _context: fail(Cancelled(value)),
    "fail": lambda value, _job, _context: fail(TypeError(value)),
    "rethrow": rethrow,
    "catch": caught,
    "many_steps": lambda value, _job, context: [context.step(f"row {at}", int) for at in range(value)],
    "each": lambda value, job, context: [perform([action], job, context) for action in value],
    "step_of": step_of,
    "retrying": lambda value, _job, context: context.retrying(**value).step("call", int),
    "loop_around": lambda value, _job, context: loop_around(value, context),
    "sleep_until": lambda value, _job, context: context.sleep_until(value[0], datetime.fromisoformat(value[1])),
    "wait_for_any": lambda value, _job, context: context.wait_for_any(*value),
    "log_if_last": lambda _value, _job, context: context.log("last" if context.is_last_attempt else "not last"),
    "log_long": lambda value, _job, context: context.log("\n".join(["x" * value[1]] * value[0])),
    "note_long": lambda value, _job, context: context.progress(1, "x" * value),
    "throw_long": lambda value, _job, _context: fail(ValueError("x" * value + "\ud800 the end")),
    "nested": lambda value, _job, _context: nested(value),
    "say": lambda value, _job, _context: say(value),
    "write": lambda value, _job, context: [context.write(chunk) for chunk in value] and None,
    "write_elsewhere": lambda value, _job, context: ThreadPoolExecutor().submit(context.write, value).result(),
    "write_for": lambda value, _job, context: context.write(value[0], step=value[1]),
    "write_attempt": lambda _value, job, context: context.write(job.attempt),
    "write_long": lambda value, _job, context: [context.write("x" * 9_997) for _ in range(value)] and None,
    "log": lambda value, _job, context: context.log(value),
    "progress": lambda value, _job, context: context.progress(*value),
    "step": lambda value, _job, context: context.step(value[0], lambda: context.log(value[0]) or value[1]),
    "sleep": lambda value, _job, context: context.sleep(*value),
    "wait_for": lambda value, _job, context: context.wait_for(*value),
    "parents": lambda _value, _job, context: [parent.result for parent in context.parents()],
    "gather": lambda value, _job, context: context.gather(*value),
    "gather_at_once": lambda value, _job, context: context.gather(*value[:2], at_once=value[2]),
    "gather_texts": lambda value, _job, context: gather_texts(value, context),
    "pass_on": lambda value, _job, context: pass_on(*value, context),
    "enqueue_next": lambda value, _job, context: context.enqueue_next(value),
    "report_for_ever": lambda _value, _job, context: report_for_ever(context),
    "tenant": lambda value, _job, _context: {"before": swap_tenant(value) or "none"},
    "text": lambda _value, job, _context: "x" * job.payload,
    "circle": lambda _value, _job, _context: circle(),
    "later": lambda value, _job, _context: fail(Retry("later", in_seconds=value)),
    "echo": lambda _value, job, _context: job.payload,
    "return": lambda value, _job, _context: value,
    "retry": lambda value, _job, _context: fail(Retry(value, in_seconds=0)),
    "fail_once": lambda value, job, _context: fail(TypeError(value), when=not job.steps),
    "throttled": lambda value, _job, _context: fail(Throttled(value)),
    "used": lambda value, _job, context: context.used(value),
    "dead": lambda value, _job, _context: fail(Dead(value)),
    "throw": lambda value, job, _context: fail(TypeError(value), when=job.attempt == 1),
}
"""What a handler can do. It returns what the last one does."""


def perform(actions: list[dict[str, Any]], job: Job, context: Context) -> Any:
    """Do these actions, and return the result of the last one."""
    result = None
    for [(action, value)] in (each.items() for each in actions):
        result = ACTIONS[action](value, job, context)
    return result


async def perform_async(actions: list[dict[str, Any]], job: Job, context: Context) -> Any:
    """Do these actions in an `async def` handler, which can also run `all` of several lists of actions, or `race` them.

    `set` and `until` name an event, with which one such branch waits for another.
    """
    events: dict[str, asyncio.Event] = defaultdict(asyncio.Event)

    async def each(actions: list[dict[str, Any]]) -> list[Any]:
        results = []
        for [(action, value)] in (one.items() for one in actions):
            result = awaited[action](value) if action in awaited else ACTIONS[action](value, job, context)
            results.append(await result if isawaitable(result) else result)
        return results

    async def run(actions: list[dict[str, Any]]) -> Any:
        return [None, *await each(actions)][-1]

    async def race(branches: list[list[dict[str, Any]]]) -> Any:
        tasks = [asyncio.create_task(run(branch)) for branch in branches]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task in done).result()

    awaited: dict[str, Callable[[Any], Any]] = {
        "all": lambda value: asyncio.gather(*map(run, value)),
        "race": race,
        "each": each,
        "step_of": lambda value: context.step_async(value[0], run, value[1]),
        "sleep": lambda value: context.sleep_async(*value),
        "wait_for": lambda value: context.wait_for_async(*value),
        "gather": lambda value: context.gather_async(*value),
        "pause": asyncio.sleep,
        "set": lambda value: events[value].set(),
        "until": lambda value: events[value].wait(),
    }
    return await run(actions)


def middleware_of(name: str) -> Callable[[Job, Context], Iterator[None]]:
    """Middleware that prints when it begins and ends, and makes the job of a `TypeError` dead, unless it is lenient."""

    def around(_job: Job, _context: Context) -> Iterator[None]:
        say(f"{name}:before")
        try:
            yield
        except TypeError as error:
            if name != "lenient":
                raise Dead(f"{name} has caught {error}") from None
        finally:
            say(f"{name}:after")

    return around


def work(nodes: str, settings: dict[str, Any], types: dict[str, list[dict[str, Any]]]) -> None:
    """Run a worker."""
    until_empty, middleware = settings.pop("until_empty"), settings.pop("middleware", [])
    limits, stopped_early = settings.pop("limits", {}), settings.pop("stopped_early", False)
    logs, log_throws = settings.pop("logs", []), settings.pop("log_throws", False)
    Listener(lambda event: event in logs and (say(event), fail(LookupError("no log"), when=log_throws)))
    worker = Worker(nodes, **settings)
    WORKERS.append(worker)
    for name in middleware:
        worker.middleware(middleware_of(name))
    for name, actions in types.items():
        names = [] if name == "*" else [name]
        has_branches = re.search('"(all|race)":', json.dumps(actions))
        worker.job(*names, timeout_s=limits.get(name))(partial(perform_async if has_branches else perform, actions))
    if stopped_early:
        worker.stop()
        worker.run()
        say("returned")
        sys.stdin.readline()
    worker.run(until_empty=until_empty)


if __name__ == "__main__":
    {"call": call, "work": work}[sys.argv[1]](*map(json.loads, sys.argv[2:]))
