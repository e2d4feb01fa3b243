"""Lets each member know what is wrong with every other member, so that any node can give the whole status.

Members send each other a report in each round, about once a second. Time limits count rounds, so that a node that was
frozen itself does not blame the other members. Consensus depends on none of this.
"""

from collections import Counter, deque
from collections.abc import Callable, Collection
from statistics import median_high, median_low
from typing import Final

import cqueue
from cqueue.server.core.types.results import Finding
from cqueue.server.node import vitals
from cqueue.server.node.ipc import Member
from cqueue.server.node.metrics import Histogram
from cqueue.server.raft import messages
from cqueue.server.raft.clock import SLEW, Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.host_checks import CLOCK_OFF_MS, TIME_OFF_MS, HostChecks
from cqueue.text.formatting import duration_text

ROUND_S: Final = 1.0
SILENT_ROUNDS: Final = 7
"""A member that sends nothing for so many rounds is down."""
WINDOW_ROUNDS: Final = 10
"""A member is behind if it has not applied what another member had applied so many rounds ago."""
SLOW_SYNC_S: Final = 0.5
"""A disk is slow if its syncs of the last `WINDOW_ROUNDS` took longer than this on average."""
LASTING_ROUNDS: Final = 3
"""A broken link or a recovery counts after so many rounds, because members notice a start or a stop at other times."""
PROCESSES_KEPT_MAX: Final = 4
DUPLICATED_ROUNDS: Final = 20
"""A member counts as duplicated for so many rounds after a report from a process that another one had replaced."""


