"""Hints for names that cqueue does not know: typos, and the habits of other libraries. None of them is an alias.

These tables serve the HTTP API, Python and the commands. `make contract` copies them into the Node.js package.
Names are compared by their letters, so `max_attempts`, `maxAttempts` and `--max-attempts` are one name.
"""

import re
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from difflib import get_close_matches
from functools import WRAPPER_ASSIGNMENTS, wraps
from inspect import iscoroutinefunction, signature
from pathlib import Path
from typing import Any, Final, cast

SIMILARITY_MIN: Final = 0.75
"""From this `difflib` similarity on, a name counts as a typo of another name."""
NAME_CHARS_MAX: Final = 64
"""Only so many characters of a name are compared, because a request may have a huge name."""


def letters_of(name: str) -> str:
    """A name without its case and its separators."""
    return re.sub(r"[-_ ]", "", name[:NAME_CHARS_MAX]).lower()


def _by_letters(rows: Mapping[str, str]) -> dict[str, str]:
    return {letters_of(name): value for names, value in rows.items() for name in names.split()}


OURS: Final = _by_letters(
    {
        "type": "name types kind",
        "name task job_type task_name": "type",
        "data args kwargs arguments body params": "payload arguments",
        "timeout timeout_seconds time_limit soft_time_limit job_timeout": "timeout_s timeout_seconds timeout wait",
        "retry retries max_retries retry_limit attempts tries max_tries": "max_attempts",
        "autoretry_for dont_autoretry_for throws": "final",
        "default_retry_delay retry_delay retry_backoff retry_backoff_max retry_jitter min_backoff": "backoff",
        "delay countdown defer_by delay_ms": "delay_seconds seconds",
        "eta at defer_until start_after": "run_at",
        "expires ttl": "expires_in_seconds",
        "visibility_timeout lock_duration lease": "lease_seconds",
        "schedule crontab repeat pattern": "cron",
        "every interval run_every": "every_seconds",
        "tz": "time_zone",
        "headers meta metadata": "attributes",
        "task_id job_id unique": "unique_key",
        "link": "depends_on",
        "link_error": "on_failure",
        "routing_key exchange queue_name q": "queue queues",
        "state": "status",
        "threads workers c": "concurrency",
        "l": "log_level",
        "burst": "until_empty",
        "watch autoreload": "reload",
        "url broker host bind": "node addr",
    }
)
"""For a name of another library, our names with that meaning. The hint has the first one that is valid in its place."""

REMARKS: Final = _by_letters(
    {
        "retry retries max_retries retry_limit": "That number includes the first attempt.",
        "soft_time_limit": "With interrupt=True, the time limit raises an exception in the task.",
        "autoretry_for": "That option names the exceptions that are not retried.",
        "delay delay_ms": "Its unit is seconds.",
        "name": "If that name is data for the consumer, it belongs in the payload.",
    }
)
"""What differs between such a name and ours."""

INSTEAD: Final = _by_letters(
    {
        "bind": "use `context().job` to get the running job",
        "base": "use `@app.middleware` to run code before and after tasks",
        "retry_kwargs": "set max_attempts and backoff",
        "rate_limit limiter": "set rate_per_second for the queue, or give the jobs a shared_limit",
        "acks_late reject_on_worker_lost": "a job always runs again if its worker dies",
        "ignore_result track_started backend result_backend": "cqueue always stores a job's status and result",
        "result_ttl remove_on_complete remove_on_fail": "the queue's retention_seconds decides how long jobs are kept",
        "serializer pydantic": "arguments are always sent as JSON, and decoded according to their type annotations",
        "broker broker_url connection url host port": 'pass the address of a node first, such as "localhost:3000"',
        "include imports": "import the modules with your tasks in the module that the worker starts with",
        "a app": "name the app after the command, as in `cqueue worker shop.tasks:app`",
        "b beat": "schedules need no further process: give a task the option cron or every_seconds",
        "p pool": "a worker runs tasks in threads; set --concurrency or --processes",
    }
)
"""What replaces an option that has no counterpart."""

ATTRIBUTES: Final[Mapping[str, Mapping[str, str]]] = {
    "task": _by_letters(
        {
            "delay send defer kiq": "use task.enqueue(…), with the arguments of the function",
            "apply_async schedule send_with_options": "use task.using(delay_seconds=…).enqueue(…)",
            "apply call_local": "call the task like a function to run it here",
            "s si": "use task.call(…) to prepare a call for gather or enqueue_next",
            "retry": "raise cqueue.Retry, or any other exception",
            "configure": "use task.using(…) to change options, and pass the app to run_due",
            "request": "use cqueue.context().job",
            "async_result": "use task.handle(job_id)",
        }
    ),
    "handle": _by_letters(
        {
            "get get_result wait wait_result return_value": "use handle.result(), which waits for the result",
            "ready state successful failed get_status is_finished": "use handle.status()",
            "revoke abort": "use handle.cancel()",
            "task_id job_id": "use handle.id",
        }
    ),
    "app": _by_letters(
        {
            "actor job": "use @app.task",
            "periodic_task": "use @app.task(cron=…)",
            "enqueue send_task": "use task.enqueue(…), or app.client.enqueue(arguments, type=name) without the code",
            "enqueue_call": "use task.enqueue(…), with the arguments of the function",
            "enqueue_in": "use task.using(delay_seconds=…).enqueue(…)",
            "enqueue_at": "use task.using(run_at=…).enqueue(…)",
            "async_result fetch_job": "use task.handle(job_id), or app.client.get(job_id) without the task",
            "conf config_from_object": "pass the settings to App(…) and to @app.task(…)",
            "autodiscover_tasks": "import the modules with your tasks, or use App(django=True)",
            "run start worker_main": "use app.worker().run(), or the command `cqueue worker`",
        }
    ),
}
"""For each kind of object, what replaces the attributes that other libraries have."""

