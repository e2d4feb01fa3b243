"""Finds the ready jobs that no consumer takes, for the status, for `explain`, and for the logs of workers.

The roster knows which jobs each worker takes. Other consumers, such as curl, may take any job of a queue in which they
have had a job within the last minute.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from math import inf
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.constants import UNATTENDED_MS
from cqueue.server.core.types.jobs import FAILURES, QUEUED, TRANSIENT, Job
from cqueue.server.core.types.operations import Dequeue, Reach, reaches
from cqueue.server.core.types.results import Explanation, Finding
from cqueue.server.replica import slot_holders
from cqueue.server.replica.roster import Roster, Wish, Worker
from cqueue.text.formatting import first_of

WAITED_MS: Final = 4_000
"""A job counts only after this time, in which a worker that is just starting would take it."""
ALARM_MS: Final = 12_000
"""The same for the status, which raises alerts."""
TYPES_MAX: Final = 100
EXAMINED_MAX: Final = 1_000
"""So many types are examined in each queue, and in all queues together. Further types are not reported."""
CACHED_MS: Final = 1_000
NAMED_MAX: Final = 5


class Unserved:
    """Compares the ready jobs with the roster. All times are those of the log."""

    def __init__(self, roster: Roster, machine: Callable[[], StateMachine]) -> None:
        self._roster, self._machine = roster, machine
        self._kinds: list[tuple[str, str]] = []
        self._found_ms = -inf

    def findings(self, now_ms: int) -> Iterator[Finding]:
        """One problem for each queue that has such jobs, and for each schedule that keeps adding them.

        The findings of `slot_holders` come first.
        """
        yield from slot_holders.findings(self._machine().state, self._roster)
        by_queue: dict[str, list[Job]] = {}
        for job in self._first_jobs(now_ms):
            if now_ms >= job.created_ms + ALARM_MS:
                by_queue.setdefault(job.queue, []).append(job)
        for queue, jobs in by_queue.items():
            types = first_of(sorted({job.type for job in jobs}), NAMED_MAX)
            yield Finding("no_worker", queue, job_id=min(job.id for job in jobs), detail=types)
        if not by_queue:
            return
        for schedule in self._machine().state.schedules:
            template = schedule.settings.job
            oldest_ms = [job.created_ms for job in by_queue.get(template.queue, ()) if job.type == template.type]
            has_waited = min(oldest_ms, default=now_ms) + UNATTENDED_MS <= now_ms
            # If the queue has no worker at all, the task probably still exists.
            if has_waited and not schedule.paused and self._roster.consumers_of(template.queue):
                yield Finding("schedule_unclaimed", template.queue, detail=schedule.name)

    def failures_in(self, name: str) -> int:
        """How many attempts have failed in a queue within the last one or two minutes."""
        queue = self._machine().state.queues.get(name)
        return 0 if queue is None else queue.count_recent(FAILURES)

    def for_worker(self, wish: Wish, now_ms: int) -> list[tuple[str, str]]:
        """The queues and types of such jobs, if the worker has either the queue or the type."""
        if now_ms >= self._found_ms + CACHED_MS:
            self._kinds = sorted({(job.queue, job.type) for job in self._first_jobs(now_ms)})
            self._found_ms = now_ms
        types = wish.types or ()
        near = []
        for queue, kind in self._kinds:
            if queue in wish.queues or kind in types:
                near.append((queue, kind))
        return near

    def explain(self, job_id: int, found: Explanation, now_ms: int, reach: Reach | None) -> Explanation:
        """Add why no worker takes a job that only waits for a consumer. reach: the caller's queues."""
        state = self._machine().state
        job = state.jobs[job_id]
        if found.reasons[1:] == ["in_progress_limit"]:
            return slot_holders.with_busy_keys(found, job, slot_holders.running_in(state, job.queue))
        if "key_in_progress_limit" in found.reasons:
            return slot_holders.with_type_at_key_limit(found, job, slot_holders.running_in(state, job.queue))
        if found.reasons not in (["next"], ["behind"]):
            return found
        if workers := [each for each in self._roster.takers_of(job) if each.record.slots]:
            if all(each.record.busy >= each.record.slots for each in workers):
                found = self._with_holder(found, workers, reach)
                found = slot_holders.with_busy_keys(found, job, slot_holders.running_at(state, workers))
            return replace(found, reasons=found.reasons + _why_left_out(job, workers), attended_ms=now_ms)
        if self._depends_on_workers(job.queue, now_ms) and now_ms >= job.created_ms + WAITED_MS:
            return replace(found, reasons=[*found.reasons, "no_consumer"])
        return found

    def _with_holder(self, found: Explanation, workers: list[Worker], reach: Reach | None) -> Explanation:
        """Add that these workers are busy, and with which type, unless that type is in another caller's queue."""
        reasons, holder = [*found.reasons, "workers_busy"], slot_holders.holder_of(self._machine().state, workers)
        if holder is None or not reaches(reach, holder.queue):
            return replace(found, reasons=reasons)
        return replace(found, reasons=reasons + ["failing_type"] * holder.is_failing, busy_with=holder.type)

    def _first_jobs(self, now_ms: int) -> Iterator[Job]:
        """The first job of each queue and type, if it could be delivered, but no consumer takes it."""
        for job in islice(self._candidates(now_ms), EXAMINED_MAX):
            if now_ms < job.created_ms + WAITED_MS or any(self._roster.takers_of(job)):
                continue
            if self._machine().available(Dequeue(1, queues=(job.queue,), types=(job.type,), knows_step_errors=True), 1):
                yield job

    def _candidates(self, now_ms: int) -> Iterator[Job]:
        state = self._machine().state
        letters = {queue.settings.dead_letter_queue for queue in state.queues.values()}
        for name, queue in state.queues.items():
            needs_consumer = queue.counts[QUEUED] and name not in letters and not name.endswith(TRANSIENT)
            if needs_consumer and self._depends_on_workers(name, now_ms):
                ranks = [queue.ready.first((kind,)) for kind in islice(queue.ready.all_types(), TYPES_MAX)]
                yield from [state.jobs[int(rank[-1])] for rank in ranks if rank is not None]

    def _depends_on_workers(self, name: str, now_ms: int) -> bool:
        """Whether jobs have been ready in a queue for a while, and the roster has all consumers of that queue."""
        state = self._machine().state
        queue = state.queues[name]
        if state.statistics is None or queue.settings.push_url or now_ms < queue.ready_times.first + WAITED_MS:
            return False
        state.statistics.count()
        has_rate_limit = queue.settings.rate_milli or queue.settings.key_rate_milli
        present = self._roster.consumers_of(name)
        for consumer in state.statistics.consumers.by_queue.get(name, {}).values():
            holds_jobs = sum(consumer.held.values()) > 0
            is_recent = has_rate_limit or now_ms < consumer.seen * 1000 + UNATTENDED_MS
            may_return = is_recent and consumer.name not in self._roster.gone
            if consumer.name not in present and (holds_jobs or may_return):
                return False
        return True


def _why_left_out(job: Job, workers: list[Worker]) -> list[str]:
    """The reasons for which workers leave a job's type out; none if another worker has a free slot for the job."""
    reasons = set()
    for worker in workers:
        if reason := worker.record.left_out.get(job.type):
            reasons.add(f"left_out_{reason}")
        elif worker.record.busy < worker.record.slots:
            return []
    return sorted(reasons)
