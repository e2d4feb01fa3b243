"""Commands that read jobs: `cqueue show`, `log`, `list`, `explain`, `graph`, `stats` and `events`."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from cqueue import step_parts
from cqueue.cli import output
from cqueue.cli.client import NodeOptions, ask, change_options, connect, pages, read_options, with_body
from cqueue.cli.command import Command, number_option
from cqueue.cli.job_selection import (
    STATUSES,
    as_query,
    filter_options,
    id_argument,
    ids_argument,
    queue_option,
    status_option,
    types_option,
)
from cqueue.cli.workers.worker import app_option
from cqueue.client.explanations import READY, failing_text, why_waiting
from cqueue.client.job_fields import Job, OpenStep, Step
from cqueue.client.job_reader import DecodeError, codec_error_in
from cqueue.client.models import NODES_ATTEMPTS
from cqueue.client.requests import jobs, queries
from cqueue.client.values.envelopes import described, described_text, is_envelope
from cqueue.text.error_lines import failure_id, last_line

if TYPE_CHECKING:
    from cqueue.cli.output import Pairs
    from cqueue.client.codecs import Codecs
    from cqueue.client.models import Event, Explanation, Graph, Node

LIST_DEFAULT: Final = 50


def value_of(job: Job, name: str) -> Any:
    """A field of a job, or its raw JSON if Python cannot represent the value, such as `1e400`.

    Words such as "encrypted" stand for an encoded value.
    """
    try:
        return described(getattr(job, name))
    except DecodeError as error:
        return msgspec.Raw(error.raw)


STEP_BYTES_MAX: Final = 200
"""How many bytes of a value are shown for each step (stored intermediate result) of a job."""
_IN_LINES: Final = frozenset(("errors", "own_values", "parked", "progress", "step_errors", "steps", "tries", "waits"))
"""Fields of a job that `record_of` shows in lines of their own."""
_RECORD: Final = step_parts.at_end("hidden")
"""The steps that workers store for their own bookkeeping."""


def _shortened(value: bytes) -> msgspec.Raw | str:
    """Return the JSON value of a job's step for display, cut to `STEP_BYTES_MAX`. Only `--json` shows all of it."""
    if value.startswith(b'"$') and is_envelope(text := msgspec.json.decode(value)):
        return str(described(text))
    if len(value) <= STEP_BYTES_MAX:
        return msgspec.Raw(value)
    return f"{value[:STEP_BYTES_MAX].decode(errors='ignore')}… ({len(value):,} bytes; --json shows all)"


def record_of(job: Job, why: Explanation | None = None) -> Pairs:
    """The fields of a job for `output.record`, in the order of docs/reference/api/jobs.md.

    Most empty fields are left out.

    why: says why the job waits, and how far its children are.
    """
    gathers = why.gathers if why else {}
    # A wait for children without a timeout has no end that means anything to a person.
    gather_names = {(step.name,) for step in job.steps if step.has_children}
    endless = gather_names & {wait.names for wait in job.waits}
    waits = [wait for wait in job.waits if wait.names not in endless]
    hidden = _IN_LINES | ({"run_at"} if (job.waiting_for,) in endless else set())
    if output.for_person() and _may_get_more_attempts(job):
        hidden |= {"max_attempts"}
    values = {name: value_of(job, name) for name in job.__struct_fields__ if name not in hidden}
    kept = (values | {"status": _state_of(why) if why else job.status}).items()
    always = {"payload", "attempt", "priority"}
    pairs: Pairs = [(name, value) for name, value in kept if name in always or value not in (None, False, {}, ())]
    pairs += _tries_of(job)
    if job.parked is not None:
        pairs += [("parked", described_text(job.parked.reason)), ("parked since", job.parked.since)]
    pairs += _progress_of(job) + _steps_of(job, gathers) + _errors_of_steps(job) + _open_steps_of(job)
    if [wait.names for wait in waits] != [(job.waiting_for,)]:  # otherwise `waiting_for` and `run_at` say it all
        pairs += [(f"wait {' or '.join(wait.names)}", wait.until) for wait in waits]
    if why and why.failing_child:
        pairs.append(("held up by", failing_text(why.failing_child)))
    return pairs + _attempts_of(job)


