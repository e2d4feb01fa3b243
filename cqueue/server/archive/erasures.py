"""Finds the erasures that a backup folder knows of after a moment, because restores and exports have their jobs."""

from contextlib import suppress

from cqueue.server.archive.folder import DamagedFile, Folder, time_after
from cqueue.server.archive.losses import about, erased_by, erasures_in, first_snapshot
from cqueue.server.archive.moments import Until, Warn, snapshot_numbers
from cqueue.server.core.state.state import State
from cqueue.server.web.schemas.fields import time_text


def warn_of_later(folder: Folder, until: Until, then: State, warn: Warn) -> None:
    """Warn if jobs were erased after the moment `until`, whose state is `then`."""
    ids, last_ms = _erased_after(folder, until, then.next_id)
    if last_ms:
        back = [job_id for job_id in ids if then.jobs.get(job_id)]
        warn(
            f"jobs were erased after that moment, last at {time_text(last_ms)}, and this state may have them."
            f"{_among(back)} Repeat those erasures with their filters before workers start"
        )


def warn_of_exported(folder: Folder, from_ms: int, warn: Warn) -> None:
    """Warn if an export of the jobs that have finished since `from_ms` may have jobs that were erased later."""
    ids, last_ms = _erased_after(folder, Until(from_ms - 1))
    if last_ms:
        warn(f"jobs were erased, last at {time_text(last_ms)}, and this export may have them.{_among(ids)}")


def _among(ids: list[int]) -> str:
    return about(ids, " They include {}, and the jobs that derive from [it|these].") if ids else ""


def _erased_after(folder: Folder, until: Until, next_id_min: int = 0) -> tuple[list[int], int]:
    """The ids that the erasures after a moment name, and the time of the last erasure, or 0. No entry is applied.

    next_id_min: a chain that begins with a lower next id has lost its data, so its ids mean other jobs.
    """
    ids: set[int] = set()
    last_ms = reached_ms = 0
    for chain in folder.chains([], first_snapshot(folder, until)):
        next_id = next_id_min
        if reached_ms:  # an erasure in the gap before this chain has left only its time
            with suppress(DamagedFile):
                erased_ms, next_id = snapshot_numbers(folder.snapshots[chain.number], "erased_ms", "next_id")
                last_ms = max(last_ms, erased_ms if erased_ms > reached_ms else 0)
        reached_ms = chain.start.time_ms
        for entry in chain.entries():
            reached_ms = time_after(entry, reached_ms)
            if erasures_in(entry) and not until.includes(entry.index, time_ms := time_after(entry, 0)):
                ids.update(erased_by(entry) if next_id >= next_id_min else ())
                last_ms = max(last_ms, time_ms)
    return sorted(ids), last_ms
