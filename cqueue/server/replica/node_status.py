"""Describes this node for `GET /cluster` and `/readyz`, and words why it cannot serve requests."""

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.results import Finding
from cqueue.server.node.ipc import (
    NodeStatus,
)
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.host_checks import HostChecks, accepts_jobs
from cqueue.server.replica.member_watch import MemberWatch


def node_status(
    consensus: Consensus,
    machine: StateMachine,
    checks: HostChecks,
    watch: MemberWatch,
    *,
    mode: str,
    draining: bool,
    consumers: int,
    waiting: tuple[int, int],
    differing: set[str],
    of_archiver: list[Finding],
) -> NodeStatus:
    """The node's status.

    mode: the node's durability mode.
    draining: whether the node is shutting down.
    consumers: how many consumers wait for a job.
    waiting: the number of waiting requests, and the limit for that number.
    differing: the connected members whose state differs from this node's.
    of_archiver: the problems of the archiver.
    """
    clock_offset = checks.clock_offset
    not_ready = why_not_ready(consensus) or checks.bounds.why_no_ids(machine.state)
    if draining:
        not_ready = "this node is shutting down"
    paused_ms = machine.state.paused_ms
    of_pause = [Finding("all_paused", "", paused_ms)] if paused_ms else []
    return NodeStatus(
        node=consensus.node_id,
        role=consensus.role,
        leader=consensus.leader_id,
        term=consensus.term,
        commit_index=consensus.commit_index,
        applied_index=consensus.applied_index,
        members=watch.members(),
        mode=mode,
        level=consensus.level,
        level_max=consensus.level_max,
        not_ready=not_ready,
        change=consensus.changes.under_way,
        consumers_waiting=consumers,
        accepts_jobs=accepts_jobs(machine),
        disk_low=checks.disk_reserve.is_low,
        disk_required_bytes=checks.disk_reserve.required_bytes,
        clock_offset_ms=None if clock_offset is None else clock_offset.offset_ms,
        last_index=consensus.last_index,
        last_term=consensus.last_term,
        capacity=checks.capacity(machine) | {"waiting_requests": waiting},
        refused=checks.refused_lately,
        refused_by_queue=checks.refused_lately_by_queue,
        origin=consensus.origins.name,
        log_name=consensus.log_name,
        is_excluded=consensus.origins.why_excluded is not None,
        differing=sorted(differing | consensus.origins.others.keys()),
        findings=watch.findings(differing) + of_archiver + of_pause,
        is_paused=paused_ms > 0,
        notes=_notes(consensus, machine),
        now_ms=consensus.now_ms(),
        fitting_bytes=0 if checks.memory is None else checks.memory.fitting_bytes,
    )


def _notes(consensus: Consensus, machine: StateMachine) -> tuple[str, ...]:
    holds = consensus.holds
    if not holds:
        return ()
    held, reached = min(holds.values()), max(consensus.level, machine.state.rules.level)
    setting = "--hold-level" if consensus.is_single else f"--hold-level on {', '.join(sorted(holds))}"
    if reached > held:
        return (f"The feature level has already risen to {reached}, so {setting} cannot keep it at {held}",)
    return (f"The feature level is held at {held} of {consensus.level_max} by {setting}",)


def why_not_ready(consensus: Consensus) -> str | None:
    """Why the node does not take requests, or would delay them; None if it is ready."""
    is_unfit = consensus.recovering or consensus.origins.why_excluded or consensus.is_behind_disk
    lacks_majority = consensus.leader_id is None or consensus.is_majority_without_data
    if is_unfit or lacks_majority or not consensus.is_member:
        return why_no_leader(consensus)
    if not consensus.keeps_up:
        return "this node has not caught up with its leader yet"
    return consensus.why_outdated


def why_no_leader(consensus: Consensus) -> str:
    """The message that tells a client why this node cannot get a request committed, such as a missing leader."""
    if consensus.is_behind_disk:
        return "the disk of this node has stalled, or is too slow for the cluster's writes"
    if consensus.why_unreachable and consensus.leader_id is None:
        return f"the other nodes cannot connect to this node, because {consensus.why_unreachable}"
    if consensus.origins.outdated and consensus.leader_id is None:
        return f"no leader is known, and {min(consensus.origins.outdated.values())}"
    return consensus.origins.why_excluded or _why_origins_differ(consensus) or _why_no_majority(consensus)


def _why_origins_differ(consensus: Consensus) -> str | None:
    if consensus.leader_id is None and consensus.origins.others and not consensus.recovering:
        others = ", ".join(f"{node_id} has {origin}" for node_id, origin in sorted(consensus.origins.others.items()))
        return (
            "no leader is known, and the members hold data of different origins (clusters or backups): this node has "
            f"{consensus.origins.name}, and {others}. Start the members that are down. If all of them are running, "
            "see docs/production/disaster-recovery.md"
        )
    return None


def _why_no_majority(consensus: Consensus) -> str:
    if not consensus.is_member:
        members = ", ".join(consensus.members)
        return f"this node is not a member of the cluster: it was removed, or not added yet; the members are {members}"
    if consensus.is_majority_without_data:
        return _why_without_data(consensus)
    if consensus.recovering:
        return "this node is new or started without its data, and is waiting to catch up from the other members"
    if consensus.leader_id is None and not any(is_linked for _, is_linked in consensus.peer_states):
        return (
            "no other member can be reached: check that the other members are running and have the same cluster "
            "secret, and that this node was not removed"
        )
    if consensus.leader_id is None:
        return "no leader is known: an election is in progress, or a majority of the nodes is unreachable"
    return "the cluster did not respond in time"


def _why_without_data(consensus: Consensus) -> str:
    behind = ", ".join(consensus.without_data)
    if consensus.leader_id is not None:
        return f"too few members are up to date; these are still catching up: {behind}"
    return (
        "too few members have their data to elect a leader; these members started with missing or outdated data: "
        f"{behind}. Start the other members. If that does not help, restore all nodes: see "
        "docs/production/disaster-recovery.md"
    )
