"""Generates a change of a program, deploys it to jobs that are under way, rolls it back, and finds what went wrong.

A change adds, removes, renames or retypes a piece of work, with or without `patched`. It is the statement
["changed", old, new, is_patched]. `old` and `new` are [what, name, type], or None if that code does nothing there.
"""

from __future__ import annotations

import json
import os
import random
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain, cycle, islice
from pathlib import Path
from typing import Any, Final, NamedTuple

from cqueue import Job, testing
from cqueue.testing import LocalQueue
from tests.harness.processes import environment
from tests.worker.generated_handlers.expected import Expected
from tests.worker.generated_handlers.programs import BASIC, TOGETHER, TYPES, WAIT_S, Program, blocks_of, generate
from tests.worker.generated_handlers.trial import WORKER_S, answer_waits

CHANGES: Final = int(os.environ.get("STEPS_CHANGES", "48"))
BEFORE: Final = 3
"""Rounds of the old code before the check. Each round lets a job come to its next wait."""
AFTER: Final = (("new",), ("old", "new"), ("old",), ("old", "new"))
"""The workers of the rounds after the check: a deployment, both side by side, a rollback, and both again."""
ROUNDS_MAX: Final = 300
KINDS_OF_CHANGES: Final = 24


class Change(NamedTuple):
    """The name of the old work is always "c", and that of other work is "d"."""

    verb: str
    what: str
    is_patched: bool

    @classmethod
    def of(cls, seed: int) -> Change:
        """Each kind of change comes once in `KINDS_OF_CHANGES` seeds."""
        verb = ("add", "remove", "rename", "retype")[seed // 6 % 4]
        return cls(verb, ("step", "wait", "child")[seed // 2 % 3], is_patched=seed % 2 == 0)

    def statement(self) -> list[Any]:
        """The statement for the workers."""
        new = {"remove": None, "retype": [self.what, "c", "int"]}.get(self.verb, [self.what, "d", "str"])
        return ["changed", None if self.verb == "add" else [self.what, "c", "str"], new, self.is_patched]


def changed_program(seed: int) -> Program:
    """A generated program with a change at a random place. The first program of each change has nothing else."""
    if seed < KINDS_OF_CHANGES:
        # The job ends in the round in which the new code runs alone, so that no race between two workers decides
        # which harm it suffers. A wait of the old code takes one of the rounds before that.
        change = Change.of(seed)
        sleeps = BEFORE - 1 if change.what == "wait" and change.verb != "add" else BEFORE
        return [change.statement(), ["loop", sleeps, [["sleep", "last"]]]]
    program = [*generate(seed, BASIC), ["sleep", "last"]]
    blocks = list(blocks_of(program))
    chance = random.Random(seed)  # noqa: S311 - not for cryptography
    block = chance.choice(blocks)
    block.insert(chance.randint(0, max(len(block) - 1, 0)), Change.of(seed).statement())
    return program


def faults_of(command: Sequence[str], folder: Path, seeds: range) -> tuple[list[str], Counter[str]]:
    """What went wrong as these programs were changed, and how often the changes without `patched` did which harm."""
    faults: list[str] = []
    harms: Counter[str] = Counter()
    for start in range(0, len(seeds), TOGETHER):
        own = folder / str(start)
        own.mkdir()
        (own / "ledger").touch()
        with testing.queue() as q:
            deployment = _Deployment(q, [*command, q.address, str(own), "0", "stop", "0"], own / "ledger")
            deployment.run(seeds[start : start + TOGETHER])
            faults += deployment.faults(harms)
    return faults, harms


def _is_changed(name: str, letters: str = "cd") -> bool:
    """Whether this is the name of the changed work in some round of a loop."""
    return name[0] in letters and name[1:2] in {"", "/"} and "#" not in name


class _Deployment:
    def __init__(self, q: LocalQueue, command: list[str], ledger: Path) -> None:
        self._q, self._command, self._ledger = q, command, ledger
        self._seeds: dict[int, int] = {}
        self._checked: dict[int, Job] = {}
        """The jobs as the check has seen them."""
        self._findings: dict[int, dict[str, Any]] = {}
        self._deployed: dict[int, Job] = {}
        """The jobs after the first round of the new code."""
        q.configure_queue("default", backoff={"seconds": 0}, retention_seconds=366 * 86_400)

    def run(self, seeds: range) -> None:
        """Add the jobs in four waves, so that the change meets them at different places, and run them to their end."""
        chance = random.Random(seeds.start)  # noqa: S311 - not for cryptography
        waves = {seed: chance.choice([0, 0, *range(BEFORE + 1)]) * (seed >= KINDS_OF_CHANGES) for seed in seeds}
        rounds = chain([("old",)] * BEFORE, AFTER, cycle([("new",), ("old",)]))
        stuck_rounds = 0
        for number, codes in enumerate(islice(rounds, ROUNDS_MAX)):
            for seed in (seed for seed in seeds if waves[seed] == number):
                added = self._q.enqueue(changed_program(seed), type=TYPES[seed % TOGETHER], on_failure="clean-up")
                self._seeds[added.id] = seed
            workers = [subprocess.Popen([*self._command, code], env=environment()) for code in codes]
            assert [worker.wait(2 * WORKER_S) for worker in workers] == [0] * len(codes)
            jobs = {job.id: job for job in self._q.iter_jobs(status=["SCHEDULED", "QUEUED"]) if job.id in self._seeds}
            if number == BEFORE - 1:
                self._checked, self._findings = jobs, self._check()
            if number == BEFORE:
                self._deployed = jobs
            stuck_rounds = stuck_rounds + 1 if all(job.parked for job in jobs.values()) else 0
            if number > BEFORE and (not jobs or stuck_rounds > len(AFTER)):
                return
            for job in jobs.values():
                self._answer(job)
            self._q.advance(WAIT_S)

    def _check(self) -> dict[int, dict[str, Any]]:
        command = [*self._command, "check"]
        printed = subprocess.run(command, env=environment(), stdout=subprocess.PIPE, check=False, timeout=WORKER_S)
        return {finding["job_id"]: finding for finding in map(json.loads, printed.stdout.splitlines())}

    def _answer(self, job: Job) -> None:
        """Answer a job. The sender of a retyped answer sends a number only to jobs that have the marker."""
        answer_waits(self._q, job, self._seeds[job.id])
        is_number = Change.of(self._seeds[job.id]).verb == "retype" and _has_marker(job)
        for name in filter(_is_changed, (wait.names[0] for wait in job.waits)):
            if Change.of(self._seeds[job.id]).what == "wait":
                self._q.answer(job, name, 1 if is_number else "yes")

    def faults(self, harms: Counter[str]) -> Iterator[str]:
        """Compare the jobs, the ledger and the findings with what has to hold. Counts the harm in `harms`."""
        runs = Counter((line[0], line[1]) for line in map(json.loads, self._ledger.read_text().splitlines()))
        for job_id, seed in self._seeds.items():
            job, change = self._q.get(job_id), Change.of(seed)
            # In a branch, both versions can store their work. Then each of them skips that of the other.
            may_repeat = not change.is_patched and "'all', [" in str(job.payload)
            if job.parked and may_repeat:
                continue
            trace = [each for each in job.result or () if not isinstance(each, dict)]
            if job.status != "CONCLUDED" or job.cleanup_id or trace != Expected(seed, job.payload).trace:
                yield f"seed {seed}, {change}: {job.status} with {job.result or job.parked or job.errors[-1:]}"
                continue
            if again := [
                name for (owner, name), count in runs.items() if owner == job_id and _is_changed(name) and count > 1
            ]:
                yield f"seed {seed}, {change}: {again} ran again"
            finding = self._findings.get(job_id, {})
            harm = dict(self._harm_to(job))
            if change.is_patched and (finding or harm.keys() - {"parked"}):
                yield f"seed {seed}, {change}: {harm}, and the check has found {finding}"
            if "repeated" in harm and not may_repeat:
                yield f"seed {seed}, {change}: {harm}"
            if not change.is_patched:
                visible = {kind for kind, name in harm.items() if self._was_visible(job_id, name, kind)}
                harms.update([*harm, *(f"predicted {kind}" for kind in visible)])
                if visible and finding.get("kind") not in {"harmed", "changed_steps"}:
                    yield f"seed {seed}, {change}: {harm}, but the check has found {finding}"

    def _harm_to(self, job: Job) -> Iterator[tuple[str, str]]:
        """Each kind of harm that a finished job has suffered, with the name of the first work that shows it."""
        stored = {step.name: step for step in job.steps if _is_changed(step.name)}
        seen = job.result[-1]["seen"] if isinstance(job.result[-1], dict) else []
        if job.id in self._deployed and self._deployed[job.id].parked:
            yield "parked", next((name for name in stored if _is_changed(name, "c")), "")
        if repeated := [
            name for name in stored if name[0] == "c" and stored[name].attempt and f"d{name[1:]}" in stored
        ]:
            yield "repeated", repeated[0]
        if skipped := [name for name, step in stored.items() if not step.attempt and name not in seen]:
            yield "skipped", skipped[0]

    def _was_visible(self, job_id: int, name: str, harm: str) -> bool:
        """Whether the job had stored this work at the time of the check. A wait that has begun shows no type."""
        if (job := self._checked.get(job_id)) is None:
            return False
        begun = [wait.names[0] for wait in job.waits] if harm == "skipped" else []
        return name in [*begun, *(step.name for step in job.steps)]


def _has_marker(job: Job) -> bool:
    return any(step.name == "change#patched" for step in job.steps)
