"""A real worker says where its tasks are: while they run for long, and when they are stopped."""

import asyncio
import json
import re
import signal
import threading
from contextlib import closing

import pytest
from click.testing import CliRunner

from cqueue import App, Client, Encryption
from cqueue.cli import output
from cqueue.cli.inspection.show import explain
from cqueue.text.error_lines import failure_id, last_line
from cqueue.worker.engine import frames as engine_frames
from cqueue.worker.engine.frames import BRANCH, Frames
from cqueue.worker.engine.lease_keeper import HANDED_BACK
from cqueue.worker.engine.locations import HEADINGS
from tests.harness.processes import CQUEUE
from tests.relay.databases import Server
from tests.worker.running import END_S, eventually, running

TASKS = """
import asyncio, contextlib, ctypes, os, pathlib, socket, subprocess, sys, time
from concurrent.futures import ThreadPoolExecutor
from cqueue import App, Encryption, context
from cqueue.worker.engine import locations

locations.LOCATE_S = locations.AGAIN_S = float(os.environ["LOCATE_S"])
locations.ROUND_S = 0.1
app = App(codec=Encryption({"k": bytes(32)}, default="k") if os.environ.get("ENCRYPTS") else None)
here = pathlib.Path(__file__).parent

def read(secret="hunter2"):
    ours, theirs = socket.socketpair()
    ours.recv((here / f"began-{context().job.id}").touch() or 1)  # at: socket

def read_in_thread():
    ours, theirs = socket.socketpair()
    ours.recv(1)  # at: thread

async def lock():
    held = asyncio.Lock()
    await held.acquire()
    async with (here / f"began-{context().job.id}").touch() or held: ...  # at: lock

@contextlib.asynccontextmanager
async def locked():
    await lock()
    yield

def descend(depth):
    return descend(depth - 1) if depth else read()

@app.task
def plain(): read()

@app.task
async def coroutine(): await lock()

@app.task
async def manager():
    async with locked(): ...

@app.task
def step(): context().step("read", read)

@app.task
async def async_step(): await context().step_async("lock", lock)

@app.task
async def gathered(): await asyncio.gather(*(lock() for _ in range(50)))

@app.task
async def in_thread(): await asyncio.to_thread(read_in_thread)

@app.task
def in_pool(): ThreadPoolExecutor().submit(read_in_thread).result()

@app.task
def own_loop(): asyncio.run(lock())

@app.task(batch=2, wait_s=0)
def batch(items: list[int]): read_in_thread()

@app.task(batch=2, wait_s=0)
async def async_batch(items: list[int]):
    await asyncio.Event().wait()  # at: event

@app.task
def program():
    subprocess.run(["sleep", "600"])  # at: program

@app.task
def deep(): descend(500)

@app.task
async def blocks(): read()

@app.task
def query(url: str):
    import psycopg
    with psycopg.connect(url) as connection:
        connection.execute("SELECT * FROM cqueue_outbox")  # at: query

@app.task
def holds_the_gil():
    while not (here / "go").exists(): time.sleep(0.05)  # at: before
    ctypes.PyDLL(None).sleep((here / "holds").touch() or 600)  # at: gil

@app.task(timeout_s=2, max_attempts=1)
def plain_limited(): read()

@app.task(timeout_s=2, max_attempts=1)
async def coroutine_limited(): await lock()
"""
KEY = Encryption({"k": bytes(32)}, default="k")


def place(name):
    """How the frames name the line of `TASKS` with this comment."""
    (number,) = [at for at, line in enumerate(TASKS.split("\n"), 1) if line.endswith(f"# at: {name}")]
    return f'tasks.py", line {number}, in '


@pytest.fixture
def start_worker(start_command, tmp_path):
    def start(address, *flags, locate_s=0.2, **variables):
        (tmp_path / "tasks.py").write_text(TASKS)
        variables |= {"CQUEUE_NODE": address, "PYTHONPATH": str(tmp_path), "LOCATE_S": str(locate_s)}
        arguments = [*CQUEUE, "worker", "tasks:app", "--concurrency=16", "--grace=0.1", "--cleanup=0.1", *flags]
        return start_command(arguments, variables)

    return start


