"""The options of the newest Python: lazy imports, and threads that inherit context variables."""

import pytest

from tests.compatibility.libraries.environments import SDKS
from tests.harness.processes import START_S
from tests.support import do_without

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]

ALL_LAZY = {"PYTHON_LAZY_IMPORTS": "all"}
WORKFLOW = """
import sys
from dataclasses import dataclass
from cqueue import App, Client, context

assert sys.get_lazy_imports() == "all"
app = App()

@dataclass
class Price:
    cents: int

@app.task
async def double(price: Price) -> Price:
    return Price(price.cents * 2)

@app.task
def order() -> int:
    price = context().step_as("price", Price, lambda: Price(4))
    return context().gather("parts", [double.call(price)])[0].cents
"""
LAZY_ERROR = """
lazy import shop
from cqueue import App, context

app = App()

@app.task(step_tries=1)
def order():
    try:
        context().step("charge", lambda: shop.charge())
    except shop.Declined:
        outcome = "declined"
    except Exception:
        outcome = "outage"
    context().wait_for("go")
    return context().step("mail", str, outcome)
"""
SHARED_POOL = """
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache
from multiprocessing.pool import ThreadPool
from cqueue import App, context

app, calls = App(), ContextVar("calls")

class Pool(ThreadPoolExecutor): ...

executor = Pool(1, initializer=calls.set, initargs=[0])
pool = cache(lambda: ThreadPool(1, calls.set, [0]))

tokens = []

def look():
    count = calls.get()
    if tokens:
        calls.reset(tokens.pop())
    tokens.append(calls.set(count + 1))
    return context().step("look", lambda: [context().job.id, calls.get()])

@app.task(max_attempts=1)
def bill():
    return CALL
"""
OWN_POOL = """
import threading
from concurrent.futures import ThreadPoolExecutor
from cqueue import App, context

app = App()

@app.task(max_attempts=1)
def bill():
    seen, may_end = [], threading.Event()
    look = lambda *_: seen.append(context().job.id)
    with ThreadPoolExecutor(1, initializer=look) as pool:
        pool.submit(may_end.wait)
        pool.submit(look).add_done_callback(look)
        may_end.set()
    return seen
"""
TRACED_POOL = """
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from cqueue import App, context

app, executor, trace = App(), ThreadPoolExecutor(1), ContextVar("trace")
submit = ThreadPoolExecutor.submit

def in_trace(value, function, *args):
    with trace.set(value):
        return function(*args)

ThreadPoolExecutor.submit = lambda pool, *call: submit(pool, in_trace, trace.get(None), *call)

@app.task(max_attempts=1)
def bill():
    with trace.set(context().job.id):
        return executor.submit(lambda: [context().job.id, trace.get()]).result()
"""


@pytest.fixture
def python():
    program = SDKS / "newest-python" / "bin" / "python"
    if not program.exists():
        do_without(f"no {program} (`make frameworks` creates it)")
    return str(program)


def test_a_client_a_worker_and_a_command_run_with_all_imports_lazy(q, python, start_command, tmp_path):
    (tmp_path / "tasks.py").write_text(WORKFLOW)
    variables = ALL_LAZY | {"CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)}
    for arguments in (
        ["-c", "import tasks; tasks.order.enqueue(); tasks.Client().enqueue(queue='other')"],
        ["-m", "cqueue", "worker", "tasks:app", "--until-empty"],
        ["-m", "cqueue", "cancel", "2"],
    ):
        assert start_command([python, *arguments], variables).wait(START_S) == 0
    assert (q.get(1).result, q.get(2).status) == (8, "CANCELLED")


def test_a_node_runs_with_all_imports_lazy(python, start_command):
    program = "import cqueue.testing\nwith cqueue.testing.queue() as q: q.enqueue(7); assert q.dequeue().payload == 7"
    assert start_command([python, "-c", program], ALL_LAZY).wait(START_S) == 0


@pytest.mark.parametrize("call", ["executor.submit(look).result()", "pool().apply(look)"])
def test_a_call_in_a_shared_pool_has_its_own_job_and_the_variables_of_its_thread(
    q, python, start_command, tmp_path, call
):
    (tmp_path / "tasks.py").write_text(SHARED_POOL.replace("CALL", call))
    jobs = [q.enqueue(type="bill") for _ in range(2)]
    variables = {"PYTHON_THREAD_INHERIT_CONTEXT": "1", "CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)}
    worker = start_command(
        [python, "-m", "cqueue", "worker", "tasks:app", "--concurrency=1", "--until-empty"], variables
    )
    assert worker.wait(START_S) == 0
    assert [q.get(job).result for job in jobs] == [[1, 1], [2, 2]]


@pytest.mark.parametrize(("tasks", "count"), [(TRACED_POOL, 2), (OWN_POOL, 3)], ids=["wrapped submit", "callbacks"])
def test_the_code_around_a_call_in_a_pool_keeps_its_variables(q, python, start_command, tmp_path, *, tasks, count):
    """Sentry and OpenTelemetry wrap `submit` before the worker starts."""
    (tmp_path / "tasks.py").write_text(tasks)
    jobs = [q.enqueue(type="bill") for _ in range(2)]
    variables = {"PYTHON_THREAD_INHERIT_CONTEXT": "1", "CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)}
    worker = start_command([python, "-m", "cqueue", "worker", "tasks:app", "--until-empty"], variables)
    assert worker.wait(START_S) == 0
    assert [q.get(job).result for job in jobs] == [[1] * count, [2] * count]


@pytest.mark.parametrize("home", ["shop", "bank"])
def test_a_replay_raises_the_class_of_a_module_that_is_imported_lazily(q, python, start_command, tmp_path, home):
    """A class of another package is loaded only by the `except` clause, so its job is parked for one try."""
    (tmp_path / "tasks.py").write_text(LAZY_ERROR)
    (tmp_path / "bank.py").write_text(declared := "class Declined(Exception): ...")
    source = declared if home == "shop" else "from bank import Declined"
    (tmp_path / "shop.py").write_text(f"{source}\ndef charge(): raise Declined")
    variables = {"CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)}
    command = [python, "-m", "cqueue", "worker", "tasks:app"]
    job = q.enqueue(type="order")
    assert start_command([*command, "--until-empty"], variables).wait(START_S) == 0
    q.answer(job, "go", 1)
    start_command(command, variables)
    assert q.result(job, timeout_s=START_S) == "declined"
