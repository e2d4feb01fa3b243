"""Reduces a failed case to the steps, fields and thresholds that its failure needs, and describes the result."""

from __future__ import annotations

from msgspec import NODEFAULT, Struct
from msgspec.structs import asdict, replace

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL
from tests.server.core.swarm.cases import START_MS
from tests.server.core.swarm.requests import fields_of
from tests.server.core.swarm.runs import play
from tests.server.core.swarm.validity import valid
from tests.server.core.swarm.values import JSON

ENTRIES_MAX = 30_000
"""Shrinking ends after it has applied so many log entries, which takes some seconds."""
LINES_MAX = 60


class Shrinker:
    """The smallest known case that fails with this kind of failure."""

    def __init__(self, setup, steps, kind):
        self.setup, self.steps = setup, steps
        self._kind, self._entries_left = kind, ENTRIES_MAX
        before = None
        while before != (self.setup, self.steps):
            before = self.setup, self.steps
            self._drop_steps()
            self._drop_setup()
            self._drop_features()
            for at in reversed(range(len(self.steps))):
                self._simplify(at)

    def _adopt(self, setup, steps):
        """Continue with this case if it fails in the same way. Returns whether it does."""
        if self._entries_left <= 0 or (setup, steps) == (self.setup, self.steps):
            return False
        run, _, failure = play(setup, lambda _: steps)
        self._entries_left -= len(run.entries)
        if failure is None or failure.kind != self._kind:
            return False
        self.setup, self.steps = setup, steps
        return True

    def _drop_steps(self):
        size = len(self.steps) // 2
        while size:
            for at in reversed(range(0, len(self.steps), size)):
                self._adopt(self.setup, self.steps[:at] + self.steps[at + size :])
            size //= 2

    def _drop_setup(self):
        self._adopt(self.setup._replace(level=LEVEL), self.steps)
        self._adopt(self.setup._replace(thresholds={}), self.steps)
        for dropped in self.setup.thresholds:
            others = {name: value for name, value in self.setup.thresholds.items() if name != dropped}
            self._adopt(self.setup._replace(thresholds=others), self.steps)

    def _drop_features(self):
        """Try each optional field without its values, in all steps at once."""
        for feature in dict.fromkeys(_features([step.value for step in self.steps])):
            self._adopt(self.setup, [step._replace(value=_without(feature, step.value)) for step in self.steps])

    def _simplify(self, at):
        def adopt(**changes):
            changed = self.steps[at]._replace(**changes)
            return self._adopt(self.setup, [*self.steps[:at], changed, *self.steps[at + 1 :]])

        while self._entries_left > 0 and any(adopt(value=value) for value in simpler(self.steps[at].value)):
            pass
        adopt(at_ms=START_MS)

    def report(self):
        run, _, failure = play(self.setup, lambda _: self.steps)
        thresholds = [f"{name} = {value}" for (_, name), value in self.setup.thresholds.items()]
        lines = [f"  {what} {', '.join(map(show, requests)):.600}" for what, *requests in run.story[:LINES_MAX]]
        return "\n".join([", ".join([f"level {self.setup.level}", *thresholds]), *lines, failure.text])


def _can_be_dropped(field, value):
    return field.default not in (NODEFAULT, value) and field.name != "lease_token"


def _features(value):
    """Yield (struct, name, default) for each optional field that is set somewhere in a value."""
    for item in value if isinstance(value, list) else ():
        yield from _features(item)
    for field in fields_of(type(value)) if isinstance(value, Struct) else ():
        if _can_be_dropped(field, getattr(value, field.name)):
            yield type(value), field.name, field.default
        yield from _features(getattr(value, field.name))


def _without(feature, value):
    kind, name, default = feature
    if isinstance(value, list):
        return [_without(feature, item) for item in value]
    if isinstance(value, kind):
        return valid(replace(value, **{name: default}))
    if isinstance(value, Struct):
        return valid(replace(value, **{each: _without(feature, part) for each, part in asdict(value).items()}))
    return value


def simpler(value):
    """Yield the values that have one part less."""
    if isinstance(value, ops.Scoped | ops.Idempotent):
        yield value.operation
    if isinstance(value, list):
        yield from _shorter(value)
        for at, item in enumerate(value):
            yield from ([*value[:at], each, *value[at + 1 :]] for each in simpler(item))
    elif isinstance(value, Struct):
        for field in fields_of(type(value)):
            part = getattr(value, field.name)
            if _can_be_dropped(field, part):
                yield valid(replace(value, **{field.name: field.default}))
            yield from (valid(replace(value, **{field.name: each})) for each in simpler(part))
    elif value in JSON[1:]:
        yield JSON[0]


def _shorter(items):
    if len(items) > 3:
        yield from (items[: len(items) // 2], items[len(items) // 2 :])
    if len(items) > 1:
        yield from (items[:at] + items[at + 1 :] for at in reversed(range(len(items))))


def show(value):
    """A request without the fields that have their defaults."""
    if isinstance(value, Struct):
        parts = [(field, getattr(value, field.name)) for field in fields_of(type(value))]
        texts = [f"{field.name}=" * (not field.required) + show(part) for field, part in parts if part != field.default]
        return f"{type(value).__name__}({', '.join(texts)})"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(show, value))}]"
    return f"<{len(value)} long>" if isinstance(value, str | bytes) and len(value) > 30 else repr(value)
