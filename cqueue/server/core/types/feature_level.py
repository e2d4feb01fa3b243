"""Feature levels: which operations can be logged while nodes of different versions form a cluster.

Each node reports the highest level it can read, and the members agree on a common one in the log
(`raft.membership`). `level_of` gives the level that an operation requires; it has to wait until that level is
agreed on. `fingerprint` is the same for an operation in all versions.

A new operation or field gets a row in `ADDITIONS`. A change in how entries are applied is a rule instead; see
`cqueue.server.core.types.rules`.
"""

from collections.abc import Callable, Sequence
from functools import cache
from hashlib import sha256
from typing import Any, Final, Literal, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import astuple, fields, replace

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys, Options
from cqueue.server.core.types.settings import LimitSettings

LEVEL_FIRST: Final = 1
"""The level of the first release."""
LEVEL: Final = 18
"""The highest level that this version can read."""
LEVEL_MIN: Final = 17
"""The lowest level at which this version writes entries and serves jobs. It only replays those of lower levels."""
V0_2: Final = 2
V0_3: Final = 3
V0_4: Final = 4
V0_5: Final = 5
V0_6: Final = 6
V0_7: Final = 7
V0_8: Final = 8
V0_9: Final = 9
V1_0: Final = 10
V1_1: Final = 11
V1_3: Final = 12
V1_4: Final = 13
V1_5: Final = 14
V1_6: Final = 15
V1_7: Final = 16
V2_0: Final = 17
V3_0: Final = 18
"""The feature level of each version."""


class Added(NamedTuple):
    """The fields `names` that `level` has appended to an operation or to a part of one; without names, a new operation.

    before: what happens if such a field is set while the cluster has a lower level. The operation is `refused`, or the
    field is `dropped` before the operation is logged, or the field is logged and `ignored` by the older rules.
    is_hashed: whether the field is a part of the `fingerprint`. If not, a repeated request may lack the field.
    """

    level: int
    kind: type[Struct]
    names: str = ""
    before: Literal["refused", "dropped", "ignored"] = "refused"
    is_hashed: bool = True


