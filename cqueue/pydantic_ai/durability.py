"""`CqueueDurability`: the capability that tells pydantic-ai about cqueue, and `runs` about each run and tool call."""

from collections.abc import Awaitable, Callable
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any, Final

from pydantic import TypeAdapter, ValidationError
from pydantic_ai import (
    Agent,
    AgentRunError,
    ApprovalRequired,
    CallDeferred,
    ExternalToolset,
    FunctionToolset,
    ModelResponse,
    ModelRetry,
    RunContext,
    Tool,
    ToolFailed,
    UserError,
    WrapperToolset,
    durable_exec,
)
from pydantic_ai.agent import WrapperAgent
from pydantic_ai.capabilities import AbstractCapability, CombinedCapability

from cqueue.pydantic_ai import failures, model_objects, replays
from cqueue.pydantic_ai.backend import StepBackend
from cqueue.pydantic_ai.deps_watch import watch_of
from cqueue.pydantic_ai.runs import (
    current_run,
    digest_of,
    is_inside_step,
    may_add_steps,
    run_of,
    runs_of_job,
    setting,
    steps_of_job,
    tool_call,
)
from cqueue.pydantic_ai.telemetry import QuietReplays, counting_requests, scope_of
from cqueue.pydantic_ai.tool_calls import Execution, execution, has_run_without_deferral
from cqueue.tasks.contexts import context
from cqueue.tasks.current_task import current
from cqueue.worker.outcomes import Dead, StoppedAgain, Suspended

_REJECTIONS: Final = (ValidationError, ModelRetry, ToolFailed)
"""The errors with which a validation of arguments answers the model."""


class _Codec:
    """pydantic-ai's JSON codec, except that a tool's result keeps the aliases of its fields, which the model sees."""

    _tool_results: Final = TypeAdapter(durable_exec.CallToolResult)

    def dump(self, kind: Any, value: Any) -> Any:
        if kind is durable_exec.CallToolResult:
            return self._tool_results.dump_python(value, mode="json", by_alias=True)
        return durable_exec.JSON_CODEC.dump(kind, value)

    def load(self, kind: Any, payload: Any) -> Any:
        return durable_exec.JSON_CODEC.load(kind, payload)


