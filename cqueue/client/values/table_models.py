"""Gives the fields of SQLModel's table classes their types. These classes, unlike other models, validate no JSON."""

import sys
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec


def with_typed_rows[T](model: T) -> T:
    """Convert the fields of all rows in a model that was just made from JSON, such as a text to a `datetime`."""
    if "sqlmodel" in sys.modules:
        _convert_rows_in(model)
    return model


def _convert_rows_in(value: Any) -> None:
    kind = type(value)
    if hasattr(kind, "model_fields"):
        if getattr(kind, "model_config", {}).get("table"):
            _convert_fields(value)
        parts = [each for name, each in vars(value).items() if name in kind.model_fields]
    elif isinstance(value, dict | list | tuple):
        parts = list(value.values() if isinstance(value, dict) else value)
    else:
        return
    for part in parts:
        _convert_rows_in(part)


def _convert_fields(row: Any) -> None:
    kind: Any = type(row)
    for name in vars(row).keys() & kind.model_fields.keys():
        # A row may hold a value that does not fit its annotation, such as None for an id. That value stays as it is.
        with suppress(ValueError, TypeError, RuntimeError):
            setattr(row, name, _adapter_of(kind, name).validate_json(msgspec.json.encode(vars(row)[name])))


@lru_cache(1_000)
def _adapter_of(kind: Any, name: str) -> Any:
    return sys.modules["pydantic"].TypeAdapter(kind.model_fields[name].annotation)
