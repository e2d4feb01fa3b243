"""`CqueueDurability` with a scripted model, on the test queue."""

import asyncio
import json
import sqlite3
from collections import deque
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from functools import cached_property
from types import SimpleNamespace

import pytest
from fastmcp import FastMCP
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from pydantic import BaseModel, Field
from pydantic_ai import (
    Agent,
    ApprovalRequired,
    BinaryContent,
    DocumentUrl,
    FunctionToolset,
    InstrumentationSettings,
    ModelHTTPError,
    ModelResponse,
    ModelRetry,
    RunContext,
    TextPart,
    Tool,
    ToolCallPart,
    ToolReturn,
    UsageLimits,
)
from pydantic_ai.capabilities import (
    AbstractCapability,
    HandleDeferredToolCalls,
    Instrumentation,
    ModelFallback,
    ResolveModelId,
    WrapperCapability,
)
from pydantic_ai.exceptions import ModelAuthenticationError, ModelRequestRejectedError, ModelServerError
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.models.test import TestModel
from pydantic_ai.toolsets import AbstractToolset

from cqueue import App, context
from cqueue.pydantic_ai import CqueueDurability, deps_watch

CATEGORIES = {400: ModelRequestRejectedError, 401: ModelAuthenticationError, 500: ModelServerError}


class World:
    """Records the calls of models and tools."""

    def __init__(self, q):
        self.q, self.calls, self.messages = q, [], []

    def model(self, *turns, name="model", status=lambda: None, call_id=None):
        """A model that calls the tools of each turn with the items "0", "1" and so on, and then says its name."""

        def respond(messages, _info):
            self.calls.append(name)
            self.messages = messages
            if code := status():
                raise ModelHTTPError.for_category(CATEGORIES[code], status_code=code, model_name=name)
            turn = sum(isinstance(each, ModelResponse) for each in messages)
            if turn >= len(turns):
                return ModelResponse([TextPart(name)])
            ids = {} if call_id is None else {"tool_call_id": call_id}
            return ModelResponse([ToolCallPart(tool, {"item": str(at)}, **ids) for at, tool in enumerate(turns[turn])])

        async def stream(messages, info):
            for at, part in enumerate(respond(messages, info).parts):
                if isinstance(part, TextPart):
                    yield part.content
                else:
                    yield {at: DeltaToolCall(part.tool_name, json.dumps(part.args), tool_call_id=part.tool_call_id)}

        return FunctionModel(respond, stream_function=stream, model_name=name)

    def charge(self, item: str) -> str:
        self.calls.append(f"charge {item}")
        return "charged"

    def run(self, body, **options):
        """Run `body` as a task with all its retries, and return the job."""
        app = App()

        @app.task(**options)
        async def task() -> str:
            result = await body()
            return getattr(result, "output", result)

        handle = task.enqueue()
        self.q.run_due(app, retries=True)
        return self.q.get(handle.id)


@pytest.fixture(params=[False, True], ids=["once", "replayed"])
def world(cqueue_queue, request):
    cqueue_queue.replay = request.param
    return World(cqueue_queue)


def agent_of(model, *capabilities, name="shop", stream=None, models=None, **options):
    durability = CqueueDurability(event_stream_handler=stream, models=models)
    return Agent(model, name=name, capabilities=[*capabilities, durability], **options)


async def drain(_ctx, events):
    async for _ in events:
        pass


def names_of(job):
    assert job.status == "CONCLUDED", (job.errors[-1:], job.parked)
    return [step.name for step in job.steps]


# -- steps


def test_the_names_of_steps_never_change(world):
    agent = agent_of(world.model(["charge"]), tools=[world.charge], stream=drain)
    other = agent_of(world.model(["charge", "charge"]), name="till", tools=[world.charge])

    async def body():
        await agent.run("a")
        await other.run("b")
        return await other.run("c")

    assert sorted(names_of(world.run(body))) == [
        "shop 1: charge 1.1",
        "shop 1: end",
        "shop 1: event 1",
        "shop 1: event 2",
        "shop 1: model 1",
        "shop 1: model 2",
        "till 1: charge 1.1",
        "till 1: charge 1.2",
        "till 1: end",
        "till 1: model 1",
        "till 1: model 2",
        "till 2: charge 1.1",
        "till 2: charge 1.2",
        "till 2: end",
        "till 2: model 1",
        "till 2: model 2",
    ]


@pytest.mark.parametrize("call_id", ["", "call_0", "x" * 2_000, "a\n#gathered"], ids=["empty", "same", "long", "odd"])
def test_any_id_of_a_tool_call_and_any_name_of_an_agent_works(world, call_id):
    agent = agent_of(world.model(["charge"], ["charge"], call_id=call_id), name="shop\n" * 50, tools=[world.charge])
    assert len(names_of(world.run(lambda: agent.run("a")))) == 6
    assert world.calls == ["model", "charge 0", "model", "charge 0", "model"]


class OwnToolset(AbstractToolset):
    id = None

    def __init__(self, function):
        self._inner = FunctionToolset([function])

    async def get_tools(self, ctx):
        return await self._inner.get_tools(ctx)

    async def call_tool(self, name, tool_args, ctx, tool):
        return await self._inner.call_tool(name, tool_args, ctx, tool)


