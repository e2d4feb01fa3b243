"""Requests and responses about quotas, which limit the memory of the queues that match a pattern."""

from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, astuple

from cqueue.client import models
from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import reaches
from cqueue.server.core.types.results import Quotas, QuotaState, Refusal
from cqueue.server.web.schemas.fields import about, answer_of

BYTES_MAX: Final = 2**50


class QuotaBody(Struct, forbid_unknown_fields=True):
    """The size of a quota."""

    max_bytes: Annotated[
        int, about("the bytes of memory that all queues of the quota may use", 2**31, ge=1, le=BYTES_MAX)
    ]


QuotaAnswer = answer_of(models.Quota)
QuotasAnswer = answer_of(models.Quotas)

decode_quotas = msgspec.msgpack.Decoder(Refusal | Quotas).decode


def quotas_json(found: Quotas) -> bytes:
    """All quotas."""
    return msgspec.json.encode(QuotasAnswer(tuple([QuotaAnswer(*astuple(each)) for each in found.quotas])))


def changed_json(found: Quotas, pattern: str, max_bytes: int) -> bytes:
    """The quota that was just set, with warnings. Another admin may have deleted it since."""
    quota = next((each for each in found.quotas if each.pattern == pattern), QuotaState(pattern, max_bytes, 0, 0, 0))
    warnings = tuple(_warnings(found, quota))
    return msgspec.json.encode(QuotaAnswer(**asdict(quota), warnings=warnings))


def _warnings(found: Quotas, quota: QuotaState) -> Iterator[str]:
    kept_bytes = quota.bytes - quota.deletable_bytes
    if kept_bytes > _with_margin(quota.max_bytes):
        yield (
            f"the quota is already exceeded, even with its margin: the queues hold {kept_bytes} bytes that cannot be "
            "deleted. Until usage drops, a job that fails, stores a step or returns a large result becomes DEAD"
        )
    # A quota that lies within another one adds nothing to it.
    patterns = [each.pattern for each in found.quotas]
    outer = [each for each in found.quotas if not reaches(_others(patterns, each.pattern), each.pattern)]
    promised_bytes = sum([_with_margin(each.max_bytes) for each in outer])
    if promised_bytes > found.max_bytes:
        yield (
            f"the quotas with their margins add up to {promised_bytes} bytes, but the cluster holds only "
            f"{found.max_bytes}, so the cluster can fill up before a quota is reached. Lower the quotas, or raise "
            "--max-bytes"
        )


def _others(patterns: list[str], pattern: str) -> tuple[str, ...]:
    """The other patterns that may cover `pattern`: those whose fixed beginning it shares."""
    others = [each for each in patterns if each != pattern]
    return tuple([each for each in others if pattern.startswith(each.partition("*")[0])])


def _with_margin(max_bytes: int) -> int:
    return max_bytes * constants.QUOTA_MARGIN_PERCENT // 100
