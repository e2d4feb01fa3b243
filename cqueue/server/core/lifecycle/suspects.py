"""Spreads out the starts of jobs that keep losing their worker, so that a poison job takes no healthy job with it.

A job that has lost two leases in a row is a *suspect*. A healthy job dies with a poison job only if it loses every
lease that the poison job loses. So it is enough to separate the suspects with equally many lost leases, a *round*.

The decision is made at the delivery. Delays that began at the loss would all be over when a worker comes back late.

- A suspect first waits for its backoff. The suspects of a round in a worker's queues then start one at a time: each
  when the previous one has ended, or after a gap. A suspect that waits is tried every `SUSPECT_PLACE_MS_MAX` or sooner.
- The jobs of a round share the time in `SUSPECT_SPANS_MS`. So 10 jobs start 3 seconds apart after two lost leases, 6
  seconds apart after three, and 2 minutes apart after more. They make smaller batches, and others may overtake them.
- A stored step, or any report that ends a started attempt, resets the count of lost leases.
- Only `max_attempts` ends a poison job, because the loss of a spot machine looks the same.
- Only consumers that send `Consumer-Knows: step-errors` are treated this way, as the Python, Node.js and Celery workers
  do. Other consumers get each ready job immediately.
"""

from msgspec.structs import replace

from cqueue.server.core.lifecycle.retries import backoff_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job, delay_ms
from cqueue.server.core.types.operations import Dequeue


def may_meet(queue: Queue, operation: Dequeue) -> bool:
    """Whether a dequeue may have to put off a suspect. Workers know step errors, and plain consumers do not."""
    return queue.ready_suspects > 0 and operation.knows_step_errors


def wait_ms(state: State, operation: Dequeue, job: Job) -> int:
    """For how long a dequeue has to put off the ready job that it has chosen; 0 if the job may start now.

    A suspect waits for its backoff, and while another suspect of its round has run for less than the *gap*. The gap is
    the round's span divided by its jobs, so a large round takes hardly longer than a small one.
    """
    if not job.suspect_round or not operation.knows_step_errors:
        return 0
    queues = [state.queues[name] for name in dict.fromkeys(operation.queues) if name in state.queues]
    span_ms = constants.SUSPECT_SPANS_MS[job.suspect_round - 1]
    gap_ms = span_ms // sum([queue.demand.suspects[job.suspect_round] for queue in queues])
    if backoff_ms := _backoff_left_ms(state, job):
        return backoff_ms + _stagger_ms(queues, job.suspect_round, span_ms)
    if any(_has_started(state, queue, job.suspect_round, state.now_ms - gap_ms) for queue in queues):
        return _stagger_ms(queues, job.suspect_round, span_ms)
    return 0


def _backoff_left_ms(state: State, job: Job) -> int:
    last = job.with_details().changes[-1]
    if last.event != "lose_lease":
        return 0
    backoff = replace(backoff_of(state, job), jitter_percent=0)  # jitter would shuffle the jobs
    return max(last.at_ms + delay_ms(backoff, job.id, job.counted_attempts) - state.now_ms, 0)


def _stagger_ms(queues: list[Queue], suspect_round: int, span_ms: int) -> int:
    """A wait that puts a suspect behind those of its round that were put off before, so that they keep their order.

    Each suspect ahead takes two gaps, because the gap grows as jobs end. The previous round counts, too, because
    the leases of one worker expire over several log entries.
    """
    jobs = sum([queue.demand.suspects[suspect_round] + queue.demand.suspects[suspect_round - 1] for queue in queues])
    place = 1 + sum([queue.demand.scheduled_suspects[suspect_round] for queue in queues])
    return min(place * 2 * span_ms // jobs + 1, place * constants.SUSPECT_PLACE_MS_MAX)


def _has_started(state: State, queue: Queue, suspect_round: int, after_ms: int) -> bool:
    """Whether a running suspect of a round has started after `after_ms`."""
    for job_id in reversed(queue.leased):
        job = state.jobs[job_id]
        if job.started_ms <= after_ms:
            break
        if job.suspect_round == suspect_round:
            return True
    return False
