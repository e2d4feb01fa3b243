"""Excuses the steps that a job has when an operator repairs it, so that a replay may take another path.

A worker parks a job whose replay skips a stored step. After a repair, that is intended, but the worker cannot see it.
"""

from msgspec.structs import replace

from cqueue.server.core.lifecycle.steps import next_outcome, set_steps, steps_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import Details, Job


def excuse_steps(state: State, job: Job) -> None:
    """Excuse all steps, errors and waits of a job."""
    if state.rules.repairs_excuse_steps and job.details is not None:
        steps = {name: replace(step, is_excused=True) for name, step in steps_of(job).items()}
        set_steps(job.details, steps, tuple([replace(wait, is_excused=True) for wait in job.details.waits]))


def note_rewind(state: State, job: Job) -> None:
    """Record a rewind, by which a worker tells a forgotten step from one whose result has never reached the job."""
    if state.rules.repairs_excuse_steps:
        details = job.with_details()
        details.rewound_ms = max(state.now_ms, details.rewound_ms + 1)


def note_new_call(state: State, job: Job) -> None:
    """Count a debounce as a rewind if the job has run, and starts from the top. Its new call has to do all its work."""
    if job.lease_token and all(step.is_error for step in steps_of(job).values()):
        note_rewind(state, job)


def excuse_steps_of_dead_letter(state: State, job: Job) -> None:
    """Excuse what a dead letter has stored in its dead-letter queue, whose consumers run another program."""
    if not state.rules.repairs_excuse_steps:
        return
    details = job.with_details()
    died_ms = max([change.at_ms for change in details.changes if change.event == "dead_letter"], default=0)
    newer = {name: replace(step, is_excused=True) for name, step in steps_of(job).items() if step.at_ms > died_ms}
    set_steps(details, {**steps_of(job), **newer}, details.waits)


def excused_names(details: Details) -> tuple[str, ...]:
    """The names of the excused steps, and of the outcomes that the excused waits will have."""
    steps = details.steps or {}
    names = [name for name, step in steps.items() if step.is_excused]
    names += [next_outcome(steps, name) for wait in details.waits if wait.is_excused for name in wait.names]
    return tuple(dict.fromkeys(names))
