"""Knows where the code of long-running jobs is, for `explain`.

A worker brings the locations with a check-in, and its node passes them on to the other members. They are neither in the
log nor on any disk: a worker sends them again every 40 seconds.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import IN_PROGRESS, Job
from cqueue.server.core.types.operations import reaches
from cqueue.server.core.types.results import Explanation
from cqueue.server.node import ipc
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus

KEPT_S: Final = 60.0
BYTES_MAX: Final = 16 * 1024 * 1024
"""Beyond this size, the oldest locations are forgotten. It is enough for some 10,000 jobs."""
_ENTRY_BYTES: Final = 400
"""What a location takes besides its frames."""

_decode: Final = msgspec.msgpack.Decoder(list[ipc.Located]).decode


class Locations:
    """The newest location of each job, with the time of its arrival, oldest first."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._consensus: Consensus
        self._by_id: OrderedDict[int, tuple[ipc.Located, float]] = OrderedDict()
        self._size_bytes = 0

    def attach(self, consensus: Consensus) -> None:
        """Exchange locations with the members of this consensus."""
        self._consensus = consensus
        consensus.on_message("locations", self._on_message)

    def check_in(self, given: ipc.CheckIn, state: State) -> None:
        """Keep and pass on the locations of the jobs that the caller holds. Others are ignored."""
        held = []
        for each in given.located:
            job = state.jobs.get(each.id)
            if job and _is_about(each, job) and reaches(given.scope, job.queue):
                held.append(each)
        if not held:
            return
        self._keep(held)
        encoded = ipc.encode(held)
        for member, is_linked in self._consensus.peer_states:
            if is_linked:
                self._consensus.send_message(member, "locations", jobs=encoded)

    def _on_message(self, _member: str, message: messages.Locations) -> None:
        self._keep(_decode(message["jobs"]))

    def _keep(self, locations: Iterable[ipc.Located]) -> None:
        now_s = self._clock.monotonic_s()
        for located in locations:
            if located.id in self._by_id:
                self._forget(located.id)
            self._by_id[located.id] = located, now_s
            self._size_bytes += _bytes_of(located)
        self.forget_old(now_s)

    def forget_old(self, now_s: float) -> None:
        """Forget the locations that are too old, or that do not fit."""
        while self._by_id:
            oldest, arrived_s = next(iter(self._by_id.values()))
            if now_s < arrived_s + KEPT_S and self._size_bytes <= BYTES_MAX:
                return
            self._forget(oldest.id)

    def _forget(self, job_id: int) -> None:
        self._size_bytes -= _bytes_of(self._by_id.pop(job_id)[0])

    def explain(self, job: Job, found: Explanation) -> Explanation:
        """Add the location of a job, if there is one of its present run."""
        self.forget_old(self._clock.monotonic_s())
        located, _ = self._by_id.get(job.id, (None, 0.0))
        if located is None or not _is_about(located, job):
            return found
        age_ms = self._consensus.now_ms() - job.started_ms - located.held_ms
        return replace(found, frames=located.frames, frames_age_ms=max(age_ms, 0))


def _is_about(located: ipc.Located, job: Job) -> bool:
    return job.status == IN_PROGRESS and job.lease_token == located.lease_token


def _bytes_of(located: ipc.Located) -> int:
    return _ENTRY_BYTES + len(located.frames.encode())
