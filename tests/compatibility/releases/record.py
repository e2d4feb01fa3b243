"""A program that lets each release that has no recordings yet apply some random logs."""

from __future__ import annotations

import lzma
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec.msgpack import encode

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST
from tests.compatibility.releases.recordings import file_of, record
from tests.server.core.random_logs import random_log
from tools.releases import export, previous, variables_of

ENTRIES: Final = 200
SEEDS: Final = range(1, 7)
"""The seeds of a level's logs. One more log rises through all levels.

Since 0.6, a rewind to the step `s` renames an earlier step `s#2` to `s`, also in entries of 0.5, which did not do that.
So some logs of level 5 would not replay equally.
"""


def main() -> None:
    """Write the missing files."""
    for level in [level for level in range(LEVEL_FIRST, LEVEL) if not file_of(level).exists()]:
        logs = [random_log(seed, [level], ENTRIES, level) for seed in SEEDS]
        logs.append(random_log(0, range(LEVEL_FIRST, level + 1), ENTRIES, level))
        with TemporaryDirectory() as directory:
            release = export(previous(level + 1), Path(directory))
            file_of(level).write_bytes(lzma.compress(encode(record(logs, variables_of(release)))))


if __name__ == "__main__":
    main()
