"""Lets the clients of a simulation use only some features, because a fast path needs most features to be absent."""

from __future__ import annotations

from random import Random
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict

from cqueue.server.core.handlers.spawn import with_fairness_key
from cqueue.server.core.types.jobs import GroupKeys, Options
from cqueue.server.core.types.operations import NewJob, Operation

FEATURES: Final = (
    "GroupKeys.fairness",
    "SetQueue.fairness_weights SetQueue.fairness_by",
    "SetQueue.ageing_ms",
    "GroupKeys.limit SetQueue.key_change",
    "GroupKeys.shared GroupKeys.weight SetLimit DropLimit",
    "SetQueue.max_in_progress SetQueue.rate_milli",
    "Options.cost SetQueue.cost_milli SetQueue.key_cost_milli Conclusion.used",
    "Options.priority Changes.priority",
    "Options.delay_ms Changes.delay_ms SetQueue.delay_ms",
    "Options.expires_in_ms Changes.expires_in_ms SetQueue.expires_in_ms",
    "Options.max_attempts Options.backoff",
    "Options.unique Options.debounce_ms Options.follows_run Options.shares_key",
    "Options.tags Changes.tags Dequeue.tags SetSchedule ChangeSchedule",
    "Options.depends_on",
    "Options.order_key",
    "Options.attributes",
    "Options.on_failure",
    "Dequeue.weights Dequeue.by_priority",
    "SetQueue.dead_letter_queue",
    "SetQueue.retention_jobs",
    "Progress AnswerStep SendMessage",
    "Release",
    "Spawn",
    "Spawning.at_once",
    "Update",
    "Cancel Redrive Purge",
    "Erase",
)
"""Each feature, as the operations and the fields that belong to it."""
SHARES: Final = (0.15, 0.3, 0.6, 1)
"""The share of the features that a run uses."""


class Subset:
    """The features of one run, which its seed determines."""

    def __init__(self, seed: int) -> None:
        rng = Random(f"features {seed}")  # noqa: S311 - a seed has to repeat its run
        share = rng.choice(SHARES)
        self._absent = {name for feature in FEATURES if rng.random() >= share for name in feature.split()}
        self._is_all_fair = "GroupKeys.fairness" not in self._absent and rng.random() > share
        self._rng = rng

    def allows(self, operation: Operation) -> bool:
        """Whether the run has this kind of operation."""
        return type(operation).__name__ not in self._absent

    def reduced(self, value: Any) -> Any:
        """An operation, or a part of one, without the fields of the absent features."""
        if isinstance(value, list):
            return [self.reduced(item) for item in value]
        if not isinstance(value, Struct):
            return value
        kind = type(value)
        kept = {name: part for name, part in asdict(value).items() if f"{kind.__name__}.{name}" not in self._absent}
        reduced = kind(**{name: self.reduced(part) for name, part in kept.items()})
        if isinstance(reduced, NewJob) and self._is_all_fair:  # as in a program that gives each job its customer's key
            return with_fairness_key(reduced, self._rng.choice(("ann", "bob", "eve")))
        return None if reduced in (GroupKeys(), Options()) else reduced
