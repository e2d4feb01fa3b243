"""The model's steps (stored results of parts of a job) and waits. Steps are a list of (name, step), oldest first."""

from __future__ import annotations

import json
import re
from collections.abc import Container

from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_6, V0_7, V0_8, V0_9, V1_4, V1_5, V3_0
from cqueue.server.core.types.jobs import Step, Wait
from cqueue.server.core.types.operations import Update
from tools.simulation.model.jobs import Record


def step_of(job: Record, name: str) -> Step | None:
    """The step or the error with this name."""
    return next((step for known, step in job["steps"] if known == name), None)


def outcomes(job: Record, name: str) -> tuple[list[tuple[str, Step]], str]:
    """The results, answers and timeouts stored as `name`, `name#2` and so on, and the name for the next one."""
    found: list[tuple[str, Step]] = []
    called = name
    while (step := step_of(job, called)) is not None and not step.is_error:
        found.append((called, step))
        called = f"{name}#{len(found) + 1}"
    return found, called


def awaited(job: Record) -> list[str]:
    """The step names under which the job waits for an answer or for children."""
    return [name for wait in job["waits"] for name in wait.names] or [name for name in [job["waits_for"]] if name]


def is_in_early_sleep(job: Record) -> bool:
    """Whether the job sleeps, and has woken from sleeps only a few times."""
    others = [name for name, step in job["steps"] if step.kind in {"retry", "children"}]
    moments = {step.at_ms for _, step in job["steps"] if step.kind == "timeout"}
    return job["waits_for"] not in {"", *others} and len(moments) < constants.SLEEPS_IN_PLACE


def put(job: Record, name: str, step: Step | None) -> None:
    """Remove the step called `name`, and append `step` under that name unless `step` is None."""
    job["steps"] = [each for each in job["steps"] if each[0] != name] + ([(name, step)] if step else [])


def put_in_place(job: Record, name: str, new_name: str, step: Step) -> None:
    """Replace the step `name` by `step`, called `new_name`, at the same position; append it if `name` is missing."""
    steps = [(new_name, step) if known == name else (known, other) for known, other in job["steps"]]
    job["steps"] = [*dict([*steps, (new_name, step)]).items()]


def are_too_many(values: list[bytes], bytes_max: int) -> bool:
    """Whether these step values exceed a job's limit on the number or the total size of steps."""
    return len(values) > constants.STEPS_MAX or sum(map(len, values)) > bytes_max


def is_same(one: bytes, other: bytes, rules: int) -> bool:
    """Whether two JSON values are equal, ignoring white space from feature level 6 on (no simulated string has any)."""
    return one == other or (rules >= V0_6 and re.sub(rb"\s", b"", one) == re.sub(rb"\s", b"", other))


def is_same_answer(one: bytes, other: bytes, rules: int) -> bool:
    """Whether two answers are equal. From feature level 8 on, the order of their keys is ignored, too."""
    if rules >= V0_8:
        one, other = (json.dumps(json.loads(each), sort_keys=True).encode() for each in (one, other))
    return is_same(one, other, rules)


def time_out(job: Record, now_ms: int, rules: int) -> None:
    """End the job's overdue waits and store a timeout for each name, except for retried steps and steps of children."""
    waits = job["waits"] or [Wait((name,), 0) for name in awaited(job)]
    for name, wait in [(name, each) for each in waits if each.ends_ms <= now_ms for name in each.names]:
        known, names = step_of(job, name), wait.names
        if known is None or known.kind not in {"retry", "children"}:
            owner = () if rules < V0_9 else names if name == names[0] else (names[0],)
            timeout = Step(b"null", now_ms, 0, "timeout" if rules >= V0_6 else "", owner, is_new=rules >= V1_5)
            put(job, outcomes(job, name)[1], replace(timeout, is_excused=wait.is_excused))
    job.update(waits=tuple(wait for wait in waits if wait.ends_ms > now_ms), waits_for="")


def put_answer(job: Record, name: str, answer: Step, awaited: set[str], rules: int) -> None:
    """Append an answer that ends the waits for the `awaited` names. In the place of an error, it is a repair."""
    is_repair = step_of(job, name) is not None
    is_excused = any(wait.is_excused for wait in job["waits"] if awaited & {*wait.names})
    put(job, name, replace(answer, is_new=rules >= V1_5 and not is_repair, is_excused=is_excused))
    if is_repair:
        excuse(job, rules)