def _may_get_more_attempts(job: Job) -> bool:
    """Whether `max_attempts` may be only the nodes' default, which a worker replaces at the job's first failure."""
    return job.max_attempts == NODES_ATTEMPTS and not job.errors and "max_attempts" not in job.own_values


def _progress_of(job: Job) -> Pairs:
    if job.progress is None:
        return []
    percent = "" if job.progress.percent is None else f"{job.progress.percent} % "
    text = f"{percent}{job.progress.note or ''}".strip()
    return [("progress", text)] if text else []


def _steps_of(job: Job, gathers: Mapping[str, object]) -> Pairs:
    pairs: Pairs = []
    for step in job.steps:
        if step.has_children:
            ids = ", ".join([f"{first} to {last}" if first < last else str(first) for first, last in step.value])
            pairs.append((f"children {step.name}", f"{gathers.get(step.name, '')} (jobs {ids})".strip()))
        elif step.message_id:
            pairs.append((f"{'message' if step.was_awaited else 'unread'} {step.name}", _shortened(step.value_json)))
        elif not output.for_person():
            pairs.append((f"step {step.name}", "timed out" if step.timed_out else _shortened(step.value_json)))
        elif step.timed_out:  # The queue stores a sleep like a wait without an answer, so these words fit both.
            pairs.append((f"wait {step.name.removesuffix(step_parts.TIMEOUT)}", "waited the full time"))
        elif not _RECORD.search(step.name):
            pairs.append((f"step {_with_duration(step)}", _shortened(step.value_json)))
    return pairs


def _with_duration(step: Step | OpenStep) -> str:
    """The name of a step, and on a terminal also how long the step has run."""
    if step.run_seconds is None or not output.for_person():
        return step.name
    return f"{step.name} ({step.run_seconds:,.1f} s)"


def _errors_of_steps(job: Job) -> Pairs:
    pairs: Pairs = []
    for each in job.step_errors:
        if isinstance(each.error, dict) and str(each.error.get("class")).endswith("FailedPositions"):
            name = _RECORD.sub("", each.name) if output.for_person() else each.name
            pairs.append((f"step {name}", each.error.get("message")))
        else:
            pairs.append((f"failed {each.name}", _shortened(msgspec.json.encode(each.error))))
    return pairs


def _open_steps_of(job: Job) -> Pairs:
    if job.tries is None:
        return []
    failed: Pairs = [("failed in step", _with_duration(step) + _try_of(job, step)) for step in job.tries.failed_steps]
    return [
        *failed,
        *((f"running step {step.name}{_try_of(job, step)} since", step.started_at) for step in job.tries.running_steps),
    ]


def _try_of(job: Job, step: OpenStep) -> str:
    """Words such as " (try 3)" for a running or failed step whose tries the job counts; otherwise ""."""
    errors = [each for each in job.step_errors if each.name == step.name]
    retried = next((each for each in errors if each.will_retry), None)
    if retried is None:
        return ""
    is_running = job.tries is not None and step in job.tries.running_steps
    return f" (try {retried.retries + is_running})"


def _tries_of(job: Job) -> Pairs:
    tries = job.tries
    if tries is None or (tries.running_steps and not tries.run_seconds):  # No run has ended yet.
        return []
    pairs: Pairs = [("run_seconds", f"at least {tries.run_seconds}" if tries.is_partial else tries.run_seconds)]
    return [*pairs, ("failing_since", tries.failing_since)] if tries.failing_since else pairs


def _attempts_of(job: Job) -> Pairs:
    """The failed attempts. A terminal shows only the newest of similar errors whole, and of the others one line."""
    newest = {failure_id(job.type, each.error): each for each in job.errors}
    pairs: Pairs = []
    for each in job.errors:
        is_newest = newest[failure_id(job.type, each.error)] is each
        text = described_text(each.error) if is_newest else _brief(each.error)
        pairs.append((f"attempt {each.attempt}", f"{each.event}: {text or 'no error text'}"))
    return pairs


def _state_of(why: Explanation) -> str:
    return output.state(why.status, why.reason or next(iter(why.reasons), None))


