"""Threads that first use a class at the same time do not crash the process."""

import subprocess
import sys

import pytest

PROGRAM = """
import threading, msgspec
from cqueue.client.requests.request import reader
from cqueue.client.values.decoders import convert
from cqueue.client.values.values import decoder_of

def interrupted():
    if threads[0].ident is None:
        for thread in threads:
            thread.start()
            thread.join(0.05)
    return int

class Inner(msgspec.Struct):
    number: "interrupted()"

class Outer(msgspec.Struct):
    inner: Inner

data, found = b'{"inner": {"number": 1}}', []
uses = [lambda: reader(Outer)(data), lambda: decoder_of(Outer)(data), lambda: convert(msgspec.json.decode(data), Outer)]
threads = [threading.Thread(target=lambda use=use: found.append(use())) for use in uses]
reader(Outer)
for thread in threads:
    thread.join()
assert found == 3 * [Outer(Inner(1))]
"""


@pytest.mark.usefixtures("subprocesses")
def test_no_thread_decodes_with_a_class_that_is_half_described():
    assert subprocess.run([sys.executable, "-c", PROGRAM], check=False).returncode == 0
