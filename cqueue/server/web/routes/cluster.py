"""Routes about nodes and their cluster: health, members, leadership, backups, and other clusters.

docs/reference/api/cluster.md is their contract, and docs/reference/operations.md explains how to use them.
"""

import os
from collections.abc import Iterator
from dataclasses import replace
from typing import IO, TYPE_CHECKING, Annotated, Any, Final, Literal
from urllib.parse import parse_qs

import gevent
import msgspec
from flask import Response
from msgspec import Meta, Struct

import cqueue
from cqueue.client.extras import release_of
from cqueue.errors import Refused
from cqueue.server.core.types.operations import NoteArchiver, ResumeAll
from cqueue.server.core.types.queries import GetStats
from cqueue.server.node import ipc, vitals
from cqueue.server.web.auth.principal import ADMINS, BACKUP_MAKERS, EVERYONE, VIEWERS
from cqueue.server.web.clusters.links import FORWARDED, HERE
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.connection import STALLED_S_MAX, client_of
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.routes import other_clusters
from cqueue.server.web.routes.route_spec import (
    BODY,
    DELETED,
    INDEX,
    REPLICA,
    Application,
    ResponseSpec,
    RouteSpec,
    change_spec,
    node_spec,
    read_spec,
    route,
)
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.parameters import QueryParameters, read
from cqueue.server.web.schemas.settle import NothingBody
from cqueue.system import files
from cqueue.text.addresses import is_address

DOCS: Final = "/docs"
"""The path of the web page that describes the API; `cqueue.server.web.ui` serves it."""


class ClusterAnswer(Struct):
    """The cluster as this node sees it. change: the membership change that this node is making as the leader.

    consumers_waiting: dequeues that wait for a job on this node. accepts_jobs: false while too few members have free
    disk space for new jobs. disk_low: this node has too little free disk space. clock_offset_seconds: how far this
    node's clock is ahead of the others. last_index, last_term: of the last entry in its log, committed or not.
    time: the time with which the cluster stamps jobs now.
    """

    node: ipc.NodeId
    role: ipc.Role
    leader: ipc.NodeId | None
    term: fields.Count
    commit_index: ipc.Index
    applied_index: ipc.Index
    members: list[ipc.Member]
    mode: ipc.Mode
    level: ipc.Level
    level_max: ipc.Level
    change: ipc.Change | None
    consumers_waiting: fields.Count
    accepts_jobs: Annotated[bool, Meta(examples=[True])]
    disk_low: Annotated[bool, Meta(examples=[False])]
    clock_offset_seconds: Annotated[float | None, Meta(examples=[0.002])]
    last_index: ipc.Index
    last_term: fields.Count
    origin: Annotated[str, Meta(examples=["cluster-5f0c19d2a7b3"])]
    differing: list[ipc.NodeId]
    time: fields.TimeText


class HealthAnswer(Struct):
    """The health of the node."""

    status: Literal["alive", "ready"]


class GreetingAnswer(Struct):
    """Name, version and routes of this server."""

    name: Annotated[str, Meta(examples=["cqueue"])]
    version: Annotated[str, Meta(examples=["0.1.0"])]
    docs: Annotated[str, Meta(description="Path of the page that describes the API.", examples=[DOCS])]
    routes: Annotated[list[str], Meta(examples=[["PUT /jobs/enqueue"]])]


READYZ: Final = node_spec(ResponseSpec("the node is ready", (HealthAnswer,)), "not_ready", "shutting_down", roles=None)
LIVEZ: Final = node_spec(ResponseSpec("the node is alive", (HealthAnswer,), headers=()), "not_ready", roles=None)
CLUSTER: Final = node_spec(
    ResponseSpec("the cluster as this node sees it", (ClusterAnswer,)), "not_ready", roles=VIEWERS
)
ROOT: Final = node_spec(
    ResponseSpec("the server's name and version; a browser is redirected to /ui", (GreetingAnswer,), headers=()),
    "invalid_field",
    roles=EVERYONE,
)

READY_S_MAX: Final = 1.5
"""How long `/readyz` waits for the replica. Health checks commonly give up after 2 seconds, and then show no reason."""

_encode = msgspec.json.Encoder().encode
_ALIVE: Final = _encode(HealthAnswer("alive"))
_READY: Final = _encode(HealthAnswer("ready"))


