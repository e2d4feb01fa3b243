"""Runs the archiver beside a simulated cluster, kills it at random, and compares restores with the cluster's log."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryFile
from typing import Final
from zlib import crc32

import msgspec

from cqueue.errors import CqueueError, Unavailable, Unusable
from cqueue.server.archive import moments
from cqueue.server.archive.archiver import Archiver
from cqueue.server.archive.folder import OPEN, Folder
from cqueue.server.node import ipc
from cqueue.server.raft import snapshots
from cqueue.server.replica.log_readers import LogPage
from cqueue.system import files
from tools.simulation import forks
from tools.simulation.cluster import Cluster, SimNode
from tools.simulation.mutations import replaced
from tools.simulation.virtual_time import NodeClock

STEP_S_MAX: Final = 0.3
KILLED_SHARE: Final = 0.1
DOWN_S_MAX: Final = 1.5
KEEP_MS: Final = (None, 1_500, 4_000)
RESTORES: Final = 4


def at_once(work: Callable[[], None]) -> Future[None]:
    """Do the archiver's background work without a thread."""
    future: Future[None] = Future()
    try:
        work()
        future.set_result(None)
    except CqueueError as error:
        future.set_exception(error)
    return future


class Nodes:
    """Reads from the simulated nodes without delay; see `cqueue.server.archive.archiver.Source`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._turn = 0

    def _node(self) -> SimNode:
        cluster = self._cluster
        node = cluster.nodes[cluster.ids[self._turn % len(cluster.ids)]]
        if not cluster.is_up(node.id) or node.is_stray:
            raise Unavailable("the node is down")
        return node

    def read(self, after: int, *, is_linearizable: bool, keeps: bool) -> LogPage:  # noqa: ARG002 - it cannot wait
        """Read a page. A stale page in place of a linearizable page can only cause a needless gap."""
        replies: list[tuple[int, int, bytes]] = []
        if replica := self._node().replica:
            replica.submit(ipc.LOG, ipc.encode(ipc.LogWanted(after, keeps)), 0, lambda *reply: replies.append(reply))
        if replies[0][0] != ipc.RESULT:
            raise Unavailable("the node is not ready")
        return msgspec.msgpack.decode(replies[0][2], type=LogPage)

    def backup(self) -> Iterator[bytes]:
        """Encode the node's state as a backup file."""
        node = self._node()
        if node.replica is not None and node.consensus is not None:
            with TemporaryFile(buffering=0) as file:
                writer = snapshots.PacedWriter(file.fileno(), syncs=False)
                snapshots.write(writer, node.replica.index, node.consensus.applied_term, node.replica.state())
                file.seek(0)
                yield file.read()

    def change_node(self) -> None:
        """Use the next node."""
        self._turn += 1


class Archiving:
    """An archiver that writes the folder `path`. Its own random numbers leave those of the cluster as they are."""

    def __init__(self, cluster: Cluster, seed: int, path: Path) -> None:
        self._cluster, self._path, self._random = cluster, path, Random(seed)  # noqa: S311 - a simulation
        self._keep_ms = self._random.choice(KEEP_MS)
        self._nodes = Nodes(cluster)
        self._archiver: Archiver | None = None
        self._is_stopped = False
        cluster.world.after(0.0, self._step)

    def _step(self) -> None:
        if self._is_stopped:
            return
        world, pause_s = self._cluster.world, self._random.uniform(0, STEP_S_MAX)
        with replaced(files, sync=lambda _descriptor: None), suppress(Unavailable):
            clock = NodeClock(world, 0)
            self._archiver = self._archiver or Archiver(self._path, self._nodes, clock, self._keep_ms, at_once)
            self._archiver.step()
        if self._random.random() < KILLED_SHARE:
            self._kill()
            pause_s = self._random.uniform(0, DOWN_S_MAX)
        world.after(pause_s, self._step)

    def _kill(self) -> None:
        """End the archiver in the middle of a write, which leaves the beginning of a frame in the open log."""
        if self._archiver is not None:
            has_started = self._archiver._has_started
            self._archiver.close()
            self._archiver = None
            if not has_started:  # It has reached no node, and so has not touched the folder.
                return
            folder = Folder(self._path)
            with suppress(FileNotFoundError), folder.file(folder.last, OPEN).open("r+b") as file:
                file.seek(0, os.SEEK_END)
                file.write(b"\0\0\1\0torn, and short"[: self._random.randrange(16)])

    def _final_states(self) -> dict[int, int]:
        """The checksum of the leader's state by its index. The recorded states may be those of lost entries."""
        nodes = self._cluster.nodes.values()
        leading = [node.replica for node in nodes if node.replica and node.consensus and node.consensus.is_leader]
        return {replica.index: crc32(replica.machine.snapshot()) for replica in leading}

    def violations(self) -> list[str]:
        """Stop the archiver, and restore its folder at random indexes at which the members' state is known."""
        self._is_stopped = True
        self._kill()
        cluster, folder = self._cluster, Folder(self._path)
        spans, problems = moments.spans(folder)
        if cluster.lost_entries or forks.number(cluster):
            spans = spans[-1:]  # earlier chains may have entries that the cluster has lost since
        states = self._final_states() if cluster.lost_entries else cluster.states
        known = {at for span in spans for at in range(span.first_index, span.last_index + 1) if at in states}
        if spans and isinstance(cluster.log, forks.ForkedLog):  # The archiver may have followed the nodes left behind.
            known = {at for at in known if cluster.log.shares(at, spans[-1].last_term)}
        for index in self._random.sample(sorted(known), min(RESTORES, len(known))):
            try:
                machine = moments.rebuild(folder, moments.Until(log_index=index), problems.append).machine
            except Unusable as error:
                problems.append(error.detail)
            else:
                if crc32(machine.snapshot()) != states[index]:
                    problems.append(f"the restore at index {index} differs from the state of the members")
        return [f"the backup folder is wrong: {each.replace(str(self._path), 'DIR')}" for each in problems]