@pytest.mark.parametrize(
    "way",
    [
        "decorator",
        "no id",
        "mcp without id",
        "function",
        "toolset",
        "dynamic",
        "run",
        "override",
        "class",
        "mcp",
        "mcp of the run",
    ],
)
def test_a_tool_is_a_step_however_it_is_declared(world, way):
    server = FastMCP("till")
    server.tool(world.charge)

    async def body():
        toolsets = {
            "toolset": [FunctionToolset([world.charge], id="till")],
            "no id": [FunctionToolset([world.charge])],
            "mcp without id": [MCPToolset(server)],
            "function": [lambda _ctx: FunctionToolset([world.charge])],
            "class": [OwnToolset(world.charge)],
            "mcp": [MCPToolset(server, id="till")],
        }
        of_run = {"run": [FunctionToolset([world.charge])], "mcp of the run": [MCPToolset(server)]}
        agent = agent_of(world.model(["charge"]), toolsets=toolsets.get(way))
        if way == "decorator":
            agent.tool_plain(world.charge)
        if way == "dynamic":
            agent.toolset(lambda _ctx: FunctionToolset([world.charge]))
        with agent.override(**({"tools": [world.charge]} if way == "override" else {})):
            return await agent.run("a", toolsets=of_run.get(way))

    assert "shop 1: charge 1.1" in names_of(world.run(body))
    assert world.calls == ["model", "charge 0", "model"]


@pytest.mark.parametrize("is_registered", [True, False])
def test_an_image_stays_an_image(world, is_registered):
    def photo(item: str):
        return ToolReturn(BinaryContent(b"\xff", media_type="image/png"), metadata={"margin": 1})

    agent = agent_of(world.model(["photo"]), tools=[photo] if is_registered else [])
    names_of(world.run(lambda: agent.run("a", toolsets=[] if is_registered else [FunctionToolset([photo])])))
    returned = world.messages[-1].parts[0]
    assert (returned.content.data, returned.metadata) == (b"\xff", {"margin": 1})


def test_parallel_runs_of_one_agent_keep_their_results(world):
    agent = agent_of(FunctionModel(lambda messages, _: ModelResponse([TextPart(messages[0].parts[0].content)])))

    async def body():
        return "".join(result.output for result in await asyncio.gather(*map(agent.run, "abcd")))

    assert world.run(body).result == "abcd"


@pytest.mark.parametrize("way", ["run_stream", "iter", "run_sync"])
def test_each_way_to_run_an_agent_stores_its_steps(world, way):
    agent = agent_of(world.model(["charge"]), tools=[world.charge])

    async def body():
        if way == "run_sync":
            return await asyncio.to_thread(agent.run_sync, "a")
        if way == "run_stream":
            async with agent.run_stream("a") as result:
                return await result.get_output()
        async with agent.iter("a") as run:
            async for _ in run:
                pass
        return run.result

    assert names_of(world.run(body)) == ["shop 1: model 1", "shop 1: charge 1.1", "shop 1: model 2", "shop 1: end"]
    assert world.calls == ["model", "charge 0", "model"]


def test_outside_of_a_job_the_agent_is_an_ordinary_one(world):
    agent = agent_of(world.model(["charge"]), tools=[world.charge], stream=drain)
    assert len({asyncio.run(agent.run("a")).run_id for _ in range(2)}) == 2
    assert world.calls == ["model", "charge 0", "model"] * 2


def test_an_agent_in_a_batch_kills_its_job_before_any_request(world):
    app = App()

    @app.task(batch=2)
    async def ask(questions: list[str]) -> list[str]:
        return [(await agent_of(world.model()).run(each)).output for each in questions]

    handle = ask.enqueue("a")
    world.q.run_due(app)
    assert (handle.status(), world.calls) == ("DEAD", [])


def test_an_agent_in_a_tool_is_part_of_its_step(world):
    inner = agent_of(world.model(name="inner"))

    async def delegate(item: str) -> str:
        return (await inner.run(item)).output

    agent = agent_of(world.model(["delegate"]), tools=[delegate])

    async def body():
        await agent.run("a")
        return await inner.run("b")

    assert names_of(world.run(body)) == [
        "shop 1: model 1",
        "shop 1: delegate 1.1",
        "shop 1: model 2",
        "shop 1: end",
        "shop 2: model 1",
        "shop 2: end",
    ]


def test_a_wait_in_a_tool_kills_the_job(world):
    async def ask(item: str) -> None:
        await context().wait_for_async("person")

    job = world.run(lambda: agent_of(world.model(["ask"]), tools=[ask]).run("a"))
    assert (job.status, len(job.errors)) == ("DEAD", 1)


def test_each_try_of_a_tool_has_the_same_idempotency_key(world):
    keys = []

    def pay(ctx: RunContext, item: str) -> None:
        keys.append((ctx.run_id, ctx.run_step, ctx.tool_call_id))
        if len(keys) == 1:
            raise ConnectionError

    agent = agent_of(world.model(["pay"], call_id="call_0"), tools=[pay])
    for _ in range(2):
        names_of(world.run(lambda: agent.run("a")))
    assert keys[0] == keys[1] != keys[2]