class _Engine(durable_exec.BaseDurabilityCapability):  # type: ignore[misc]
    """Makes steps of the model requests, and of the toolsets that pydantic-ai registers when it builds the agent."""

    engine_spec = durable_exec.DurabilityEngineSpec(
        engine_name="cqueue",
        durable_unit_noun="step",
        durable_container_noun="job",
        codec=_Codec(),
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

    The calls of every toolset are steps, including those of `run(toolsets=…)` and of your own classes. A tool that a
    capability adds in `get_wrapper_toolset` is not.

    The steps have these names, here in the job's first run of the agent `shop`:

    - `shop 1: model 2` is the second model request.
    - `shop 1: charge 2.1` is the first tool call in the second response.
    - `shop 1: charge 2.1 arguments 1` is the validation of that call's arguments. It is stored if they are rejected, or
      if the call is deferred, for example for an approval.
    - `shop 1: event 3` is a call of the `event_stream_handler` for the start or the result of a tool call.
    - `shop 1: tools of files 1` lists the tools of the MCP server or dynamic toolset `files`.
    - `shop 1: sleep 1` is a pause of pydantic-ai, for example between two polls. The job sleeps without a worker.
    - `shop 1: end` records that the run has returned its result.

    event_stream_handler: gets the model's events while they stream, and is not called again on a replay.
    models: further `Model` objects that a run may choose, by names of your own.
    name: begins the names of the steps; default: the name of the agent.
    """

    def for_agent(self, agent: Any) -> Any:
        """Register the agent's toolsets that have an id. The others get their steps in `get_wrapper_toolset`."""
        bound = super().for_agent(_WithNamedToolsets(agent))
        # A wrapper, such as `PrefixTools`, cannot hold both an innermost and an outermost capability.
        is_unwrapped = any(each is self for each in agent.root_capability.capabilities)
        return CombinedCapability([QuietReplays(), bound]) if is_unwrapped else bound

    def get_default_run_id(self) -> str | None:
        """An id that each replay of the run repeats, so that a tool can make an idempotency key of it."""
        return runs_of_job().reserve(self.name) if may_add_steps() else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        """An id that each replay of the run repeats."""
        return durable_exec.conversation_id_from_run_id(run_id) if may_add_steps() else None

    async def wrap_run(self, ctx: RunContext[Any], *, handler: Callable[[], Awaitable[Any]]) -> Any:
        """Give the run's steps their names, and decide what follows from its error."""
        if not may_add_steps():
            return await super().wrap_run(ctx, handler=handler)
        run = runs_of_job().start(self.name, ctx.run_id)
        run.handles_model_errors = _has_hook(ctx, "on_model_request_error")
        run.handles_tool_errors = _has_hook(ctx, "on_tool_execute_error")
        try:
            with setting(current_run, run), setting(tool_call, ""), scope_of(ctx):
                result = await super().wrap_run(ctx, handler=handler)
        except Exception as error:
            if isinstance(error, AgentRunError):
                replays.check_error(run, error)
            failures.classify(error)
            await failures.retry_if_due(run, error)
            raise
        replays.check_result(run)
        await context().step_async(run.name_of(replays.END), lambda: None)
        return result

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: Any, handler: Callable[[Any], Awaitable[Any]]
    ) -> Any:
        """Also accept the `Model` object of `agent.override(model=…)` or `agent.run(model=…)`."""
        is_accepted = False

        async def send(request: Any) -> Any:
            nonlocal is_accepted
            is_accepted = True
            return await handler(request)

        wrap = partial(super().wrap_model_request, ctx, request_context=request_context, handler=send)
        with counting_requests(self.name):
            try:
                return await wrap()
            except UserError:
                if is_accepted or not await model_objects.offer(ctx, request_context):
                    raise
            return await wrap()

    async def resolve_model_id(self, ctx: Any, *, model_id: str) -> Any:
        """The `Model` object with this id, or None if pydantic-ai has to build one."""
        return model_objects.find(model_id) or await super().resolve_model_id(ctx, model_id=model_id)

    async def wrap_tool_validate(self, ctx: RunContext[Any], *, call: Any, tool_def: Any, **others: Any) -> Any:
        """Give a validation the outcome that it had before, although the time, the data or the tool has changed.

        A stored result shows that its arguments were valid. So only two outcomes need a step of their own: a rejection,
        and the acceptance of a call that is deferred, and may never get a result.
        """
        validate = partial(super().wrap_tool_validate, ctx, call=call, tool_def=tool_def, **others)
        if not may_add_steps() or ctx.partial_output:
            return await validate()
        with setting(tool_call, _place_of(ctx, call)):
            is_deferred = tool_def.defer and not ctx.tool_call_approved
            arguments = await self._validated(ctx, validate, is_deferred=is_deferred)
        return call.args_as_dict() if arguments is None else arguments

    async def _validated(
        self, ctx: RunContext[Any], validate: Callable[[], Awaitable[Any]], *, is_deferred: bool
    ) -> Any:
        """The valid arguments, or None if they are invalid now, but were accepted, and the tool will not get them."""
        run, stored = run_of(self.name), steps_of_job().stored.results
        step, verdict = run.next_tool_call, run.next_place("arguments")
        if is_deferred:
            replays.check_deferral(step)
        has_verdict = run.name_of(verdict) in stored
        if has_verdict:
            await self._store_verdict(ctx, verdict, None)  # This raises a stored rejection.
        try:
            arguments = await validate()
        except _REJECTIONS as rejection:
            if step in stored or (has_verdict and is_deferred):
                return None
            if not has_verdict:
                await self._store_verdict(ctx, verdict, rejection)
            raise
        except Exception:  # such as a validator's request for an approval
            if has_run_without_deferral(step):
                return None
            raise
        if is_deferred and not has_verdict:
            await self._store_verdict(ctx, verdict, None)
        return arguments

    async def _store_verdict(self, ctx: RunContext[Any], place: str, rejection: Exception | None) -> None:
        """Make a step of the outcome of a validation, and raise the rejection that the step has stored, if any."""

        async def judge(_ctx: RunContext[Any]) -> None:
            if rejection is not None:
                raise rejection

        with setting(tool_call, place), setting(execution, None):
            await _carry(self._carrier, judge, ctx)

    async def wrap_tool_execute(self, ctx: RunContext[Any], *, call: Any, **others: Any) -> Any:
        """Name the steps of a tool call after that call."""
        with setting(tool_call, _place_of(ctx, call)):
            try:
                return await super().wrap_tool_execute(ctx, call=call, **others)
            except ApprovalRequired, CallDeferred:
                if may_add_steps():
                    replays.check_deferral(run_of(self.name).next_tool_call)
                raise

    async def durable_sleep(self, seconds: float) -> None:
        """Let the job sleep without a worker, as between the polls of a model's background response."""
        if not may_add_steps():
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

        return _NotedToolset(toolset.visit_and_replace(with_steps), self.name)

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
class _NotedToolset(WrapperToolset):  # type: ignore[misc]
    """Describes each call for the `Notes` of its step, and counts its usage apart from that of parallel calls."""

    agent_name: str

    async def call_tool(self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: Any) -> Any:
        if is_inside_step():
            return await self.wrapped.call_tool(name, tool_args, ctx, tool)
        before = copy(ctx.usage)
        executed = Execution(ctx.deps, copy(before), was_deferred=ctx.tool_call_approved or tool.tool_def.defer)
        call = partial(self.wrapped.call_tool, name, tool_args, replace(ctx, usage=executed.usage), tool)
        try:
            with setting(execution, executed):
                return await (self._repeat(call, ctx.deps) if tool.tool_def.durable is False else call())
        finally:
            ctx.usage.incr(executed.usage - before)

    async def _repeat(self, call: Callable[[], Awaitable[Any]], deps: object) -> Any:
        """Run a tool with `durable=False`, so that its changes of `deps` are not taken for those of a parallel step."""
        watch, place = watch_of(run_of(self.agent_name)), tool_call.get()
        try:
            with watch.call_that_repeats(place):
                result = await call()
        except (*_REJECTIONS, ApprovalRequired, CallDeferred):
            watch.check_after_repeat(place, deps)
            raise
        except Exception:
            steps_of_job().branches.note_error()  # The running tools finish, as after the error of a step.
            raise
        watch.check_after_repeat(place, deps)
        return result


@dataclass
class _UnregisteredToolset(WrapperToolset):  # type: ignore[misc]
    """Makes steps of the calls of a toolset that has no id, has a class of its own, or was added to a built agent."""

    carrier: Any

    async def call_tool(self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: Any) -> Any:
        call = partial(self.wrapped.call_tool, name, tool_args, tool=tool)
        if tool.tool_def.durable is False:
            return await call(ctx)
        return await _carry(self.carrier, call, ctx)


async def _carry(carrier: Any, call: Callable[[RunContext[Any]], Awaitable[Any]], ctx: RunContext[Any]) -> Any:
    """Call a function as the step of the current tool call."""
    tools = await carrier.get_tools(ctx)
    return await carrier.call_tool("carry", {"call": call}, ctx, tools["carry"])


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