@click.command(
    cls=Command,
    examples=[
        ("cqueue show 17", "show a job"),
        ("cqueue show 17 --history", "show every change of a job"),
        ("cqueue show 17 --wait 60 --json | jq .result", "wait for a job and print its result"),
    ],
)
@ids_argument
@click.option("--history", is_flag=True, help="Show every change, oldest first.")
@click.option(
    "--wait", type=click.FloatRange(0), metavar="SECONDS", help="Wait up to this long until the job is finished."
)
@app_option
@output.header_option
@read_options
def show(
    nodes: NodeOptions,
    ids: list[int],
    wait: float | None,
    freshness: Any,
    *,
    codecs: Codecs | None,
    history: bool,
    as_json: bool,
) -> None:
    """Show jobs.

    Use - to read IDs from stdin.
    """
    with connect(nodes) as client:
        for position, job_id in enumerate(ids):
            call: Any = queries.get(job_id, **freshness) if wait is None else jobs.wait(job_id, wait)
            call = queries.history(job_id, **freshness) if history else call
            body, found = client.run(with_body(call))
            if codecs is not None:
                body, found = _decoded(codecs, body, found)
            if as_json:
                output.line(body)
                continue
            if position:
                output.echo()
            if history:
                rows = [(c.at, c.event, c.status, c.attempt, c.consumer, _brief(c.error)) for c in found.changes]
                output.table(("at", "event", "status", "attempt", "consumer", "error"), rows, wide="error")
            else:
                has_children = any(step.has_children for step in found.steps)
                needs_reason = has_children or (found.status == "SCHEDULED" and output.for_person())
                why = client.run(queries.explain(job_id, **freshness)) if needs_reason else None
                output.record(record_of(found, why))


def _decoded(codecs: Codecs, body: bytes, stored: Any) -> tuple[bytes, Any]:
    """Decode a response about a job, and the JSON of that. Raises `CodecError` if a value cannot be decoded."""
    found = codecs.decode_result(stored)
    if isinstance(found, Job) and (error := codec_error_in(found)):
        raise error
    fields = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
    decoded = msgspec.structs.asdict(found)
    changed = {name: decoded[name] for name, value in msgspec.structs.asdict(stored).items() if value != decoded[name]}
    return msgspec.json.encode(fields | changed), found


def _brief(error: str | None) -> str | None:
    """On a terminal, reduce an error, such as a traceback, to the line that names it. Otherwise keep all of it."""
    error = described_text(error)
    return last_line(error) if error and output.for_person() else error


@click.command(
    cls=Command,
    examples=[
        ("cqueue log 17", "print what the consumers of a job logged"),
        ("cqueue log 17 --json | jq -r '.lines[].text'", "print only the text of each line"),
    ],
)
@id_argument
@app_option
@output.header_option
@read_options
def log(nodes: NodeOptions, job_id: int, freshness: Any, *, codecs: Codecs | None, as_json: bool) -> None:
    """Print the log of a job.

    Prints a line for each log entry, oldest first: time, attempt, text.
    """
    with connect(nodes) as client:
        body, found = client.run(with_body(queries.log(job_id, **freshness)))
    if codecs is not None:
        body, found = _decoded(codecs, body, found)
    if as_json:
        output.line(body)
        return
    if found.forgotten:
        output.words(f"{found.forgotten:,} older lines are no longer kept")
    rows = ((line.at, line.attempt, described_text(line.text)) for line in found.lines)
    output.table(("at", "attempt", "text"), rows, wide="text")