# -- errors


@dataclass
class TellsTheModel(AbstractCapability):
    async def on_tool_execute_error(self, _ctx, *, error, **_):
        if not isinstance(error, LookupError):
            raise error
        return "that has failed"


@pytest.mark.parametrize(("error", "runs"), [(ModelRetry("no"), 1), (KeyError(), 1), (ApprovalRequired(), 2)])
def test_a_tool_whose_error_the_agent_handles_runs_once_for_each_call(world, error, runs):
    def pay(ctx: RunContext, item: str) -> None:
        world.calls.append("pay")
        if not ctx.tool_call_approved:
            raise error

    approve = HandleDeferredToolCalls(lambda _ctx, requests: requests.build_results(approve_all=True))
    hooks = [TellsTheModel()] if isinstance(error, KeyError) else [approve]
    job = world.run(lambda: agent_of(world.model(["pay"]), *hooks, tools=[pay]).run("a"))
    assert (job.status, job.errors, world.calls) == ("CONCLUDED", (), ["model", *["pay"] * runs, "model"])


@pytest.mark.parametrize(("status", "requests"), [(400, 1), (401, 7), (500, 7)])
def test_only_a_request_that_a_retry_may_mend_is_sent_again(world, status, requests):
    job = world.run(lambda: agent_of(world.model(status=lambda: status)).run("a"), max_attempts=7)
    assert (job.status, len(world.calls)) == ("DEAD", requests)


def test_an_exceeded_usage_limit_is_not_retried(world):
    agent = agent_of(world.model(["charge"]), tools=[world.charge])
    job = world.run(lambda: agent.run("a", usage_limits=UsageLimits(request_limit=1)))
    assert (job.status, len(job.errors)) == ("DEAD", 1)


@pytest.mark.parametrize("hooks", [[], [TellsTheModel()]], ids=["plain", "hook"])
@pytest.mark.parametrize(("status", "tries"), [(400, 1), (500, 5)])
def test_the_task_catches_an_error_by_its_class_after_its_tries(world, status, tries, hooks):
    def pay(item: str) -> None:
        world.calls.append("pay")
        raise ModelHTTPError.for_category(CATEGORIES[status], status_code=status, model_name="inner")

    async def body():
        try:
            return await agent_of(world.model(["pay"]), *hooks, tools=[pay]).run("a")
        except ModelHTTPError:
            await context().step_async("undo", world.calls.append, "undo")
            raise

    assert (world.run(body).status, world.calls) == ("DEAD", ["model", *["pay"] * tries, "undo"])


def with_fallback(world, way, first, second):
    main, spare = world.model(status=first), world.model(name="spare", status=second)
    if way == "model":
        return agent_of(FallbackModel(main, spare))
    return agent_of(main, ModelFallback(spare, fallback_on=(ModelHTTPError,)), models={"spare": spare})


@pytest.mark.parametrize("way", ["model", "capability"])
@pytest.mark.parametrize("status", [400, 500])
def test_a_fallback_is_asked_at_once(world, way, status):
    agent = with_fallback(world, way, lambda: status, lambda: None)
    job = world.run(lambda: agent.run("a"))
    assert (job.result, job.errors, world.calls) == ("spare", (), ["model", "spare"])


@pytest.mark.parametrize("way", ["model", "capability"])
def test_the_first_model_is_asked_again_if_its_fallback_fails_too(world, way):
    agent = with_fallback(world, way, iter([500] * 8 + [None]).__next__, lambda: 400)
    assert (world.run(lambda: agent.run("a")).result, world.calls) == ("model", ["model", "spare"] * 8 + ["model"])


@pytest.mark.parametrize("way", ["model", "capability"])
def test_a_request_that_all_models_reject_is_sent_once_to_each(world, way):
    agent = with_fallback(world, way, lambda: 400, lambda: 400)
    assert (world.run(lambda: agent.run("a")).status, world.calls) == ("DEAD", ["model", "spare"])


@pytest.mark.parametrize("way", ["model", "capability"])
def test_no_model_is_asked_again_after_the_task_has_undone_its_work(world, way):
    agent = with_fallback(world, way, lambda: 500, lambda: 500)

    async def body():
        try:
            return await agent.run("a")
        except Exception:
            await context().step_async("undo", world.calls.append, "undo")
            raise

    assert (world.run(body, max_attempts=5).status, world.calls) == ("DEAD", ["model", "spare"] * 5 + ["undo"])


@pytest.mark.parametrize("hooks", [[], [TellsTheModel()]], ids=["plain", "hook"])
def test_a_streaming_agent_outlasts_an_outage_of_parallel_tools_that_recover_one_by_one(world, hooks):
    failures_left = [11, 4, 4, 6, 0]  # The backoffs after eleven failures last half an hour.

    async def pay(item: str) -> None:
        failures_left[int(item)] -= 1
        if failures_left[int(item)] >= 0:
            raise ConnectionError
        world.calls.append(item)

    agent = agent_of(world.model(["pay"] * 5), *hooks, tools=[pay], stream=drain)
    names_of(world.run(lambda: agent.run("a")))
    assert sorted(world.calls) == [*"01234", "model", "model"]


