"""Generates series of five deployments, with jobs of each version still waiting, and a pipeline that accepts by name.

Each deployment adds, removes or renames a step, wait or child of a generated program. The pipeline never drops a name
that it has accepted. A last version, which is only checked, renames a charge that no deployment has touched.
"""

from __future__ import annotations

import json
import os
import random
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.harness.processes import environment
from tests.worker.generated_handlers.programs import BASIC, TYPES, WAIT_S, Program, blocks_of, generate
from tests.worker.generated_handlers.trial import WORKER_S, answer_waits

SERIES: Final = int(os.environ.get("STEPS_SERIES", "10"))
TOGETHER: Final = 50
DEPLOYMENTS: Final = 5
VERSIONS: Final = DEPLOYMENTS + 2
WORK: Final = ("step", "step", "wait", "child")


class Series:
    """A program, and its `places`: the statements that have a name, or None, for each version."""

    def __init__(self, seed: int) -> None:
        self.seed, self.type = seed, TYPES[seed % TOGETHER]
        self._chance = chance = random.Random(seed)  # noqa: S311 - not for cryptography
        self.program: Program = generate(seed, BASIC)[:-1]
        self.places: list[list[Any]] = []
        for number in range(3):
            self._insert(chance.choice(WORK), [f"first{number}."] * VERSIONS)
        for version in range(1, DEPLOYMENTS + 1):
            self._change(version)
        self._insert("step", ["charge."] * (VERSIONS - 1) + ["bill."])
        self.program.append(["versions", "wait", ["end"] * VERSIONS])

    def _insert(self, what: str, names: Sequence[str | None]) -> None:
        block = self._chance.choice([self.program, self._chance.choice(list(blocks_of(self.program)))])
        self.places.append(["versions", what, list(names)])
        block.insert(self._chance.randint(0, len(block)), self.places[-1])

    def _change(self, version: int) -> None:
        present = [names for _, _, names in self.places if names[version]]
        verb = self._chance.choice(("add", "remove", "rename")) if present else "add"
        later = [None if verb == "remove" else f"new{version}."] * (VERSIONS - version)
        if verb == "add":
            self._insert(self._chance.choice(WORK), [*[None] * version, *later])
        else:
            self._chance.choice(present)[version:] = later

    def change_in(self, version: int) -> tuple[str | None, str | None]:
        """The old and the new name of the place that this version changes."""
        pairs = [(names[version - 1], names[version]) for _, _, names in self.places]
        return next((old, new) for old, new in pairs if old != new)


def faults_of(command: Sequence[str], folder: Path, seeds: range) -> tuple[list[str], Counter[str]]:
    """What went wrong in these series, and how many deployments and repeats the checks have judged."""
    faults: list[str] = []
    counts: Counter[str] = Counter()
    for start in range(0, len(seeds), TOGETHER):
        own = folder / str(start)
        own.mkdir()
        with testing.queue() as q:
            series = list(map(Series, seeds[start : start + TOGETHER]))
            faults += _Pipeline(q, [*command, q.address, str(own), "0", "stop", "0"], own, series, counts).run()
    return faults, counts


class _Pipeline:
    def __init__(
        self, q: LocalQueue, command: list[str], folder: Path, series: list[Series], counts: Counter[str]
    ) -> None:
        self._q, self._command, self._folder, self._counts = q, command, folder, counts
        self._series = {each.type: each for each in series}
        self._accepted: dict[str, list[str]] = {"added": [], "removed": []}
        self._chance = random.Random(series[0].seed)  # noqa: S311 - not for cryptography
        q.configure_queue("default", backoff={"seconds": 0}, retention_seconds=366 * 86_400)

    def run(self) -> Iterator[str]:
        """Deploy all versions, and yield the faults."""
        self._deploy(0)
        for version in range(1, DEPLOYMENTS + 1):
            yield from self._hidden_repeats(version)
            for each in self._series.values():
                for change, name in zip(("removed", "added"), each.change_in(version), strict=True):
                    self._accepted[change] += [f"{each.type}:{name}*"] if name else []
            self._deploy(version)
            self._counts["deployments"] += len(self._series)
            for finding in self._alarms(version):
                yield f"seed {self._series[finding['type']].seed}: the running version {version} has {finding}"
        yield from self._hidden_repeats(VERSIONS - 1)
        waiting = [job for job in self._q.iter_jobs(status=["SCHEDULED", "QUEUED"]) if job.type in self._series]
        assert len(waiting) == (DEPLOYMENTS + 1) * len(self._series)

    def _deploy(self, version: int) -> None:
        """Add a job to each series, and run the ready jobs. Then wake some jobs, so that checks meet ready jobs."""
        self._q.enqueue_many([{"type": each.type, "payload": each.program} for each in self._series.values()])
        subprocess.run([*self._command, str(version)], env=environment(), check=True, timeout=10 * WORKER_S)
        for job in list(self._q.iter_jobs(status="SCHEDULED")):
            if self._chance.random() < 0.6:
                answer_waits(self._q, job, self._series[job.type].seed)
                for name in [wait.names[0] for wait in job.waits if wait.names[0].startswith(("first", "new"))]:
                    if name not in [step.name for step in job.steps]:
                        self._q.answer(job, name, "yes")
        self._q.advance(WAIT_S * 0.6)

    def _alarms(self, version: int) -> list[dict[str, Any]]:
        (self._folder / "accepted").write_text(json.dumps(self._accepted))
        command = [*self._command, f"check {version}"]
        ended = subprocess.run(command, env=environment(), capture_output=True, check=False, timeout=10 * WORKER_S)
        alarms = [each for each in map(json.loads, ended.stdout.splitlines()) if each["kind"] != "harmless"]
        assert ended.returncode == any(each["kind"] != "unchecked" for each in alarms), ended.stderr
        return alarms

    def _hidden_repeats(self, version: int) -> Iterator[str]:
        """Yield a fault for each series in which this version renames finished work, and no alarm names that work."""
        done = {(job.type, step.name) for job in self._q.iter_jobs() for step in job.steps if step.attempt}
        named = {(each["type"], name) for each in self._alarms(version) for name in each["steps"]}
        for each in self._series.values():
            old, new = each.change_in(version)
            repeated = {(kind, name) for kind, name in done if kind == each.type and name.partition("/")[0] == old}
            if new and repeated:
                self._counts["repeats"] += 1
                if repeated.isdisjoint(named):
                    yield f"seed {each.seed}: version {version} repeats {old} without an alarm"
