"""Enqueues that threads make at the same time share requests. Each thread may be interrupted."""

from __future__ import annotations

import json
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

import pytest

from cqueue import Client
from cqueue.client import sync_client
from cqueue.client.transport.batching import CALLS_MAX
from cqueue.client.transport.sends import Lost, NotSent, Response, Send, SendOutcome
from cqueue.errors import OutcomeUnknown, Refused
from cqueue.testing import LocalQueue
from tests.client.traced import with_features
from tests.client.wire import DEADLINE_S, Wire

__all__ = ["with_features"]


class Held:
    """Holds back the first requests, so that the calls of further threads form one batch."""

    def __init__(self) -> None:
        self.may_go = threading.Event()

    def answer(self, request: Send) -> None:
        """See `Wire`."""
        if not (request.body or b"").startswith(b"["):
            assert self.may_go.wait(DEADLINE_S)


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> Iterator[Held]:
    """Let batches wait until the first requests have been answered."""
    monkeypatch.setattr(sync_client, "WAIT_S_MAX", DEADLINE_S)
    made = Held()
    yield made
    made.may_go.set()


def wait_for_batch(client: Client, count: int) -> None:
    """Return when `count` calls are in the open batch."""
    assert client._batcher is not None
    until_s = time.monotonic() + DEADLINE_S
    while (batch := client._batcher._batches.get()._open) is None or len(batch.calls) < count:
        assert time.monotonic() < until_s
        time.sleep(0.001)


@contextmanager
def interrupting(client: Client, batch_size: int, handle: Callable[[], None]) -> Iterator[None]:
    """Call `handle` once, as the handler of a signal in this thread, when the open batch has `batch_size` calls.

    The signal is repeated until it has been handled, because Python does not notice a signal that arrives just before
    the thread blocks on a lock.
    """
    is_handled = False

    def handle_once(*_: object) -> None:
        nonlocal is_handled
        if not is_handled:
            is_handled = True
            handle()

    def signal_until_handled() -> None:
        wait_for_batch(client, batch_size)
        while not is_handled:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            time.sleep(0.01)

    before = signal.signal(signal.SIGUSR1, handle_once)
    sender = threading.Thread(target=signal_until_handled)
    sender.start()
    try:
        yield
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, before)


def test_threads_share_a_request(cqueue_queue: LocalQueue, held: Held) -> None:
    """Each gets the id of its own job."""
    with Client(cqueue_queue.address) as client, ThreadPoolExecutor(64) as threads:
        wire = Wire(client, held.answer)
        calls = [threads.submit(client.enqueue, number) for number in range(64)]
        wait_for_batch(client, 64 - CALLS_MAX)
        held.may_go.set()
        ids = [call.result(DEADLINE_S).id for call in calls]
        assert len(wire.sent) == CALLS_MAX + 1
        payloads = {job.id: job.payload for job in client.iter_jobs()}
        assert [payloads[job_id] for job_id in ids] == list(range(64))


def test_a_batch_does_not_wait_long_for_slow_requests(cqueue_queue: LocalQueue) -> None:
    """A node that does not answer delays only those that it received."""
    may_go = threading.Event()

    def hold(request: Send) -> None:
        if b"slow" in (request.body or b""):
            assert may_go.wait(DEADLINE_S)

    with Client(cqueue_queue.address) as client, ThreadPoolExecutor(CALLS_MAX + 2) as threads:
        wire = Wire(client, hold)
        slow = [threads.submit(client.enqueue, "slow") for _ in range(CALLS_MAX)]
        try:
            while len(wire.sent) < CALLS_MAX:
                time.sleep(0.001)
            others = [threads.submit(client.enqueue) for _ in range(2)]
            assert len({call.result(DEADLINE_S).id for call in others}) == 2
            assert not any(call.done() for call in slow)
        finally:
            may_go.set()


def test_another_thread_takes_over_from_an_interrupted_one(cqueue_queue: LocalQueue, held: Held) -> None:
    """It repeats the same request with the same key."""

    def interrupt_one(request: Send) -> None:
        held.answer(request)
        if len(wire.batches) == 1 and request is wire.batches[0]:
            raise KeyboardInterrupt

    with Client(cqueue_queue.address) as client, ThreadPoolExecutor(20) as threads:
        wire = Wire(client, interrupt_one)
        calls = [threads.submit(client.enqueue) for _ in range(20)]
        wait_for_batch(client, 20 - CALLS_MAX)
        held.may_go.set()
        errors = [call.exception(DEADLINE_S) for call in calls]
        assert Counter(map(type, errors)) == {type(None): 19, KeyboardInterrupt: 1}
        first, second = wire.batches
        assert (first.body, first.headers) == (second.body, second.headers)


class TimeLimitExceeded(Exception):
    """Of an application, for one of its threads."""


