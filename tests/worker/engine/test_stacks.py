"""A worker reads the stacks of its threads."""

import subprocess
import sys

import pytest

COLLECTS_MEANWHILE = """
import gc, threading
from cqueue.worker.engine.interrupts import stack_of_thread

gc.freeze()
for allocations in range(1, 50):
    gc.collect()
    gc.set_threshold(allocations)
    cycle = [threading.local()]
    cycle.append(cycle)
    del cycle
    stack_of_thread(threading.get_ident())
assert gc.isenabled()
"""


@pytest.mark.usefixtures("subprocesses")
def test_the_collection_of_a_thread_local_does_not_hang_an_interrupt():
    subprocess.run([sys.executable, "-c", COLLECTS_MEANWHILE], check=True, timeout=120)


WALKS = """
import gc, threading, time
from cqueue.patches import stacks

def descend(depth):
    return descend(depth - 1) if depth else time.sleep(0)

def with_larger_frames(depth, a=1, b=2, c=3):
    return with_larger_frames(depth - 1) if depth else time.sleep(0)

def run():
    while True:
        descend(9), with_larger_frames(5)

(thread := threading.Thread(target=run, daemon=True)).start()
gc.callbacks.append(lambda *_: threading.current_thread() is thread or time.sleep(0.0001))
gc.set_threshold(3)
kept = []
for _ in range(500):
    for frame in stacks.outwards(stacks.current_frames()[thread.ident]):
        kept.append([frame.f_code.co_name, frame.f_locals.get("depth")])
"""


@pytest.mark.usefixtures("subprocesses")
def test_a_thread_may_continue_while_its_stack_is_read():
    assert subprocess.run([sys.executable, "-c", WALKS], check=False).returncode == 0
