"""Answers a dequeue whose queues have jobs in several clusters.

The clusters are asked one after the other, by the order or the weights of the queues. If none has a job, the request
waits at all of them. A cluster that does not answer in time is skipped, and jobs that it hands out too late are
released. A request that is repeated with its `Idempotency-Key` gets the same jobs again.
"""

import time
from collections.abc import Callable, Iterable
from hashlib import sha256
from itertools import groupby
from operator import itemgetter
from typing import Any, Final
from zlib import crc32

import gevent
import msgspec
from msgspec import Raw, Struct

from cqueue.errors import Unavailable
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.web.clusters.forwarder import ANSWER_S_MAX, Forwarder, give_back
from cqueue.server.web.clusters.links import FORWARDED, REPEATED
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.connection import CLIENT, RemoteClient, client_of
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer
from cqueue.server.web.schemas import check_in, dequeue
from cqueue.server.web.schemas.parameters import KEY

SINCE: Final = "cqueue.since"
"""Key in the WSGI environment for the time at which a dequeue began to wait. It is set when the wait is interrupted."""
ANSWER_S_MIN: Final = 1.0
"""A cluster gets at least this many seconds to say whether it has a job, even if the dequeue's wait is shorter."""
WAIT_S_MAX: Final = 60.0
GRACE_S: Final = 0.5
"""Seconds beyond the end of its wait that a dequeue still waits for a cluster that has not answered."""
AGAIN_S: Final = 0.5
"""Seconds before a waiting dequeue asks a cluster again."""

_OF_EACH: Final = frozenset(("queue", "queues", "wait", "count"))
"""The fields of a dequeue's body that are set separately for each cluster."""
_NO_QUEUE: Final = b'{"__type":"com.amazonaws.sqs#QueueDoesNotExist"'


_decode_many: Final = msgspec.json.Decoder(dict[str, list[Raw]]).decode
_decode_fields: Final = msgspec.json.Decoder(dict[str, Raw]).decode
NULL: Final = Raw(b"null")


def decode_fields(data: bytes) -> dict[str, Raw]:
    """The fields of a body, in any spelling that its route has accepted."""
    return request_body.decode(_decode_fields, data)


class Receiving(Struct):
    """A consumer's dequeue, in a form that can be split into requests to several clusters.

    operation: gives the queues, their weights and the count. With a count of 1, the first answer with jobs is enough.
    body_for: builds the request body for one cluster from its queues, the seconds to wait, and the most jobs to take.
    wait_s: how long to wait for a job, or None for the queue's default wait.
    key: the request's `Idempotency-Key`, or None if it has none.
    """

    operation: Dequeue
    body_for: Callable[[Iterable[str], float | None, int], Any]
    wait_s: float | None
    key: bytes | None = None


def jobs_in(answer: Answer) -> list[Raw]:
    """The jobs in the answer to a dequeue with `count`."""
    return _decode_many(answer.read())["jobs"]


def is_empty(answer: Answer) -> bool:
    """Whether the answer to a dequeue has no job. SQS's error that the cluster lacks the queue counts as empty, too."""
    return answer.status.startswith("204") or answer.body.startswith((b'{"jobs":[]', b"{}", _NO_QUEUE))


def answer_dequeue(forwarder: Forwarder, environ: Environ) -> Answer:
    """Answer `POST /jobs/dequeue` with jobs of several clusters; see `receive_jobs`."""
    # Each part names only some of the queues, which a cluster must not take for all queues of a worker.
    environ.pop(check_in.LOAD, None)
    data = environ[BODY] or b"{}"
    operation, _, is_many, wait_ms, headers = dequeue.read(environ, data)
    rest = {name: value for name, value in decode_fields(data).items() if name not in _OF_EACH}
    weights = operation.weights and dict(zip(operation.queues, operation.weights, strict=True))

    def body_for(queues: Iterable[str], wait_s: float | None, count: int) -> dict[str, Any]:
        body = rest | {"queues": {queue: weights[queue] for queue in queues} if weights else list(queues)}
        return body | ({} if wait_s is None else {"wait": round(wait_s, 3)}) | ({"count": count} if is_many else {})

    wanted = Receiving(operation, body_for, None if wait_ms is None else wait_ms / 1000)
    if KEY in environ:
        wanted.key, wanted.wait_s = environ[KEY].encode(), wanted.wait_s or 0
        if found := _repeated(forwarder, environ, wanted, data):
            return _joined(found)
    answer = receive_jobs(forwarder, environ, wanted)
    answer.add_headers(headers)
    return answer


def _repeated(forwarder: Forwarder, environ: Environ, wanted: Receiving, data: bytes) -> list[Answer]:
    """Fetch the answers with jobs that clusters stored under this dequeue's `Idempotency-Key`, without taking new jobs.

    The earlier request may have gone to one cluster as a whole, or in parts to several. The list is empty if it got no
    jobs.
    """
    environ = environ | {FORWARDED: REPEATED}
    clusters = tuple(forwarder.clusters.by_name)
    for cluster in clusters:
        answer = forwarder.ask_soon(cluster, environ, Raw(data))
        if answer is not None and not is_empty(answer):
            return [answer]
    return _take(forwarder, environ, wanted, lambda _queue: clusters)[0]