def excuse(job: Record, rules: int) -> None:
    """From feature level 18 on, a repair lets a replay skip all steps and waits so far."""
    if rules >= V3_0:
        job["steps"] = [(name, replace(step, is_excused=True)) for name, step in job["steps"]]
        job["waits"] = tuple(replace(wait, is_excused=True) for wait in job["waits"])


def excuse_those_of_dead_letter(job: Record, rules: int) -> None:
    """From feature level 18 on, a replay may also skip the steps that a job has stored as a dead letter."""
    deaths = [0, *(change["at_ms"] for change in job["kept"] if change["event"] == "dead_letter")]
    for name, step in job["steps"] if rules >= V3_0 else ():
        if step.at_ms > deaths[-1]:
            put_in_place(job, name, name, replace(step, is_excused=True))


def begin_lease(job: Record) -> None:
    """Make the answers and timeouts that no consumer has had yet the newest steps."""
    for name, step in job["steps"]:
        if step.is_new:
            put(job, name, replace(step, is_new=False))


def move_wait(job: Record, name: str | None, ends_ms: int) -> int:
    """Set the end of the wait `name`, by default the wait that the job sleeps for. Returns when the job is due."""
    moved = [wait for wait in job["waits"] if (name or job["waits_for"]) in wait.names]
    job["waits"] = tuple(replace(wait, ends_ms=ends_ms) if wait in moved else wait for wait in job["waits"])
    for first in sorted(job["waits"], key=lambda wait: wait.ends_ms) if job["waits_for"] else ():
        job["waits_for"] = first.names[0]
        return int(first.ends_ms)
    return ends_ms


def retries_to_end(job: Record, asked: Update) -> list[str]:
    """The steps whose backoff an update ends."""
    waits = [wait.names for wait in job["waits"] if asked.ends_retries and asked.changes.delay_ms == 0]
    return [name for name, step in job["steps"] if step.kind == "retry" and (name,) in waits]


def begin_update(job: Record, asked: object, now_ms: int) -> str | None:
    """End the backoffs of steps, if the operation asks for that. Returns the wait that its delay is for."""
    if not isinstance(asked, Update):
        return None
    for name in retries_to_end(job, asked):
        move_wait(job, name, now_ms)
    return asked.which_wait


def with_retries(job: Record, after: list[tuple[str, Step]], new: Container[str], rules: int) -> list[tuple[str, Step]]:
    """The steps `after` a report. From feature level 13 on, each `new` step counts its retried tries."""
    counted = dict(after)
    for name, step in [each for each in after if each[0] in new and rules >= V1_4]:
        old = step_of(job, name) or Step(b"", 0)
        is_another_try = old.value != step.value or old.at_ms < job["started_ms"]
        counted[name] = replace(step, retries=old.retries + (step.kind == "retry" and is_another_try))
    return [*counted.items()]


def has_step(job: Record, name: str, rules: int) -> bool:
    """Whether the job has or awaits the step `name`, so that it can restart there. An empty name is always valid."""
    gathered = [f"{known}#gathered" for known, step in job["steps"] if step.kind == "children" and rules >= V0_7]
    return name in {"", *gathered, *awaited(job), *(known for known, _ in job["steps"])}


def split_at(job: Record, first: str) -> tuple[list[tuple[str, Step]], list[tuple[str, Step]]]:
    """The steps before `first`, and the others. An answer that a rewind has kept comes after the step it follows."""
    line = [each for each in job["steps"] if not each[1].follows]
    names = [name for name, _ in job["steps"]]
    for kept in [each for each in job["steps"] if each[1].follows]:
        place = names.index(kept[1].follows) if kept[1].follows in names else len(names)
        places = [names.index(each) if (each := step.follows or name) in names else len(names) for name, step in line]
        line.insert(len([each for each in places if each <= place]), kept)
    starts = [at for at, (name, _) in enumerate(line) if name in {first, f"{first}#errors"}]
    return line[: min(starts, default=len(line))], line[min(starts, default=len(line)) :]


def note_all_read(job: Record, read: tuple[tuple[str, str], ...]) -> None:
    """Apply the `answers_read` of a report."""
    for name, earlier in read:
        note_read(job, name, earlier)


def note_read(job: Record, name: str, earlier: str) -> None:
    """Put an answer that no wait has taken after the step `earlier`, or after the step which that one follows."""
    step, before = step_of(job, name), step_of(job, earlier)
    if step is not None and step.message_id and step.wait:
        put_in_place(job, name, name, replace(step, is_read=True))
    elif (
        step is not None
        and step.is_answer
        and not step.is_read
        and not step.wait_number
        and (step.follows or not step.wait)
    ):
        follows = "" if before is None or earlier == name else before.follows or earlier
        put_in_place(job, name, name, replace(step, follows=follows, is_read=True))


