"""Reads the `--clusters` file, which lists several clusters that serve one API, and assigns queues to them.

    [clusters]
    north = {number = 0, nodes = ["https://n1:3000", "https://n2:3000"]}
    south = {number = 1, nodes = ["https://s1:3000"]}
    [queues]                        # the first match counts
    "mail-*" = "south"
    "*" = "north"

New jobs go to the cluster of their queue. Other clusters may still hold older jobs of that queue; see
`web.clusters.queues`. A job's id begins with the number of its cluster (`core.types.id_ranges`).
"""

from collections.abc import Iterator
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from cqueue.errors import Unusable
from cqueue.server.core.types.id_ranges import IDS_EACH, NUMBER_MAX
from cqueue.server.core.types.operations import reaches
from cqueue.server.node.config import EXIT_CONFIG, Settings, is_origin
from cqueue.text.decoding import UnreadableText, parse_toml

EVERY_QUEUE: Final = "*"
_DIGEST_CHARS: Final = 16
_QUEUES_KNOWN_MAX: Final = 10_000


class Cluster(Struct, frozen=True, forbid_unknown_fields=True):
    """One cluster in the file. `nodes` has the base URLs of its nodes' HTTP ports."""

    number: Annotated[int, Meta(ge=0, le=NUMBER_MAX)]
    nodes: Annotated[tuple[str, ...], Meta(min_length=1)]


ClusterName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_.-]{1,64}$")]


class _File(Struct, forbid_unknown_fields=True):
    clusters: dict[ClusterName, Cluster]
    queues: dict[str, str | Annotated[tuple[str, ...], Meta(min_length=1)]]


class Clusters:
    """All clusters, as seen from a node of the cluster named `own`.

    by_name: every cluster, by its name.
    digest: a hash that is equal for files with the same clusters and rules.
    of_queue: returns the name of the cluster that gets the new jobs of a queue.
    """

    def __init__(self, file: _File, own: str) -> None:
        self.own, self.by_name = own, file.clusters
        self.number = file.clusters[own].number
        meaning = msgspec.json.encode((sorted(file.clusters.items()), list(file.queues.items())))
        self.digest = sha256(meaning).hexdigest()[:_DIGEST_CHARS]
        self._rules = [((pattern,), _listed(to)[0]) for pattern, to in file.queues.items()]
        self._by_number = {each.number: name for name, each in file.clusters.items()}
        self.of_queue = lru_cache(_QUEUES_KNOWN_MAX)(self._first_match)

    def _first_match(self, queue: str) -> str:
        return next(to for pattern, to in self._rules if reaches(pattern, queue))

    def of_job(self, job_id: int) -> str:
        """Return the name of the cluster whose id range contains `job_id`, or of this node's cluster if none does."""
        return self._by_number.get(job_id // IDS_EACH, self.own)


def load(settings: Settings) -> Clusters | None:
    """Read the file that `--clusters` names. Returns None if that setting is empty, as it is for a lone cluster.

    Raises:
        Unusable: the file cannot be read, or is invalid; the message says where.
    """
    if not settings.clusters:
        return None
    path = settings.clusters
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise _wrong(path, f"cannot be read: {error.strerror}") from error
    try:
        file = msgspec.convert(parse_toml(data), _File)
    except (UnreadableText, msgspec.ValidationError) as error:
        raise _wrong(path, str(error)) from error
    for fault in _faults(file):
        raise _wrong(path, fault)
    if settings.cluster not in file.clusters:
        raise Unusable(
            f"--cluster: {path} has no cluster {settings.cluster!r}, only {', '.join(file.clusters)}",
            exit_code=EXIT_CONFIG,
        )
    return Clusters(file, settings.cluster)


def _faults(file: _File) -> Iterator[str]:
    numbers: dict[int, str] = {}
    nodes: dict[str, str] = {}
    for name, cluster in file.clusters.items():
        if numbers.setdefault(cluster.number, name) != name:
            yield f"the clusters {numbers[cluster.number]} and {name} have the same number {cluster.number}"
        for node in cluster.nodes:
            if not is_origin(node) or not node.startswith(("http://", "https://")):
                yield f"{name}: {node!r} is not a node URL: write it as https://node1.example:3000, without a path"
            if node in nodes:
                yield f"the node {node} is listed twice, in {nodes[node]} and {name}"
            nodes[node] = name
    yield from _faults_of_queues(file)


def _faults_of_queues(file: _File) -> Iterator[str]:
    for pattern, to in file.queues.items():
        for name in _listed(to):
            if name not in file.clusters:
                yield f"the queue pattern {pattern!r} refers to the unknown cluster {name!r}"
            if _listed(to).count(name) > 1:
                yield f"the queue pattern {pattern!r} lists a cluster twice"
    if list(file.queues)[-1:] != [EVERY_QUEUE]:
        yield f'the last rule of [queues] must be "{EVERY_QUEUE}" = …, for all queues that no other rule matches'


def _listed(to: str | tuple[str, ...]) -> tuple[str, ...]:
    """Return the clusters that a queue rule names. Up to version 0.5, clusters with old jobs followed the first one."""
    return (to,) if isinstance(to, str) else to


def _wrong(path: str, why: str) -> Unusable:
    return Unusable(f"--clusters: {path}: {why}", exit_code=EXIT_CONFIG)