def _parts(
    operation: Dequeue, holders: Callable[[str], Iterable[str]], turn: int, *, is_keyed: bool
) -> list[tuple[str, list[str], int]]:
    """Plan a dequeue as a list of (cluster, queues, most jobs to take), to be requested in that order.

    Without weights the list follows the order of the queues. With weights each cluster is asked for its share first,
    and then for the jobs that are still missing.

    holders: returns the clusters that have jobs of a queue.
    turn: a number that differs between requests, and varies how the shares are rounded.
    is_keyed: the dequeue has an idempotency key, so no cluster may be asked twice for the same queues.
    """
    places = [(cluster, queue) for queue in operation.queues for cluster in holders(queue)]
    if operation.weights is None:
        runs = [list(run) for _, run in groupby(places, None if is_keyed else itemgetter(0))]
        return [(run[0][0], [queue for _, queue in run], operation.count) for run in runs]
    from cqueue.server.core.handlers.dequeue import shares  # noqa: PLC0415 - few web processes need it

    queues: dict[str, list[str]] = {}
    for cluster, queue in places:
        queues.setdefault(cluster, []).append(queue)
    sums = dict.fromkeys(queues, 0)
    for queue, weight in zip(operation.queues, operation.weights, strict=True):
        sums[next(iter(holders(queue)))] += weight
    parts = dict(zip(queues, shares(list(sums.values()), operation.count, turn), strict=True))
    rest = [
        (cluster, queues[cluster], operation.count) for cluster in sorted(parts, key=parts.__getitem__, reverse=True)
    ]
    if is_keyed:
        return rest
    return [(cluster, queues[cluster], part) for cluster, part in parts.items() if part] + rest


def receive_jobs(forwarder: Forwarder, environ: Environ, wanted: Receiving) -> Answer:
    """Ask the clusters for jobs one after the other. If none has a job, wait at all of them for the first job.

    Raises:
        Unavailable: none of the clusters can answer.
    """
    begun_s = environ.get(SINCE, time.monotonic())
    while True:
        recalls = forwarder.recalls
        found, empty = _take(forwarder, environ, wanted, forwarder.queues.holders)
        if found:
            return _joined(found)
        if empty is None:
            raise Unavailable("none of the clusters that serve these queues is available", code="not_ready")
        left_s = None if wanted.wait_s is None else begun_s + wanted.wait_s - time.monotonic()
        if left_s is not None and left_s <= 0:
            return empty
        if wanted.key is not None:  # poll: parallel waits release surplus jobs, which a key does not allow
            gevent.sleep(min(left_s or 0, AGAIN_S))
            continue
        late = _wait(forwarder, environ, wanted, left_s)
        if late is not None or recalls == forwarder.recalls or not client_of(environ).is_there():
            return late or empty


def _take(
    forwarder: Forwarder, environ: Environ, wanted: Receiving, holders: Callable[[str], Iterable[str]]
) -> tuple[list[Answer], Answer | None]:
    """Ask clusters for jobs, without waiting, until there are enough. Return (answers with jobs, an empty answer).

    The empty answer is None if no cluster gave one. If a cluster refuses the request, that refusal is returned,
    unless other clusters have handed out jobs already: those are leased, and have to reach the consumer.
    """
    found: list[Answer] = []
    empty: Answer | None = None
    key, count = wanted.key, wanted.operation.count
    within_s = min(max(wanted.wait_s or ANSWER_S_MAX, ANSWER_S_MIN), ANSWER_S_MAX)
    turn = next(forwarder.turns) if key is None else crc32(key)
    for cluster, queues, most in _parts(wanted.operation, holders, turn, is_keyed=key is not None):
        if count <= 0:
            break
        asked = environ
        if key is not None:  # derive a key for this part that does not depend on which clusters have jobs now
            asked = environ | {KEY: sha256(b"%b %b" % (key, " ".join([cluster, *queues]).encode())).hexdigest()}
        answer = forwarder.ask_soon(cluster, asked, wanted.body_for(queues, 0, min(count, most)), within_s)
        if answer is None or is_empty(answer):
            empty = answer or empty
            continue
        if not answer.status.startswith("200"):
            return found or [answer], None
        found.append(answer)
        count -= 1 if count == 1 else len(jobs_in(answer))
    return found, empty


def _joined(answers: list[Answer]) -> Answer:
    """Merge the dequeue answers of several clusters into one list of jobs. A single answer is returned unchanged."""
    if len(answers) == 1:
        return answers[0]
    jobs = [job for answer in answers for job in jobs_in(answer)]

    def release() -> None:
        for answer in answers:
            if answer.on_lost is not None:
                answer.on_lost()

    return Answer(200, msgspec.json.encode({"jobs": jobs}), on_lost=release)


def _wait(forwarder: Forwarder, environ: Environ, wanted: Receiving, left_s: float | None) -> Answer | None:
    """Wait at all clusters of the queues at once, and return the first answer that is not empty, or None.

    Once one cluster's wait has ended, the other clusters get only `GRACE_S` more. Jobs in later answers are released.
    """
    queues = wanted.operation.queues
    body = wanted.body_for(queues, left_s, wanted.operation.count)
    clients: list[RemoteClient] = []

    def end() -> None:
        for client in clients:
            client.leave()

    def answer_at(cluster: str) -> Answer | None:
        clients.append(client := RemoteClient())
        client.wanted = queues
        answer = None
        while answer is None and client.is_there():
            answer = forwarder.ask_or_none(cluster, environ | {CLIENT: client}, body)
            gevent.sleep(AGAIN_S if answer is None else 0)
        return answer

    asked = {gevent.spawn(answer_at, cluster) for cluster in forwarder.queues.holders(*queues)}
    watcher = client_of(environ).watch(end)
    until_s = time.monotonic() + (WAIT_S_MAX if left_s is None else left_s) + GRACE_S
    try:
        while ready := gevent.wait(asked, max(until_s - time.monotonic(), 0), 1):
            asked.difference_update(ready)
            for each in ready:
                if each.value is not None and not is_empty(each.value):
                    answer: Answer = each.value
                    return answer
            until_s = min(until_s, time.monotonic() + GRACE_S)
        return None
    finally:
        end()
        for each in asked:
            each.link_value(give_back)
        if watcher is not None:
            watcher.close()