@pytest.mark.parametrize("hooks", [[], [TellsTheModel()]], ids=["plain", "hook"])
def test_a_running_tool_is_not_interrupted_by_the_failure_of_another(world, hooks):
    async def pay(item: str) -> None:
        world.calls.append(item)
        if item == "0" and world.calls.count("0") < 8:
            raise ConnectionError
        if item == "1":
            with suppress(TimeoutError):  # longer than the handling of the other tool's error
                await asyncio.wait_for(asyncio.Event().wait(), 0.3)

    names_of(world.run(lambda: agent_of(world.model(["pay", "pay"]), *hooks, tools=[pay], stream=drain).run("a")))
    assert world.calls.count("1") == 1


def test_a_running_tool_is_not_interrupted_by_the_failure_of_a_tool_that_is_no_step(world):
    async def reserve(item: str) -> None:
        while "pay" not in world.calls:  # noqa: ASYNC110 - a replay has no event
            await asyncio.sleep(0)
        world.calls.append("reserve")
        if world.calls.count("reserve") == 1:
            raise ConnectionError

    async def pay(item: str) -> None:
        world.calls.append("pay")
        with suppress(TimeoutError):  # longer than the handling of the other tool's error
            await asyncio.wait_for(asyncio.Event().wait(), 0.3)

    agent = agent_of(world.model(["reserve", "pay"]), tools=[Tool(reserve, durable=False), pay])
    names_of(world.run(lambda: agent.run("a")))
    assert world.calls.count("pay") == 1


# -- other models than the agent's


@pytest.mark.parametrize("stream", [None, drain])
@pytest.mark.parametrize("is_named", [False, True])
def test_a_test_overrides_the_model(world, is_named, stream):
    own = "openai:never-built" if is_named else world.model()
    agent = agent_of(own, tools=[world.charge], stream=stream, defer_model_check=True)
    with agent.override(model=TestModel(custom_output_text="tested")):
        job = world.run(lambda: agent.run("a"))
    assert (job.result, world.calls) == ("tested", ["charge a"])
    assert {"shop 1: model 1", "shop 1: charge 1.1", "shop 1: model 2"} <= set(names_of(job))


def test_a_test_replaces_the_model_of_a_task_that_runs_in_a_thread(world, monkeypatch):
    app, agent = App(), agent_of(world.model())

    @app.task
    def ask() -> str:
        return agent.run_sync("a").output

    monkeypatch.setattr(agent, "model", TestModel(custom_output_text="tested"))
    handle = ask.enqueue()
    world.q.run_due(app)
    assert (handle.result(), world.calls) == ("tested", [])


def test_parallel_runs_keep_their_own_model_objects(world):
    agent = agent_of(world.model(), tools=[world.charge])

    async def body():
        runs = [agent.run("a", model=world.model(["charge"], name=name)) for name in ("ann", "bob")]
        return " ".join(result.output for result in await asyncio.gather(*runs))

    assert world.run(body).result == "ann bob"
    assert sorted(world.calls) == ["ann", "ann", "bob", "bob", "charge 0", "charge 0"]


def test_an_overridden_request_never_reaches_the_model_of_a_resolver_that_claims_every_id(world):
    agent = agent_of(world.model(), ResolveModelId(lambda _ctx, _id: world.model(name="real")))
    with agent.override(model=TestModel()):
        job = world.run(lambda: agent.run("a"))
    assert (job.status, world.calls) == ("DEAD", [])
    assert "models=" in job.errors[-1].error


# -- telemetry


class Telemetry:
    def __init__(self):
        self._spans, self._metrics, tracers = InMemorySpanExporter(), InMemoryMetricReader(), TracerProvider()
        tracers.add_span_processor(SimpleSpanProcessor(self._spans))
        meters = MeterProvider([self._metrics])
        self.settings = InstrumentationSettings(tracer_provider=tracers, meter_provider=meters)

    def spans(self, operation):
        return [span for span in self._spans.get_finished_spans() if span.name.startswith(operation)]

    def input_tokens(self):
        """The sums in the spans of the requests, in those of the runs, and in the metric."""
        [scope] = self._metrics.get_metrics_data().resource_metrics[0].scope_metrics
        [metric] = [each for each in scope.metrics if each.name == "gen_ai.client.token.usage"]
        return (
            sum(span.attributes["gen_ai.usage.input_tokens"] for span in self.spans("chat")),
            sum(span.attributes["gen_ai.aggregated_usage.input_tokens"] for span in self.spans("invoke_agent")),
            sum(each.sum for each in metric.data.data_points if each.attributes["gen_ai.token.type"] == "input"),
        )