class MemberWatch:
    """Exchanges reports with the other members.

    has_reload_failed: whether this node's last reload has failed. Until it is set, no reports are exchanged.
    announce_expiries: announces the certificates of the links that expire; see `cqueue.server.node.expiries`.
    _silent: {member: rounds since its last message}.
    _window: for each of the last rounds, the highest applied index, and the number and the seconds of all syncs.
    _broken: {pair of members: for how many rounds their link has been broken}.
    _recovering: for how many rounds this node has been recovering from a leader, and so has not been able to vote.
    _processes: {member: the ids of the last processes that sent its reports, the newest last}.
    _duplicated: {member: for how many more rounds it counts as duplicated}.
    _since_ms: {(code of a problem, subject): when this node noticed the problem}.

    Args:
        process: a random number, new at each start of the node.
    """

    def __init__(self, consensus: Consensus, checks: HostChecks, syncs: Histogram, process: int, clock: Clock) -> None:
        self.announce_expiries: Callable[[], None] = lambda: None
        self._clock = clock
        self.has_reload_failed: Callable[[], bool] | None = None
        self._consensus, self._checks, self._syncs, self._process = consensus, checks, syncs, process
        self._round_s = 0.0
        self._reports: dict[str, messages.MemberReport] = {}
        self._silent: Counter[str] = Counter()
        self._window = deque([(0, 0, 0.0)], WINDOW_ROUNDS)
        self._since_ms: dict[tuple[str, str], int] = {}
        self._broken: Counter[tuple[str, ...]] = Counter()
        self._recovering = 0
        self._processes: dict[str, list[int]] = {}
        self._duplicated: Counter[str] = Counter()
        consensus.on_message("member_report", self._on_report)

    def _on_report(self, member: str, report: messages.MemberReport) -> None:
        self._reports[member] = report
        process = report["process"]
        earlier = self._processes.get(member, [])
        if process in earlier[:-1]:  # a restart never brings an earlier process back
            self._duplicated[member] = DUPLICATED_ROUNDS
        self._processes[member] = [*(each for each in earlier if each != process), process][-PROCESSES_KEPT_MAX:]

    def advance(self, now_s: float, differing: Collection[str]) -> None:
        """Start the next round if it is due. differing: the members whose state differs from this node's."""
        if now_s < self._round_s or self.has_reload_failed is None:
            return
        self._round_s, consensus = now_s + ROUND_S, self._consensus
        _, syncs, synced_s = self._window[0]
        is_slow = self._syncs.sum - synced_s > SLOW_SYNC_S * (sum(self._syncs.counts) - syncs + 1)
        clock = self._checks.clock_offset
        self._recovering = self._recovering + 1 if consensus.recovering and consensus.leader_id else 0
        self._duplicated -= Counter(self._duplicated.keys())
        is_clock_off = clock is not None and abs(clock.offset_ms or 0) > CLOCK_OFF_MS
        problems = {
            "member_down": vitals.of_node.is_web_hung,  # the member still votes, but no client can use it
            "member_behind": self._recovering >= LASTING_ROUNDS,
            "disk_slow": is_slow or consensus.is_behind_disk,
            "disk_low": self._checks.disk_reserve.is_low,
            "clock_off": is_clock_off,
            "reload_failed": self.has_reload_failed(),
        }
        codes = [code for code, is_present in problems.items() if is_present]
        self.announce_expiries()
        report: messages.MemberReport = {
            "version": cqueue.__version__,
            "applied": consensus.applied_index,
            "codes": codes,
            "errors": vitals.of_node.recurring_errors(),
            "process": self._process,
            "reaches": self._reached(),
            "duplicated": list(self._duplicated),
            "expiries": vitals.of_node.expiries(),
            "ahead_ms": consensus.now_ms() - self._clock.wall_ms(),
            "slow_links": consensus.slow_links,
        }
        linked = [member for member, is_linked in consensus.peer_states if is_linked]
        for member in self._reports.keys() - linked:
            del self._reports[member]
        self._reports[consensus.node_id] = report
        for member in linked:
            consensus.send_message(member, "member_report", **report)
        self._silent = Counter({member: self._silent[member] + 1 for member in linked if member not in consensus.heard})
        consensus.heard.clear()
        self._broken = Counter({pair: self._broken[pair] + 1 for pair in self._broken_links()})
        applied = max([each["applied"] for each in self._reports.values()])
        self._window.append((applied, sum(self._syncs.counts), self._syncs.sum))
        self.findings(differing)

    def _reached(self) -> dict[str, bool]:
        """Whether this node hears from each other member."""
        return {member: up and self._silent[member] < SILENT_ROUNDS for member, up in self._consensus.peer_states}

    def _broken_links(self) -> set[tuple[str, ...]]:
        """The pairs of members that cannot reach each other, although both are running."""
        me, reached = self._consensus.node_id, self._reached()
        views = {member: report["reaches"] for member, report in self._reports.items() if reached.get(member)}
        views[me] = reached
        links = [(member, *seen) for member, view in views.items() for seen in view.items()]
        running = {me, *(other for _, other, is_reached in links if is_reached)}
        failing = [(member, other) for member, other, is_reached in links if not is_reached]
        return {tuple(sorted((member, other))) for member, other in failing if other in running}

    def members(self) -> list[Member]:
        """The members with their versions. A frozen member counts as disconnected, although its connection is open."""
        consensus, members = self._consensus, []
        reached = self._reached()
        for member in consensus.members:
            if member == consensus.node_id:
                members.append(Member(member, "self", cqueue.__version__, consensus.level_max))
            elif reached[member]:
                version = self._reports[member]["version"] if member in self._reports else None
                members.append(Member(member, "connected", version, consensus.level_max_of(member)))
            else:
                members.append(Member(member, "disconnected"))
        return members

    def findings(self, differing: Collection[str]) -> list[Finding]:
        """The problems of the members, and of the cluster as a whole. Records when each problem was first noticed."""
        consensus, members = self._consensus, self.members()
        diverged = {consensus.node_id} if consensus.origins.why_excluded else {*differing, *consensus.origins.others}
        found = self._without_leader() if consensus.leader_id is None else self._of_time()
        duplicated = {member for report in self._reports.values() for member in report["duplicated"]}
        broken = [pair for pair in sorted(self._broken) if self._broken[pair] >= LASTING_ROUNDS]
        broken = [pair for pair in broken if (duplicated | diverged).isdisjoint(pair)]
        found |= {("link_down", " and ".join(pair)): "" for pair in broken}
        found |= self._of_slow_links()
        for member in members:
            if member.id in diverged or member.id in duplicated:
                found["member_diverged" if member.id in diverged else "member_duplicated", member.id] = ""
            elif member.state != "disconnected":
                found |= {(code, member.id): detail for code, detail in self._reported_by(member.id).items()}
            elif not any(member.id in pair for pair in broken):
                found |= self._of_absent(member.id)
            if (memory := self._checks.memory) and len(members) > 1 and memory.is_low(member.id):
                found["memory_low", member.id] = ""
        if len({member.level_max for member in members} - {None}) > 1:
            versions = [f"{member.id} runs {member.version or 'an unknown version'}" for member in members]
            found["upgrade_unfinished", ""] = ", ".join(versions)
        self._since_ms = {key: self._since_ms.get(key) or consensus.now_ms() for key in found}
        return [Finding(*key, self._since_ms[key], detail=detail) for key, detail in found.items()]

    def _of_absent(self, member_id: str) -> dict[tuple[str, str], str]:
        """The problem of a member that Raft cannot use: it is down, or this node refuses its version."""
        if why := self._consensus.origins.outdated.get(member_id):
            return {("upgrade_unfinished", member_id): why}
        return {("member_down", member_id): ""}

    def _of_slow_links(self) -> dict[tuple[str, str], str]:
        """A problem for each direction in which messages take long to arrive, with the rate that the receiver sees."""
        return {
            ("link_slow", f"{sender} to {receiver}"): f"{bytes_per_s * 8 / 1e6:.2f} Mbit/s"
            for receiver, report in sorted(self._reports.items())
            for sender, bytes_per_s in report["slow_links"].items()
        }

    def _of_time(self) -> dict[tuple[str, str], str]:
        """The problem of a log's time that differs from most clocks. One wrong clock is only `clock_off`."""
        offsets_ms = [report["ahead_ms"] for report in self._reports.values()]
        if not offsets_ms:
            return {}
        ahead_ms = min(median_low(offsets_ms), median_high(offsets_ms), key=abs)
        if abs(ahead_ms) <= TIME_OFF_MS:
            return {}
        off_s = abs(ahead_ms) / 1000
        code = "time_ahead" if ahead_ms > 0 else "time_behind"
        return {(code, ""): f"by {duration_text(off_s)}, and will be right in {duration_text(off_s * SLEW)}"}

    def _without_leader(self) -> dict[tuple[str, str], str]:
        """The problems of a member that has no leader. The members of a new cluster have had no data to lose."""
        consensus = self._consensus
        cause = consensus.why_unreachable and f" Its peers cannot reach it, because {consensus.why_unreachable}."
        found = {("no_leader", consensus.node_id): cause}
        has_run = max(consensus.last_index, self._window[-1][0]) > 1
        if has_run and consensus.is_majority_without_data:
            found["majority_lost", ""] = ", ".join(consensus.without_data)
        return found

    def _reported_by(self, member: str) -> dict[str, str]:
        """The problems that follow from the report of a connected member, as {code: detail}."""
        report = self._reports.get(member)
        if report is None:
            return {}
        found = dict.fromkeys(report["codes"], "")
        found.update(report["expiries"])
        if report["applied"] < self._window[0][0] and self._consensus.leader_id is not None:
            found["member_behind"] = ""
        if report["errors"]:
            found["errors_recur"] = ", ".join(report["errors"])
        return found
