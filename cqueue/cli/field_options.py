"""Builds command-line options from the types and docstrings of the fields of the client's `TypedDict` classes."""

import inspect
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

import click

from cqueue.cli.job_selection import QUEUE, ids_named, tags
from cqueue.client.job_fields import AttributeOptions
from cqueue.client.requests.request import Seconds, WholeSeconds


def _attributes(ctx: click.Context, param: click.Parameter, texts: Sequence[str]) -> dict[str, AttributeOptions]:
    return {name: {"data_type": "String", "value": value} for name, value in tags(ctx, param, texts).items()}


_BY_TYPE: Final[dict[Any, dict[str, Any]]] = {
    bool: {"is_flag": True, "default": None},
    int: {"type": int, "metavar": "N"},
    float: {"type": float, "metavar": "N"},
    Seconds: {"type": float, "metavar": "SECONDS"},
    WholeSeconds: {"type": int, "metavar": "SECONDS"},
    datetime | str: {"metavar": "TIME"},
}
_BY_TYPE.update({kind | None: how for kind, how in _BY_TYPE.items()})
_BY_NAME: Final[dict[str, dict[str, Any]]] = {
    "queue": {"type": QUEUE, "metavar": "NAME"},
    "shared_limit": {"metavar": "NAME"},
    "cron": {"metavar": "FIELDS"},
    "tags": {"multiple": True, "metavar": "NAME:VALUE", "callback": tags},
    "attributes": {"multiple": True, "metavar": "NAME:TEXT", "callback": _attributes},
    "depends_on": {"multiple": True, "metavar": "ID,...", "callback": ids_named},
}


_CLASS_OR_FIELD: Final = re.compile(r'^class (\w+)(?:\((\w+).*)?:$|^    (\w+): .+\n    """(.+?)(?:""")?$', re.MULTILINE)


def field_options(fields: type, *names: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Add an option for each of the named fields to a command."""
    types, texts = get_type_hints(fields), docstrings(fields.__module__).get(fields.__name__, {})

    def add(command: Callable[..., Any]) -> Callable[..., Any]:
        for name in reversed(names):
            command = _option(name, types[name], texts.get(name, ""))(command)
        return command

    return add


def _option(name: str, kind: Any, text: str) -> Callable[..., Any]:
    how = _BY_NAME.get(name) or _BY_TYPE.get(kind) or {"metavar": name.rpartition("_")[2].upper()}
    if get_origin(kind) is Literal:
        how = {"type": click.Choice(get_args(kind))}
    meaning, _, default = text.removesuffix(".").partition("; default: ")
    flag = name
    if "multiple" in how:
        flag, meaning = name.removesuffix("s"), f"{meaning}; repeatable"
    meaning += f".  [default: {default}]" if default else "."
    # These docstrings put only field names in backquotes, so each quoted name can be shown as its flag.
    return click.option(_flag(flag), name, help=re.sub("`(.+?)`", lambda field: _flag(field[1]), meaning), **how)


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


@cache
def docstrings(module: str) -> dict[str, dict[str, str]]:
    """Read the first line of each field's docstring, which Python keeps only in the source: {class: {field: text}}."""
    found: dict[str, dict[str, str]] = {}
    source = ""
    with suppress(OSError):  # if only compiled modules are installed, the options have no help
        source = inspect.getsource(sys.modules[module])
    for name, base, field, text in _CLASS_OR_FIELD.findall(source):
        if name:
            texts = found[name] = dict(found.get(base, {}))
        else:
            texts[field] = text
    return found
