"""Requests and responses about schedules, which enqueue a job at recurring times ("slots")."""

from contextlib import suppress
from itertools import islice
from typing import Annotated, Any, Final, Literal, get_args

import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from cqueue.client import models
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.operations import NewJob, Overlap, Rule, ScheduleSettings, SetSchedule
from cqueue.server.core.types.results import Refusal, ScheduleFound, SchedulesFound
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.node import cron as timetable
from cqueue.server.web.http import request_body
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import enqueue, fields
from cqueue.server.web.schemas.fields import about, answer_of, shown_time, size_of, time_if

TAG: Final = "schedule"
"""Every job of a schedule has this tag; its value is the schedule's name."""
NEXT_MAX: Final = 10
MISSED_MAX_DEFAULT: Final = 100
Missed = Literal["skip", "once", "all"]

_MISSED: Final[tuple[Missed, ...]] = get_args(Missed)
_OVERLAPS: Final[tuple[Overlap, ...]] = get_args(Overlap)

Cron = Annotated[
    str,
    about("minute, hour, day of the month, month, day of the week", "0 3 * * *", max_length=timetable.CRON_CHARS_MAX),
]
TimeZone = Annotated[
    str, about("the IANA time zone in which `cron` is evaluated", "Europe/Berlin", max_length=timetable.ZONE_CHARS_MAX)
]
EverySeconds = Annotated[
    float,
    about(
        "seconds between runs, counted from 1970-01-01T00:00:00Z",
        900,
        ge=constants.EVERY_MS_MIN // 1000,
        le=fields.DELAY_S_MAX,
    ),
]
MissedMax = Annotated[
    int,
    about(
        "the maximum number of consecutive missed runs to catch up on", 100, ge=1, le=constants.MISSED_OCCURRENCES_MAX
    ),
]


class ScheduleBody(NullableBody):
    """All settings of a schedule; they replace the previous ones."""

    cron: Cron | UnsetType = UNSET
    time_zone: TimeZone | UnsetType = UNSET
    every_seconds: EverySeconds | UnsetType = UNSET
    job: enqueue.TemplateBody | UnsetType = UNSET
    missed: Annotated[str, fields.one_of(_MISSED)] = "once"
    missed_max: MissedMax | UnsetType = UNSET
    overlap: Annotated[str, fields.one_of(_OVERLAPS)] = "start"


Body = Annotated[
    ScheduleBody,
    fields.not_both(("cron", "every_seconds"), ("time_zone", "every_seconds"), needs={"time_zone": ["cron"]}),
    Meta(examples=[{"cron": "0 3 * * *", "time_zone": "Europe/Berlin", "job": {"queue": "reports"}}]),
]
_decode_body = msgspec.json.Decoder(ScheduleBody).decode


def operation_of(data: bytes, name: str, now_ms: int) -> SetSchedule:
    """Decode a request body to the operation that creates or replaces a schedule. `now_ms` is this node's clock."""
    body = request_body.decode(_decode_body, data)
    rule = _rule(body, now_ms)
    missed = fields.check_one_of(body.missed, _MISSED, "/missed")
    if body.missed_max is not UNSET and missed != "all":
        raise request_body.invalid_field("/missed_max", "this field requires `missed` to be `all`")
    missed_max = MISSED_MAX_DEFAULT if body.missed_max is UNSET else body.missed_max
    overlap = fields.check_one_of(body.overlap, _OVERLAPS, "/overlap")
    job = _job(enqueue.TemplateBody() if body.job is UNSET else body.job, name)
    return SetSchedule(name, ScheduleSettings(rule, job, {"skip": 0, "once": 1, "all": missed_max}[missed], overlap))


def _rule(body: ScheduleBody, now_ms: int) -> Rule:
    if body.every_seconds is not UNSET:
        for name in ("cron", "time_zone"):
            if getattr(body, name) is not UNSET:
                raise request_body.invalid_field(
                    f"/{name}", "cannot be combined with `every_seconds`; send only one of them"
                )
        return Rule(every_ms=fields.ms(body.every_seconds))
    if body.cron is UNSET:
        raise request_body.invalid_field("/cron", "the field is required unless `every_seconds` is set")
    zone = "UTC" if body.time_zone is UNSET else body.time_zone
    why = timetable.why_no_zone(zone)
    if why is not None:
        raise request_body.invalid_field("/time_zone", why)
    rule = Rule(body.cron, zone)
    why = timetable.why_no_cron(rule, now_ms)
    if why is not None:
        raise request_body.invalid_field("/cron", why)
    return rule


