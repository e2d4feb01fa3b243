"""What `Steps` has to know of a step that also records its result outside of the job, as a transaction step does."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple


class Encoded(NamedTuple):
    """A result that `StepValues.encode` has already checked and turned into JSON."""

    data: bytes


class RecordedCall(partial[Any]):
    """Returns a recorded result, or else calls its first argument, the handler's function, with the other arguments."""


def replaced(call: Callable[[], object], function: Callable[[], object]) -> Callable[[], object]:
    """The call of a step with `function` in the place of the handler's. A recorded result still comes first."""
    if isinstance(call, RecordedCall):
        return partial(call.func, lambda *_session: function())
    return function
