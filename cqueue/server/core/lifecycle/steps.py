"""Helpers for a job's steps (named checkpoints) and its waits for answers. `handlers.steps` has the operations.

A name can be waited for several times. Each wait that ends leaves one step, its outcome: an answer or a timeout. The
first outcome has the name itself, and later ones have a number: `approval`, `approval#2`, `approval#3`.
"""

from collections.abc import Mapping
from itertools import count, takewhile
from typing import Final

from msgspec.structs import replace

from cqueue import step_parts
from cqueue.server.core.memory.job_memory import size
from cqueue.server.core.state.children import ranges_of, timeout_name
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Details, Job, Step, Wait

NULL: Final = b"null"
"""The JSON value of the step that is stored when a wait times out."""

StoredSteps = Mapping[str, Step]


def steps_of(job: Job) -> StoredSteps:
    """The steps and the errors of steps that a job has, in the order in which they were stored."""
    return (job.details and job.details.steps) or {}


def numbered(name: str, number: int) -> str:
    """The step name for the n-th answer or timeout of a wait: `name` for `number` 1, then `name#2` and so on."""
    return name if number == 1 else f"{name}#{number}"


def outcomes_of(steps: StoredSteps, name: str) -> list[str]:
    """The names of the stored steps `name`, `name#2` and so on, up to the first that is missing or is an error.

    An error does not count as an outcome, because a value can replace it.
    """
    names = (numbered(name, number) for number in count(1))
    return list(takewhile(lambda each: each in steps and not steps[each].is_error, names))


def next_outcome(steps: StoredSteps, name: str) -> str:
    """The name under which the next answer or timeout of `name` is stored."""
    return numbered(name, len(outcomes_of(steps, name)) + 1)


def errors_name(name: str) -> str:
    """The name under which the error of a step's earlier calls is kept, once the step has a result."""
    return (name + step_parts.ERRORS)[-constants.STEP_CHARS_MAX :]


def waits_of(job: Job) -> tuple[Wait, ...]:
    """The waits that have begun and not ended. Of a wait that began before feature level 6, only the name is stored."""
    details = job.details
    if details is None:
        return ()
    return details.waits or ((Wait((details.waits_for,), job.due_ms),) if details.waits_for else ())


def awaited_names(job: Job) -> set[str]:
    """The names of all answers that would end a wait of the job."""
    return {name for wait in waits_of(job) for name in wait.names}


def with_step(steps: StoredSteps, name: str, step: Step) -> dict[str, Step]:
    """A copy of `steps` with `step` added as the newest. It replaces a stored error of the same name."""
    others = dict(steps)
    others.pop(name, None)
    return others | {name: step}


def deliver_new_outcomes(details: Details, steps: StoredSteps) -> None:
    """As a lease begins, move the new answers and timeouts behind the job's other `steps`, and keep their order.

    The last consumer has stored its steps without knowing of these outcomes. A replay follows the stored order, so it
    would otherwise see a cancellation before the step that has shipped the order.
    """
    new = {name: replace(step, is_new=False) for name, step in steps.items() if step.is_new}
    if new:
        details.steps = {name: step for name, step in steps.items() if not step.is_new} | new


def set_steps(details: Details, steps: StoredSteps, waits: tuple[Wait, ...]) -> None:
    """Replace the steps and waits of a job. The caller counts the memory."""
    details.steps, details.waits = dict(steps) or None, waits
    details.has_step_errors = any(step.is_error for step in steps.values())


def replace_steps(state: State, job: Job, steps: StoredSteps, waits: tuple[Wait, ...]) -> None:
    """Replace the steps and waits of a job that is not among the ready jobs, and count the memory."""
    state.book(job, -1, size(job))
    set_steps(job.with_details(), steps, waits)
    state.book(job, 1, size(job))


def end_waits(state: State, job: Job) -> None:
    """Store a timeout for each wait whose time is over, as the job becomes ready.

    The wait before the retry of a step leaves no timeout, because that step is about to run again. Neither does the
    wait for children, which the next consumer begins anew. If that wait also has the name `NAME#timeout`, the timeout
    under that name is stored, and the unfinished children are cancelled.
    """
    steps, left = steps_of(job), []
    timeout = Step(NULL, state.now_ms, kind="timeout" if state.rules.timeout_is_no_answer else "")
    timeout = replace(timeout, is_new=state.rules.answers_follow_stored_steps)
    for wait in waits_of(job):
        if wait.ends_ms > state.now_ms or state.paused_ms:
            left.append(wait)
            continue
        for name in wait.names:
            if name not in steps or steps[name].kind not in {"retry", "children"}:
                # Only the first timeout lists all names, so that the size does not grow with their square.
                names = wait.names if name == wait.names[0] else wait.names[:1]
                step = replace(timeout, wait=names) if state.rules.answers_stay_with_waits else timeout
                steps = with_step(steps, next_outcome(steps, name), replace(step, is_excused=wait.is_excused))
            elif timeout_name(name) in wait.names and state.rules.gathers_time_out:
                state.children.plan("cancel", [ranges_of(steps[name])])
    job.with_details().waits_for = ""
    replace_steps(state, job, steps, tuple(left))
