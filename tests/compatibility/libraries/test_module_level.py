"""Real libraries, which an application sets up and uses when it is imported, keep working in each worker process."""

from __future__ import annotations

import gzip
import json
import signal

import pytest

from tests.compatibility.libraries.collector import END_S, events_in
from tests.compatibility.libraries.environments import python_of
from tests.compatibility.libraries.module_level import WITH_SERVER, Application
from tests.support import eventually

pytestmark = pytest.mark.frameworks

STOPS = 512


@pytest.fixture
def application(q, start_command, tmp_path):
    with Application(q, start_command, tmp_path) as application:
        yield application


@pytest.mark.parametrize("processes", [1, 2])
def test_each_job_gets_its_own_answer_through_a_crash_a_hung_handler_and_a_stop(application, q, processes):
    worker = application.start_worker("--processes", str(processes), "--grace", "120")
    eventually(lambda: len(q.consumers().consumers) == processes or not worker.processes(), within_s=END_S)
    jobs, faults = application.finished(worker, application.enqueue_uses()), []
    for number, fault in enumerate(("crash", "hang"), 1):
        faults += application.finished(worker, [q.enqueue(type=fault, max_attempts=1)])
        eventually(lambda started=processes + number: len(application.pids("import")) == started, within_s=END_S)
        last = application.finished(worker, application.enqueue_uses())
        jobs += last
    metrics = application.metrics()
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(END_S) == 0

    assert [(job.errors, job.result[0]) for job in jobs] == [((), job.payload["text"]) for job in jobs]
    assert len({job.result[1] for job in jobs}) == len(jobs), "two processes have drawn the same numbers"
    assert application.pids("exit") == application.pids("import") - application.pids("crash")
    assert worker.pid not in application.pids("import")
    assert all(f'uses_total{{text="{text}"}} 1.0' in metrics for text in texts_of(jobs, "prometheus"))
    sent = b"".join(map(gzip.decompress, application.envelopes)).decode()
    assert all(json.dumps(text) in sent for text in texts_of(last, "sentry"))
    assert sorted(int(event["tags"]["job_id"]) for event in events_in(application.envelopes)) == [
        job.id for job in faults
    ]


@pytest.mark.parametrize("tool", [(), ("-m", "coverage", "run")], ids=["plain", "coverage"])
@pytest.mark.parametrize("environment", ["libraries", "libraries-newest"])
def test_cancels_and_time_limits_harm_no_library(application, q, environment, tool):
    """No neighbour hangs, no request is repeated, no lock stays taken, and no commit loses its hook."""
    options = "--concurrency", "36", "--cleanup", "120", "--grace", "120"
    worker = application.start_worker(*options, python=[python_of(environment), *tool])
    application.finished(worker, [q.enqueue(type="audit")])
    calls = [{"payload": {"library": library}, "max_attempts": 1} for library in WITH_SERVER * 2]
    for _ in range(0, STOPS, 2 * len(calls)):
        endless = q.enqueue_many([call | {"type": "crawl"} for call in calls])
        limited = q.enqueue_many([call | {"type": "crawl_briefly"} for call in calls])
        for job in endless:
            eventually(lambda job=job: application.pids(f"crawls-{job.id}"), within_s=END_S)
            q.cancel(job)
        neighbours = application.finished(worker, application.enqueue_uses(WITH_SERVER, times=1))
        assert [(job.errors, job.result[0]) for job in neighbours] == [((), job.payload["text"]) for job in neighbours]
        assert {job.status for job in application.finished(worker, endless)} == {"CANCELLED"}
        assert {job.status for job in application.finished(worker, limited)} == {"DEAD"}
    (audit,) = application.finished(worker, [q.enqueue(type="audit")])
    assert audit.result == {"locks": 0, "unannounced": 0}
    assert {text for text, times in application.requests.items() if times > 1} == {"import"}
    assert len(application.pids("import")) == 1


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("environment", ["libraries", "libraries-newest"])
def test_with_a_process_for_each_job_no_stop_harms_a_later_job(application, q, environment):
    """The last stop of each library comes in a call that does not return, so that the library itself is interrupted."""
    options = "--concurrency", "1", "--processes", "4", "--prefetch", "0", "--cleanup", "10"
    worker = application.start_worker(*options, python=[python_of(environment)])
    application.finished(worker, [q.enqueue(type="audit")])
    calls = [{"payload": {"library": library}, "max_attempts": 1} for library in WITH_SERVER]

    def check_later_jobs(stopped, status):
        assert {job.status for job in application.finished(worker, stopped)} == {status}
        later = application.finished(worker, application.enqueue_uses(WITH_SERVER, times=1))
        assert [(job.errors, job.result[0]) for job in later] == [((), job.payload["text"]) for job in later]

    for _ in range(0, STOPS, 2 * len(calls)):
        endless = q.enqueue_many([call | {"type": "crawl"} for call in calls])
        for job in endless:
            eventually(lambda job=job: application.pids(f"crawls-{job.id}"), within_s=END_S)
            q.cancel(job)
        check_later_jobs(endless, "CANCELLED")
        check_later_jobs(q.enqueue_many([call | {"type": "crawl_briefly"} for call in calls]), "DEAD")
    print(f"{STOPS} stops have needed {len(application.pids('import'))} processes")  # noqa: T201
    check_later_jobs(q.enqueue_many([call | {"type": "stall"} for call in calls]), "DEAD")
    (audit,) = application.finished(worker, [q.enqueue(type="audit")])
    assert audit.result == {"locks": 0, "unannounced": 0}
    assert {text for text, times in application.requests.items() if times > 1} == {"import"}
    assert "library_interrupted" in worker.log


def texts_of(jobs, library):
    return [job.payload["text"] for job in jobs if job.payload["library"] == library]
