"""Clients get past one silent or misconfigured node. both_languages/one_bad_node.yaml has cases for Node.js, too.

No test measures time. With an `answer_s` of an hour, a client that waits for the silent node never gets on.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import permutations, product
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from cqueue import AsyncClient, Client, testing
from cqueue.client.requests import jobs, queues
from cqueue.client.requests.request import Request
from cqueue.client.transport import async_connections, blocking_http, connections, hedging
from cqueue.client.transport.hedging import Race
from cqueue.client.transport.sends import HEDGE_S, HEDGE_UPLOAD_S, UPLOAD_BYTES_MIN, Response, Send
from tests.client.both_languages.lossy import LossyServer
from tests.client.traced import with_features
from tests.client.transport.driven_policy import ADDED, BROKEN, GONE, NO_LEADER, Drive, problem
from tests.harness.fixtures import StartCluster
from tests.harness.patches import patch
from tests.server.raft.authority import Authority
from tests.support import eventually

__all__ = ["with_features"]

HOUR_S = 3_600
both_clients = pytest.mark.parametrize("kind", [Client, AsyncClient])


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The clock of races, which a test moves by `now_s`."""
    held = SimpleNamespace(now_s=0.0, monotonic=lambda: held.now_s)
    monkeypatch.setattr(hedging, "time", held)
    return held


@pytest.fixture
def node() -> Iterator[str]:
    """The URL of a healthy node."""
    with testing.queue() as q:
        yield q.url_of("")


def first_send(call: Request[Any]) -> Send:
    """What a client of three nodes sends first."""
    return next(Drive().policy.attempts(call))


def proxy_of(node: str, cleanup: ExitStack, tls: ssl.SSLContext | None = None) -> LossyServer:
    """A server in front of the node."""
    proxy = LossyServer(node, tls=tls)
    cleanup.callback(proxy.server_close)
    cleanup.callback(proxy.shutdown)
    return proxy


def enqueue_with(client: Client | AsyncClient) -> int:
    """Add a job, and return its id."""
    if isinstance(client, AsyncClient):
        return asyncio.run(client.enqueue()).id
    with client:
        return client.enqueue().id


def first_of(client: Client | AsyncClient, method: str, **options: Any) -> Any:
    """The first item of `events`, `output` or `stream`."""
    items = getattr(client, method)(**options)

    async def read() -> Any:
        if method != "stream":
            return await anext(items)
        async with items:
            return await anext(items)

    if isinstance(client, AsyncClient):
        return asyncio.run(read())
    with client, ExitStack() as stack:
        return next(stack.enter_context(items) if method == "stream" else items)


@pytest.mark.parametrize(
    ("call", "mode", "has_key"),
    [
        (jobs.enqueue(), "copy", True),
        (jobs.conclude(1, lease_token=1), "copy", False),
        (jobs.extend(1, lease_token=1), "copy", True),
        (jobs.progress_many([{"id": 1, "lease_token": 1}]), "copy", True),
        (jobs.cancel(1), "copy", True),
        (jobs.dequeue(), "leave", False),
        (jobs.dequeue(key="mine"), "leave", True),
        (jobs.fail_and_next(1, lease_token=1), "leave", True),
        (jobs.result(1), "leave", False),
        (jobs.cancel_where(queue="mail"), "check first", False),
        (queues.pause_queue("mail"), "copy", True),
        (queues.configure_queue("conclude"), "copy", True),
    ],
)
def test_only_a_request_that_is_harmless_later_is_copied(call: Request[Any], mode: str, *, has_key: bool) -> None:
    """A late cancel would undo a redrive, and a late pause a resume."""
    sent = first_send(call)
    assert (sent.watch.mode, "Idempotency-Key" in sent.headers) == (mode, has_key)


@pytest.mark.parametrize(("key", "index", "wins"), [(None, "7", True), (None, None, False), ("mine", "7", False)])
def test_the_refusal_of_a_copy_wins_only_if_the_cluster_has_stored_it(key, index, wins, clock) -> None:
    sent = first_send(queues.delete_queue("mail", key=key))
    race = Race(sent, sent.watch)
    clock.now_s += HEDGE_S
    refusal = problem(409, "queue_not_empty", **({"x_cqueue_index": index} if index else {}))
    race.ended(race.next_request(), refusal)
    assert race.outcome == (refusal if wins else None)


