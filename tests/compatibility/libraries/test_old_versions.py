"""Programs with old libraries, for `make lowest`: the client's lowest versions, and versions below the lowest."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from importlib.metadata import distributions
from pathlib import Path
from typing import Final

import pytest

from cqueue.client.extras import LOWEST_VERSIONS
from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import START_S

pytestmark = pytest.mark.lowest

Run = Callable[..., str]
"""(arguments of Python, python=, code=, variables) → the output of a process that has a node."""

DJANGO: Final = """
import django
from django.conf import settings
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
settings.configure(INSTALLED_APPS=["cqueue.django"], DATABASES={"default": database}, USE_TZ=True)
django.setup()
"""

BESIDE_OLD_LIBRARIES: Final = f"""{DJANGO}
import django.core.cache, pydantic, sqlalchemy.orm
from pathlib import Path
from django.db import connection, transaction
from cqueue import App, Client, context

session = sqlalchemy.orm.Session(sqlalchemy.create_engine("sqlite:///orders.db"))
session.execute("SELECT 1")
app = App()

@app.task
def query() -> int:
    with connection.cursor() as cursor:
        return cursor.execute("SELECT 1").fetchone()[0] + session.execute("SELECT 2").scalar()

@app.task(max_attempts=1)
def wait_in_transaction() -> None:
    with transaction.atomic():
        context().sleep("pause", 3600)

class Receipt(pydantic.BaseModel):
    cents: int

def charge() -> Receipt:
    Path("charged").touch()
    return Receipt(cents=1)

@app.task
def order() -> None:
    context().step("charge", charge)

handle, refused, unstorable = query.enqueue(), wait_in_transaction.enqueue(), order.enqueue()
app.worker(processes=2, concurrency=1).run(until_empty=True)
assert handle.result(60) == 3
assert app.client.get(refused.id).status == "DEAD"
assert (app.client.get(unstorable.id).status, Path("charged").exists()) == ("DEAD", False)

with Client() as client, client.stream(queue="streamed") as stream:
    added = client.enqueue(queue="streamed")
    assert next(iter(stream)).id == added.id
"""

NEEDING_NEWER_LIBRARIES: Final = f"""{DJANGO}
import json, pydantic, sqlalchemy.orm
from cqueue import App, AsyncClient, Client

class Order(pydantic.BaseModel):
    number: int

def error_of(use):
    try:
        use()
    except (ImportError, TypeError) as error:
        return str(error)

uses = [
    ("SQLAlchemy", lambda: App(on_commit=sqlalchemy.orm.Session())),
    ("django-tasks", lambda: __import__("cqueue.django.backend")),
    ("pydantic", lambda: Client().enqueue(Order(number=1))),
    ("websockets", lambda: AsyncClient().stream()),
]
print(json.dumps({{library: error_of(use) for library, use in uses}}))
"""

COMMANDS: Final = """
import click
from cqueue.cli import main
from cqueue.cli.command import SERVER_COMMANDS

def run(*words):
    assert not main(words, "cqueue", standalone_mode=False), words

def show_help(command, *words):
    run(*words, "--help")
    for name in command.list_commands(click.Context(command)) if isinstance(command, click.Group) else ():
        show_help(command.get_command(click.Context(command), name), *words, name)

for name in sorted({*main.list_commands(click.Context(main))} - SERVER_COMMANDS):
    show_help(main.get_command(click.Context(main), name), name)
run("enqueue", "--queue", "mail", '{"to": "ada"}')
run("list", "--queue", "mail")
run("show", "1")
run("status")
"""

TASKS: Final = """
import asyncio
from dataclasses import dataclass
from datetime import date
from cqueue import App, AsyncClient, context
app = App()

@dataclass
class Order:
    number: int
    day: date

@app.task
def ship(order: Order) -> Order:
    return context().step("copy", lambda: order.number) and order

order = Order(1, date(2020, 1, 2))
handle = ship.enqueue(order)
app.worker().run(until_empty=True)
assert handle.result(60) == order

async def status():
    async with AsyncClient() as client:
        return (await client.get(handle.id)).status

assert asyncio.run(status()) == "CONCLUDED"
"""


def libraries_of(name: str) -> str:
    """The folder with the libraries of an environment, which `PYTHONPATH` puts in front of the installed ones."""
    [folder] = Path(python_of(name)).parents[1].glob("lib/*/site-packages")
    return str(folder)


@pytest.fixture
def run(start_node: StartNode, start_command: StartCommand, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    node = start_node()
    monkeypatch.chdir(tmp_path)

    def run_python(*arguments: str, python: str = sys.executable, **variables: str) -> str:
        command = start_command([python, *arguments], {"CQUEUE_NODE": node.url, **variables})
        assert command.wait(START_S) == 0, command.log
        return command.log

    return run_python


def test_old_libraries_do_not_disturb_features_that_work_with_them(run: Run) -> None:
    """A worker forks beside pydantic 1 and SQLAlchemy 1.3, and a blocking stream works with websockets 14."""
    run("-c", BESIDE_OLD_LIBRARIES, PYTHONPATH=libraries_of("lowest-below"))


def test_a_feature_that_needs_a_newer_library_names_both_versions(run: Run) -> None:
    folder = libraries_of("lowest-below")
    printed = run("-c", NEEDING_NEWER_LIBRARIES, PYTHONPATH=folder)
    for library, error in json.loads(printed.splitlines()[-1]).items():
        [installed] = distributions(name=library, path=[folder])
        assert f"{library} {LOWEST_VERSIONS[library]} " in str(error)
        assert installed.version in error


def test_commands_and_tasks_work_with_only_the_lowest_libraries_of_the_client(run: Run) -> None:
    assert "ada" in run("-c", COMMANDS + TASKS, python=python_of("lowest-client"), PYTHONPATH=str(ROOT))


def test_calls_follow_the_transactions_of_the_lowest_django(run: Run) -> None:
    program = Path(__file__).parent / "programs" / "transactions.py"
    printed = run(str(program), "django", "shop.db", "4")
    committed, made = map(int, printed.split()[-2:])
    assert 0 < committed < made


def test_the_fixture_works_with_the_lowest_pytest(run: Run, tmp_path: Path) -> None:
    (tmp_path / "test_shop.py").write_text("def test_queue(cqueue_queue):\n    assert cqueue_queue.enqueue().id\n")
    variables = {"PYTHONPATH": libraries_of("lowest-client"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run("-m", "pytest", "--assert=plain", "-p", "cqueue.pytest_plugin", "test_shop.py", **variables)
