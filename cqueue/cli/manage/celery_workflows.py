"""For `cqueue erase`: finds the later tasks of Celery workflows, which are no jobs yet, but a part of a payload."""

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from cqueue.cli import output

if TYPE_CHECKING:
    from cqueue.client.models import Job
    from cqueue.client.sync_client import Client

_HEADER: Final = "cqueue_tags"
_IN_BODY: Final = f'{_HEADER}\\"'
"""The header of a later task. A message has its body as JSON within a string, and so with escaped quotes."""
_MAY_RUN: Final = ("SCHEDULED", "BLOCKED", "QUEUED", "IN_PROGRESS", "DEAD")


def warn_of_workflows(client: Client, tags: dict[str, str]) -> None:
    """Name the tasks whose workflow goes on from these tags to other values, or the reverse."""
    if not tags or not any("celery" in queue.name for queue in client.iter_queues()):  # the search reads all payloads
        return
    for job in client.iter_jobs(text=_IN_BODY, status=_MAY_RUN):
        later = _later_tags(job)
        if tags.items() <= job.tags.items():
            if any(each.get(name, tags[name]) != tags[name] for each in later for name in tags):
                output.words(
                    f"warning: job {job.id} would later send a Celery task with another value of the tag. That task is "
                    "lost with the job, so let the job run first, or send the task yourself"
                )
        elif any(tags.items() <= each.items() for each in later):
            output.words(
                f"warning: job {job.id} stays, but has a later Celery task with this tag, and will send it. Erase "
                "again after that, and erase that job by its id"
            )


def _later_tags(job: Job) -> list[dict[str, str]]:
    """The tags of the signatures in a task's body. A body that is compressed or no JSON shows none."""
    found = []

    def note(fields: dict[str, Any]) -> dict[str, Any]:
        if isinstance(fields.get(_HEADER), dict):
            found.append({name: str(value) for name, value in fields[_HEADER].items()})
        return fields

    with suppress(ValueError, LookupError, TypeError):
        json.loads(job.payload["body"], object_hook=note)
    return found
