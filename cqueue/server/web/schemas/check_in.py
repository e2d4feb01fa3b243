"""What a worker says about itself: its load in the header `Consumer-Load`, and the body of its check-in."""

import re
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from cqueue.errors import Refused
from cqueue.server.core.types.constants import TYPE_CHARS_MAX
from cqueue.server.node import ipc
from cqueue.server.web.auth.principal import principal_of
from cqueue.server.web.schemas import dequeue, fields, parameters

LOAD: Final = "HTTP_CONSUMER_LOAD"
LOCATED_MAX: Final = 1_000
_load: Final = re.compile(parameters.LOAD_PATTERN).fullmatch


class WaitingBody(Struct, forbid_unknown_fields=True):
    """The queue and type of jobs that the worker has taken ahead."""

    queue: fields.QueueName
    type: fields.TypeName


class LocatedBody(Struct, forbid_unknown_fields=True):
    """Where the code of a running job is."""

    id: fields.Id
    lease_token: fields.LeaseToken
    frames: fields.Frames
    held_seconds: fields.RunSeconds


class CheckInBody(Struct, forbid_unknown_fields=True):
    """The state of a worker."""

    queues: dequeue.QueueNames | msgspec.UnsetType = msgspec.UNSET
    tags: fields.Tags | msgspec.UnsetType = msgspec.UNSET
    health: Annotated[dict[str, ipc.Health], Meta(max_length=ipc.HEALTH_TYPES_MAX, examples=[{"mail": "ok"}])] = {}
    waiting: Annotated[list[WaitingBody], Meta(max_length=ipc.HEALTH_TYPES_MAX)] = []
    left_out: Annotated[
        dict[str, ipc.LeftOut], Meta(max_length=ipc.HEALTH_TYPES_MAX, examples=[{"export": "long_runs"}])
    ] = {}
    jobs: Annotated[list[LocatedBody], Meta(max_length=LOCATED_MAX)] = []


class AdviceAnswer(Struct):
    """How a worker compares with the other workers.

    give_back: whether an idle worker could run one of the jobs in `waiting`.
    ok_elsewhere: the types that are not `ok` here, and that another worker of their queues runs well.
    unserved: by queue, the types of ready jobs that no consumer takes, if the worker has either the queue or the type.
    watch: whether to check in every 5 seconds even without jobs, in order to learn of such types.
    level: the feature level of the cluster.
    """

    give_back: fields.Flag
    ok_elsewhere: list[fields.TypeName]
    ready_types: list[fields.TypeName]
    unserved: Annotated[dict[str, list[fields.TypeName]], Meta(examples=[{"mail": ["receipt"]}])]
    watch: fields.Flag
    level: ipc.Level
    shares_time: fields.Flag


def load_of(environ: dict[str, Any], key: str | None = None, ended: int = 0) -> ipc.Load:
    """Parse the header `Consumer-Load`. The worker's id gets the caller's identity in front, to separate callers."""
    match = _load(environ.get(LOAD, "unnamed.0.0"))
    if match is None:
        raise Refused("the header Consumer-Load must consist of a name and two numbers, such as b7.3.8")
    sequence = environ.get("HTTP_CONSUMER_SEQUENCE", "0")
    if not re.fullmatch("[0-9]{1,15}", sequence):
        raise Refused("the header Consumer-Sequence must be an integer of up to 15 digits")
    worker = f"{principal_of(environ).identity}.{match[1]}"
    return ipc.Load(
        worker=worker, busy=int(match[2]), slots=int(match[3]), key=key, ended=ended, sequence=int(sequence)
    )


def read(environ: dict[str, Any], body: CheckInBody) -> ipc.CheckIn:
    """Convert a check-in for the replica. Names that are too long for a type are left out."""
    wanted = dequeue.wish(dequeue.WishBody(queues=body.queues, tags=body.tags), 0, parameters.consumer(environ))
    health = {kind: each for kind, each in body.health.items() if _may_be_type(kind)}
    left_out = {kind: each for kind, each in body.left_out.items() if _may_be_type(kind)}
    waiting = [(each.queue, each.type) for each in body.waiting]
    located = [ipc.Located(it.id, it.lease_token, fields.ms(it.held_seconds), it.frames) for it in body.jobs]
    return ipc.CheckIn(
        load=load_of(environ),
        wanted=wanted,
        health=health,
        waiting=waiting,
        scope=principal_of(environ).queues,
        left_out=left_out,
        located=located,
    )


def _may_be_type(name: str) -> bool:
    return len(name) <= TYPE_CHARS_MAX and name.isprintable()


def advice_json(environ: dict[str, Any], data: bytes) -> bytes:
    """Encode the replica's advice, without the queues that the caller may not use."""
    advice = msgspec.msgpack.decode(data, type=ipc.Advice)
    unserved: dict[str, list[str]] = {}
    for queue, kind in advice.unserved:
        if principal_of(environ).has_queue(queue):
            unserved.setdefault(queue, []).append(kind)
    return msgspec.json.encode(msgspec.structs.asdict(advice) | {"unserved": unserved})
