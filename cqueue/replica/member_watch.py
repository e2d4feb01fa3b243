"""Lets each member know what is wrong with every other member, so that any node can give the whole status.

Members send each other a report in each round, about once a second. Time limits count rounds, so that a node that was
frozen itself does not blame the other members. Consensus depends on none of this.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection
from typing import Final

import cqueue
from cqueue.core.types.results import Finding
from cqueue.node.ipc import Member
from cqueue.node.metrics import Histogram
from cqueue.raft.node import Consensus
from cqueue.raft.pysyncobj_base import Message
from cqueue.replica.host_checks import CLOCK_OFF_MS, HostChecks

REPORT: Final = "member_report"
"""The type of the message with a member's `version`, its `applied` index, and the `codes` of its own problems."""
ROUND_S: Final = 1.0
SILENT_ROUNDS: Final = 7
"""A member that sends nothing for so many rounds is down. Older versions ask for the time at least every 5 seconds."""
WINDOW_ROUNDS: Final = 10
"""A member is behind if it has not applied what another member had applied so many rounds ago."""
SLOW_SYNC_S: Final = 0.5
"""A disk is slow if its syncs of the last `WINDOW_ROUNDS` took longer than this on average."""


class MemberWatch:
    """Exchanges reports with the other members.

    has_reload_failed: whether this node's last reload has failed. Until it is set, no reports are exchanged.
    _silent: {member: rounds since its last message}.
    _window: for each of the last rounds, the highest applied index, and the number and the seconds of all syncs.
    _since_ms: {(code of a problem, member): when this node noticed the problem}.
    """

    def __init__(self, consensus: Consensus, checks: HostChecks, syncs: Histogram) -> None:
        self.has_reload_failed: Callable[[], bool] | None = None
        self._consensus, self._checks, self._syncs = consensus, checks, syncs
        self._round_s = 0.0
        self._reports: dict[str, Message] = {}
        self._silent: Counter[str] = Counter()
        self._window = deque([(0, 0, 0.0)], WINDOW_ROUNDS)
        self._since_ms: dict[tuple[str, str], int] = {}
        consensus.on_message(REPORT, self._reports.__setitem__)

    def advance(self, now_s: float, differing: Collection[str]) -> None:
        """Start the next round if it is due. differing: the members whose state differs from this node's."""
        if now_s < self._round_s or self.has_reload_failed is None:
            return
        self._round_s, consensus = now_s + ROUND_S, self._consensus
        _, syncs, synced_s = self._window[0]
        is_slow = self._syncs.sum - synced_s > SLOW_SYNC_S * (sum(self._syncs.counts) - syncs + 1)
        clock = self._checks.clock_offset
        problems = {
            "disk_slow": is_slow or consensus.is_behind_disk,
            "disk_low": self._checks.disk_reserve.is_low,
            "clock_off": clock is not None and abs(clock.offset_ms or 0) > CLOCK_OFF_MS,
            "reload_failed": self.has_reload_failed(),
        }
        codes = [code for code, is_present in problems.items() if is_present]
        report = {"version": cqueue.__version__, "applied": consensus.applied_index, "codes": codes}
        linked = [member for member, is_linked in consensus.peer_states if is_linked]
        for member in self._reports.keys() - linked:
            del self._reports[member]
        self._reports[consensus.node_id] = report
        for member in linked:
            consensus.send_message(member, REPORT, **report)
        self._silent = Counter({member: self._silent[member] + 1 for member in linked if member not in consensus.heard})
        consensus.heard.clear()
        applied = max([each["applied"] for each in self._reports.values()])
        self._window.append((applied, sum(self._syncs.counts), self._syncs.sum))
        self.findings(differing)

    def members(self) -> list[Member]:
        """The members with their versions. A frozen member counts as disconnected, although its connection is open."""
        consensus, members = self._consensus, []
        linked = dict(consensus.peer_states)
        for member in consensus.members:
            if member == consensus.node_id:
                members.append(Member(member, "self", cqueue.__version__, consensus.level_max))
            elif linked[member] and self._silent[member] < SILENT_ROUNDS:
                level = consensus.level_max_of(member)
                # Versions before 0.8 send no report, but each of them has a level of its own.
                version = self._reports.get(member, {}).get("version") or (f"0.{level}" if level else None)
                members.append(Member(member, "connected", version, level))
            else:
                members.append(Member(member, "disconnected"))
        return members

    def findings(self, differing: Collection[str]) -> list[Finding]:
        """The problems of the members, and of the cluster as a whole. Records when each problem was first noticed."""
        consensus, members = self._consensus, self.members()
        diverged = {consensus.node_id} if consensus.why_excluded else {*differing, *consensus.other_origins}
        found = {("no_leader", consensus.node_id): ""} if consensus.leader_id is None else {}
        for member in members:
            codes = ["member_diverged"] if member.id in diverged else self._codes_of(member)
            found |= {(code, member.id): "" for code in codes}
        if len({member.level_max for member in members} - {None}) > 1:
            versions = [f"{member.id} runs {member.version or 'an unknown version'}" for member in members]
            found["upgrade_unfinished", ""] = ", ".join(versions)
        self._since_ms = {key: self._since_ms.get(key) or consensus.now_ms() for key in found}
        return [Finding(*key, self._since_ms[key], detail=detail) for key, detail in found.items()]

    def _codes_of(self, member: Member) -> list[str]:
        if member.state == "disconnected":
            return ["member_down"]
        report = self._reports.get(member.id)
        if report is None:
            return []
        return [*report["codes"], *(["member_behind"] if report["applied"] < self._window[0][0] else [])]
