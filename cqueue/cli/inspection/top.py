"""`cqueue top`: a full-screen view of nodes, queues and failures, refreshed at an interval.

It only reads. Rates are computed here, from the change of the totals between two samples. rich is optional and slow to
import, so it is imported only when something is drawn.
"""

import re
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, change_options, connect
from cqueue.cli.command import Command, number_option
from cqueue.client.extras import explain_old, require
from cqueue.errors import CqueueError, Refused
from cqueue.system import terminal
from cqueue.text.formatting import escaped

if TYPE_CHECKING:
    from rich.console import ConsoleDimensions, Group, RenderableType
    from rich.table import Table

    from cqueue.client.models import Cluster, Failure, Queue
    from cqueue.client.sync_client import Client

_COUNTED: Final = ("enqueued", "dequeued", "concluded", "failed")
"""The counters of a queue for which a rate per second is computed."""
_FAILURES_MAX: Final = 5


_Cell = str | tuple[str | tuple[str, str], ...]
"""The content of a table cell: a string, or a tuple whose parts are strings or (text, style) pairs."""


class Sample(NamedTuple):
    """The state of the cluster and its queues at one refresh.

    at_s: when the sample was taken, in monotonic seconds.
    rates: for each queue, how often per second each event, such as `enqueued`, occurred since the previous sample.
    failures: the most recent groups of failed attempts.
    """

    at_s: float
    cluster: Cluster
    queues: Sequence[Queue]
    rates: Mapping[str, Mapping[str, float]]
    failures: Sequence[Failure]


def take_sample(client: Client, before: Sample | None) -> Sample:
    """Fetch the state of the cluster and all queues. Rates cover the time since `before`, and are empty without it.

    Raises:
        CqueueError: no node responds.
    """
    cluster, queues = client.cluster(), list(client.iter_queues())
    now_s = time.monotonic()
    rates: dict[str, Mapping[str, float]] = {}
    if before is not None:
        seconds = max(now_s - before.at_s, 0.001)
        earlier = {queue.name: queue.totals for queue in before.queues}
        for queue in queues:
            totals = earlier.get(queue.name, {})
            rates[queue.name] = {
                event: max(queue.totals.get(event, 0) - totals.get(event, 0), 0) / seconds for event in _COUNTED
            }
    return Sample(now_s, cluster, queues, rates, client.failures(limit=_FAILURES_MAX).failures)


def _without_queues(client: Client, before: Sample | None) -> Sample | None:
    """Return the sample to show after a failed refresh: normally the previous sample, `before`.

    If a node answers but knows no leader, return a sample without queues, because their figures may be long outdated.
    """
    try:
        cluster = client.cluster()
    except CqueueError:
        return before
    return before if cluster.leader else Sample(time.monotonic(), cluster, (), {}, ())


@click.command(
    cls=Command,
    examples=[
        ("cqueue top", "show nodes and queues, refreshed every second"),
        ("cqueue top --json --interval 10", "print a sample as JSON every ten seconds"),
    ],
)
@number_option("--interval", "Time between updates.", 1.0, 0.1, 3600, metavar="SECONDS")
@change_options
def top(nodes: NodeOptions, interval: float, *, as_json: bool) -> None:
    """Show the state of the cluster, queues and the newest failures, until q or Ctrl-C.

    Rates are per second since the last update. The arrow keys, Page Up and Page Down scroll the queues. If no node
    responds, shows the error and keeps trying.
    """
    with connect(nodes) as client:
        if as_json:
            _stream(client, interval)
        elif not (sys.stdin.isatty() and sys.stdout.isatty()):
            raise click.UsageError("top needs a terminal: use --json, or `cqueue queues`")
        else:
            _screen(client, interval)


def _stream(client: Client, interval: float) -> None:
    before = None
    while True:
        before = take_sample(client, before)
        output.line({name: value for name, value in before._asdict().items() if name != "at_s"})
        time.sleep(interval)


