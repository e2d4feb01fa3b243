"""The faults of a simulation, and what triggers them at random times. At the end, everything is repaired.

Each kind of fault has a name, so that it can be excluded from a run.

Only a minority of nodes loses its data at a time, or has its files damaged, and only while all others have all data:
replication cannot survive more than that. Crashes that keep the disk may hit all nodes at once.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import permutations, product
from typing import Final

from cqueue.server.node import ipc
from cqueue.server.node.ipc import ADD, REMOVE, TRANSFER, Order
from cqueue.server.raft.configuration import LIVES_LEVEL
from cqueue.server.raft.messages import Message
from cqueue.server.replica import event_loop
from tools.simulation import forks
from tools.simulation.cluster import LEVEL_SIMULATED, OPERATOR_S, Cluster, SimNode
from tools.simulation.disk import Disk
from tools.simulation.virtual_time import START_S, World

MEAN_S: Final = 0.5
"""Average time between two faults."""

Fault = Callable[["Faults"], None]

FAULTS: Final[dict[str, Fault]] = {}
_OF_LINKS: Final[set[str]] = set()


def fault(name: str, *, needs_links: bool = False) -> Callable[[Fault], Fault]:
    """Register a function as the fault `name`. With `needs_links`, the fault is skipped in a cluster of one node."""

    def add(happen: Fault) -> Fault:
        FAULTS[name] = happen
        if needs_links:
            _OF_LINKS.add(name)
        return happen

    return add


class Faults:
    """Triggers faults of these `kinds` until `stop`, which repairs everything."""

    def __init__(self, world: World, cluster: Cluster, kinds: frozenset[str]) -> None:
        self.world = world
        self.cluster = cluster
        self.is_over = False
        self.removing_until_s = 0.0
        possible = kinds if len(cluster.ids) > 1 else kinds - _OF_LINKS
        self._kinds = [FAULTS[kind] for kind in sorted(possible)]
        if self._kinds:
            world.after(2.0, self._happen)

    def _happen(self) -> None:
        if self.is_over:
            return
        self.world.after(self.world.expo(MEAN_S), self._happen)
        self.world.random.choice(self._kinds)(self)

    def stop(self) -> None:
        """Repair everything: start all nodes, and restore all connections."""
        self.is_over = True
        self.world.log("everything is repaired")
        for node in self.cluster.nodes.values():
            node.paused_until_s = 0.0
            node.clock.far_ms = 0
            node.disk.repair()
            self.cluster.start(node.id)
            self.cluster.wake(node.id)
            self.world.after(OPERATOR_S, self.cluster.start, node.id)  # it may be about to learn of a failed write
        self.cluster.network.heal_all()

    def any_node(self) -> SimNode:
        """A random node."""
        return self.cluster.nodes[self.world.random.choice(self.cluster.ids)]


# -- nodes and their clocks ------------------------------------------------------------------------

ALL_SHARE: Final = 0.1
"""The share of crashes and power losses that hit all nodes."""
CALLS_MAX: Final = 30
"""A crash between two file operations happens after a random number of such operations below this limit."""
PAUSE_S_MAX: Final = 3.5
"""The longest pause of a node. After a longer pause, the log's time could lag more than `STAMP_LATE_S_MAX` allows."""
FAR_MS: Final = (-30 * 86_400_000, -3_600_000, 3_600_000)
"""Large wall clock errors, as from an empty battery or a wrong time zone.

No error is far ahead, because that would make idempotency keys expire if it hit all nodes.
"""


@fault("pause")
def _pause(faults: Faults) -> None:
    node = faults.any_node()
    pause_s = min(faults.world.expo(0.8), PAUSE_S_MAX)
    faults.world.log(f"{node.id} is paused for {pause_s:.2f} s")
    node.paused_until_s = faults.world.now_s + pause_s


@fault("crash")
def _crash(faults: Faults) -> None:
    """One node crashes, or sometimes all of them if they have disks."""
    cluster, random = faults.cluster, faults.world.random
    if not cluster.setup.durable:
        _wipe(faults)
        return
    victims = cluster.ids if random.random() < ALL_SHARE else [random.choice(cluster.ids)]
    for node_id in victims:
        disk, when = cluster.nodes[node_id].disk, random.choice(("now", "now", "before", "after", "between"))
        if when == "between":
            disk.calls_left = random.randrange(CALLS_MAX)
        elif when != "now":
            disk.crash_at_commit = when
        else:
            cluster.crash(node_id, wipe=False)
        faults.world.after(faults.world.expo(1.0), start, faults, node_id)


