"""A node keeps memory free for its next snapshot, and rather ends a snapshot than runs out of memory."""

from __future__ import annotations

import signal

import pytest

from cqueue.forking import Child, Failed
from cqueue.server.node.memory import MIB, Memory
from cqueue.server.replica.fork_memory import WHY_ENDED, ForkMemory
from tests.support import eventually


def with_free(free_mib, used_mib=500):
    """A node with a reserve of 100 MiB."""
    return Memory(1_000 * MIB, used_mib * MIB, free_mib * MIB)


@pytest.fixture
def start_child(subprocesses):
    yield lambda: Child(signal.pause)
    for child in list(Child.running):
        child.end()


def after(forks, *measurements):
    for own in measurements:
        forks.follow(own)
    return forks


@pytest.mark.parametrize(("free_mib", "copied_mib", "left_mib"), [(400, 150, 250), (120, 150, 75), (30, 150, 30)])
def test_what_a_snapshot_will_copy_is_not_free_but_most_of_the_reserve_stays(free_mib, copied_mib, left_mib):
    own = with_free(free_mib)
    assert after(ForkMemory(), own).set_aside(own, copied_mib * MIB) == with_free(left_mib)


def test_what_a_running_snapshot_has_copied_is_not_counted_twice(start_child):
    """The replica's own growth is no part of these copies."""
    forks = after(ForkMemory(), with_free(400))
    start_child()
    own = with_free(280, used_mib=520)
    assert after(forks, own).set_aside(own, 150 * MIB).free_bytes == 230 * MIB


@pytest.mark.parametrize("free_mib", [(300, 70), (70,), tuple(range(390, 30, -10))])
def test_a_snapshot_is_ended_before_the_memory_would_be_used_up(start_child, free_mib):
    """The faster the memory falls, the earlier."""
    forks = after(ForkMemory(), with_free(400))
    child = start_child()
    after(forks, *map(with_free, free_mib))
    with pytest.raises(Failed, match=WHY_ENDED):
        eventually(child.found)
    assert Child.running == []


@pytest.mark.parametrize("free_mib", [(400, 350, 300, 250, 200), (400, 80), (20, 15, 8), (40, 35, 30, 25, 20)])
def test_a_snapshot_that_fits_or_takes_only_its_buffers_continues(start_child, monkeypatch, free_mib):
    forks = after(ForkMemory(), with_free(free_mib[0]))
    failed = []
    monkeypatch.setattr(start_child(), "fail", failed.append)
    after(forks, *map(with_free, free_mib))
    assert failed == []
