"""`cqueue cluster`: status, membership, leadership, comparison of states, and recovery from the loss of a majority."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
import msgspec

from cqueue import system
from cqueue.cli import output
from cqueue.cli.client import NodeOptions, administer, each_node, json_option, node_option, with_body
from cqueue.cli.command import COMMON, Command, Exit, has_server, needs_server, number_option
from cqueue.client.models import Cluster, Members
from cqueue.client.requests import cluster as calls
from cqueue.client.requests.request import Request, nothing, reader
from cqueue.errors import Refused
from cqueue.text.addresses import is_address

_CLOCK_OFF_S: Final = 5
"""Clock offset in seconds from which to warn. Nodes log a warning from the same value on."""
_STATES: Final = {"self": "this node"}
_DIGESTS: Final = {
    "equal": "equal",
    "differs": "DIFFERS",
    "busy": "no digest of its state: the member is busy with another comparison, or failed to compute the digest",
    "silent": "did not respond in time",
}
_RESULTS: Final = {
    "equal": ("all members hold the same state", Exit.DONE),
    "differ": (
        "the members' states DIFFER; any member whose state differs from the majority's now refuses requests",
        Exit.REFUSED,
    ),
    "incomplete": (
        "the reported states are equal, but some members did not report; see `cqueue cluster status`",
        Exit.UNAVAILABLE,
    ),
}
"""For each result of `cqueue cluster verify`: the sentence to print, and the exit code."""
_WARNING: Final = """\
This makes {members} the whole cluster, and drops all other members.
 - Data that only the other nodes had is lost, even if it was acknowledged: jobs, leases, conclusions.
 - Unacknowledged writes in the log of {node} may take effect.
 - Nodes that are added later keep a backup of their old data in their data directory.
{log}
Of all nodes that still have data, use the one with the most recent log: the highest term, then the highest index.
A bootstrap raises a node's term into the millions. If a node was bootstrapped by mistake, compare only the indexes."""
_LOG: Final = "The log of {} goes up to index {}, of term {}."


@click.group()
def cluster() -> None:
    """Inspect and manage a cluster, through any of its nodes."""


def _address(_ctx: click.Context, _param: click.Parameter, value: str | None) -> str | None:
    if value is not None and not is_address(value):
        raise click.BadParameter(f"{value!r} is not the host:port of a node")
    return value


_member_argument: Final = click.argument("member", metavar="HOST:PORT", callback=_address)


def _ask[T](nodes: NodeOptions, call: Request[T], *, as_json: bool) -> T:
    """Run a request. With `as_json`, prints the response."""
    with administer(nodes) as client:
        body, found = client.run(with_body(call))
    if as_json:
        _print(body)
    return found


def _print(body: bytes) -> None:
    """Print JSON with spaces after `:` and `,`, which scripts may search for."""
    output.echo(json.dumps(json.loads(body)))


@cluster.command(cls=Command, examples=[("cqueue cluster status", "show the members, the leader and the log position")])
@node_option
@json_option
def status(nodes: NodeOptions, *, as_json: bool) -> None:
    """Show the status of the cluster, as one node sees it.

    The exit code is 69 if that node knows no leader.
    """
    view = _ask(nodes, calls.cluster(), as_json=as_json)
    if not as_json:
        for member in view.members:
            role = "leader" if member.id == view.leader else "member"
            state = "has other data" if member.id in view.differing else _STATES.get(member.state, member.state)
            output.echo(f"{member.id}  {role}  {state}  {member.version or ''}".rstrip())
        output.words(
            f"term {view.term}, committed up to {view.commit_index}, applied up to {view.applied_index}, {view.mode}, "
            f"feature level {view.level} of {view.level_max}"
        )
        for warning in _warnings(view):
            output.words(warning)
    click.get_current_context().exit(Exit.UNAVAILABLE if view.leader is None else Exit.DONE)


def _warnings(view: Cluster) -> Iterator[str]:
    """Yield a message for each problem that needs an operator, and for a cluster change that is in progress."""
    if view.node not in [member.id for member in view.members]:
        yield f"the responding node, {view.node}, is not a member"
    if view.leader is None:
        yield f"no leader is known; the log of {view.node} goes up to index {view.last_index}, of term {view.last_term}"
    if len({member.level_max for member in view.members} - {None}) > 1:
        yield "the upgrade is unfinished: the members run different versions"
    if view.differing:
        yield f"the data of {', '.join(view.differing)} differs from that of {view.node}; check /readyz on each node"
    if not view.accepts_jobs:
        yield "new jobs are refused: too few nodes have free disk space"
    if view.disk_low:
        yield f"the responding node, {view.node}, is low on disk space"
    offset_s = view.clock_offset_seconds or 0
    if abs(offset_s) > _CLOCK_OFF_S:
        yield f"the clock of {view.node} is {abs(offset_s):.0f} s {'ahead' if offset_s > 0 else 'behind'}"
    if view.change is not None:
        yield f"in progress: {view.change.verb} {view.change.node or ''} ({view.change.phase})"


