"""Builds the decoders that are first needed after the import, one thread at a time.

msgspec stores its description of a class in that class before the description is complete. If another thread decodes
with the class at that moment, the process crashes.
"""

from collections.abc import Callable
from threading import RLock
from typing import Any, Final

import msgspec

from cqueue.client.transport.per_process import PerProcess

_building: Final = PerProcess(RLock)


def json_decoder[T](kind: type[T], dec_hook: Callable[[Any, Any], Any] | None = None) -> msgspec.json.Decoder[T]:
    """Like `msgspec.json.Decoder`, but safe in any thread."""
    with _building.get():
        return msgspec.json.Decoder(kind, dec_hook=dec_hook)


def convert[T](value: object, kind: type[T], *, strict: bool = True) -> T:
    """Like `msgspec.convert`, but safe in any thread."""
    json_decoder(kind)  # completes the description
    return msgspec.convert(value, kind, strict=strict)
