"""`UnsavedTexts`: stops a job that uses a part of a step's error which was not saved, or would pass on its placeholder.

Outside of steps, the job is parked. Inside a step, it dies, because a parked job would repeat the step at each try.
"""

from collections.abc import Iterator
from typing import NoReturn

from cqueue.worker.outcomes import Dead, Parked
from cqueue.worker.steps.error_records import causes_of
from cqueue.worker.steps.flow import Flow, inside
from cqueue.worker.steps.partial_values import has_rejected_unsaved_text


class UnsavedTexts:
    """Knows the placeholders that one call of a handler has printed. Any branch may write, and only adds."""

    def __init__(self, flow: Flow) -> None:
        self._flow = flow
        self.printed: dict[str, tuple[str, str]] = {}
        """For each placeholder, the step and the attribute of its error for which it has last stood."""

    def refuse(self, name: str, attribute: str) -> NoReturn:
        """End the attempt as the handler reads an attribute that a stored error has lost. A guess could mislead it."""
        why = (
            f"the handler uses the attribute {attribute} of an error from the step {name}, but that attribute was not"
            " saved. List it in `SAVED` of the error's class, or read it inside the step. This job has already saved"
            " the error, so also let the handler do without the attribute, or redrive the job from that step"
        )
        raise self._flow.end_with(Dead(why) if inside.get() is self._flow else Parked(why))

    def note_print(self, name: str, text: str, attribute: str, is_harmless: bool) -> None:  # noqa: FBT001 - an `OnPrint`
        """Record that the handler prints a placeholder. Inside a step, that ends the job, unless it `is_harmless`."""
        self.printed[text] = name, attribute
        if inside.get() is self._flow and not is_harmless:
            self.refuse(name, attribute)

    def check(self, arguments: object) -> None:
        """End the attempt if a string among the arguments of a new step or job contains a printed placeholder."""
        for text in _strings_in(arguments, set()):
            for placeholder, origin in list(self.printed.items()):
                if placeholder in text:
                    self.refuse(*origin)


def _strings_in(value: object, seen: set[int]) -> Iterator[str]:
    """The strings in a value and its collections. Only `type` tells a stand-in from the class that it imitates."""
    if id(value) in seen:
        return
    seen.add(id(value))
    if issubclass(type(value), str):
        yield str.__str__(value)
    elif type(value) is bytes:
        yield value.decode(errors="replace")
    elif type(value) is dict:
        for each in (*value, *value.values()):
            yield from _strings_in(each, seen)
    elif type(value) in {list, tuple, set, frozenset}:
        for each in value:  # type: ignore[attr-defined]
            yield from _strings_in(each, seen)


def use_of_unsaved_text(error: BaseException) -> str | None:
    """The reason for ending the attempt, if this error arose because code in C has got a text that was not saved."""
    for rejection in filter(has_rejected_unsaved_text, causes_of(error)):
        return (  # The rejection names the remedies, too, but Python may cut them off.
            "the handler uses a text of a step's error that was not saved. List the attribute in `SAVED` of the error's"
            f" class, or read it inside the step: {rejection}"
        )
    return None
