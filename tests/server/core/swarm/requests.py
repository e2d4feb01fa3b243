"""Builds operations and queries from the fields of their structs, so that no field can be forgotten."""

from __future__ import annotations

from functools import cache, partial
from types import NoneType, UnionType
from typing import Annotated, Literal, Union, get_args, get_origin

from msgspec import Struct
from msgspec.structs import fields

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types import queries
from cqueue.server.core.types.feature_level import ADDITIONS
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.swarm.validity import CURRENT, STALE, valid
from tests.server.core.swarm.values import ALWAYS_SET, HIGHEST, JSON, POOLS, TIMES_MS, VALUES, OneOf, SomeOf

fields_of = cache(fields)
SIZES = ((1,), (1, 1, 2, 3), (1, 2, 3), (1, 2, 5), (1, 1, 2, 3, 12), (1, 1, 1, 1, 1, 2, 2, 3, 40))
"""How many jobs the requests of a run name."""


class NoGenerator(Exception):
    """The swarm does not know which values a field can have."""


def fields_after(level, kind):
    """The names of the fields that later levels have added to a struct."""
    return [name for added in ADDITIONS if added.kind is kind and added.level > level for name in added.names.split()]


def alternatives(hint):
    """The types of a union, without None and without annotations."""
    if get_origin(hint) is Annotated:
        return alternatives(get_args(hint)[0])
    if get_origin(hint) in {Union, UnionType}:
        return [each for part in get_args(hint) for each in alternatives(part)]
    return [] if hint is NoneType else [hint]


def is_struct(hint):
    return isinstance(hint, type) and issubclass(hint, Struct)