def _job(body: Any, name: str) -> NewJob:
    job = enqueue.template_of(body, "/job")
    if len(job.payload) > constants.SCHEDULE_PAYLOAD_BYTES_MAX:
        raise request_body.invalid_field(
            "/job/payload", f"the payload exceeds {constants.SCHEDULE_PAYLOAD_BYTES_MAX} bytes"
        )
    options = job.options or Options()
    if options.attributes and size_of(options.attributes) > constants.SCHEDULE_PAYLOAD_BYTES_MAX:
        raise request_body.invalid_field(
            "/job/attributes", f"the attributes exceed {constants.SCHEDULE_PAYLOAD_BYTES_MAX} bytes"
        )
    tags = options.tags or {}
    if tags.get(TAG, name) != name:
        raise request_body.invalid_field(f"/job/tags/{TAG}", "this tag is reserved for the name of the job's schedule")
    if len(tags.keys() | {TAG}) > constants.TAGS_MAX:
        raise request_body.invalid_field(
            "/job/tags", f"too many tags: the automatic tag `{TAG}` counts towards the limit of {constants.TAGS_MAX}"
        )
    return replace(job, options=replace(options, tags={**tags, TAG: name}))


LastAnswer = answer_of(models.LastJob, "LastAnswer")
SkippedAnswer = answer_of(models.SkippedSlot, "SkippedAnswer")
ScheduleAnswer = answer_of(models.Schedule)
SchedulesAnswer = answer_of(models.SchedulePage, "SchedulesAnswer")


decode_schedule = msgspec.msgpack.Decoder(Refusal | ScheduleFound).decode
decode_schedules = msgspec.msgpack.Decoder(Refusal | SchedulesFound).decode
_encode = msgspec.json.Encoder().encode


def schedule_json(schedule: Schedule) -> bytes:
    """One schedule."""
    return _encode(schedule_answer(schedule, NEXT_MAX))


def schedules_json(schedules: list[Schedule], cursor: str | None, log_name: str) -> bytes:
    """One page of schedules."""
    return _encode(SchedulesAnswer(tuple([schedule_answer(schedule, 1) for schedule in schedules]), cursor, log_name))


def schedule_answer(schedule: Schedule, next_max: int) -> models.Schedule:
    """A schedule for a response, with its next `next_max` occurrences."""
    settings = schedule.settings
    rule, missed_max = settings.rule, settings.missed_max
    job = {name: value for name, value in enqueue.template_fields(settings.job).items() if value is not None}
    every_s = fields.shown_seconds(rule.every_ms) if rule.every_ms else None
    missed_limit = missed_max if missed_max > 1 else None
    last = LastAnswer(schedule.last_id, time_if(schedule.last_ms)) if schedule.last_id else None
    return ScheduleAnswer(
        name=schedule.name,
        paused=schedule.paused,
        job=job,
        missed=_MISSED[min(missed_max, 2)],
        overlap=settings.overlap,
        next=tuple(map(shown_time, _next_occurrences(schedule, next_max))),
        cron=rule.cron or None,
        time_zone=rule.zone or None,
        every_seconds=every_s,
        missed_max=missed_limit,
        last=last,
        skipped=_skipped(schedule),
    )


def _skipped(schedule: Schedule) -> models.SkippedSlot | None:
    why = schedule.skipped
    if not why:
        return None
    # The API allows only two values of `why`, so a duplicate is an overlap with a flag.
    return SkippedAnswer(shown_time(schedule.skipped_ms), "overlap" if why == "duplicate" else why, why == "duplicate")


def _next_occurrences(schedule: Schedule, next_max: int) -> list[int]:
    """Return the next times at which the schedule is due: first those planned in the Raft log, then computed ones."""
    if schedule.paused:
        return []
    occurrences = list(schedule.slots[:next_max])
    with suppress(timetable.UnreadableRule):
        occurrences += islice(
            timetable.slots(schedule.settings.rule, timetable.plan_end_ms(schedule)), next_max - len(occurrences)
        )
    return occurrences
