"""Describes the public Python API. `python -m tools.generators.python_api` records it for a release."""

from __future__ import annotations

import dis
import inspect
import json
import re
import tomllib
from collections.abc import Iterator
from importlib import import_module
from inspect import Parameter
from pathlib import Path
from typing import Any, Final, Unpack, get_args, get_origin, get_overloads, is_typeddict

from msgspec import Struct

from tools.generators.openapi import DOCS

RELEASED: Final = Path(__file__).parents[2] / "tests/compatibility/api/python-api-released.json"
PUBLIC_MEMBERS: Final = tomllib.loads(Path(__file__).with_name("public_members.toml").read_text(encoding="utf-8"))
WITH_FRAMEWORK: Final = ("cqueue.celery", "cqueue.django", "cqueue.pydantic_ai", "cqueue.sqlalchemy")
"""Only the names of these modules are described, because their objects need a framework that may not be installed."""
MODULES: Final = ("cqueue", "cqueue.models", "cqueue.otel", "cqueue.testing", *WITH_FRAMEWORK)


def described() -> dict[str, str]:
    """{dotted name: words that describe it}. Of a class, only the public members are described."""
    api = {}
    for module in map(import_module, MODULES):
        for name in module.__all__:
            value = None if module.__name__ in WITH_FRAMEWORK else getattr(module, name)
            api[f"{module.__name__}.{name}"] = " ".join(words_of(value))
            for member in _members(value) if isinstance(value, type) else ():
                is_protocol = member.startswith("__") and member != "__init__"
                if is_protocol or member in PUBLIC_MEMBERS.get(f"{module.__name__}.{name}", ()):
                    part = value if member == "__init__" else getattr(value, member, None)
                    words = parameters_of(part) if part is value else words_of(part)
                    api[f"{module.__name__}.{name}.{member}"] = " ".join(words)
    return api


def _members(kind: type) -> list[str]:
    """The methods and attributes of a class, with those that its constructor sets, but not those of a public base."""
    if issubclass(kind, Struct):
        return sorted(name for name in dir(kind) if name[0] != "_" and name not in kind.__struct_fields__)
    names = set()
    for base in [base for base in kind.__mro__ if base.__module__.startswith("cqueue")]:
        if base is not kind and base.__name__ in import_module("cqueue").__all__:
            break
        names |= vars(base).keys()
        if inspect.isfunction(base.__init__):
            names |= {
                each.argval
                for each in dis.get_instructions(inspect.unwrap(base.__init__))
                if each.opname == "STORE_ATTR"
            }
    return sorted(name for name in names if re.fullmatch(r"[a-z]\w*|__(init|call|a?enter|a?iter)__", name))


def words_of(value: Any) -> list[str]:
    """The parameters of a function, the fields of a model, or the public bases of another class."""
    if inspect.isfunction(value):
        optional = [word for each in get_overloads(value) for word in parameters_of(each) if word.isidentifier()]
        return ["async!"] * inspect.iscoroutinefunction(value) + list(dict.fromkeys([*parameters_of(value), *optional]))
    if is_typeddict(value):
        return [*value.__annotations__, *(f"{name}!" for name in sorted(value.__required_keys__))]
    if not isinstance(value, type):
        return []
    if issubclass(value, Struct):
        return list(value.__struct_fields__)
    if issubclass(value, BaseException):  # Jobs store the module of an exception.
        return [f"{base.__module__}.{base.__name__}" for base in value.__mro__[:-1]]
    return [base.__name__ for base in value.__mro__[1:] if base.__name__ in import_module("cqueue").__all__]


def parameters_of(function: Any) -> Iterator[str]:
    """`name` for a keyword, `1:name` for a position, and `name!` for a parameter that is required."""
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    for at, each in enumerate(parameters):
        name = "" if each.kind is Parameter.POSITIONAL_ONLY else each.name
        if each.kind is Parameter.VAR_POSITIONAL:
            yield "*"
        elif each.kind is Parameter.VAR_KEYWORD:
            options = get_args(each.annotation)[0] if get_origin(each.annotation) is Unpack else None
            yield from words_of(options) or ["**"]
        else:
            yield from [name] * bool(name) + [f"{at}:{name}"] * (each.kind is not Parameter.KEYWORD_ONLY)
            yield from [f"{name or at}!"] * (each.default is Parameter.empty)


def breaks(released: dict[str, str], current: dict[str, str]) -> Iterator[str]:
    """What a program that was written against the released API could miss, or would have to add."""
    for name, words in released.items():
        owner, _, member = name.rpartition(".")
        inherited = [f"cqueue.{base}.{member}" for base in current.get(owner, "").split()]
        found = next((each for each in (name, *inherited) if each in current), None)
        if found is None:
            yield f"{name} is gone"
            continue
        before, now = set(words.split()), set(current[found].split())
        yield from (f"{name} has lost {word}" for word in sorted(before - now) if word[-1] != "!" or word == "async!")
        yield from (f"{name} requires {word[:-1]}" for word in sorted(now - before) if word[-1] == "!")


def user_manual() -> str:
    """The text of all pages for users."""
    pages = [page for page in DOCS.rglob("*.md") if not page.is_relative_to(DOCS / "contributing")]
    return "\n".join(page.read_text(encoding="utf-8") for page in (DOCS.parent / "README.md", *pages))


if __name__ == "__main__":
    RELEASED.write_text(json.dumps(described(), indent=1) + "\n", encoding="utf-8")