@fault("wipe")
def _wipe(faults: Faults) -> None:
    """One node crashes and loses all its data."""
    node_id = faults.world.random.choice(faults.cluster.ids)
    if faults.cluster.may_lose_data(node_id):
        faults.cluster.crash(node_id, wipe=True)
        faults.world.after(faults.world.expo(1.0), start, faults, node_id)


@fault("leave")
def _leave(faults: Faults) -> None:
    """One node stops gracefully and restarts, as in a rolling restart."""
    node_id = faults.world.random.choice(faults.cluster.ids)
    if faults.cluster.setup.durable or faults.cluster.may_lose_data(node_id):
        faults.cluster.leave(node_id)
        faults.world.after(event_loop.LEAVE_S_MAX + faults.world.expo(0.5), start, faults, node_id)


@fault("upgrade")
def _upgrade(faults: Faults) -> None:
    """A rolling upgrade: one node after the other stops gracefully, and restarts with a newer version."""
    older = [node for node in faults.cluster.nodes.values() if node.level_max < LEVEL_SIMULATED]
    if not older or faults.is_over:
        return
    node = faults.world.random.choice(older)
    if faults.cluster.setup.durable or faults.cluster.may_lose_data(node.id):
        faults.world.log(f"{node.id} has a newer version from its next start on")
        faults.cluster.leave(node.id)
        node.level_max = LEVEL_SIMULATED
        faults.world.after(event_loop.LEAVE_S_MAX + faults.world.expo(0.5), start, faults, node.id)
    faults.world.after(event_loop.LEAVE_S_MAX + faults.world.expo(0.5), _upgrade, faults)


def start(faults: Faults, node_id: str) -> None:
    """Start a node that crashed or was asked to stop."""
    node = faults.cluster.nodes[node_id]
    node.disk.crash_at_commit = node.disk.calls_left = None
    if node.replica is not None and node.stop_by_s is not None:
        faults.world.after(0.1, start, faults, node_id)  # it was paused, and has not stopped yet
    faults.cluster.start(node_id)


@fault("step")
def _step(faults: Faults) -> None:
    node = faults.any_node()
    node.clock.skew_ms += faults.world.random.randint(-30_000, 30_000)
    faults.world.log(f"{node.id} has its wall clock set")


@fault("far-off")
def _far_off(faults: Faults) -> None:
    """A node's wall clock is far off for a while, also while it leads, and is then corrected."""
    node = faults.any_node()
    if node.clock.far_ms:
        return
    node.clock.far_ms = faults.world.random.choice(FAR_MS)
    faults.world.log(f"{node.id} has a wall clock that is {node.clock.far_ms / 3_600_000:g} hours off")
    faults.world.after(faults.world.expo(4.0), setattr, node.clock, "far_ms", 0)


# -- disks -----------------------------------------------------------------------------------------

COMMIT_S: Final = (0.002, 0.03, 0.2)
SHARED_COMMIT_S: Final = (0.3, 0.6, 1.2)
WRITTEN: Final = (0.0, 0.5, 0.95, 1.0)
"""The fractions of unsynced data that may survive a power cut; each cut draws one."""
LATE_S: Final = 0.4
"""How long one member is cut off, so that it lags, before another node gets its old data directory back."""


@fault("slow-disk")
def _slow_disk(faults: Faults) -> None:
    """A node's commits are slow for a while."""
    disk = faults.any_node().disk
    disk.commit_s = faults.world.random.choice(COMMIT_S)
    faults.world.after(faults.world.expo(2.0), setattr, disk, "commit_s", 0.0)


@fault("slow-disks")
def _slow_disks(faults: Faults) -> None:
    """The commits of all nodes are slow for a while, as on shared storage."""
    commit_s, slow_s = faults.world.random.choice(SHARED_COMMIT_S), faults.world.expo(2.0)
    faults.world.log(f"all disks take {commit_s:g} s for a write, for {slow_s:.2f} s")
    for node in faults.cluster.nodes.values():
        node.disk.commit_s = commit_s
        faults.world.after(slow_s, setattr, node.disk, "commit_s", 0.0)


