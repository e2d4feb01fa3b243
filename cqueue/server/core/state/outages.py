"""Gives the holders of leases time to renew them after an outage, in which no request could be served.

When a leader returns, no lease expires for as long as there was none, up to `constants.GRACE_MS_MAX` or the lease's own
length. Until the holder extends the lease, that limit is for all outages together. It is used up by the time in which
the cluster serves, and by at least `constants.GRACE_USED_MS_MIN` each time. So a node that crashes again during its
start costs no lease, and frequent elections cannot keep the lease of a dead consumer alive.

An outage changes no job. Only when a lease would expire during the grace period is its end moved instead.
"""

from msgspec import Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Outage


class Grace(Struct, array_like=True):
    """The grace period after the last outage, which lasted from `down_ms` to `begins_ms`, up to `ends_ms` in log time.

    allowed_ms: {job id: (by how much outages may prolong its lease, when that was last done or else 0)}, for the leases
    whose end has moved since the hand-out. For any other lease, the job's own fields tell the length.
    """

    begins_ms: int = 0
    ends_ms: int = 0
    allowed_ms: dict[int, tuple[int, int]] = {}
    down_ms: int = 0

    def begin(self, outage: Outage, last_entry_ms: int) -> None:
        """Begin the grace period after an outage, which cannot have begun before the last log entry."""
        length_ms = min(outage.length_ms, outage.ended_ms - last_entry_ms)
        if length_ms > 0:
            # A leader reports no more than the longest grace period, so such an outage may have been longer.
            self.down_ms = outage.ended_ms - length_ms if length_ms < constants.GRACE_MS_MAX else last_entry_ms
            self.begins_ms = outage.ended_ms
            self.ends_ms = max(self.ends_ms, outage.ended_ms + min(length_ms, constants.GRACE_MS_MAX))

    def prolong(self, job: Job, now_ms: int) -> int:
        """Grant more time to a lease that has run out. Returns its new end, or 0 if the lease has to expire."""
        allowed_ms, prolonged_ms = self.allowed_ms.get(job.id, (job.due_ms - job.started_ms, 0))
        allowed_ms = min(allowed_ms, constants.GRACE_MS_MAX)
        if prolonged_ms:
            allowed_ms -= max(min(job.due_ms, self.down_ms) - prolonged_ms, constants.GRACE_USED_MS_MIN)
        ends_ms = min(self.ends_ms, self.begins_ms + allowed_ms)
        if ends_ms <= now_ms:
            return 0
        self.allowed_ms[job.id] = allowed_ms, now_ms
        return ends_ms
