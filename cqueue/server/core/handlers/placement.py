"""Lists what this cluster has of each queue, so that the status can compare several clusters. Knows no homes."""

from collections.abc import Iterable
from itertools import chain, islice
from typing import Final

from cqueue.server.core.state.queues import DEFAULTS, Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.types.operations import reaches
from cqueue.server.core.types.queries import GetPlacement
from cqueue.server.core.types.results import Placement, QueuePlacement
from cqueue.server.core.types.settings import NO_OVERRIDE, SETTABLE

KEYS_MAX: Final = 5_000
"""How many order keys, and how many unique keys, are examined. No index has the keys of a single queue."""
SHARED_LIMITS_MAX: Final = 10
"""How many of the shared limits of a queue's jobs are listed."""
_NAMES: Final = {
    each.name: each.name.replace("_ms", "_seconds").replace("_milli", "_per_second")
    for each in SETTABLE
    if each.name not in {"paused", "labels", "push_secret"}
}
"""The settings that clusters compare, with their names in the API."""
_LIMITS: Final = (
    "max_in_progress",
    "rate_milli",
    "cost_milli",
    "key_max_in_progress",
    "key_rate_milli",
    "key_cost_milli",
)
"""The settings that limit the deliveries of a queue."""


def placement(state: State, query: GetPlacement) -> Placement:
    """Answer `GetPlacement`."""
    with_keys = {*islice(state.order_keys.queues(), KEYS_MAX), *islice(state.uniques.queues(), KEYS_MAX)}
    queues = {}
    for name, queue in state.queues.items():
        if reaches(query.reach, name):
            has_keys = name in with_keys or _has_key_in_front(state, queue)
            queues[name] = _placement_of(queue, has_keys=has_keys)
    schedules = {each.name: each.settings.job.queue for each in state.schedules}
    return Placement(queues, {name: queue for name, queue in schedules.items() if reaches(query.reach, queue)})


def _placement_of(queue: Queue, *, has_keys: bool) -> QueuePlacement:
    overrides = queue.settings.key_overrides.items()
    paused_keys = [key for key, each in overrides if each.paused]
    limited_keys = [key for key, each in overrides if each.limits != NO_OVERRIDE.limits]
    return QueuePlacement(
        unfinished=queue.depth + len(queue.leased),
        is_paused=queue.settings.paused,
        limits=_changed(queue, _LIMITS),
        settings=_changed(queue, _NAMES),
        has_keys=has_keys,
        shared_limits=list(islice(queue.demand.shares, SHARED_LIMITS_MAX)),
        paused_keys=paused_keys,
        limited_keys=limited_keys,
    )


def _changed(queue: Queue, fields: Iterable[str]) -> list[str]:
    if queue.settings is DEFAULTS:
        return []
    return [_NAMES[each] for each in fields if getattr(queue.settings, each) != getattr(DEFAULTS, each)]


def _has_key_in_front(state: State, queue: Queue) -> bool:
    """Whether the oldest running or ready job has a key, which may be beyond `KEYS_MAX`."""
    ready = [queue.ready.oldest()] if len(queue.ready) else []
    jobs = [state.jobs[job_id] for job_id in chain(islice(queue.leased, 1), ready)]
    has_order_key = any(job.order_key for job in jobs)
    has_unique_key = any(job.details and job.details.unique for job in jobs)
    return has_order_key or has_unique_key
