"""Stores times, ids and decimals with the names of their classes, for the results of steps without an annotation.

What a client's `enqueue` and `send` return is stored in the same way, so that a `lambda` can call these in a step.
The form is that of `model_classes`, so every reader of that form brings these values back.
"""

from typing import Any, Final

from cqueue.client.values.model_classes import CLASS_KEY, class_in_module, is_model, name_of, with_class

_NAMES: Final = (
    "cqueue.client.models:Enqueued",
    "cqueue.client.models:Sent",
    "datetime:datetime",
    "datetime:date",
    "datetime:time",
    "datetime:timedelta",
    "decimal:Decimal",
    "uuid:UUID",
)


def class_name_of(value: Any) -> str | None:
    """The name under which the class of such a value is stored. None for all others, also for subclasses."""
    kind = type(value)
    if name_of(kind) in _NAMES:
        return name_of(kind)
    return next((name for name in _NAMES if class_in_module(name) is kind), None)  # A test may have frozen the time.


def with_scalar_classes(value: Any) -> Any:
    """Copy the lists and dicts of a value, with the name of its class beside each such value, and each model."""
    if isinstance(value, dict):
        return {key: with_scalar_classes(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return list(map(with_scalar_classes, value))
    if is_model(value):
        return with_class(value)
    name = class_name_of(value)
    return value if name is None else {CLASS_KEY: name, "fields": value}
