"""Copies a queue's settings from its home, the cluster that it is assigned to, before this cluster adds jobs to it.

A job that depends on other jobs is stored in their cluster, whatever its queue. Without a copy, the queue would have no
limits and no pause there. `cqueue.server.web.clusters.router` then sends later changes of the queue to both clusters.
"""

from contextlib import suppress
from typing import Annotated, Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from cqueue.errors import CqueueError, Refused, Unavailable
from cqueue.server.core.types.operations import Enqueue, KeyChange, SetQueue, Spawn
from cqueue.server.core.types.queries import GetQueue
from cqueue.server.core.types.results import QueueState, Refusal
from cqueue.server.core.types.settings import NO_OVERRIDE, RETRY_DEFAULTS, QueueSettings
from cqueue.server.node.clusters import Clusters
from cqueue.server.node.ipc import OPERATE, PEEK, RESULT, encode
from cqueue.server.web.auth.principal import principal_of
from cqueue.server.web.clusters.forwarder import Forwarder, for_caller, how_failed, path_of
from cqueue.server.web.clusters.router import ids_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.schemas.fields import Flag, about
from cqueue.server.web.schemas.queues import decode_queue

ROUNDS_MAX: Final = 3
"""The most rounds of copying. A node reads the settings again after a copy, as an operator may have changed them."""
_NOT_COPIED: Final = ("push_url", "push_secret", "labels", "is_explicit")
"""Settings that are not copied. Any producer may read a copy, so it must have no secrets or texts of operators."""
_DEFAULTS: Final = QueueSettings()
_MARKER: Final = "marker"
"""The type of the job that `cqueue.relay` adds with the rows of an outbox."""


class CopyAnswer(Struct):
    """The settings of a queue, for another cluster to copy.

    settings: the settings in an internal format.
    is_pushed: whether the queue has a push target.
    """

    settings: Annotated[str, about(None, "[false,false,60000]")]
    is_pushed: Flag

    @classmethod
    def of(cls, settings: QueueSettings) -> CopyAnswer:
        """Build the answer that another cluster copies, leaving out the queue's push URL, push secret and labels."""
        shown = replace(settings, push_url="", push_secret="", labels={})
        return cls(msgspec.json.encode(shown).decode(), bool(settings.push_url))


def foreign_queues(operation: Enqueue | Spawn, clusters: Clusters) -> list[str]:
    """The queues that are assigned to other clusters, but get new jobs here because these depend on local jobs."""
    names = dict.fromkeys([new.queue for new in operation.new_jobs]) if ids_of(operation) else ()
    return [name for name in names if clusters.of_queue(name) != clusters.own]


def copy_settings(forwarder: Forwarder, environ: Environ, operation: Enqueue | Spawn) -> None:
    """Copy the settings of each queue that gets jobs here from `operation`, but is assigned to another cluster.

    Jobs from a database outbox are never refused, as they are committed already. Their queues get what can be copied.

    Raises:
        Refused: a setting cannot work in this cluster.
        Unavailable: the home of a queue does not show its settings, and this cluster has no copy yet.
        Problem: this cluster cannot store the settings.
    """
    markers = [new for new in operation.new_jobs if new.type == _MARKER]
    is_outbox = any(new.options and new.options.depends_on for new in markers)
    names = foreign_queues(operation, forwarder.clusters)
    if is_outbox:
        copy_what_works(forwarder, environ, names)
        return
    try:
        for name in names:
            _copy(forwarder, environ, name, is_strict=True)
    except Unavailable as error:
        if isinstance(operation, Spawn):
            # With this code, workers store their report and release the job instead of holding it.
            raise Unavailable(error.detail, code="queue_full") from error
        raise


def copy_what_works(forwarder: Forwarder, environ: Environ, names: list[str]) -> None:
    """Copy the settings of these queues and their dead-letter queues from their home clusters, ignoring failures."""
    names, clusters = list(names), forwarder.clusters
    for name in names:
        if clusters.of_queue(name) != clusters.own:
            with suppress(CqueueError, Problem):
                following = _copy(forwarder, environ, name, is_strict=False).dead_letter_queue
                if following and following not in names:
                    names.append(following)


