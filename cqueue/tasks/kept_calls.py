"""`KeptCalls`: holds the calls of an app in memory while no node responds, and sends them when a node is back.

A request that got no response may still have arrived. To avoid duplicates, that request is repeated unchanged, so all
of its calls are sent or dropped together.
"""

import atexit
import os
import threading
import time
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

from cqueue import logs
from cqueue.client.clusters import IDS_EACH, look_up_all
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.values.values import encode
from cqueue.errors import CqueueError
from cqueue.tasks.calls import WaitingHandle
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
UNSORTED: Final = -1
"""The waitlist of the calls whose cluster is not known. With a single cluster, that is the only waitlist."""


class KeptCalls:
    """The calls of one app and one process, each kept for up to `keep_s`.

    Each cluster has a waitlist of calls, and each waitlist has a thread that sends its calls in their order.
    """

    def __init__(self, keep_s: float) -> None:
        self._keep_s, self._pid = keep_s, os.getpid()
        self._waitlists: dict[int, dict[Unsent, tuple[float, int]]] = {}
        """By the number of the cluster: when each call is given up, and its bytes."""
        self._homes: dict[str, int] = {}
        """The number of each queue's cluster, as far as a node has named it during this outage."""
        self._bytes = 0
        self._changed = threading.Condition()

    @property
    def is_sending(self) -> bool:
        """Whether calls wait here."""
        return bool(self._waitlists)

    def hold_back(self, calls: list[Unsent]) -> list[Unsent]:
        """Keep the calls that would overtake the kept calls of their cluster, and return the others."""
        if not self._waitlists:
            return calls
        with self._changed:
            numbers = {call: self._cluster_of(call) for call in calls}
            if UNSORTED in self._waitlists or UNSORTED in numbers.values():
                self._keep(calls, UNSORTED)
                return []
            rest = []
            for call, number in numbers.items():
                if number in self._waitlists:
                    self._keep([call], number)
                else:
                    rest.append(call)
            return rest

    def add(self, calls: list[Unsent]) -> None:
        """Keep these calls, and give up those for which there is no capacity."""
        with self._changed:
            self._keep(calls, UNSORTED)

    def _keep(self, calls: list[Unsent], number: int) -> None:
        for whole in _wholes(calls):
            sizes = list(map(_bytes_of, whole))
            fits = self._bytes + sum(sizes) <= BYTES_MAX
            for call, size in zip(whole, sizes, strict=True):
                if fits:
                    call.why_no_id = "no node has responded, so the call is buffered until a node is back"
                    self._waitlist(number)[call] = time.monotonic() + self._keep_s, size
                    self._bytes += size
                else:
                    _give_up(call, f"the buffer for unsent task calls is full ({BYTES_MAX >> 20} MiB)")

    def _waitlist(self, number: int) -> dict[Unsent, tuple[float, int]]:
        """Return a waitlist. A new waitlist gets its thread, which begins when the caller has released the lock."""
        if number not in self._waitlists:
            threading.Thread(target=self._run, args=[number], name="cqueue-kept-calls", daemon=True).start()
            if not self._waitlists:
                atexit.register(self._flush)
                log.warning("calls_kept", seconds=self._keep_s)
        return self._waitlists.setdefault(number, {})

    def _run(self, number: int) -> None:
        while calls := self._waiting(number):
            try:
                if number == UNSORTED and self._sort(calls):
                    continue
                # Beside other waitlists, unsorted calls could overtake sorted ones.
                if number != UNSORTED or len(self._waitlists) == 1:
                    send(calls, are_kept=True)
            except Exception as error:  # noqa: BLE001 - no caller could handle it, and the calls have to expire
                code = error.code if isinstance(error, CqueueError) else type(error).__name__
                log.warning("sending_failed", code=code, error=str(error))
            if calls[-1].added is None:
                time.sleep(PAUSE_S)

    def _sort(self, calls: list[Unsent]) -> bool:
        """Move unsorted calls to the waitlists of their clusters. Returns False if no node names these clusters."""
        queues = {queue for call in calls for queue in call.queues}
        with suppress(CqueueError):
            for found in map(calls[0].sender.client.run, look_up_all(queues - self._homes.keys())):
                self._homes.update({queue: found.numbers[home] for queue, home in found.homes.items()})
        if not queues <= self._homes.keys():
            return False
        with self._changed:
            for whole in _wholes(calls):
                numbers = list(map(self._cluster_of, whole))
                spans_clusters = len(set(numbers)) > 1
                for call, number in zip(whole, numbers, strict=True):
                    if spans_clusters:  # No node accepts such a request, so it has not arrived.
                        call.in_doubt = None
                    self._waitlist(number)[call] = self._waitlists[UNSORTED].pop(call)
        return True

    def _cluster_of(self, call: Unsent) -> int:
        """The number of the cluster that stores a call: that of its dependencies, or else the home of its queue."""
        parents: list[Any] = [parent for job in call.jobs for parent in job.get("depends_on", ())]
        for parent in parents:
            earlier = parent.unsent if isinstance(parent, WaitingHandle) else None
            for number, waitlist in self._waitlists.items():
                if earlier in waitlist:
                    return number
            # The id of a handle may need a request, which must not be sent under the lock.
            sent = parent if earlier is None else next(iter(earlier.added or ()), None)
            if isinstance(job_id := getattr(sent, "id", sent), int):
                return job_id // IDS_EACH
        return self._homes.get(call.queues[0], UNSORTED)

    def _waiting(self, number: int) -> list[Unsent]:
        """Forget the calls of a waitlist that were sent, refused or kept for too long, and return the others."""
        with self._changed:
            waitlist, now_s = self._waitlists[number], time.monotonic()
            late = {call.whole for call, (until_s, _) in waitlist.items() if until_s <= now_s}
            for call in list(waitlist):
                if call.is_lost:
                    _give_up(call, call.why_no_id)
                elif call.added is None and call.whole in late:
                    _give_up(call, f"no node has responded within {self._keep_s:g} s")
                if call.is_lost or call.added is not None:
                    self._bytes -= waitlist.pop(call)[1]
            if not waitlist:
                del self._waitlists[number]
            if not self._waitlists:
                self._homes.clear()
                atexit.unregister(self._flush)
                self._changed.notify_all()
            return list(waitlist)

    def _flush(self) -> None:
        if self._pid == os.getpid():  # a fork inherits the functions of `atexit`
            with self._changed:
                self._changed.wait_for(lambda: not self._waitlists, EXIT_S)
                for waitlist in self._waitlists.values():
                    for call in [each for each in waitlist if each.added is None]:
                        _give_up(call, "the process exited before a node responded")
                    waitlist.clear()


def _bytes_of(call: Unsent) -> int:
    message_bytes = 0 if call.message is None else call.message.size_bytes
    return message_bytes + sum(CALL_BYTES + len(encode(job.get("payload"))) for job in call.jobs)


def _wholes(calls: list[Unsent]) -> list[list[Unsent]]:
    """Group the calls that are kept or given up only together."""
    return [list(whole) for _, whole in groupby(calls, attrgetter("whole"))]


def kept_calls(keep_s: float) -> PerProcess[KeptCalls] | None:
    """The store for the option `keep_unsent_s`, or None for 0. Raises `ValueError` if the time is out of range."""
    if not 0 <= keep_s <= KEEP_S_MAX:
        raise ValueError(f"keep_unsent_s: expected 0 to {KEEP_S_MAX} seconds")
    return PerProcess(lambda: KeptCalls(keep_s)) if keep_s else None


def _give_up(call: Unsent, why: str) -> None:
    call.why_no_id, call.is_lost = why, True
    for job in call.jobs:
        log.error("call_given_up", type=job.get("type"), queue=job.get("queue"), why=why)
