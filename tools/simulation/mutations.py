"""Switches off single fixes, to show that the simulator detects the bugs that they prevent.

`--without NAME` switches off the fix NAME of `FIXES` while a seed or a scenario runs. Its replacement does what
PySyncObj does, or what an obvious implementation would do. tests/simulation checks for each fix that its scenario fails
without it.

`--without` also takes a name from `RULES`, and then restores an earlier behaviour of jobs, which the model detects.
Without one of `TURNS`, jobs wait for ever, which the check of progress detects even without the model.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from inspect import isfunction
from itertools import islice
from typing import Any, Final

from cqueue.server.core.handlers import operator_verbs, queue_settings, update
from cqueue.server.core.lifecycle import expiry, finished_lists, transitions
from cqueue.server.core.memory import job_memory
from cqueue.server.core.state.deduplication import Sessions
from cqueue.server.core.state.outages import Grace
from cqueue.server.core.state.relations import UniqueKeys
from cqueue.server.core.structures.ready_queue import ReadyJobs
from cqueue.server.core.types.jobs import DEAD, Details, Job
from cqueue.server.core.types.rules import Rules
from cqueue.server.raft import compaction, log_replication, member_changes, node, slow_leader, snapshots, sqlite_journal
from cqueue.server.raft.clock import LeaderClock
from cqueue.server.raft.compaction import LogCompaction
from cqueue.server.raft.configuration import Configuration, decode_members, majority
from cqueue.server.raft.elections import Elections, Place, Recovery
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.forced_bootstrap import Histories
from cqueue.server.raft.held_proposals import HeldProposals
from cqueue.server.raft.log_replication import LogReplication
from cqueue.server.raft.member_changes import MemberChanges
from cqueue.server.raft.membership import Membership
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.origins import Claim
from cqueue.server.raft.pysyncobj_base import REGULAR, Raft, Timing
from cqueue.server.raft.raft_log import Journal, NotWritten
from cqueue.server.raft.segment import Segment
from cqueue.server.raft.signs_of_life import SignsOfLife
from cqueue.server.raft.slow_leader import SlowLeaderTransfer
from cqueue.server.replica import event_loop
from cqueue.server.replica.window import Window
from tools.simulation import forks
from tools.simulation.cluster import Cluster

_count_acknowledgement = LogReplication._on_next_node_idx
_install = LogReplication._install
_begin_iteration = Consensus.begin_iteration
_close = FileStore.close
_start_over = Journal.start_over
_compact = LogCompaction.advance
_note_installed = LogCompaction._note_installed
_count_pre_vote = Elections._on_pre_vote_granted
_lead = LeaderClock.lead
_note_alive = SignsOfLife._note_alive
_send_piece = LogReplication._send_piece
_take_proposal = Consensus._take_proposal
_reconcile = Journal.reconcile
_found_by = ReadyJobs.found_by


@contextmanager
def replaced(owner: Any, **values: object) -> Iterator[None]:
    """Replace attributes of a module or class for the duration of a `with` statement.

    Raises:
        AttributeError: an attribute does not exist, so its replacement would switch nothing off.
    """
    for name in values:
        if not hasattr(owner, name) and not _is_set_by_constructor(owner, name):
            raise AttributeError(f"{owner!r} has no attribute {name} that could be replaced")
    originals = {name: vars(owner)[name] for name in values if name in vars(owner)}
    for name, value in values.items():
        setattr(owner, name, value)
    try:
        yield
    finally:
        for name in values:
            delattr(owner, name)
        for name, value in originals.items():
            setattr(owner, name, value)


def _is_set_by_constructor(owner: Any, name: str) -> bool:
    """Whether the instances of the class `owner` get this attribute. A property on the class then replaces it."""
    constructors = [base.__init__ for base in getattr(owner, "__mro__", ())]
    return any(name in constructor.__code__.co_names for constructor in constructors if isfunction(constructor))


@contextmanager
def without(name: str | None) -> Iterator[None]:
    """Switch off the fix or rule `name` for the duration of a `with` statement. None switches nothing off."""
    if name is None:
        yield
        return
    owner, attribute, replacement = (_REPLACEMENTS | _OLD_RULES | _TURNS)[name]
    with replaced(owner, **{attribute: replacement}):
        yield


def _always(answer: object) -> Callable[..., object]:
    """A method that ignores its arguments and returns `answer`."""
    return lambda *_args, **_fields: answer


def _constant(answer: object) -> property:
    """An attribute that ignores assignments."""
    return property(_always(answer), lambda _self, _value: None)


# -- log replication ---------------------------------------------------------------------------


def _accept_any_term(self: Any, node: Any, message: Any) -> bool:
    counts = self.is_leader and node in self._peers
    if counts:
        self._alive_s[node] = self._answered_s[node] = self._clock.monotonic_s()
    return bool(counts and message is not None)


def _reset_next_index(self: Any, node: Any, message: Any) -> bool:
    answer = _count_acknowledgement(self, node, message)
    if message["success"] and node in self._next_index:
        self._next_index[node] = message["next_node_idx"]
    return answer


def _request_previous_entry(
    self: Any,
    node: Any,
    reset: bool = False,  # noqa: FBT001, FBT002 - PySyncObj's signature
    nextNodeIdx: int | None = None,  # noqa: N803
    success: bool = False,  # noqa: FBT001, FBT002
) -> None:
    following = self.last_index + 1 if nextNodeIdx is None else nextNodeIdx
    self._send(
        node,
        "next_node_idx",
        next_node_idx=following,
        reset=reset,
        success=success,
        counts=self._recovery is None,
        life=0 if self._recovery is None else self._incarnation,
        idle=False,
        rewinds=self._leader_rewinds,
    )


# -- snapshots ---------------------------------------------------------------------------------


def _commit_with_each_piece(self: Any, node: Any, message: Any) -> None:
    bare = {"type": "append_entries", "term": message["term"], "commit_index": message["commit_index"]}
    Raft._receive(self, node, bare)


def _acknowledge_unreadable_snapshot(self: Any, node: Any) -> None:
    try:
        self._snapshots.received()
    except snapshots.UnreadableImage:
        self._answer_append_entries(node, success=True)
    else:
        _install(self, node)


def _start_over_empty(self: Any, index: int, term: int, configuration: Any = None) -> None:
    self.clear()
    _start_over(self, index, term, configuration)


def _repeat_piece(self: Any, peer: Any) -> None:
    if peer in self._outgoing:
        self._outgoing[peer].sent_s = float("-inf")
    _send_piece(self, peer)


# -- slow links and disks ----------------------------------------------------------------------


def _count_sign_as_answer(self: Any, node: Any, *, counts: bool) -> None:
    _note_alive(self, node, counts=counts)
    self._answered_s[node] = self._alive_s[node]


def _drop_during_silence(self: Any, *proposal: Any) -> None:
    _take_proposal(self, *proposal)
    self._held.waiting.clear()


# -- event loop --------------------------------------------------------------------------------


def _check_timeouts_before_reading(self: Any, node: Any) -> None:
    event_loop.step(node.consensus, node.replica, node.answer)
    self.network.read(node.id)
    self.wake(node.id)


def _retry_failed_entry(self: Any) -> bool:
    while self.applied_index < self.commit_index:
        index = self.applied_index + 1
        command = self._journal.command_at(index)
        if command[:1] == REGULAR:
            try:
                self._on_apply(index, command[1:])
            except Exception:  # noqa: BLE001 - retrying after any error is the bug to reproduce
                return False
        self.applied_index = index
        self._unsent_commit = True
    return False


# -- disks and clocks ----------------------------------------------------------------------------


def _discard_journal_after_snapshot(self: Any, restored: Any) -> None:
    if restored is not None and self[0].index < restored.index:
        _start_over_empty(self, restored.index, restored.term, decode_members(restored.members))
    _reconcile(self, restored)


def _drop_new_log(self: Any) -> None:
    before = self._drop_before
    _note_installed(self)
    self._drop_before = before


def _truncate_before_snapshot(self: Any, applied: int) -> None:
    _compact(self, applied)
    if self._journal.bytes_between(self._latest.index, applied) >= self._compact_bytes:
        self._drop_before = applied


def _commit_and_close(self: Any) -> None:
    with suppress(NotWritten):
        self.commit(sync=True)
    _close(self)


def _send_despite_failed_commit(self: Any) -> None:
    try:
        _begin_iteration(self)
    except NotWritten:
        self._journal.writes_done = self._journal.newest_write
        self._transport.flush()
        raise


_LAST_INDEX: Final = property(lambda journal: journal[-1].index)


def _start_from_wall_clock(self: Any, *_: object) -> None:
    self._set(self._clock.wall_ms())


# -- elections -----------------------------------------------------------------------------------


def _ignore_time_of_voter(self: Any, node: Any, message: Any) -> bool:
    return _count_pre_vote(self, node, message | {"log_ms": None})


def _most_applied(cluster: Cluster, survivors: Any) -> Any:
    return max(survivors, key=lambda node_id: getattr(cluster.nodes[node_id].consensus, "applied_index", 0))


def _ignore_older_term(self: Any, _node: Any, message: Any) -> bool:
    return bool(message["term"] < self.term)


class _RecoveryByMajority(Recovery):
    """Ends recovery once a majority has answered and the node has the leader's log."""

    def answered(self, node_id: str, answer: Any, last_index: int) -> bool:
        super().answered(node_id, answer, last_index)
        return False

    def is_over(self, me: str, others: Collection[str], last: Place, committed: Place) -> bool:  # noqa: ARG002 - the signature of the original
        if all(other in self._answers and self._answers[other]["is_empty"] for other in others):
            return True
        answers = self._answers
        newest = max(answers.values(), key=lambda answer: (answer["term"], answer["leads"]), default=None)
        if newest is None or not newest["leads"] or me not in newest["members"]:
            return False
        others = set(newest["members"]) - {me}
        enough = min(len(others), majority(len(others) + 1))
        return len(answers.keys() & others) >= enough and last >= (newest["term"], newest["last_index"])


