"""The commands `cqueue dev` and `cqueue dev clock`. `cqueue.cli.nodes.dev_cluster` runs the cluster."""

import re
import sys
from typing import Final

import click

from cqueue.cli import output
from cqueue.cli.command import LOCAL, Command, Exit, log_level_option, number_option

PORT_DEFAULT: Final = 3001
_UNITS_S: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


@click.group(invoke_without_command=True)
@number_option("--port", "Port of the first node; the others use the next ports.", PORT_DEFAULT, 1, 65000, metavar="N")
@click.option(
    "--addr",
    default="127.0.0.1",
    show_default=True,
    metavar="ADDRESS",
    help="Address to listen on. Clients are not authenticated.",
)
@number_option("--nodes", "Number of nodes.", 3, 1, 9, metavar="N")
@log_level_option("warning")
@click.option("--demo/--no-demo", default=True, help="Run a small example shop, and check that no job is lost.")
@click.pass_context
def dev(ctx: click.Context, port: int, addr: str, nodes: int, log_level: str, *, demo: bool) -> None:
    """Run a temporary local cluster for development, which forgets its jobs when you stop it.

    Nodes that are killed restart automatically; Ctrl-C stops the cluster. The demo's queues begin with `demo`.
    """
    if ctx.invoked_subcommand is None:
        from cqueue.cli.nodes.dev_cluster import run  # noqa: PLC0415 - only server commands import it

        clock_options = "" if port == PORT_DEFAULT else f" --port {port}"
        sys.exit(run(port, addr, nodes, log_level, clock_options, with_demo=demo))


def _seconds(_ctx: click.Context, _param: click.Parameter, text: str) -> int:
    """Parse a duration such as `+7d`, `+1d12h`, `90m` or `-1h`."""
    found = re.fullmatch(r"([+-]?)((?:[0-9]+[smhd])+)", text)
    if found is None:
        raise click.BadParameter(f"{text!r} is not a time such as +7d, +12h, +90m or +30s")
    seconds = sum(int(count) * _UNITS_S[unit] for count, unit in re.findall(r"([0-9]+)([smhd])", found[2]))
    return -seconds if found[1] == "-" else seconds


@dev.command(
    cls=Command,
    examples=[
        ("cqueue dev clock +7d", "move the clock forward by a week"),
        ("cqueue dev clock +1h30m --port 4001", "move the clock of the cluster on port 4001"),
    ],
    ends=(*LOCAL, Exit.UNAVAILABLE),
)
@click.argument("by", metavar="+TIME", callback=_seconds)
@click.option(
    "--port", default=PORT_DEFAULT, show_default=True, metavar="N", help="Port of the first node of the cluster."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def clock(by: int, port: int, *, as_json: bool) -> None:
    """Move the clock of a running `cqueue dev` forward.

    TIME has the units s, m, h and d. Scheduled jobs, leases and expiries follow the new time. The clock cannot be moved
    back.
    """
    from cqueue.cli.nodes.dev_cluster import move_clock  # noqa: PLC0415 - as above

    ahead_s = move_clock(port, by)
    if as_json:
        output.line({"ahead_seconds": ahead_s})
    else:
        click.echo(f"{output.age(ahead_s)} ahead")