@fault("stalled-disk")
def _stalled_disk(faults: Faults) -> None:
    """A disk writes nothing for a while. Before it continues, its node may lose power, or all nodes may."""
    node, stall_s = faults.any_node(), faults.world.expo(1.5)
    if not faults.cluster.setup.durable:
        return
    faults.world.log(f"the disk of {node.id} stalls for {stall_s:.2f} s")
    node.disk.stalled_until_s = faults.world.now_s + stall_s
    for node_id in faults.world.random.choice(([], [], [node.id], faults.cluster.ids)):
        faults.world.after(0.9 * stall_s, _cut_power, faults, node_id)


@fault("full-disk")
def _full_disk(faults: Faults) -> None:
    """A disk has room for a few more commits. Then its node stops, and fails to start until there is room."""
    if not faults.cluster.setup.durable:
        return
    node = faults.any_node()
    commits, full_s = faults.world.random.randint(0, 20), faults.world.expo(2.0)
    faults.world.log(f"the disk of {node.id} has room for {commits} more commits")
    node.disk.commits_left = commits
    faults.world.after(full_s, _make_room, faults, node)


def _make_room(faults: Faults, node: SimNode) -> None:
    node.disk.commits_left = None
    faults.cluster.start(node.id)


@fault("power")
def _power(faults: Faults) -> None:
    """One node loses power, or sometimes all of them, also between two changes of their files."""
    cluster, random = faults.cluster, faults.world.random
    if not cluster.setup.durable:
        return
    victims = cluster.ids if random.random() < ALL_SHARE else [random.choice(cluster.ids)]
    for node_id in victims:
        if random.random() < 0.5:  # noqa: PLR2004
            cluster.nodes[node_id].disk.calls_left = random.randrange(CALLS_MAX)
        faults.world.after(random.choice((0.0, 0.1)), _cut_power, faults, node_id)


def _cut_power(faults: Faults, node_id: str) -> None:
    if not faults.is_over:
        faults.cluster.cut_power(node_id, faults.world.random.choice(WRITTEN))
        faults.world.after(faults.world.expo(1.0), start, faults, node_id)


@fault("failed-sync")
def _failed_sync(faults: Faults) -> None:
    """A sync fails, so its node stops. It is started again, and loses power soon after."""
    if not faults.cluster.setup.durable:
        return
    node = faults.any_node()
    faults.world.log(f"the next sync of {node.id} fails")
    node.disk.fails_sync = True
    started_s = faults.world.expo(1.0)
    faults.world.after(started_s, start, faults, node.id)
    faults.world.after(started_s + faults.world.expo(0.5), _cut_power, faults, node.id)


@fault("damage", needs_links=True)
def _damage(faults: Faults) -> None:
    """Delete a file or corrupt a byte of a stopped node. If the node then refuses to start, empty its directory."""
    cluster, random = faults.cluster, faults.world.random
    node = faults.any_node()
    if not cluster.setup.durable or not cluster.may_lose_data(node.id):
        return
    cluster.crash(node.id, wipe=False)
    node.disk.damage(random)
    cluster.start(node.id)
    if node.replica is None:
        node.disk.wipe()
        cluster.start(node.id)


@fault("other-directory", needs_links=True)
def _other_directory(faults: Faults) -> None:
    """A node runs with another data directory for a while, as after a typing error, and then with its own again."""
    node = faults.any_node()
    level = 0 if node.consensus is None else node.consensus.level
    cluster = faults.cluster
    can_tell = cluster.setup.durable and level >= LIVES_LEVEL and node.id in cluster.members()
    if can_tell and cluster.may_lose_data(node.id):
        faults.world.log(f"{node.id} gets another data directory")
        own = node.disk
        _change_directory(faults, node, Disk(faults.world))
        faults.world.after(faults.world.expo(3.0), _return, faults, node, own, forks.number(cluster))


def _return(faults: Faults, node: SimNode, own: Disk, forked: int) -> None:
    """Cut off a random member so that it falls behind, and schedule the return of `node` to its directory `own`.

    `forked` is the number of forced bootstraps when the node left that directory. After a further bootstrap nothing
    happens, because the directory belongs to an abandoned cluster.
    """
    cluster, random = faults.cluster, faults.world.random
    if faults.is_over or forks.number(cluster) != forked:
        return
    late = random.choice([other for other in cluster.ids if other != node.id])
    for other in cluster.ids:
        if other != late:
            cluster.network.stall(other, late)
            cluster.network.stall(late, other)
    faults.world.after(LATE_S, _return_now, faults, node, own, forked, late)


