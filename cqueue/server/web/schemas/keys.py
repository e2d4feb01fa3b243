"""Requests and responses about the limit keys and fairness keys of a queue."""

from itertools import compress
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Struct

from cqueue.client import models
from cqueue.server.core.types.results import KeysFound, KeyState, QueueState, Refusal
from cqueue.server.core.types.settings import COUNT_MAX, NO_OVERRIDE, RATE_MAX, KeyLimits, KeyOverride
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.fields import about, answer_of

_KINDS: Final[tuple[Literal["limit_key", "fairness_key"], ...]] = ("limit_key", "fairness_key")


class KeyBody(Struct, forbid_unknown_fields=True):
    """Names one limit key. The key is not in the path, which logs record."""

    limit_key: fields.GroupKey


class KeyLimitsBody(KeyBody, forbid_unknown_fields=True):
    """Both limits of one limit key. For one that is omitted or null, the queue's setting applies. 0 means no limit."""

    max_in_progress: Annotated[int, about(None, 2, ge=0, le=COUNT_MAX)] | None = None
    rate_per_second: Annotated[float, about(None, 5, ge=0, le=RATE_MAX)] | None = None


KeyAnswer = answer_of(models.Key)
KeysAnswer = answer_of(models.Keys)
KeyOverrideAnswer = answer_of(models.KeyOverride)

decode_keys = msgspec.msgpack.Decoder(Refusal | KeysFound).decode


def limits_of(body: KeyLimitsBody) -> KeyLimits:
    """Convert the limits in a request."""
    rate = body.rate_per_second
    return KeyLimits(body.max_in_progress, None if rate is None else fields.thousandths(rate, "/rate_per_second"))


def override_json(state: QueueState, limit_key: str) -> bytes:
    """What is set for one limit key of a queue."""
    override = state.settings.key_overrides.get(limit_key, NO_OVERRIDE)
    return msgspec.json.encode(KeyOverrideAnswer(limit_key, *_shown(override)))


def keys_json(found: KeysFound) -> bytes:
    """The busiest keys of a queue."""
    return msgspec.json.encode(KeysAnswer(tuple([_key(row, found.now_ms) for row in found.keys]), found.is_partial))


def _key(row: KeyState, now_ms: int) -> models.Key:
    kinds = tuple(compress(_KINDS, (row.is_limit_key, row.is_fairness_key)))
    age_s = fields.shown_seconds(now_ms - row.ready_ms) if row.ready_ms else None
    is_paused, most, rate = _shown(row.override)
    return KeyAnswer(
        key=row.key,
        kinds=kinds,
        in_progress=row.in_progress,
        queued=row.queued,
        failing=row.failing,
        oldest_age_seconds=age_s,
        paused=is_paused,
        max_in_progress=most,
        rate_per_second=rate,
    )


def _shown(override: KeyOverride) -> tuple[bool, int | None, float | None]:
    rate_milli = override.limits.rate_milli
    return override.paused, override.limits.max_in_progress, None if rate_milli is None else rate_milli / 1_000
