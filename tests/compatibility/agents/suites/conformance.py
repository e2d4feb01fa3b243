"""The suite with which pydantic-ai checks its engines."""

import json
from uuid import uuid4

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

from cqueue import testing
from cqueue.client.job_fields import StepError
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
        errors = {each.name: each for each in fields.get("step_errors", ())} if stored else {}
        with testing.context(steps=stored, **fields | {"step_errors": tuple(errors.values())}) as context:
            store_result = context.store_step

            def store_step(slot, job, step):  # A job keeps the errors of its steps, too.
                if step.result is None and step.error is not None:
                    errors[step.name] = StepError(step.name, json.loads(step.error), job.created_at, 1)
                return store_result(slot, job, step)

            context.store_step = store_step
            try:
                output = (await agent.run(prompt)).output
            except Exception as error:  # noqa: BLE001 - the suite judges it
                output = error
        run_id, steps = str(uuid4()), stored | context.steps
        fields = {"created_at": context.job.created_at, "step_errors": tuple(errors.values())}
        self._records[run_id] = agent, prompt, steps, fields
        return EngineRun(run_id, output, list(steps))


class TestCqueue(DurableEngineSuite):
    @pytest.fixture
    def engine(self):
        return Engine()

    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"