@pytest.mark.parametrize("stream", [None, drain])
@pytest.mark.parametrize("way", ["capability", "attribute"])
def test_a_replayed_run_reports_no_spans_and_no_tokens(cqueue_queue, way, stream):
    world, telemetry, app, used = World(cqueue_queue), Telemetry(), App(), {}
    capabilities = [Instrumentation(telemetry.settings)] if way == "capability" else []
    agent = agent_of(world.model(["charge"]), *capabilities, tools=[world.charge], stream=stream)
    if way == "attribute":
        agent.instrument = telemetry.settings

    @app.task
    async def chat() -> None:
        for turn in range(10):
            used[turn] = (await agent.run("a")).usage.input_tokens
            await context().sleep_async(f"pause {turn}", 60)

    handle = chat.enqueue()
    for _ in range(11):
        world.q.run_due(app)
        world.q.advance(60)
    assert handle.status() == "CONCLUDED"
    assert [len(telemetry.spans(name)) for name in ("invoke_agent", "chat", "execute_tool")] == [10, 20, 10]
    assert telemetry.input_tokens() == (sum(used.values()),) * 3


@pytest.mark.parametrize("wrap", [lambda capability: capability, WrapperCapability], ids=["plain", "wrapped"])
def test_a_run_that_continues_after_an_approval_reports_each_request_once(cqueue_queue, wrap):
    async def ask(_ctx, requests):
        await context().wait_for_async("approve")
        return requests.build_results(approve_all=True)

    world, telemetry, app = World(cqueue_queue), Telemetry(), App()
    capabilities = Instrumentation(telemetry.settings), HandleDeferredToolCalls(ask), wrap(CqueueDurability())
    tools = [Tool(world.charge, requires_approval=True)]
    agent = Agent(world.model(["charge"]), name="shop", tools=tools, capabilities=capabilities)

    @app.task
    async def tokens() -> int:
        return (await agent.run("a")).usage.input_tokens

    handle = tokens.enqueue()
    world.q.run_due(app)
    world.q.answer(handle.id, "approve", True)
    world.q.run_due(app)
    of_requests, _, of_metric = telemetry.input_tokens()
    assert of_requests == of_metric == handle.result()
    assert len(telemetry.spans("chat")) == 2


# -- replays


class Chat:
    """A job that runs the agent once for each message. A test replaces `agent` to deploy other code."""

    def __init__(self, world, agent, deps=lambda: None):
        self.world, self.agent, self.app = world, agent, App()
        self.histories = []

        @self.app.task
        async def chat() -> None:
            result = await self.agent.run("a", deps=deps())
            self.histories.append([str(getattr(each.parts[0], "content", "")) for each in result.all_messages()])
            await context().wait_for_async("say")

        self.id = chat.enqueue().id
        world.q.run_due(self.app)
        self.calls = list(world.calls)

    def resume(self, agent=None):
        """Replay the finished run, check that no model or tool is called, and return the job."""
        self.agent = agent or self.agent
        assert self.world.q.get(self.id).waiting_for == "say"
        self.world.q.answer(self.id, "say", "more")
        self.world.q.run_due(self.app)
        assert self.world.calls == self.calls
        return self.world.q.get(self.id)

    def check_unchanged(self, agent=None):
        names_of(self.resume(agent))
        assert self.histories[-1] == self.histories[0]


def deciding(answer):
    def decide(_ctx, requests):
        return requests.build_results(approvals={call.tool_call_id: answer for call in requests.approvals})

    return HandleDeferredToolCalls(decide)


def test_a_denied_call_does_not_run_after_its_approval_is_removed(world):
    model = world.model(["charge"])
    chat = Chat(world, agent_of(model, deciding(False), tools=[Tool(world.charge, requires_approval=True)]))
    assert "new step shop 1: charge 1.1" in chat.resume(agent_of(model, tools=[world.charge])).parked.reason


@pytest.mark.parametrize("change", ["name", "approval", "approval of the toolset"])
def test_a_replay_that_would_skip_a_finished_call_parks_until_a_rollback(world, change):
    model = world.model(["charge"], ["charge"])
    old = agent_of(model, tools=[world.charge])
    options = {
        "name": {"tools": [Tool(world.charge, name="pay")]},
        "approval": {"tools": [Tool(world.charge, requires_approval=True)]},
        "approval of the toolset": {"toolsets": [FunctionToolset([world.charge]).approval_required()]},
    }
    chat = Chat(world, old)
    new = agent_of(model, deciding(True), **options[change])
    assert "finished tool call shop 1: charge 1.1" in chat.resume(new).parked.reason
    chat.agent = old
    world.q.advance(3_600)
    world.q.run_due(chat.app)
    assert (world.q.get(chat.id).status, world.calls) == ("CONCLUDED", chat.calls)


def test_a_renamed_agent_parks_its_job_before_any_request(world):
    model = world.model(["charge"])
    chat = Chat(world, agent_of(model, tools=[world.charge]))
    job = chat.resume(agent_of(model, name="cashier", tools=[world.charge]))
    assert ("would begin cashier 1: model 1" in job.parked.reason, world.calls) == (True, chat.calls)


@pytest.mark.parametrize("way", ["tool", "toolset"])
def test_an_approved_call_is_replayed(world, way):
    options = {
        "tool": {"tools": [Tool(world.charge, requires_approval=True)]},
        "toolset": {"toolsets": [FunctionToolset([world.charge]).approval_required()]},
    }
    Chat(world, agent_of(world.model(["charge"]), deciding(True), **options[way])).check_unchanged()
    assert world.calls == ["model", "charge 0", "model"]


