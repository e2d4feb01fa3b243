"""Feature levels: which operations can be logged while nodes of different versions form a cluster.

Each node reports the highest level it can read, and the members agree on a common one in the log
(`cqueue.raft.membership`). `level_of` gives the level that an operation requires; it has to wait until that level is
agreed on. `fingerprint` is the same for an operation in all versions.

After a release, a new operation or field raises `LEVEL`: add what the previous level could read to the tables here, and
describe the new level in docs/reference/versions.md. A change of rules without new fields needs a new entry format
instead; see `cqueue.core.types.log_entry`.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo, astuple, fields, replace

from cqueue.core.types import operations as ops
from cqueue.core.types.jobs import GroupKeys, Options
from cqueue.core.types.operations import DropLimit, DropQueue, NotePush, SetBounds, SetLimit, SetQueue
from cqueue.core.types.settings import LimitSettings

S = TypeVar("S", bound=Struct)

LEVEL_FIRST: Final = 1
"""The level of a new cluster, which every version can read."""
LEVEL: Final = 8
"""The highest level that this version can read."""
V0_3: Final = 3
V0_4: Final = 4
V0_5: Final = 5
V0_6: Final = 6
V0_7: Final = 7
V0_8: Final = 8
"""The feature levels of the versions that changed how log entries are applied; see `State.rules`."""

_FIELDS: Final[dict[type, tuple[int, int, int, int]]] = {
    **dict.fromkeys((ops.Enqueue, ops.Conclude, ops.Fail, ops.Release, ops.Extend), (1, 1, 1, 1)),
    **dict.fromkeys((ops.Progress, ops.Cancel, ops.Redrive, DropQueue), (1, 1, 1, 1)),
    ops.Conclusion: (5, 5, 5, 5),  # `run_ms` and `used` need no level, because lower levels ignore them
    ops.FailedAttempt: (7, 7, 7, 7),
    ops.Extension: (3, 3, 3, 3),
    ops.Held: (2, 2, 2, 3),
    SetBounds: (2, 2, 2, 3),
    ops.Dequeue: (6, 7, 7, 8),
    Options: (9, 11, 14, 14),
    ops.Report: (4, 4, 5, 5),
    ops.Purge: (1, 1, 2, 2),
    SetQueue: (13, 22, 28, 29),
    GroupKeys: (0, 2, 4, 4),
    NotePush: (0, 4, 4, 4),
    ops.SetSchedule: (0, 3, 3, 3),
    ops.ChangeSchedule: (0, 3, 3, 3),
    ops.Plan: (0, 1, 1, 1),
    ops.Update: (0, 0, 2, 2),
    ops.Changes: (0, 0, 9, 9),
    ops.EndLease: (0, 0, 1, 1),
    ops.EarlyEnd: (0, 0, 3, 3),
    SetLimit: (0, 0, 2, 2),
    DropLimit: (0, 0, 1, 1),
}
"""How many fields of each operation and extensible part the levels 1 to 4 can read; 0: they do not know it.

