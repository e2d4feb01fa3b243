"""Child processes, and forked tasks."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from contextlib import suppress

import pytest

from cqueue.forking import FOUND_BYTES_MAX, Child, Failed
from tests.support import eventually

pytestmark = pytest.mark.usefixtures("subprocesses")

PROGRAM = """
import gc
from cqueue import forking
forking.FULL_S_MAX = {full_s_max}
forking.freeze_long_lived_objects()
before = gc.get_freeze_count()
new = [[] for _ in range(100)]
gc.collect()
print(gc.get_freeze_count() > before)
"""

LARGE_REQUESTS = """
import resource
from cqueue import forking
if {keeps}:
    forking.keep_freed_memory()
for _ in range(100):
    large = [b"x" * size for size in (1_400_000, 1_500_000, 1_600_000)]
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    del large
    large = [b"x" * size for size in (1_400_000, 1_500_000, 1_600_000)]
    del large
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""

FRESH_PROCESS = os.environ | {"MALLOC_MMAP_THRESHOLD_": "131072"}
"""glibc raises its default threshold with the first large block that an import frees."""


@pytest.mark.parametrize(("full_s_max", "expected"), [(-1, "True"), (60, "False")])
def test_objects_that_survive_a_long_collection_are_frozen(full_s_max: int, expected: str) -> None:
    """Objects that survive a short one are examined again by the next collection."""
    program = PROGRAM.format(full_s_max=full_s_max)
    assert subprocess.check_output([sys.executable, "-c", program], text=True).strip() == expected


def test_the_memory_of_a_large_request_is_used_for_the_next_one() -> None:
    """Without page faults, which glibc causes by default."""
    by_default, kept = (
        int(subprocess.check_output([sys.executable, "-c", LARGE_REQUESTS.format(keeps=keeps)], env=FRESH_PROCESS))
        for keeps in (False, True)
    )
    assert kept < 10 < by_default


def found(child: Child) -> bytes:
    """Wait for the child's result."""
    said: list[bytes] = []

    def is_over() -> bool:
        answer = child.found()
        if answer is not None:
            said.append(answer)
        return bool(said)

    eventually(is_over)
    return said[0]


def test_a_child_computes_its_result_from_the_state_at_the_fork() -> None:
    """Later changes in the parent are not in it."""
    state = [1, 2, 3]
    child = Child(lambda: bytes(state))
    state.append(4)
    assert found(child) == b"\x01\x02\x03"


def test_an_exception_in_a_child_is_reported() -> None:
    """With its message."""

    def fail() -> bytes:
        raise OSError(28, "No space left on device")

    with pytest.raises(Failed, match="No space left on device"):
        found(Child(fail))


def test_a_killed_child_has_failed(wording) -> None:
    """The error has the child's wait status."""
    with pytest.raises(Failed) as raised:
        found(Child(lambda: bytes(os.kill(os.getpid(), 9) or 0)))
    assert str(raised.value) == wording


def test_a_child_never_waits_for_its_parent_to_read() -> None:
    """A result that is too long is truncated."""
    assert len(found(Child(lambda: b"x" * 1_000_000))) == FOUND_BYTES_MAX


def test_an_abandoned_child_is_killed_and_reaped() -> None:
    """It leaves no zombie process."""
    child = Child(lambda: bytes(time.sleep(60) or 0))
    child.end()
    with pytest.raises(ChildProcessError):
        child.found()


def test_a_child_holds_no_connection_open() -> None:
    """The other end sees the connection close as soon as the parent closes it."""
    ours, theirs = socket.socketpair()
    child = Child(lambda: bytes(time.sleep(60) or 0))
    try:
        ours.close()
        theirs.settimeout(10)
        assert theirs.recv(1) == b""
    finally:
        theirs.close()
        with suppress(Failed):
            child.end()