@cluster.command(
    cls=Command,
    examples=[("cqueue cluster add 10.0.0.4:4000", "add a node whose data directory started out empty")],
)
@_member_argument
@node_option
@click.option(
    "--wait",
    default=120.0,
    show_default=True,
    type=click.FloatRange(0, 3600, min_open=True),
    help="Seconds to wait for the new node to catch up.",
)
@json_option
def add(member: str, nodes: NodeOptions, wait: float, *, as_json: bool) -> None:
    """Add the node HOST:PORT to the cluster.

    The node has to run already, with an empty data directory, --raft-addr HOST:PORT, the members as its --peers, and
    the cluster's secret. It becomes a member after it has caught up with the log; if that fails, nothing changes.
    """
    _order(nodes, calls.add_member(member, wait=wait), f"{member} is a member", as_json=as_json)


@cluster.command(cls=Command, examples=[("cqueue cluster remove 10.0.0.4:4000", "remove a node")])
@_member_argument
@node_option
@json_option
def remove(member: str, nodes: NodeOptions, *, as_json: bool) -> None:
    """Remove the node HOST:PORT from the cluster, whether it is running or not.

    If the node is the leader, it transfers its leadership first. A removed node keeps running but refuses requests,
    so stop it. `cqueue cluster add` can bring it back later.
    """
    _order(nodes, calls.remove_member(member), f"{member} is not a member any more", as_json=as_json)


@cluster.command(cls=Command, examples=[("cqueue cluster transfer", "move leadership to the most up-to-date member")])
@click.argument("to", metavar="[HOST:PORT]", required=False, callback=_address)
@node_option
@json_option
def transfer(to: str | None, nodes: NodeOptions, *, as_json: bool) -> None:
    """Transfer leadership to the member HOST:PORT.

    Without HOST:PORT, the most up-to-date other member becomes the leader.
    """
    _order(nodes, calls.transfer_leadership(to), as_json=as_json)


def _order(nodes: NodeOptions, call: Request[Members], done: str = "", *, as_json: bool) -> None:
    """Request a membership or leadership change, then print the message `done` (or the leader) and the members."""
    found = _ask(nodes, call, as_json=as_json)
    if not as_json:
        output.words(f"{done or f'{found.leader} leads'}; the members are {', '.join(found.members)}")


@cluster.command(cls=Command, examples=[("cqueue cluster verify", "compare the state of all members")])
@node_option
@number_option("--wait", "Seconds to wait for the nodes.", 30.0, 0, 600)
@json_option
def verify(nodes: NodeOptions, wait: float, *, as_json: bool) -> None:
    """Compare the state of all members at the same log index, without downtime.

    The exit code is 0 if the states are equal, 1 if they differ, and 69 if a member did not report in time.
    """
    verdict = _ask(nodes, calls.verify(wait=wait), as_json=as_json)
    sentence, exit_code = _RESULTS[verdict.result]
    if not as_json:
        for member in verdict.members:
            output.echo(f"{member.id}  {verdict.index}  {member.digest or '-'}  {_DIGESTS[member.state]}")
        output.words(f"index {verdict.index}: {sentence}")
    click.get_current_context().exit(exit_code)