def _return_now(faults: Faults, node: SimNode, own: Disk, forked: int, late: str) -> None:
    """Restart `node` on its old directory, link it to the lagging member `late`, and crash an up-to-date member."""
    cluster, random = faults.cluster, faults.world.random
    if faults.is_over or forks.number(cluster) != forked or not cluster.may_lose_data(node.id):
        cluster.network.heal_all()
        faults.world.after(1.0, _return, faults, node, own, forked)
        return
    faults.world.log(f"{node.id} gets its own data directory back")
    _change_directory(faults, node, own)
    ahead = random.choice([other for other in cluster.ids if other not in {node.id, late}] or [late])
    cluster.crash(ahead, wipe=False)
    cluster.network.heal(node.id, late)
    cluster.network.heal(late, node.id)
    faults.world.after(1.0, cluster.network.heal_all)
    faults.world.after(faults.world.expo(1.0), start, faults, ahead)


def _change_directory(faults: Faults, node: SimNode, disk: Disk) -> None:
    faults.cluster.crash(node.id, wipe=False)
    node.disk = disk
    disk.repair()
    faults.cluster.start(node.id)


# -- the network -----------------------------------------------------------------------------------

SLOW_S: Final = (0.0, 0.05, 0.3, 1.0)
BYTES_PER_S: Final = (2_000, 10_000, 50_000)
"""Bandwidths at which the small entries and snapshots of a run take as long as large ones do on a real link."""
NARROW_S_MAX: Final = 3.0
"""The longest limit of bandwidth. A longer one could delay the log's time by more than `STAMP_LATE_S_MAX`."""


def _two(faults: Faults) -> tuple[str, str]:
    a, b = faults.world.random.sample(faults.cluster.ids, 2)
    return a, b


@fault("partition", needs_links=True)
def _partition(faults: Faults) -> None:
    ids = faults.cluster.ids
    side = set(faults.world.random.sample(ids, faults.world.random.randint(1, len(ids) - 1)))
    faults.world.log(f"partition: {sorted(side)} from the others")
    for a in ids:
        for b in ids:
            if a != b and (a in side) != (b in side):
                faults.cluster.network.stall(a, b)
    faults.world.after(faults.world.expo(2.0), _heal_all, faults)


def _heal_all(faults: Faults) -> None:
    faults.world.log("the partition is repaired")
    faults.cluster.network.heal_all()


@fault("one-way", needs_links=True)
def _one_way(faults: Faults) -> None:
    a, b = _two(faults)
    faults.world.log(f"nothing from {a} reaches {b}")
    faults.cluster.network.stall(a, b)
    faults.world.after(min(3.4, faults.world.expo(1.5)), faults.cluster.network.heal, a, b)


@fault("reset", needs_links=True)
def _reset(faults: Faults) -> None:
    """A connection breaks, at both ends at once or first at one of them."""
    a, b = _two(faults)
    faults.world.log(f"the connection of {a} and {b} breaks")
    if faults.world.random.random() < 0.5:  # noqa: PLR2004
        faults.cluster.network.disconnect(a, b)
    else:
        faults.cluster.network.hang_up(a, b)


@fault("slow", needs_links=True)
def _slow(faults: Faults) -> None:
    a, b = _two(faults)
    faults.cluster.network.slow[a, b] = faults.world.random.choice(SLOW_S)


@fault("narrow", needs_links=True)
def _narrow(faults: Faults) -> None:
    """One direction, all links of one node, or all links have little bandwidth for a while."""
    network, rng = faults.cluster.network, faults.world.random
    a, b = _two(faults)
    links = list(permutations(faults.cluster.ids, 2))
    narrow = rng.choice(([(a, b)], [link for link in links if a in link], links))
    bytes_per_s, narrow_s = rng.choice(BYTES_PER_S), min(faults.world.expo(2.0), NARROW_S_MAX)
    faults.world.log(f"{len(narrow)} directions around {a} carry {bytes_per_s} bytes a second, for {narrow_s:.2f} s")
    for link in narrow:
        network.bytes_per_s[link] = bytes_per_s
        faults.world.after(narrow_s, network.widen, *link)


# -- operators -------------------------------------------------------------------------------------

ORDERS: Final = 3
"""How many membership commands one fault sends, each without waiting for the previous command."""
MEMBERS_MIN: Final = 3
"""Removals stop at this number of members, because in a smaller cluster no node may lose its data."""
REMOVAL_S_MAX: Final = 10.0
"""How long an unanswered removal of a member blocks the next removal; two at once could leave too few members."""
ORDER_WAIT_MS: Final = 4_000
"""How long a new node may take to catch up."""
FORCED_AFTER_S: Final = 6.0
"""The earliest time for a forced bootstrap. Shorter runs are also checked without the log, which allows no loss."""
FORCE_S: Final = 1.5
"""The time from the loss of a majority until the forced bootstrap; the survivor gives up its leader meanwhile."""
EMPTIED_SHARE: Final = 0.4
"""The chance that the operator empties another node's directory after a forced bootstrap, as the manual requires."""


