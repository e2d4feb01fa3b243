"""Gives the holders of leases time to renew them after an outage, in which no request could be served.

When a leader returns, no lease expires for as long as there was none, up to `limits.GRACE_MS_MAX` or the lease's own
length. That limit is for all outages together until the holder extends the lease, so that frequent elections cannot
keep the lease of a dead consumer alive.

An outage changes no job. Only when a lease would expire during the grace period is its end moved instead.
"""

from __future__ import annotations

from msgspec import Struct

from cqueue.core import limits
from cqueue.core.jobs import Job
from cqueue.core.operations import Outage


class Grace(Struct, array_like=True):
    """The grace period after the last outage, from `begins_ms` to `ends_ms` in log time.

    allowed_ms: {job id: by how much outages may still prolong its lease}, for the leases whose end has moved since the
    hand-out. For any other lease, the job's own fields tell the length.
    """

    begins_ms: int = 0
    ends_ms: int = 0
    allowed_ms: dict[int, int] = {}

    def begin(self, outage: Outage, last_entry_ms: int) -> None:
        """Begin the grace period after an outage, which cannot have begun before the last log entry."""
        length_ms = min(outage.length_ms, outage.ended_ms - last_entry_ms, limits.GRACE_MS_MAX)
        if length_ms > 0:
            self.begins_ms, self.ends_ms = outage.ended_ms, max(self.ends_ms, outage.ended_ms + length_ms)

    def prolong(self, job: Job, now_ms: int) -> int:
        """Grant more time to a lease that has run out. Returns its new end, or 0 if the lease has to expire."""
        allowed_ms = min(self.allowed_ms.get(job.id, job.due_ms - job.started_ms), limits.GRACE_MS_MAX)
        ends_ms = min(self.ends_ms, self.begins_ms + allowed_ms)
        if ends_ms <= now_ms:
            return 0
        self.allowed_ms[job.id] = allowed_ms - (ends_ms - now_ms)
        return ends_ms
