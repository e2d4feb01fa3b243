"""`DepsWatch`: tells which of a run's parallel tool calls may have changed `ctx.deps`, and whether a replay loses that.

A change belongs to all calls that were running at the time. If one of them has `durable=False`, only the replay can
tell: it runs that tool again, and the field must then have the value that it had at the end of the durable call. The
job's log has no warning in that case.

That proves nothing if such a tool has outlasted the durable call, because the tool's later change may look like the
lost one, as with a counter. So the durable call then counts as the cause.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakKeyDictionary

from cqueue.pydantic_ai import replays
from cqueue.pydantic_ai.deps import digests_of
from cqueue.pydantic_ai.runs import Run
from cqueue.pydantic_ai.tool_calls import Notes, UnclearChange, compares_objects
from cqueue.tasks.contexts import context

_ADVICE: Final = (
    "Find the tool that changes the field. Declare that tool with `durable=False` if it only changes data in memory. It"
    " then runs again on every replay, so it must have no outside effect, and must read nothing that can change."
    " Otherwise keep the data in a database. If the tool already has `durable=False`, add `sequential=True`. If the"
    " field is only a cache, or a client that counts its calls, start its name with an underscore"
)


@dataclass(eq=False)
class _Call:
    """A durable tool call that is running.

    digests: those of the last comparison.
    changed: the fields that have changed while only durable calls were running.
    unclear: for each other field that has changed, the calls with `durable=False` that were running.
    beside: the other durable calls that were running during a change.
    """

    place: str
    deps: object
    digests: dict[str, str]
    changed: set[str] = field(default_factory=set)
    unclear: dict[str, set[str]] = field(default_factory=dict)
    beside: set[str] = field(default_factory=set)


class DepsWatch:
    """Compares `ctx.deps` whenever a call starts or ends. A call is named by its place, such as `charge 3.2`."""

    def __init__(self) -> None:
        self._with_objects = compares_objects()
        self._durable: list[_Call] = []
        self._not_durable: list[str] = []
        self._finished: set[str] = set()
        self._unchecked: list[tuple[str, Notes, UnclearChange]] = []

    @contextmanager
    def durable_call(self, place: str, deps: object, notes: Notes) -> Iterator[None]:
        """Write into `notes` what changes during the `with` block, and warn if a replay is sure to miss it."""
        self._compare()
        notes.with_objects = self._with_objects
        before = digests_of(deps, with_objects=self._with_objects)
        call = _Call(place, deps, before)
        self._durable.append(call)
        try:
            yield
        finally:
            self._compare()
            self._durable.remove(call)
        for name, new in call.digests.items():
            if new == before.get(name):
                continue
            if name in call.changed or self._not_durable:
                notes.changed_deps[name] = new
            else:
                notes.unclear_deps.append(UnclearChange(name, new, sorted(call.unclear[name])))
        notes.beside = sorted(call.beside)
        if notes.changed_deps:
            change = _change_of(notes.changed_deps, place, notes)
            context().log(f"a replay would park this job, because it would lose {change}. {_ADVICE}")

    @contextmanager
    def call_that_repeats(self, place: str) -> Iterator[None]:
        """Record that a tool with `durable=False` runs during the `with` block."""
        self._compare()
        self._not_durable.append(place)
        try:
            yield
        finally:
            self._compare()
            self._not_durable.remove(place)

    def check_after_repeat(self, place: str, deps: object) -> None:
        """Record that a tool with `durable=False` has answered, and park the job if a change is still missing."""
        self._finished.add(place)
        self._check_unclear(deps)

    def check_replay(self, step: str, deps: object, notes: Notes) -> None:
        """Park the job if `deps` lacks the changes of a stored call."""
        if not notes.changed_deps and not notes.unclear_deps:
            return
        digests = digests_of(deps, with_objects=notes.with_objects)
        if lost := [name for name, new in notes.changed_deps.items() if digests.get(name, new) != new]:
            _park(lost, step, notes)
        self._unchecked += [(step, notes, each) for each in notes.unclear_deps if digests.get(each.name) != each.new]
        self._check_unclear(deps)

    def _check_unclear(self, deps: object) -> None:
        for entry in list(self._unchecked):
            step, notes, change = entry
            if self._finished.issuperset(change.repeated_calls):
                self._unchecked.remove(entry)
                if digests_of(deps, with_objects=notes.with_objects).get(change.name, change.new) != change.new:
                    _park([change.name], step, notes)

    def _compare(self) -> None:
        """Assign the changes since the last comparison to the calls that are running."""
        all_deps = {id(call.deps): call.deps for call in self._durable}
        all_digests = {key: digests_of(deps, with_objects=self._with_objects) for key, deps in all_deps.items()}
        for call in self._durable:
            digests = all_digests[id(call.deps)]
            names = [name for name, new in digests.items() if new != call.digests.get(name)]
            call.digests = digests
            for name in names:
                call.beside.update(other.place for other in self._durable if other is not call)
                if self._not_durable:
                    call.unclear.setdefault(name, set()).update(self._not_durable)
                else:
                    call.changed.add(name)


_watches: Final[WeakKeyDictionary[Run, DepsWatch]] = WeakKeyDictionary()


def watch_of(run: Run) -> DepsWatch:
    """The watch over the tool calls of this run."""
    if run not in _watches:
        _watches[run] = DepsWatch()
    return _watches[run]


def _park(names: Iterable[str], step: str, notes: Notes) -> None:
    replays.park(f"the replay would lose {_change_of(names, step, notes)}. {_ADVICE}")


def _change_of(names: Iterable[str], step: str, notes: Notes) -> str:
    steps = f"one of the parallel steps {', '.join([step, *notes.beside])}" if notes.beside else f"the step {step}"
    return f"the change of {', '.join(names)} in {steps}"
