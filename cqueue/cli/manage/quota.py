"""Commands about quotas: `cqueue quota set`, `list` and `delete`."""

import re
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import click

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, ask, change_options, clusters_option, connect, read_options
from cqueue.cli.command import Command
from cqueue.cli.job_selection import QUEUE
from cqueue.client.requests import queues as calls
from cqueue.text.formatting import BYTE_UNITS

if TYPE_CHECKING:
    from cqueue.client.models import Quota

COLUMNS: Final = ("quota", "at most", "used", "deletable", "reserved")
_UNITS: Final = {"": 1, "KB": 10**3, "MB": 10**6, "GB": 10**9, "TB": 10**12} | {
    unit.upper(): factor for unit, factor in BYTE_UNITS.items()
}


def _bytes_of(_context: click.Context, _parameter: click.Parameter, text: str) -> int:
    parts = re.fullmatch(r"([0-9]{1,16}(?:\.[0-9]+)?) ?([A-Z]*)", text.upper())
    if parts is None or parts[2] not in _UNITS:
        raise click.BadParameter(f"{text!r} is not a size such as 500MB, 2GiB or 1000000")
    return int(Decimal(parts[1]) * _UNITS[parts[2]])


@click.group()
def quota() -> None:
    """Manage quotas, which limit the memory of queues."""


@quota.command(
    "set",
    cls=Command,
    examples=[
        (
            "cqueue quota set 'shop-*' --max-bytes 2GiB",
            "limit the total memory of all queues whose names start with shop-",
        )
    ],
)
@click.argument("pattern", type=QUEUE, metavar="PATTERN")
@click.option("--max-bytes", required=True, callback=_bytes_of, metavar="SIZE", help="Size, such as 500MB or 2GiB.")
@change_options
def set_quota(nodes: NodeOptions, pattern: str, max_bytes: int, *, as_json: bool) -> None:
    """Limit the memory of all queues that match PATTERN, in which * stands for any characters."""
    found = ask(nodes, calls.set_quota(pattern, max_bytes), as_json=as_json)
    if found is not None:
        output.table(COLUMNS, [_row_of(found)], wide="quota")
        for warning in found.warnings:
            output.words(f"warning: {warning}")


@quota.command("list", cls=Command, examples=[("cqueue quota list", "list all quotas and their usage")])
@output.header_option
@read_options
def list_quotas(nodes: NodeOptions, freshness: Any, *, as_json: bool) -> None:
    """List the quotas and their usage, including memory used by finished jobs and reserved for unfinished jobs."""
    found = ask(nodes, calls.list_quotas(**freshness), as_json=as_json)
    if found is not None:
        output.table(COLUMNS, map(_row_of, found.quotas), wide="quota")


@quota.command("delete", cls=Command, examples=[("cqueue quota delete 'shop-*'", "delete a quota")])
@click.argument("pattern", metavar="PATTERN")
@clusters_option
def delete_quota(nodes: NodeOptions, pattern: str) -> None:
    """Delete the quota with this PATTERN. The jobs stay."""
    with connect(nodes) as client:
        client.delete_quota(pattern)


def _row_of(found: Quota) -> tuple[object, ...]:
    return found.pattern, *map(output.size, (found.max_bytes, found.bytes, found.deletable_bytes, found.reserved_bytes))
