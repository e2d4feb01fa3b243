"""Commands that report current and recent activity: `cqueue status`, `history`, `failures` and `consumers`."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, ask, connect, items_of, pages, read_options, with_body
from cqueue.cli.command import Command, number_option
from cqueue.cli.job_selection import queue_option
from cqueue.cli.show import LIMITS, LIST_DEFAULT
from cqueue.client import queries
from cqueue.errors import Refused

if TYPE_CHECKING:
    from cqueue.client.models import Attention, Failing, Failure, FailurePage, Figures, Shared, StatusReport, Times
    from cqueue.client.sync_client import Client


@click.command(
    cls=Command,
    examples=[
        ("cqueue status", "show what fails now, since when, and what the failed jobs share"),
        ("cqueue status --json | jq '.failing | length'", "print how many queues fail"),
    ],
)
@read_options
def status(nodes: NodeOptions, freshness: Any, *, as_json: bool) -> None:
    """Show which queues fail now, which need attention, and which limits are near, in all clusters."""
    found = ask(nodes, queries.status(**freshness), as_json=as_json)
    if found is not None:
        output.echo("\n".join(_lines(found)))


def _lines(found: StatusReport) -> Iterator[str]:
    """Yield the lines that `cqueue status` prints, worded like the web UI."""
    yield _title(found)
    for cluster in found.clusters:
        if cluster.problem:
            yield f"  cluster {cluster.name}: {output.shown(cluster.problem)}"
    for near in found.limits:
        name = f"quota {near.pattern}" if near.pattern else f"limit {near.limit}"
        yield f"  {_named(name, near.cluster)}: {near.used:,} of {near.allowed:,} used"
        if near.largest:
            largest = [f"{output.shown(queue)} ({output.size(taken)})" for queue, taken in near.largest.items()]
            yield f"    most bytes in {', '.join(largest)}"
    for failing in found.failing:
        yield from _lines_of_failing(failing, is_partial=found.is_partial)
    names = {(failing.queue, failing.cluster) for failing in found.failing}
    for one in found.attention:
        if (one.queue, one.cluster) not in names:
            yield from _lines_of_attention(one)


def _lines_of_failing(failing: Failing, *, is_partial: bool) -> Iterator[str]:
    dead = f", {failing.dead:,}{'+' * is_partial} dead" if failing.dead else ""
    yield f"  {_named(failing.queue, failing.cluster)} {_about(failing)}{dead}"
    if failing.jobs:
        yield f"    {output.shown(failing.error) or 'no error text'}"
    elif not is_partial:
        yield "    each job that failed has since succeeded, or was cancelled or deleted"
    if failing.dead:
        yield _list_errors(failing, "--died-from", _exact(failing.since))
    elif failing.failure:
        yield _list_errors(failing, "--failure", failing.failure)


def _lines_of_attention(one: Attention) -> Iterator[str]:
    reasons = "; ".join(_REASONS[reason](one) for reason in one.reasons if reason in _REASONS)
    yield f"  {_named(one.queue, one.cluster)} {reasons}"
    if one.dead and one.since:
        yield _list_errors(one, "--died-from", _exact(one.since))
    if one.expired:
        yield f"    {_command(one.cluster, 'list', '--queue', one.queue, '--status', 'EXPIRED')}"
    if one.parent_failed:
        yield f"    {_command(one.cluster, 'list', '--queue', one.queue, '--parent-failed')}"


def _list_errors(one: Failing | Attention, *selection: str) -> str:
    """An indented line that suggests a `cqueue list --errors` command for the queue of `one`, with `selection`."""
    return f"    {_command(one.cluster, 'list', '--errors', '--queue', one.queue, *selection)}"


def _exact(time: datetime) -> str:
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _named(name: str, cluster: str | None) -> str:
    return output.shown(name) + (f" ({cluster})" if cluster else "")


def _command(cluster: str | None, *words: str) -> str:
    """Build a `cqueue` command line to suggest, with the connection options that the user typed, and `--cluster`."""
    context = click.get_current_context()
    for parameter in context.command.params:
        is_given = context.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE
        if is_given and parameter.name in _TO_REACH_NODES:
            words += (parameter.opts[0], str(context.params[parameter.name]))
    return output.shown(shlex.join(["cqueue", *words, *(("--cluster", cluster) if cluster else ())]))


def _title(found: StatusReport) -> str:
    if found.failing:
        others = len(found.failing) - 1
        more = f" and {others} other{'s' * (others > 1)}" if others else ""
        return f"Failing now: {output.shown(found.failing[0].queue)}{more}"
    if silent := [cluster.name for cluster in found.clusters if cluster.problem]:
        return f"No status of the cluster {silent[0]}"
    if found.limits:
        fullest = found.limits[0]
        return f"{'Full' if fullest.used >= fullest.allowed else 'Nearly full'}: {fullest.limit.replace('_', ' ')}"
    if found.refused:
        return f"Requests were just refused: {found.refused}"
    return _title_without_failures(found)


def _title_without_failures(found: StatusReport) -> str:
    if not found.total:
        return "No queues yet"
    if found.attention:
        return "No queue fails now"
    if found.clusters:
        return f"All queues of {' and '.join(cluster.name for cluster in found.clusters)} are well"
    return "The queue is well" if found.total == 1 else f"All {found.total:,} queues are well"


def _about(failing: Failing) -> str:
    """Describe the failures of a queue, as in `since 13:42, 1.7 a second, all with the tag release:2.41.0`."""
    per_second = failing.per_second
    rate = f"{per_second:.0f}" if per_second >= 10 else f"{per_second:.{2 if per_second < 0.1 else 1}f}"  # noqa: PLR2004
    parts = f"since {_clock(failing.since)}", f"{rate} a second", _shared(failing, failing.jobs)
    return ", ".join(filter(None, parts))


def _shared(found: Shared, jobs: int) -> str:
    """Name the tags and consumers typical of the failed jobs, as in `all with the tag release:2.41.0`, or return ""."""

    def some(number: int) -> str:
        return "all" if number == jobs else f"{number:,} of {jobs:,}"

    tags = [f"{some(number)} with the tag {output.shown(tag)}" for tag, number in found.tags.items()]
    return ", ".join([*tags, *(f"{some(number)} by {output.shown(name)}" for name, number in found.consumers.items())])


def _clock(at: datetime) -> str:
    """Format a time in the local time zone, with the date unless it is today."""
    local = at.astimezone()
    return f"{local:%H:%M}" if local.date() == datetime.now().astimezone().date() else f"{local:%Y-%m-%d %H:%M}"


def _jobs(number: int) -> str:
    return f"{number:,} job{'s' * (number != 1)}"


def _died(one: Attention) -> str:
    return f"{_jobs(one.dead)} died{f' since {_clock(one.since)}' if one.since else ''}"


def _expired(one: Attention) -> str:
    last = f", the last at {_clock(one.expired_at)}" if one.expired_at else ""
    return f"{_jobs(one.expired) if one.expired else 'jobs'} expired{last}"


def _limited(one: Attention) -> str:
    ends = [
        f"{LIMITS.get(name, name)}{f', until {_exact(end)}' if end else ''}" for name, end in one.limited_by.items()
    ]
    return f"the oldest job is held back: {'; '.join(ends)}"


_TO_REACH_NODES: Final = frozenset(("urls", "token_file", "ca", "cert", "key"))
"""The connection options that are copied from the running command into a command that it suggests."""
_REASONS: Final[Mapping[str, Callable[[Attention], str]]] = {
    "dead": _died,
    "expired": _expired,
    "parent_failed": lambda one: f"{_jobs(one.parent_failed)} blocked by a parent that has failed",
    "full": lambda one: f"full: {_jobs(one.depth)} waiting",
    "nearly_full": lambda one: f"nearly full: {_jobs(one.depth)} waiting",
    "paused": lambda one: f"paused, {_jobs(one.depth)} waiting",
    "late": lambda one: f"the oldest job waits for {output.age(one.oldest_age_seconds or 0)}",
    "limited": _limited,
    "no_consumer": lambda one: f"{_jobs(one.ready)} ready, and no consumer has taken one for a minute",
}


_FIGURES: Final = ("enqueued", "concluded", "failed", "dead", "depth", "wait", "wait p95", "run", "run p95")
_type_option: Final = click.option("--type", metavar="NAME", help="Only jobs of this type.")


@click.command(
    cls=Command,
    examples=[
        ("cqueue history --queue mail", "show the last hour of a queue, minute by minute"),
        ("cqueue history --range day --by type", "show which types failed most today"),
    ],
)
@click.option(
    "--range",
    "over",
    type=click.Choice(["hour", "day"]),
    default="hour",
    show_default=True,
    help="The last hour by minute, or the last day by half hour.",
)
@queue_option
@_type_option
@click.option("--by", type=click.Choice(["queue", "type"]), help="Show the sums of each queue or type instead.")
@output.header_option
@read_options
def history(nodes: NodeOptions, over: str, freshness: Any, *, as_json: bool, **which: str | None) -> None:
    """Show how many jobs were enqueued, concluded and so on, and how long they took.

    `wait` is how long jobs were ready before they ran, and `run` is how long they ran. Both are in seconds, as the
    median and the 95th percentile.
    """
    given: Any = {"range": over, **{name: value for name, value in which.items() if value is not None}, **freshness}
    with connect(nodes) as client:
        body, found = client.run(with_body(queries.queue_history(**given)))
    by = which["by"]
    if by is not None:
        rows = [(getattr(each, by) or "(others)", *_figures(each)) for each in found.series]
        output.table((by, *_FIGURES), rows, wide=by, json=items_of(body, "series") if as_json else None)
        return
    buckets = [(bucket.at, *_figures(bucket)) for bucket in found.buckets]
    first = next((at for at, bucket in enumerate(found.buckets) if any(_counts(bucket))), len(buckets) - 1)
    output.table(("from", *_FIGURES), buckets[first:], json=items_of(body, "buckets") if as_json else None)


def _counts(figures: Figures) -> tuple[int, ...]:
    return figures.enqueued, figures.concluded, figures.failed, figures.dead, figures.depth


def _figures(figures: Figures) -> tuple[object, ...]:
    """The cells of a row of `cqueue history`, in the order of `_FIGURES`: job counts, wait times and run times."""
    return (*_counts(figures), *_seconds(figures.wait_seconds), *_seconds(figures.run_seconds))


def _seconds(times: Times | None) -> tuple[float | None, float | None]:
    return (None, None) if times is None else (times.median, times.p95)


@click.command(
    cls=Command,
    examples=[
        ("cqueue failures", "show the most recent errors, each once"),
        ("cqueue failures --queue mail --frequent", "show the most frequent errors of a queue"),
    ],
)
@queue_option
@_type_option
@click.option("--frequent", is_flag=True, help="Show the most frequent ones first, not those that fail now.")
@number_option("--limit", "Maximum number.", LIST_DEFAULT, 1, metavar="N")
@output.header_option
@read_options
def failures(
    nodes: NodeOptions, limit: int, freshness: Any, *, frequent: bool, as_json: bool, **which: str | None
) -> None:
    """List failed attempts, grouped by type and error.

    Errors that differ only in ids, numbers and other values are one group. On a terminal, groups with recent failures
    come first, and each shows how many of its jobs are still dead. Otherwise prints a line for each group, the most
    recent first: attempts, deaths, time, type, newest job, error, ID.
    """
    given: Any = {name: value for name, value in which.items() if value is not None}
    order = "frequent" if frequent else "recent"
    columns = ("attempts", "dead", "last", "type", "job", "error", "id")
    with connect(nodes) as client:
        if output.for_person() and not as_json:
            found = [each for _, page in _groups(client, order, **given, **freshness) for each in page.failures]
            _print(found if frequent else sorted(found, key=_failing_first), limit, nodes.cluster, which["queue"])
            return
        for raw, page in pages(client, queries.failures, "failures", limit, order=order, **given, **freshness):
            rows = [
                (each.attempts, each.dead, each.last_at, each.type, each.jobs[0], each.error or "(no text)", each.id)
                for each in page.failures
            ]
            output.table(columns, rows, wide="error", json=raw if as_json else None)


def _groups(client: Client, order: str, **which: Any) -> Iterator[tuple[object, FailurePage]]:
    """Yield all pages of failure groups, with current counts of their jobs unless the node is too old to have them."""
    try:
        yield from pages(client, queries.failures, "failures", order=order, now=True, **which)
    except Refused as error:
        if error.code != "invalid_field":
            raise
        yield from pages(client, queries.failures, "failures", order=order, **which)


_LATELY_MINUTES: Final = 10
_QUEUES_SHOWN_MAX: Final = 3


def _failing_first(group: Failure) -> tuple[float, ...]:
    """Sort key as in the web UI: most failures in the last ten minutes, then most dead jobs, then latest failure."""
    now = group.now
    if now is None:
        return 0, 0, -group.last_at.timestamp()
    return -sum(now.minutes[-_LATELY_MINUTES:]), -now.dead - now.dead_letters, -group.last_at.timestamp()


def _print(groups: Sequence[Failure], limit: int, cluster: str | None, queue: str | None) -> None:
    """Print up to `limit` failure groups for a terminal, each with its error and a command that retries its jobs.

    `cluster` and `queue` are the user's `--cluster` and `--queue`, which that command repeats.
    """
    now = datetime.now(UTC)
    for position, group in enumerate(groups[:limit]):
        if position:
            output.echo()
        output.echo(output.shown(group.error) or "no error text")
        about = [f"{output.shown(group.type)} in {output.shown(output.first(group.queues, _QUEUES_SHOWN_MAX))}"]
        if group.now is not None:
            about += [f"{group.now.dead:,} dead"] if group.now.dead else []
            about += [f"{group.now.dead_letters:,} dead letters"] if group.now.dead_letters else []
        about.append(f"{group.attempts:,} failed attempt{'s' * (group.attempts != 1)}")
        about.append(f"last {output.age(max((now - group.last_at).total_seconds(), 0))} ago")
        if group.now is not None and (common := _shared(group.now, group.now.jobs)):
            about.append(common)
        output.echo(f"  {', '.join(about)}")
        retry = _command(cluster, "redrive", "--failure", group.id, *(("--queue", queue) if queue else ()))
        output.echo(f"  newest job {group.jobs[0]}; {retry}")


@click.command(cls=Command, examples=[("cqueue consumers", "show who holds jobs, and who waits for some")])
@output.header_option
@read_options
def consumers(nodes: NodeOptions, freshness: Any, *, as_json: bool) -> None:
    """List consumers: those that have held a job for the longest time first, then those that wait for one."""
    with connect(nodes) as client:
        body, found = client.run(with_body(queries.consumers(**freshness)))
    now = datetime.now(UTC)
    rows = [
        (
            each.name or "(no name)",
            each.in_progress,
            None if each.since is None else max(now - each.since, timedelta(0)),
            each.concluded,
            each.failed,
            each.last_seen_at,
            output.first(each.queues, _QUEUES_SHOWN_MAX),
            output.first(each.waits_in, _QUEUES_SHOWN_MAX),
        )
        for each in found.consumers
    ]
    columns = ("consumer", "holds", "for", "concluded", "failed", "last seen", "queues", "waits in")
    output.table(columns, rows, wide="consumer", json=items_of(body, "consumers") if as_json else None)
