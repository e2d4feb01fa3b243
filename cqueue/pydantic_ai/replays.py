"""Parks a job whose replay would change the past of an agent's run, as after a deployment that renames a tool.

The parts of a run lie between its model requests. A part is closed once the next request, or the run's end, is stored:
the model or the task has then seen the outcome of that part.
"""

from typing import Final, NoReturn

from cqueue.pydantic_ai.runs import Run, steps_of_job
from cqueue.pydantic_ai.tool_calls import has_run_without_deferral, notes_of
from cqueue.worker.outcomes import Parked
from cqueue.worker.steps.stored_steps import handled_name

END: Final = "end"
"""The label of the step which records that a run has returned its result."""
_ADVICE: Final = (
    "After a deployment, restore the agent's earlier tools, approvals and output type, and put the change behind"
    " `patched`. Otherwise a cache, a `prepare` function or a hook has read data that has changed: read it in a step"
)
_IF_NOT_DURABLE: Final = (
    "If the tool now has `durable=False`, cancel the job, or redrive it from that step, which repeats all later steps"
)


def check_step(run: Run, name: str) -> None:
    """Park the job if this model request or tool call is new, although its part of the run is closed."""
    stored = steps_of_job().stored
    has_failed = name in stored.errors or name in stored.tries or handled_name(name) in stored.results
    if name in stored.results or has_failed:
        return
    if later := _later_step(run):
        park(f"the replay would run the new step {name}, but the agent has already continued with {later}. {_ADVICE}")


def check_none_skipped(run: Run) -> None:
    """Park the job if the run leaves a part without the stored result of one of its tool calls."""
    steps = steps_of_job()
    for name in steps.stored.unreached():
        notes = notes_of(name)
        if notes is not None and notes.run == run.name and notes.part <= run.part:
            problem = f"the replay would skip the finished tool call {name}, so the model might repeat it"
            park(f"{problem}. {_ADVICE}. {_IF_NOT_DURABLE}")


def check_result(run: Run) -> None:
    """Park the job if the run returns a result before it has come to all of its stored requests and tool calls."""
    check_none_skipped(run)
    if run.next_request in steps_of_job().stored.results:
        park(f"the replay would end the agent's run before its stored step {run.next_request}. {_ADVICE}")


def check_error(run: Run, error: Exception) -> None:
    """Park the job if the agent fails in a part that it has passed before."""
    if later := _later_step(run):
        park(f"the replay fails with {type(error).__name__} before the agent's stored step {later}. {_ADVICE}")


def check_deferral(name: str) -> None:
    """Park the job if a call has to wait for an approval or a result, although the call has run without waiting."""
    if has_run_without_deferral(name):
        park(f"the replay would wait for an approval or a result of the finished tool call {name}. {_ADVICE}")


def park(reason: str) -> NoReturn:
    """Park the job, even if a hook of the agent or the task catches the exception."""
    raise steps_of_job().flow.end_with(Parked(reason))


def _later_step(run: Run) -> str | None:
    """The stored step that has closed the run's current part, if any."""
    results = steps_of_job().stored.results
    return next((name for name in (run.next_request, run.name_of(END)) if name in results), None)
