"""`make simulate`: runs simulated clusters under random or scripted faults, and prints the results."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import asdict
from functools import partial
from multiprocessing import active_children, get_context
from queue import SimpleQueue
from typing import Any

import click
import msgspec

from cqueue.cli.command import Exit, number_option
from cqueue.system.process_calls import die_with_parent
from tools.simulation import runner
from tools.simulation.mutations import FIXES, RULES, TURNS
from tools.simulation.runner import KINDS, SCENARIOS, Verdict, run_scenario

_SHOWN_MAX = 10
"""Maximum number of failed seeds to print, and of violations for each."""
_SEEDS_PER_TASK = 8
"""Seeds per task of a worker process: few enough to show progress, many enough to limit overhead."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--seed", default="", metavar="N|N-M", help="Seed or range of seeds; by default, random ones.")
@number_option("--count", "How many simulations to run, each with a random seed.", 1, 1, 1_000_000)
@number_option("--nodes", "Number of nodes.", 3, 1, 9)
@number_option("--seconds", "Simulated time.", 20.0, 1, 3600)
@click.option(
    "--faults",
    default="all",
    show_default=True,
    metavar="NAME,...",
    help="Kinds of faults to inject; all, none, or a list.",
)
@click.option(
    "--scenario", metavar="NAME", help="Run this scenario instead of random faults; `all` runs every scenario."
)
@click.option(
    "--without", metavar="FIX", help="Disable the named bug fix, to check that the simulator detects the bug."
)
@click.option("--safety-only", is_flag=True, help="Skip the check for starved jobs, to save time.")
@number_option("--jobs", "Number of processes; 0 uses one per core.", 0, 0, 256)
@click.option("--story", "trace", is_flag=True, help="Print the events of every run, not only of the first failed one.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def simulate(  # noqa: PLR0917 - click passes them by name
    seed: str,
    count: int,
    nodes: int,
    seconds: float,
    faults: str,
    scenario: str | None,
    without: str | None,
    jobs: int,
    *,
    safety_only: bool,
    trace: bool,
    as_json: bool,
) -> None:
    """Test replicas on a simulated network, disk and clock with random faults.

    Checks that no job is lost or duplicated, and that no job starves. Runs are deterministic: the same seed
    reproduces the same events.
    """
    kinds = KINDS if faults == "all" else frozenset(name for name in faults.split(",") if name != "none")
    unknown = sorted(kinds - KINDS)
    if unknown:
        raise click.BadParameter(f"{unknown[0]!r} is not one of {', '.join(sorted(KINDS))}", param_hint="--faults")
    if without is not None and without not in (names := (*FIXES, *RULES, *TURNS)):
        raise click.BadParameter(f"{without!r} is not one of {', '.join(names)}", param_hint="--without")
    if scenario is not None:
        if scenario not in {"all", *SCENARIOS}:
            raise click.BadParameter(f"{scenario!r} is not one of {', '.join(SCENARIOS)}", param_hint="--scenario")
        first = _seeds_in(seed)[0] if seed else 0
        sys.exit(_run_scenarios(scenario, first, without, as_json=as_json, trace=trace))
    seeds = _seeds_in(seed) if seed else fresh(count)
    run = partial(
        _run,
        nodes=nodes,
        seconds=seconds,
        faults=kinds,
        without=without,
        with_calls=True,
        with_archiver=True,
        with_progress=not safety_only,
    )
    verdicts: list[Verdict] = []
    with click.progressbar(length=len(seeds), label="seeds", hidden=len(seeds) == 1, file=sys.stderr) as bar:
        for part in _in_processes(run, seeds, jobs):
            verdicts += part
            bar.update(len(part))
    has_failed = _report(verdicts, nodes, seconds, as_json=as_json, trace=trace)
    sys.exit(Exit.REFUSED if has_failed else Exit.DONE)


