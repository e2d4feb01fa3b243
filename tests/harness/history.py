"""Clients of real nodes, which record their requests and the answers for the simulator's checkers.

Like the simulated clients, they put a number into each operation, so that it can be found in the log: an enqueue into
the payload, a dequeue into the consumer's name, a conclude into the result. Some operations have an Idempotency-Key;
those are repeated at any node until they are answered. Times are from CLOCK_MONOTONIC, which all processes of a
machine share. Answers are recorded as JSON bytes, and `told` returns the expected ones.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import sha256
from itertools import count
from typing import Any, Final

from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, Enqueue, Idempotent, NewJob, Operation
from cqueue.server.core.types.queries import GetJob, GetStats, Query
from cqueue.server.core.types.results import Dequeued, Enqueued, Found, Refusal, Result, Settled, Stats
from cqueue.server.node import ipc
from cqueue.server.web.schemas import enqueue, job
from tests.harness.client import Answer, Client, NoAnswer, NotSent
from tests.harness.served import Mortal
from tests.support import eventually
from tools.simulation.workload import Request as Asked
from tools.simulation.workload import encode

THINK_S: Final = 0.01
PATIENCE_S: Final = 5.0
"""Longer than a node takes to give up with `request_timeout_s` 2, and than the longest wait on top of it."""
END_S: Final = 60.0
_CLIENTS: Final = 9
_QUERIES: Final = 0.1
_KEYED: Final = 0.4


@dataclass(frozen=True, slots=True)
class Call:
    """An operation or query, and its HTTP request."""

    number: int
    what: Operation | Query
    method: str
    path: str
    body: Any
    headers: dict[str, str]


class Clients:
    """Clients that enqueue, dequeue, conclude and query, each mostly at its home node.

    history: all requests since the clients were last started. surprises: invalid answers, and exceptions.
    think_s: the average time between two requests of a client.
    """

    def __init__(self, nodes: Sequence[Mortal], chance: random.Random, think_s: float = THINK_S) -> None:
        self.history: list[Asked] = []
        self.surprises: list[str] = []
        self._chance = chance
        self._think_s = think_s
        self._numbers = count(1)
        self._held: list[tuple[int, int]] = []
        self._stopped = threading.Event()
        self._names = [node.name for node in nodes]
        self._nodes = [Client(node.host, node.port, patience_s=PATIENCE_S) for node in nodes]

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the clients during the `with` statement; afterwards they have stopped, and can be started again."""
        self._stopped.clear()
        self.history = []
        threads = [threading.Thread(target=self._run, args=(number,)) for number in range(_CLIENTS)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stopped.set()
            for thread in threads:
                thread.join(END_S)
            for node in self._nodes:
                node.close()
        assert not any(thread.is_alive() for thread in threads), "a client did not come to rest"

    def wait_answered(self, nodes: Iterable[str], count: int) -> None:
        """Wait until each of these nodes has answered `count` new requests."""
        since = len(self.history)
        wanted = dict.fromkeys(nodes, count)

        def answered() -> bool:
            done = Counter(asked.node for asked in self.history[since:] if asked.outcome == ipc.RESULT)
            return bool(self.surprises) or all(done[node] >= wanted[node] for node in wanted)

        eventually(answered, within_s=END_S)

    def _run(self, number: int) -> None:
        home = number % len(self._nodes)
        try:
            while not self._stopped.wait(self._chance.expovariate(1 / self._think_s)):
                call = self._choose()
                while self._is_open(self._ask(self._node(home), call), call) and not self._stopped.wait(THINK_S):
                    pass
        except BaseException as surprise:  # noqa: BLE001 - the test reports it
            self.surprises.append(f"a client ended: {surprise!r}")

    def _node(self, home: int) -> int:
        return home if self._chance.random() < 0.7 else self._chance.randrange(len(self._nodes))

    def _is_open(self, asked: Asked, call: Call) -> bool:
        """Whether to repeat the request: an idempotency key makes that safe."""
        return asked.outcome != ipc.RESULT and isinstance(call.what, Idempotent)

    def _ask(self, node: int, call: Call) -> Asked:
        asked = Asked(call.number, self._names[node], call.what, time.monotonic())
        self.history.append(asked)
        try:
            answer = self._nodes[node].ask(call.method, call.path, call.body, call.headers)
        except NotSent:
            asked.answered_s, asked.outcome = time.monotonic(), ipc.UNAVAILABLE
        except NoAnswer:
            pass
        else:
            asked.answered_s = time.monotonic()
            self._hear(asked, answer)
        return asked

    def _hear(self, asked: Asked, answer: Answer) -> None:
        if answer.did_nothing:
            asked.outcome = ipc.UNAVAILABLE
        elif answer.is_unknown:
            asked.outcome = ipc.UNKNOWN
        elif answer.status >= 500:
            self.surprises.append(f"operation {asked.number} was answered {answer}")
        else:
            asked.outcome, asked.index = ipc.RESULT, int(answer.headers["x-cqueue-index"])
            asked.body = answer.body["code"].encode() if answer.status >= 400 else answer.data.removesuffix(b"\n")
            self._learn(asked.what, answer)

    def _learn(self, what: Operation | Query, answer: Answer) -> None:
        operation = what.operation if isinstance(what, Idempotent) else what
        if isinstance(operation, Dequeue) and answer.status == 200:
            for held in answer.body["jobs"] if operation.count > 1 else [answer.body]:
                self._held.append((held["id"], held["lease_token"]))

    # -- requests ------------------------------------------------------------------------------

    def _choose(self) -> Call:
        number, chance = next(self._numbers), self._chance
        if chance.random() < _QUERIES:
            if chance.random() < 0.5:
                return Call(number, GetStats(), "GET", "/jobs/stats", None, {})
            job_id = chance.randint(1, max(1, number // 3))
            return Call(number, GetJob(job_id), "GET", f"/jobs/{job_id}", None, {})
        call = self._operation(number)
        if chance.random() > _KEYED or isinstance(call.what, GetJob | GetStats | Idempotent):
            return call
        what = Idempotent(str(number), sha256(encode(call.what)).digest(), call.what)
        headers = {**call.headers, "Idempotency-Key": f'"{number}"'}
        return Call(number, what, call.method, call.path, call.body, headers)

    def _operation(self, number: int) -> Call:
        chance = self._chance
        draw = chance.random()
        if draw < 0.4:
            kinds = [chance.choice(("A", "A", "TIME_CRITICAL")) for _ in range(chance.choice((1, 1, 3)))]
            jobs = [{"type": kind, "payload": number} for kind in kinds]
            what = Enqueue([NewJob(kind, str(number).encode()) for kind in kinds])
            return Call(number, what, "PUT", "/jobs/enqueue", jobs if len(jobs) > 1 else jobs[0], {})
        if draw < 0.7:
            return self._dequeue(number)
        try:
            job_id, token = self._held.pop(chance.randrange(len(self._held)))
        except ValueError, IndexError:  # no job is held, or another thread has taken it
            return self._dequeue(number)
        body = {"result": number, **({"lease_token": token} if chance.random() < 0.7 else {})}
        conclusion = Conclusion(job_id, body.get("lease_token"), str(number).encode())
        return Call(number, Conclude([conclusion]), "POST", f"/jobs/{job_id}/conclude", body, {})

    def _dequeue(self, number: int) -> Call:
        chance = self._chance
        jobs, lease_s = chance.choice((1, 1, 2)), chance.choice((1, 3, 300))
        body = {"lease_seconds": lease_s, "wait": chance.choice((0, 0, 0.5)), **({"count": jobs} if jobs > 1 else {})}
        what = Dequeue(jobs, lease_s * 1000, str(number))
        return Call(number, what, "POST", "/jobs/dequeue", body, {"Consumer-Id": str(number)})


def told(what: Operation | Query, result: Result) -> bytes:  # noqa: PLR0911 - one for each kind of result
    """The expected answer to `what` if it had this result: the JSON, or the code of a refusal."""
    operation = what.operation if isinstance(what, Idempotent) else what
    if isinstance(result, Settled):
        outcome = result.outcomes[0]
        return outcome.code.encode() if isinstance(outcome, Refusal) else job.job_json(_shown(result.job))
    if isinstance(result, Refusal):
        return result.code.encode()
    if isinstance(result, Enqueued):
        return enqueue.answer(result, many=len(result.ids) > 1)[1]
    if isinstance(result, Dequeued) and isinstance(operation, Dequeue) and operation.count > 1:
        return job.jobs_json(result.jobs)
    if isinstance(result, Dequeued):
        return job.job_json(result.jobs[0]) if result.jobs else b""
    if isinstance(result, Stats):
        return job.stats_json(result)
    return job.found_json(_shown(result.job if isinstance(result, Found) else None))


def _shown(shown: Job | None) -> Job:
    assert shown is not None, "nothing else is asked, and no job is forgotten so soon"
    return shown
