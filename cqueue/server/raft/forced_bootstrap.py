"""Forced bootstrap: one node continues a cluster that lost its majority, and nodes left behind can rejoin later.

After a forced bootstrap, the two parts of the old cluster have different histories. The forced cluster uses terms that
the other part never reaches (`forced_term`), so a comparison of logs finds every entry that the two do not share. A
rejoining node first stores a backup of its own state; then a snapshot replaces its whole log and state.

A node whose cluster lost acknowledged entries in a power failure, which `--fsync interval` and `never` allow, may
hold entries that the cluster has replaced since. It rejoins in the same way.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.raft import messages
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.configuration import MEMBERS, Configuration, encode_members, forced_term, history_of
from cqueue.server.raft.data_directory import EXIT_DATA, JOURNAL, SQLITE_JOURNAL, damaged
from cqueue.server.raft.elections import Elections
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from cqueue.server.raft.pysyncobj_base import NO_OP, Peer
from cqueue.server.raft.raft_log import Journal
from cqueue.server.raft.snapshots import EncodeState, FileSnapshots, Snapshots

log = logs.of(__name__)

ADD_AGAIN: Final = (
    "To replace that node's data with this cluster's, run `cqueue cluster rejoin --data-dir DIR` on "
    "its machine, restart the node, and add it again"
)


class NodeData(NamedTuple):
    """A summary of a node's data directory. `members` is empty if no log ever named the members."""

    node: str
    members: list[str]
    last_index: int
    last_term: int
    is_voter: bool


def inspect(directory: Path) -> NodeData:
    """Summarise the data directory of a stopped node. The data is not changed, but an old format is converted.

    Raises:
        Unusable: the directory has no log, is in use, or is damaged.
    """
    with stored_data(directory) as (store, journal, _):
        return _found(store.meta.node, journal)


def force(directory: Path, members: list[str]) -> NodeData:
    """Force a stopped node's cluster to consist of `members`, by appending that configuration to the node's log.

    This is for a cluster whose majority is lost for good, so that it can elect no leader. Entries that only the lost
    nodes had are lost. If `members` has a single address, it becomes this node's address. `MemberChanges.bootstrap`
    forces the members of a running node.

    Raises:
        Unusable: the directory has no log, is in use or is damaged, or the node is not among several `members`.
    """
    with stored_data(directory) as (store, journal, _):
        if store.meta.node not in members:
            if len(members) > 1:
                raise Unusable(
                    f"--members: {directory} is the directory of {store.meta.node}, which is not listed in --members. "
                    "If that node's address has changed, specify only the new address"
                )
            store.meta.node = members[0]
        node = store.meta.node
        # The log of a single node may contain anything that this version can read.
        before = journal.configuration or Configuration.of(0, members, LEVEL)
        forced = before.forced(before.number + 1, members, node, journal.incarnation(0))
        journal.accept_state()
        term = forced_term(journal.getCurrentTerm(), node, SystemClock().wall_ms())
        if not len(journal):
            journal.add(NO_OP, 1, 0)
        journal.setCurrentTerm(term, None)
        journal.add(MEMBERS + encode_members(forced), journal[-1].index + 1, term)
        journal.set_voter()
        journal.commit()
        return _found(node, journal)


def _found(node: str, journal: Journal) -> NodeData:
    configuration = journal.configuration
    _, last_index, last_term = journal[-1] if len(journal) else (b"", 0, 0)
    members = [] if configuration is None else list(configuration.members)
    return NodeData(node, members, last_index, last_term, journal.is_voter)


@contextmanager
def stored_data(directory: Path) -> Iterator[tuple[FileStore, Journal, FileSnapshots]]:
    """Open the data directory of a stopped node; raises `Unusable` if it has no log, is in use, or is damaged."""
    if not any((directory / name).exists() for name in (JOURNAL, SQLITE_JOURNAL)):
        raise Unusable(f"--data-dir: {directory}: the directory contains no journal", exit_code=EXIT_DATA)
    store = FileStore(directory, ANY_NODE, "always", SystemClock())
    journal = Journal(store)
    try:
        snapshots = FileSnapshots(directory)
        journal.reconcile(snapshots.load())
        journal.name_source(snapshots)
        yield store, journal, snapshots
    finally:
        journal._destroy()