ADDITIONS: Final = (
    *(Added(V0_2, kind) for kind in (ops.NotePush, ops.SetSchedule, ops.ChangeSchedule, ops.Plan)),
    Added(V0_2, Options, "group_keys depends_on"),
    Added(V0_2, ops.Dequeue, "weights"),
    Added(V0_2, ops.SetQueue, "key_max_in_progress key_rate_milli key_rate_burst fairness_weights ageing_ms"),
    Added(V0_2, ops.SetQueue, "push_url push_secret push_timeout_ms push_concurrency"),
    *(Added(V0_3, kind) for kind in (ops.Update, ops.EndLease, ops.SetLimit, ops.DropLimit)),
    Added(V0_3, Options, "debounce_ms order_key attributes"),
    Added(V0_3, GroupKeys, "shared weight"),
    Added(V0_3, ops.Report, "log"),
    Added(V0_3, ops.Purge, "force"),
    Added(V0_3, ops.SetQueue, "delay_ms expires_in_ms wait_ms accept_late_conclude dead_letter_queue labels"),
    Added(V0_3, ops.Idempotent, "caller", "ignored"),
    Added(V0_4, ops.Held, "delay_ms"),
    Added(V0_4, ops.SetBounds, "first_id"),
    Added(V0_4, ops.Dequeue, "key", "dropped"),
    Added(V0_4, ops.SetQueue, "reach", "dropped", is_hashed=False),
    Added(V0_5, ops.AnswerStep),
    Added(V0_5, GroupKeys, "late_ms"),
    Added(V0_5, ops.Held, "wait_for"),
    Added(V0_5, ops.Report, "steps"),
    Added(V0_5, ops.Redrive, "from_step"),
    Added(V0_5, ops.Changes, "lease_ms of_queue from_step"),
    Added(V0_5, ops.SetBounds, "memory_bytes"),  # version 0.5 skips it, and leaders set it from level 6 on
    Added(V0_6, ops.Spawn),
    Added(V0_6, ops.Held, "waits"),
    Added(V0_6, ops.Held, "is_unbegun", "dropped"),
    Added(V0_6, ops.Report, "step_errors"),
    Added(V0_6, ops.Dequeue, "knows_step_errors", "dropped", is_hashed=False),
    Added(V0_6, ops.Update, "which_wait", "dropped"),
    Added(V0_6, ops.Idempotent, "awaited", "ignored"),
    *(Added(V0_7, kind) for kind in (ops.Outage, ops.SetQuota, ops.DropQuota)),
    Added(V0_7, Options, "on_failure cost"),
    Added(V0_7, ops.Conclusion, "run_ms used", "ignored", is_hashed=False),
    Added(V0_7, ops.FailedAttempt, "run_ms used", "ignored", is_hashed=False),
    Added(V0_7, ops.Held, "used pause_ms pauses_queue"),
    Added(V0_7, ops.Report, "output output_number"),
    Added(V0_7, ops.Redrive, "force", "dropped"),
    Added(V0_7, ops.Purge, "by_filter", "dropped"),
    Added(V0_7, ops.SetQueue, "cost_milli cost_burst key_cost_milli key_cost_burst output_retention_ms"),
    Added(V0_7, LimitSettings, "cost_milli cost_burst consumers_adjust"),
    Added(V0_8, ops.ResumeLimit),
    Added(V0_8, ops.SetQueue, "max_steps_bytes"),
    *(Added(V0_8, kind, "must_exist", "dropped") for kind in (ops.SetQueue, ops.Update)),
    *(Added(V0_8, kind, "omits_job", "dropped", is_hashed=False) for kind in (ops.Extend, ops.Progress)),
    Added(V0_8, Options, "cleanup_max_attempts cleanup_backoff"),
    Added(V0_8, ops.Report, "used", "ignored", is_hashed=False),
    Added(V0_9, ops.Erase),
    Added(V0_9, ops.Held, "parked"),
    Added(V0_9, ops.Report, "defaults"),
    Added(V0_9, ops.Report, "answers_read", "dropped"),
    *(Added(V0_9, kind, "by_filter", "dropped") for kind in (ops.Redrive, ops.Update)),
    Added(V0_9, ops.Redrive, "skip_handled drop_answers payload"),
    Added(V0_9, ops.Update, "skip_handled"),
    Added(V0_9, ops.Changes, "drop_answers"),
    Added(V0_9, ops.AnswerStep, "replace"),
    Added(V0_9, ops.Dequeue, "by_priority", "dropped"),
    *(Added(V1_0, kind) for kind in (ops.ResumeAll, ops.NoteArchiver)),
    Added(V1_0, ops.Erase, "tags"),
    Added(V1_4, ops.Held, "run_ms", "ignored", is_hashed=False),
    Added(V1_4, ops.Update, "ends_retries", "dropped"),
    Added(V1_4, ops.Idempotent, "untraced", "ignored"),
    Added(V1_4, ops.SetQueue, "key_change fairness_by"),
    Added(V1_5, ops.SendMessage),
    Added(V1_5, ops.AnswerStep, "message_id"),
    Added(V1_5, ops.Held, "answers_read"),
    Added(V1_5, ops.Spawning, "if_unread if_unread_from"),
    Added(V1_5, ops.Report, "step_times running_steps", "ignored", is_hashed=False),
    Added(V1_6, ops.Report, "tries_are_attempts"),
    Added(V1_7, ops.Redrive, "failed_steps"),
    Added(V2_0, ops.SetQueue, "set_to_default", "dropped", is_hashed=False),
    Added(V2_0, Options, "follows_run", "ignored", is_hashed=False),
    Added(V2_0, ops.Spawning, "at_once"),
    Added(V3_0, Options, "shares_key", "ignored", is_hashed=False),
    Added(V3_0, ops.FailedAttempt, "waits failures", "dropped", is_hashed=False),
    Added(V3_0, ops.Held, "has_unfit_payload", "dropped", is_hashed=False),
)
"""What each level has added to the log. A field without a row is as old as its struct.

No row can be deleted, not even below `LEVEL_MIN`, because the `fingerprint` of stored keys depends on all of them.
"""


@cache
def _defaults_of(kind: type[Struct]) -> dict[str, object]:
    """The default values by the names of the fields. Cached, because `fields` evaluates all annotations each time."""
    return {field.name: field.default for field in fields(kind)}


def _fields_where(is_wanted: Callable[[Added], bool]) -> dict[type, list[tuple[int, str, object]]]:
    """The added fields of the wanted rows by struct, each as (level, name, default value)."""
    found: dict[type, list[tuple[int, str, object]]] = {}
    for added in filter(is_wanted, ADDITIONS):
        defaults = _defaults_of(added.kind)
        for name in added.names.split():
            found.setdefault(added.kind, []).append((added.level, name, defaults[name]))
    return found


_OPERATIONS: Final = {added.kind: added.level for added in ADDITIONS if not added.names}
_NEEDED: Final = _fields_where(lambda added: added.before != "ignored")
_IGNORABLE: Final = _fields_where(lambda added: added.before == "dropped")


def level_of(operation: ops.Operation) -> int:
    """The lowest level at which all nodes understand `operation` completely."""
    while isinstance(operation, ops.Idempotent | ops.Scoped):
        operation = operation.operation
    if isinstance(operation, ops.AnswerStep) and operation.first_wait:
        return V2_0  # The older rules would store the answer where no wait reads it.
    level = _OPERATIONS.get(type(operation), LEVEL_FIRST)
    for part in (operation, *_parts_of(operation)):
        for since, name, default in _NEEDED.get(type(part), ()):
            if since > level and getattr(part, name) != default:
                level = since
    return level


