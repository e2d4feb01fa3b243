"""A thread that the event loop starts cannot hang the node, whatever becomes of that thread."""

from __future__ import annotations

import threading
from unittest.mock import Mock

import pytest

from cqueue.server.raft import threads, transport
from cqueue.server.raft.segment import BackgroundSync


def _die_before_running(_body, _args):
    """Like a thread whose stack has taken the last memory."""


def _fail_to_start(_body, _args):
    raise RuntimeError("can't start new thread")


WITHOUT_MEMORY = pytest.mark.parametrize("start", [_die_before_running, _fail_to_start])


def test_the_work_runs_once_and_in_another_thread():
    has_begun, may_end, runs = threading.Event(), threading.Event(), []

    def work():
        runs.append(threading.get_ident())
        has_begun.set()
        may_end.wait()

    thread = threads.Thread(work)
    thread.start()
    has_begun.wait()
    assert thread.is_alive()
    may_end.set()
    thread.join()
    [ident] = runs
    assert ident != threading.get_ident()
    assert not thread.is_alive()


@WITHOUT_MEMORY
def test_the_journal_is_synced_without_the_memory_for_a_thread(monkeypatch, start):
    monkeypatch.setattr(threads, "start_new_thread", start)
    background, segment = BackgroundSync(), Mock()
    background.begin([segment])
    assert not background.is_busy
    background.wait()
    segment.sync.assert_called_once_with()


@WITHOUT_MEMORY
def test_a_name_is_looked_up_once_there_is_memory_for_a_thread(monkeypatch, start):
    monkeypatch.setattr(transport, "socket", Mock(getaddrinfo=Mock(return_value=[(0, 0, 0, "", ("127.0.0.9", 0))])))
    monkeypatch.setattr(threads, "start_new_thread", start)
    resolver = transport.Resolver()
    assert resolver.resolve("peer") == ()
    monkeypatch.setattr(threads, "start_new_thread", lambda body, _args: body())
    resolver.resolve("peer")
    assert resolver.resolve("peer") == ("127.0.0.9",)
