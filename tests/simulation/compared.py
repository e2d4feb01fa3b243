"""A queue whose answers are compared with those of the naive model."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest
from typing import Any

from cqueue.server.core.state_machine import Applied
from cqueue.server.core.types.queries import Explain, GetHistory, GetJob, ListQueues
from tests.server.core.driver import Driver
from tools.simulation.model import Model, show
from tools.simulation.model.responses import answer


class Compared(Driver):
    """An operation fails the test if the model has another result."""

    def __init__(self) -> None:
        super().__init__()
        self.model = Model()

    def apply(self, data: bytes, stamp_ms: int | None = None) -> Applied:
        """Apply an entry, and compare its results."""
        applied = super().apply(data, stamp_ms)
        expected = self.model.apply(len(self.log), self.log[-1])
        fail_if(differences(list(map(show, applied.results or [])), expected, "result"))
        return applied

    def compare(self) -> None:
        """Compare all jobs and queues."""
        ids = [job["id"] for job in self.model.jobs]
        # Jobs come first: a difference in one of them says more than the bytes of its queue, which differ as well.
        for query in (*(kind(job_id) for job_id in ids for kind in (GetJob, GetHistory, Explain)), ListQueues()):
            fail_if(differences(show(self.machine.query(query)), answer(self.model, query), f"{query}"))


def fail_if(found: Iterator[str]) -> None:
    """Fail with all differences, if there are any."""
    lines = list(found)
    assert not lines, "\n".join(["the queue and the model differ:", *lines])


def differences(actual: Any, expected: Any, where: str) -> Iterator[str]:
    """The parts in which two answers differ, one a line."""
    if isinstance(actual, dict) and isinstance(expected, dict) and actual.keys() == expected.keys():
        for name in actual:
            yield from differences(actual[name], expected[name], f"{where}, {name}")
    elif isinstance(actual, list) and isinstance(expected, list):
        for at, pair in enumerate(zip_longest(actual, expected)):
            yield from differences(*pair, f"{where}[{at}]")
    elif actual != expected:
        yield f"  {where}: {actual!r}, in the model {expected!r}"
