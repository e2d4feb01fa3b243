"""Finds the fields of stored JSON that its conversion to a type has dropped."""

from collections.abc import Iterator, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from cqueue.client.values.model_classes import CLASS_KEY, restorable_fields


def lost_fields(stored: Any, value: Any, path: str) -> Iterator[str]:
    """Yield the path, such as `plan.discount`, of each field in `stored` that `value` has no place for.

    A field whose value is `null` loses nothing.
    """
    if stored is value:
        return
    if getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    if isinstance(stored, list) and isinstance(value, list | tuple):
        for item, converted in zip(stored, value, strict=False):
            yield from lost_fields(item, converted, f"{path}[]")
    elif isinstance(stored, dict) and CLASS_KEY in stored:
        yield from lost_fields(stored.get("fields"), value, path)
    elif isinstance(stored, dict) and (parts := _parts_of(value, stored)) is not None:
        for name, item in stored.items():
            inner = f"{path}.{name}" if path else name
            if name in parts:
                yield from lost_fields(item, parts[name], inner)
            elif item is not None:
                yield inner


def defaulted_fields(stored: Any, value: Any) -> Iterator[str]:
    """Yield each field of a pydantic model that was stored by its name, but looked up by its alias, and so changed."""
    if getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    if isinstance(stored, list) and isinstance(value, list | tuple):
        for item, converted in zip(stored, value, strict=False):
            yield from defaulted_fields(item, converted)
    elif isinstance(stored, dict) and (parts := _parts_of(value, stored)) is not None:
        for name, item in stored.items():
            if _has_default_instead(value, name, item):
                yield name
            elif isinstance(item, dict | list):
                yield from defaulted_fields(item, parts.get(name))


def _has_default_instead(model: Any, name: str, stored: Any) -> bool:
    field = getattr(type(model), "model_fields", {}).get(name)
    if field is None or not field.validation_alias or name in model.model_fields_set:
        return False
    return bool(restorable_fields(model, by_alias=False).get(name, stored) != stored)


def _parts_of(value: Any, stored: dict[str, Any]) -> Mapping[str, Any] | None:
    """The parts of a value under all names that they may have in JSON; None for a value without known fields."""
    kind = type(value)
    if isinstance(value, Mapping):
        has_other_keys = len(value) == len(stored) and value.keys() != stored.keys()  # such as numbers
        return dict(zip(stored, value.values(), strict=True)) if has_other_keys else value
    if hasattr(kind, "model_fields"):
        parts = dict.fromkeys(value.__pydantic_decorators__.computed_fields) | dict(value)
        for name, field in kind.model_fields.items():
            parts |= _aliased(field.validation_alias or field.alias, parts.get(name))
        return parts
    if hasattr(kind, "__struct_fields__"):
        names = zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True)
        return {kind.__struct_config__.tag_field: None} | {key: getattr(value, name) for key, name in names}
    declared = fields(value) if is_dataclass(value) else getattr(kind, "__attrs_attrs__", None)
    return None if declared is None else {each.name: getattr(value, each.name, None) for each in declared}


def _aliased(alias: Any, part: Any) -> dict[str, Any]:
    """A part of a pydantic model under its aliases. Of an `AliasPath`, only the first name is known to be read."""
    choices = getattr(alias, "choices", [alias] if alias else [])
    return dict((each, part) if isinstance(each, str) else (each.path[0], None) for each in choices)
