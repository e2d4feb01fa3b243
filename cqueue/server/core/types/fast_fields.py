"""Makes it faster to set the fields of a msgspec struct."""

from msgspec import Struct


def fast_fields[S: type[Struct]](struct: S) -> S:
    """Decorate a mutable struct with `gc=False`, so that setting a field takes a sixth of the time.

    msgspec's own `__setattr__` checks whether the garbage collector has to track the struct, which is never so with
    `gc=False`.
    """
    struct.__setattr__ = object.__setattr__  # type: ignore[method-assign]
    struct.__delattr__ = object.__delattr__  # type: ignore[method-assign]
    return struct