def test_finished_calls_keep_their_results_after_a_parameter_is_added(world):
    def charge(item: str, currency: str) -> None:
        world.calls.append(currency)

    model = world.model(["charge"], ["charge"])
    Chat(world, agent_of(model, tools=[world.charge])).check_unchanged(agent_of(model, tools=[charge]))


@pytest.mark.parametrize("approval", [None, True, False])
@pytest.mark.parametrize("was_valid", [True, False])
def test_a_validation_keeps_its_outcome_when_the_data_changes(world, was_valid, approval):
    is_valid = was_valid

    def validate(_ctx, item):
        if not is_valid:
            raise ModelRetry("sold out")

    tool = Tool(world.charge, args_validator=validate, requires_approval=approval is not None)
    chat = Chat(world, agent_of(world.model(["charge"]), deciding(approval), tools=[tool]))
    is_valid = not was_valid
    chat.check_unchanged()
    assert ("charge 0" in world.calls) == (was_valid and approval is not False)


def test_a_rejected_call_stays_rejected_after_a_parameter_is_removed(world):
    def charge(item: str, currency: str) -> None:
        world.calls.append(currency)

    model = world.model(["charge"])
    chat = Chat(world, agent_of(model, tools=[charge]))
    chat.check_unchanged(agent_of(model, tools=[world.charge]))
    assert "Field required" in chat.histories[-1][2]


@pytest.mark.parametrize(("retries", "reason"), [(1, "new step shop 1: model 2"), (0, "stored step shop 1: end")])
def test_a_finished_run_sends_no_request_after_its_output_type_has_changed(world, retries, reason):
    class Old(BaseModel):
        item: str

    class New(Old):
        price: int

    model = world.model(["final_result"])
    chat = Chat(world, agent_of(model, output_type=Old))
    assert reason in chat.resume(agent_of(model, output_type=New, retries=retries)).parked.reason


def test_a_later_outage_does_not_park_a_run_that_has_handled_errors(world):
    def pay(item: str) -> None:
        raise KeyError

    main = world.model(["pay"], status=iter([500, 500, 500, None]).__next__)
    spare = world.model(["pay"], name="spare", status=iter([None, 500, 500]).__next__)
    hooks = ModelFallback(spare, fallback_on=(ModelHTTPError,)), TellsTheModel()
    agent = agent_of(main, *hooks, models={"spare": spare}, tools=[pay])
    names_of(world.run(lambda: agent.run("a")))


@dataclass
class Deps:
    cart: list = field(default_factory=list)
    client: object = field(default_factory=object)
    _cache: dict = field(default_factory=dict)


def test_a_replay_that_would_lose_a_change_of_deps_parks(world):
    def add(ctx: RunContext, item: str) -> None:
        ctx.deps.cart.append(item)

    chat = Chat(world, agent_of(world.model(["add"]), tools=[add]), Deps)
    job = world.q.get(chat.id) if world.q.replay else chat.resume()
    assert "ctx.deps.cart in the step shop 1: add 1.1" in job.parked.reason
    for text in (job.parked.reason, world.q.log(chat.id).lines[0].text):
        assert "`durable=False`" in text
        assert "no outside effect" in text


def overlapping(world, first, second, *, durable):
    """A chat with the tools `quick` and `slow`, which call `first` and `second` with `deps`.

    `second` gets a function that waits for `quick` to end. On a replay, `quick` ends after the stored `slow`.
    """
    events = {}

    async def quick(ctx: RunContext, item: str) -> None:
        await asyncio.sleep(0.2)
        first(ctx.deps)
        events["quick"].set()

    async def slow(ctx: RunContext, item: str) -> None:
        async def after_quick():
            await events["quick"].wait()
            await asyncio.sleep(0.05)

        await second(ctx.deps, after_quick)

    def new_deps():
        events["quick"] = asyncio.Event()
        return Deps()

    tools = [Tool(quick, durable=durable), slow]
    return Chat(world, agent_of(world.model(["slow", "quick"]), tools=tools), new_deps)


def fill_cart(deps):
    deps.cart.append("tea")


async def only_wait(_deps, after_quick):
    await after_quick()


async def fill_cart_and_wait(deps, after_quick):
    fill_cart(deps)
    await after_quick()


async def wait_and_fill_cart(deps, after_quick):
    await after_quick()
    fill_cart(deps)


def test_a_tool_that_is_not_durable_may_change_deps_beside_a_durable_tool(world):
    chat = overlapping(world, fill_cart, only_wait, durable=False)
    chat.check_unchanged()
    assert not world.q.log(chat.id).lines


@pytest.mark.parametrize(
    ("first", "second"),
    [(id, fill_cart_and_wait), (id, wait_and_fill_cart), (fill_cart, wait_and_fill_cart)],
    ids=["meanwhile", "afterwards", "both"],
)
def test_a_lost_change_of_deps_parks_beside_a_tool_that_is_not_durable(world, first, second):
    chat = overlapping(world, first, second, durable=False)
    job = world.q.get(chat.id) if world.q.replay else chat.resume()
    assert "ctx.deps.cart in the step shop 1: slow 1.1" in job.parked.reason