class Requests:
    """The requests of one run.

    features: the optional fields that are set. stray: the share of the other fields that are set, too.
    jobs: the names of the stored jobs, by "any", "live", "held", "due" and "failed".
    is_setup: whether the run has just begun, and so sets most of its settings at once.
    """

    def __init__(self, rng, features, stray, level):
        self.rng, self.features, self.stray, self.level = rng, features, stray, level
        self.pools = {name: pool[: rng.choice((1, 2, 2, 2, 3, 3, 5, 20))] for name, pool in POOLS.items()}
        moves_jobs = {"dead_letter_queue", "Changes.queue"} & features
        self.pools["queues"] = POOLS["queues"][: rng.choice((2, 3, 4) if moves_jobs else (1, 1, 1, 2, 2, 4))]
        self.pools["keys"] = POOLS["keys"][: rng.choice((3, 5, 8, 20) if "fairness" in features else (1, 2, 3, 5))]
        self.sizes = rng.choice(SIZES)
        self.extremes = rng.choice((0, 0, 0, 0, 0, 0.4))
        self.jobs = {}
        self.now_ms = self.number = 0
        self.is_setup = False
        self._plans = {}

    def make(self, kind):
        if kind not in self._plans:
            self._plans[kind] = self._plan(kind)
        bonus = 0.6 if self.is_setup and kind in {ops.SetQueue, LimitSettings} else 0
        chosen = {name: draw() for name, chance, draw in self._plans[kind] if self.rng.random() < chance + bonus}
        return valid(kind(**chosen))

    def _plan(self, kind):
        """The fields that this run sets in a struct, each with its chance and its generator."""
        later = fields_after(self.level, kind)
        chances = [(field, self._chance(kind, field)) for field in fields_of(kind) if field.name not in later]
        return [(field.name, chance, self.generator(kind, field)) for field, chance in chances if chance]

    def _chance(self, kind, field):
        names = {field.name, f"{kind.__name__}.{field.name}"}
        if field.required or names & ALWAYS_SET:
            return 1
        if kind.__module__ == queries.__name__:
            return 0.1 if kind is queries.ListJobs else 0.3
        if not names & self.features and self.rng.random() >= self.stray:
            return 0
        if field.name == "shared" and "GroupKeys.limit" in self.features:  # A job can have only one of both.
            return 0.5
        # A program gives its keys to all of its jobs, and the fast paths need that.
        return self.rng.choice((0.5, 1, 1, 1) if kind is GroupKeys else (0.2, 0.5, 0.7, 1, 1))

    def generator(self, kind, field):
        """A function that draws a value of this field. Raises `NoGenerator` if there is none."""
        path, hints, choice = f"{kind.__name__}.{field.name}", alternatives(field.type), self.rng.choice
        of_state = self._generators_of_state(kind)
        if draw := of_state.get(path, of_state.get(field.name)):
            return draw
        values = VALUES.get(path, VALUES.get(field.name))
        collect = get_origin(hints[0])
        if isinstance(values, OneOf):
            return partial(choice, self.pools[values.pool])
        if isinstance(values, SomeOf):
            return partial(choice, [collect(self._subset(self.pools[values.pool])) for _ in range(4)])
        if values is None and is_struct(hints[0]):
            return lambda: self.make(choice(hints))
        if values is None and collect in {list, tuple} and is_struct(get_args(hints[0])[0]):
            return lambda: collect(self._items(get_args(hints[0])[0]))
        values = values or _values_of_type(path, hints[0])
        values = self.rng.sample(values, min(len(values), choice((2, 2, 3, 12))))
        if field.name in HIGHEST and self.rng.random() < self.extremes:
            values.append(HIGHEST[field.name])
        return partial(choice, values)

    def _generators_of_state(self, kind):
        """The generators of the fields that refer to jobs, steps or the time. `Run.resolve` fills in the plans."""
        choice, job, some = self.rng.choice, self._job, self._some
        step = partial(choice, self.pools["steps"])
        targets = ("failed", "failed", "due") if kind is ops.Redrive else ("live", "held", "due", "any")
        return {
            "id": partial(job, "held" if "lease_token" in kind.__struct_fields__ else "any"),
            "parent_id": partial(job, "any"),
            "ids": lambda: some(lambda: job(choice(targets)), (1, 1, 2, 4)),
            "lease_token": partial(choice, (None, STALE, *[CURRENT] * 26)),
            "parents": lambda: tuple(some(lambda: choice((0, -1, job("live"), job("held"), job("failed"))))),
            "run_at_ms": lambda: choice((1, self.now_ms + 1_000)),
            "ended_ms": lambda: self.now_ms,
            "plans": list,
            "steps": lambda: tuple(some(lambda: (step(), choice(JSON)))),
            "answers_read": lambda: ((step(), choice(("", step()))),),
            "step_times": lambda: ((step(), choice(TIMES_MS)),),
            "running_steps": lambda: ((step(), choice(TIMES_MS)),),
            "DequeueKey.number": lambda: self.number // 3 + choice((0, 1)),
        }

    def _items(self, kind):
        if kind is ops.NewJob and self.rng.random() < 0.4:
            return [self.make(kind)] * self.rng.choice(self.sizes)
        if kind is ops.NewJob:
            sizes = self.sizes
        elif "lease_token" in kind.__struct_fields__:
            sizes = [min(size, len(self.jobs["held"]) or 1) for size in self.sizes]
        else:
            sizes = (1, 2)
        return self._some(partial(self.make, kind), sizes)

    def _some(self, draw, sizes=(1, 1, 2)):
        return [draw() for _ in range(self.rng.choice(sizes))]

    def _subset(self, pool):
        return self.rng.sample(pool, self.rng.choice((1, len(pool), self.rng.randint(1, len(pool)))))

    def _job(self, which):
        names = self.jobs[which]
        if not names or self.rng.random() < 0.1:
            return self.rng.choice(self.jobs["any"] or [1])
        return names.pop(self.rng.randrange(len(names))) if which == "held" else self.rng.choice(names)


def _values_of_type(path, hint):
    if hint is bool:
        return [True, False]
    if get_origin(hint) is Literal:
        return get_args(hint)
    if hint is int and path.endswith("_ms"):
        return [0, *TIMES_MS]
    raise NoGenerator(f"tests/server/core/swarm/values.py needs a line for {path}")
