"""Reads the private state of Stripe's objects. Stripe may be missing."""

from typing import Any


def fields_of(value: Any) -> dict[str, Any]:
    """The fields of a `StripeObject`, which is a dict in older versions. `to_dict` would convert the nested objects."""
    return dict(dict.items(value) if isinstance(value, dict) else value._data)