def _parts_of(operation: ops.Operation) -> Sequence[object]:
    """The structs in an operation whose fields count for its level."""
    if isinstance(operation, ops.Enqueue | ops.Spawn | ops.SetSchedule):
        news = [operation.settings.job] if isinstance(operation, ops.SetSchedule) else operation.new_jobs
        given = [new.options for new in news if new.options]
        options = [part for each in given for part in (each, each.group_keys)]
        return [*operation.jobs, *options] if isinstance(operation, ops.Spawn) else options
    if isinstance(operation, ops.Update):
        return [operation.changes]
    return [operation.settings] if isinstance(operation, ops.SetLimit) else getattr(operation, "jobs", ())


def without_ignorable(operation: ops.Operation, level: int = LEVEL_FIRST) -> ops.Operation:
    """The operation without the ignorable fields that `level` does not know; the same object if none of them is set."""
    if isinstance(operation, ops.Idempotent | ops.Scoped):
        inner = without_ignorable(operation.operation, level)
        return operation if inner is operation.operation else replace(operation, operation=inner)
    if isinstance(operation, ops.Release | ops.Fail):
        items = [_without_later(each, level) for each in operation.jobs]
        return operation if items == operation.jobs else replace(operation, jobs=items)
    return _without_later(operation, level)


def _without_later[S: Struct](part: S, level: int) -> S:
    later = {name: default for since, name, default in _IGNORABLE.get(type(part), ()) if level < since}
    is_set = any(getattr(part, name) != default for name, default in later.items())
    return replace(part, **later) if is_set else part


_UNHASHED: Final = {
    kind: {name: default for _, name, default in unhashed}
    for kind, unhashed in _fields_where(lambda added: not added.is_hashed).items()
}
_TAILS: Final = {
    kind: [
        tail
        for level in (V0_2, *range(V0_5, LEVEL))
        if (tail := tuple([default for since, _, default in later if since > level]))
    ]
    for kind, later in _fields_where(lambda _: True).items()
}
"""The default values at the end of each struct that a fingerprint leaves out, longest first.

These are the fields after version 0.2, or else those after a version from 0.5 on, as the released versions compute it.
"""
_encode: Final = msgspec.msgpack.Encoder().encode
_new_sha256: Final = sha256().copy  # OpenSSL takes longer to set up a hash than to copy an empty one.


def fingerprint(operation: ops.ClientOperation) -> bytes:
    """The SHA-256 of the encoded operation, to check that a request with a known `Idempotency-Key` equals the first.

    Stored keys have the fingerprints that earlier versions computed, and a client may repeat its request after an
    upgrade. So fields that were added after version 0.2 are left out while they have their default values.
    """
    if isinstance(operation, ops.Scoped) and isinstance(operation.operation, ops.Enqueue):
        # A repeated enqueue may no longer create a queue, and version 0.3 restricts only those with dependencies.
        operation = operation if operation.operation.has_parents else operation.operation
    digest = _new_sha256()
    digest.update(_encode(_with_first_fields(operation)))
    return digest.digest()


def _with_first_fields(value: Any) -> Any:
    """Convert `value` so that it encodes as in version 0.2, unless it sets fields that were added later."""
    if isinstance(value, ops.Enqueue):
        for new in value.jobs:
            if new.options is not None:
                return [ops.Enqueue.__struct_config__.tag, list(map(_job, value.jobs))]
        return value
    if isinstance(value, list | tuple):
        return [_with_first_fields(each) for each in value]
    if not isinstance(value, Struct):
        return value
    if isinstance(value, ops.NewJob):
        return _job(value)
    parts = [_with_first_fields(part) for part in _first_fields(value)]
    tag = value.__struct_config__.tag
    return parts if tag is None else [tag, *parts]


def _job(new: ops.NewJob) -> tuple[Any, ...]:
    # A request may have 10,000 of them.
    options: tuple[Any, ...] | None = None
    if new.options is not None:
        options = _first_fields(new.options)
        if new.options.group_keys is not None:
            options = tuple([_first_fields(part) if isinstance(part, GroupKeys) else part for part in options])
    return new.type, new.payload, new.queue, options


def _first_fields(part: Struct) -> tuple[Any, ...]:
    kind = type(part)
    values = astuple(replace(part, **_UNHASHED[kind]) if kind in _UNHASHED else part)
    for tail in _TAILS.get(kind, ()):
        if values[-len(tail) :] == tail:
            return values[: -len(tail)]
    return values
