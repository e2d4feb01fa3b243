"""The format of a log entry, the order of the operations in it, and the division of long operations between entries.

The leader can stamp its time into a batch encoded by a follower, and a batch is built by joining encoded operations
without decoding them.

    offset  bytes  what
         0      1  format (1 to FORMAT): the rules that apply to the entry
         1      8  stamp_ms: leader's time at the append, ms since the Unix epoch; 0 until then
         9      8  session: the replica process that proposed the batch; 0 for a tick
        17      8  number: of the batch within the session, from 1
        25      8  done_below: the session no longer waits for any batch below this number
        33      …  operations: a msgpack array

All integers are unsigned and big-endian.

All replicas must apply an entry by the same rules, even if they run different versions or replay an old log. So the
entry names its rules: the leader writes the newest format that all members support. Each feature level that has a rule
in `cqueue.server.core.types.rules` has a format of its own.
"""

import struct
from bisect import bisect
from typing import Any, Final, get_args

import msgspec
from msgspec.structs import replace

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL_FIRST
from cqueue.server.core.types.operations import Operation
from cqueue.server.core.types.rules import SINCE

RULES: Final = (LEVEL_FIRST, *sorted(set(SINCE.values())))
"""The feature level that introduced each entry format, from format 1 on. Older versions cannot read the format."""
FORMAT: Final = len(RULES)
"""The newest format."""

_HEADER = struct.Struct(">BQQQQ")
_STAMP = struct.Struct(">BQ")
STAMP_BYTES = _STAMP.size
"""The length of an entry's prefix that the leader overwrites with format and time. The rest stays as proposed."""
_ARRAY = struct.Struct(">BI")
_decode_operations = msgspec.msgpack.Decoder(list[Operation]).decode

TICK = _HEADER.pack(1, 0, 0, 0, 0) + b"\x90"
"""An entry without operations: it advances log time, so that due changes happen."""


class UnreadableEntry(Exception):
    """This version cannot read a log entry. The node must stop, never skip it."""


def encode(session: int, number: int, done_below: int, operations: list[bytes]) -> bytes:
    """Join encoded operations into one entry, without a time."""
    return b"".join((_HEADER.pack(1, 0, session, number, done_below), _ARRAY.pack(0xDD, len(operations)), *operations))


def stamp(entry: bytes, stamp_ms: int, level: int, prefix: bytes = b"") -> bytes:
    """Set the leader's time, and the format for the feature level that the members have agreed on.

    prefix: is put before the entry here, so that a large entry is copied only once.
    """
    return prefix + _STAMP.pack(bisect(RULES, level), stamp_ms) + memoryview(entry)[STAMP_BYTES:]


def decode(entry: bytes, operations: list[Operation] | None = None) -> tuple[int, int, int, int, list[Operation]]:
    """Split an entry into `(stamp_ms, session, number, done_below, operations)`.

    operations: those of the entry, if the caller has decoded them already.

    Raises:
        UnreadableEntry: the entry has an unknown format or is damaged.
    """
    try:
        layout, stamp_ms, session, number, done_below = _HEADER.unpack_from(entry)
        if not 1 <= layout <= FORMAT:
            raise UnreadableEntry(f"log entry format {layout}, this version reads up to {FORMAT}")
        return (
            stamp_ms,
            session,
            number,
            done_below,
            _decode_operations(memoryview(entry)[_HEADER.size :]) if operations is None else operations,
        )
    except (struct.error, msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UnreadableEntry(f"damaged log entry: {error}") from error


_FIRST: Final = (ops.Extend, ops.EndLease, ops.Progress, ops.Release, ops.Fail, ops.Conclude)
_LAST: Final = (ops.Enqueue, ops.Dequeue)
_WRAPPERS: Final[dict[type, int]] = {ops.Scoped: 1, ops.Idempotent: 2}
"""What a token's scope and an idempotency key add to the rank of the operation that they wrap."""
_FORMS: Final = sum(_WRAPPERS.values()) + 1
_OTHERS: Final = sorted({*get_args(Operation)} - {*_FIRST, *_LAST}, key=lambda kind: kind.__struct_config__.tag)
_RANKS: Final = {kind: place * _FORMS for place, kind in enumerate((*_FIRST, *_OTHERS, *_LAST))}

RANK_MAX: Final = len(_RANKS) * _FORMS
"""A value above the sort key (`rank`) of every operation."""


def rank(operation: Any) -> int:
    """The sort key that orders an operation within a log entry: by its type, then by whether it has a scope or a key.

    The state machine applies adjacent operations of one rank together, at less cost. Reports on a job come before its
    end, and dequeues last, so that they find the jobs that the entry adds or returns.
    """
    kind = type(operation)
    return _WRAPPERS[kind] + rank(operation.operation) if kind in _WRAPPERS else _RANKS[kind]


JOBS_MAX: Final = {
    **dict.fromkeys(get_args(ops.PerJob), 250),
    **dict.fromkeys((ops.Conclude, ops.Extend, ops.Progress), 1_000),
}
"""For each operation that can be split over several log entries, the most jobs in one part.

Changing 16 tags and the queue costs 0.2 ms for each job; a conclusion costs at most a tenth of that.
"""
PURGE_JOBS_MAX: Final = 2_500
"""Jobs in one page of a purge by filter. A page of ready jobs without details takes 6 ms, and so is not split."""


def count_of(operation: ops.Operation) -> int:
    """The number of jobs that an operation names, if it can be divided; otherwise 0."""
    inner = inner_of(operation)
    return len(_jobs(inner)) if type(inner) in JOBS_MAX else 0


def is_long(operation: ops.Operation) -> bool:
    """Whether an operation names too many jobs for one log entry, and has to be split."""
    return count_of(operation) > JOBS_MAX.get(type(inner_of(operation)), 0)


def part_of[T: ops.Operation](operation: T, begin: int) -> T:
    """The part of a long operation from the job at position `begin` on.

    It becomes a log entry of its own, which takes a few milliseconds: other requests are served in between. Each part
    has its own idempotency key, and the fingerprint of the whole operation. The first one has the key of the whole, so
    that another request with that key is refused.
    """
    if isinstance(operation, ops.Idempotent | ops.Scoped):
        part = replace(operation, operation=part_of(operation.operation, begin))
        if begin and isinstance(part, ops.Idempotent):
            # No client can send a line break; see `cqueue.server.web.schemas.parameters.NEXT`.
            part = replace(part, key=f"{part.key}\n\n{begin}")
        return part
    jobs = _jobs(operation)[begin : begin + JOBS_MAX[type(operation)]]
    return replace(operation, **{"ids" if hasattr(operation, "ids") else "jobs": jobs})


def inner_of(operation: ops.Operation) -> ops.Operation:
    """The operation without its idempotency key and scope."""
    while isinstance(operation, (ops.Idempotent, ops.Scoped)):  # a union would be built anew for each request
        operation = operation.operation
    return operation


def _jobs(operation: Any) -> list[Any]:
    jobs: list[Any] = operation.ids if hasattr(operation, "ids") else operation.jobs
    return jobs
