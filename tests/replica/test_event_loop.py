"""A node that cannot write its journal sends no answer that depends on it."""

from __future__ import annotations

import errno
import os
import socket
from pathlib import Path

import pytest

from cqueue.core.types.operations import Enqueue, NewJob
from cqueue.node import ipc
from cqueue.node.config import Settings
from cqueue.raft.clock import SystemClock
from cqueue.raft.raft_log import NotWritten
from cqueue.replica import event_loop
from tests.support import eventually


def enqueue(request_id: int, payload: bytes) -> bytes:
    """A web worker's request to enqueue a job."""
    return ipc.request(request_id, ipc.OPERATE, ipc.encode(Enqueue([NewJob("A", payload)])))


def test_a_client_gets_no_answer_if_the_commit_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A single node applies a job only when its journal has it."""
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as worker:
        listener.bind(str(tmp_path / "socket"))
        listener.listen()
        consensus, replica, inbox = event_loop.prepare(
            Settings(data_dir=str(tmp_path / "data")), listener, SystemClock()
        )
        worker.connect(str(tmp_path / "socket"))
        worker.setblocking(False)
        answers = ipc.FrameReader(ipc.REPLY)

        def answer() -> tuple[int, int] | None:
            event_loop.run_iteration(consensus, replica, inbox)
            try:
                frames = list(answers.feed(worker.recv(65536)))
            except BlockingIOError:
                return None
            return frames[0][:2]

        worker.send(enqueue(1, b"1"))
        assert eventually(answer) == (1, ipc.RESULT)

        def fail(_descriptor: int, _data: bytes, _place: int) -> int:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(os, "pwrite", fail)
        worker.send(enqueue(2, b"1" * 50_000))
        with pytest.raises(NotWritten, match="No space left"):
            eventually(lambda: answer() == (2, ipc.RESULT))
        assert replica.machine.state.bytes < 50_000
        inbox.close()
        consensus.destroy()

        worker.setblocking(True)
        assert worker.recv(65536) == b""
