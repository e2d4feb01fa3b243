"""A program that applies logs with whichever version of cqueue Python finds. `recordings.record` starts it.

It reads an array of `Log` from stdin, and writes an array of `Recording` to stdout, both as msgpack.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from typing import Any
from unittest.mock import patch

from msgspec import Raw
from msgspec.msgpack import decode, encode

SNAPSHOT_EVERY = 50
CORE = "cqueue.server.core" if find_spec("cqueue.server") else "cqueue.core"


def first_of(*names: str) -> Any:
    """A module of the core that has had several names, the oldest name first."""
    for name in names[:-1]:
        with suppress(ModuleNotFoundError):
            return import_module(f"{CORE}.{name}")
    return import_module(f"{CORE}.{names[-1]}")


def apply(lowered: dict[str, int], entries: list[bytes]) -> dict[str, Any]:
    """Apply one log, after this version has encoded its operations anew."""
    machine = first_of("machine", "state_machine").StateMachine()
    log_entry, constants = first_of("entry", "log_entry", "types.log_entry"), first_of("limits", "types.constants")
    levels = first_of("levels", "feature_level", "types.feature_level")
    lowered = {name: value for name, value in lowered.items() if hasattr(constants, name)}
    steps = []
    with patch.dict(vars(constants), lowered):
        for index, given in enumerate(entries, 1):
            _, *batch, operations = log_entry.decode(given)
            entry = given[:9] + log_entry.encode(*batch, list(map(encode, operations)))[9:]  # with format and time
            machine.keep_feed(10_000)
            results = Raw(encode(machine.apply(index, entry).results))
            feed = machine.feed if hasattr(machine, "feed") else machine.state.feed
            snapshot = None if index % SNAPSHOT_EVERY else machine.snapshot()
            plain = [each.operation if hasattr(each, "fingerprint") else each for each in operations]
            hashes = [levels.fingerprint(each)[:1] for each in plain] if hasattr(levels, "fingerprint") else None
            needed = list(map(levels.level_of, operations)) if hasattr(levels, "level_of") else None
            steps.append((entry, results, list(feed._after((0, 0))), snapshot, needed, hashes))
    return {"constants": lowered, "steps": steps}


if __name__ == "__main__":
    sys.stdout.buffer.write(encode([apply(*log) for log in decode(sys.stdin.buffer.read())]))
