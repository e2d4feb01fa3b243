"""Generated handlers meet time limits, cancels, crashes and SIGTERM.

Their own records show that none overlaps, and that no job is concluded half-done. `UNRULY_JOBS=500` runs more jobs.
"""

import os
import random
import sys
import time
from collections import defaultdict
from contextlib import suppress
from itertools import cycle, islice, product
from typing import NamedTuple

import pytest

from cqueue import Job, Refused
from cqueue.worker.engine.lease_keeper import HANDED_BACK, still_runs
from tests import support
from tests.worker import tolerant
from tests.worker.engine import locking, unruly
from tests.worker.languages import command_of, in_both_languages
from tests.worker.running import END_S, eventually

JOBS = int(os.environ.get("UNRULY_JOBS", "30"))
STILL_RUNS = still_runs("", forks=True)
KEY_LIMIT = 2
RUNS_BETWEEN_STOPS = 25


class Run(NamedTuple):
    begun_s: float
    ended_s: float
    job: Job


def generated_job(rng, acts):
    key = rng.choice([{}, {"order_key": str(rng.randrange(JOBS // 10))}, {"limit_key": str(rng.randrange(JOBS // 30))}])
    payload = {"act": rng.choice(acts), "seconds": rng.choice([0.05, 0.05, 0.6, 1.5, 4])}
    retries = {"max_attempts": 2, "backoff": {"seconds": 0.01}, "on_failure": "undo"}
    return {"type": rng.choice(unruly.TYPES), "payload": payload, **retries, **key}


def runs_in(folder, jobs):
    """The runs of all handlers, but for those whose error says that the handler still runs."""
    runs = []
    for path in folder.iterdir():
        job_id, attempt, _ = map(int, path.name.split("-"))
        times = [float(line) for line in path.read_text().split()]
        job = jobs[job_id]
        if times and not any(each.attempt == attempt and STILL_RUNS in (each.error or "") for each in job.errors):
            runs.append(Run(min(times), max(times), job))
    return runs


def overfull(runs, key_of, limit):
    """The keys of which more than `limit` handlers ran at a time."""
    groups = defaultdict(list)
    for run in runs:
        groups[key_of(run.job)].append(run)
    groups.pop(None, None)
    return {
        key
        for key, group in groups.items()
        if any(sum(other.begun_s <= run.begun_s <= other.ended_s for other in group) > limit for run in group)
    }


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("concurrencies", [[4, 1, 8], [1, 1]], ids=["threads", "processes"])
def test_no_handler_runs_beside_its_retry_its_clean_up_or_beyond_a_limit(q, start_command, tmp_path, concurrencies):
    """With a process for each job, no run is exempt. Only such a worker sees the threads that a handler leaves."""
    has_one_job = max(concurrencies) == 1
    acts = [*unruly.ACTS, "leave_thread"] if has_one_job else unruly.ACTS
    rng, folder = random.Random(support.SEED), tmp_path / "runs"  # noqa: S311 - a seed has to repeat its jobs
    folder.mkdir()
    q.configure_queue("default", key_max_in_progress=KEY_LIMIT)
    added = q.enqueue_many([generated_job(rng, [*acts * 3, "crash"]) for _ in range(JOBS)])
    to_cancel = {job.id for job in rng.sample(added, JOBS // 6)}

    def start(concurrency):
        return start_command(
            [sys.executable, "-m", "tests.worker.engine.unruly", q.address, str(folder), str(concurrency)]
        )

    def is_over():
        counts = q.stats().jobs
        return not any(counts.get(status) for status in ("QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS"))

    def cancel_and_count_runs():
        begun = [int(path.name.partition("-")[0]) for path in folder.iterdir()]
        for job_id in to_cancel.intersection(begun):
            to_cancel.remove(job_id)
            with suppress(Refused):  # The job has finished.
                q.cancel(job_id)
        return len(begun)

    workers = [start(each) for each in concurrencies[:2]]
    while not is_over():
        goal = cancel_and_count_runs() + RUNS_BETWEEN_STOPS
        support.eventually(lambda goal=goal: cancel_and_count_runs() >= goal or is_over(), within_s=300)
        workers.append(start(rng.choice(concurrencies)))
        workers.pop(0).stop()
    for worker in workers:
        worker.stop()
        worker.wait_gone()
    jobs = {job.id: job for job in q.iter_jobs()}
    runs = runs_in(folder, jobs)
    undone_s = {run.job.cleanup_of: run.begun_s for run in runs if run.job.cleanup_of}
    print(f"{len(runs)} of {cancel_and_count_runs()} runs were checked, with {len(undone_s)} clean-ups")  # noqa: T201
    faults = {
        "jobs": overfull(runs, lambda job: job.id, 1),
        "order keys": overfull(runs, lambda job: job.order_key, 1),
        "limit keys": overfull(runs, lambda job: job.limit_key, KEY_LIMIT),
        "clean-ups": {run.job.id for run in runs if run.ended_s > undone_s.get(run.job.id, run.ended_s)},
    }
    assert not any(faults.values()), faults
    if has_one_job:
        assert not [each for job in jobs.values() for each in job.errors if STILL_RUNS in (each.error or "")]
    assert undone_s
    assert len(runs) > JOBS


def tolerant_jobs(rng):
    """Jobs of all shapes, in a random order."""
    shapes = cycle(product(["plain", "async", "untouched"], tolerant.CATCHES, [False, True]))
    for kind, catches, in_step in rng.sample(list(islice(shapes, JOBS)), JOBS):
        payload = {"catches": catches, "in_step": in_step, "waits_at": rng.randrange(tolerant.ITEMS)}
        yield {"type": kind, "payload": payload, "max_attempts": 2}


@in_both_languages
def test_a_handler_that_catches_its_stop_concludes_no_half_done_job(q, start_command, tmp_path_factory, language):
    """A handler that the stop has not touched runs only once."""
    rng, folder = random.Random(support.SEED), tmp_path_factory.mktemp("items")  # noqa: S311 - as above
    command = [*command_of("tolerant", language, tmp_path_factory), q.address, str(folder)]
    news = list(tolerant_jobs(rng))
    for start in range(0, JOBS, tolerant.SLOTS):
        last = q.enqueue_many(news[start : start + tolerant.SLOTS])[-1]
        worker = start_command(command)
        eventually(lambda last=last: len(list(folder.glob("*.waited"))) == last.id)
        worker.stop()
    start_command(command)
    eventually(lambda: all(job.is_finished for job in q.iter_jobs()))
    items = {int(path.name): path.read_text().split() for path in folder.iterdir() if not path.suffix}
    jobs = list(q.iter_jobs())
    half_done = [job.id for job in jobs if len(set(items.get(job.id, ()))) < tolerant.ITEMS]
    repeated = [job.id for job in jobs if job.type == "untouched" and len(items[job.id]) > tolerant.ITEMS]
    assert (len(half_done), repeated, {(job.status, job.attempt) for job in jobs}) == (0, [], {("CONCLUDED", 1)})
    noted = {job.id for job in jobs if HANDED_BACK in [each.text for each in q.log(job).lines]}
    # On a busy machine, a release may not wait for its line.
    assert set() < noted <= {job.id for job in jobs if job.type != "untouched"}


@pytest.fixture
def deploy(q, start_command, tmp_path):
    def stop_in_second_step(news, concurrency):
        """Returns the jobs, the command of their worker, and the time before which its process would not have ended."""
        jobs = q.enqueue_many([{**new, "max_attempts": 1} for new in news])
        command = [sys.executable, "-m", locking.__name__, q.address, str(tmp_path), str(concurrency)]
        worker = start_command(command)
        eventually(lambda: all((tmp_path / f"{job.id}.stopped").exists() for job in jobs))
        earliest_s = time.monotonic() + locking.GRACE_S + locking.CLEANUP_S
        worker.stop()
        return jobs, command, earliest_s

    return stop_in_second_step


def events_of(job, folder):
    return [(event, float(at_s)) for event, at_s in map(str.split, (folder / str(job.id)).read_text().splitlines())]


def test_a_deployment_runs_finally_and_repeats_only_steps_that_outlast_their_process(
    q, deploy, start_command, tmp_path
):
    rng = random.Random(support.SEED)  # noqa: S311 - as above
    for concurrency in islice(cycle([12, 1]), max(2, JOBS // 25)):
        acts = ["loop", "program", "finish"] * 4 if concurrency > 1 else [rng.choice(["loop", "program"])]
        payloads = [{"act": act, "seconds": rng.uniform(0, locking.CLEANUP_S / 2)} for act in acts]
        jobs, command, earliest_s = deploy(
            [{"type": "interruptible", "payload": each} for each in payloads], concurrency
        )
        assert list(tmp_path.glob("*.lock")) == []
        successor = start_command(command)
        assert {q.wait(job, END_S).status for job in jobs} == {"CONCLUDED"}
        successor.stop()
        for job in jobs:
            events = events_of(job, tmp_path)
            names = [event for event, _ in events]
            assert names in (list(locking.STEPS), ["first", "second", "interrupted", "second", "third"])
            assert dict(events).get("interrupted", earliest_s) >= earliest_s


def test_a_deployment_interrupts_no_protected_function(q, deploy, tmp_path):
    [job], _, _ = deploy([{"type": "protected", "payload": {"act": "loop"}}], 2)
    eventually(lambda: q.get(job).status == "QUEUED")
    assert [event for event, _ in events_of(job, tmp_path)] == ["first", "second"]