@pytest.mark.parametrize("keys", [True, False])
def test_a_time_limit_is_raised_only_in_its_own_thread(cqueue_queue, held, keys, with_features):
    """Without keys, the others cannot know whether their jobs were added."""

    def exceed(request: Send) -> None:
        held.answer(request)
        if len(wire.batches) == 1 and request is wire.batches[0]:
            raise TimeLimitExceeded

    with with_features(Client)(cqueue_queue.address, keys=keys) as client, ThreadPoolExecutor(20) as threads:
        wire = Wire(client, exceed)
        calls = [threads.submit(client.enqueue) for _ in range(20)]
        wait_for_batch(client, 20 - CALLS_MAX)
        held.may_go.set()
        errors = Counter(type(call.exception(DEADLINE_S)) for call in calls)
        others = 20 - CALLS_MAX - 1
        assert errors.pop(TimeLimitExceeded) == 1
        assert errors == ({type(None): 19} if keys else {type(None): CALLS_MAX, OutcomeUnknown: others})


def test_a_signal_handler_can_enqueue_while_its_thread_does(cqueue_queue: LocalQueue, held: Held) -> None:
    """Its job does not wait for the batch that the interrupted call has to send."""
    handled: list[int] = []

    def handle() -> None:
        handled.append(client.enqueue("from the handler").id)
        held.may_go.set()

    with Client(cqueue_queue.address) as client, ThreadPoolExecutor(CALLS_MAX) as threads:
        wire = Wire(client, lambda request: None if b"handler" in (request.body or b"") else held.answer(request))
        calls = [threads.submit(client.enqueue) for _ in range(CALLS_MAX)]
        while len(wire.sent) < CALLS_MAX:
            time.sleep(0.001)
        with interrupting(client, 1, handle):
            added = client.enqueue("interrupted")
        assert len({added.id, *handled, *(call.result(DEADLINE_S).id for call in calls)}) == CALLS_MAX + 2


def test_an_interrupted_thread_that_waits_leaves_its_batch(cqueue_queue: LocalQueue, held: Held) -> None:
    """Its job is not added. The others do not notice."""

    def press_ctrl_c() -> None:
        raise KeyboardInterrupt

    with Client(cqueue_queue.address) as client, ThreadPoolExecutor(20) as threads:
        Wire(client, held.answer)
        calls = [threads.submit(client.enqueue, number) for number in range(20)]
        wait_for_batch(client, 20 - CALLS_MAX)
        with interrupting(client, 21 - CALLS_MAX, press_ctrl_c), pytest.raises(KeyboardInterrupt):
            client.enqueue("interrupted")
        held.may_go.set()
        assert len({call.result(DEADLINE_S).id for call in calls}) == 20
        assert {job.payload for job in client.iter_jobs()} == set(range(20))


class UnreliableNode:
    """Adds jobs and remembers keys like a node. It loses requests and answers, and interrupts threads."""

    def __init__(self, seed: int) -> None:
        self.payloads: list[str] = []
        self._answers: dict[str, Response] = {}
        self._random = Random(seed)  # noqa: S311 - to repeat a failed run
        self._lock = threading.Lock()

    def answer(self, request: Send) -> SendOutcome:
        """See `Wire`."""
        time.sleep(0.0005)
        with self._lock:
            fate = self._random.randrange(20)
            if fate == 0:
                return NotSent("connection refused")
            reply = self._add(request) if fate != 1 else Lost("connection reset")
        if fate == 2:
            return Lost("connection reset")
        if fate == 3:
            raise KeyboardInterrupt
        return reply

    def _add(self, request: Send) -> Response:
        key = request.headers["Idempotency-Key"]
        if key not in self._answers:
            body = json.loads(request.body or b"")
            payloads = [job["payload"] for job in (body if isinstance(body, list) else [body])]
            if any("wrong" in payload for payload in payloads):
                return Response(422, {}, b'{"detail":"it is wrong","code":"invalid_field"}')
            first = len(self.payloads)
            self.payloads += payloads
            ids = list(range(first, len(self.payloads)))
            self._answers[key] = Response(
                201, {}, json.dumps({"ids": ids} if isinstance(body, list) else {"id": first}).encode()
            )
        return self._answers[key]


@pytest.mark.parametrize("seed", range(3))
def test_each_job_is_added_once_despite_failures(seed: int) -> None:
    """Except those that are refused. Of an interrupted call, the job is added at most once."""
    node = UnreliableNode(seed)

    def enqueue(thread: int) -> None:
        for number in range(20):
            payload = f"{thread}/{number}{'' if number % 7 else ' wrong'}"
            try:
                added = client.enqueue(payload)
            except Refused:
                assert "wrong" in payload
            except KeyboardInterrupt, OutcomeUnknown:  # A refusal after a lost request leaves the outcome unknown.
                interrupted.append(payload)
            else:
                assert node.payloads[added.id] == payload
                acknowledged.append(payload)

    acknowledged: list[str] = []
    interrupted: list[str] = []
    with Client("a:1,b:1,c:1") as client, ThreadPoolExecutor(32) as threads:
        wire = Wire(client, node.answer)
        list(threads.map(enqueue, range(32)))
    assert len(wire.batches) > 10
    assert max(Counter(node.payloads).values()) == 1
    assert set(acknowledged) <= set(node.payloads) <= {*acknowledged, *interrupted}
    assert len(acknowledged) + len(interrupted) >= 32 * 17