@click.command(
    "list",
    cls=Command,
    examples=[
        ("cqueue list --queue mail --status DEAD", "list the 50 oldest dead jobs of a queue"),
        ("cqueue list --text 'order 4711' --newest", "find a job by its payload or an error"),
        ("cqueue list --status DEAD --errors", "show why jobs failed"),
        ("cqueue list --all --json | jq -c '{id, payload}'", "print all jobs, one per line"),
    ],
)
@filter_options
@number_option("--limit", "Maximum number of jobs.", LIST_DEFAULT, 1, metavar="N")
@click.option("--all", "everything", is_flag=True, help="List all jobs, without a limit.")
@click.option("--newest", is_flag=True, help="List the newest jobs first.")
@click.option("--errors", is_flag=True, help="Show the last error of each job instead of its payload.")
@click.option("--count", is_flag=True, help="Print only how many jobs there are, without a limit.")
@output.header_option
@read_options
def list_(
    nodes: NodeOptions,
    which: dict[str, Any],
    limit: int,
    freshness: Any,
    *,
    everything: bool,
    newest: bool,
    errors: bool,
    count: bool,
    as_json: bool,
) -> None:
    """List jobs, oldest first."""
    wanted: Any = as_query(which) | freshness | ({"order": "newest"} if newest else {})
    if errors:
        wanted["payload"] = False
    is_preview = output.for_person() and not (errors or as_json)
    if is_preview:  # only such a list says why a job is SCHEDULED
        wanted["preview"] = True
    columns = ("id", "status", "queue", "type", "attempt", "created", "error" if errors else "payload")
    last = _preview_of if is_preview else _error_of if errors else partial(value_of, name="payload")
    more = False
    with connect(nodes) as client:
        if count:
            matched = client.run(queries.count_jobs(**wanted))
            output.line({"matched": matched}) if as_json else output.echo(matched)
            return
        for raw, page in pages(client, queries.list_jobs, "jobs", None if everything else limit, **wanted):
            more = page.next is not None
            rows = (
                (j.id, output.state(j.status, j.reason), j.queue, j.type, j.attempt, j.created_at, last(j))
                for j in page.jobs
            )
            output.table(
                columns, rows, wide=columns[-1], minor=("created", "attempt", "queue"), json=raw if as_json else None
            )
    if more:
        output.words("more jobs match: use --limit N or --all")


def _error_of(job: Job) -> Any:
    """The main line of a job's newest error, which may be that of a step."""
    return (job.tries and job.tries.error) or value_of(job, "last_error")


def _preview_of(job: Job) -> Any:
    """The payload of a job in a list of previews, which has the start of its JSON."""
    try:
        return described(msgspec.json.decode(job.payload))
    except msgspec.DecodeError:  # the JSON is cut short
        start = job.payload.removeprefix('"').removesuffix("…")
        return described(start) if is_envelope(start) else job.payload


def _why_dead(job: Job) -> str:
    """The last error of a dead job, and the operator's next step."""
    error = last_line(described_text(job.errors[-1].error) or "") if job.errors else ""
    died = f"it died in attempt {job.attempt}: {error}" if error else f"it died in attempt {job.attempt}"
    if job.cleanup_id:
        return f"{died}; the clean-up job {job.cleanup_id} undoes its work, so enqueue a new job after a fix"
    names = {step.name for step in job.steps}
    handled = [name.removesuffix(step_parts.HANDLED) for name in names if name.endswith(step_parts.HANDLED)]
    if set(handled) - names:
        return f"{died}; other steps have followed that error, so read `cqueue show {job.id}` before a redrive"
    return f"{died}; after a fix, run `cqueue redrive {job.id}`"


def _why_of(found: Explanation, job: Job | None) -> str:
    """Why a job is not running, beginning with its running and failing steps."""
    why = why_waiting(found, job)
    if job is None:
        return why
    if found.status == "DEAD":
        why = _why_dead(job)
    messages = [step for step in job.steps if step.message_id]
    if unread := [step for step in messages if not step.was_awaited]:
        why += f"; unread messages: {len(unread)}"
    if job.tries is None:
        return why
    running = [f"the step {step.name}{_try_of(job, step)} is running" for step in job.tries.running_steps]
    failed = [f"its last attempt failed in the step {step.name}{_try_of(job, step)}" for step in job.tries.failed_steps]
    why = "; ".join([*running, *failed, why])
    if not job.tries.step:
        return why
    retry = f"the step {job.tries.step} has failed, and will be retried"
    waits_only_for_retry = found.reason == "step_retry" and len(found.reasons) == 1 and found.children is None
    return retry if waits_only_for_retry else f"{retry}; {why}"


def _needs_its_job(found: Explanation) -> bool:
    """Whether an explanation names the job's type, queue, key, limit, step or unread messages."""
    reasons = {*READY, "order", "key_paused", "asleep", "children", "held", "backing_off"}
    return not reasons.isdisjoint(found.reasons) or found.status in {"DEAD", "CANCELLED"}


