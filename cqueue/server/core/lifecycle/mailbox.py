"""The unread messages among the steps of a job. `handlers.messages` has the operations that send messages.

A message is an answer with a `message_id`. It is stored as the next outcome of its name, such as `chat#3`, so the n-th
wait for the name reads it. It stays unread until a consumer names it in `answers_read`, even if it has ended a wait.
"""

from collections.abc import Iterable, Iterator
from itertools import count

from cqueue.server.core.lifecycle.steps import StoredSteps, numbered
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Step


def unread_messages(steps: StoredSteps) -> dict[str, Step]:
    """The messages that no handler has got, in the order of their arrival."""
    return {name: step for name, step in steps.items() if _is_unread(step)}


def without_unread(steps: StoredSteps) -> dict[str, Step]:
    """All steps except the unread messages."""
    return {name: step for name, step in steps.items() if not _is_unread(step)}


def _is_unread(step: Step) -> bool:
    return bool(step.message_id) and not step.is_read


def sent_name(stored_name: str) -> str:
    """The name that a message's sender has used: `chat` for the step `chat#3`."""
    return stored_name.partition("#")[0]


def has_unread(steps: StoredSteps, names: Iterable[str]) -> bool:
    """Whether a message with one of these names is unread."""
    return not set(names).isdisjoint(map(sent_name, unread_messages(steps)))


def with_messages(steps: StoredSteps, messages: StoredSteps) -> dict[str, Step]:
    """The `steps`, followed by these messages as if they had just arrived. Each takes its name's first free number."""
    joined = dict(steps)
    numbers: dict[str, Iterator[int]] = {}
    for stored_name, step in messages.items():
        name = sent_name(stored_name)
        candidates = numbers.setdefault(name, count(1))
        while (free_name := numbered(name, next(candidates))) in joined:
            pass
        joined[free_name] = Step(step.value, step.at_ms, kind="answer", is_new=True, message_id=step.message_id)
    return joined


def why_full(steps: StoredSteps, name: str, value: bytes, steps_bytes_max: int) -> str | None:
    """Which limit on unread messages a further message would exceed, if any."""
    unread = unread_messages(steps)
    if list(map(sent_name, unread)).count(name) >= constants.MESSAGES_MAX:
        return f"{constants.MESSAGES_MAX} unread messages with the name {name}"
    count_max = constants.STEPS_MAX // constants.MESSAGES_SHARE
    if len(unread) >= count_max:
        return f"{count_max} unread messages"
    bytes_max = steps_bytes_max // constants.MESSAGES_SHARE
    if sum([len(step.value) for step in unread.values()]) + len(value) > bytes_max:
        return f"{bytes_max} bytes of unread messages"
    return None
