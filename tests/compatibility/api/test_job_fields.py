"""Each text of a job, from the request to the answer: through the log, a snapshot, a schedule, the command and a file.

A new one is tested without a change here: `cqueue.client.job_fields` declares it, with an example.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Final

import msgspec
import pytest
from click.testing import CliRunner

import cqueue
from cqueue.cli import main
from cqueue.cli.producers.tables import Reading, Row, Table
from cqueue.client.job_fields import Job, JobOptions, RunOptions
from cqueue.client.job_reader import read_job, read_schedule
from cqueue.server.core.types.operations import ChangeSchedule
from cqueue.server.core.types.queries import GetJob
from cqueue.server.web.schemas import enqueue, job, schedules
from tests.server.core.driver import Driver

STATIC: Final = Path(cqueue.__file__).parent / "server/web/ui/static"
SCHEMAS: Final = msgspec.json.schema_components([enqueue.EnqueueBody])[1]["EnqueueBody"]["properties"]
TEXTS: Final = [
    name for name, schema in SCHEMAS.items() if schema.get("type") == "string" and name in Job.__struct_fields__
]
KEPT: Final = [name for name in TEXTS if name not in {"type", "queue", "run_at", "on_parent_failure"}]
"""Those that answers show as they were sent."""


def example(name: str) -> str:
    """The value in the OpenAPI document."""
    [value] = SCHEMAS[name]["examples"]
    return str(value)


def shown(driver: Driver, job_id: int) -> Job:
    """The job as a client gets it."""
    return read_job(job.job_json(driver.machine.query(GetJob(job_id)).job))


@pytest.mark.parametrize("name", KEPT)
def test_a_text_comes_back_as_it_was_sent(name: str) -> None:
    """Also after a restart from a snapshot."""
    driver = Driver()
    operation, _ = enqueue.operation_of(json.dumps({name: example(name)}).encode())
    [enqueued] = driver.perform(operation)
    assert getattr(shown(driver, enqueued.ids[0]), name) == example(name)
    driver.restart()
    assert getattr(shown(driver, enqueued.ids[0]), name) == example(name)


@pytest.mark.parametrize("name", [name for name in KEPT if name in RunOptions.__annotations__])
def test_a_schedule_shows_it_and_its_jobs_have_it(name: str) -> None:
    """Unless only an enqueue takes it."""
    driver = Driver()
    body = {"every_seconds": 60, "job": {name: example(name)}}
    [found] = driver.perform(schedules.operation_of(json.dumps(body).encode(), "nightly", driver.now_ms))
    assert read_schedule(schedules.schedule_json(found.schedule)).job[name] == example(name)
    [started] = driver.perform(ChangeSchedule("nightly", "run"))
    assert getattr(shown(driver, started.ids[0]), name) == example(name)


@pytest.mark.parametrize("name", [name for name in JobOptions.__annotations__ if name in KEPT])
def test_the_command_and_files_take_it(name: str) -> None:
    """As an option with help, and as a column."""
    option = f"--{name.replace('_', '-')}"
    assert re.search(rf"{option} [A-Z]+\s+\w+", CliRunner().invoke(main, ["enqueue", "--help"]).output)
    rows = iter([Row(1, 1, (name, "to")), Row(2, 2, (example(name), "ada"))])
    [_, line] = Table("jobs.csv", "line", rows, Reading(), ())
    assert json.loads(line) == {name: example(name), "payload": {"to": "ada"}}


def test_the_page_knows_what_an_enqueue_does_not_take() -> None:
    """It copies all other fields of a job to a new one."""
    source = (STATIC / "enqueue.js").read_text(encoding="utf-8")
    [names] = re.findall(r"^const STATE = new Set\((.*)\);$", source, re.MULTILINE)
    # A job shows its delay as a time, and an enqueue takes the payload apart from the other fields.
    assert set(json.loads(names)) == set(Job.__struct_fields__) - JobOptions.__annotations__.keys() | {"run_at"}
