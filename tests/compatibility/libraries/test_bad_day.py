"""An application without options gets through an outage, a rollback, an endless loop and a crash."""

from pathlib import Path

import click
import pytest

from tests.worker.running import eventually

pytestmark = pytest.mark.frameworks

PROGRAMS = Path(__file__).parent / "programs"
ROOT = Path(__file__).parents[3]
MAIL, ENDLESS = 1, 2


@pytest.fixture
def python(q, start_command, tmp_path):
    (tmp_path / "click").symlink_to(Path(click.__file__).parent)  # The environment of Django lacks the commands.
    variables = {"FOLDER": str(tmp_path), "CQUEUE_NODE": q.address, "PYTHONPATH": f"{ROOT}:{PROGRAMS}:{tmp_path}"}
    return lambda *arguments: start_command([str(ROOT / ".sdks/django/bin/python"), *arguments], variables)


@pytest.mark.usefixtures("still_clock")
def test_no_healthy_job_dies_and_no_call_of_a_rollback_runs(q, python, tmp_path):
    assert python("-m", "bad_day").wait(60) == 0
    worker = python("-m", "cqueue", "worker", "bad_day:app")
    eventually((tmp_path / "looping").exists)
    q.cancel(ENDLESS)
    eventually(lambda: q.get(ENDLESS).status == "CANCELLED")
    crash = q.enqueue({}, type="crash")
    for _ in range(6):  # The service is down for two hours.
        eventually(lambda: q.stats().jobs["SCHEDULED"] == 2)
        q.advance(20 * 60)
    eventually(lambda: q.stats().jobs["SCHEDULED"] == 2)
    assert "jobs_retrying" in [each.code for each in q.status().problems]
    assert (q.get(crash).max_attempts, "SIGKILL" in q.get(crash).errors[-1].error) == (25, True)
    (tmp_path / "service").mkdir()
    q.advance(20 * 60)
    eventually(lambda: q.get(MAIL).status == "CONCLUDED")
    assert ((tmp_path / "service" / "sent").read_text(), q.stats().total) == ("committed\n", 3)
    assert worker.stop() == 0