class Histories(Elections):
    """Handles a leader of another history: a log that split off from this node's log, as in a forced bootstrap.

    _needs_replacement: whether this node's committed entries differ from the leader's, so a snapshot must replace them.
    """

    _snapshots: Snapshots
    _state: EncodeState
    _needs_replacement = False

    def _forget_acknowledged(self, configuration: Configuration | None) -> Configuration | None:
        """Begin to recover like a node without data, as entries that this node acknowledged are about to be deleted.

        Returns the newer of this node's configuration and `configuration`, which is the snapshot's. An old
        configuration may name this node alone, which would then lead a cluster of its own.
        """
        raise NotImplementedError

    @property
    def recovering(self) -> bool:
        """Whether this node must be brought up to date before it counts, or a snapshot must replace its state."""
        return self._needs_replacement or super().recovering

    def _refuses_history(self, node: Peer, message: messages.FromLeader) -> bool:
        """If a leader has another history, either refuse it with a reason and return True, or take over its term.

        It is refused if its history is older than this node's, if this node still hears from another leader, or if
        this node would give up more entries than the leader has.
        """
        if history_of(message["term"]) == history_of(self.term):
            return False
        leader = self._leader
        if self._ignores_history(message) and leader != node:
            who = "another node" if leader is None else leader.id
            self._refuse(node, f"belongs to another cluster, which {who} leads. {ADD_AGAIN}")
            return True
        kept = message["commit_index"]
        if self.commit_index - kept > kept:
            lengths = f"the node's log has {self.commit_index} entries, and the cluster's log only {kept}"
            self._refuse(
                node,
                f"has much more data than the cluster, and would lose that data by joining: {lengths}. {ADD_AGAIN}",
            )
            return True
        self._accept_leader(node, message)
        return False

    def _refuse(self, leader: Peer, why: str) -> None:
        """Send a leader the reason why this node does not take its log."""
        self._send(leader, "other_history", why=f"{self._me.id} {why}")

    def _is_committed_conflict(self, node: Peer, message: messages.AppendEntries, index: int) -> bool:
        """Handle a conflict with the leader's entry at `index`; True if the entry here is committed.

        A committed entry cannot be deleted, since the state would keep its effect. The leader is asked for a snapshot
        instead.

        Raises:
            Unusable: committed entries differ, although neither a forced bootstrap nor a power failure without
                `--fsync always` can explain it.
        """
        if index > self.commit_index:
            return False
        if not self._is_between_histories:
            if not self._journal.may_forget:
                raise damaged(
                    f"this node's log differs from that of {node.id} at the committed index {index}: one of the two "
                    "nodes holds the data of another cluster, or has lost data. Keep this node's data, which may "
                    "contain acknowledged jobs that the others lack"
                )
            if not self._needs_replacement:
                log.error("entries_lost", index=index, leader=node.id)
        self._needs_replacement = True
        self._accept_leader(node, message)  # The leader would ignore an answer of an earlier term.
        self._answer_append_entries(node, reset=True, nextNodeIdx=0)
        return True

    def _discard_history(self, leader: Peer, index: int, term: int, configuration: Configuration | None) -> bool:
        """Back up the state and clear the log for a snapshot of another history; False if no backup is possible."""
        applied = self._journal.entry_at(self.applied_index)
        if self.last_index > 1 and applied is not None:
            _, applied_index, applied_term = applied
            try:
                why = self._snapshots.keep_replaced(applied_index, applied_term, self._state)
            except OSError as error:
                why = (
                    "holds the data of another cluster, and cannot back that data up before replacing it: "
                    f"{error.strerror}"
                )
            if why is not None:
                self._refuse(leader, why)
                return False
        kept = self._snapshots.latest
        if not self._is_between_histories:
            configuration = self._forget_acknowledged(configuration)
        self._journal.clear()
        self._journal.start_over(index, term, configuration)
        if kept is not None and index < kept.index:
            # A restart refuses a log that begins after the stored snapshot, so replace the log on disk first.
            self._journal.commit()
        self._needs_replacement = False
        return True
