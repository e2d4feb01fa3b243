"""What models and parsers need: arrays as results, one thread for all plain functions, and warnings of silent traps."""

import threading
from datetime import UTC, datetime
from signal import SIGKILL, SIGSEGV

import numpy as np
import pytest
from numpy.typing import NDArray

from cqueue import App, context
from cqueue.worker.engine import batches
from tests.compatibility.matched_texts import TIMED_OUT, WHOLE_BATCH
from tests.harness.processes import CQUEUE
from tests.tasks.missing_time import MissingTime
from tests.worker.running import END_S, eventually, running

pytestmark = pytest.mark.usefixtures("still_clock", "subprocesses")

TASKS = """
import os, resource, signal, threading, time
from pathlib import Path
from cqueue import App

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
app = App()
folder, library, both = Path(__file__).parent, threading.Lock(), threading.Barrier(2)

def use_library(how):
    assert threading.current_thread() is threading.main_thread()
    assert library.acquire(blocking=False)
    try:
        while how == "waits" and not (folder / "go").exists():
            time.sleep(0.01)
        while how == "loops":
            pass
    finally:
        library.release()
    return os.getpid()

def hang():
    while True:
        time.sleep(60)

def for_each(how):
    return [use_library(each) for each in how]

app.task(name="parse")(use_library)
app.task(name="embed", batch=8, wait_s=0)(for_each)
app.task(name="rank", batch=8, wait_s=0)(for_each)
app.task(name="fills", batch=8, wait_s=3600)(for_each)
app.task(name="limited", batch=2, wait_s=3600, timeout_s=1)(for_each)
app.task(name="hung_plain", timeout_s=2, interrupt=False)(lambda how: hang())
app.task(name="hung_batch", batch=1, timeout_s=2, interrupt=False)(lambda how: hang())
app.task(name="crashing_batch", batch=2, wait_s=3600)(lambda how: signal.raise_signal(how[0]))

@app.task
def crashing_threads(how):
    both.wait()
    signal.raise_signal(how)
"""