def test_a_race_says_that_nothing_was_done_only_if_no_node_may_have_done_it(clock: SimpleNamespace) -> None:
    """For all outcomes at three nodes, in each order. None stands for a node that stays silent."""
    not_done = GONE, NO_LEADER, problem(401, "invalid_token")
    for replies, order in product(product([ADDED, BROKEN, None, *not_done], repeat=3), permutations(range(3))):
        patch(hedging, shared=hedging.Shared())
        sent = [first_send(jobs.enqueue())]
        race = Race(sent[0], sent[0].watch)
        for _ in range(2):
            clock.now_s += HEDGE_S
            sent.append(race.next_request())
        assert len({each.node for each in sent}) == 3
        for at in order:
            if replies[at] is not None:
                race.ended(sent[at], replies[at])
        clock.now_s += HEDGE_S
        race.next_request()
        assert (race.outcome in not_done) == all(reply in not_done for reply in replies)
        assert race.outcome is not None or replies[0] is None
        if ADDED in replies and BROKEN not in replies:
            winner = next(sent[at].node for at in order if replies[at] is ADDED)
            assert (race.outcome, sent[0].watch.policy.preferred) == (ADDED, winner)


def test_extra_requests_are_bounded_while_all_nodes_are_slow(clock: SimpleNamespace) -> None:
    """A thousand requests, each of a new client, wait for ten seconds after a long healthy time."""
    patch(hedging.shared, credit=hedging.shared.credit + 1_000_000)
    races = [Race(sent, sent.watch) for sent in [first_send(jobs.enqueue()) for _ in range(1_000)]]
    extras: Counter[str] = Counter()
    while clock.now_s < 10:
        clock.now_s += HEDGE_S
        extras.update(extra.target for race in races if (extra := race.next_request()))
    assert extras == {"/jobs/enqueue": hedging.COPIES_MAX, "/readyz": 5}


def test_a_request_takes_over_the_check_of_a_race_that_a_copy_has_won(clock: SimpleNamespace) -> None:
    """Otherwise it would stay at the silent node until the next check is allowed."""
    patch(hedging.shared, credit=hedging.REQUESTS_PER_COPY)
    sent = first_send(jobs.enqueue())
    first, second = Race(sent, sent.watch), Race(sent, sent.watch)
    clock.now_s += HEDGE_S
    copy = first.next_request()
    clock.now_s += HEDGE_S
    assert first.next_request().target == "/readyz"
    first.ended(copy, ADDED)
    assert second.next_request().target == "/readyz"


def test_an_upload_gets_no_copy_and_its_node_is_checked_only_when_it_stands_still(clock: SimpleNamespace) -> None:
    """While it makes progress, not even the failed check of another request ends it."""
    sent = first_send(jobs.enqueue("x" * UPLOAD_BYTES_MIN))
    race, unsent = Race(sent, sent.watch), SimpleNamespace(bytes=1_000)
    race.unsent_bytes = lambda: unsent.bytes
    for _ in range(100):
        for moved_bytes in (1, 0):
            clock.now_s += race.wait_s
            hedging.shared.failed_s[sent.node] = clock.now_s - moved_bytes
            unsent.bytes -= moved_bytes
            assert (race.next_request(), race.outcome) == (None, None)
    hedging.shared.failed_s.clear()
    clock.now_s += HEDGE_UPLOAD_S
    assert race.next_request().target == "/readyz"


@pytest.mark.parametrize(("unsent_bytes", "other_steps", "copied_s"), [(1, 0, 2.0), (1, 1, 4.5), (0, 0, 4.5)])
def test_an_upload_that_stands_still_gets_one_copy_on_a_new_connection(
    clock, unsent_bytes, other_steps, copied_s, monkeypatch
):
    """The copy comes later if other uploads use the link, or if the node may be at work on the request."""
    sent = first_send(jobs.enqueue("x" * UPLOAD_BYTES_MIN))
    race, copies_s = Race(sent, sent.watch), []
    race.unsent_bytes = lambda: unsent_bytes
    for _ in range(30):
        if (extra := race.next_request()) and extra.body:
            copies_s.append(clock.now_s)
        clock.now_s += 0.5
        monkeypatch.setattr(hedging.shared, "upload_steps", hedging.shared.upload_steps + other_steps)
    assert (copies_s, race.needs_new_connections) == ([copied_s], True)


