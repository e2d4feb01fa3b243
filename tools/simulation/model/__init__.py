"""A naive model of the queue as docs/reference/api/conventions.md describes it: slow, but obviously correct.

It uses lists of dicts and linear scans. Of the state machine, with which it is compared, it shares only the types of
the operations, the limits, and the arithmetic of backoffs and shares, which has its own tests. It has no heaps,
indexes, counters or snapshots. `log` applies the entries; `state` has all records and the transitions of a job.
"""

from __future__ import annotations

from tools.simulation.model.log import Model
from tools.simulation.model.responses import show

__all__ = ["Model", "show"]
