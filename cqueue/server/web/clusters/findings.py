"""Finds what no longer holds because a queue's jobs, settings or schedules are outside its home. Does no I/O.

Each cluster reports the problems whose remedy is a command to that cluster.
"""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Annotated
from zlib import crc32

from msgspec import Struct

from cqueue.client.models import StatusProblem
from cqueue.server.core.types.operations import reaches
from cqueue.server.core.types.results import Placement, QueuePlacement, Quotas
from cqueue.server.node.clusters import Clusters
from cqueue.server.web.schemas.fields import about
from cqueue.status_problems import problem


class HoldingsAnswer(Struct):
    """What a cluster has that concerns other clusters.

    paused: the queues of other clusters that are paused in this cluster.
    limits: for queues of other clusters, the limits and other settings that they have in this cluster.
    quotas: the bytes of each quota, by its pattern.
    schedules: the schedules whose queues belong to this cluster.
    keys: for queues of other clusters, a short hash for each pause or limit of a single limit key.
    """

    paused: Annotated[list[str], about(None, ["mail"])]
    limits: Annotated[dict[str, list[str]], about(None, {"mail": ["max_in_progress"]})]
    quotas: Annotated[dict[str, int], about(None, {"shop-*": 1_048_576})]
    schedules: Annotated[list[str], about(None, ["nightly"])]
    keys: Annotated[dict[str, list[int]], about(None, {"mail": [4711]})]


def holdings_of(clusters: Clusters, own: Placement, quotas: Quotas) -> HoldingsAnswer:
    """What other clusters need to know of this cluster."""
    foreign = {name: each for name, each in own.queues.items() if clusters.of_queue(name) != clusters.own}
    paused = [name for name, each in foreign.items() if each.is_paused]
    settings = {name: each.settings for name, each in foreign.items() if each.settings}
    max_bytes = {each.pattern: each.max_bytes for each in quotas.quotas}
    schedules = [name for name, queue in own.schedules.items() if clusters.of_queue(queue) == clusters.own]
    keys = {name: hashes for name, each in foreign.items() if (hashes := _key_hashes(each))}
    return HoldingsAnswer(paused, settings, max_bytes, schedules, keys)


def _key_hashes(queue: QueuePlacement) -> list[int]:
    """Hashes of 16 bits, because a monitor may not read limit keys."""
    texts = [f"paused {key}" for key in queue.paused_keys] + [f"limited {key}" for key in queue.limited_keys]
    return [crc32(text.encode()) & 0xFFFF for text in texts]


def problems_of(
    clusters: Clusters, own: Placement, quotas: Quotas, others: Mapping[str, HoldingsAnswer], now: datetime
) -> Iterator[StatusProblem]:
    """The problems of this cluster. `others` has the other clusters that have responded."""
    for name, queue in own.queues.items():
        home = clusters.of_queue(name)
        if home == clusters.own or not queue.unfinished:
            continue
        if rules := _rules_of(clusters, queue):
            jobs = {"status": ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS"]}
            yield problem("jobs_outside_home", name, now, jobs, count=queue.unfinished, other=home, detail=rules)
    for queue_name, names in _by_queue(own, own.schedules).items():
        home = clusters.of_queue(queue_name)
        if home != clusters.own:
            yield problem("schedule_left_behind", queue_name, now, other=home, detail=names)
    for other, holdings in others.items():
        yield from _settings_left_behind(clusters, own, other, holdings, now)
        yield from _quotas_left_behind(own, quotas, other, holdings, now)
        for queue_name, names in _by_queue(own, own.schedules.keys() & holdings.schedules).items():
            yield problem("schedule_duplicated", queue_name, now, other=other, detail=names)


def _by_queue(own: Placement, schedules: Iterable[str]) -> dict[str, str]:
    """Name these schedules for each queue, because the status shows only one problem of a kind for a queue."""
    found: dict[str, list[str]] = {}
    for name in sorted(schedules):
        found.setdefault(own.schedules[name], []).append(name)
    return {queue: f"{first} (and {len(rest)} more)" if rest else first for queue, (first, *rest) in found.items()}


def _rules_of(clusters: Clusters, queue: QueuePlacement) -> str:
    """The keys and limits of a queue that hold only within one cluster; "" if it has none."""
    rules = list(queue.limits)
    if queue.limited_keys:
        rules.append("the limits of single keys")
    if queue.has_keys:
        rules.append("order keys and unique keys")
    rules += [f"the shared limit {name}" for name in queue.shared_limits if clusters.of_queue(name) != clusters.own]
    return ", ".join(rules)


def _settings_left_behind(
    clusters: Clusters, own: Placement, other: str, holdings: HoldingsAnswer, now: datetime
) -> Iterator[StatusProblem]:
    for name in holdings.paused:
        is_paused = name in own.queues and own.queues[name].is_paused
        if clusters.of_queue(name) == clusters.own and not is_paused:
            yield problem("pause_left_behind", name, now, other=other)
    for name, limits in holdings.limits.items():
        present = own.queues[name].settings if name in own.queues else []
        missing = [each for each in limits if each not in present]
        if clusters.of_queue(name) == clusters.own and missing:
            yield problem("limit_left_behind", name, now, other=other, detail=", ".join(missing))
    for name, hashes in holdings.keys.items():
        own_hashes = _key_hashes(own.queues[name]) if name in own.queues else []
        lacking = set(hashes).difference(own_hashes)
        if clusters.of_queue(name) == clusters.own and lacking:
            yield problem("key_left_behind", name, now, other=other, count=len(lacking))


def _quotas_left_behind(
    own: Placement, quotas: Quotas, other: str, holdings: HoldingsAnswer, now: datetime
) -> Iterator[StatusProblem]:
    """A quota is missing if it matches a queue of this cluster, and no quota as narrow covers that queue here."""
    patterns = {each.pattern for each in quotas.quotas}
    for pattern in sorted(holdings.quotas.keys() - patterns):
        narrower = tuple([each for each in patterns if reaches((pattern,), each)])
        prefix = pattern.partition("*")[0]  # for speed: there may be thousands of queues for each quota
        similar = [name for name in own.queues if name.startswith(prefix)]
        matching = (name for name in similar if reaches((pattern,), name))
        if queue := next((name for name in matching if not reaches(narrower, name)), None):
            yield problem("quota_left_behind", pattern, now, other=other, detail=queue, count=holdings.quotas[pattern])
