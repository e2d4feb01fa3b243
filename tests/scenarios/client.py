"""Does with the Python client what tests/scenarios/test_scenarios.py asks for: calls, or a worker that runs.

client.py call NODES SETTINGS         a line of JSON for each call on stdin, and for each outcome on stdout
client.py work NODES SETTINGS TYPES   runs a worker; TYPES has the actions of each handler
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from typing import Any, Final

import msgspec

from cqueue import Client, Context, Dead, Job, Retry, Worker
from cqueue.errors import CqueueError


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
    if isinstance(value, list):
        return [plain(each) for each in value]
    made = msgspec.to_builtins(value)
    return {**made, "payload_json": value.payload_json.decode()} if isinstance(value, Job) else made


def call(nodes: str, settings: dict[str, Any]) -> None:
    """Make the calls on stdin."""
    known: dict[str, Any] = {}
    with Client(nodes, **settings) as client:
        for line in sys.stdin:
            name, arguments, target = json.loads(line)
            options = arguments.pop() if arguments and isinstance(arguments[-1], dict) else {}
            options |= options.pop("next", {})
            try:
                result = getattr(client, name)(*resolve(arguments, known), **options)
                outcome = {"result": plain(result)}
                known[target] = result
            except CqueueError as error:
                outcome = {"error": type(error).__name__, "code": error.code}
            say(json.dumps(outcome))


def wait_for_stop(context: Context) -> None:
    """Wait until the handler has to stop, and print why."""
    context.cancelled.wait()
    say(context.reason)
    context.check()


def fail(error: Exception, *, when: bool = True) -> None:
    """Raise an exception."""
    if when:
        raise error


ACTIONS: Final[dict[str, Callable[[Any, Job, Context], Any]]] = {
    "pause": lambda value, _job, _context: time.sleep(value),
    "block": lambda value, _job, _context: time.sleep(value),
    "wait_for_stop": lambda _value, _job, context: wait_for_stop(context),
    "say": lambda value, _job, _context: say(value),
    "log": lambda value, _job, context: context.log(value),
    "progress": lambda value, _job, context: context.progress(*value),
    "step": lambda value, _job, context: context.step(value[0], lambda: context.log(value[0]) or value[1]),
    "sleep": lambda value, _job, context: context.sleep(*value),
    "wait_for": lambda value, _job, context: context.wait_for(*value),
    "parents": lambda _value, _job, context: [parent.result for parent in context.parents()],
    "echo": lambda _value, job, _context: job.payload,
    "return": lambda value, _job, _context: value,
    "retry": lambda value, _job, _context: fail(Retry(value, in_seconds=0)),
    "dead": lambda value, _job, _context: fail(Dead(value)),
    "throw": lambda value, job, _context: fail(TypeError(value), when=job.attempt == 1),
}
"""What a handler can do. It returns what the last one does."""


def handler_of(actions: list[dict[str, Any]]) -> Callable[[Job, Context], Any]:
    """A handler that does this."""

    def run(job: Job, context: Context) -> Any:
        result = None
        for [(action, value)] in (each.items() for each in actions):
            result = ACTIONS[action](value, job, context)
        return result

    return run


def work(nodes: str, settings: dict[str, Any], types: dict[str, list[dict[str, Any]]]) -> None:
    """Run a worker."""
    until_empty = settings.pop("until_empty")
    worker = Worker(nodes, **settings)
    for name, actions in types.items():
        worker.job(name)(handler_of(actions))
    worker.run(until_empty=until_empty)


if __name__ == "__main__":
    {"call": call, "work": work}[sys.argv[1]](sys.argv[2], *map(json.loads, sys.argv[3:]))