def test_a_check_passes_if_no_other_node_is_ready() -> None:
    """During an election, waiting workers stay where they are."""
    sent = hedging.check_of("http://a", Drive().policy.waiting)
    race, not_ready = Race(sent, sent.watch), Response(503, {"retry-after": "1"}, b"")
    while sent is not None:
        race.ended(sent, not_ready)
        sent = race.next_request()
    assert (race.outcome, hedging.shared.failed_s) == (not_ready, {})


@both_clients
@pytest.mark.parametrize("phase", ["connect", "handshake"])
def test_a_new_client_gets_past_a_connection_that_never_opens(  # noqa: PLR0917 - fixtures
    kind: type, phase: str, node: str, cleanup: ExitStack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A listener with a full backlog drops packets, as a machine without power does."""
    for module in (connections, async_connections, blocking_http):
        monkeypatch.setattr(module, "CONNECT_S_MAX", HOUR_S)
    authority, tls = Authority(tmp_path), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    files = authority.given_files("127.0.0.1")
    tls.load_cert_chain(files.cert, files.key)
    address = cleanup.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0)).getsockname()
    if phase == "connect":
        cleanup.enter_context(socket.create_connection(address))
    urls = f"https://127.0.0.1:{address[1]}", proxy_of(node, cleanup, tls).url
    client = kind(*urls, ca_file=str(authority.path), answer_s=HOUR_S)
    assert enqueue_with(client) == 1
    assert client.url_of("") == urls[1]


@both_clients
def test_a_single_address_gets_a_copy_on_a_new_connection(kind, node, cleanup, with_features):
    """A load balancer gives that connection to another node."""
    proxy = proxy_of(node, cleanup)
    proxy.refusals = [{"silent": True}]
    assert enqueue_with(with_features(kind)(proxy.url, answer_s=HOUR_S)) == 1
    assert len({request.headers["Idempotency-Key"] for request in proxy.requests}) == 1


@both_clients
def test_a_stream_gets_past_a_node_that_refuses_its_token(kind: type, node: str, cleanup: ExitStack) -> None:
    """That node has missed a reload of its tokens."""
    proxy = proxy_of(node, cleanup)
    proxy.refusals = [{"always": True, "status": 401, "json": {"code": "invalid_token", "detail": "unknown"}}]
    assert enqueue_with(Client(node)) == first_of(kind(proxy.url, node), "stream").id


def test_all_who_wait_leave_a_frozen_node_and_its_thaw_changes_nothing(start_cluster: StartCluster) -> None:
    """When the node continues, it carries out the enqueue, the cancel and the dequeues that were left with it."""
    cluster = start_cluster()
    leader = cluster.leader()
    frozen, other = cluster.others(leader)
    kinds = [Client, AsyncClient] * 3 + [Client] * 3
    clients = [kind(frozen.url, other.url, leader.url, answer_s=HOUR_S) for kind in kinds]
    producer, operator, consumer = clients[6:]
    with Client(leader.url) as direct, ThreadPoolExecutor(7) as threads:
        watched, redriven = direct.enqueue_many([{"queue": "other"}] * 2)
        waits = [threads.submit(consumer.dequeue, wait=60, lease_seconds=HOUR_S)]
        waits += [threads.submit(first_of, each, "stream", queue="pushed", credit=1) for each in clients[:2]]
        waits += [threads.submit(first_of, each, "events", queue="pushed", after="0.0") for each in clients[2:4]]
        waits += [threads.submit(first_of, each, "output", job=watched) for each in clients[4:6]]
        eventually(lambda: sum(each.call("GET", "/cluster").body["consumers_waiting"] for each in cluster.nodes) >= 3)
        frozen.pause()
        try:
            added = producer.enqueue()
            direct.redrive(operator.cancel(redriven))
            direct.enqueue_many([{"queue": "pushed"}] * 2)
            direct.cancel(watched)
            job, *_ = [each.result(60) for each in waits]
            later = direct.enqueue()
        finally:
            frozen.resume()
        frozen.wait_ready()
        assert enqueue_with(Client(frozen.url)) == later.id + 1
        assert (job.id, job.attempt, direct.conclude(job).status) == (added.id, 1, "CONCLUDED")
        assert direct.get(redriven).status == direct.get(later).status == "QUEUED"
