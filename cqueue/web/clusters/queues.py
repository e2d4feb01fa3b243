"""Knows which clusters have jobs of a queue.

New jobs go to the home of their queue. Other clusters have some if its rule has changed, if they depend on jobs there,
or if a dead letter, a schedule or an update put them there. Each web process asks its replica for them, and tells the
nodes of other clusters, which read this in `cqueue.web.clusters.links`.

They need no token for that. So a queue is a `mark`, too short to find out its name. A queue that has the mark of
another one only costs one more request.
"""

from __future__ import annotations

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

from cqueue.clusters import Clusters
from cqueue.core.queries import ListNamesInUse
from cqueue.core.results import NamesInUse
from cqueue.errors import CqueueError
from cqueue.ipc import PEEK, RESULT, encode
from cqueue.web.replica.link import ReplicaLink

EVERY_S: Final = 0.5
"""How often a web process asks its replica for the names in use, and tells other nodes of them if it has answered."""
NAMES_PER_S: Final = 5_000
"""With thousands of names it asks less often, so that all web processes take little of the replica's time."""
_GROUPS_MAX: Final = 10_000
_MARK_BITS: Final = 0xFFF

_decode: Final = msgspec.msgpack.Decoder(NamesInUse).decode

Marks = frozenset[int]


def mark_of(queue: str) -> int:
    """The mark of a queue."""
    return crc32(queue.encode()) & _MARK_BITS


class News(Struct):
    """A line that a node sends to those of other clusters.

    cluster: its own. digest: of its file, see `Clusters`. marks: of its schedules, and of queues of which it has ready
    jobs, if they belong to other clusters. While files differ, nodes do not agree on that: then of all. later: the same
    for queues whose jobs are not ready, but may still run.
    """

    cluster: str
    digest: str
    marks: Marks
    later: Marks = frozenset()


class ClusterQueues:
    """Which clusters have jobs of queues that belong to another one.

    holders: the clusters with jobs of these queues. The home of each comes last, as the others have older jobs.

    _elsewhere: {(cluster, node): marks}, without those that have none. _last: {cluster: all its last marks; None: it
    had another file}. _own: the news of this cluster; None: not known yet. _asked_s: since when the replica owes an
    answer; `inf`: it does not.

    Args:
        link: to the own replica.
        on_new: called when a cluster has jobs of more such queues. It gets a function that tells whether one of them is
            among those that a consumer wants.
        have_same_file: whether all nodes have the same rules.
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
            others = [cluster for (cluster, _), marks in self._elsewhere.items() if mark in marks and cluster != home]
            found |= dict.fromkeys([*others, home])
        return tuple(found)

    def had(self, cluster: str, name: str) -> bool:
        """Whether a cluster had a schedule, or jobs of a queue that may still run, when it was heard last."""
        last = self._last.get(cluster, frozenset())
        return last is None or mark_of(name) in last

    def learn(self, cluster: str, node: str, marks: Marks | None, later: Marks = frozenset()) -> None:
        """Note the marks in the news of a node; None: the node sends no news any more."""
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
        """Lines for a node of another cluster, until this node stops. One whose replica hangs says nothing."""
        while not self._link.draining:
            if self._own is not None and time.monotonic() < self._asked_s + EVERY_S:
                yield msgspec.json.encode(self._own) + b"\n"
            gevent.sleep(EVERY_S)

    def _look(self) -> None:
        """Ask the replica again and again."""
        own, query = self._clusters.own, encode(ListNamesInUse())
        count = 0
        while True:
            self._asked_s = min(self._asked_s, time.monotonic())
            with suppress(CqueueError):
                _, outcome, _, data = self._link.ask(PEEK, query)
                self._asked_s = inf
                if outcome == RESULT:
                    found = _decode(data)
                    count = len(found.names) + len(found.later)
                    self._own = News(own, self._clusters.digest, self._marks(found.names), self._marks(found.later))
                    self.learn(own, "", self._own.marks)
            gevent.sleep(EVERY_S + count / NAMES_PER_S)

    def _marks(self, names: list[str]) -> Marks:
        """The marks of those names that other clusters have to know of."""
        is_all, clusters = not self._have_same_file(), self._clusters
        return frozenset([mark_of(name) for name in names if is_all or clusters.of_queue(name) != clusters.own])