# -- jobs ------------------------------------------------------------------------------------------


def _find_among_first(self: Any, search: Any) -> Iterator[Any]:
    """A faulty search of ready jobs, which finds a match only in the first job."""
    looked_at = set(islice(self.ids(), 1))
    return (found for found in _found_by(self, search) if int(found[1]) in looked_at)


_REPLACEMENTS: Final[dict[str, tuple[Any, str, Any]]] = {
    "acknowledged-goes-forward": (LogReplication, "_on_next_node_idx", _reset_next_index),
    "added-node-votes": (Membership, "_learn_of_joining", _always(None)),
    "answers-in-their-term": (LogReplication, "_is_answer", _accept_any_term),
    "append-at-once": (Consensus, "_unsent_entries", _constant(False)),
    "asked-from-commit": (LogReplication, "_answer_append_entries", _request_previous_entry),
    "burst-waits-outside": (Window, "_has_capacity", _always(True)),
    "bytes-show-life": (SignsOfLife, "_on_part", _always(None)),
    "committed-entries-stay": (Histories, "_is_committed_conflict", _always(False)),
    "committed-told-at-once": (Consensus, "_unsent_commit", _constant(False)),
    "counted-by-followers": (LogReplication, "_two_suffice", _always(False)),
    "damage-is-noticed": (Segment, "_is_unfinished", _always(True)),
    "deleted-files-return": (FileStore, "_restore_deleted", _always(None)),
    "dropped-when-finished": (LogCompaction, "advance", _truncate_before_snapshot),
    "elections-await-disks": (Elections, "_awaits_disks", _always(False)),
    "ends-where-it-fails": (Consensus, "_apply_committed", _retry_failed_entry),
    "exactly-once": (Sessions, "accept", _always(True)),
    "full-link-pauses": (SignsOfLife, "_bear_with_full_links", _always(None)),
    "handed-over": (MemberChanges, "leave", _always(True)),
    "held-for-commit": (Consensus, "begin_iteration", _send_despite_failed_commit),
    "held-is-not-repeated": (HeldProposals, "holds", _always(False)),
    "idle-is-synced": (FileStore, "maintain", _always(None)),
    "journal-before-word": (Journal, "newest_write", _constant(0)),
    "kept-at-restart": (Journal, "reconcile", _discard_journal_after_snapshot),
    "leads-one-term": (Elections, "_step_down", lambda self, term: self._set_term(term, None)),
    "leads-with-majority": (LogReplication, "_keeps_leader", _always(True)),
    "longest-log-is-kept": (forks, "furthest", _most_applied),
    "lost-entries-are-replaced": (Journal, "may_forget", _constant(False)),
    "known-entries-stay": (LogReplication, "_skip_known_entries", _always(False)),
    "loaded-before-acknowledged": (LogReplication, "_install", _acknowledge_unreadable_snapshot),
    "lost-journal-is-noticed": (sqlite_journal, "bar_earlier_versions", _always(None)),
    "median-clock": (LeaderClock, "lead", lambda self, newest_ms, _connected: _lead(self, newest_ms)),
    "memory-before-vote": (Recovery, "is_over", _always(True)),
    "new-entry-before-vote": (node, "Recovery", _RecoveryByMajority),
    "newest-memory-counts": (Configuration, "has_incarnations", _constant(False)),
    "newer-state-stays": (LogReplication, "_is_behind", _always(False)),
    "newer-term-told": (Elections, "_is_outdated", _ignore_older_term),
    "one-vote-each": (Elections, "_on_response_vote", _always(True)),
    "origins-stay-apart": (Claim, "matches", _always(True)),
    "own-log-only": (LogCompaction, "_note_installed", _drop_new_log),
    "piece-by-piece": (LogReplication, "_send_piece", _repeat_piece),
    "piece-under-way": (log_replication._Outgoing, "is_lost", _always(True)),
    "pre-vote": (Elections, "_pre_vote", _always(None)),
    "prompt-step-down": (Timing, "fallback_s", _constant(30.0)),
    "read-before-doubt": (Cluster, "_run_iteration", _check_timeouts_before_reading),
    "replaced-node-recovers": (Membership, "_forget_acknowledged", lambda _self, configuration: configuration),
    "rewound-once": (LogReplication, "_is_rewound", _always(False)),
    "sent-while-synced": (Journal, "promised_write", property(lambda self: self.newest_write, lambda *_: None)),
    "signs-are-no-service": (SignsOfLife, "_note_alive", _count_sign_as_answer),
    "snapshot-in-use-stays": (compaction, "CATCH_UP_STRETCH", 1),
    "snapshots-are-synced": (snapshots.PacedWriter, "sync", _always(None)),
    "stored-before-answered": (Journal, "stored_index", _LAST_INDEX),
    "stalled-leader-leaves": (MemberChanges, "_check_disk", _always(None)),
    "synced-before-committed": (Journal, "stored_index", _LAST_INDEX),
    "synced-before-counted": (LogReplication, "_is_synced_by_leader", _constant(True)),
    "synced-is-told": (LogReplication, "_on_synced", _always(False)),
    "tail-behind-snapshot": (Journal, "start_over", _start_over_empty),
    "terms-of-its-own": (member_changes, "forced_term", lambda term, _node_id, _wall_ms: term),
    "one-turn-each": (SlowLeaderTransfer, "on_message", _always(False)),
    "leader-keeps-up": (SlowLeaderTransfer, "_time_commits", _always(None)),
    "slow-leader-gives-way": (SignsOfLife, "is_behind_links", _always(False)),
    "pauses-are-no-headroom": (slow_leader, "HEADROOM_S", 1.0),
    "third-clock-awaited": (LeaderClock, "awaits_clocks", _always(False)),
    "third-clock-counts": (LeaderClock, "catch_up", _always(False)),
    "used-time-stays": (Consensus, "_is_time_unused", _always(True)),
    "time-continues": (LeaderClock, "lead", _start_from_wall_clock),
    "time-from-voters": (Elections, "_on_pre_vote_granted", _ignore_time_of_voter),
    "truncated-is-unwritten": (Journal, "_forget_stored", _always(None)),
    "vote-is-synced": (Journal, "_must_sync", _constant(False)),
    "waits-out-silence": (Consensus, "_take_proposal", _drop_during_silence),
    "whole-before-count": (Elections, "_accept_leader", _commit_with_each_piece),
    "whole-changes-only": (FileStore, "close", _commit_and_close),
    "whole-is-kept": (Journal, "is_voter", property(lambda self: len(self) > 0, lambda _self, _value: None)),
    "window": (log_replication, "WINDOW_BYTES_MAX", 1 << 60),
    "writers-show-life": (SignsOfLife, "_on_alive", _always(False)),
    "written-after-failed-sync": (Segment, "write_again", _always(None)),
}
"""For each fix, the patch that switches it off: (class or module, attribute name, faulty replacement)."""
FIXES: Final = tuple(_REPLACEMENTS)
_OLD_RULES: Final[dict[str, tuple[Any, str, Any]]] = {
    "age-since-ready": (Details, "ready_ms", _constant(0)),
    "ageing-since-ready": (transitions, "_set_late", _always(None)),
    "backoff-despite-debounce": (update, "is_backing_off", lambda job: job.attempt),
    "duplicates-are-not-owned": (Rules, "schedule_skips_duplicates", False),
    "expired-before-taken": (Job, "awaits_first_consumer", property(lambda job: not job.with_details().expires_in_ms)),
    "forgotten-keys-are-freed": (UniqueKeys, "left_by", _always(())),
    "found-anywhere": (ReadyJobs, "found_by", _find_among_first),
    "errors-stay": (job_memory, "_least_important", _always(0)),
    "letters-return": (operator_verbs, "returns_to_source", _always(False)),
    "moves-are-counted": (Rules, "moves_count_as_arrivals", False),
    "newest-request-counts": (transitions, "cancel_if_superseded", _always(None)),
    "no-circles": (queue_settings, "closes_circle", _always(False)),
    "own-values-only": (Rules, "jobs_follow_queue_settings", False),
    "pauses-stop-expiry": (expiry, "ends_ms", lambda queue, ready_ms: ready_ms + queue.settings.expires_in_ms),
    "successes-go-first": (finished_lists, "_BY_STATUS", dict.fromkeys(finished_lists._BY_STATUS, 0)),
    "time-to-renew": (Grace, "prolong", _always(0)),
    "whatever-stopped-returns": (operator_verbs, "may_restart", lambda _state, job: job.status == DEAD),
}
"""For each rule about jobs, the patch that restores the earlier behaviour: (class or module, attribute, value)."""
RULES: Final = tuple(_OLD_RULES)
_TURNS: Final[dict[str, tuple[Any, str, Any]]] = {
    name.replace("_", "-"): (Rules, name, False)
    for name in (
        "limits_give_permits",
        "weights_skip_idle_queues",
        "throttled_jobs_back_off",
        "oldest_family_finishes",
        "returning_jobs_go_behind",
    )
}
TURNS: Final = tuple(_TURNS)