def in_turn(world, early, late):
    """A chat with two parallel tools. Each is a pair: whether the tool is durable, and what it adds to the cart."""

    def tool_of(name, seconds, durable, added):
        async def run(ctx: RunContext, item: str) -> None:
            await asyncio.sleep(seconds)
            ctx.deps.cart.extend([added] if added else [])

        return Tool(run, name=name, durable=durable)

    tools = [tool_of("early", 0.1, *early), tool_of("late", 0.5, *late)]
    return Chat(world, agent_of(world.model(["early", "late"]), tools=tools), Deps)


@pytest.mark.parametrize("item", ["tea", "milk", None], ids=["equal change", "other change", "no change"])
def test_a_lost_change_of_deps_parks_if_a_tool_that_is_not_durable_ends_later(world, item):
    chat = in_turn(world, (True, "tea"), (False, item))
    job = world.q.get(chat.id) if world.q.replay else chat.resume()
    assert "ctx.deps.cart in the step shop 1: early 1.1" in job.parked.reason
    assert "a replay would park this job" in str(world.q.log(chat.id).lines)


def test_a_lost_change_of_deps_parks_if_a_tool_that_is_not_durable_changes_the_field_meanwhile(world):
    chat = overlapping(world, fill_cart, fill_cart_and_wait, durable=False)
    job = world.q.get(chat.id) if world.q.replay else chat.resume()
    assert "ctx.deps.cart in the step shop 1: slow 1.1" in job.parked.reason


def test_a_sequential_tool_that_is_not_durable_may_change_deps_at_any_time(world):
    async def add(ctx: RunContext, item: str) -> None:
        fill_cart(ctx.deps)
        await asyncio.sleep(0.2)
        fill_cart(ctx.deps)

    tools = [Tool(add, durable=False, sequential=True), world.charge]
    Chat(world, agent_of(world.model(["charge", "add"]), tools=tools), Deps).check_unchanged()


def test_a_lost_change_of_deps_names_all_durable_tools_that_may_have_made_it(world):
    world.q.replay = False
    reason = overlapping(world, fill_cart, only_wait, durable=True).resume().parked.reason
    assert "ctx.deps.cart in one of the parallel steps" in reason
    assert "slow 1.1" in reason
    assert "quick 1.2" in reason


class Cart:
    def __init__(self):
        self.items = []


class SlottedCart:
    __slots__ = ("items",)

    def __init__(self):
        self.items = deque()


@pytest.mark.parametrize(
    ("new_deps", "items_of"),
    [
        (lambda: Deps(Cart()), lambda deps: deps.cart.items),
        (lambda: Deps(SlottedCart()), lambda deps: deps.cart.items),
        (lambda: Deps(deque()), lambda deps: deps.cart),
        (lambda: {"cart": Cart()}, lambda deps: deps["cart"].items),
    ],
    ids=["object", "slots", "deque", "dict"],
)
def test_a_replay_that_would_lose_a_change_of_a_plain_object_parks(world, new_deps, items_of):
    def add(ctx: RunContext, item: str) -> None:
        items_of(ctx.deps).append(item)

    chat = Chat(world, agent_of(world.model(["add"]), tools=[add]), new_deps)
    job = world.q.get(chat.id) if world.q.replay else chat.resume()
    assert "would lose the change of ctx.deps" in job.parked.reason
    assert "underscore" in job.parked.reason


def test_a_tool_may_change_the_private_data_and_the_inner_objects_of_a_client(world):
    def new_deps():
        return Deps(client=SimpleNamespace(pool=Cart(), _calls=[]))

    def look(ctx: RunContext, item: str) -> None:
        ctx.deps.client.pool.items.append(item)
        ctx.deps.client._calls.append(item)

    Chat(world, agent_of(world.model(["look"]), tools=[look]), new_deps).check_unchanged()


class LazyClient:
    def __init__(self):
        self.connection = None

    @cached_property
    def prices(self):
        return {"hat": 20}


def test_a_tool_may_let_a_client_connect_and_load_its_data(world):
    def look(ctx: RunContext, item: str) -> None:
        ctx.deps.client.connection = Cart()
        assert ctx.deps.client.prices

    Chat(world, agent_of(world.model(["look"]), tools=[look]), lambda: Deps(client=LazyClient())).check_unchanged()


def test_a_tool_may_use_the_cursor_of_a_database(world):
    def look(ctx: RunContext, item: str) -> None:
        ctx.deps.client.execute("SELECT 1")

    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        agent = agent_of(world.model(["look"]), tools=[look])
        Chat(world, agent, lambda: Deps(client=database.cursor())).check_unchanged()


