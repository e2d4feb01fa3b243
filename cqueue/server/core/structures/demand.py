"""`Demand`: running totals of a queue's jobs, from which `state.runnable` counts without visiting any job."""

from typing import Final

from msgspec import Struct

from cqueue.server.core.structures.sharded import Counts, Sharded
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import GroupKeys, Job

INTERVAL_MS: Final = 10_000
"""SCHEDULED jobs are counted by intervals of this length, in which they are due."""


class Share(Struct, gc=False):
    """The QUEUED, IN_PROGRESS and SCHEDULED jobs of one queue that name the same shared limit.

    jobs, units: the number of all these jobs, and the sum of their weights.
    scheduled, scheduled_units: the same for the SCHEDULED jobs among them.
    """

    jobs: int = 0
    units: int = 0
    leased: int = 0
    scheduled: int = 0
    scheduled_units: int = 0

    @property
    def weight(self) -> int:
        """The mean weight of the jobs that are ready or run, or else of the SCHEDULED jobs."""
        present = self.jobs - self.scheduled
        return (self.units - self.scheduled_units) // present if present else self.units // self.jobs


class Demand:
    """When the SCHEDULED jobs of a queue are due, and which shared limits its jobs name.

    Attributes:
        shares: {name of a shared limit: the jobs that name it}.
        due: {interval: number of jobs}, and {(interval, name of a shared limit): how many of them name the limit}.
        throttled: the ids of the SCHEDULED jobs that wait because they were throttled repeatedly.
        parked: the ids of the parked jobs, which are SCHEDULED or QUEUED.
        ordered_retries: the ids of the SCHEDULED jobs that hold an order key and may have failed many times.
        suspects: by `Job.suspect_round`, the number of SCHEDULED, QUEUED and leased jobs with `lost_leases`.
        scheduled_suspects: the same for the SCHEDULED jobs among them.
        put_off: the ids of the SCHEDULED suspects.
    """

    __slots__ = ("due", "ordered_retries", "parked", "put_off", "scheduled_suspects", "shares", "suspects", "throttled")

    def __init__(self) -> None:
        self.shares: Sharded[str, Share] = Sharded()
        self.due: Counts[int | tuple[int, str]] = Counts()
        self.throttled: set[int] = set()
        self.parked: set[int] = set()
        self.ordered_retries: set[int] = set()
        self.suspects = [0] * (len(constants.SUSPECT_SPANS_MS) + 1)
        self.scheduled_suspects = self.suspects.copy()
        self.put_off: set[int] = set()

    def count_scheduled(self, job: Job, sign: int) -> None:
        """Add a SCHEDULED job (`sign` 1), or subtract it (`sign` -1) before its due time or its keys change."""
        interval, group_keys = job.due_ms // INTERVAL_MS, job.group_keys
        self.due.change(interval, sign)
        if job.details is not None and job.details.throttles > 1:
            (self.throttled.add if sign > 0 else self.throttled.discard)(job.id)
        if job.details is not None and job.details.parking is not None:
            self.count_parked(job, sign)
        if job.details is not None and job.details.lost_leases:
            self.suspects[job.suspect_round] += sign
            self.scheduled_suspects[job.suspect_round] += sign
            if job.suspect_round:
                (self.put_off.add if sign > 0 else self.put_off.discard)(job.id)
        if sign < 0:
            self.ordered_retries.discard(job.id)
        elif job.lease_token and job.order_key:
            is_retrying = job.attempt >= constants.RETRYING_ATTEMPTS or job.has_step_errors
            if is_retrying:
                self.ordered_retries.add(job.id)
        if group_keys is not None and group_keys.shared:
            self.due.change((interval, group_keys.shared), sign)
            share = self.count_shared(group_keys, sign)
            share.scheduled += sign
            share.scheduled_units += sign * group_keys.weight

    def count_leased(self, job: Job, sign: int) -> None:
        """Add a leased job (`sign` 1), or subtract it (`sign` -1). Only jobs with `lost_leases` need this."""
        if job.details is not None and job.details.lost_leases:
            self.suspects[job.suspect_round] += sign

    def count_parked(self, job: Job, sign: int) -> None:
        """Add a parked job (`sign` 1), or subtract it (`sign` -1)."""
        (self.parked.add if sign > 0 else self.parked.discard)(job.id)

    def count_shared(self, group_keys: GroupKeys, sign: int) -> Share:
        """Add a job with a shared limit (`sign` 1), or subtract it (`sign` -1)."""
        share = self.shares.get(group_keys.shared)
        if share is None:
            share = Share()
            self.shares.put(group_keys.shared, share)
        share.jobs += sign
        share.units += sign * group_keys.weight
        if not share.jobs:
            self.shares.remove(group_keys.shared)
        return share