def add_routes(app: Application, replica: ReplicaClient, *, spool_dir: str | None) -> None:
    """Add the routes to `app`. `spool_dir` holds a backup until it is sent; None means the temporary directory."""
    other_clusters.add_routes(app, replica)
    _add_member_routes(app, replica)
    _add_backup_routes(app, replica, spool_dir)
    _add_recovery_routes(app, replica)

    @route(app, "GET /cluster", CLUSTER)
    def get_cluster(_environ: Environ) -> Answer:
        """Shows the cluster as this node sees it."""
        data, index = replica.ask(ipc.STATUS)
        return Answer(200, _encode(_answer_of(ipc.decode_status(data))), index)

    @route(app, "GET /livez", LIVEZ)
    def get_livez(environ: Environ) -> Answer | Response:
        """Whether this node's processes run. If not, the node needs a restart."""
        if vitals.of_node.is_replica_hung:
            raise Problem("not_ready", "this node's replica process hangs: restart the node")
        if replica.router is None or environ.get(FORWARDED) != HERE:
            return Answer(200, _ALIVE)
        return Response(replica.router.queues.news(), 200, mimetype="text/plain")

    @route(app, "GET /readyz", READYZ)
    @route(app, "GET /healthz", replace(READYZ, name="get_healthz", summary="The same as `GET /readyz`."))
    def get_readyz(_environ: Environ) -> Answer:
        """Whether this node is ready to serve requests."""
        if replica.link.draining:
            raise Problem("shutting_down", "this node is shutting down")
        with gevent.Timeout(READY_S_MAX, Problem("not_ready", "this node's replica process is busy or hangs")):
            data, index = replica.ask(ipc.STATUS)
        not_ready = ipc.decode_status(data).not_ready
        if not_ready is not None:
            raise Problem("not_ready", not_ready, index=index)
        return Answer(200, _READY, index)

    @route(app, "GET /", ROOT)
    def get_root(environ: Environ) -> Answer:
        """Identifies the server as cqueue."""
        return _greeting(environ, sorted(app.routes))


def _greeting(environ: Environ, routes: list[str]) -> Answer:
    if "Action" in parse_qs(environ["QUERY_STRING"]):
        # Any web page can make a browser send a GET, so a GET must not change anything.
        raise Refused("an SQS action needs the method POST, with its parameters in the body; nothing was done")
    # Programs send `text/html`, too, as Java does by default. The address is relative, for a proxy's prefix.
    if "application/xhtml+xml" in environ.get("HTTP_ACCEPT", ""):
        return Answer(303, b"", headers=[("Location", "ui")], content_type="text/plain")
    greeting = GreetingAnswer("cqueue", cqueue.__version__, DOCS, routes)
    return Answer(200, msgspec.json.format(_encode(greeting), indent=2))


def _answer_of(status: ipc.NodeStatus) -> ClusterAnswer:
    offset_ms = status.clock_offset_ms
    shared = {
        name: getattr(status, name) for name in ClusterAnswer.__struct_fields__ if name in status.__struct_fields__
    }
    offset_s = None if offset_ms is None else offset_ms / 1000
    return ClusterAnswer(**shared, clock_offset_seconds=offset_s, time=fields.time_text(status.now_ms))


# -- members and leadership ----------------------------------------------------------------------------

CATCH_UP_S_DEFAULT: Final = 120
CATCH_UP_S_MAX: Final = 3_600
"""The default and the maximum of the time that a new node may take to catch up with the log, in seconds."""


class AddBody(Struct, forbid_unknown_fields=True):
    """The node to add. wait: seconds it may take to catch up with the log; may be fractional."""

    id: ipc.NodeId
    wait: Annotated[float, Meta(gt=0, le=CATCH_UP_S_MAX, examples=[60])] = CATCH_UP_S_DEFAULT


class TransferBody(Struct, forbid_unknown_fields=True):
    """The member that is to become the leader. With null, any other member that is able to lead is chosen."""

    to: ipc.NodeId | None = None


if TYPE_CHECKING or release_of(msgspec.__version__) >= (0, 22):
    _True = Literal[True]
else:  # Older versions refuse a `Literal` of a bool.
    _True = Annotated[bool, Meta(extra_json_schema={"enum": [True]})]


class BootstrapBody(Struct, forbid_unknown_fields=True):
    """The members of the new cluster, which must include this node. An empty list means this node alone."""

    force: Annotated[_True, Meta(examples=[True], extra_json_schema={"type": "boolean"})]
    members: list[ipc.NodeId] = []