Level 5 reads all but `_ADDED_BY_6` and `_ADDED_BY_7`.
"""
_ADDED_BY_6: Final[dict[type, tuple[FieldInfo, ...]]] = {
    **{kind: fields(kind)[-1:] for kind in (ops.Dequeue, ops.Update)},
    ops.Report: fields(ops.Report)[-3:-2],
    ops.Held: fields(ops.Held)[-5:-3],
}
"""The fields that level 6 has added at the end of these operations and parts."""
_ADDED_BY_7: Final[dict[type, tuple[FieldInfo, ...]]] = {
    **{kind: fields(kind)[-1:] for kind in (ops.Purge, ops.Redrive)},
    **{kind: fields(kind)[-2:] for kind in (Options, ops.Report)},
    **{kind: fields(kind)[-3:] for kind in (ops.Held, LimitSettings)},
    SetQueue: fields(SetQueue)[-5:],
}
"""The same for level 7."""
_LATER: Final = [
    {
        kind: [(field.name, field.default) for field in fields(kind)[counts[at] :]]
        for kind, counts in _FIELDS.items()
        if counts[at]
    }
    for at in range(V0_4)
]
"""For each of the levels 1 to 4, the fields that the level cannot read, with their default values."""


def level_of(operation: ops.Operation) -> int:
    """The lowest level at which all nodes understand `operation` completely."""
    while isinstance(operation, ops.Idempotent | ops.Scoped):
        operation = operation.operation
    if isinstance(operation, ops.Spawn):
        return V0_7 if any(_sets_any(new.options, _ADDED_BY_7) for new in operation.new_jobs) else V0_6
    if isinstance(operation, ops.Outage | ops.SetQuota | ops.DropQuota) or (
        isinstance(operation, SetLimit) and _sets_any(operation.settings, _ADDED_BY_7)
    ):
        return V0_7
    parts: list[object] = []
    if isinstance(operation, ops.Enqueue | ops.SetSchedule):
        news = operation.jobs if isinstance(operation, ops.Enqueue) else [operation.settings.job]
        parts = [new.options for new in news if new.options]
    elif isinstance(operation, ops.Update):
        parts = [operation.changes]
    else:
        parts = list(getattr(operation, "jobs", ()))
    parts += [part.group_keys for part in parts if isinstance(part, Options) and part.group_keys]
    for level, later in enumerate(_LATER, LEVEL_FIRST):
        if all(
            type(part) in later and all(getattr(part, name) == default for name, default in later[type(part)])
            for part in (operation, *parts)
        ):
            return level
    if any(_sets_any(part, _ADDED_BY_7) for part in (operation, *parts)):
        return V0_7
    return V0_6 if any(_sets_any(part, _ADDED_BY_6) for part in (operation, *parts)) else V0_5


def _sets_any(part: object, added: dict[type, tuple[FieldInfo, ...]]) -> bool:
    return any(getattr(part, field.name) != field.default for field in added.get(type(part), ()))


_IGNORABLE: Final[dict[type, tuple[tuple[int, str, object], ...]]] = {
    ops.Held: ((V0_6, "is_unbegun", False),),
    ops.Dequeue: ((V0_4, "key", None), (V0_6, "knows_step_errors", False)),
    SetQueue: ((V0_4, "reach", None),),
    ops.Update: ((V0_6, "which_wait", None),),
    ops.Redrive: ((V0_7, "force", False),),
    ops.Purge: ((V0_7, "by_filter", False),),
}
"""Fields that a cluster can ignore until all nodes know them: (the level that knows it, name, default value)."""


def without_ignorable(operation: ops.Operation, level: int = LEVEL_FIRST) -> ops.Operation:
    """The operation without the ignorable fields that `level` does not know; the same object if none of them is set."""
    if isinstance(operation, ops.Idempotent | ops.Scoped):
        inner = without_ignorable(operation.operation, level)
        return operation if inner is operation.operation else replace(operation, operation=inner)
    if isinstance(operation, ops.Release):
        held = [_without_later(each, level) for each in operation.jobs]
        return operation if held == operation.jobs else ops.Release(held)
    return _without_later(operation, level)


def _without_later(part: S, level: int) -> S:
    later = {name: default for since, name, default in _IGNORABLE.get(type(part), ()) if level < since}
    is_set = any(getattr(part, name) != default for name, default in later.items())
    return replace(part, **later) if is_set else part


_FIRST: Final = {
    kind: count for kind, counts in _FIELDS.items() if (count := next(filter(None, counts[1:]))) < len(fields(kind))
}
"""For each struct that has gained fields: its number of fields in version 0.2, or in the first version that had it."""
_LATER_DEFAULTS: Final = {
    kind: tuple([field.default for field in fields(kind)[count:]]) for kind, count in _FIRST.items()
}
"""The default values of the fields that each struct of `_FIRST` has gained since."""
_encode: Final = msgspec.msgpack.Encoder().encode


def fingerprint(operation: ops.ClientOperation) -> bytes:
    """The SHA-256 of the encoded operation, to check that a request with a known `Idempotency-Key` equals the first.

    A client may repeat its request at a node of another version, which has to compute the same. So fields that were
    added after version 0.2 are left out while they have their default values.
    """
    if isinstance(operation, ops.Scoped) and isinstance(operation.operation, ops.Enqueue):
        # A repeated enqueue may no longer create a queue, and version 0.3 restricts only those with dependencies.
        operation = operation if operation.operation.has_parents else operation.operation
    if isinstance(operation, SetQueue):
        operation = replace(operation, reach=None)
    if isinstance(operation, ops.Dequeue):
        operation = replace(operation, knows_step_errors=False)  # older nodes ignore the header that says so
    return sha256(_encode(_with_first_fields(operation))).digest()


def _with_first_fields(value: Any) -> Any:
    """Convert `value` so that it encodes as in version 0.2, unless it sets fields that were added later."""
    if isinstance(value, ops.Enqueue):
        if all(new.options is None for new in value.jobs):
            return value
        return [ops.Enqueue.__struct_config__.tag, [_job(new) for new in value.jobs]]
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
    values, count = astuple(part), _FIRST.get(type(part))
    if isinstance(part, ops.Conclusion | ops.FailedAttempt):
        return values[:-2]  # A worker repeats its report without `run_ms` and `used` if an older node refuses them.
    if count is not None and values[count:] == _LATER_DEFAULTS[type(part)]:
        return values[:count]
    for added in (_ADDED_BY_7, _ADDED_BY_6):
        if _sets_any(part, added):
            break
        values = values[: len(values) - len(added.get(type(part), ()))]
    return values