@explain_old("rich", "cqueue top")
def _screen(client: Client, interval: float) -> None:
    require("rich", "cqueue top", "cli")
    from rich.live import Live  # noqa: PLC0415

    console = output.console()
    sample: Sample | None = None
    first = 0
    # Ctrl-C exits at any time, also during a request.
    with (
        suppress(KeyboardInterrupt),
        terminal.single_keys(),
        Live(console=console, screen=True, auto_refresh=False, vertical_overflow="crop") as live,
    ):
        while True:
            try:
                sample, trouble = take_sample(client, sample), ""
            except Refused:
                raise
            except CqueueError as error:
                sample, trouble = _without_queues(client, sample), error.detail
            until_s = time.monotonic() + interval
            keys = [""]
            while keys:
                for key in keys:
                    first = scrolled(sample, console.size, first, key)
                live.update(drawn(sample, trouble, console.size, first), refresh=True)
                keys = _typed(until_s)
                if not _LEAVE.isdisjoint(keys):
                    return


_END: Final = "end of input"
_LEAVE: Final = frozenset(("q", "Q", _END))
_KEY: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z~]|.", re.DOTALL)
"""Matches one key press: an escape sequence, such as that of an arrow key, or a single character."""


def _typed(until_s: float) -> list[str]:
    """Wait for key presses until the monotonic time `until_s`, and return them. The list is empty on a timeout."""
    keys = terminal.read_keys(max(until_s - time.monotonic(), 0))
    return [] if keys is None else _KEY.findall(keys) or [_END]


# -- the screen ------------------------------------------------------------------------------------

_LINES_BESIDE: Final = 7
"""Lines of the screen besides nodes, queues and failures: title, header, range, total, footer and two blank ones."""
_NUMBERS_WIDTH: Final = 67
"""Total width in characters of the columns of the queue table, without the name column."""
_NAME_WIDTH_MIN: Final = 12
_PAGE: Final = 10
_STEPS: Final = (
    {"\x1b[A": -1, "k": -1, "\x1b[B": 1, "j": 1}
    | {"\x1b[5~": -_PAGE, "\x1b[6~": _PAGE, " ": _PAGE}
    | {"\x1b[H": -(10**9), "g": -(10**9), "\x1b[F": 10**9, "G": 10**9}
)
"""By how many queues each key scrolls."""
_STATES: Final = {"self": ("up, answers", "green"), "connected": ("up", "green"), "disconnected": ("away", "bold red")}
_NUMBER: Final[Mapping[str, Any]] = {"justify": "right"}


def scrolled(sample: Sample | None, size: ConsoleDimensions, first: int, key: str) -> int:
    """Apply a scroll key to `first`, the index of the top queue on the screen, and return the new index."""
    last = 0 if sample is None else len(sample.queues) - _room(sample, size)
    return max(min(first + _STEPS.get(key, 0), last), 0)


def _room(sample: Sample, size: ConsoleDimensions) -> int:
    """The number of queues that fit on the screen."""
    others = [lines for lines in (_nodes_shown(sample), len(sample.failures)) if lines]
    return max(size.height - _LINES_BESIDE - sum(others) - 2 * len(others), 1)


def _nodes_shown(sample: Sample) -> int:
    """The number of rows in the table of nodes. It is 0 for a single node, which is not listed."""
    members = len(sample.cluster.members)
    return members if members > 1 else 0


def drawn(sample: Sample | None, trouble: str, size: ConsoleDimensions, first: int = 0) -> Group:
    """Render the screen, with the queues from index `first` on. A non-empty `trouble` is shown as an error message."""
    from rich.console import Group  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    from cqueue.cli.queues import worst_first  # noqa: PLC0415 - only for the screen

    parts: list[RenderableType] = []
    if sample is not None:
        parts += [Text.assemble(*_head(sample.cluster), no_wrap=True, overflow="ellipsis"), Text()]
        parts += [_nodes(sample.cluster), Text()] if _nodes_shown(sample) else []
        worst = sorted(sample.queues, key=lambda queue: (*worst_first(queue), queue.name))
        shown = worst[first : first + _room(sample, size)]
        if sample.cluster.leader is not None:
            parts.append(_queues(sample, size.width, shown))
        if len(shown) < len(worst):
            parts.append(Text(f"{first + 1} to {first + len(shown)} of {len(worst)}", style="dim"))
        parts.append(Text())
        parts += [_failures(sample.failures, _time_of(sample.cluster)), Text()] if sample.failures else []
    keys = Text("arrows scroll, q or Ctrl-C quits", style="dim")
    return Group(*parts, Text(escaped(trouble), style="bold red") if trouble else keys)