def _order_spec(*codes: str, **more: Any) -> RouteSpec:
    codes = (*BODY, *REPLICA, "no_leader", "outcome_unknown", "no_cluster", "change_in_progress", *codes)
    return node_spec(
        ResponseSpec("the members and the leader after the change", (ipc.Ordered,)), *codes, roles=ADMINS, **more
    )


ADD_MEMBER: Final = _order_spec("no_majority", "not_caught_up", bodies=(AddBody,), body_required=True)
REMOVE_MEMBER: Final = _order_spec("not_found", "last_member", "no_majority", "not_caught_up")
MOVE_LEADERSHIP: Final = _order_spec("not_found", "last_member", "not_caught_up", bodies=(TransferBody,))
BOOTSTRAP_CLUSTER: Final = _order_spec(
    "not_found", "leader_known", "more_data_elsewhere", bodies=(BootstrapBody,), body_required=True
)


def _add_member_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes that change members or the leader. A node has the leader make the change, and awaits it."""

    def order(what: ipc.Order) -> Answer:
        data, index = replica.ask(ipc.ORDER, ipc.encode(what), what.wait_ms)
        return Answer(200, msgspec.json.encode(ipc.decode_ordered(data)), index)

    @route(app, "POST /cluster/members", ADD_MEMBER)
    def add_member(environ: Environ) -> Answer:
        """Adds a running node to the cluster as a member."""
        body = replica.decode_body(environ, AddBody)
        return order(ipc.Order(ipc.ADD, _node_id(body.id, "/id"), round(body.wait * 1000)))

    @route(app, "DELETE /cluster/members/<string:member>", REMOVE_MEMBER)
    def remove_member(environ: Environ, member: str) -> Answer:
        """Removes a member, whether it is running or not."""
        replica.read_body(environ)
        return order(ipc.Order(ipc.REMOVE, member))

    @route(app, "POST /cluster/transfer", MOVE_LEADERSHIP)
    def transfer_leadership(environ: Environ) -> Answer:
        """Transfers the leadership to another member."""
        to = replica.decode_body(environ, TransferBody).to
        return order(ipc.Order(ipc.TRANSFER, None if to is None else _node_id(to, "/to")))

    @route(app, "POST /cluster/bootstrap", BOOTSTRAP_CLUSTER)
    def bootstrap_cluster(environ: Environ) -> Answer:
        """Makes this node the whole cluster; data that only the others had is lost."""
        body = replica.decode_body(environ, BootstrapBody)
        if not body.force:
            raise request_body.invalid_field("/force", "must be true")
        members = [_node_id(member, f"/members/{position}") for position, member in enumerate(body.members)]
        return order(ipc.Order(ipc.BOOTSTRAP, members=members))


def _node_id(text: str, pointer: str) -> str:
    if not is_address(text):
        raise request_body.invalid_field(pointer, "expected the node's Raft address, as host:port")
    return text


# -- backups and comparison ----------------------------------------------------------------------------

BACKUP_S_MAX: Final = 600
"""Time limit for writing a backup, in seconds. Sending it has no limit."""
VERIFY_S_DEFAULT: Final = 30
VERIFY_S_MAX: Final = 600
_PIECE_BYTES: Final = 256 * 1024


class VerifyBody(Struct, forbid_unknown_fields=True):
    """A request to compare the members' states. wait: seconds they have to compute their digests; may be fractional."""

    wait: Annotated[float, Meta(ge=0, le=VERIFY_S_MAX, examples=[30])] = VERIFY_S_DEFAULT


TAKE_BACKUP: Final = read_spec(
    ResponseSpec("the backup file", (), (INDEX, "Content-Disposition"), ("application/octet-stream",)),
    "busy",
    "backup_failed",
    roles=BACKUP_MAKERS,
    shed="never",
)


class LogParameters(QueryParameters):
    """Parameters of `GET /cluster/log`."""

    after: Annotated[int, fields.about("the last log index that the caller has", 3, ge=0, le=fields.ID_MAX)] = 0
    keep: Annotated[bool, Meta(description="the caller is the archiver, for which the nodes keep their log")] = False


READ_LOG: Final = read_spec(
    ResponseSpec("a part of the log", (), (INDEX,), ("application/octet-stream",)),
    roles=BACKUP_MAKERS,
    query=LogParameters,
    shed="never",
)
COMPARE: Final = node_spec(
    ResponseSpec("the comparison has finished; see `result`", (ipc.Verdict,)),
    *BODY,
    *REPLICA,
    "no_leader",
    "not_upgraded",
    "busy",
    bodies=(VerifyBody,),
    roles=ADMINS,
)


