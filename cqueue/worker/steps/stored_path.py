"""`StoredPath`: finds the stored work that a replay has skipped, so that the job is parked before it does harm.

1. No new step, wait or child begins while the handler has skipped stored work.
2. A job does not conclude before the wait or the failing step at which it has last stopped.

Work does not count if the code has declared it optional, or if a repair or a retry has excused it. `Flow` applies the
rules once no other branch can reach the work. packages/javascript/src/worker/steps has the same rules.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from cqueue import step_parts
from cqueue.client.models import Job
from cqueue.client.values.decoders import convert
from cqueue.step_parts import GATHERED, HANDLED, PATCHED
from cqueue.worker.outcomes import Parked
from cqueue.worker.steps.stored_steps import OLDEST, StoredSteps, listed, part_name

_PARTS: Final = f"{step_parts.suffixes('of_its_step')}*$"


class Repeat(Struct):
    """The value of `NAME#handled` if the handler has asked to repeat the step. After a death, the value is null.

    after: the newest result that the job had when the step failed.
    steps: the steps that ran while the handler handled the error. They may have undone work, so they are not excused.

    A record is stored only once. So a step that reacts to a later error of that step gets a record of its own.
    """

    after: str
    steps: list[str]


class StoredPath:
    """What one call of a handler may skip. Any branch may write, and only adds."""

    def __init__(self, job: Job | None, stored: StoredSteps) -> None:
        self._stored = stored
        self._job = job
        self._excused = set(job.excused_steps if job else ())
        self._repaired_at = OLDEST
        """The position of the newest result that an operator has entered by hand, and that the handler has got."""
        self._optional: dict[str, re.Pattern[str]] = {}

    def make_optional(self, names: Iterable[str]) -> None:
        """Let the handler add or skip the steps with these names, in which `*` matches anything."""
        for name in names:
            if not isinstance(name, str) or not name:
                raise TypeError(f"names: expected each name of a step as a string of its own, but got {name!r}")
            self._optional[name] = re.compile(pattern_of(name) + _PARTS)

    def is_optional(self, name: str) -> bool:
        """Whether the handler may add or skip this step."""
        return any(pattern.fullmatch(name) for pattern in list(self._optional.values()))

    def note_result_by_hand(self, name: str) -> None:
        """Record that the handler gets an operator's answer as the result of a step."""
        self._repaired_at = max(self._repaired_at, self._stored.positions[name])

    def skipped(self) -> list[str]:
        """The stored work that the handler has not come to, and must not skip."""
        if self._job is not None and self._job.dead_letter_source is not None:
            return []  # The handler of a dead-letter queue may be another program, which shares only some steps.
        unreached = self._stored.unreached()
        return self._required(unreached) if unreached else []

    def unreached_stops(self, *, has_run_a_step: bool, stops_at_results: bool) -> list[str]:
        """If the handler has not come to the wait or failing step at which the job last stopped, what it has skipped.

        stops_at_results: whether the job stops after each step, as with the `replay` of a test queue.
        """
        stored, skipped = self._stored, self.skipped()
        untried = [] if has_run_a_step else [name for name in stored.untried() if self._is_last_try(name)]
        if not skipped:
            return untried
        newest = max(self._required(stored.work), key=stored.position_of_work)
        is_stop = stops_at_results or newest in stored.errors or stored.is_wait(newest)
        has_missed_stop = is_stop and newest in skipped
        if untried or has_missed_stop or any(map(self._is_pending, skipped)):
            return skipped + untried
        return []

    def _is_pending(self, name: str) -> bool:
        """Whether a step has tries left, or has children that the handler has not got. Siblings may be newer."""
        stored = self._stored
        if name in stored.errors:
            return stored.errors[name].tries > 0
        has_children = name in stored.results and stored.results[name].has_children
        return has_children and part_name(name, GATHERED) not in stored.work

    def _is_last_try(self, name: str) -> bool:
        """Whether the job has done no other work since this step last failed. Otherwise the step was replaced."""
        if self._job is None or self._job.dead_letter_source or name in self._excused or self.is_optional(name):
            return False
        failed_at = next(each.at for each in self._job.step_errors if each.name == name)
        return all(step.at <= failed_at for step in self._job.steps if step.name in self._stored.work)

    def _required(self, work: Iterable[str]) -> list[str]:
        """The part of this work that is neither optional nor excused. Markers have their own rule."""
        stored = self._stored
        names = [name for name in work if not (name in self._excused or name.endswith(PATCHED))]
        names = [name for name in names if stored.position_of_work(name) >= self._repaired_at]
        excused = self._excused_by_repeats(names)
        return [name for name in names if name not in excused and not self.is_optional(name)]

    def _excused_by_repeats(self, names: list[str]) -> set[str]:
        stored = self._stored
        records = [name for name in stored.results if name.endswith(HANDLED) and name != HANDLED]
        repeats = {record: _repeat_in(stored.results[record].value) for record in records}
        reactions = {step for repeat in repeats.values() if repeat for step in repeat.steps}
        others = [name for name in names if reactions.isdisjoint((name, name_in_code(name)))]
        return {name for record in records for name in self._work_after_error(others, record, repeats[record])}

    def _work_after_error(self, names: list[str], handled: str, repeat: Repeat | None) -> list[str]:
        """The work that has followed the error of the record `handled`, while the failed step was to run again."""
        stored, failed = self._stored, handled.removesuffix(HANDLED)
        if stored.has_died_of(failed):
            return []
        start = stored.positions.get(repeat.after, OLDEST) if repeat else OLDEST
        last_repeat = stored.position_of_work(failed)
        is_repeated = repeat is not None and stored.is_known(failed)  # New code may have lost the step.

        def has_followed(name: str) -> bool:
            end = last_repeat if is_repeated or stored.is_wait(name) else stored.positions[handled]
            return start < stored.position_of_work(name) <= end

        return list(filter(has_followed, names))


def _repeat_in(value: object) -> Repeat | None:
    """None if an operator has removed the error, or if version 2.0 has repeated the step."""
    try:
        return convert(value, Repeat)
    except msgspec.ValidationError:
        return None


class OffPath(Parked):
    """Parks a job whose handler would do something else, `instead`, before it has reached its `skipped` work."""

    def __init__(self, instead: str, skipped: Sequence[str]) -> None:
        super().__init__(
            f"the code would {instead} without reaching its stored steps {listed(names_in_code(skipped))}, so it may"
            " repeat work, skip work, or continue work that it has undone. Roll back, or put the change behind"
            " `patched`, and read changing data in a step. If a step may safely come or go, name it in `optional`. That"
            " lets the new step run, so a renamed payment is made twice, and a refunded order is shipped"
        )


def name_in_code(name: str) -> str:
    """The name by which a handler knows a stored step: `parts` for `parts#gathered`, and `paid` for `paid#2`."""
    return re.sub(_PARTS, "", name)


def names_in_code(names: Iterable[str]) -> list[str]:
    """The `name_in_code` of these stored steps, each once."""
    return list(dict.fromkeys(map(name_in_code, names)))


def pattern_of(text: str) -> str:
    """The regular expression for a name in which `*` matches anything."""
    return ".*".join(map(re.escape, text.split("*")))
