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
