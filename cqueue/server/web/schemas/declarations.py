"""Declarations: the settings of a queue, shared limit, quota or schedule, without those that have their defaults.

Two spellings of the same settings have the same declaration, so `cqueue export` and `cqueue apply` need to know neither
the defaults nor the ranges. A declaration has the fields of the request that sets it.
"""

from typing import Annotated, Any, Final, Literal, get_args

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import asdict, replace

from cqueue.client.job_fields import APP_TAG, OWNER_LABEL, TYPE_DEFAULT
from cqueue.server.core.state.queues import DEFAULTS
from cqueue.server.core.types.jobs import DEFAULT_QUEUE
from cqueue.server.core.types.operations import ScheduleSettings, SetQueue
from cqueue.server.core.types.results import LimitState
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.core.types.settings import RETRY_DEFAULTS, LimitSettings, QueueSettings
from cqueue.server.web.schemas import fields, queues, schedules
from cqueue.server.web.schemas.fields import about
from cqueue.server.web.schemas.parameters import PageParameters

Kind = Literal["quotas", "limits", "queues", "schedules"]
KINDS: Final[tuple[Kind, ...]] = get_args(Kind)
Declaration = dict[str, Any]

_Shown = Annotated[Declaration, about(None, {"max_attempts": 10})]
_JOB_DEFAULTS: Final = {
    "queue": DEFAULT_QUEUE,
    "type": TYPE_DEFAULT,
    "payload": Raw(b"null"),
    "tags": {},
    "limit_weight": 1,
}
_SCHEDULE_DEFAULTS: Final = {
    "cron": None,
    "time_zone": "UTC",
    "every_seconds": None,
    "missed": "once",
    "missed_max": schedules.MISSED_MAX_DEFAULT,
    "overlap": "start",
}


class DeclarationsParameters(PageParameters):
    """Parameters of `GET /declarations`."""

    kind: Annotated[Kind, about("which declarations to list", "queues")] = "queues"


class DeclarationsAnswer(Struct, omit_defaults=True):
    """One page of declarations, by name. Pass `next` as `cursor` to get the next page, even if this one is empty."""

    declarations: Annotated[dict[str, Declaration], about(None, {"mail": {"max_attempts": 10}})]
    next: fields.Cursor | None = None


class CompareBody(Struct, forbid_unknown_fields=True):
    """The desired settings of one queue, shared limit, quota or schedule. Omitted settings have their defaults."""

    kind: Annotated[str, fields.one_of(KINDS)]
    name: fields.QueueName
    settings: Annotated[
        Raw, about("the settings, in the format of the request body that sets them", {"max_attempts": 10})
    ]


class ComparisonAnswer(Struct, omit_defaults=True):
    """What the desired settings would change.

    patch: for a queue, the body of the `PATCH` that makes the change, without the secret.
    needs_secret: whether that body needs `push_secret`, because the target or the given secret is new.
    refusal: why the caller's token or the cluster's feature level does not allow the change.
    """

    wanted: _Shown
    stored: _Shown | None = None
    patch: _Shown | None = None
    needs_secret: fields.Flag = False
    refusal: Annotated[str, about(None, "your token does not allow access to the queue 'mail'")] | None = None


def of_queue(settings: QueueSettings) -> Declaration:
    """The declaration of a queue. It has neither the pause, which is the operator's, nor the secret."""
    return _changed(_shown(settings), _QUEUE_DEFAULTS)


def of_limit(settings: LimitSettings) -> Declaration:
    """The declaration of a shared limit."""
    shown = asdict(queues.limit_answer(LimitState("", settings, 0)))
    return {name: shown[name] for name in queues.LimitBody.__struct_fields__ if shown[name]}


def of_schedule(name: str, settings: ScheduleSettings) -> Declaration:
    """The declaration of a schedule, without the tag that the node gives to each of its jobs."""
    shown = asdict(schedules.schedule_answer(Schedule(name, settings, 0, 0, paused=True), 0))
    job = shown["job"] | {"tags": {tag: value for tag, value in shown["job"]["tags"].items() if tag != schedules.TAG}}
    job = _changed(job, _JOB_DEFAULTS)
    timetable = _changed({field: shown[field] for field in _SCHEDULE_DEFAULTS}, _SCHEDULE_DEFAULTS)
    return timetable | ({"job": job} if job else {})


def owner_of(declaration: Declaration) -> str | None:
    """Name the program that declares a queue or schedule in its own code; None if it is for a file to declare."""
    labels, tags = declaration.get("labels", {}), declaration.get("job", {}).get("tags", {})
    if APP_TAG in tags:
        return f"the app {tags[APP_TAG]} declares the schedule in code (see the job tag `{APP_TAG}`)"
    if OWNER_LABEL in labels:
        return f"the queue is already managed by {labels[OWNER_LABEL]} (see the label `{OWNER_LABEL}`)"
    is_from_sqs = any(name.startswith(queues.SQS_LABEL) for name in labels)
    return "the queue is managed through the SQS API" if is_from_sqs else None


def settings_of(operation: SetQueue) -> QueueSettings:
    """The settings of a new queue after an operation."""
    given = {name: value for name, value in asdict(operation).items() if value is not None}
    given["labels"] = {name: text for name, text in given.get("labels", {}).items() if text is not None}
    return replace(DEFAULTS, **{name: given[name] for name in QueueSettings.__struct_fields__ if name in given})


def patch_between(stored: QueueSettings, wanted: QueueSettings) -> Declaration:
    """The body of the `PATCH` that changes a queue's settings. That route changes labels one by one."""
    before = _shown(stored)
    patch = {name: value for name, value in _shown(wanted).items() if value != before[name]}
    return patch | ({"labels": dict.fromkeys(stored.labels) | wanted.labels} if "labels" in patch else {})


def _shown(settings: QueueSettings) -> Declaration:
    """The settings as a request would set them: an unset retry setting is None."""
    shown: Declaration = msgspec.to_builtins(queues.settings_answer(settings))
    return shown | {name: None for name in RETRY_DEFAULTS if not settings.is_set(name)}


def _changed(values: Declaration, before: Declaration) -> Declaration:
    given = {name: value for name, value in values.items() if value is not None}
    return {name: value for name, value in given.items() if value != before.get(name)}


_QUEUE_DEFAULTS: Final = _shown(DEFAULTS)
