"""Records what a version of cqueue does with a log, and compares this version with such a recording.

Fields that were appended to a struct after the recording are not compared, so a new field needs no new recording.
"""

from __future__ import annotations

import lzma
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from cqueue.server.core.snapshots import Snapshot
from cqueue.server.core.state.statistics import StatisticsRecord
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job
from tests.server.core.random_logs import Log
from tools.simulation.mutations import replaced

CHANGED_AFTER: Final = {
    "Snapshot.format": 1,
    "Turns.flows": 2,  # the same fairness keys in another order
    "Refusal.detail": 3,  # some messages were reworded
}
"""The fields that are not compared with the recordings up to a level, because the next release changed them."""


class Step(Struct, array_like=True):
    """A log entry with its results, its changes in the feed, and for some entries the snapshot after it.

    levels, fingerprints: `level_of` and the first byte of `fingerprint` for each operation; None in early versions.
    """

    entry: bytes
    results: Any
    changes: Any
    snapshot: bytes | None
    levels: list[int] | None
    fingerprints: list[bytes] | None


class Recording(Struct):
    """What a version did with one log, under the lowered `constants`."""

    constants: dict[str, int]
    steps: list[Step]


def record(logs: list[Log], variables: Mapping[str, str]) -> list[Recording]:
    """Apply logs in another process. Its environment variables can choose a version, or a hash seed."""
    command = [sys.executable, str(Path(__file__).with_name("apply_logs.py"))]
    output = subprocess.check_output(command, input=encode(logs), env={**os.environ, **variables})
    return decode(output, type=list[Recording])


def file_of(level: int) -> Path:
    """The file with the recordings of the release with this feature level."""
    return Path(__file__).with_name("recorded") / f"{level}.msgpack.xz"


@cache
def recorded_by(level: int) -> list[Recording]:
    """The stored recordings of the release with this feature level."""
    return decode(lzma.decompress(file_of(level).read_bytes()), type=list[Recording])


def replay(recording: Recording, level: int, *, restores: bool = False) -> list[str]:
    """Apply the log that the release `level` has recorded. Returns the differences at the first entry that has any.

    restores: after each snapshot, continue with a state machine that is restored from the snapshot.
    """
    machine = StateMachine()
    with replaced(constants, **recording.constants):
        for index, step in enumerate(recording.steps, 1):
            machine.keep_feed(10_000)
            found = [
                *differences(machine.apply(index, step.entry).results, step.results, level, "results"),
                *differences(list(machine.state.feed._after((0, 0))), step.changes, level, "feed"),
            ]
            if step.snapshot is not None:
                found += _snapshot_differences(machine.snapshot(), step.snapshot, level)
                machine = StateMachine.restore(machine.snapshot()) if restores else machine
            if found:
                return [f"entry {index}: {difference}" for difference in found]
    return []


def _snapshot_differences(data: bytes, recorded: bytes, level: int) -> Iterator[str]:
    snapshot = decode(data, type=Snapshot)
    statistics = snapshot.statistics and decode(snapshot.statistics, type=StatisticsRecord)
    whole = replace(snapshot, jobs=decode(snapshot.jobs, type=list[Job]), statistics=statistics)
    return differences(whole, decode(recorded), level, "snapshot")


def recorded_fields(struct: Struct, recorded: list[Any]) -> dict[str, Any]:
    """The values of a recorded array by the names of the struct's fields. Later fields are missing."""
    has_tag = struct.__struct_config__.tag is not None
    return dict(zip(struct.__struct_fields__, recorded[has_tag:], strict=False))


def differences(actual: Any, recorded: Any, level: int, where: str) -> Iterator[str]:
    """The parts in which a value differs from its msgpack, which the release `level` has written."""
    if isinstance(actual, Struct) and isinstance(recorded, bytes):
        recorded = decode(recorded)
    if encode(actual) == encode(recorded):
        return
    if isinstance(actual, Struct) and _is_earlier_form(actual, recorded):
        for name, value in recorded_fields(actual, recorded).items():
            field = f"{type(actual).__name__}.{name}"
            # The detail of a refusal may be reworded, unless a receipt has made it a part of the state.
            is_wording = field == "Refusal.detail" and where.startswith("results")
            if level > CHANGED_AFTER.get(field, 0) and not is_wording:
                yield from differences(getattr(actual, name), value, level, f"{where} {field}")
    elif isinstance(actual, list | tuple) and isinstance(recorded, list) and len(actual) == len(recorded):
        for at, pair in enumerate(zip(actual, recorded, strict=True)):
            yield from differences(*pair, level, f"{where}[{at}]")
    elif isinstance(actual, dict) and isinstance(recorded, dict):
        for key in actual | recorded:  # A counter that the release did not have has to be 0.
            yield from differences(actual.get(key), recorded.get(key, 0), level, f"{where}[{key!r}]")
    else:
        yield f"{where} is {actual!r}, but was {recorded!r}"


def _is_earlier_form(struct: Struct, recorded: Any) -> bool:
    tag = [] if struct.__struct_config__.tag is None else [struct.__struct_config__.tag]
    is_same_kind = isinstance(recorded, list) and recorded[: len(tag)] == tag
    return is_same_kind and len(recorded) <= len(tag) + len(struct.__struct_fields__)