def unread(job: Record) -> list[tuple[str, Step]]:
    """The messages that no consumer has reported as read, each with the name under which it was sent."""
    return [(name.split("#")[0], step) for name, step in job["steps"] if step.message_id and not step.is_read]


def move_unread(job: Record, receiver: Record) -> None:
    """Take the unread messages out of a job, and let them arrive anew at `receiver`."""
    messages = unread(job)
    job["steps"] = [(name, step) for name, step in job["steps"] if step.is_read or not step.message_id]
    for name, step in messages:
        names = [name, *(f"{name}#{number}" for number in range(2, len(receiver["steps"]) + 2))]
        free = next(each for each in names if step_of(receiver, each) is None)
        put(receiver, free, Step(step.value, step.at_ms, 0, "answer", is_new=True, message_id=step.message_id))


def note_times(job: Record, times: dict[str, int], new: Container[str], rules: int) -> None:
    """Give the `new` steps their reported durations."""
    for name, step in job["steps"]:
        if name in new and rules >= V1_5:
            put_in_place(job, name, name, replace(step, run_ms=times.get(name)))


def later_answers(job: Record, first: str) -> tuple[str, ...]:
    """The names of the answers that come after the step `first`."""
    return tuple(name for name, step in split_at(job, first)[1] if step.is_answer and name != first)


def turn_of(job: Record, names: tuple[str, ...]) -> int:
    """The number of the job's next wait for exactly these names."""
    own = [(name, step) for name in names for _, step in outcomes(job, name)[0] if step.wait in {(), names}]
    return 1 + len([name for name, step in own if step.is_answer or name == names[0]])


def keep_answers(job: Record, first: str, answers: tuple[str, ...]) -> None:
    """Rewind a job, but keep these answers. Set aside those that a wait for several names could mistake for its own."""
    before, later = split_at(job, first)
    new = {name: (name, step) for name, step in before}
    open_waits: list[tuple[str, ...]] = []
    for at, (name, step) in enumerate(later):
        base = re.sub(r"#[0-9]+$", "", name)
        wait = step.wait or max([each for each in open_waits if base in each], key=len, default=(base,))
        if name not in answers:
            open_waits += [] if step.attempt else [wait]
            continue
        follows = [known for known, _ in later[:at] if known not in answers][-1]
        new[name] = name, replace(step, follows=follows, is_read=False)
        if not step.wait_number and any({*each} & {*wait} and max(len(each), len(wait)) > 1 for each in open_waits):
            taken = [known for known, _ in (*job["steps"], *new.values())]
            free = [f"{base}#kept", *(f"{base}#kept#{number}" for number in range(2, len(taken) + 2))]
            turn = turn_of({"steps": before + later[:at]}, wait)
            new[name] = (
                [each for each in free if each not in taken][0],  # noqa: RUF015
                replace(new[name][1], wait=wait, wait_number=turn),
            )
            open_waits.append(wait)
    job.update(steps=[new[name] for name, _ in job["steps"] if name in new], waits=(), waits_for="")


def take_kept_answer(job: Record, names: tuple[str, ...]) -> bool:
    """Give the next wait for these names the answer that was set aside for it. Returns whether there was one."""
    for name, step in job["steps"]:
        if (step.wait, step.wait_number) == (names, turn_of(job, names)):
            put(job, name, None)
            put(job, outcomes(job, re.sub(r"#kept(#[0-9]+)?$", "", name))[1], replace(step, follows="", wait_number=0))
            return True
    return False


def forget_steps(job: Record, first: str, rules: int, *, drop_answers: bool) -> None:
    """Remove the step `first`, all waits, and all later steps except answers.

    Below feature level 9, the answers take the numbers of forgotten timeouts.
    """
    answers = later_answers(job, first) if rules >= V0_6 and not drop_answers else ()
    if rules >= V0_9:
        keep_answers(job, first, answers)
        move_unread(job, job)
        return
    before = {"steps": job["steps"]}
    names = [name for name, _ in job["steps"]]
    kept = [*split_at(job, first)[0], *(each for each in job["steps"] if each[0] in answers)]
    new_names = {name: name for name, _ in kept}
    new_names |= {name: name for name, step in job["steps"] if name == first and step.is_answer and rules >= V0_8}
    for name in names:
        old = [called for called, _ in outcomes(before, name)[0]]
        left = [called for called in old if called in new_names]
        new_names.update(zip(left, old, strict=False) if left != old else ())
    job.update(steps=[(new_names[name], step) for name, step in kept], waits=(), waits_for="")
