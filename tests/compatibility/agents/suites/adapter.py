"""`CqueueDurability` with a scripted model, on the test queue."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass

import pytest
from fastmcp import FastMCP
from pydantic_ai import (
    Agent,
    ApprovalRequired,
    BinaryContent,
    FunctionToolset,
    ModelHTTPError,
    ModelResponse,
    ModelRetry,
    RunContext,
    TextPart,
    ToolCallPart,
    ToolReturn,
    UsageLimits,
)
from pydantic_ai.capabilities import AbstractCapability, HandleDeferredToolCalls, ModelFallback
from pydantic_ai.exceptions import ModelAuthenticationError, ModelRequestRejectedError, ModelServerError
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.toolsets import AbstractToolset

from cqueue import App, context
from cqueue.pydantic_ai import CqueueDurability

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
        app = App(defaults="1.6")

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
        *("shop 1: charge 1.1", "shop 1: event 1", "shop 1: event 2", "shop 1: model 1", "shop 1: model 2"),
        *("till 1: charge 1.1", "till 1: charge 1.2", "till 1: model 1", "till 1: model 2"),
        *("till 2: charge 1.1", "till 2: charge 1.2", "till 2: model 1", "till 2: model 2"),
    ]


@pytest.mark.parametrize("call_id", ["", "call_0", "x" * 2_000, "a\n#gathered"], ids=["empty", "same", "long", "odd"])
def test_any_id_of_a_tool_call_and_any_name_of_an_agent_works(world, call_id):
    agent = agent_of(world.model(["charge"], ["charge"], call_id=call_id), name="shop\n" * 50, tools=[world.charge])
    assert len(names_of(world.run(lambda: agent.run("a")))) == 5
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

    assert names_of(world.run(body)) == ["shop 1: model 1", "shop 1: charge 1.1", "shop 1: model 2"]
    assert world.calls == ["model", "charge 0", "model"]


def test_outside_of_a_job_the_agent_is_an_ordinary_one(world):
    agent = agent_of(world.model(["charge"]), tools=[world.charge], stream=drain)
    assert len({asyncio.run(agent.run("a")).run_id for _ in range(2)}) == 2
    assert world.calls == ["model", "charge 0", "model"] * 2


def test_an_agent_in_a_batch_kills_its_job_before_any_request(world):
    app = App(defaults="1.6")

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
        "shop 2: model 1",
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