def _add_backup_routes(app: Application, replica: ReplicaClient, spool_dir: str | None) -> None:
    def catch_up(given: QueryParameters) -> None:
        if replica.kind_of(given) == ipc.QUERY:
            # A linearizable read: once it is answered, this node's state includes everything acknowledged before.
            replica.ask(ipc.QUERY, ipc.encode(GetStats()))

    @route(app, "GET /cluster/log", READ_LOG)
    def read_cluster_log(environ: Environ) -> Response:
        """Downloads committed log entries, for `cqueue backup --follow`."""
        given = read(environ, LogParameters)
        catch_up(given)
        page, index = replica.ask(ipc.LOG, ipc.encode(ipc.LogWanted(given.after, given.keep)))
        return Response(page, 200, {INDEX: str(index)}, mimetype="application/octet-stream")

    @route(app, "GET /cluster/backup", TAKE_BACKUP)
    def take_backup(environ: Environ) -> Response:
        """Downloads a backup: the whole state of the cluster at one log index."""
        catch_up(read(environ, QueryParameters))
        try:
            file, path = files.shared_file(spool_dir)  # closed after the response is sent
        except OSError as error:
            raise Problem(
                "backup_failed", f"cannot create a temporary file for the backup: {error.strerror}"
            ) from error
        try:
            _, index = replica.ask(ipc.BACKUP, path.encode(), BACKUP_S_MAX * 1000)
            size = file.seek(0, os.SEEK_END)
            file.seek(0)
        except BaseException:
            file.close()
            raise
        headers = {
            "Content-Length": str(size),
            "Content-Disposition": f'attachment; filename="cqueue-{index}.backup"',
            INDEX: str(index),
        }
        response = Response(_pieces(file, environ), 200, headers, mimetype="application/octet-stream")
        response.call_on_close(file.close)
        return response

    @route(app, "POST /cluster/verify", COMPARE)
    def verify_cluster(environ: Environ) -> Answer:
        """Compares the state of all members at one index of the log."""
        wait_s = replica.decode_body(environ, VerifyBody).wait
        verdict, index = replica.ask(ipc.VERIFY, wait_ms=int(wait_s * 1000))
        return Answer(200, msgspec.json.encode(ipc.decode_verdict(verdict)), index)


def _pieces(file: IO[bytes], environ: Environ) -> Iterator[bytes]:
    """Yield the content of `file`. Meanwhile the connection has a timeout, in case the client stops reading."""
    client = client_of(environ)
    client.give_up_after(STALLED_S_MAX)
    while piece := file.read(_PIECE_BYTES):
        yield piece
    client.give_up_after(None)


# -- after a restore -----------------------------------------------------------------------------------


class ResumedAnswer(Struct):
    """The cluster delivers jobs. was_paused: whether a restore had paused the cluster until this request."""

    was_paused: Annotated[bool, Meta(examples=[False])]


RESUME_CLUSTER: Final = change_spec(
    ResponseSpec("the cluster is not paused", (ResumedAnswer,)),
    bodies=(NothingBody,),
    headers=None,
    roles=ADMINS,
    shed="never",
)
RETIRE_ARCHIVER: Final = change_spec(DELETED, bodies=(NothingBody,), headers=None, roles=ADMINS, shed="never")


def _add_recovery_routes(app: Application, replica: ReplicaClient) -> None:
    @route(app, "POST /cluster/resume", RESUME_CLUSTER)
    def resume_cluster(environ: Environ) -> Answer:
        """Ends the pause that `cqueue restore --pause-all` has begun."""
        replica.decode_body(environ, NothingBody)
        replica.ask(ipc.QUERY, ipc.encode(GetStats()))  # a linearizable read, after which the status is current
        data, index = replica.ask(ipc.STATUS)
        was_paused = ipc.decode_status(data).is_paused
        if was_paused:
            _, index = replica.ask(ipc.OPERATE, ipc.encode(ResumeAll()))
        return Answer(200, _encode(ResumedAnswer(was_paused)), index)

    @route(app, "DELETE /cluster/archiver", RETIRE_ARCHIVER)
    def retire_archiver(environ: Environ) -> Answer:
        """Retires a stopped archiver, so that the status no longer reports it."""
        replica.decode_body(environ, NothingBody)
        _, index = replica.ask(ipc.OPERATE, ipc.encode(NoteArchiver(is_expected=False)))
        return Answer(204, b"", index)