def frames_at(client, job, name):
    """Wait until the explanation of a job has this place, and return its frames."""

    def found():
        location = client.explain(job).location
        return location and place(name) in location.frames and location.frames

    return eventually(found)


def lines_of(client, job):
    return [line.text for line in client.log(job).lines]


def test_explain_finds_the_line_at_which_each_kind_of_task_waits(q, start_worker):
    places = {
        "plain": "socket",
        "coroutine": "lock",
        "manager": "lock",
        "step": "socket",
        "async_step": "lock",
        "gathered": "lock",
        "in_thread": "thread",
        "in_pool": "thread",
        "own_loop": "lock",
        "batch": "thread",
        "async_batch": "event",
        "program": "program",
        "deep": "socket",
    }
    jobs = {kind: q.enqueue({"items": 1} if "batch" in kind else {}, type=kind) for kind in places}
    start_worker(q.address, "--fork")
    found = {kind: frames_at(q, jobs[kind], name) for kind, name in places.items()}
    for kind, frames in found.items():
        assert frames.split("\n")[0].endswith(f", in {kind}"), frames
        assert all(
            re.fullmatch(rf'  File ".*", line \d+, in \S+|{BRANCH}|  \.\.\. \(\d+ more\)', each)
            for each in frames.split("\n")
        )
        assert "cqueue/worker" not in frames
    assert [line.rpartition(" ")[2] for line in found["plain"].split("\n")] == ["plain", "read"]
    assert found["gathered"].count(BRANCH) == 1
    assert "(479 more)" in found["deep"]
    for kind in ("plain", "coroutine", "batch"):
        assert (lines_of(q, jobs[kind]), q.get(jobs[kind]).progress) == ([], None)
        assert [change.event for change in q.history(jobs[kind]).changes] == ["enqueue", "hand_out"]


def test_the_branches_of_a_batch_are_read_once_for_all_its_jobs_and_follow_its_function(q, monkeypatch):
    app, reads, all_wait = App(), [], threading.Event()
    stacks_of = Frames._stacks_of
    monkeypatch.setattr(Frames, "_stacks_of", lambda *arguments: reads.append(1) or stacks_of(*arguments))

    async def post(item):
        if item == 49:
            all_wait.set()
        await asyncio.Event().wait()

    @app.task(batch=50, wait_s=600)
    async def send(items: list[int]) -> None:
        await asyncio.gather(*map(post, items))

    jobs = [send.enqueue(item).id for item in range(50)]
    with running(app.worker(grace_s=0)):
        assert all_wait.wait(END_S)
    assert len(reads) == 1
    assert lines_of(q, jobs[-1])[1].endswith("in send")


def test_a_large_fan_out_is_sampled_and_still_shows_the_one_task_that_waits_elsewhere(q, monkeypatch):
    """Reading every task delayed the stop until the handler counted as hung."""
    app, reads, all_wait = App(), [], threading.Event()
    stack_of_task = engine_frames._stack_of_task
    monkeypatch.setattr(engine_frames, "_stack_of_task", lambda task: reads.append(1) or stack_of_task(task))

    async def call_service():
        await asyncio.Event().wait()

    async def post(item):
        if item == 1_999:
            all_wait.set()
            await call_service()
        await asyncio.Event().wait()

    @app.task
    async def send() -> None:
        await asyncio.gather(*map(post, range(2_000)))

    job = send.enqueue().id
    with running(app.worker(grace_s=0)):
        assert all_wait.wait(END_S)
    assert len(reads) <= engine_frames.ALIKE_TASKS_MAX + 2
    assert lines_of(q, job)[1].endswith("in send")
    assert any(line.endswith("in call_service") for line in lines_of(q, job))


def test_a_coroutine_that_blocks_its_loop_and_one_that_waits_have_their_own_places(q, start_worker, monkeypatch):
    start_worker(q.address)
    waiting = q.enqueue({}, type="coroutine")
    frames_at(q, waiting, "lock")
    blocking = q.enqueue({}, type="blocks")
    frames_at(q, blocking, "socket")
    assert place("socket") not in q.explain(waiting).location.frames
    command = ["--node", q.address, str(blocking.id)]
    (row,) = CliRunner().invoke(explain, command).output.splitlines()
    assert place("socket") in row
    monkeypatch.setattr(output, "for_person", lambda: True)
    *_, heading, _, innermost = CliRunner().invoke(explain, command).output.splitlines()
    assert re.fullmatch(rf"Job {blocking.id} was here \d+ s ago:", heading)
    assert place("socket") in innermost