@click.command(cls=Command, examples=[("cqueue explain 17", "show why job 17 is not running, and until when")])
@ids_argument
@app_option
@output.header_option
@read_options
def explain(nodes: NodeOptions, ids: list[int], freshness: Any, *, codecs: Codecs | None, as_json: bool) -> None:
    """Explain why jobs are not running, or where in their code they are.

    Use - to read IDs from stdin.
    """
    with connect(nodes) as client:
        found = [client.run(with_body(queries.explain(job_id, **freshness))) for job_id in ids]
        if codecs is not None:
            found = [_decoded(codecs, body, each) for body, each in found]
        named = [each.id for _, each in found if _needs_its_job(each)]
        jobs = {} if as_json else {job_id: client.run(queries.get(job_id, **freshness)) for job_id in named}
    rows = ((it.id, _state_of(it), _why_of(it, jobs.get(it.id)) + _location_in_row(it), it.until) for _, it in found)
    output.table(
        ("id", "status", "why", "until"), rows, wide="why", json=[body for body, _ in found] if as_json else None
    )
    if output.for_person() and not as_json:
        for _, each in found:
            _print_location(each)


def _location_in_row(found: Explanation) -> str:
    """A pipe gets one line for each job, so the frames follow the reasons there."""
    if found.location is None or output.for_person():
        return ""
    return f"; {found.location.age_seconds:.0f} s ago it was here:\n{described_text(found.location.frames)}"


def _print_location(found: Explanation) -> None:
    if found.location is not None:
        output.echo(f"\nJob {found.id} was here {found.location.age_seconds:.0f} s ago:")
        for line in str(described_text(found.location.frames)).split("\n"):
            output.echo(output.shown(line))


@click.command(
    cls=Command,
    examples=[
        ("cqueue stats", "count all jobs"),
        ("cqueue stats --header > jobs.tsv", "save the counts, with the names of the columns"),
    ],
)
@output.header_option
@read_options
def stats(nodes: NodeOptions, freshness: Any, *, as_json: bool) -> None:
    """Count jobs by queue and status."""
    found = ask(nodes, queries.stats(**freshness), as_json=as_json)
    if found is None:
        return
    counts: list[tuple[str, Mapping[Any, int]]] = [*sorted(found.queues.items()), ("total", found.jobs)]
    columns: Mapping[str, Sequence[str]] = {status.lower(): (status,) for status in STATUSES}
    if output.for_person():
        # Names need the room: leave out statuses without jobs, and if there are many, count some together.
        totals = counts[-1][1]
        columns = {name: of for name, of in columns.items() if any(map(totals.get, of))}
        longest = min(max(len(name) for name, _ in counts), _NAME_WIDTH)
        if longest + sum(len(name) + 2 for name in columns) > output.console().width:
            columns = _FEWER
    rows = []
    for name, of in counts:
        sums = [sum(of.get(status, 0) for status in each) for each in columns.values()]
        rows.append((name, *sums))
    output.table(("queue", *columns), rows, wide="queue")


_NAME_WIDTH: Final = 32
_FEWER: Final[Mapping[str, Sequence[str]]] = {
    "waiting": ("QUEUED", "SCHEDULED", "BLOCKED"),
    "in progress": ("IN_PROGRESS",),
    "dead": ("DEAD",),
    "finished": ("CONCLUDED", "CANCELLED", "EXPIRED"),
}
"""The columns of `stats` on a narrow terminal."""


@click.command(
    cls=Command,
    examples=[
        ("cqueue events --queue mail", "follow the changes in a queue from now on"),
        ("cqueue events --after 0.0 --job 17 --json", "print the past changes of a job, then follow new ones"),
    ],
)
@click.option("--after", metavar="PLACE", help="Start after this event; 0.0 starts with the oldest stored event.")
@queue_option
@types_option
@status_option("status", "Only changes to this status")
@click.option("--job", type=int, metavar="ID", help="Only this job.")
@change_options
def events(nodes: NodeOptions, *, as_json: bool, **wanted: Any) -> None:
    """Follow the changes of jobs until Ctrl-C.

    Prints a line for each change: place, time, job, event, status, queue, type, error. The place is the position in the
    stream of changes: pass it to --after to continue after that change.
    """
    given: Any = {name: list(value) if isinstance(value, tuple) else value for name, value in wanted.items() if value}
    console = output.console() if output.for_person() else None
    with connect(nodes) as client, closing(client.events(**as_query(given))) as found:  # type: ignore[type-var]
        for event in found:
            if as_json:
                output.line(_as_json(event))
                continue
            error = _brief(event.error)
            fields = (event.place, event.at, event.id, event.event, event.status, event.queue, event.type, error)
            if console is None:
                output.echo("\t".join(map(output.shown, fields)))
            else:
                console.print(output.aligned(fields, (10, 20, 7, 12, 11, 12)))


