"""Sends jobs that keep returning to the back of the queue, so that retries and sleepers cannot starve newer jobs.

A job *returns* when it becomes ready after a lost lease, or after a delay with which a lease has ended: a backoff, a
sleep, a wait that ran out, or a release with a delay. The first return keeps the job's place, because one failure is
common. Each later return puts the job behind all jobs of its priority that exist at that time. A job's first
`SLEEPS_IN_PLACE` sleeps keep its place, too, so that the workflows of a backlog do not all begin before the first ends.

A job that ends, or moves to another queue, forgets its returns; see `Jobs.forget_place`. A job that uses the
margin of a full cluster, or waits for it, keeps its place, because the backlog may be waiting for that job.

A backoff that is ended early, parking, and the `Retry-After` of a push target also count as returns. These do not: a
release or retry without a delay, throttling, an answer, the end of the job's children, and a delay before the first
run. A wait that runs out counts as a sleep, but the backoff of a step does not. A job that loses its place starts to
age again. Order keys keep their order.
"""

from cqueue.server.core.lifecycle.families import family_id_of
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.memory.job_memory import last_event
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Event, Job
from cqueue.server.core.types.places import Rejoined


def count_if_return(state: State, job: Job, event: Event) -> None:
    """Choose the place of a job, if the event that is about to happen to the job is a return."""
    if state.rules.returning_jobs_go_behind and _is_return(job, event) and not _needs_margin(state, job):
        places = state.jobs.places
        if places.get(job.id) is None:
            places.put(job.id, job.id)
        elif not (state.rules.first_sleeps_keep_place and _ends_early_sleep(job)):
            places.put(job.id, Rejoined(state.next_id - 1, state.now_ms, job.id))


def _ends_early_sleep(job: Job) -> bool:
    """Whether a job wakes from one of its first sleeps. A wait for an answer that runs out is a sleep, too."""
    steps, name = steps_of(job), job.with_details().waits_for
    if not name or (name in steps and steps[name].kind in {"retry", "children"}):
        return False
    woken_ms = {step.at_ms for step in steps.values() if step.kind == "timeout"}
    return len(woken_ms) < constants.SLEEPS_IN_PLACE


def _needs_margin(state: State, job: Job) -> bool:
    margin = state.margin
    return job.id in margin.waiters or (bool(margin.loans) and family_id_of(state, job) in margin.families)


def _is_return(job: Job, event: Event) -> bool:
    """An answer, ended children and the wait of a throttled job cause no return."""
    if event != "become_due":
        return event == "lose_lease"
    return last_event(job) in {"retry", "release_later"} and not job.with_details().throttles
