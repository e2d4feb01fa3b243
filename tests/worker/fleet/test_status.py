"""What an operator sees of a worker that has stepped back, at a real node."""

from __future__ import annotations

import threading

import pytest

from cqueue import Worker
from cqueue.testing import LocalQueue
from cqueue.worker import outcomes, subprocess_handler
from tests.worker.running import eventually, running


def test_the_status_names_a_worker_until_it_is_repaired(q: LocalQueue) -> None:
    repaired, over = threading.Event(), threading.Event()
    healthy, broken = Worker(q.address, concurrency=1), Worker(q.address, consumer="full-disk")
    healthy.job("mail")(lambda *_: over.wait())
    broken.job("mail")(lambda *_: 1 / repaired.is_set())

    def messages() -> list[str]:
        return [each.message for each in q.status().problems if each.code == "worker_stepped_back"]

    q.enqueue_many([{"type": "mail", "max_attempts": 100}] * 50)
    with running(healthy):
        eventually(lambda: q.get(1).status == "IN_PROGRESS")
        with running(broken):
            assert "full-disk" in eventually(messages)[0]
            repaired.set()
            eventually(lambda: not messages())
        over.set()


@pytest.mark.parametrize(("code", "counts"), [(1, True), (-9, True), (65, False), (75, False)])
def test_only_an_unexpected_exit_code_counts_against_a_worker(code: int, *, counts: bool) -> None:
    with pytest.raises((outcomes.Retry, outcomes.Dead)) as raised:
        subprocess_handler._result_of(code, b"", "")
    assert outcomes.raised(raised.value).is_fault == counts
