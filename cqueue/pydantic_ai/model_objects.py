"""Gives ids to the `Model` objects that an agent was not built with, such as a `TestModel` in `agent.override`.

pydantic-ai rejects such an object, because other engines run a step in another process. It accepts any id that a
capability resolves. No job stores these ids, so they only have to hold within this process.
"""

from typing import Any, Final
from weakref import WeakValueDictionary

from pydantic_ai import ModelResolutionContext, RunContext

_models: Final[WeakValueDictionary[str, Any]] = WeakValueDictionary()


async def offer(ctx: RunContext[Any], request: Any) -> bool:
    """Let a request name the model of its run by an id, and return whether that was possible.

    The program's own `ResolveModelId` is asked first. If it claims the id, the request would go to another model.
    """
    model_id = f"cqueue:model-{id(ctx.model)}"
    _models[model_id] = ctx.model
    resolution = ModelResolutionContext(agent=ctx.agent, deps=ctx.deps)
    if await ctx.root_capability.resolve_model_id(resolution, model_id=model_id) is not ctx.model:
        return False
    request.model_id = model_id
    return True


def find(model_id: str) -> Any:
    """The model that has got this id from `offer`, or None."""
    return _models.get(model_id)
