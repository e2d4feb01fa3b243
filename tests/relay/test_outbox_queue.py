"""Django's workers relay the outbox with a token that allows only the queues of a team."""

import re
import sqlite3
import subprocess
from contextlib import closing

import pytest

from cqueue import App, Client
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import START_S, environment
from tests.server.web.callers import Callers

SHOP = """
import os
import django
from django.conf import settings
from django.core.management import call_command

given = {"outbox": True, "outbox_queue": os.environ.get("OUTBOX_QUEUE")}
settings.configure(
    INSTALLED_APPS=["cqueue.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}},
    TASKS={"default": {"BACKEND": "cqueue.django.Backend", "OPTIONS": {"queue_prefix": "shop-", **given}}},
)
django.setup()
call_command("migrate")

from django.tasks import task
from cqueue import App

app = App(django=True, queue="shop-default", **given)

@task
def of_django(): ...

@app.task
def of_app(): ...

def with_backend():
    of_django.enqueue()
    call_command("cqueue_worker", "--until-empty")

def with_app():
    of_app.enqueue()
    app.worker().run(until_empty=True)
"""


@pytest.mark.frameworks
@pytest.mark.gate("nodes")
@pytest.mark.parametrize("way", ["with_backend", "with_app"])
def test_an_outbox_continues_in_the_teams_queue_that_its_error_advises(start_node, tmp_path, way):
    callers = Callers(tmp_path)
    wide, team = callers.add("all", "operator"), callers.add("shop", "operator", queues=("shop-*",))
    node = start_node(tokens=str(callers.path))
    (tmp_path / "shop.py").write_text(SHOP)

    def run(**variables):
        command = [python_of("django"), "-c", f"import shop; shop.{way}()"]
        options = {"cwd": tmp_path, "env": environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=node.url, **variables)}
        return subprocess.run(command, capture_output=True, text=True, timeout=START_S, check=False, **options)

    assert (done := run(CQUEUE_TOKEN=wide)).returncode == 0, done.stderr
    assert "outbox_queue" in run(CQUEUE_TOKEN=team).stderr.splitlines()[-1]
    done = run(CQUEUE_TOKEN=team, OUTBOX_QUEUE="shop-relay")
    assert "a queue that the worker's token does not allow" in done.stderr
    with closing(sqlite3.connect(tmp_path / "shop.db", autocommit=True)) as database:
        database.execute(re.search(r"UPDATE \w+ SET marker = 0", done.stderr)[0])
    done = run(CQUEUE_TOKEN=team, OUTBOX_QUEUE="shop-relay")
    assert done.returncode == 0, done.stderr
    with Client(node.url, token=team) as client:
        assert [job.status for job in client.iter_jobs(queue="shop-default")] == ["CONCLUDED"] * 4


@pytest.mark.parametrize("given", [{"django": True, "outbox_queue": ""}, {"outbox_queue": "shop-relay"}])
def test_an_unusable_queue_is_refused(given):
    with pytest.raises(ValueError, match=r"^outbox_queue: "):
        App(**given).worker()
