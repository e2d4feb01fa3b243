"""`StepBackend`: runs each operation of an agent, such as a model request or a tool call, as a step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from pydantic_ai import durable_exec

from cqueue.pydantic_ai import failures
from cqueue.pydantic_ai.runs import Failure, Run, is_inside_step, run_of
from cqueue.tasks.contexts import context

_LABELS: Final = {
    durable_exec.ModelRequestId: "model",
    durable_exec.ModelCountTokensId: "count tokens",
    durable_exec.ModelCompactMessagesId: "compact",
    durable_exec.ModelCancelSuspendedResponseId: "cancel response",
    durable_exec.EventStreamHandlerId: "event",
    durable_exec.ToolsetValidateToolArgumentsId: "validate",
}
_NO_CONFIG: Final = durable_exec.RoleBasedOperationConfig(model={}, event={}, capability={}, tool={})


class StepBackend(durable_exec.JournalCallableOperationBackend):  # type: ignore[misc]
    """The backend of one agent. It has no state, because an agent serves many jobs at once."""

    def __init__(self, agent: str, default_model_id: str | None) -> None:
        super().__init__(agent_name=agent, default_model_id=default_model_id, config=_NO_CONFIG)
        self._agent = agent

    async def execute(
        self, *, operation_id: object, name: str, body: Callable[[], Awaitable[object]], **_: object
    ) -> object:
        """Return the stored result of an operation, or run it. `body` returns plain JSON."""
        if is_inside_step():  # An agent that a tool runs is part of the tool's step.
            return await body()
        run = run_of(self._agent)
        has_hook = _has_hook_for(run, operation_id)
        has_run = False

        async def call() -> object:
            nonlocal has_run
            has_run = True
            try:
                return await body()
            except Exception as error:
                failures.classify(error)
                raise

        steps = context().retrying(1) if has_hook else context()
        run.note_step()
        try:
            return await steps.step_as_async(_step_name(run, operation_id, name), object, call)
        except Exception as error:
            failures.restore_http_class(error)
            run.failures.append(Failure(error, is_early=has_hook and has_run))
            raise


def _has_hook_for(run: Run, operation: object) -> bool:
    """Whether the agent may recover from an error of this operation, so that it has to get the error at once."""
    if isinstance(operation, durable_exec.ModelRequestId):
        return run.handles_model_errors
    return run.handles_tool_errors and isinstance(operation, durable_exec.ToolsetCallToolId)


def _step_name(run: Run, operation: object, own_name: str) -> str:
    """The name of the next step. An operation that a later pydantic-ai adds is labelled with its `own_name`."""
    match operation:
        case durable_exec.ToolsetCallToolId():
            return run.of_tool_call()
        case durable_exec.ToolsetGetToolsId(toolset_id=toolset):
            return run.numbered(f"tools of {toolset}")
        case durable_exec.ToolsetGetInstructionsId(toolset_id=toolset):
            return run.numbered(f"instructions of {toolset}")
        case durable_exec.CapabilityOperationId(capability_id=capability, operation=method):
            return run.numbered(f"{capability}.{method}")
        case _:
            return run.numbered(_LABELS.get(type(operation), own_name))