COMMANDS: Final = _by_letters(
    {
        "retry requeue": "redrive",
        "jobs ls search find": "list",
        "get result": "show",
        "workers": "consumers",
        "errors": "failures",
        "monitor": "top",
        "add call push-job": "enqueue",
        "delete rm empty": "purge",
        "stop": "pause",
        "start": "serve",
        "set": "configure",
        "info": "status",
        "beat scheduler": "schedule",
        "revoke": "cancel",
    }
)
"""Our commands, by their names in other tools."""

_ENQUEUE_PATHS: Final = re.compile(r"(/api)?(/queues?/[^/]+)?/(jobs?|tasks?|messages|enqueue|jobs/enqueue)/?")


def for_option(name: str, known: Iterable[str], *, is_about_tasks: bool = True) -> str:
    """The end of an error about an unknown option, such as "; did you mean priority?". It may be empty.

    is_about_tasks: whether `INSTEAD` applies. In a request, a name such as `url` is more likely data for a consumer.
    """
    letters, valid = letters_of(name), {letters_of(each): each for each in sorted(known)}
    for ours in map(letters_of, [name, *OURS.get(letters, "").split()]):
        if ours in valid:
            return f"; did you mean {valid[ours]}? {REMARKS.get(letters, '')}".rstrip()
    if letters in {"options", "opts"}:
        return "; give each option by itself, beside the others"
    if letters in INSTEAD and is_about_tasks:
        return f": {INSTEAD[letters]}"
    similar = get_close_matches(letters, valid, 1, SIMILARITY_MIN)
    return f"; did you mean {valid[similar[0]]}?" if similar else ""


def refuse_unknown(given: Iterable[str], known: Collection[str]) -> None:
    """Raise `TypeError` with a hint if one of the given options is not known."""
    for name in given:
        if name not in known:
            raise TypeError(f"there is no option {name}{for_option(name, known)}")


def for_keywords[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function, so that the error about an unknown keyword argument has a hint."""
    known = [name for name, each in signature(function).parameters.items() if each.kind is not each.VAR_POSITIONAL]

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            refuse_unknown(kwargs, known)
            return function(*args, **kwargs)
        finally:
            del kwargs  # They may have a token, which an error tracker would show among the variables.

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    wrapper = call_async if iscoroutinefunction(function) else call
    return cast("F", wraps(function, (*WRAPPER_ASSIGNMENTS, "__kwdefaults__"))(wrapper))


def for_attributes(kind: str) -> Callable[[object, str], Any]:
    """Make the `__getattr__` of a class, which gives the hints of `ATTRIBUTES[kind]`."""

    def missing(owner: object, name: str) -> Any:
        if hint := ATTRIBUTES[kind].get(letters_of(name)):
            raise AttributeError(f"{type(owner).__name__!r} object has no attribute {name!r}: {hint}", name="")
        return object.__getattribute__(owner, name)

    return missing


def for_call(name: str, options: Collection[str]) -> str:
    """The end of an error about a keyword argument that a task's function does not have. It may be empty.

    options: the options of jobs, which other libraries accept beside the arguments.
    """
    if name in {"args", "kwargs"}:
        return f"; instead of {name}=, pass the arguments as in a plain call: task.enqueue(1, b=2)"
    for ours in [name, *OURS.get(letters_of(name), "").split()]:
        if ours in options and ours != "type":
            return f"; if {name} is an option of the job, write task.using({ours}=…).enqueue(…)"
    return ""


def for_route(method: str, path: str) -> str:
    """The end of an error about an unknown path or method. It may be empty."""
    if method in {"POST", "PUT"} and _ENQUEUE_PATHS.fullmatch(path):
        return "; to add a job, send PUT /jobs/enqueue"
    return ""


def for_unreachable(url: str, *, is_late: bool = False) -> str:
    """What to do if the node at this URL does not respond. is_late: a request was sent, and has timed out."""
    if is_late:
        return "a node took the request, but did not respond in time: `cqueue status` shows slow links and disks"
    if url.startswith("https:"):
        return "check that a node runs at this address, and that CQUEUE_CA or ca_file names the CA of its certificate"
    host = url.partition("://")[2]
    if re.match(r"(localhost|127\.0\.0\.1):", host):
        return "start a node with `cqueue serve`, or name the address of your nodes in CQUEUE_NODE"
    if ":" in host:
        return "check the address, and that a node runs there"
    return f'an address usually has a port, as in {host}:3000; if {host} is the name of an app, write name="{host}"'


def for_import() -> list[str]:
    """Notes for the error of an import, about the program's files that hide a module of Python, as `queue.py` does."""
    hiding = [file for file in Path(sys.path[0]).glob("*.py") if file.stem in sys.stdlib_module_names]
    return [f"{file} hides Python's own module {file.stem}: rename that file" for file in hiding]