def _copy(forwarder: Forwarder, environ: Environ, name: str, *, is_strict: bool) -> QueueSettings:
    """Copy a queue's settings from its home cluster, and return them. `is_strict` refuses any that cannot work here."""
    clusters = forwarder.clusters
    home, asked = clusters.of_queue(name), for_caller(environ, "GET", path_of("clusters/queues", name))
    own = _run(forwarder, PEEK, GetQueue(name))
    has_copy = own is not _DEFAULTS  # A queue with default settings has had nothing to copy for its earlier jobs.
    for _ in range(ROUNDS_MAX):
        answer = forwarder.ask_soon(home, asked)
        if (answer is None or not answer.status.startswith(("200", "404"))) and not has_copy:
            what = f"cannot read the settings of the queue {name!r}: its cluster {home} {how_failed(answer)}"
            raise Unavailable(what, code="not_ready")
        if answer is not None and answer.status.startswith("200"):
            found = msgspec.json.decode(answer.read(), type=CopyAnswer)
            settings, is_pushed = msgspec.json.decode(found.settings, type=QueueSettings), found.is_pushed
        else:
            settings, is_pushed = _DEFAULTS, False
        settings = settings if settings.is_explicit else own  # The home has no settings, as during a move.
        if is_strict:
            _check(clusters, name, settings.dead_letter_queue, lacks_target=is_pushed and not own.push_url)
        changes = _differences(own, settings)
        if not changes:
            break
        changes.pop("key_overrides", None)
        for each in (changes, *[{"key_change": change} for change in _key_changes(own, settings)]):
            own = _run(forwarder, OPERATE, SetQueue(name, **each, reach=principal_of(environ).queues))
    return own


def _differences(own: QueueSettings, home: QueueSettings) -> dict[str, Any]:
    """The settings of the home that the copy lacks."""
    changes = {key: value for key, value in asdict(home).items() if value != getattr(own, key)}
    if "set_to_default" in changes:  # It applies only to the settings that come with it.
        changes |= {name: getattr(home, name) for name in RETRY_DEFAULTS}
    return {key: value for key, value in changes.items() if key not in _NOT_COPIED}


def _key_changes(own: QueueSettings, home: QueueSettings) -> list[KeyChange]:
    """The changes that give the limit keys the overrides of the home. Removals come first, to stay within the limit."""
    wanted = dict.fromkeys(own.key_overrides, NO_OVERRIDE) | home.key_overrides
    return [KeyChange(key, it.paused, it.limits) for key, it in wanted.items() if it != own.key_overrides.get(key)]


def _check(clusters: Clusters, name: str, dead_letter_queue: str, *, lacks_target: bool) -> None:
    what = f"cannot add jobs of the queue {name!r} to the cluster {clusters.own}, where their dependencies are"
    if dead_letter_queue and (elsewhere := clusters.of_queue(dead_letter_queue)) != clusters.own:
        why = f"the dead-letter queue {dead_letter_queue!r} is in {elsewhere}; place these queues in one cluster"
        raise Refused(f"{what}: {why}", code="several_clusters")
    if lacks_target:
        why = f"the queue has no push target there; set its push target again with ?cluster={clusters.own}"
        raise Refused(f"{what}: {why}", code="several_clusters")


def _run(forwarder: Forwarder, kind: int, request: GetQueue | SetQueue) -> QueueSettings:
    """Read or change a queue of this cluster, and return its settings: the object `_DEFAULTS` if it does not exist."""
    _, outcome, index, data = forwarder.link.ask(kind, encode(request))
    if outcome != RESULT:
        raise Problem.of_failure(data, index)
    state: QueueState | Refusal = decode_queue(data)
    if isinstance(state, QueueState):
        return state.settings
    if state.code == "queue_not_found":
        return _DEFAULTS
    raise Problem(state.code, state.detail, index=index)
