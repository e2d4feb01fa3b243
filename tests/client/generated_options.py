"""Generates the options of new jobs, near the limits of what a node accepts, and gives the node's verdict."""

from random import Random

from cqueue import Refused
from cqueue.server.web.schemas import enqueue
from tests.support import SEED

LIMITS = (0, 100, 1_000, 86_400, 31_622_400, 10**9)
NUMBERS = [-1, 0.0009, 0.001, 0.5, 0.9996, 5.0, 2.0**53, 10**20, *LIMITS, *(limit + 1 for limit in LIMITS)]
TEXTS = ["", " ", "a b", "a\n", "a\xa0", "\u200d", "\ue000", "a/b", "a:b", "$a", "a$", ".", "..", "...", "5"]
TEXTS += [letter * count for letter in "a😀" for count in (128, 129, 255, 256, 257)]
TEXTS += ["fixed", "run", "queued", "constructor"]
ANY = [*NUMBERS, *TEXTS, True, False, None, [], [1], {}]
BACKOFFS = [{name: each} for name in ("kind", "seconds", "cap_seconds", "jitter", "delay") for each in ANY]
BACKOFFS += [{"seconds": 5, "cap_seconds": cap} for cap in (4, 5)]
TEXT = {"data_type": "String", "value": "a"}
SPECIAL = {
    "backoff": BACKOFFS,
    "cleanup_backoff": BACKOFFS,
    "run_at": [
        f"{day}{time}{zone}"
        for day in ("2028-02-29", "2027-02-29", "0000-01-01", "0001-01-01", "9998-12-31", "9999-01-01")
        for time in ("T00:00:00", " 23:59:59.999999", "t24:00:00", "T10:00:60", "T10:00")
        for zone in ("", "Z", "z", "+02:00", "-0200", "+02", "+24:00")
    ],
    "tags": [
        *({"a": each} for each in ANY),
        *({each: "a"} for each in TEXTS),
        *({f"t{at}": "" for at in range(count)} for count in (16, 17)),
    ],
    "attributes": [
        *({"a": each} for each in [*ANY, {"value": "a"}, TEXT | {"other": 1}]),
        *({each: TEXT} for each in TEXTS),
        *({f"a{at}": TEXT for at in range(count)} for count in (50, 51)),
        *(
            {"a": {"data_type": kind, "value": value}}
            for kind in ("String", "Number", "Number.price", "Number.", "Binary", "String.\t", "Text")
            for value in ("", "1e3", "-.5", "1\n", "YQ==", "YQ=", "YWI=", "YWJj", "=", 1)
        ),
    ],
    "depends_on": [*([each] for each in ANY), *([{"position": each}] for each in ANY), [1] * 1_000, [1] * 1_001],
}
NEEDED = {
    "limit_weight": {"shared_limit": "a"},
    "on_parent_failure": {"depends_on": [1]},
    "unique_max_wait_seconds": {"unique_replace": True},
}
NAMES = [name for name in enqueue.EnqueueBody.__struct_encode_fields__ if name != "payload"]


def is_accepted(body):
    """Whether a node accepts this body of an enqueue."""
    try:
        enqueue.operation_of(body)
    except Refused:
        return False
    return True


def values_of(name):
    return [*ANY, *SPECIAL.get(name, ())]


def with_needed(name, value):
    """An option with the other options that it requires."""
    return {"unique_key": "a", **NEEDED.get(name, {}), name: value}


def generated(names, encode):
    """Yield each value of each option, and then random combinations of values that are valid by themselves."""
    valid = {}
    for name in names:
        for value in values_of(name):
            yield with_needed(name, value)
            if is_accepted(encode(with_needed(name, value))):
                valid.setdefault(name, []).append(value)
    random = Random(SEED)  # noqa: S311 - no secret
    for _ in range(2_000):
        yield {name: random.choice(valid[name]) for name in random.sample(sorted(valid), random.randint(1, 10))}
