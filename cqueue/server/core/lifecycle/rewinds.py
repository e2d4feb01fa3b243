"""Decides which steps a job keeps when it starts again from a step (a rewind), and which wait gets a kept answer.

An answer belongs to the wait that took it. The n-th wait for `ok` reads `ok#n`, so a kept answer normally just keeps
its name. That is not enough for waits with several names. Suppose that two waits for `yes` or `no` took `no` and then
`yes`, and that a rewind forgets `no`: the first wait would now read `yes`. So the rewind sets that answer aside, under
the name `yes#kept`, and the answer returns when the second wait for `yes` or `no` begins.
"""

import re
from collections.abc import Iterable
from itertools import count, dropwhile
from typing import Final

from msgspec.structs import replace

from cqueue import step_parts
from cqueue.server.core.lifecycle.steps import StoredSteps, errors_name, next_outcome, numbered, outcomes_of, with_step
from cqueue.server.core.types.jobs import Step
from cqueue.server.core.types.rules import Rules

_NUMBER: Final = re.compile(r"#[0-9]+$")
_RECORD: Final = step_parts.at_end("not_repeated")
"""The names of the steps that workers store for their own bookkeeping."""


def _in_order(steps: StoredSteps) -> list[str]:
    """The names of the steps, oldest first. A kept or early answer comes after the step that it follows."""
    at = {name: position for position, name in enumerate(steps)}
    return sorted(steps, key=lambda name: (at.get(steps[name].follows or name, len(at)), bool(steps[name].follows)))


def with_answers_read(steps: StoredSteps, read: Iterable[tuple[str, str]]) -> dict[str, Step]:
    """The steps after a program has read these answers, each after another step. An awaited answer keeps its place."""
    new = dict(steps)
    for name, earlier in read:
        step = new.get(name)
        if step is None or not step.is_answer:
            continue
        if step.was_awaited or step.wait_number:
            continue
        has_place = bool(step.message_id and step.wait)
        moves = earlier in new and earlier != name and not has_place
        follows = (new[earlier].follows or earlier) if moves else ""
        new[name] = replace(step, follows=follows, is_read=True)
    return new


def steps_from(steps: StoredSteps, first: str) -> list[str]:
    """The names of the step `first` and of all later steps."""
    # A step that had failed before it got its result begins with that error.
    starts = {first}
    errors = steps.get(errors_name(first))
    if errors is not None and errors.is_error:
        starts.add(errors_name(first))
    return list(dropwhile(lambda name: name not in starts, _in_order(steps)))


def answers_after(steps: StoredSteps, first: str) -> tuple[str, ...]:
    """The names of the answers that a rewind to the step `first` can keep."""
    later = [name for name in steps_from(steps, first) if name != first]
    return tuple([name for name in later if steps[name].is_answer])


def repeated_steps(steps: StoredSteps, first: str) -> tuple[str, ...]:
    """The names of the steps that have run, and that run again after a rewind to the step `first`."""
    have_run = [name for name in steps_from(steps, first) if steps[name].attempt]
    return tuple([name for name in have_run if not _RECORD.search(name)])


def failed_steps(steps: StoredSteps) -> tuple[str, ...]:
    """The names of the steps that have an error and no result. A step that has tries left runs again anyway."""
    failed = [name for name, step in steps.items() if step.kind == "error"]
    return tuple([name for name in failed if not name.endswith(step_parts.ERRORS)])


def rewound(steps: StoredSteps, first: str, rules: Rules, *, drop_answers: bool) -> dict[str, Step]:
    """The steps that remain after a rewind to the step `first`."""
    answers = answers_after(steps, first) if rules.rewind_keeps_answers and not drop_answers else ()
    forgotten = {first, *steps_from(steps, first)}.difference(answers)
    if rules.answers_stay_with_waits:
        kept = _kept_answers(steps, forgotten)
        return dict([kept.get(name, (name, step)) for name, step in steps.items() if name not in forgotten])
    is_corrected = first in steps and steps[first].is_answer and rules.rewound_answers_keep_their_place
    vacated = forgotten - {first} if is_corrected else forgotten
    renamed: dict[str, str] = {}
    for outcomes in [outcomes_of(steps, name) for name in steps]:
        if not vacated.isdisjoint(outcomes):
            renamed.update(zip([name for name in outcomes if name not in vacated], outcomes, strict=False))
    return {renamed.get(name, name): step for name, step in steps.items() if name not in forgotten}


def _kept_answers(steps: StoredSteps, forgotten: set[str]) -> dict[str, tuple[str, Step]]:
    """For each answer that comes after a forgotten step, the name and the step under which the job keeps it."""
    kept: dict[str, tuple[str, Step]] = {}
    earlier: dict[str, Step] = {}
    reopened: dict[str, tuple[str, ...]] = {}  # {name: the widest wait for that name which has to end anew}
    follows, used_names = "", set(steps)
    for name in _in_order(steps):
        step, awaited = steps[name], _NUMBER.sub("", name)
        wait = step.wait or reopened.get(awaited, (awaited,))
        is_reopened = name in forgotten and not step.attempt
        if name in forgotten:
            follows = name
        elif follows:
            kept[name] = name, replace(step, follows=follows, is_read=False)
            has_other_names = any(len(wait) > 1 or len(reopened[each]) > 1 for each in reopened.keys() & wait)
            if has_other_names and not step.wait_number:
                free = (numbered(awaited + step_parts.KEPT, number) for number in count(1))
                aside, is_reopened = next(each for each in free if each not in used_names), True
                used_names.add(aside)
                kept[name] = aside, replace(kept[name][1], wait=wait, wait_number=_next_wait_number(earlier, wait))
        if is_reopened:
            reopened.update({each: max(reopened.get(each, ()), wait, key=len) for each in wait})
        earlier[name] = step
    return kept


def _next_wait_number(steps: StoredSteps, wait: tuple[str, ...]) -> int:
    """The number of the next wait for exactly these names, from 1. A timeout is stored under each of the names."""
    outcomes = [(name, steps[each]) for name in wait for each in outcomes_of(steps, name)]
    of_wait = [(name, step) for name, step in outcomes if step.wait in {(), wait}]
    return 1 + sum([step.is_answer or name == wait[0] for name, step in of_wait])


def with_kept_answer(steps: StoredSteps, wait: tuple[str, ...]) -> dict[str, Step] | None:
    """The steps after the wait for these names has got back its answer, or None if no answer is set aside for it."""
    for name, step in steps.items():
        if step.wait_number and step.wait == wait and step.wait_number == _next_wait_number(steps, wait):
            others = {each: other for each, other in steps.items() if each != name}
            awaited = name.rpartition(step_parts.KEPT)[0]
            return with_step(others, next_outcome(steps, awaited), replace(step, follows="", wait_number=0))
    return None
