"""The lines of a worker, the log records of tasks, and the errors of `result`."""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys

import pytest

from cqueue import App, JobNotFinished, context, logs
from cqueue.tasks import calls
from cqueue.worker.engine import job_lines
from tests.worker.running import eventually, running

app = App()


@app.task
def greet() -> None:
    print("hello")  # noqa: T201 - what the test is about
    logging.getLogger("shop").info("sent", extra={"to": "ada", "level": 3, "odd": {(1, 2): 3}})


@app.task(backoff=600)
def bill(order: dict[str, int]) -> int:
    return order["total"]


@app.task
def bill_all() -> None:
    context().gather("bills", [bill.call({})])


@app.task
def own_id() -> None:
    logging.getLogger("shop").warning("sent", extra={"job_id": "mine"})


def records(caplog, event):
    return [each for each in caplog.records if getattr(each, "event", "") == event]


@pytest.mark.parametrize("enqueue", [lambda: bill.enqueue({}), bill_all.enqueue])
def test_a_test_fails_at_once_with_the_traceback_of_the_task(cqueue_queue, monkeypatch, enqueue):
    monkeypatch.setattr("cqueue.testing.local_queue._WORKER_START_S", 0)
    handle = enqueue()
    cqueue_queue.run_due(app)
    for result in (handle.result, lambda timeout_s: cqueue_queue.result(handle.id, timeout_s)):
        with pytest.raises(JobNotFinished, match=r'return order\["total"\]'):
            result(None)


def test_beside_a_worker_result_waits_and_then_says_why(cqueue_queue, monkeypatch, wording):
    monkeypatch.setattr("cqueue.testing.local_queue._WORKER_START_S", 0)
    handle = bill.enqueue({})
    cqueue_queue.run_due(app)
    with running(app.worker()):
        eventually(lambda: cqueue_queue.cluster().consumers_waiting)
        with pytest.raises(JobNotFinished) as raised:
            handle.result(0.01)
    assert str(raised.value) == wording


def test_a_task_without_a_worker_is_named_to_its_caller_and_in_the_status(cqueue_queue, monkeypatch, caplog, wording):
    monkeypatch.setattr(calls, "SILENT_S", 0.01)
    monkeypatch.setattr(logs, "warned", {})
    handle = greet.enqueue()
    cqueue_queue.advance(15)
    with pytest.raises(JobNotFinished):
        handle.result(0.02)
    (warning,), (early,) = records(caplog, "result_waits_for_worker"), cqueue_queue.status().problems
    cqueue_queue.advance(200)
    (late,) = cqueue_queue.status().problems
    assert (early.code, late.code) == ("no_worker", "no_consumer")
    assert [warning.message, early.message, late.message] == wording


def test_a_terminal_gets_lines_and_then_sums(cqueue_queue, monkeypatch, caplog):
    monkeypatch.setattr(logs, "is_terminal", lambda: True)
    monkeypatch.setattr(job_lines, "PERIOD_S", 3_600)
    caplog.set_level(logging.INFO)
    app.enqueue_many([bill.call({"total": 1})] * 25)
    cqueue_queue.run_due(app)
    assert [each.message[:6] for each in records(caplog, "job_ended")] == ["bill #"] * job_lines.LINES_MAX
    assert [each.fields for each in records(caplog, "jobs_ended")] == [{"jobs": {"bill done": 15}}]


def test_a_failure_has_only_the_users_frames_and_the_time_of_its_retry(cqueue_queue, monkeypatch, caplog):
    monkeypatch.setattr(job_lines, "PERIOD_S", 3_600)
    caplog.set_level(logging.INFO)
    cqueue_queue.enqueue({"order": {}}, type="bill")
    bill.using(max_attempts=1).enqueue({})
    cqueue_queue.run_due(app.worker(log_jobs=True))
    ended = {each.fields["outcome"]: each.fields for each in records(caplog, "job_ended")}
    assert 540 <= ended["failed"]["retry_in_seconds"] <= 600
    assert ended["dead"]["id"] == 2
    assert [each.exc_text.count('  File "') for each in records(caplog, "job_failed")] == [1, 1]


def test_a_programs_own_job_id_stays(cqueue_queue, caplog):
    own_id.enqueue()
    cqueue_queue.run_due(app)
    assert [(each.job_id, each.job_type) for each in caplog.records if each.name == "shop"] == [("mine", "own_id")]


@pytest.mark.processes
def test_prints_and_records_reach_a_pipe_while_the_worker_runs(cqueue_queue):
    greet.enqueue()
    command = [sys.executable, "-m", "cqueue", "worker", __name__, "--node", cqueue_queue.address, "--log-jobs"]
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as worker:
        try:
            assert b"hello\n" in worker.stdout
            lines = map(json.loads, worker.stderr)
            logged = next(each for each in lines if each["event"] == "logged")
            ended = next(each for each in lines if each["event"] == "job_ended")
        finally:
            worker.terminate()
    assert logged.items() >= {"job_id": 1, "job_type": "greet", "to": "ada", "level": "info", "extra_level": 3}.items()
    assert (ended["id"], ended["outcome"]) == (1, "done")
