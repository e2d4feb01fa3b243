"""For `cqueue check`: finds the schedules and queues that are stored, and that the code does not claim."""

import os
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from cqueue.client.job_fields import APP_TAG
from cqueue.client.models import Schedule
from cqueue.client.requests.queue_settings import QueueSettings
from cqueue.tasks.outbox_jobs import RELAY_QUEUE
from cqueue.tasks.schedules import NAME_DEFAULT
from cqueue.worker.checking.claims import Claims
from cqueue.worker.checking.findings import Finding, Group

_LIMITS: Final = (
    "max_in_progress",
    "rate_per_second",
    "cost_per_second",
    "key_max_in_progress",
    "key_rate_per_second",
    "key_cost_per_second",
)
"""The settings whose protection a task loses in silence when it moves to another queue."""
HOW_TO_MOVE: Final = (
    "if you have renamed a queue, keep workers on it until its jobs have ended, or move the jobs after the deployment"
    " with `cqueue update --queue OLD --to-queue NEW`"
)
"""The command has no names, because a queue with the same types may belong to another application."""


def of_schedules(
    claims: Claims, stored: Sequence[Schedule], queues: Collection[str], types: Collection[str]
) -> Iterator[Group]:
    """The schedules that the code leaves behind, and those that only the code has. `queues` and `types` are filters."""
    for schedule in stored:
        kind, queue = schedule.job["type"], schedule.job["queue"]
        has_queue = not queues or queue in queues
        has_type = not types or kind in types
        is_undeclared = has_queue and has_type and schedule.name not in claims.schedules
        if is_undeclared and (advice := _advice_for(schedule, claims)):
            does = "is paused" if schedule.paused else f"keeps adding jobs to the queue {queue}"
            text = f"the schedule {schedule.name} is not in the code, and {does}; {advice}"
            yield Group(kind, Finding("unclaimed", text, name=f"schedule:{schedule.name}"))
    for name in sorted(claims.schedules.keys() - {schedule.name for schedule in stored}):
        text = f"the schedule {name} does not exist until a worker starts, so start one even if workers scale to zero"
        yield Group(claims.schedules[name], Finding("harmless", text))


def _advice_for(schedule: Schedule, claims: Claims) -> str | None:
    """What to do about a schedule that the code does not declare; None if it belongs to an operator or another app."""
    owner = schedule.job.get("tags", {}).get(APP_TAG)
    is_taken = schedule.job["queue"] in claims.queues
    has_handler = schedule.job["type"] in claims.types or None in claims.types
    if owner is None or claims.app is None:
        is_left = owner is None and is_taken and not has_handler
    elif owner == claims.app:
        is_left = is_taken or owner != NAME_DEFAULT
    else:
        is_left = is_taken and has_handler  # The app had another name.
    if is_left:
        may_be_foreign = owner == NAME_DEFAULT and not has_handler
        when = "unless another app without a name declares it" if may_be_foreign else "after the deployment"
        return f"{when}, delete it with `cqueue schedule delete {shlex.quote(schedule.name)}`"
    # All apps without a name look alike, so only the operator knows whose schedule this is.
    is_related = has_handler or is_taken or owner == claims.app
    may_be_left = is_related and owner == NAME_DEFAULT and claims.app is not None
    return "delete it unless it belongs to another app" if may_be_left else None


def of_queues(claims: Claims, settings: Mapping[str, QueueSettings], counts: Mapping[str, int]) -> Iterator[Group]:
    """The queues with jobs or limits that the worker does not take, except those that need no worker."""
    only_stores = {RELAY_QUEUE, *(each.dead_letter_queue for each in settings.values())}
    for name, own in sorted(settings.items()):
        needs_no_worker = name in only_stores or own.push_url or name.endswith(".transient")
        if needs_no_worker or name in claims.queues:
            continue
        has = [f"the limit {limit}" for limit in _LIMITS if getattr(own, limit)]
        if name in counts:
            has.insert(0, "1 job" if counts[name] == 1 else f"{counts[name]:,} jobs")
        if has:
            text = f"the worker does not take the queue {name}, which has {' and '.join(has)}"
            yield Group("", Finding("unclaimed", text, name=f"queue:{name}"))


def of_named_queues(claims: Claims, names: Collection[str]) -> Iterator[Group]:
    """The queues of `--queue` that the code does not take. A pipeline keeps that flag when the code renames a queue."""
    of_workers = {each.partition("/")[0].strip() for each in os.environ.get("CQUEUE_WORKER_QUEUE", "").split(",")}
    for name in sorted({*names} - {*claims.queues} - of_workers):
        text = (
            f"the code does not take the queue {name}, so its jobs would never run; if you start workers with"
            f" --queue {name}, set CQUEUE_WORKER_QUEUE={name} for the check; {HOW_TO_MOVE}"
        )
        yield Group("", Finding("unclaimed", text, name=f"queue:{name}"))


def of_former_queue(name: str, kind: str) -> Group:
    """The finding for a queue with jobs of the code's type `kind`, when no queue of `--queue` exists yet."""
    text = (
        f"the queues of --queue do not exist yet, but the queue {name} has jobs of this type, which were not checked;"
        f" if you have renamed that queue, keep workers on it until its jobs have ended, and add --queue {name}"
    )
    return Group(kind, Finding("unclaimed", text, name=f"queue:{name}"))
