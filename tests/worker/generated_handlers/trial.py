"""Runs generated programs on workers, plays the senders of their answers, and finds what went wrong."""

from __future__ import annotations

import json
import os
import random
import re
import signal
import subprocess
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from cqueue import Job, testing
from cqueue.testing import LocalQueue
from tests.harness.log_entries import recorded_entries
from tests.harness.processes import START_S, environment
from tests.worker.generated_handlers.expected import Expected
from tests.worker.generated_handlers.programs import (
    BASIC,
    RACES,
    SIDE_BY_SIDE,
    TOGETHER,
    TYPES,
    WAIT_S,
    Program,
    answer_to,
    generate,
    smaller,
)
from tests.worker.generated_handlers.source import source_of
from tests.worker.generated_handlers.world import TRIES, World, codec_of_run, worker_for

if TYPE_CHECKING:
    import pytest

PROGRAMS: Final = int(os.environ.get("STEPS_PROGRAMS", "50"))
FIRST: Final = int(os.environ.get("STEPS_FIRST", "0"))
SEEDS: Final = range(FIRST, FIRST + PROGRAMS)
CHANCES_MAX: Final = 400
"""A worker interrupts itself after up to so many chances. Each run of a step is two."""
ROUNDS_MAX: Final = 1_000
VARIANTS_MAX: Final = 40
"""How many smaller programs are tried together, to shrink a program that has gone wrong."""
WORKER_S: Final = 2 * START_S
MARKERS: Final = {
    "a payload": rb'\["step",',
    "the payload of a child": rb':\d",(true|false)\]',
    "a result": rb'\["caught",',
    "the result of a step or child": rb'"[a-z]+\d+(/\d+)*(:\d)?"',
    "an answer": rb'"answer \d',
    "the error of a step": rb"no funds",
    "an error or a log line": rb"ConnectionError|connection refused",
}
"""What shows a value of the programs in the log of a node."""


