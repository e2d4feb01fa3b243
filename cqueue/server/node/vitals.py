"""What the processes of one node record about their own health: recurring errors, hangs, and expiring credentials.

The records are in shared memory, because a process that hangs or keeps dying cannot send a message. They have no locks,
which such a process could hold: if two processes write at once, one occurrence of an error may go uncounted.
"""

import mmap
import struct
import time
from math import inf
from typing import Final

REPEATS: Final = 3
REPEATS_WITHIN_S: Final = 3_600.0
"""An error recurs if it was logged `REPEATS` times within this time."""
QUIET_S_MIN: Final = 30.0
"""An error is over after this time without it, or after as long as its last `REPEATS` occurrences took, if longer."""
ERRORS_MAX: Final = 32
"""For how many kinds of errors the times are kept. Beyond this number, the error that was quiet longest is dropped."""
WEB_SILENT_S_MAX: Final = 10.0
"""How long all web processes may miss their heartbeats. This is longer than they may take to shut down."""
EXPIRIES_MAX: Final = 16
"""How many expiries are kept. Beyond this number, the oldest note is dropped."""
EXPIRY_KEPT_S: Final = 3.0
"""An expiry is over when no process has noted it for this time."""

_EXPIRY_BYTES: Final = 400
_EXPIRY: Final = struct.Struct(f"{_EXPIRY_BYTES}sd")
"""The code of a problem, a space and a text; and until when that holds, on the monotonic clock."""
_NAME_BYTES: Final = 40
_ALIVE: Final = struct.Struct("d")
_ERROR: Final = struct.Struct(f"{_NAME_BYTES}s{REPEATS}d")
"""The name of an error's event, and its last times on the monotonic clock, oldest first; 0 where there is none."""


class Vitals:
    """The records of one node. Processes that are forked later share them."""

    def __init__(self) -> None:
        self._alive = mmap.mmap(-1, _ALIVE.size)
        self._web_beat = mmap.mmap(-1, _ALIVE.size)
        self._errors = mmap.mmap(-1, ERRORS_MAX * _ERROR.size)
        self._expiries = mmap.mmap(-1, EXPIRIES_MAX * _EXPIRY.size)
        self.vouch_for_replica(inf)  # it may take long to read its data

    def vouch_for_replica(self, seconds: float) -> None:
        """Let the replica count as running for so many seconds from now."""
        _ALIVE.pack_into(self._alive, 0, time.monotonic() + seconds)

    @property
    def is_replica_hung(self) -> bool:
        """Whether the time for which the replica counts as running is over; see `cqueue.server.replica.watchdog`."""
        return bool(_ALIVE.unpack_from(self._alive)[0] < time.monotonic())

    def note_web_heartbeat(self) -> None:
        """Record that the event loop of a web process runs."""
        _ALIVE.pack_into(self._web_beat, 0, time.monotonic())

    @property
    def is_web_hung(self) -> bool:
        """Whether the node has served requests before, but none of its web processes runs now."""
        return bool(0 < _ALIVE.unpack_from(self._web_beat)[0] < time.monotonic() - WEB_SILENT_S_MAX)

    def note_error(self, event: str) -> None:
        """Record that a process has logged this error."""
        name = event.encode()[:_NAME_BYTES].ljust(_NAME_BYTES, b"\0")
        errors = list(_ERROR.iter_unpack(self._errors))
        slot = min(range(ERRORS_MAX), key=lambda at: (errors[at][0] != name, errors[at][-1]))
        earlier_s = errors[slot][2:] if errors[slot][0] == name else (0.0,) * (REPEATS - 1)
        _ERROR.pack_into(self._errors, slot * _ERROR.size, name, *earlier_s, time.monotonic())

    def recurring_errors(self) -> list[str]:
        """The events of the errors that recur, in alphabetical order."""
        now_s, found = time.monotonic(), []
        for name, first_s, *_, last_s in _ERROR.iter_unpack(self._errors):
            if first_s and last_s - first_s <= REPEATS_WITHIN_S and now_s - last_s < max(QUIET_S_MIN, last_s - first_s):
                found.append(name.rstrip(b"\0").decode(errors="replace"))
        return sorted(found)

    def note_expiry(self, code: str, text: str) -> None:
        """Record for a few seconds that a credential has the problem `code` of the status."""
        note = f"{code} {text}".encode()[:_EXPIRY_BYTES].ljust(_EXPIRY_BYTES, b"\0")
        notes = list(_EXPIRY.iter_unpack(self._expiries))
        slot = min(range(EXPIRIES_MAX), key=lambda at: (notes[at][0] != note, notes[at][1]))
        # `pack_into` would first clear the slot, while another process may read it.
        start = slot * _EXPIRY.size
        self._expiries[start : start + _EXPIRY.size] = _EXPIRY.pack(note, time.monotonic() + EXPIRY_KEPT_S)

    def expiries(self) -> dict[str, str]:
        """The expiries that were noted just now, as {code: their texts}."""
        notes = {note for note, until_s in _EXPIRY.iter_unpack(self._expiries) if until_s > time.monotonic()}
        texts: dict[str, list[str]] = {}
        for note in sorted(notes):
            code, _, text = note.rstrip(b"\0").decode(errors="replace").partition(" ")
            texts.setdefault(code, []).append(text)
        return {code: "; ".join(each) for code, each in texts.items()}


of_node = Vitals()
"""The records of the node to which this process belongs. The supervisor replaces them before it starts its children."""