def _as_json(event: Event) -> dict[str, Any]:
    """Convert an event to the HTTP API's JSON fields, plus `place`: its stream position, the API's event id."""
    time = event.at.astimezone(UTC).replace(tzinfo=None).isoformat(timespec="milliseconds") + "Z"
    fields = {"place": event.place, **{name: getattr(event, name) for name in event.__struct_fields__[:-1]}, "at": time}
    return {name: value for name, value in fields.items() if value not in (None, 0)}


@click.command(
    cls=Command,
    examples=[
        ("cqueue graph 17", "show all jobs connected to job 17"),
        ("cqueue graph 17 --json | jq '.jobs[] | select(.status == \"DEAD\")'", "print the dead jobs of a graph"),
    ],
)
@id_argument
@output.header_option
@read_options
def graph(nodes: NodeOptions, job_id: int, freshness: Any, *, as_json: bool) -> None:
    """Show a job and all jobs connected to it as dependents or children, as a tree.

    Each job is below its parent and below every job that it depends on; its own subtree is shown only once. Without a
    terminal, prints a line for each job: id, status, type, queue, and the IDs that it depends on. If there are
    children, each line also has the ID of the job's parent, and the progress of the job's own children.
    """
    found = ask(nodes, queries.graph(job_id, **freshness), as_json=as_json)
    if found is None:
        return
    if output.for_person():
        for guides, node, is_shown in tree_of(found):
            texts = (
                node.type,
                output.state(node.status, node.reason),
                *([str(node.children)] if node.children else []),
            )
            output.branch(guides, node.id, () if is_shown else texts, is_marked=node.id == job_id)
    else:
        has_children = any(node.parent_id or node.children for node in found.jobs)
        columns = ("id", "status", "type", "queue", "depends on", *(("parent", "children") if has_children else ()))
        output.table(columns, [_row_of(node)[: len(columns)] for node in found.jobs])
    if not found.complete:
        output.words("the graph is truncated: only the nearest jobs are shown")


def _row_of(node: Node) -> tuple[Any, ...]:
    depends_on = ",".join(map(str, node.depends_on))
    return node.id, node.status, node.type, node.queue, depends_on, node.parent_id, node.children and str(node.children)


def _above(node: Node) -> set[int]:
    """The ids of the jobs directly above `node` in the printed tree: its parent and the jobs that it depends on."""
    return {*node.depends_on, *([node.parent_id] if node.parent_id else [])}


def tree_of(graph: Graph) -> Iterator[tuple[str, Node, bool]]:
    """Yield the lines of the tree: line-drawing prefix, job, and whether the job was already shown."""
    nodes = {node.id: node for node in graph.jobs}
    below: dict[int, list[int]] = {}
    for node in graph.jobs:
        for parent_id in _above(node):
            below.setdefault(parent_id, []).append(node.id)
    shown: set[int] = set()
    roots = [node.id for node in graph.jobs if nodes.keys().isdisjoint(_above(node))]
    # Not recursive: a chain of jobs may exceed Python's recursion limit.
    coming = [(job_id, "", "") for job_id in reversed(roots)]
    while coming:
        job_id, guides, guides_below = coming.pop()
        yield guides, nodes[job_id], job_id in shown
        if job_id not in shown:
            shown.add(job_id)
            children = below.get(job_id, [])
            for child_id in reversed(children):
                is_last = child_id == children[-1]
                before, after = ("└─ ", "   ") if is_last else ("├─ ", "│  ")
                coming.append((child_id, guides_below + before, guides_below + after))
