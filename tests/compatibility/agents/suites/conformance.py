"""The suite with which pydantic-ai checks its engines."""

from uuid import uuid4

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

from cqueue import testing
from cqueue.pydantic_ai import CqueueDurability


class Engine:
    name = "cqueue"

    def __init__(self):
        self._records = {}

    def durability(self):
        return CqueueDurability()

    async def run(self, agent, prompt):
        return await self._continue(agent, prompt, {}, {})

    async def recover(self, run, *, after=None):
        agent, prompt, steps, fields = self._records[run.id]
        return await self._continue(agent, prompt, dict(list(steps.items())[:after]), fields)

    async def _continue(self, agent, prompt, stored, fields):
        with testing.context(steps=stored, **fields) as context:
            try:
                output = (await agent.run(prompt)).output
            except Exception as error:  # noqa: BLE001 - the suite judges it
                output = error
        run_id, steps = str(uuid4()), stored | context.steps
        self._records[run_id] = agent, prompt, steps, {"created_at": context.job.created_at}
        return EngineRun(run_id, output, list(steps))


class TestCqueue(DurableEngineSuite):
    @pytest.fixture
    def engine(self):
        return Engine()

    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"
