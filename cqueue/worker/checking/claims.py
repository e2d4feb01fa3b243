"""`Claims`: the queues, types and schedules that a worker's code takes care of."""

from collections.abc import Collection, Mapping
from typing import NamedTuple


class Claims(NamedTuple):
    """types: those with a handler; None stands for all others. schedules: the type of each schedule of the `app`."""

    queues: Collection[str]
    types: Collection[str | None]
    app: str | None = None
    schedules: Mapping[str, str] = {}
