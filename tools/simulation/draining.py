"""The second phase of the check of progress: after producers stop, every job ends, or `explain` has a good reason.

The phase continues with the state that the faults have left, at the newest feature level. It adds a job that is always
throttled, and families that do not fit into their quota together. One consumer then works on all queues. Hours may
pass, so the entries are applied to the state machine directly, without a cluster.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import FINISHED, GroupKeys, Job, Options, has_failed
from cqueue.server.core.types.queries import Explain
from cqueue.server.core.types.results import Refusal
from cqueue.server.core.types.settings import LimitSettings
from tools.simulation import invariants
from tools.simulation.workload import encode

ROUNDS_MAX: Final = 1_000
"""How often the consumer asks for jobs. Without a job, it waits for the next timer. About a tenth of that is needed."""
RETRY_MS: Final = 5_000
"""After this time a parent tries again to add the children for which there was no room, as the workers do."""
QUOTA_BYTES: Final = 100_000
GATHERS: Final = {"pages": [12_000], "paragraphs": [4_000] * 5}
"""The steps of each parent, with the payload sizes of their children. A family needs half of the quota."""
PARTS: Final = "team-parts"
THROTTLED: Final = "always throttled"


class _Drain:
    """A state machine, its last producer, and its consumer."""

    def __init__(self, snapshot: bytes) -> None:
        self.machine = StateMachine.restore(snapshot)
        self._now_ms = self.machine.now_ms

    def _perform(self, operation: ops.Operation) -> Any:
        entry = log_entry.stamp(log_entry.encode(0, 0, 0, [encode(operation)]), self._now_ms, LEVEL)
        [result] = self.machine.apply(self.machine.applied_index + 1, entry).results or []
        return result

    def produce(self, rng: Random) -> list[int]:
        """Stop the schedules, resume the keys, and add the last jobs. Returns the ids of those that must succeed."""
        state = self.machine.state
        operations: list[ops.Operation] = [
            *(ops.ChangeSchedule(schedule.name, "drop") for schedule in state.schedules),
            *(ops.DropQuota(pattern) for pattern in state.accounts.quotas if ops.reaches((pattern,), PARTS)),
            *(
                ops.SetQueue(name, key_change=ops.KeyChange(key, paused=False))
                for name, queue in state.queues.items()
                for key in queue.settings.key_overrides
            ),
            ops.SetBounds(constants.JOBS_MAX_DEFAULT, constants.BYTES_MAX_DEFAULT),
            ops.SetQuota("team-*", QUOTA_BYTES),
            ops.SetQueue("prompts", max_in_progress=1),
            ops.SetLimit("provider", LimitSettings(consumers_adjust=True)),
        ]
        for operation in operations:
            self._perform(operation)
        options = Options(group_keys=rng.choice((None, GroupKeys(limit="ada"), GroupKeys(shared="provider"))))
        prompts = [ops.NewJob(kind, b"1", "prompts", options) for kind in (THROTTLED, "prompt", "prompt")]
        parents = [ops.NewJob("parent", b"1", "team-parents")] * rng.randint(8, 12)
        return list(self._perform(ops.Enqueue(prompts + parents)).ids[1:])

    def consume(self) -> None:
        """Run the jobs that one dequeue gets, or else wait for the next timer."""
        queues = tuple(self.machine.state.queues)
        jobs = self._perform(ops.Dequeue(20, queues=queues, knows_step_errors=True)).jobs
        for job in jobs:
            self._run(job)
        if not jobs:
            self._now_ms = max(self._now_ms, self.machine.next_due_ms() or 0)

    def _run(self, job: Job) -> None:
        stored = (job.details and job.details.steps) or {}
        step = next((name for name in GATHERS if name not in stored), None)
        if job.type == THROTTLED:
            self._perform(ops.Release([ops.Held(job.id, job.lease_token, pause_ms=60_000)]))
        elif job.type == "parent" and step:
            held = ops.Held(job.id, job.lease_token, constants.DELAY_MS_MAX, step)
            children = [ops.NewJob(step, b"1" * size, PARTS) for size in GATHERS[step]]
            spawn = ops.Spawn([ops.Spawning(job.id, job.lease_token, children, step, held=held, at_once=job.id % 3)])
            if isinstance(self._perform(spawn).outcomes[0], Refusal):
                self._perform(ops.Release([ops.Held(job.id, job.lease_token, RETRY_MS)]))
        else:
            self._perform(ops.Conclude([ops.Conclusion(job.id, job.lease_token)]))

    def explain(self, job: Job) -> Any:
        """The `Explanation` of a job."""
        return self.machine.query(Explain(job.id))

    def may_stay(self, job: Job, waiting_ids: tuple[int, ...] = ()) -> bool:
        """Whether a job has ended, is always throttled, or waits for a pause or a failed job, also through other jobs.

        waiting_ids: the jobs that wait for this job. A cycle is no reason to stay.
        """
        if job.status in FINISHED or job.type == THROTTLED:
            return True
        explanation = self.explain(job)
        if "queue_paused" in explanation.reasons or explanation.paused_queues:
            return True
        state = self.machine.state
        awaited_ids = explanation.held_by if "at_once" in explanation.reasons else explanation.waits_for
        awaited = state.jobs.find([job_id for job_id in awaited_ids if job_id not in waiting_ids])
        return any(not other or has_failed(other) or self._stays(other, (*waiting_ids, job.id)) for other in awaited)

    def _stays(self, job: Job, waiting_ids: tuple[int, ...]) -> bool:
        return job.status not in FINISHED and self.may_stay(job, waiting_ids)


def check(seed: int, snapshot: bytes) -> list[str]:
    """Work off the jobs of a snapshot and those that the seed adds, and return the violations as sentences."""
    drain = _Drain(snapshot)
    added_ids = drain.produce(Random(seed))  # noqa: S311 - a repeatable choice
    jobs = drain.machine.state.jobs
    for _ in range(ROUNDS_MAX):
        if all(map(drain.may_stay, jobs)):
            break
        drain.consume()
    stuck = [job for job in jobs if not drain.may_stay(job)]
    failed = [job for job in jobs.find(added_ids) if job and has_failed(job)]
    return invariants.check(drain.machine) + [
        f"after producers stopped, job {job.id} of {job.queue} stayed {job.status}: {drain.explain(job).reasons}"
        for job in stuck + failed
    ]
