"""The fields with which a conclude, release or progress request also enqueues new jobs, in one atomic step."""

from hashlib import sha256
from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import Conclusion, Held, NewJob, Report, Spawn, Spawning
from cqueue.server.web.http.request_body import invalid_field
from cqueue.server.web.schemas import enqueue, fields
from cqueue.server.web.schemas.fields import about

_JOBS: Final = Annotated[
    list[enqueue.OneBody],
    Meta(
        max_length=constants.SPAWN_JOBS_MAX,
        description="jobs to enqueue atomically with this report",
    ),
]
_STEP: Final = Annotated[
    fields.StepName, Meta(description="makes the enqueued jobs children of the step with this name")
]
_OFFSET: Final = Annotated[
    int, about("how many children were already enqueued for this step", 0, ge=0, le=constants.CHILDREN_MAX - 1)
]
_AT_ONCE: Final = Annotated[
    int, about("how many children of this step may be in flight", 50, ge=1, le=constants.CHILDREN_MAX)
]
_IF_UNREAD: Final = Annotated[
    list[fields.StepName],
    Meta(
        min_length=1,
        max_length=constants.STEPS_MAX,
        description="enqueue the jobs only if a message with one of these names is unread",
    ),
]
_IF_UNREAD_FROM: Final = Annotated[
    int, about("the first position in `enqueue` to which `if_unread` applies", 0, ge=0, le=constants.SPAWN_JOBS_MAX)
]

Field = tuple[str, Any, Any]
_ENQUEUE: Final[Field] = ("enqueue", _JOBS | UnsetType, UNSET)
NEXT_JOBS: Final[tuple[Field, ...]] = (
    _ENQUEUE,
    ("if_unread", _IF_UNREAD | UnsetType, UNSET),
    ("if_unread_from", _IF_UNREAD_FROM | UnsetType, UNSET),
)
CHILDREN: Final[tuple[Field, ...]] = (
    _ENQUEUE,
    ("children", _STEP | UnsetType, UNSET),
    ("offset", _OFFSET | UnsetType, UNSET),
    ("at_once", _AT_ONCE | UnsetType, UNSET),
)
"""The extra fields of a request that may enqueue next jobs (`NEXT_JOBS`) or child jobs (`CHILDREN`)."""
CODES: Final = ("parent_not_found", "unique_key_taken", "too_many_queues", "queue_full", "disk_full")
"""The error codes with which the new jobs may be refused."""


def operation_of(body: Any, item: Conclusion | Held | Report) -> Spawn | None:
    """Make one operation that enqueues the jobs in `body` and applies `item`, the consumer's report on its own job.

    Return None if the request enqueues no jobs.
    """
    step = getattr(body, "children", UNSET)
    offset = getattr(body, "offset", UNSET)
    if offset is not UNSET and step is UNSET:
        raise invalid_field("/offset", "this field requires `children`")
    at_once = getattr(body, "at_once", UNSET)
    if at_once is not UNSET and step is UNSET:
        raise invalid_field("/at_once", "this field requires `children`")
    if_unread = getattr(body, "if_unread", UNSET)
    if not if_unread and getattr(body, "if_unread_from", None):
        raise invalid_field("/if_unread_from", "this field requires `if_unread`")
    if not body.enqueue:
        if step is not UNSET:
            raise invalid_field(
                "/children",
                "this field requires at least one job in `enqueue`; to wait for existing children, send `wait_for`",
            )
        return None
    if item.lease_token is None:
        raise invalid_field("/enqueue", "this field requires `lease_token`; send the token that came with the job")
    step = "" if step is UNSET else fields.check_printable(step, "/children")
    new_jobs = _with_own_keys(enqueue.jobs_of(body.enqueue, "/enqueue"))
    alone = Spawning(item.id, item.lease_token, new_jobs, step, offset or 0, at_once=at_once or 0)
    if if_unread:
        alone = replace(alone, if_unread=tuple(if_unread), if_unread_from=body.if_unread_from or 0)
    return Spawn([_with_report(alone, item)])


def _with_own_keys(news: list[NewJob]) -> list[NewJob]:
    """Put its type into the unique key of each job that would be refused because of an earlier job of the report.

    No wait could resolve that refusal, and the handler, which could catch it, has already returned.
    """
    first_types: dict[tuple[str, str], str] = {}
    changed = list(news)
    for position, new in enumerate(news):
        if new.options is None or new.options.unique is None:
            continue
        unique = new.options.unique
        first_type = first_types.setdefault((new.queue, unique.key), new.type)
        if first_type == new.type or new.options.may_meet_other_type:
            continue
        key = f"{new.type} {unique.key}"
        if len(key) > constants.UNIQUE_KEY_CHARS_MAX:
            key = sha256(key.encode()).hexdigest()
        changed[position] = replace(new, options=replace(new.options, unique=replace(unique, key=key)))
    return changed


def _with_report(spawning: Spawning, item: Conclusion | Held | Report) -> Spawning:
    if isinstance(item, Conclusion):
        return replace(spawning, conclusion=item)
    if isinstance(item, Report):
        if not spawning.step or item != Report(item.id, item.lease_token):
            raise invalid_field(
                "/enqueue",
                "a progress report that enqueues jobs must set `children`, and must not contain other progress fields",
            )
        return spawning
    if item.answers_read:
        raise invalid_field("/answers_read", "cannot be combined with `enqueue`; send it in a progress report")
    if item.is_unbegun:
        raise invalid_field("/begun", "cannot be false when `enqueue` is set; omit `begun`")
    if item.has_unfit_payload:
        raise invalid_field("/unfit_payload", "cannot be combined with `enqueue`, because such a job has not run")
    if spawning.step and item != Held(item.id, item.lease_token):
        raise invalid_field(
            "/children", "cannot be combined with a delay or another wait: the job already waits for its children"
        )
    waiting = Held(item.id, item.lease_token, constants.DELAY_MS_MAX, spawning.step)
    return replace(spawning, held=waiting if spawning.step else item)
