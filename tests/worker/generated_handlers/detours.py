"""Lets generated programs leave their stored path between two runs, and finds the jobs that this has harmed.

Each program gets one detour outside of its branches. It begins with the n-th run that comes to that place, so it meets
jobs after waits, children and retries. In the end the old code and data return, and the parked jobs have to finish.

The steps `a~1` and `a~2` have the same effect `a`, and the step `a undo` undoes that effect.
"""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Final

from cqueue import Job, testing
from tests.worker.generated_handlers.expected import Expected
from tests.worker.generated_handlers.programs import SIDE_BY_SIDE, TOGETHER, Program, blocks_of, generate, inner_blocks
from tests.worker.generated_handlers.trial import FIRST, Trial, Workers

SEEDS: Final = range(FIRST, FIRST + int(os.environ.get("STEPS_DETOURS", "64")))
IDIOMS: Final = ("sleep", "first", "children", "try", "finally", "loop", "wait", "flaky", "retried", *SIDE_BY_SIDE)
"""No races, because a cancelled branch ends the check of the path."""
HARMLESS: Final = ("unchanged", "swap", "optional add", "optional unsent rows")
OF_CODE: Final = ("add", "remove", "rename", "rename and move", "rename children")
OF_DATA: Final = ("unsent rows", "new keys", "other branch", "early return")
UNDOINGS: Final = ("except", "finally", "retry")
"""Unchanged code that undoes a step and is then retried. Such a job has to stop for good."""
DETOURS: Final = (*HARMLESS, *OF_CODE, *OF_DATA, *UNDOINGS)


def detour_of(seed: int) -> str:
    """The kind of detour. Their number is no multiple of three, so each kind runs in threads and in tasks."""
    return DETOURS[seed % len(DETOURS)]


def program_with_detour(seed: int, *, after_branches: bool) -> Program:
    """The program of a seed. after_branches: whether the detour may also follow a fan-out."""
    chance = random.Random(seed)  # noqa: S311 - not for cryptography
    program = generate(seed, chance.sample(IDIOMS, 4), has_tries=chance.random() < 0.3)
    detour, run = detour_of(seed), chance.choice((2, 2, 2, 3))
    places = list(_places(program, after_branches=after_branches))
    if detour == "early return":
        places = [(block, at) for block, at in places if block is program]
    block, at = chance.choice(places)
    if detour in UNDOINGS:
        block.insert(at, ["undone", "item", detour])
    elif detour == "early return":
        block.insert(at, ["guard", run])
    else:
        block.insert(at, ["varied", *_paths(detour.removeprefix("optional "), chance), run])
    if detour.startswith("optional"):
        program.insert(0, ["optional", ["added*", "item *"]])
    return program


def _places(block: Program, *, after_branches: bool) -> Iterator[tuple[Program, int]]:
    """Yield the places before the statements that run outside of branches."""
    for at, statement in enumerate(block):
        yield block, at
        if _has_branches([statement]) and not after_branches:
            return
        if statement[0] != "all":
            for inner in inner_blocks(statement):
                yield from _places(inner, after_branches=after_branches)


def _has_branches(block: Program) -> bool:
    return any(statement[0] == "all" for inner in blocks_of(block) for statement in inner)


def _paths(detour: str, chance: random.Random) -> tuple[Program, Program]:
    """The old and the new statements of a place."""

    def step(name: str, kind: str = "plain") -> list[Any]:
        return ["step", name, kind]

    old = [step(f"item {at}~1", chance.choice(("plain", "plain", "flaky"))) for at in range(chance.randint(2, 4))]
    at = chance.randrange(len(old))
    before, after, renamed = old[:at], old[at + 1 :], step(f"item {at}~2")
    sleep = ["sleep", "between"]
    return {
        "unchanged": (old, old),
        "swap": ([step("item 0"), step("item 1")], [step("item 1"), step("item 0")]),
        "add": (old, [*before, step("added"), *old[at:]]),
        "remove": (old, [*before, *after]),
        "rename": (old, [*before, renamed, *after]),
        "rename and move": ([*old, sleep], [*before, *after, sleep, renamed]),
        "rename children": ([["gather", "item~1", [False], False]], [["gather", "item~2", [False], False]]),
        "unsent rows": (old, after),
        "new keys": (old, [step(name.replace("~1", "~2")) for _, name, _ in old]),
        "other branch": ([step("item undo"), *old, sleep], [*old, sleep, step("item")]),
    }[detour]


def faults_of(
    command: Sequence[str], folder: Path, seeds: range, *, after_branches: bool
) -> tuple[list[str], Counter[str]]:
    """What went wrong, and how many jobs each kind of detour has stopped. command: see `Workers`."""
    faults: list[str] = []
    stops: Counter[str] = Counter()
    for start in range(0, len(seeds), TOGETHER):
        own = seeds[start : start + TOGETHER]
        programs = [(seed, program_with_detour(seed, after_branches=after_branches)) for seed in own]
        with testing.queue() as q:
            trial = Trial(q, Path(mkdtemp(dir=folder)), Workers(command), programs)
            trial.run("new")
            parked = {job.id for job in q.iter_jobs(parked=True)}
            q.update_where({"parked": True}, delay_seconds=0)
            trial.run("old")
            effects = {job_id: [name for name, *_ in lines] for job_id, lines in trial.lines("ledger").items()}
            jobs = list(q.iter_jobs())
            for child in (job for job in jobs if job.parent_id):
                effects.setdefault(child.parent_id, []).append(child.payload[0])
            for job in (job for job in jobs if not job.parent_id):
                seed = trial.seeds[job.id]
                detour = detour_of(seed)
                found = [*_harm_to(job, effects.get(job.id, [])), *_wrong_end(job, seed, was_parked=job.id in parked)]
                faults += [f"seed {seed}, {detour}: {fault}" for fault in found]
                stops[detour] += job.id in parked or (detour in UNDOINGS and job.status == "DEAD")
    return faults, +stops


def _harm_to(job: Job, ran: list[str]) -> Iterator[str]:
    """ran: the steps that have run, in their order, and then the children."""
    stored = {step.name for step in job.steps}
    for at, name in enumerate(ran):
        old = name.replace("~2", "~1")
        if old != name and old.partition(":")[0] in stored:
            yield f"{name} has repeated {old}"
        effect, slash, rounds = name.partition("/")
        if {f"{name} undo", f"{effect} undo{slash}{rounds}"} & set(ran[:at]):
            yield f"{name} has followed its undoing"


def _wrong_end(job: Job, seed: int, *, was_parked: bool) -> Iterator[str]:
    detour = detour_of(seed)
    if was_parked and detour in HARMLESS:
        yield "it was parked"
    # A job that begins a fan-out after it has skipped steps is parked only later, and then fits neither path.
    is_between_paths = job.parked and detour in {"remove", "unsent rows"} and _has_branches(job.payload)
    if detour in UNDOINGS or is_between_paths:
        return
    trace = Expected(seed, job.payload).trace
    if (job.status, job.result) != ("DEAD" if trace is None else "CONCLUDED", trace):
        yield f"{job.status} with {job.result or job.parked or job.errors[-1:]}, instead of {trace}"
