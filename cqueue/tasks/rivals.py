"""Finds other apps that take the jobs of this app: those with a task of the same name in the same queue.

The workers of a named app have that name in their consumer name, which the nodes list: it ends in `(app NAME)`. So the
search misses unnamed apps, workers with `--consumer`, and workers that start at the same moment.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from cqueue.client.sync_client import Client
from cqueue.tasks.schedules import NAME_DEFAULT

NAME_CHARS_MAX: Final = 40
TYPES_MAX: Final = 20
"""How many types one request asks for, so that its URL stays short."""
_APP: Final = re.compile(r".* \(app (.+)\)")


def consumer_suffix(app: str) -> str:
    """The end of the consumer name of an app's workers."""
    return "" if app == NAME_DEFAULT else f" (app {app[:NAME_CHARS_MAX]})"


def find_rivals(
    client: Client, app: str, queues: Collection[str], types: Sequence[str]
) -> Iterator[tuple[str, str, str]]:
    """Yield the name of each other app that has a running worker for one of these queues and types, with the two."""
    checked = {app[:NAME_CHARS_MAX]}
    for consumer in client.consumers().consumers:
        named = _APP.fullmatch(consumer.name or "")
        shared = {*consumer.waits_in, *(consumer.queues if consumer.in_progress else ())} & set(queues)
        if named is not None and named[1] not in checked and shared:
            checked.add(named[1])
            if found := _first_served(client, named[0], shared, types):
                yield named[1], *found


def _first_served(client: Client, name: str, queues: set[str], types: Sequence[str]) -> tuple[str, str] | None:
    """The first of these queues and types for which the consumer `name` waits, or of which it has taken a job."""

    def waits_in(some: Sequence[str]) -> set[str]:
        awaited: set[str] = set()
        for consumer in client.consumers(type=some).consumers:
            if consumer.name == name:
                awaited.update(consumer.waits_in)
        return awaited & queues

    for some in (types[start : start + TYPES_MAX] for start in range(0, len(types), TYPES_MAX)):
        for kind in some if waits_in(some) else ():
            if found := waits_in([kind]):
                return min(found), kind
        for queue in sorted(queues):  # a busy worker does not wait
            for job in client.list_jobs(queue=queue, type=some, consumer=name, order="newest", limit=1).jobs:
                return queue, job.type
    return None
