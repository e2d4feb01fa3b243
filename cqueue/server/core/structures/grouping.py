"""Groups the items of a batch by a key, at little cost if all items have the same key."""

from collections.abc import Hashable, Iterable

from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import NewJob


def by_queue[InQueue: (Job, NewJob)](jobs: list[InQueue]) -> Iterable[tuple[str, list[InQueue]]]:
    """`grouped`, by the names of the jobs' queues."""
    return ((jobs[0].queue, jobs),) if len(jobs) == 1 else grouped([job.queue for job in jobs], jobs)


def grouped[K: Hashable, V](keys: list[K], items: list[V]) -> Iterable[tuple[K, list[V]]]:
    """`(key, items)` for each distinct key, in order of first appearance. `keys` and `items` have the same length."""
    if keys and keys.count(keys[0]) == len(keys):
        return ((keys[0], items),)
    groups: dict[K, list[V]] = {}
    for key, item in zip(keys, items, strict=True):
        groups.setdefault(key, []).append(item)
    return groups.items()