def _time_of(cluster: Cluster) -> datetime:
    return (cluster.time or datetime.now(UTC)).astimezone(UTC)


def _head(cluster: Cluster) -> Iterator[str | tuple[str, str]]:
    title, style, about = health_of(cluster)
    yield from (("cqueue  ", "bold"), (title, style), f"{about}  {_time_of(cluster):%H:%M:%S}Z  ")
    yield "no leader is known" if cluster.leader is None else f"leader {cluster.leader}"
    yield f"  {cluster.mode}  term {cluster.term}  index {cluster.applied_index:,}"


def health_of(cluster: Cluster) -> tuple[str, str, str]:
    """Return the cluster's health as (label such as `writable`, rich style, text that says how many nodes are up)."""
    up = sum(member.state != "disconnected" for member in cluster.members)
    about = "" if len(cluster.members) == 1 else f": {up} of {len(cluster.members)} nodes"
    if cluster.leader is None or up <= len(cluster.members) // 2:
        return "read-only", "bold red", about
    if not cluster.accepts_jobs:
        return "disks full", "bold red", about
    return ("writable", "bold green", about) if up == len(cluster.members) else ("degraded", "bold yellow", about)


def _nodes(cluster: Cluster) -> Table:
    rows = [
        (each.id, (_STATES[each.state],), "leader" if each.id == cluster.leader else "") for each in cluster.members
    ]
    return _table({"node": {}, "state": {}, "role": {}}, rows)


def _queues(sample: Sample, width: int, shown: Sequence[Queue]) -> Table:
    numbers = ("waiting", "in progress", "dead", "in/s", "out/s", "done/s", "fail/s", "oldest")
    columns = {"queue": {"max_width": max(width - _NUMBERS_WIDTH, _NAME_WIDTH_MIN)}, **dict.fromkeys(numbers, _NUMBER)}
    names = [(output.shown(queue.name), (" paused" if queue.paused else "", "yellow")) for queue in shown]
    rows = [(name, *_figures(sample, [queue])) for name, queue in zip(names, shown, strict=True)]
    table = _table(columns, rows)
    _add(table, ("all", *_figures(sample, sample.queues)), "bold")
    return table


def _figures(sample: Sample, queues: Sequence[Queue]) -> Iterator[_Cell]:
    """Yield the cells of one table row for these queues together: summed job counts and rates, and the oldest age."""
    dead = sum(queue.jobs.get("DEAD", 0) for queue in queues)
    yield f"{sum(queue.depth for queue in queues if not queue.name.endswith('.transient')):,}"
    yield f"{sum(queue.jobs.get('IN_PROGRESS', 0) for queue in queues):,}"
    yield ((f"{dead:,}", "red" if dead else ""),)
    for event in _COUNTED:
        rates = [sample.rates[queue.name][event] for queue in queues if queue.name in sample.rates]
        yield f"{sum(rates):,.0f}" if rates else ""
    ages = [queue.oldest_age_seconds for queue in queues if queue.oldest_age_seconds is not None]
    yield output.age(max(ages)) if ages else ""


def _failures(failures: Sequence[Failure], now: datetime) -> Table:
    """The table of failures. The error gets the width that the other columns leave."""
    columns = {"failed": _NUMBER, "ago": _NUMBER, "type": {"max_width": 24}, "error": {"ratio": 1}}
    rows = [
        (
            f"{each.attempts:,}",
            output.age(max((now - each.last_at).total_seconds(), 0)),
            output.shown(each.type),
            ((output.shown(each.error) or "no error text, or lease expired", "red"),),
        )
        for each in failures
    ]
    table = _table(columns, rows)
    table.expand = True
    return table


def _table(columns: Mapping[str, Mapping[str, Any]], rows: Iterable[Sequence[_Cell]]) -> Table:
    from rich.table import Table  # noqa: PLC0415

    table = Table(box=None, pad_edge=False, header_style="bold")
    for name, how in columns.items():
        table.add_column(name, no_wrap=True, **how)
    for row in rows:
        _add(table, row)
    return table


def _add(table: Table, row: Sequence[_Cell], style: str = "") -> None:
    from rich.text import Text  # noqa: PLC0415

    table.add_row(*(Text(cell) if isinstance(cell, str) else Text.assemble(*cell) for cell in row), style=style)
