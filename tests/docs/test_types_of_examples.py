"""Checks the Python examples of all pages as the tools of their readers do: mypy, pyright and editors."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.compatibility.libraries.editor import Editor
from tests.compatibility.libraries.environments import ROOT, SDKS, python_of
from tests.docs.examples import DOCS, FENCE
from tests.docs.sections import section_at
from tests.support import do_without, eventually
from tools.generators.python_api import PUBLIC_MEMBERS

pytestmark = pytest.mark.frameworks

NAMED: Final = re.compile(r"`(\w+)\.py`[^`]*\Z")
"""The file to save an example as, if the text above it names one."""
ONE_PROGRAM: Final = "migrate/temporal.md#the-patterns"
"""The examples of this section continue each other."""
CHECK_S: Final = 280
TYPED: Final = """
from cqueue import App, Client, Context, Job, Worker

app = App()
app.name
task = app.task(len)
task.name
worker = Worker()
worker.settings
client = Client()
job = client.dequeue(queue="mail", wait=20)
assert job is not None
job.lease_token
client.enqueue("hello", unique_key="a", )

async def handle(job: Job, context: Context) -> None:
    context.reason
"""
CALLS: Final = """
# pyright: reportUnnecessaryTypeIgnoreComment=error
from decimal import Decimal
from json import loads
from typing import Any, assert_type

from billing import Order, Receipt, app, bill

from cqueue import ChildFailed, Handle, context

@app.task(cron="0 6 * * *")
async def report() -> int:
    assert_type(await context().gather_async("earlier", [report.call()]), list[int])
    assert_type(context().gather("all", [report.call()], return_errors=True), list[int | ChildFailed])
    return 1

@app.task(batch=10, wait_s=1)
def lengths(orders: list[Order]) -> list[int | Exception]:
    return [len(order.id) for order in orders]

@app.task(batch=10)
async def names(orders: list[Order]) -> list[str | Exception]:
    return [order.id for order in orders]

@app.task(batch=10)
def store(orders: list[Order]) -> None: ...

def rows() -> list[Any]:
    return []

async def calls(order: Order) -> None:
    assert_type(bill.using(delay_seconds=60).enqueue(order, urgent=True).result(), Receipt)
    assert_type(await (await report.enqueue_async()).result_async(), int)
    assert_type((bill(order), await report()), tuple[Receipt, int])
    assert_type(app.enqueue_many([bill.call(order)]), list[Handle[Receipt]])
    assert_type((lengths.enqueue(order).result(), names.enqueue(order).result()), tuple[int, str])
    assert_type(store.enqueue(order), Handle[None])
    assert_type(context().step("bill", bill, order), Receipt)
    assert_type(await context().retrying(2).step_async("report", report), int)
    assert_type(context().step("one", bill.enqueue, order), int)
    assert_type(context().step("lambda", lambda: bill.enqueue(order)), int)
    assert_type(context().step("many", app.enqueue_many, [bill.call(order)]), list[int])
    assert_type(context().step("send", bill.call(order).send, "paid", 1), int)
    assert_type(await context().step_async("async", report.enqueue_async), int)
    assert_type(await context().step_async("plain", bill.enqueue, order), int)
    context().step("any", loads, "{}")["id"]
    (await context().step_async("any", loads, "{}"))["id"]
    context().step("rows", rows)[0]

    bill.enqueue("A-17")  # type: ignore[arg-type]
    bill.enqueue()  # type: ignore[call-arg]
    bill.enqueue(order, urgnt=True)  # type: ignore[call-arg]
    bill.using(delay_seconds="60")  # type: ignore[arg-type]
    lengths.enqueue([order])  # type: ignore[arg-type]
    total: Decimal = bill.enqueue(order).result()  # type: ignore[assignment]
"""
"""Calls of tasks. Both checkers have to refuse those at the end, because they report a needless `type: ignore`."""


@pytest.fixture(scope="module")
def examples(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the Python examples of all pages, and the settings of the type checkers."""
    folder = tmp_path_factory.mktemp("examples")
    patterns = section_at(ONE_PROGRAM).text
    (folder / "workflow_patterns.py").write_text("\n".join(FENCE.split(patterns)[2::3]))
    for page in DOCS.rglob("*.md"):
        parts = FENCE.split(page.read_text(encoding="utf-8").replace(patterns, ""))
        for number, (prose, language, code) in enumerate(zip(parts[0::3], parts[1::3], parts[2::3], strict=False)):
            if language == "python":
                named = NAMED.search(prose)
                name = named[1] if named else re.sub(r"\W", "_", f"{page.stem}_{number}")
                with (folder / f"{name}.py").open("x") as file:
                    file.write(code)
    (folder / "calls.py").write_text(CALLS)
    (folder / "mypy.ini").write_text("[mypy]\nstrict = True\n[mypy-cqueue.*]\nfollow_imports = silent\n")
    settings = {"extraPaths": [str(ROOT)], "venvPath": str(SDKS), "venv": "examples"}
    (folder / "pyrightconfig.json").write_text(json.dumps(settings))
    return folder


def pyright(program: str) -> list[str]:
    """The command of a program of pyright."""
    file = SDKS / "pyright" / "node_modules" / "pyright" / f"{program}.js"
    if not file.exists():
        do_without("no pyright (`make frameworks` installs it, and needs Node.js)")
    return ["node", str(file)]


def check(command: list[str], folder: Path) -> None:
    """Run a type checker on the examples, which has to find nothing."""
    done = subprocess.run(
        command,
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
        timeout=CHECK_S,
        env={**os.environ, "MYPYPATH": str(ROOT)},
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_mypy_finds_nothing(examples: Path) -> None:
    """With --strict."""
    check([sys.executable, "-m", "mypy", "--python-executable", python_of("examples"), "."], examples)


def test_pyright_finds_nothing(examples: Path) -> None:
    """With its defaults."""
    check(pyright("index"), examples)


def test_editors_complete_fields_and_show_their_meaning(examples: Path) -> None:
    """Of jobs, and of the arguments of calls."""
    file = examples / "typed.py"
    file.write_text(TYPED)
    meanings = {
        '"hello", unique_key': "Deduplicates: while another job",
        "job.lease_token": "fencing token",
        "context.reason": "Why the handler must stop",
    }
    codes = {"Context": "    context.", "App": "\napp.", "Task": "\ntask.", "Worker": "\nworker."}

    def shows_all() -> bool:
        with Editor([*pyright("langserver.index"), "--stdio"], file) as editor:
            assert {"queue=", "priority=", "max_attempts=", "tags="} <= editor.completions_after('unique_key="a", ')
            assert {"payload", "attempt", "lease_token"} <= editor.completions_after("\njob.")
            for kind, code in codes.items():
                offered = {name for name in editor.completions_after(code) if not name.startswith("_")}
                assert offered == set(PUBLIC_MEMBERS[f"cqueue.{kind}"]) - {"__init__"}
            return all(meaning in editor.text_of(code) for code, meaning in meanings.items())

    # On a busy machine, an editor may answer before it has read all files, and keeps that answer.
    eventually(shows_all, within_s=240)
