"""`KeptCalls`: holds the calls of an app in memory while no node responds, and sends them when a node is back."""

from __future__ import annotations

import atexit
import os
import threading
import time
from itertools import groupby
from operator import attrgetter
from typing import Final

from cqueue import logs
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.values.values import encode
from cqueue.errors import CqueueError
from cqueue.tasks.unsent import Unsent, send

log = logs.of(__name__)

KEEP_S_MAX: Final = 600
"""For this time, nodes remember the idempotency key of a request whose response was lost."""
BYTES_MAX: Final = 32 * 1024 * 1024
CALL_BYTES: Final = 1_000
"""The bytes counted for a call, beside its arguments."""
PAUSE_S: Final = 0.5
EXIT_S: Final = 5.0
"""How long a process that exits waits for its calls to be sent."""


class KeptCalls:
    """The calls of one app and one process, each kept for up to `keep_s`. A thread sends them in their order."""

    def __init__(self, keep_s: float) -> None:
        self._keep_s, self._pid = keep_s, os.getpid()
        self._calls: dict[Unsent, tuple[float, int]] = {}
        """When each call is given up, and its bytes."""
        self._bytes = 0
        self._changed = threading.Condition()
        self.is_sending = False
        """Whether calls wait here. New calls then join them at once, and so neither wait nor overtake."""

    def add(self, calls: list[Unsent]) -> None:
        """Keep these calls, and give up those for which there is no capacity."""
        with self._changed:
            for _, whole in groupby(calls, attrgetter("whole")):
                self._keep(list(whole))
            if self._calls and not self.is_sending:
                threading.Thread(target=self._run, name="cqueue-kept-calls", daemon=True).start()
                self.is_sending = True
                atexit.register(self._flush)
                log.warning("calls_kept", seconds=self._keep_s)

    def _keep(self, calls: list[Unsent]) -> None:
        """Keep all of these calls, or none."""
        sizes = [sum(CALL_BYTES + len(encode(job.get("payload"))) for job in call.jobs) for call in calls]
        fits = self._bytes + sum(sizes) <= BYTES_MAX
        for call, size in zip(calls, sizes, strict=True):
            if fits:
                call.why_no_id = "no node has responded, so the call is buffered until a node is back"
                self._calls[call] = time.monotonic() + self._keep_s, size
                self._bytes += size
            else:
                _give_up(call, f"the buffer for unsent task calls is full ({BYTES_MAX >> 20} MiB)")

    def _run(self) -> None:
        while calls := self._waiting():
            try:
                send(calls, are_kept=True)
            except Exception as error:  # noqa: BLE001 - no caller could handle it, and the calls have to expire
                code = error.code if isinstance(error, CqueueError) else type(error).__name__
                log.warning("sending_failed", code=code, error=str(error))
            if calls[-1].added is None:
                time.sleep(PAUSE_S)

    def _waiting(self) -> list[Unsent]:
        """Forget the calls that were sent, refused or kept for too long, and return the others."""
        with self._changed:
            now_s = time.monotonic()
            late = {call.whole for call, (until_s, _) in self._calls.items() if until_s <= now_s}
            for call in list(self._calls):
                if call.is_lost:
                    _give_up(call, call.why_no_id)
                elif call.added is None and call.whole in late:
                    _give_up(call, f"no node has responded within {self._keep_s:g} s")
                if call.is_lost or call.added is not None:
                    self._bytes -= self._calls.pop(call)[1]
            if not self._calls:
                self.is_sending = False
                atexit.unregister(self._flush)
                self._changed.notify_all()
            return list(self._calls)

    def _flush(self) -> None:
        if self._pid == os.getpid():  # a fork inherits the functions of `atexit`
            with self._changed:
                self._changed.wait_for(lambda: not self._calls, EXIT_S)
                for call in [each for each in self._calls if each.added is None]:
                    _give_up(call, "the process exited before a node responded")
                self._calls.clear()


def kept_calls(keep_s: float) -> PerProcess[KeptCalls] | None:
    """The store for the option `keep_unsent_s`, or None for 0. Raises `ValueError` if the time is out of range."""
    if not 0 <= keep_s <= KEEP_S_MAX:
        raise ValueError(f"keep_unsent_s: expected 0 to {KEEP_S_MAX} seconds")
    return PerProcess(lambda: KeptCalls(keep_s)) if keep_s else None


def _give_up(call: Unsent, why: str) -> None:
    call.why_no_id, call.is_lost = why, True
    for job in call.jobs:
        log.error("call_given_up", type=job.get("type"), queue=job.get("queue"), why=why)
