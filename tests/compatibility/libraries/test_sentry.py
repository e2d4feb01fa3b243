"""With `sentry_sdk.init()` alone, each job that dies is one event in Sentry 2 and 3: of tasks, handlers and Django."""

from __future__ import annotations

import subprocess
from collections import Counter
from typing import Final

import pytest

from cqueue import testing
from tests.compatibility.libraries.collector import END_S, collector, events_in
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import environment

pytestmark = pytest.mark.frameworks

SETUP: Final = """
import os, sys, sentry_sdk
# By default, a process that ends gives Sentry two seconds to send its events.
sentry_sdk.init(os.environ["DSN"], http_proxy="", shutdown_timeout=120)

def fail(user):
    if user:
        sentry_sdk.set_user({"id": user})
    raise ValueError(user)
"""
TASKS: Final = """
from cqueue import App, context
app = App()
twice = {"max_attempts": 2, "backoff": {"seconds": 0}}
plain = app.task(name="plain", **twice)(fail)
batch = app.task(name="batch", batch=3, max_attempts=1)(lambda users: fail(None))
slow = app.task(name="slow", timeout_s=0.1, max_attempts=1)(lambda: context().cancelled.wait(120))

@app.task(**twice)
async def awaited(user):
    fail(user)

for user in ("ada", None, "bob"):
    app.enqueue_many(task.call(user) for task in (plain, awaited, batch))
slow.enqueue()
worker = app.worker(processes=2)
worker.job("handler")(lambda job, context: fail(None))
app.client.enqueue(type="handler", max_attempts=1)
worker.run(until_empty=True)

app.task(name="crash", max_attempts=1)(lambda: os._exit(1)).enqueue()
app.worker(processes=2).run(until_empty=True)
"""
DJANGO: Final = """
import django
from django.conf import settings
from django.core.management import call_command

apps = ["cqueue.django"] if django.VERSION >= (6,) else ["django_tasks", "cqueue.django"]
settings.configure(INSTALLED_APPS=apps, TASKS={"default": {"BACKEND": "cqueue.django.Backend"}})
django.setup()
fail = __import__("django.tasks" if django.VERSION >= (6,) else "django_tasks", fromlist=["task"]).task(fail)
for user in ("ada", None):
    fail.enqueue(user)
call_command("cqueue_worker", "--until-empty", "--concurrency", "1")
"""


@pytest.mark.parametrize("name", ["django", "django-backport"], ids=["Sentry 3", "Sentry 2"])
@pytest.mark.parametrize(("program", "dead"), [(TASKS, 12), (DJANGO, 2)], ids=["tasks", "Django"])
def test_each_dead_job_is_one_event(name: str, program: str, dead: int) -> None:
    """It has the job's id and type, the exception of the program, and the user that this job has set."""
    with collector() as (url, bodies), testing.queue() as q:
        variables = {"DSN": url.replace("//", "//key@") + "/1", "CQUEUE_NODE": q.address, "PYTHONPATH": str(ROOT)}
        command = [python_of(name), "-c", SETUP + program]
        done = subprocess.run(command, env=environment(**variables), capture_output=True, timeout=END_S, check=False)
        assert done.returncode == 0, done.stderr.decode()
        jobs = {str(job.id): job for job in q.iter_jobs(status="DEAD")}
    assert len(jobs) == dead
    events = events_in(bodies)
    assert Counter(event["tags"]["job_id"] for event in events) == Counter(jobs.keys())
    for event in events:
        job = jobs[event["tags"]["job_id"]]
        user = (job.payload or {}).get("user") or (job.payload or {}).get("args", [None])[0]
        kind = "AttemptFailed" if job.type in {"slow", "crash"} else "ValueError"
        found = event["tags"]["job_type"], event["exception"]["values"][-1]["type"], event.get("user", {}).get("id")
        assert found == (job.type, kind, user)
        assert (job.type in event.get("fingerprint", ())) == (kind == "AttemptFailed")
    assert len({event["contexts"]["trace"]["trace_id"] for event in events}) == dead