@pytest.mark.relay
def test_explain_finds_the_query_that_waits_for_a_lock_of_postgresql(q, start_worker):
    with closing(Server()) as server, server.transaction() as connection:
        connection.execute("LOCK TABLE cqueue_outbox")
        job = q.enqueue({"url": server.url}, type="query")
        start_worker(q.address)
        assert "psycopg" in frames_at(q, job, "query")


def test_every_member_knows_the_location_from_a_process_with_one_job(start_cluster, start_worker):
    nodes = start_cluster().nodes
    with Client(nodes[0].url) as client:
        job = client.enqueue({}, type="plain")
    start_worker(nodes[0].url, "--processes=2", "--concurrency=1")
    for node in nodes:
        with Client(node.url) as client:
            assert frames_at(client, job, "socket").count("\n") == 1


def test_a_task_that_holds_the_gil_keeps_only_an_ageing_location_which_then_expires(q, start_worker, tmp_path):
    job = q.enqueue({}, type="holds_the_gil")
    start_worker(q.address, "--lease-seconds=600")
    frames_at(q, job, "before")
    (tmp_path / "go").touch()
    eventually((tmp_path / "holds").exists)
    q.advance(30)
    location = q.explain(job).location
    assert location is None or location.age_seconds >= 30
    q.advance(60)
    assert (q.get(job).status, q.explain(job).location) == ("IN_PROGRESS", None)


def test_a_codec_encrypts_the_frames(q, start_worker):
    with Client(q.address, codec=KEY) as client:
        waiting, limited = client.enqueue({}, type="coroutine"), client.enqueue({}, type="plain_limited")
        start_worker(q.address, "--fork", ENCRYPTS="1")
        frames_at(client, waiting, "lock")
        assert q.explain(waiting).location.frames.startswith("$cqueue:encrypted:")
        eventually(lambda: client.get(limited).status == "DEAD")
        assert place("socket") in lines_of(client, limited)[-1]
        stored = [each.error for each in q.get(limited).errors] + lines_of(q, limited)
        assert "tasks.py" not in json.dumps(stored)


@pytest.mark.parametrize("flag", ["--fork", "--no-fork"])
def test_the_error_of_a_timeout_has_the_frames_and_keeps_its_group(q, start_worker, flag):
    start_worker(q.address, flag, locate_s=600)
    for kind, name in (("coroutine_limited", "lock"), ("plain_limited", "socket")):
        job = q.enqueue({}, type=kind)
        (failure,) = eventually(lambda job=job: q.get(job).errors)
        line, _, frames = failure.error.partition("\n")
        assert line.startswith("timed out after 2 s")
        assert place(name) in frames
        assert (last_line(failure.error), failure_id(kind, failure.error)) == (line, failure_id(kind, line))
        assert lines_of(q, job) == []


@pytest.mark.parametrize("flag", ["--fork", "--no-fork"])
def test_a_cancel_and_a_shutdown_log_the_frames(q, start_worker, tmp_path, flag):
    places = {"coroutine": "lock", "plain": "socket"}
    cancelled, stopped = ({name: q.enqueue({}, type=kind) for kind, name in places.items()} for _ in range(2))
    worker = start_worker(q.address, flag, "--grace=2", locate_s=600)
    eventually(lambda: len(list(tmp_path.glob("began-*"))) == 4)
    for name, job in cancelled.items():
        q.cancel(job)
        heading, *frames = eventually(lambda job=job: lines_of(q, job))
        assert (heading, place(name) in "".join(frames)) == (HEADINGS["cancelled"], True)
    worker.send_signal(signal.SIGTERM)
    worker.wait(END_S)
    eventually(lambda: not q.count_jobs(status="IN_PROGRESS"))
    assert (q.get(cancelled["lock"]).status, q.get(cancelled["lock"]).errors) == ("CANCELLED", ())
    for name, job in stopped.items():
        heading, *frames = [line for line in lines_of(q, job) if line != HANDED_BACK]
        assert (heading, place(name) in "".join(frames)) == (HEADINGS["stopping"], True)