def test_the_digests_of_version_1_7_park_no_job(world, monkeypatch):
    """Each run of the task has a new `Cart`, but the field beside it is the same in the replay."""
    shared = []

    def add(ctx: RunContext, item: str) -> None:
        ctx.deps.cart[1].append(item)
        ctx.deps.client.items.append(item)

    with monkeypatch.context() as old_version:
        old_version.setattr(deps_watch, "compares_objects", lambda: False)
        chat = Chat(world, agent_of(world.model(["add"]), tools=[add]), lambda: Deps([deque([1]), shared], Cart()))
    chat.check_unchanged()


def test_a_tool_that_is_not_durable_fills_a_plain_class_again_after_an_outage(world):
    def add(ctx: RunContext, item: str) -> None:
        ctx.deps.cart.items.append(item)

    model = world.model(["add"], ["charge", "add"], status=iter([None, 500, None, 500, None]).__next__)
    agent = agent_of(model, tools=[Tool(add, durable=False, sequential=True), world.charge])

    async def body():
        deps = Deps(Cart())
        await agent.run("a", deps=deps)
        return " ".join(deps.cart.items)

    assert world.run(body).result == "0 1"
    assert world.calls.count("charge 0") == 1


def test_a_job_that_has_used_a_tool_before_it_got_durable_false_continues_after_a_redrive_from_that_step(world):
    def add(ctx: RunContext, item: str) -> None:
        ctx.deps.cart.append(item)

    model, deps = world.model(["add"]), []

    def new_deps():
        deps.append(Deps())
        return deps[-1]

    world.q.replay = False
    chat = Chat(world, agent_of(model, tools=[add]), new_deps)
    reason = chat.resume(agent_of(model, tools=[Tool(add, durable=False)])).parked.reason
    assert "finished tool call shop 1: add 1.1" in reason
    assert "redrive it from that step" in reason
    world.q.redrive(chat.id, from_step="shop 1: add 1.1")
    world.q.run_due(chat.app)
    job = world.q.get(chat.id)
    assert (job.parked, deps[-1].cart, world.calls) == (None, ["0"], ["model"] * 3)


def test_a_tool_may_change_a_cache_and_a_client_in_deps(world):
    def look(ctx: RunContext, item: str) -> None:
        ctx.deps._cache[item] = ctx.deps.client = object()

    Chat(world, agent_of(world.model(["look"]), tools=[look]), Deps).check_unchanged()


def test_the_usage_of_parallel_delegates_counts_once(world):
    inner = Agent(world.model(name="inner"))

    async def delegate(ctx: RunContext, item: str) -> str:
        return (await inner.run(item, usage=ctx.usage)).output

    async def body():
        usage = (await agent_of(world.model(["delegate"] * 3), tools=[delegate]).run("a")).usage
        await context().sleep_async("pause", 1)
        return f"{usage.requests} requests, {usage.tool_calls} tools"

    app = App()
    handle = app.task(body).enqueue()
    world.q.run_due(app)
    world.q.advance(2)
    world.q.run_due(app)
    assert (world.q.get(handle.id).result, len(world.calls)) == ("5 requests, 3 tools", 5)


@pytest.mark.parametrize("size", [100, 4_000, 40_000])
def test_a_caught_error_with_a_long_page_is_replayed(world, size):
    def refuse(_messages, _info):
        page = "<p>" * (size // 3)
        raise ModelHTTPError.for_category(ModelRequestRejectedError, status_code=400, model_name="model", body=page)

    async def body():
        try:
            await agent_of(FunctionModel(refuse)).run("a")
        except ModelHTTPError as error:
            await context().sleep_async("pause", 1)
            return [error.status_code, isinstance(error, ModelRequestRejectedError)]

    app = App()
    handle = app.task(body).enqueue()
    world.q.run_due(app)
    world.q.advance(2)
    world.q.run_due(app)
    assert world.q.get(handle.id).result == [400, True]


def test_a_truncated_stream_is_requested_again(world):
    class Truncating(FunctionModel):
        @asynccontextmanager
        async def request_stream(self, *args, **options):
            async with super().request_stream(*args, **options) as response:
                if not world.calls[1:]:
                    response.state = "incomplete"
                yield response

    agent = agent_of(Truncating(stream_function=world.model().stream_function), stream=drain)
    assert (world.run(lambda: agent.run("a")).status, world.calls) == ("CONCLUDED", ["model", "model"])


def test_the_model_sees_the_aliases_and_files_of_a_result(world):
    class Row(BaseModel):
        order_id: int = Field(alias="orderId")

    document = DocumentUrl("https://example.com/terms", media_type="application/pdf", identifier="terms")

    def find(item: str):
        return [Row(orderId=1), document]

    names_of(world.run(lambda: agent_of(world.model(["find"]), tools=[find]).run("a")))
    assert world.messages[-1].parts[0].content == [{"orderId": 1}, document]


def test_a_child_gets_the_history_from_a_step(world):
    app, agent = App(), agent_of(world.model())

    @app.task
    def specialist(history: str) -> int:
        return len(json.loads(history))

    @app.task
    async def hand_over() -> list[int]:
        result = await agent.run("a")
        history = await context().step_async("history", lambda: result.all_messages_json().decode())
        return await context().gather_async("specialist", [specialist.call(history)])

    handle = hand_over.enqueue()
    world.q.run_due(app)
    assert world.q.get(handle.id).result == [2]