def _report(verdicts: list[Verdict], nodes: int, seconds: float, *, as_json: bool, trace: bool) -> bool:
    """Print the results of the simulated runs, one run per seed. Returns True if any run had a violation."""
    verdicts.sort(key=lambda verdict: verdict.seed)
    failed = [verdict for verdict in verdicts if verdict.violations]
    for verdict in verdicts if trace else failed[:_SHOWN_MAX]:
        _show(f"seed {verdict.seed}", verdict, trace=trace or verdict is failed[0])
    if as_json:
        click.echo(_as_json(verdicts))
    else:
        operations, acknowledged, terms, searched = (
            sum(getattr(verdict, name) for verdict in verdicts)
            for name in ("operations", "acknowledged", "terms", "searched")
        )
        click.echo(
            f"{len(verdicts)} seeds of {seconds:g} s on {nodes} nodes: {operations} operations, {acknowledged} "
            f"acknowledged, {terms} terms, {searched} histories searched, {len(failed)} seeds with violations"
        )
    if failed and not trace:
        again = f"SEEDS={failed[0].seed} NODES={nodes} SECONDS={seconds:g}"
        click.echo(f"to reproduce a failure: make simulate {again} OPTIONS=--story", err=True)
    return bool(failed)


def _seeds_in(text: str) -> range:
    """Parse a seed, such as `7`, or an inclusive range, such as `1-100`."""
    first, dash, last = text.partition("-")
    if not first.isdecimal() or (dash and not last.isdecimal()) or (dash and int(last) < int(first)):
        raise click.BadParameter(f"{text!r} is neither a seed nor a range of seeds such as 1-100", param_hint="--seed")
    return range(int(first), int(last or first) + 1)


def fresh(count: int) -> range:
    """A random range of `count` seeds."""
    first = int.from_bytes(os.urandom(5))
    return range(first, first + count)


def _run(seeds: range, **how: Any) -> list[Verdict]:
    """Simulate one run per seed in this process. `how` holds keyword arguments for `tools.simulation.runner.run`."""
    return [runner.run(seed, **how) for seed in seeds]


def _in_processes(run: Callable[[range], list[Verdict]], seeds: range, processes: int) -> Iterator[list[Verdict]]:
    """Run the seeds in a process pool, and yield results as they arrive. `processes=0` starts one process per core."""
    if len(seeds) == 1 or processes == 1:
        yield from (run(range(seed, seed + 1)) for seed in seeds)
        return

    with ProcessPoolExecutor(processes or os.cpu_count(), get_context("fork"), _follow_parent, (os.getpid(),)) as pool:
        parts = [seeds[start : start + _SEEDS_PER_TASK] for start in range(0, len(seeds), _SEEDS_PER_TASK)]
        # Python ignores a KeyboardInterrupt in the handlers of a fork, so Ctrl-C waits until the processes are started.
        blocked_before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            # Not `as_completed`: a KeyboardInterrupt in it can leave futures locked, and the pool then never ends.
            done: SimpleQueue[Future[Any]] = SimpleQueue()
            for part in parts:
                pool.submit(run, part).add_done_callback(done.put)
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked_before)
            for _ in parts:
                yield done.get().result()
        except BaseException:
            # After Ctrl-C, the pool would still run all seeds before it ends.
            for child in active_children():
                child.kill()
            raise


def _follow_parent(parent_pid: int) -> None:
    """Set up a pool process: ignore Ctrl-C, which the parent handles, and die when the parent dies."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    die_with_parent(parent_pid)


def _run_scenarios(name: str, seed: int, without: str | None, *, as_json: bool, trace: bool) -> int:
    """Run one scenario, or all, and print the verdicts. Returns the exit code."""
    verdicts = []
    for each in SCENARIOS if name == "all" else (name,):
        verdict = run_scenario(each, seed=seed, without=without)
        verdicts.append(verdict)
        _show(each, verdict, trace=trace or (bool(verdict.violations) and name != "all"))
        if not as_json:
            click.echo(f"{each}: {'BROKEN' if verdict.violations else 'holds'}. {SCENARIOS[each].about}")
    if as_json:
        click.echo(_as_json(verdicts))
    return Exit.REFUSED if any(verdict.violations for verdict in verdicts) else Exit.DONE


def _show(name: str, verdict: Verdict, *, trace: bool) -> None:
    for at_s, line in verdict.trace if trace else ():
        click.echo(f"{at_s:9.3f} s  {line}", err=True)
    for line in verdict.violations[:_SHOWN_MAX]:
        click.echo(f"{name} ({verdict.levels}): {line}", err=True)


def _as_json(verdicts: list[Verdict]) -> str:

    rows = [asdict(verdict) for verdict in verdicts]
    for row in rows:
        row.update(setup=msgspec.to_builtins(row["setup"]), broken=row.pop("violations"), story=None)
        del row["trace"]
    return json.dumps(rows)


if __name__ == "__main__":
    simulate(prog_name="python -m tools.simulation")
