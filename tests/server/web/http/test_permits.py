"""Large requests get permits within a budget of bytes."""

from __future__ import annotations

import gevent
import pytest

from cqueue.errors import Unavailable
from cqueue.server.node import spool
from cqueue.server.node.memory import Memory
from cqueue.server.web.http import permits, request_body
from cqueue.server.web.http.permits import Permits

MB = 1_000_000


def ask(budget, *sizes):
    return [budget.ask(size, size, lambda: None) for size in sizes]


def begun(asked):
    return [permit.has_begun for permit in asked]


def test_a_request_above_the_budget_runs_alone():
    asked = ask(Permits(2 * MB), MB, 9 * MB, 10 * MB)
    assert begun(asked) == [True, False, False]
    asked[0].end()
    asked[0].end()
    assert begun(asked) == [True, True, False]
    asked[1].end()
    assert asked[2].has_begun


def test_a_smaller_request_passes_larger_ones_that_wait():
    asked = ask(Permits(100 * MB), 60 * MB, 60 * MB, 20_000)
    assert begun(asked) == [True, False, True]
    asked[1].end()


def test_a_request_that_waits_too_long_is_refused_and_the_running_ones_are_hurried():
    hurried = []
    budget = Permits(MB, 0.01, hurried.append)
    [first] = ask(budget, MB)
    with pytest.raises(Unavailable) as refusal:
        budget.wait(MB, None)
    assert (refusal.value.code, budget.waiting) == ("overloaded", [])
    [second] = ask(budget, MB)
    while not hurried:
        gevent.sleep(permits.HURRY_S)
    first.end()
    assert (hurried[0], second.has_begun) == ({MB}, True)


def test_a_large_body_is_refused_at_once_if_neither_memory_nor_disk_can_take_it(monkeypatch, tmp_path):
    monkeypatch.setattr(spool, "of_process", spool.Spool(50_000, str(tmp_path / "missing")))
    monkeypatch.setattr(spool, "measure", lambda: Memory(400 * MB, 0, 0))
    path = tmp_path / "body"
    path.write_bytes(b"1" * MB)
    with path.open("rb") as source:
        environ = {"CONTENT_LENGTH": str(MB), "wsgi.input": source}
        with pytest.raises(Unavailable):
            request_body.read(environ, MB)
        assert source.tell() < MB // 10
    assert permits.PERMIT not in environ