@pytest.fixture
def start_worker(q, tmp_path, start_command):
    (tmp_path / "heavy.py").write_text(TASKS)
    variables = {"CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)}
    return lambda *options: start_command([*CQUEUE, "worker", "heavy:app", *options], variables)


def add(q, *tasks, how="returns"):
    return q.enqueue_many([{"type": task, "payload": {"how": how}, "max_attempts": 1} for task in tasks])


def ended(q, jobs):
    eventually(lambda: all(q.get(job).status in {"CONCLUDED", "DEAD"} for job in jobs))
    return [q.get(job) for job in jobs]


@pytest.mark.parametrize("annotation", [list[list[float]], np.ndarray, NDArray[np.float32]])
def test_a_batch_may_return_an_array_with_a_row_for_each_job(app, q, annotation):
    @app.task(batch=2)
    def embed(numbers: list[int]) -> annotation:
        return np.array([[number, 0.5] for number in numbers], "float32")

    handles = app.enqueue_many(embed.call(number) for number in range(2))
    q.run_due(app)
    assert [handle.result() for handle in handles] == [[0.0, 0.5], [1.0, 0.5]]


def test_a_missing_time_in_the_results_of_a_batch_becomes_none(app, q):
    @app.task(batch=2, wait_s=3_600)
    def due(days: list[int]) -> list[datetime | None]:
        return [datetime(2030, 1, day, tzinfo=UTC) if day else MissingTime(1, 1, 1) for day in days]

    known, unknown = app.enqueue_many(due.call(day) for day in (5, 0))
    q.run_due(app)
    assert (known.result().day, unknown.result()) == (5, None)


@pytest.mark.parametrize("returned", ["ab", np.str_("ab"), {0: 1, 1: 1}, np.ones((3, 2)), np.float32(1)], ids=repr)
def test_a_string_a_mapping_or_an_array_of_another_length_is_refused(app, q, returned):
    task = app.task(name="embed", batch=2, wait_s=3_600)(lambda _numbers: returned)
    handles = app.enqueue_many(task.call(number) for number in range(2))
    q.run_due(app)
    assert [(handle.status(), handle.job().attempt) for handle in handles] == [("DEAD", 1)] * 2


def test_a_last_retry_runs_alone_after_a_killed_worker(q):
    app = App()

    @app.task(batch=3, wait_s=3_600, max_attempts=2)
    def invert(numbers: list[int]) -> list[float]:
        return [1 / number for number in numbers]

    handles = app.enqueue_many(invert.call(number) for number in range(3))
    q.dequeue_many(3)
    q.advance(3_600)
    q.run_due(app)
    assert [handle.status() for handle in handles] == ["DEAD", "CONCLUDED", "CONCLUDED"]


def test_the_only_attempt_after_a_redrive_splits_no_batch(q):
    """`StopIteration` is the one exception that cannot pass from the function's thread to asyncio as it is."""
    app, sizes = App(), []

    @app.task(batch=2, wait_s=3_600, max_attempts=1)
    def embed(numbers: list[int]) -> None:
        sizes.append(len(numbers))
        raise StopIteration

    app.enqueue_many(embed.call(number) for number in range(2))
    q.run_due(app)
    q.redrive_many([1, 2])
    q.run_due(app)
    assert sizes == [2, 2]
    assert q.get(1).errors[-1].error.startswith(WHOLE_BATCH)


def test_batches_wait_for_a_long_plain_task_without_a_limit_and_then_take_turns(q, start_worker, tmp_path):
    """The leases of waiting jobs are extended for longer than their time limit. A filling batch holds up no job."""
    [filling] = add(q, "fills")
    jobs = [*add(q, "parse", how="waits"), *add(q, "embed", "rank", "limited", "limited")]
    worker = start_worker("--concurrency", "1", "--prefetch", "10", "--lease-seconds", "12")
    eventually(lambda: q.count_jobs(status="IN_PROGRESS") == 6)
    first_lease = q.get(jobs[-1]).lease_expires_at
    q.advance(1)
    eventually(lambda: q.get(jobs[-1]).lease_expires_at > first_lease)
    (tmp_path / "go").touch()
    jobs += add(q, *["parse", "embed", "rank"] * 20)
    assert {(job.status, job.attempt, job.result) for job in ended(q, jobs)} == {("CONCLUDED", 1, q.get(2).result)}
    assert q.get(filling).status == "IN_PROGRESS"
    assert (worker.stop(), q.get(filling).status) == (0, "CONCLUDED")


@pytest.mark.parametrize("hung", ["hung_plain", "hung_batch"])
def test_batches_behind_a_hung_function_go_back_and_lose_no_attempt(q, start_worker, hung):
    jobs = add(q, "fills", hung, "embed", "rank")
    worker = start_worker("--concurrency", "1", "--prefetch", "10")
    assert [job.status for job in ended(q, jobs[1:])] == ["DEAD", "CONCLUDED", "CONCLUDED"]
    assert worker.stop() == 0
    assert [len(q.get(job).errors) for job in jobs] == [0, 1, 0, 0]


def test_after_a_quick_batch_the_next_one_is_collected_while_the_thread_is_busy(q, monkeypatch):
    monkeypatch.setattr(batches, "QUICK_S", END_S)
    app, collected = App(), []

    @app.middleware
    def note(job, _context):
        collected.append(job.id)
        yield

    @app.task(batch=2, wait_s=3_600, max_attempts=1)
    def embed(numbers: list[int]) -> list[int]:
        eventually(lambda: numbers != [2, 3] or len(collected) >= 6)
        return [len(collected)] * 2

    handles = app.enqueue_many(embed.call(number) for number in range(10))
    with running(app.worker(concurrency=1)):
        assert (handles[0].result(), handles[2].result()) == (2, 6)


def test_the_main_thread_continues_after_a_batch_was_interrupted(q, start_worker):
    jobs = [*add(q, "parse"), *add(q, "limited", "limited", how="loops"), *add(q, "embed", "parse")]
    start_worker("--concurrency", "1")
    before, *interrupted, batch, plain = ended(q, jobs)
    assert [job.errors[0].error.splitlines()[0] for job in interrupted] == [f"{TIMED_OUT}1 s"] * 2
    assert before.result == batch.result == plain.result


@pytest.mark.parametrize("batching", [{}, {"batch": 1}])
@pytest.mark.parametrize("hangs", [False, True])
def test_without_forks_only_a_hung_function_gets_a_second_thread(q, batching, hangs, ready_for_limit):
    app, threads, may_end = App(), [], threading.Event()
    later = app.task(name="later", batch=1)(lambda _items: threads.append(threading.current_thread()))

    @app.task(timeout_s=0.01, max_attempts=1, interrupt=False, **batching)
    def late(_work):
        threads.append(threading.current_thread())
        ready_for_limit.set()
        (may_end if hangs else context().cancelled).wait(END_S)

    late.enqueue(1)
    with running(app.worker(concurrency=1, cleanup_s=0 if hangs else END_S)):
        eventually(lambda: threads)
        later.enqueue(1).result()
        may_end.set()
    assert len(set(threads)) == (2 if hangs else 1)


@pytest.mark.parametrize(
    ("task", "number", "warnings"),
    [("crashing_threads", SIGSEGV, 1), ("crashing_threads", SIGKILL, 0), ("crashing_batch", SIGSEGV, 0)],
)
def test_only_a_native_crash_of_several_threads_advises_one_thread(q, start_worker, task, number, warnings):
    jobs = add(q, task, task, how=int(number))
    worker = start_worker()
    assert [job.status for job in ended(q, jobs)] == ["DEAD"] * 2
    assert worker.log.count("threads_crashed") == warnings


@pytest.mark.parametrize(("limit_mib", "processes", "warnings"), [(1, 2, 1), (10_000, 1, 0)])
def test_a_worker_warns_once_if_it_starts_above_its_memory_limit(q, start_worker, limit_mib, processes, warnings):
    worker = start_worker("--concurrency", "1", "--max-memory-mib", str(limit_mib))
    assert len({ended(q, add(q, "parse"))[0].result for _ in range(2)}) == processes
    assert worker.log.count("memory_limit_too_low") == warnings


def test_a_task_whose_unique_key_looks_like_a_template_is_refused():
    app = App()
    app.task(name="fixed", unique_key='{"a": 1}')(lambda order: order)
    with pytest.raises(ValueError, match=r'using\(unique_key=f"invoice \{order\}"\)'):
        app.task(name="invoice", unique_key="invoice {order}")(lambda order: order)
    assert list(app.tasks) == ["fixed"]


@pytest.mark.parametrize("option", ["unique_key", "order_key", "limit_key", "fairness_key"])
@pytest.mark.parametrize("key", ["index-{document_id}", "index %s", "%d-index", "index %(document_id)s"])
def test_a_placeholder_in_any_key_of_a_task_is_refused(option, key):
    with pytest.raises(ValueError, match=rf"using\({option}="):
        App().task(name="index", **{option: key})(lambda document_id: document_id)


def test_a_limit_may_be_named_after_a_route():
    route = "GET /repos/{owner}"
    assert App().task(name="sync", limit_key=route)(lambda page: page).options["limit_key"] == route


@pytest.mark.parametrize("key", ["sale 50%", "a%20b", "caf%d0%b9", "10%discount", "100% synced"])
def test_a_key_may_have_a_percent_sign(key):
    assert App().task(name="index", unique_key=key)(lambda: None).options["unique_key"] == key
