"""Transaction steps and aborted transactions, with each library and database. The assertions are in `programs`."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import environment
from tests.relay.databases import Server

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]

PROGRAM = Path(__file__).parent / "programs" / "transaction_steps.py"
WAYS = [
    ("django", "postgresql", "plain"),
    ("sqlalchemy", "postgresql+asyncpg", "async"),
    pytest.param("django", "sqlite", "async", marks=pytest.mark.release),
    pytest.param("sqlalchemy", "sqlite", "plain", marks=pytest.mark.release),
    pytest.param("django", "postgresql", "async", marks=pytest.mark.release),
    pytest.param("django", "sqlite", "plain", marks=pytest.mark.release),
    pytest.param("sqlalchemy", "postgresql+psycopg", "plain", marks=pytest.mark.release),
    pytest.param("sqlalchemy", "postgresql+psycopg2", "async", marks=pytest.mark.release),
    pytest.param("sqlalchemy", "postgresql+psycopg_async", "async", marks=pytest.mark.release),
    pytest.param("sqlalchemy", "sqlite+aiosqlite", "async", marks=pytest.mark.release),
]


@pytest.fixture
def run(q, cleanup, tmp_path):
    """A function that runs a program with a new database, and returns its output."""

    def run(program, library, scheme, *arguments):
        url, variables = f"{scheme}:///{tmp_path / 'bank.db'}", {}
        if scheme.startswith("postgresql"):
            server = cleanup.enter_context(closing(Server()))
            url, variables = f"{scheme}:///bank", server.variables
            with server.connect() as connection:
                connection.execute("CREATE DATABASE bank")
        done = subprocess.run(
            [python_of("libraries"), str(program), library, url, *arguments],
            env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=q.address, **variables),
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr[-3000:]
        return done.stdout

    return run


@pytest.mark.parametrize(("library", "scheme", "tasks"), WAYS)
def test_a_transaction_step_takes_effect_exactly_once(run, library, scheme, tasks):
    assert len(run(PROGRAM, library, scheme, tasks).split()) == PROGRAM.read_text().count("@promise\n")


@pytest.mark.parametrize(
    ("library", "scheme"),
    [
        ("django", "postgresql"),
        ("sqlalchemy", "postgresql+asyncpg"),
        pytest.param("sqlalchemy", "postgresql+psycopg", marks=pytest.mark.release),
        pytest.param("sqlalchemy", "postgresql+psycopg2", marks=pytest.mark.release),
    ],
)
def test_the_commit_of_an_aborted_transaction_raises_and_sends_no_task(q, run, library, scheme):
    raised, bookings = run(PROGRAM.with_name("aborted.py"), library, scheme).splitlines()
    assert (raised.startswith("aborted raised"), "were dropped: confirm." in raised) == (True, True)
    assert (bookings, q.count_jobs()) == ("['savepoint']", 1)
