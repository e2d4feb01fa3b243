"""`python -m tests.server.core.swarm FIRST_SEED SECONDS` runs seeds for so much CPU time; with 0, only the first."""

# ruff: noqa: T201 - a program

from __future__ import annotations

import gc
import sys
import time
from collections import Counter
from itertools import count

from tests.server.core.swarm.cases import Case
from tests.server.core.swarm.runs import play
from tests.server.core.swarm.shrinking import Shrinker


def main(first_seed, seconds):
    """Print the first case of each kind of failure. Returns whether there was a failure."""
    gc.set_threshold(50_000)
    kinds, entries = Counter(), 0
    for seed in count(first_seed):
        case = Case(seed)
        run, steps, failure = play(case.setup, case.steps)
        entries += len(run.entries)
        if failure and failure.kind not in kinds:
            print(f"Seed {seed} fails after {time.process_time():.0f} s: {failure.kind}", flush=True)
            print(Shrinker(case.setup, steps, failure.kind).report(), flush=True)
        if failure:
            kinds[failure.kind] += 1
        if time.process_time() >= seconds:
            break
    print(f"Seeds {first_seed}-{seed}: {entries:,} log entries, {kinds.total()} failures")
    for kind, failures in kinds.most_common():
        print(f"{failures:6} {kind}")
    return bool(kinds)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), float(sys.argv[2])))
