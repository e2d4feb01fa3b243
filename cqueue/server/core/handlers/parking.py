"""Parks a job that the code of its consumer cannot continue, for example after a deployment.

A parked job is released with a reason. It uses no attempt, and is SCHEDULED until its next try. It stays parked until a
lease ends in another way. An update or a new answer makes the job ready at once, because either may have repaired it.
"""

from typing import Final

from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Backoff, Job, Parking, delay_ms
from cqueue.server.core.types.operations import Held

_JITTER_PERCENT: Final = 50
"""Spreads the tries of many jobs that an operator has woken together."""


def park(state: State, job: Job, held: Held) -> None:
    """Return a leased job to its queue as parked. Its history gets the reason only if that reason is new."""
    before = job.with_details().parking
    parking = Parking(held.parked, state.now_ms if before is None else before.since_ms, held.has_unfit_payload)
    why = None if before is not None and before.reason == held.parked else f"parked: {held.parked}"
    transitions.requeue(state, job, "release_later", _delay_ms(state, job, parking, held), why, parking=parking)


def _delay_ms(state: State, job: Job, parking: Parking, held: Held) -> int:
    """The time until the next try: half as long as the job has been parked, and longer if many jobs are parked.

    The delay ends no later than a running wait of the job, so that the wait times out when it is due.
    """
    for_crowd_ms = len(state.queues[job.queue].demand.parked) * constants.PARKED_MS_PER_JOB
    base_ms = max((state.now_ms - parking.since_ms) // 2, for_crowd_ms, constants.PARKED_MS_MIN)
    backoff = Backoff("fixed", base_ms, held.delay_ms or constants.PARKED_MS_MAX, _JITTER_PERCENT)
    until_waits_ms = [wait.ends_ms - state.now_ms for wait in job.with_details().waits]
    return max(min(delay_ms(backoff, job.id, job.lease_token), constants.PARKED_MS_MAX, *until_waits_ms), 1)