@cluster.command(
    cls=Command,
    examples=[
        (
            "cqueue cluster bootstrap --force --node http://10.0.0.4:3000",
            "turn the surviving node into a single-node cluster",
        ),
        (
            "cqueue cluster bootstrap --force --node http://10.0.0.4:3000,http://10.0.0.5:3000",
            "rebuild the cluster from two surviving nodes, keeping the more recent data",
        ),
    ],
    ends=(*COMMON, Exit.DATA),
)
@click.option("--force", is_flag=True, help="Confirm that data may be lost; required.")
@click.option("--data-dir", metavar="DIR", help="Data directory of a stopped node, to use instead of --node.")
@click.option(
    "--members",
    metavar="HOST:PORT,...",
    callback=lambda ctx, param, value: [
        _address(ctx, param, item.strip()) for item in (value or "").split(",") if item.strip()
    ],
    help="Members of the new cluster; by default, only this node. With --data-dir, pass a single address to change "
    "the node's address.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@node_option
@json_option
def bootstrap(
    nodes: NodeOptions, data_dir: str | None, members: list[str], *, force: bool, yes: bool, as_json: bool
) -> None:
    """Recover a cluster after the permanent loss of a majority of its nodes or their data.

    Makes one remaining node the whole cluster: a running one with --node, a stopped one with --data-dir. Name all nodes
    that still run, separated by commas: the one with the most recent log is chosen, and the others are added to it.
    """
    if not force:
        raise click.UsageError(
            "a bootstrap restarts the cluster from this node's data, so changes that never reached this node are lost: "
            "add --force if the other nodes are permanently lost"
        )
    found = _in_directory(Path(data_dir), members, yes=yes) if data_dir else _in_nodes(nodes, members, yes=yes)
    if as_json:
        _print(msgspec.json.encode(found))
    else:
        output.words(f"the members are {', '.join(found.members)}")


@cluster.command(
    cls=Command,
    examples=[
        ("cqueue cluster rejoin --data-dir /var/lib/cqueue", "make the local member replace its data at its next start")
    ],
    ends=(Exit.DONE, Exit.USAGE, Exit.DATA),
)
@click.option(
    "--data-dir", required=True, metavar="DIR", help="Data directory of the member; the member need not be stopped."
)
def rejoin(data_dir: str) -> None:
    """Make a member fetch the data of the other members at its next start.

    This repairs a member whose data is damaged, or differs from that of its cluster. The member moves its current data
    into DIR/set-aside-N, and deletes nothing. Repair one member at a time, while the others have a leader.
    """
    _require_server()
    from cqueue.server.raft.rejoin import request  # noqa: PLC0415 - part of the server, not needed for --help

    request(Path(data_dir))
    output.words(
        "restart the node once the other members are ready. The node will set its data aside and fetch a copy from "
        f"those members. To cancel, delete the file {Path(data_dir) / 'rejoin'}"
    )


def _require_server() -> None:
    system.require_unix("--data-dir")
    if not has_server():
        raise needs_server("--data-dir")


def _in_directory(directory: Path, members: list[str], *, yes: bool) -> Members:
    _require_server()
    from cqueue.server.raft import forced_bootstrap  # noqa: PLC0415 - part of the server, not needed for --help

    found = forced_bootstrap.inspect(directory)
    wanted = members or [found.node]
    if not is_address(wanted[0]):
        raise click.UsageError(
            f"{directory} does not belong to a cluster member: pass the node's --raft-addr in --members"
        )
    output.words(
        "If the other members have a leader, a bootstrap splits the cluster in two. In that case, use `cqueue cluster "
        "rejoin` instead."
    )
    _confirm(found.node, wanted, _LOG.format(found.node, found.last_index, found.last_term), yes=yes)
    return Members(tuple(forced_bootstrap.force(directory, wanted).members), None)


def _in_nodes(nodes: NodeOptions, members: list[str], *, yes: bool) -> Members:
    """Make the running node with the most up-to-date log a new cluster. Without `members`, add the other nodes."""
    found: dict[str, tuple[Cluster, NodeOptions]] = {}
    for alone in each_node(nodes):
        with administer(alone) as client:
            view = client.cluster()
        if view.leader is not None and len(nodes.urls) > 1:
            raise Refused(
                f"the cluster of {view.node} has a leader, {view.leader}, so it needs no bootstrap: add and remove "
                "members instead"
            )
        found[view.node] = view, alone
    origins = {view.origin for view, _ in found.values() if "cluster-" in view.origin}
    if len(origins) > 1:
        raise Refused(
            f"these nodes hold data of different clusters (origins: {', '.join(sorted(origins))}): specify only "
            "nodes with the same origin"
        )
    first, *others = sorted(found, key=lambda node: (found[node][0].last_term, found[node][0].last_index), reverse=True)
    log = "\n".join(_LOG.format(node, found[node][0].last_index, found[node][0].last_term) for node in (first, *others))
    _confirm(first, members or [first, *others], log, yes=yes)
    with administer(found[first][1]) as client:
        body = msgspec.json.encode({"force": True, "members": members})
        done = client.run(Request("POST", "/cluster/bootstrap", reader(Members), body))
        if not members:
            for other in others:
                done = client.run(calls.add_member(other))
    return done


def _confirm(node: str, members: list[str], log: str, *, yes: bool) -> None:
    output.words(_WARNING.format(members=", ".join(members), node=node, log=log))
    if not yes:
        click.confirm("Do it?", abort=True, err=True)


class _Resumed(msgspec.Struct):
    was_paused: bool


@cluster.command(cls=Command, examples=[("cqueue cluster resume", "deliver jobs again after a restore")])
@node_option
def resume(nodes: NodeOptions) -> None:
    """End the pause that `cqueue restore --pause-all` started.

    Queues and schedules that have a pause of their own stay paused.
    """
    resumed = _ask(nodes, Request("POST", "/cluster/resume", reader(_Resumed)), as_json=False)
    output.words("the cluster delivers jobs again" if resumed.was_paused else "the cluster is not paused")


@cluster.command(cls=Command, examples=[("cqueue cluster retire-archiver", "stop reporting a stopped archiver")])
@node_option
def retire_archiver(nodes: NodeOptions) -> None:
    """Stop the warnings about an archiver that you have shut down permanently.

    The cluster expects an archiver again as soon as an archiver reads its log.
    """
    _ask(nodes, Request("DELETE", "/cluster/archiver", nothing), as_json=False)
    output.words("the cluster no longer expects an archiver")
