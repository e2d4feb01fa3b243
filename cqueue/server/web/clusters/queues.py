"""Tracks which clusters have jobs of a queue, besides the queue's home, the cluster that gets its new jobs.

Another cluster has jobs of a queue if the queue was moved, if the jobs depend on jobs there, or if a dead letter, a
schedule or an update put them there. Each web process asks its replica for such queues, and streams them as `News` to
the nodes of other clusters, which read them in `cqueue.server.web.clusters.links`.

Reading the news needs no token. So a queue appears only as a *mark*, a hash that is too short to reveal its name. If
two queues have the same mark, that only costs one more request.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from math import inf
from typing import Final
from zlib import crc32

import gevent
import msgspec
from msgspec import Struct

from cqueue.errors import CqueueError
from cqueue.server.core.types.queries import ListNamesInUse
from cqueue.server.core.types.results import NamesInUse
from cqueue.server.node.clusters import Clusters
from cqueue.server.node.ipc import PEEK, RESULT, encode
from cqueue.server.web.replica.link import ReplicaLink

EVERY_S: Final = 0.5
"""Seconds between two queries for the names in use, and between two lines of news while the replica answers."""
NAMES_PER_S: Final = 5_000
"""The pause between queries grows by a second for this many names, to limit the load on the replica."""
_GROUPS_MAX: Final = 10_000
_MARK_BITS: Final = 0xFFF

_decode: Final = msgspec.msgpack.Decoder(NamesInUse).decode

Marks = frozenset[int]


def mark_of(queue: str) -> int:
    """Hash a queue's name to 12 bits, a *mark* that other clusters can compare without learning the name."""
    return crc32(queue.encode()) & _MARK_BITS


def schedule_mark_of(name: str) -> int:
    """The mark of a schedule, which differs from the marks of all queues."""
    return mark_of(name) + _MARK_BITS + 1


class News(Struct):
    """A node's periodic report to other clusters: which of their queues and schedules its cluster has.

    cluster: the name of the sender's cluster.
    digest: the hash of the sender's `--clusters` file.
    marks: the hashed names of the queues with ready jobs that are assigned to other clusters.
        While the nodes have different files, they disagree about that assignment, and so all names are included.
    later: the hashed names of such queues whose jobs are not ready, but may still run, and of all schedules.
    """

    cluster: str
    digest: str
    marks: Marks
    later: Marks = frozenset()


class ClusterQueues:
    """Tracks which clusters have jobs of queues that are assigned to another cluster, from the nodes' periodic reports.

    holders: returns the clusters with jobs of the given queues. A queue's home comes last, as it has the newest jobs.
    _elsewhere: the marks (hashed names) that each (cluster, node) reports. Nodes that report none are left out.
    _last: all marks in each cluster's last report, or None if the nodes had different `--clusters` files then.
    _own: this cluster's report, or None before the replica's first answer.
    _asked_s: since when the replica owes an answer, or `inf` if it owes none.

    Args:
        link: the link to this node's replica.
        on_new: called when a cluster reports further queues, with a function that tells whether any of a consumer's
            queues is among them.
        have_same_file: returns whether all connected nodes have the same `--clusters` file.
    """

    def __init__(
        self,
        clusters: Clusters,
        link: ReplicaLink,
        on_new: Callable[[Callable[[Iterable[str]], bool]], None],
        have_same_file: Callable[[], bool],
    ) -> None:
        self._clusters, self._link, self._on_new, self._have_same_file = clusters, link, on_new, have_same_file
        self._elsewhere: dict[tuple[str, str], Marks] = {}
        self._last: dict[str, Marks | None] = {}
        self._own: News | None = None
        self._asked_s = inf
        self.holders = lru_cache(_GROUPS_MAX)(self._find_holders)
        gevent.spawn(self._look)

    def _find_holders(self, *queues: str) -> tuple[str, ...]:
        found: dict[str, None] = {}
        for queue in queues:
            home, mark = self._clusters.of_queue(queue), mark_of(queue)
            holders = [cluster for (cluster, _), marks in self._elsewhere.items() if mark in marks]
            others = [cluster for cluster in holders if cluster != home]
            found |= dict.fromkeys([*others, home])
        return tuple(found)

    def had(self, cluster: str, name: str) -> bool:
        """Whether `cluster` may have unfinished jobs of the queue `name`, by its last report."""
        last = self._last.get(cluster, frozenset())
        return last is None or mark_of(name) in last

    def has_reported(self, cluster: str) -> bool:
        """Whether `cluster` has said what it has, since this process has started."""
        return cluster in self._last

    def had_schedule(self, cluster: str, name: str) -> bool:
        """Whether `cluster` may have this schedule."""
        last = self._last.get(cluster)
        return last is None or schedule_mark_of(name) in last

    def learn(self, cluster: str, node: str, marks: Marks | None, later: Marks = frozenset()) -> None:
        """Record the hashed queue names that a node reports: `marks` have ready jobs, `later` have jobs to come.

        `marks` is None if the node has stopped reporting.
        """
        if marks is None:
            marks = frozenset()
        else:
            self._last[cluster] = marks | later if self._have_same_file() else None
        if marks == self._elsewhere.get((cluster, node), frozenset()):
            return
        new = marks.difference(*[each for (at, _), each in self._elsewhere.items() if at == cluster])
        self._elsewhere.pop((cluster, node), None)
        if marks:
            self._elsewhere[cluster, node] = marks
        self.holders.cache_clear()
        if new:
            self._on_new(lambda wanted: any(mark_of(queue) in new for queue in wanted))

    def news(self) -> Iterator[bytes]:
        """Yield this cluster's report as a JSON line every `EVERY_S` until shutdown, except while the replica hangs."""
        while not self._link.draining:
            if self._own is not None and time.monotonic() < self._asked_s + EVERY_S:
                yield msgspec.json.encode(self._own) + b"\n"
            gevent.sleep(EVERY_S)

    def _look(self) -> None:
        """Poll the replica forever for the queues and schedules in use, and update this cluster's report."""
        own, query = self._clusters.own, encode(ListNamesInUse())
        count = 0
        while True:
            self._asked_s = min(self._asked_s, time.monotonic())
            with suppress(CqueueError):
                _, outcome, _, data = self._link.ask(PEEK, query)
                self._asked_s = inf
                if outcome == RESULT:
                    found = _decode(data)
                    count = len(found.names) + len(found.later) + len(found.schedules)
                    later = self._marks(found.later).union(map(schedule_mark_of, found.schedules))
                    self._own = News(own, self._clusters.digest, self._marks(found.names), later)
                    self.learn(own, "", self._own.marks)
            gevent.sleep(EVERY_S + count / NAMES_PER_S)

    def _marks(self, names: list[str]) -> Marks:
        """Hash the names that are assigned to other clusters, or all names while `--clusters` files differ."""
        if self._have_same_file():
            names = [name for name in names if self._clusters.of_queue(name) != self._clusters.own]
        return frozenset(map(mark_of, names))
