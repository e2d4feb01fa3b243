"""Generates the client's types for the settings of a queue: the client cannot import the server's table."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from msgspec.structs import FieldInfo, fields

from cqueue.server.core.types.operations import SetQueue
from cqueue.server.core.types.settings import RETRY_DEFAULTS, QueueSettings
from cqueue.server.web.schemas.queues import SETTINGS, SettingsAnswer

CLIENT: Final = Path(__file__).parents[2] / "cqueue" / "client"
_HEAD: Final = '''"""The settings of a queue. `make contract` writes this module from the server's table."""

from collections.abc import Mapping
from typing import Literal, TypedDict

from msgspec import Struct

from cqueue.client.job_fields import BackoffOptions
from cqueue.client.requests.request import Seconds, WholeSeconds


class Backoff(Struct, frozen=True):
    """How long a job waits after a failed attempt; see `BackoffOptions`."""

    kind: Literal["fixed", "linear", "exponential"]
    seconds: float
    cap_seconds: float
    jitter: int


class QueueSettings(Struct, frozen=True):
    """The settings of a queue; see `Settings`."""
'''  # no message: generated code
_OPTIONS: Final = '''

class Settings(TypedDict, total=False):
    """Settings of a queue; those not given stay unchanged."""
'''
_FIRST_FIELDS: Final = 13
"""Fields of `SetQueue` in the first version."""
_MAPS: Final = {"labels": "str | None", "priorities": "int", "fairness_weights": "int"}


def made() -> dict[Path, str]:
    """The text of the module."""
    table = {each.name: each for each in fields(QueueSettings)}
    shown = [_shown(name, table[SETTINGS[name].in_core]) for name in SettingsAnswer.__struct_fields__]
    taken = [_taken(name, table[setting.in_core]) for name, setting in SETTINGS.items()]
    return {CLIENT / "requests" / "queue_settings.py": "\n".join([_HEAD, *shown, _OPTIONS, *taken, ""])}


def _shown(name: str, setting: FieldInfo) -> str:
    """A field of `QueueSettings`. Nodes of the first version send those without a default here."""
    is_first = setting.name in SetQueue.__struct_fields__[:_FIRST_FIELDS]
    value = {} if name in _MAPS else SETTINGS[name].from_core(setting.default)
    kind = type(value).__name__
    if name == "backoff":
        kind = "Backoff"
    elif name in _MAPS:
        kind = f"dict[str, {_MAPS[name].removesuffix(' | None')}]"
    elif name.endswith(("_seconds", "_per_second")):
        kind = "float"
    default = "" if is_first else f" = {value!r}".replace("'", '"')
    return f"    {name}: {kind}{default}"


def _taken(name: str, setting: FieldInfo) -> str:
    kind: Any = type(setting.default).__name__
    if name == "backoff":
        kind = "BackoffOptions"
    elif name == "fairness_by":
        kind = 'Literal["jobs", "time"]'
    elif name in _MAPS:
        kind = f"Mapping[str, {_MAPS[name]}]"
    elif name.endswith("_per_second"):
        kind = "float"
    elif name.endswith("_seconds"):
        kind = "WholeSeconds" if setting.type.__metadata__[-1].extra["low"] else "Seconds"
    text = setting.type.__metadata__[-1].description
    if name in RETRY_DEFAULTS:
        kind += " | None"
        text += " None unsets it."
    return f'    {name}: {kind}\n    """{text}"""'
