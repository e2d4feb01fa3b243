"""The records of the simulator's naive model of the queue, and how to find them. `state` changes them."""

from __future__ import annotations

from msgspec.structs import asdict

from cqueue.server.core.structures.waiting_lines import LimitId, Selector
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL_FIRST, V0_4, V0_5
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.core.types.tag_hashes import TagHashes
from tools.simulation.model.costs import Balance
from tools.simulation.model.jobs import (
    Record,
    awaits_first_consumer,
)


class Records:
    """All records of the model: jobs, queues, unique keys in use, schedules and shared limits, in plain lists.

    Jobs are ordered by id, schedules and limits by creation. A queue is listed while it has jobs or settings.

    index, now_ms: the index and time of the last log entry.
    rules: the feature level (version of the behaviour) that applies to that entry.
    deleted: jobs that the last entry both finished and deleted.
    surplus: the queue of each job that the current entry has finished beyond `retention_jobs`.
    notifications: finished and redriven jobs whose dependent jobs have not been notified yet.
    examined, notified: how many dependent jobs the last entry examined and notified.
    set_aside, called: how many jobs the dequeues of the last entry set aside, and how many waiters that entry called.
    planned: (action, child id) for each action that a change of a parent job still has to apply to a child.
    erasing: the jobs that an erasure has yet to delete, with its tags. erased_index: the last entry that erased.
    erased_children: the erased jobs that a parent needed. shared_tags: by job, the tags in which duplicates differed.
    erased_ids: the ids of the last jobs that were erased.
    outages: (end, length) of each time in which the cluster served no requests, in ms.
    down_ms: when the last of these outages began.
    quotas: {pattern: the most bytes of the queues that match it}.
    families: {pattern of a quota: the job whose family has last added children in its margin}.
    roots: from level 8 on, {id of a family's root: its bytes in each quota, and what it lacks}, oldest first.
    waiters, missed: the consumers in the lines of limits, and the turn that each has missed last.
    brief: {consumer: the limit at which its turns are brief, and until when}.
    exceeded: the patterns of the quotas that were exceeded when the last entry began.
    deliveries: for each dequeue key, the answers that the client has not confirmed yet.
    ended_orders: the (queue, order key) of jobs that ended, whose next job has not been started yet.
    """

    def __init__(self) -> None:
        self.index = self.now_ms = self.paused_ms = 0
        self.rules = LEVEL_FIRST
        self.last_index_before_9 = 0
        self.jobs: list[Record] = []
        self.queues: list[Record] = []
        self.unique_keys: list[Record] = []
        self.schedules: list[Record] = []
        self.shared_limits: list[Record] = []
        self.deleted: list[Record] = []
        self.surplus: list[str] = []
        self.notifications: list[Record] = []
        self.planned: list[tuple[str, int]] = []
        self.erasing: list[tuple[int, TagHashes]] = []
        self.erased_children: list[int] = []
        self.shared_tags: dict[int, list[str]] = {}
        self.erased_ids: list[int] = []
        self.erased_index = 0
        self.deliveries: list[Record] = []
        self.examined = self.notified = self.set_aside = self.called = 0
        self.ended_orders: list[tuple[str, str]] = []
        self.last_job_id = self.last_token = self.last_finish_number = 0
        self.jobs_max = constants.JOBS_MAX_DEFAULT
        self.bytes_max = constants.BYTES_MAX_DEFAULT
        self.memory_bytes = 0
        self.quotas: dict[str, int] = {}
        self.families: dict[str, int] = {}
        self.exceeded: set[str] = set()
        self.outages: list[tuple[int, int]] = []
        self.down_ms = 0
        self.roots: dict[int, Record] = {}
        self.waiters: list[Record] = []
        self.missed: dict[Selector, Record] = {}
        self.brief: dict[Selector, tuple[LimitId, int]] = {}

    def find(self, job_id: int) -> Record | None:
        """The job, if it exists."""
        return next((job for job in self.jobs if job["id"] == job_id), None)

    def status(self, job_id: int) -> str | None:
        """The status of the job, if it exists."""
        job = self.find(job_id)
        return None if job is None else str(job["status"])

    def outcome(self, job_id: int) -> str | None:
        """The job's status as its dependent jobs see it: a job moved to a dead-letter queue always counts as DEAD."""
        job = self.find(job_id)
        return "DEAD" if job and job["dead_letter_source"] and self.rules >= V0_4 else self.status(job_id)

    def why_missing(self, job_id: int) -> str:
        """The error code for a job that does not exist: "gone" if its id was assigned once."""
        return "gone" if 1 <= job_id <= self.last_job_id else "not_found"

    def jobs_of(self, queue: str | None, *statuses: str) -> list[Record]:
        """Jobs in these statuses, of one queue or of all."""
        return [job for job in self.jobs if job["status"] in statuses and (queue is None or job["queue"] == queue)]

    def expiry_applies_to(self, job: Record) -> bool:
        """Whether the queue's expiry setting applies to the job. A new setting is applied to ready jobs in batches."""
        return awaits_first_consumer(job) and job["id"] not in self.queue(job["queue"])["unreached"].get("expiry", ())

    def set_late(self, job: Record) -> None:
        """In a queue with ageing, remember how long after its creation a job became ready for its first consumer."""
        if not self.settings(job["queue"])["ageing_ms"] or job["rejoined"]:
            job["late_ms"] = 0
        elif not job["is_taken"] and self.rules >= V0_5:
            job["late_ms"] = job["ready_ms"] - job["created_ms"]

    def queue(self, name: str) -> Record:
        """The queue, created if it does not exist."""
        for queue in self.queues:
            if queue["name"] == name:
                return queue
        new: Record = {"name": name, "events": [], "cleanup_ms": None, "push": None, "pauses": [], "unreached": {}}
        new |= default_settings()
        new.update(bucket=None, refill_ms=None, buckets={}, turns={}, served=0, joined=0, expired_ms=0)
        new.update(balance=Balance(), balances={}, costs=[], old_limits={}, unreached_keys=[], turned_away=[])
        new.update(paces={}, debts_end=0)
        self.queues.append(new)
        return new

    def has_queue(self, name: str) -> bool:
        """Whether the queue exists."""
        return any(queue["name"] == name for queue in self.queues)

    def settings(self, name: str) -> Record:
        """The settings of the queue; the defaults if it does not exist."""
        return self.queue(name) if self.has_queue(name) else default_settings()


def default_settings() -> Record:
    """The settings of a new queue."""
    return asdict(QueueSettings())
