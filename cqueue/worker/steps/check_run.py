"""`CheckRun`: the state of a handler that `cqueue check` only replays. A job that really runs has none."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any, NoReturn

import msgspec

from cqueue.client.job_fields import Step
from cqueue.client.values.lost_fields import lost_fields
from cqueue.step_parts import GATHERED
from cqueue.worker.steps.accepted import Accepted, UnknownResult, name_in_code
from cqueue.worker.steps.callers import Returned
from cqueue.worker.steps.stored_steps import StoredSteps


class CheckRun:
    """Records how far a replay comes. The first new step that is not accepted ends the handler, as a wait does.

    Any branch of the handler may write, and only adds. The check reads the record once the handler has ended.
    """

    def __init__(self, stored: StoredSteps, accepted: Accepted, job_type: str) -> None:
        self._stored = stored
        self.sample_of = cache(partial(accepted.sample_of, job_type))
        self.is_removed = cache(partial(accepted.is_removed, job_type))
        self.new_names: list[str] = []
        """The steps and waits that the handler has come to, and for which the job has no outcome."""
        self.is_at_new_step = False
        """Whether the handler has come to a new step, and not only to new waits."""
        self.skipped: list[str] = []
        """The accepted new steps and waits that the replay has skipped."""
        self.unknown: list[str] = []
        """The skipped steps whose result is an `UnknownResult`."""
        self.needed: str | None = None
        """The step whose `UnknownResult` the handler has used."""
        self.lost_fields: list[str] = []
        """The stored fields that the types of the code have no place for."""

    def note_new(self, names: Iterable[str]) -> None:
        """Record that the handler has come to these new steps or waits."""
        self.new_names += names

    def note_new_step(self) -> None:
        """Record that the replay ends at a new step."""
        self.is_at_new_step = True

    def note_skipped(self, names: Iterable[str]) -> None:
        """Record all names of a wait whose first name `skip` has accepted."""
        self.skipped += names

    def work_ahead(self, *, has_branches: bool, of_any_step: bool = False) -> list[str]:
        """The unreached work that is newer than the last passed wait, or with `of_any_step`, step.

        An added step shows nothing: a job may have stored it after the work that follows it in the code.
        """

        def is_landmark(step: Step) -> bool:
            is_wait = step.has_children or not step.attempt
            may_be_landmark = is_wait or of_any_step
            return may_be_landmark and not has_branches and self.sample_of(step.name) is None

        return self._stored.unreached_after(is_landmark)

    def skip(self, name: str, suspend: Callable[[], NoReturn], *, has_branches: bool) -> Returned | None:
        """The stand-in for the result of an accepted new step that has stored work behind it; otherwise None."""
        sample = self.sample_of(name)
        if sample is None or name.endswith(GATHERED):
            return None
        ahead = self.work_ahead(has_branches=has_branches, of_any_step=True)
        own = [each for each in ahead if name_in_code(each) == name]  # such as the children of a gather
        if all(each in own or self.is_removed(each) for each in ahead):
            return None
        self._stored.reach(*own)
        self.skipped.append(name)
        if sample:
            return Returned(msgspec.json.decode(sample))

        def on_use() -> NoReturn:
            self.needed = name
            suspend()

        self.unknown.append(name)
        return Returned(UnknownResult(on_use))

    def note_lost_fields(self, name: str, value: Any, converted: Any) -> None:
        """Record the fields that the stored value of a step has lost in its conversion."""
        self.lost_fields += lost_fields(value, converted, name)
