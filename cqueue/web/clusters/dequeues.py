"""Hands out jobs of several clusters in one request: by order or weight, once for an `Idempotency-Key`, after a wait.

Clusters are asked one after the other, then the request waits at all of them. One that is silent is left out, and what
it hands out too late is given back.
"""

from __future__ import annotations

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

from cqueue.core.operations import Dequeue
from cqueue.errors import Unavailable
from cqueue.web.clusters.forwarder import ANSWER_S_MAX, Forwarder, give_back
from cqueue.web.clusters.links import FORWARDED, REPEATED
from cqueue.web.http import Environ
from cqueue.web.http.connection import CLIENT, RemoteClient, client_of
from cqueue.web.http.request_body import BODY
from cqueue.web.http.response import Answer
from cqueue.web.schemas import dequeue
from cqueue.web.schemas.parameters import KEY

SINCE: Final = "cqueue.since"
"""Key in the WSGI environment for the time since which a dequeue waits, once its wait was interrupted."""
ANSWER_S_MIN: Final = 1.0
"""How long a cluster may take at least to say whether it has a job."""
WAIT_S_MAX: Final = 60.0
GRACE_S: Final = 0.5
"""How much longer than its wait a request waits for a silent cluster."""
AGAIN_S: Final = 0.5
"""Pause before a request that waits asks a cluster again that could not answer."""

_OF_EACH: Final = frozenset(("queue", "queues", "wait", "count"))
"""Fields of a dequeue that each cluster gets with other values."""
_NO_QUEUE: Final = b'{"__type":"com.amazonaws.sqs#QueueDoesNotExist"'


_decode_many: Final = msgspec.json.Decoder(dict[str, list[Raw]]).decode
decode_fields: Final = msgspec.json.Decoder(dict[str, Raw]).decode


class Receiving(Struct):
    """What a consumer wants.

    operation: for its queues, their weights, and how many jobs; 1: the first answer that has some is enough. body_for:
    makes the request for some of these queues, which waits for so many seconds, for up to so many jobs. wait_s: how
    long; None: as the queue says. key: the `Idempotency-Key`; None: there is none.
    """

    operation: Dequeue
    body_for: Callable[[Iterable[str], float | None, int], Any]
    wait_s: float | None
    key: bytes | None = None


def jobs_in(answer: Answer) -> list[Raw]:
    """The jobs in the answer to a dequeue with `count`."""
    return _decode_many(answer.body)["jobs"]


def is_empty(answer: Answer) -> bool:
    """Whether a dequeue found no job. One of SQS also fails if the cluster does not have the queue."""
    return answer.status.startswith("204") or answer.body.startswith((b'{"jobs":[]', b"{}", _NO_QUEUE))


def answer_dequeue(forwarder: Forwarder, environ: Environ) -> Answer:
    """Answer `POST /jobs/dequeue` with jobs of several clusters; see `receive_jobs`."""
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
    """The answers that clusters gave under the key of a request: to all of it, or to its parts."""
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
    """Which cluster is asked for jobs of which queues, and for how many, one after the other.

    That is the order of the queues. With weights each cluster gives its share first, and then what is missing.
    is_keyed: no two parts are about the same queues of a cluster.
    """
    places = [(cluster, queue) for queue in operation.queues for cluster in holders(queue)]
    if operation.weights is None:
        runs = groupby(places, None if is_keyed else itemgetter(0))
        return [(run[0][0], [queue for _, queue in run], operation.count) for _, each in runs if (run := list(each))]
    from cqueue.core.handlers.dequeue import shares  # noqa: PLC0415 - few web processes need it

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
    return rest if is_keyed else [(cluster, queues[cluster], part) for cluster, part in parts.items() if part] + rest


def receive_jobs(forwarder: Forwarder, environ: Environ, wanted: Receiving) -> Answer:
    """Ask clusters for jobs, one after the other; then wait at all.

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
            raise Unavailable("none of the clusters with these queues can answer", code="not_ready")
        left_s = None if wanted.wait_s is None else begun_s + wanted.wait_s - time.monotonic()
        if left_s is not None and left_s <= 0:
            return empty
        if wanted.key is not None:  # a job under a key cannot be given back, as those of several waits have to be
            gevent.sleep(min(left_s or 0, AGAIN_S))
            continue
        late = _wait(forwarder, environ, wanted, left_s)
        if late is not None or recalls == forwarder.recalls or not client_of(environ).is_there():
            return late or empty


def _take(
    forwarder: Forwarder, environ: Environ, wanted: Receiving, holders: Callable[[str], Iterable[str]]
) -> tuple[list[Answer], Answer | None]:
    """Ask clusters until there are enough jobs. The answers that have some, and one that has none.

    A cluster that refuses the request gives the only answer.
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
        if key is not None:  # that of the part does not depend on which clusters have jobs at the moment
            asked = environ | {KEY: sha256(b"%b %b" % (key, " ".join([cluster, *queues]).encode())).hexdigest()}
        answer = forwarder.ask_soon(cluster, asked, wanted.body_for(queues, 0, min(count, most)), within_s)
        if answer is None or is_empty(answer):
            empty = answer or empty
            continue
        if not answer.status.startswith("200"):
            return [answer], None
        found.append(answer)
        count -= 1 if count == 1 else len(jobs_in(answer))
    return found, empty


def _joined(answers: list[Answer]) -> Answer:
    """One answer with the jobs of all. If there are several, each is a list."""
    if len(answers) == 1:
        return answers[0]
    jobs = [job for answer in answers for job in jobs_in(answer)]

    def release() -> None:
        for answer in answers:
            if answer.on_lost is not None:
                answer.on_lost()

    return Answer(200, msgspec.json.encode({"jobs": jobs}), on_lost=release)


def _wait(forwarder: Forwarder, environ: Environ, wanted: Receiving, left_s: float | None) -> Answer | None:
    """Wait at several clusters for the first job; None: there is none.

    The wait is over when a cluster says so: silent ones get only a short time more.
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
