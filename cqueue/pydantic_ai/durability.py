"""`CqueueDurability`: the capability that tells pydantic-ai about cqueue, and `runs` about each run and tool call."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from pydantic_ai import (
    Agent,
    ExternalToolset,
    FunctionToolset,
    ModelResponse,
    RunContext,
    Tool,
    UserError,
    WrapperToolset,
    durable_exec,
)
from pydantic_ai.agent import WrapperAgent
from pydantic_ai.capabilities import AbstractCapability

from cqueue.pydantic_ai import failures
from cqueue.pydantic_ai.backend import StepBackend
from cqueue.pydantic_ai.runs import current_run, digest_of, is_inside_step, run_of, runs_of_job, setting, tool_call
from cqueue.tasks.contexts import context
from cqueue.tasks.current_task import current
from cqueue.worker.outcomes import Dead, StoppedAgain, Suspended


class _Engine(durable_exec.BaseDurabilityCapability):  # type: ignore[misc]
    """Makes steps of the model requests, and of the toolsets that pydantic-ai registers when it builds the agent."""

    engine_spec = durable_exec.DurabilityEngineSpec(
        engine_name="cqueue",
        durable_unit_noun="step",
        durable_container_noun="job",
        codec=durable_exec.JSON_CODEC,
        serialization_failure=lambda error: Dead(f"the result of a step cannot be stored: {error}"),
        control_flow_error_types=(Suspended, StoppedAgain),
    )

    @property
    def in_durable_context(self) -> bool:
        """Whether a task is running."""
        return current.get(None) is not None

    def get_durable_operation_backend(self) -> StepBackend:
        """The object that runs this agent's steps."""
        return StepBackend(self.name, self.default_model_id)


class CqueueDurability(_Engine):
    """A capability that makes each model request and tool call of an agent a step, if the agent runs in a task.

    event_stream_handler: gets the model's events while they stream, and is not called again on a replay.
    models: further `Model` objects that a run may choose, by names of your own.
    name: begins the names of the steps; default: the name of the agent.
    """

    @property
    def _adds_steps(self) -> bool:
        return self.in_durable_context and not is_inside_step()

    def for_agent(self, agent: Any) -> Any:
        """Register the agent's toolsets that have an id. The others get their steps in `get_wrapper_toolset`."""
        return super().for_agent(_WithNamedToolsets(agent))

    def get_default_run_id(self) -> str | None:
        """An id that each replay of the run repeats, so that a tool can make an idempotency key of it."""
        return runs_of_job().reserve(self.name) if self._adds_steps else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        """An id that each replay of the run repeats."""
        return durable_exec.conversation_id_from_run_id(run_id) if self._adds_steps else None

    async def wrap_run(self, ctx: RunContext[Any], *, handler: Callable[[], Awaitable[Any]]) -> Any:
        """Give the run's steps their names, and decide what follows from its error."""
        if not self._adds_steps:
            return await super().wrap_run(ctx, handler=handler)
        run = runs_of_job().start(self.name, ctx.run_id)
        run.handles_model_errors = _has_hook(ctx, "on_model_request_error")
        run.handles_tool_errors = _has_hook(ctx, "on_tool_execute_error")
        try:
            with setting(current_run, run), setting(tool_call, ""):
                return await super().wrap_run(ctx, handler=handler)
        except Exception as error:
            failures.classify(error)
            await failures.retry_if_due(run, error)
            raise

    async def wrap_tool_validate(self, ctx: RunContext[Any], *, call: Any, **others: Any) -> Any:
        """Name the steps of a validation after their tool call."""
        with setting(tool_call, _place_of(ctx, call)):
            return await super().wrap_tool_validate(ctx, call=call, **others)

    async def wrap_tool_execute(self, ctx: RunContext[Any], *, call: Any, **others: Any) -> Any:
        """Name the steps of a tool call after that call."""
        with setting(tool_call, _place_of(ctx, call)):
            return await super().wrap_tool_execute(ctx, call=call, **others)

    async def durable_sleep(self, seconds: float) -> None:
        """Let the job sleep without a worker, as between the polls of a model's background response."""
        if not self._adds_steps:
            await super().durable_sleep(seconds)
            return
        run = run_of(self.name)
        run.note_step()
        await context().sleep_async(run.numbered("sleep"), seconds)

    def get_wrapper_toolset(self, toolset: Any) -> Any:
        """Make steps of all tool calls, also in toolsets that pydantic-ai has not registered."""
        with_registered = super().get_wrapper_toolset
        if not self.in_durable_context:
            return with_registered(toolset)

        def with_steps(leaf: Any) -> Any:
            try:
                registered = with_registered(leaf)
            except UserError:  # The toolset has the id of a registered one, as after `agent.override(tools=…)`.
                registered = None
            is_registered = registered is not None and registered is not leaf
            return registered if is_registered else _UnregisteredToolset(leaf, self._carrier)

        return toolset.visit_and_replace(with_steps)

    @cached_property
    def _carrier(self) -> Any:
        """A registered toolset whose only tool calls its argument. So pydantic-ai encodes the outcome."""

        async def carry(ctx: RunContext[Any], call: Any) -> Any:
            return await call(ctx)

        toolset = FunctionToolset([Tool(carry, takes_ctx=True)], id="cqueue")
        return _engine_for(toolset, self.name).get_wrapper_toolset(toolset)


class _WithNamedToolsets(WrapperAgent):  # type: ignore[misc]
    """An agent without the toolsets that pydantic-ai refuses to register, because they have no id."""

    @property
    def toolsets(self) -> list[Any]:
        def if_named(leaf: Any) -> Any:
            try:
                _engine_for(leaf, "probe")  # `leaf.id` does not tell, because an MCP server derives one from its URL.
            except UserError:
                return ExternalToolset([])
            return leaf

        return [toolset.visit_and_replace(if_named) for toolset in self.wrapped.toolsets]


@dataclass
class _UnregisteredToolset(WrapperToolset):  # type: ignore[misc]
    """Makes steps of the calls of a toolset that has no id, has a class of its own, or was added to a built agent."""

    carrier: Any

    async def call_tool(self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: Any) -> Any:
        call = partial(self.wrapped.call_tool, name, tool_args, tool=tool)
        if tool.tool_def.durable is False:
            return await call(ctx)
        tools = await self.carrier.get_tools(ctx)
        return await self.carrier.call_tool("carry", {"call": call}, ctx, tools["carry"])


def _engine_for(toolset: Any, name: str) -> Any:
    """An engine that has registered only this toolset. Its agent never runs."""
    agent = Agent("test", name=name, toolsets=[toolset], capabilities=[_Engine()], defer_model_check=True)
    return _Engine.from_agent(agent)


def _has_hook(ctx: RunContext[Any], hook: str) -> bool:
    """Whether a capability of the run overrides the method with this name."""
    capabilities: list[Any] = []
    ctx.root_capability.apply(capabilities.append)
    return any(getattr(type(each), hook) is not getattr(AbstractCapability, hook) for each in capabilities)


def _place_of(ctx: RunContext[Any], call: Any) -> str:
    """Such as `charge 3.2`, for the second call in the third response of a run."""
    response = next((each for each in reversed(ctx.messages) if isinstance(each, ModelResponse)), None)
    ids = [each.tool_call_id for each in response.tool_calls] if response else []
    if call.tool_call_id in ids:
        return f"{call.tool_name} {ctx.run_step}.{ids.index(call.tool_call_id) + 1}"
    return f"{call.tool_name} {ctx.run_step}.{digest_of(call.tool_call_id)}"  # Another tool has made this call.