@fault("force", needs_links=True)
def _force(faults: Faults) -> None:
    """Crash a majority, and let an operator force one surviving node to become a cluster of its own.

    The other nodes restart with or without their data, may elect a leader of their own, and are added again.
    """
    cluster, rng = faults.cluster, faults.world.random
    if cluster.strays:
        return
    members = cluster.members()
    whole = [each.id for each in cluster.nodes.values() if each.consensus is not None and not each.consensus.recovering]
    # Nodes without data contact those in their settings. If the remaining node were not among these, they would start a
    # new cluster.
    candidates = [member for member in members if member in whole and member in cluster.first_ids]
    if faults.world.now_s <= START_S + FORCED_AFTER_S or not candidates or not cluster.setup.durable:
        return  # in memory, the others' data would be lost before the operator decides to give it up
    survivors = rng.sample(candidates, rng.randint(1, max(1, min(len(candidates), (len(members) - 1) // 2))))
    forks.isolate(cluster, *survivors)
    faults.world.after(FORCE_S, _make_whole_cluster, faults, survivors)


def _make_whole_cluster(faults: Faults, survivors: list[str]) -> None:
    cluster, rng = faults.cluster, faults.world.random
    running = [survivor for survivor in survivors if cluster.is_up(survivor)]
    left = forks.furthest(cluster, running or survivors)
    is_forced = not faults.is_over and not cluster.strays and forks.force(cluster, left, running)
    for other in cluster.ids:
        if other != left:
            if is_forced and rng.random() < EMPTIED_SHARE:
                cluster.crash(other, wipe=True)
                cluster.nodes[other].disk.wipe()
            faults.world.after(faults.world.expo(1.0), start, faults, other)
            if is_forced:
                faults.world.after(1.0 + faults.world.expo(2.0), _order, faults, ADD)


@fault("members", needs_links=True)
def _members(faults: Faults) -> None:
    """Send a few random operator commands that add or remove a member, or transfer leadership."""
    for _ in range(ORDERS):
        faults.world.after(faults.world.expo(0.7), _order, faults)


def _order(faults: Faults, wanted: str | None = None) -> None:
    """Ask a random node to add or remove a member, or to transfer leadership. `wanted` is the verb; None draws one."""
    cluster, rng = faults.cluster, faults.world.random
    members = cluster.members()
    may_remove = cluster.members_min() > MEMBERS_MIN and faults.world.now_s > faults.removing_until_s
    through, verb = cluster.nodes[rng.choice(cluster.ids)], wanted or rng.choice((ADD, ADD, REMOVE, TRANSFER))
    # A node that is stopping may lose its data, and would be a member by then.
    addable = [node.id for node in cluster.nodes.values() if node.id not in members and node.stop_by_s is None]
    candidates = {
        ADD: addable,
        REMOVE: members if may_remove else [],
        TRANSFER: members,
    }[verb]
    if faults.is_over or through.replica is None or through.is_stray or not candidates:
        return
    order = Order(verb, rng.choice(candidates), ORDER_WAIT_MS)
    if verb == REMOVE:
        faults.removing_until_s = faults.world.now_s + REMOVAL_S_MAX
    faults.world.log(f"{through.id} is asked to {verb} {order.node}")
    through.replica.submit(ipc.ORDER, ipc.encode(order), 0, partial(_ordered, faults, order))
    cluster.wake(through.id)


def _ordered(faults: Faults, order: Order, outcome: int, _index: int, body: bytes) -> None:
    answer = "done" if outcome == ipc.RESULT else ipc.decode_failure(body).detail
    faults.world.log(f"to {order.verb} {order.node}: {answer}")
    if order.verb == REMOVE and outcome != ipc.UNKNOWN:
        faults.removing_until_s = faults.world.now_s


# -- elections -------------------------------------------------------------------------------------

NODES_MIN: Final = 5
"""The fewest members for the late-vote fault; with fewer, one vote of another node already elects a candidate."""
CHECK_S: Final = 0.01
PATIENCE_S: Final = 2.0
"""How long each stage of the late-vote fault waits for its condition."""
SILENCE_S: Final = 0.55
"""Time after which followers have given up a leader that they no longer hear, while it still believes it leads."""
DURATION_S: Final = 2.9
"""The duration of the late-vote fault, just below the three seconds after which a stalled connection breaks."""


@fault("late-vote", needs_links=True)
def _late_vote(faults: Faults) -> None:
    """Wipe a node after it voted, and elect another leader, before a third node reads the delayed vote request."""
    cluster = faults.cluster
    members = cluster.members()
    leaders = [member for member in members if _leads(faults, member)]
    if len(members) >= NODES_MIN and len(leaders) == 1 and not cluster.network.stops:
        followers = [member for member in members if member != leaders[0]]
        _LateVote(faults, leaders[0], faults.world.random.sample(followers, len(followers)))


class _LateVote:
    """One run of the late-vote fault: a voter is wiped, and a vote request arrives after another node has won.

    Three followers are cut off from the leader: the two in `_near`, and `_late`, which gets vote requests late.
    """

    def __init__(self, faults: Faults, leader: str, followers: list[str]) -> None:
        self._faults = faults
        self._cluster = faults.cluster
        self._leader = leader
        self._late, *self._near = followers[:3]
        self._far = followers[3:]
        network = self._cluster.network
        faults.world.log(f"{', '.join(followers[:3])} are cut off, and {self._late} reads requests for votes late")
        for a, b in product(followers[:3], (leader, *self._far)):
            network.stall(a, b)
            network.stall(b, a)
        for other in self._near:
            network.stops[other, self._late] = _asks_for_vote
        faults.world.after(SILENCE_S, self._campaign)
        _when(faults, lambda: self._voted() is not None, self._wipe_voter)
        faults.world.after(DURATION_S, self._end)

    def _campaign(self) -> None:
        """Make one of the cut-off followers start an election, while the leader still believes that it leads."""
        candidate = self._cluster.nodes[self._near[0]]
        if candidate.consensus is not None and not candidate.consensus.is_leader:
            candidate.consensus._election_at_s = 0.0
            self._cluster.wake(candidate.id)

    def _voted(self) -> tuple[str, str] | None:
        """The (candidate, voter) once a cut-off node has exactly the vote of the other one; until then None."""
        for candidate, voter in permutations(self._near):
            consensus = self._cluster.nodes[candidate].consensus
            if consensus is not None and consensus.role == "candidate" and consensus._voters == {voter}:
                return candidate, voter
        return None

    def _wipe_voter(self) -> None:
        candidate, voter = self._voted() or self._near
        if not self._cluster.may_lose_data(voter):
            return
        self._cluster.crash(voter, wipe=True)
        for other in (self._late, self._leader, *self._far):
            self._cluster.network.heal(voter, other)
            self._cluster.network.heal(other, voter)
        for a, b in permutations((candidate, voter)):
            self._cluster.network.stall(a, b)
        start(self._faults, voter)
        for other in (self._late, self._leader, *self._far):
            self._cluster.network.connect(voter, other)
        _when(self._faults, lambda: self._counts(voter), self._hand_over)

    def _counts(self, node_id: str) -> bool:
        consensus = self._cluster.nodes[node_id].consensus
        return consensus is not None and not consensus.recovering

    def _hand_over(self) -> None:
        """Transfer leadership to another node in the candidate's term, before the late node learns of that term."""
        replica = self._cluster.nodes[self._leader].replica
        if replica is not None:
            order = ipc.encode(Order(TRANSFER, self._far[0]))
            replica.submit(ipc.ORDER, order, 0, lambda _outcome, _index, _body: None)
            self._cluster.wake(self._leader)
        _when(self._faults, lambda: any(_leads(self._faults, far) for far in self._far), self._end)

    def _end(self) -> None:
        self._cluster.network.stops.clear()
        self._cluster.network.heal_all()


def _asks_for_vote(message: Message) -> bool:
    return bool(message["type"] == "request_vote")


def _leads(faults: Faults, node_id: str) -> bool:
    consensus = faults.cluster.nodes[node_id].consensus
    return consensus is not None and consensus.is_leader


def _when(faults: Faults, condition: Callable[[], bool], then: Callable[[], None]) -> None:
    """Call `then` as soon as `condition` is true, or give up after `PATIENCE_S` seconds."""
    until_s = faults.world.now_s + PATIENCE_S

    def check() -> None:
        if condition():
            then()
        elif not faults.is_over and faults.world.now_s < until_s:
            faults.world.after(CHECK_S, check)

    check()