def leaks_of(command: Sequence[str], folder: Path, monkeypatch: pytest.MonkeyPatch, *, is_encrypted: bool) -> set[str]:
    """Run some programs, with interruptions if encrypted. Returns the kinds of values that have reached the log."""
    monkeypatch.setenv("STEPS_KEY", b64encode(bytes(32)).decode() if is_encrypted else "")
    entries = recorded_entries(monkeypatch)
    assert faults_of(Workers(command, "random" if is_encrypted else "never"), folder, range(PROGRAMS // 3), BASIC) == []
    log = b"\n".join(entries)
    return {kind for kind, marker in MARKERS.items() if re.search(marker, log)}


class Workers(NamedTuple):
    """What runs the programs.

    command: that of a worker process. Without a command, the test queue runs the programs in this process.
    interrupted: where a process is stopped or killed. The test queue only knows "each", for which it uses `replay`.
    rule: the rule that a process switches off.
    has_tries: whether the programs have sagas, and steps that need several tries.
    has_limit: whether each program has a fan-out behind a semaphore or in a small pool.
    older: the command of a worker of the last release, which then runs about half of the rounds.
    """

    command: Sequence[str] = ()
    interrupted: Literal["never", "random", "each"] = "never"
    rule: int = 0
    has_tries: bool = False
    has_limit: bool = False
    older: Sequence[str] = ()


def faults_of(
    workers: Workers, folder: Path, seeds: range, idioms: Sequence[str] = (), *, shrinks: bool = True
) -> list[str]:
    """What went wrong as these programs ran. The first program that went wrong is shrunk and printed."""
    found = []
    program_of = partial(generate, idioms=idioms, has_tries=workers.has_tries, has_limit=workers.has_limit)
    for start in range(0, len(seeds), TOGETHER):
        found += _run(workers, folder, [(seed, program_of(seed)) for seed in seeds[start : start + TOGETHER]])
    if found and shrinks:
        seed, program, fault = _shrunk(workers, folder, *found[0])
        print(f"seed {seed}: {fault}\n{source_of(program, is_async=seed % 3 > 0)}")  # noqa: T201 - pytest shows it
    return [f"seed {seed}: {fault}" for seed, _, fault in found]


def _run(workers: Workers, folder: Path, programs: list[tuple[int, Program]]) -> list[tuple[int, Program, str]]:
    with testing.queue(codec=codec_of_run()) as q:
        trial = Trial(q, Path(mkdtemp(dir=folder)), workers, programs)
        trial.run()
        if workers.has_tries:  # A job that has died after an undoing must not repeat a step.
            for kind in TYPES[:3]:
                q.redrive_where(type=kind)
            trial.run()
        return trial.faults()


def _shrunk(workers: Workers, folder: Path, seed: int, program: Program, fault: str) -> tuple[int, Program, str]:
    variants = []
    for variant in sorted(smaller(program), key=lambda each: len(str(each))):
        with suppress(Exception):  # The variant may have lost the `try` around an error.
            Expected(seed, variant)
            variants.append((seed, variant))
    found = _run(workers, folder, variants[:VARIANTS_MAX]) if variants else []
    return _shrunk(workers, folder, *found[0]) if found else (seed, program, fault)


def answer_waits(q: LocalQueue, job: Job, seed: int) -> int:
    """Answer the waits of a job that are to be answered; returns their number."""
    ended = Counter(step.name.partition("#")[0] for step in job.steps)
    answers = [answer_to(seed, list(wait.names), ended[wait.names[0]] + 1) for wait in job.waits]
    return len([q.answer(job, *answer) for answer in answers if answer])


class Trial:
    """Programs that share a queue. seeds: the seed of each job, by its id."""

    def __init__(self, q: LocalQueue, folder: Path, workers: Workers, programs: list[tuple[int, Program]]) -> None:
        self._q, self._folder, self._workers = q, folder, workers
        self._chance = random.Random(programs[0][0])  # noqa: S311 - not for cryptography
        q.configure_queue("default", backoff={"seconds": 0}, retention_seconds=366 * 86_400)
        jobs = [{"payload": program, "type": TYPES[seed % 3]} for seed, program in programs]
        self.seeds = {added.id: seed for added, (seed, _) in zip(q.enqueue_many(jobs), programs, strict=True)}

    def run(self, code: str = "old") -> None:
        """Start workers in turn, until each job has ended or is parked. Answers come before time passes."""
        q = self._q
        for number in range(ROUNDS_MAX):
            self._work(number, code)
            jobs = list(q.iter_jobs(status=["SCHEDULED", "QUEUED"]))
            if all(job.parked for job in jobs):
                return
            waiting = [job for job in jobs if job.waits]
            if waiting and not sum(answer_waits(q, job, self.seeds[job.id]) for job in waiting):
                q.advance(WAIT_S)

    def _work(self, number: int, code: str) -> None:
        q, (command, interrupted, rule, *_) = self._q, self._workers
        if not command:
            q.replay = interrupted == "each"
            q.run_due(worker_for(q.address, lambda context: World(context, q, self._folder, code)))
            return
        if self._workers.older and self._chance.random() < 0.5:
            command = self._workers.older
        how = "kill" if number % 2 else "stop"
        chances = {"never": 0, "random": self._chance.randint(1, CHANCES_MAX), "each": "each"}[interrupted]
        arguments = [q.address, str(self._folder), str(chances), how, str(rule), code]
        done = subprocess.run([*command, *arguments], env=environment(), check=False, timeout=WORKER_S)
        assert done.returncode in {0, -signal.SIGKILL}
        if held := list(q.iter_jobs(status="IN_PROGRESS")):
            q.release_many(held)  # Their leases would end, too, but that costs attempts.

    def faults(self) -> list[tuple[int, Program, str]]:
        """Compare the results and the effects with those of plain Python."""
        ledger, decisions = self.lines("ledger"), self.lines("decisions")
        children = list(self._q.iter_jobs(type="child"))
        found = []
        for job in self._q.iter_jobs(type=TYPES[:3]):
            expected = Expected(self.seeds[job.id], job.payload)
            faults = [*_faults_of_job(job, expected, children), *_faults_of_ledger(ledger[job.id], expected)]
            if "removed" not in expected.kinds.values():  # After a removed step, no outcome waits for a reading branch.
                faults += [
                    f"a replay has changed the decision {first} to {now}" for first, now in decisions[job.id][:1]
                ]
            if self._workers.interrupted == "never":
                faults += _faults_without_interruption(job, expected, ledger[job.id])
            found += [(self.seeds[job.id], job.payload, fault) for fault in faults]
        return found

    def lines(self, name: str) -> dict[int, list[list[Any]]]:
        """What the jobs have written into a file of their world, by their ids."""
        (self._folder / name).touch()
        lines = defaultdict(list)
        for job_id, *values in map(json.loads, (self._folder / name).read_text().splitlines()):
            lines[job_id].append(values)
        return lines


def _faults_of_job(job: Job, expected: Expected, children: list[Job]) -> Iterator[str]:
    is_as_expected = (job.status, job.result) == ("CONCLUDED", expected.trace)
    if expected.trace is None:
        is_as_expected = job.status == "DEAD" and re.search("has failed for good|no further try", job.errors[-1].error)
    if not is_as_expected:
        yield f"{job.status} with {job.result or job.parked or job.errors[-1:]}, instead of {expected.trace}"
    own = sorted(each.payload[0] for each in children if each.parent_id == job.id)
    if own != sorted(expected.children):
        yield f"it has the children {own}, instead of {expected.children}"


def _faults_of_ledger(ledger: list[list[Any]], expected: Expected) -> Iterator[str]:
    for name, was_stored, unstored in ledger:
        if was_stored:
            yield f"the stored step {name} ran again"
        if unstored:
            yield f"{name} began before the errors of {unstored} were stored"
        if name not in expected.kinds:
            yield f"{name} has run, but not in plain Python"


def _has_handled(job: Job) -> bool:
    return any(step.name.endswith("#handled") for step in job.steps)


def _faults_without_interruption(job: Job, expected: Expected, ledger: list[list[Any]]) -> Iterator[str]:
    runs = Counter(name for name, *_ in ledger)
    # If a busy machine stalls a branch for a second, a retry cuts that branch off, and the try does not count.
    has_branches = any(f"'{idiom}'" in str(job.payload) for idiom in (*SIDE_BY_SIDE, *RACES))
    for name, kind in expected.kinds.items():
        if kind in {"plain", "slow", "late"} and runs[name] != 1:
            yield f"{name} ran {runs[name]} times, without an interruption"
        is_redriven = job.status == "DEAD" and f"the step {name} " in job.errors[-1].error and not _has_handled(job)
        if kind == "spent" and runs[name] != (4 if is_redriven else 2):
            yield f"{name} ran {runs[name]} times, although it has a limit"
        if kind == "down" and (runs[name] < TRIES or (runs[name] > TRIES and not has_branches)):
            yield f"{name} had {runs[name]} tries, without an interruption"
    # An error that ends an attempt may wait for the other branches, and chance decides which branch gets a semaphore.
    if "flaky" in expected.kinds.values() or "limited" in str(job.payload):
        return
    for step in job.steps:
        hour = (step.at - job.created_at).total_seconds() // WAIT_S
        if hour > expected.hours.get(step.name, hour):
            yield f"{step.name} ran in hour {hour}, instead of {expected.hours[step.name]}"
