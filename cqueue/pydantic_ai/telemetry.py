"""Keeps the spans and tokens of replayed steps out of OpenTelemetry, which has got them before.

This module tells pydantic-ai whether each step has run. pydantic-ai then drops each span that has only replayed steps.

If a tool runs another agent with `usage=ctx.usage`, that usage is stored with the tool's result. Parallel tools see
each other's usage only after they have finished, so together they can exceed a limit. A replay does not count the usage
of a tool call that has failed.

A run that continues after a wait or a retry has one span for each part, and each of them shows the run's total so far
in `gen_ai.aggregated_usage.*`.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from pydantic_ai import RunContext, durable_exec
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, Instrumentation

from cqueue.pydantic_ai.runs import Run, may_add_steps, run_of


class QuietReplays(AbstractCapability):  # type: ignore[misc]
    """A capability of its own, because `CqueueDurability` is the innermost one, and so lies inside the run's span."""

    def get_ordering(self) -> CapabilityOrdering:
        """Lie outside the capability that opens the span of the run."""
        return CapabilityOrdering(position="outermost", wraps=(Instrumentation,))

    async def wrap_run(self, _ctx: RunContext[Any], *, handler: Callable[[], Awaitable[Any]]) -> Any:
        """Let pydantic-ai count the steps of each span."""
        if not may_add_steps():
            return await handler()
        with durable_exec.replay_scope():
            return await handler()


def scope_of(ctx: RunContext[Any]) -> AbstractContextManager[Any]:
    """For a run without `QuietReplays`, a scope that covers its requests and tool calls, but not the run's own span."""
    if any(isinstance(each, QuietReplays) for each in ctx.capabilities.values()):
        return nullcontext()
    scope: AbstractContextManager[Any] = durable_exec.replay_scope()
    return scope


def count_step(run: Run, operation: object, *, has_run: bool) -> None:
    """Count a step for the spans that are open in the present asyncio task."""
    durable_exec.record_durable_unit(executed=has_run)
    if isinstance(operation, durable_exec.ModelRequestId):
        run.requests_sent.append(has_run)


@contextmanager
def counting_requests(agent: str) -> Iterator[None]:
    """Count the model requests of the block for its span. A streamed request has its step in another task."""
    requests_sent = run_of(agent).requests_sent if may_add_steps() else []
    first = len(requests_sent)
    try:
        yield
    finally:
        for has_run in requests_sent[first:]:
            durable_exec.record_durable_unit(executed=has_run)
