"""Which cluster answers a request, decided without any node."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import gevent
import msgspec
import pytest
from gevent.pool import Group

from cqueue.errors import OutcomeUnknown, Refused, Unavailable
from cqueue.server.core.types.id_ranges import first_id
from cqueue.server.core.types.jobs import DependsOn
from cqueue.server.core.types.operations import (
    Cancel,
    Changes,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    NewJob,
    Options,
    SetQueue,
    Update,
)
from cqueue.server.core.types.queries import GetJob, GetStats, ListJobs
from cqueue.server.node import clusters
from cqueue.server.node.config import load
from cqueue.server.web.clusters.dequeues import Receiving, _parts, receive_jobs
from cqueue.server.web.clusters.forwarder import HANDED, give_back
from cqueue.server.web.clusters.links import CHOSEN, FORWARDED, NodeLink, request_of
from cqueue.server.web.clusters.queues import News, mark_of
from cqueue.server.web.clusters.router import ForwardRequest, Router, clusters_of
from cqueue.server.web.http.connection import CLIENT, RemoteClient
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.link import ReplicaLink, WaitingClients

SOUTH = first_id(1)


class StandInLink:
    """A link to a replica that is never asked. stopped: the requests whose waits were ended."""

    def __init__(self) -> None:
        self.on_drain: set[Callable[[], None]] = set()
        self.draining = False
        self.stopped: list[int] = []
        self.stop = self.stopped.append
        self.clients = cast("WaitingClients", SimpleNamespace(waiting=lambda: self.waiting))
        self.waiting: list[tuple[int, Any, float]] = []


@pytest.fixture
def router(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Router]:
    """The router of a node of north. Queues `s-*` belong to south. Its greenlets would otherwise outlive the test."""
    greenlets = Group()
    monkeypatch.setattr(gevent, "spawn", greenlets.spawn)
    path = tmp_path / "clusters.toml"
    path.write_text(
        """
        [clusters]
        north = {number = 0, nodes = ["http://127.0.0.1:1"]}
        south = {number = 1, nodes = ["http://127.0.0.1:2"]}
        [queues]
        "s-*" = "south"
        "*" = "north"
        """,
        encoding="utf-8",
    )
    settings = load({"clusters": str(path), "cluster": "north"}, {})
    found = clusters.load(settings)
    assert found is not None
    yield Router(found, settings, cast("ReplicaLink", StandInLink()))
    greenlets.kill()


def environ(path: str = "/jobs", query: str = "", **more: Any) -> dict[str, Any]:
    """The WSGI environment of a request."""
    return {"REQUEST_METHOD": "POST", "PATH_INFO": path, "QUERY_STRING": query, CLIENT: RemoteClient(), **more}


def jobs(*queues: str) -> Enqueue:
    """An enqueue for these queues."""
    return Enqueue([NewJob("a", b"null", queue) for queue in queues])


@pytest.mark.parametrize(
    "request_",
    [
        jobs("mail"),
        Dequeue(1, queues=("mail", "news")),
        Conclude([Conclusion(5)]),
        GetJob(5),
        GetStats(),
        ListJobs(queue="mail"),
    ],
)
def test_a_request_about_this_cluster_stays_here(router: Router, request_: Any) -> None:
    """Also one that is about no queue or job."""
    router.check(environ(), request_)


@pytest.mark.parametrize(
    "request_",
    [
        jobs("s-mail"),
        Dequeue(1, queues=("s-mail",)),
        Dequeue(1, queues=("mail", "s-mail")),
        Conclude([Conclusion(SOUTH)]),
        Cancel([5, SOUTH]),
        GetJob(SOUTH),
        ListJobs(queue="s-mail"),
        ListJobs(dead_letter_source="s-mail"),
        ListJobs(queue="mail", after=SOUTH),
        SetQueue("mail", paused=True),
    ],
)
def test_a_request_about_another_cluster_is_forwarded(router: Router, request_: Any) -> None:
    """And a change of a queue, which may be in several."""
    with pytest.raises(ForwardRequest):
        router.check(environ(), request_)
    router.check(environ(**{FORWARDED: "1"}), request_)


def test_jobs_are_added_in_the_cluster_of_those_on_which_they_depend(router: Router) -> None:
    """With all others of their request, whatever their queues."""
    for parent, cluster in ((5, "north"), (SOUTH, "south")):
        dependent = NewJob("a", b"null", "mail", Options(depends_on=DependsOn((parent,), "cancel")))
        request = Enqueue([dependent, *jobs("mail", "s-mail").jobs])
        assert clusters_of(request, router.clusters) == [cluster]


def answer_with(router: Router, monkeypatch: pytest.MonkeyPatch, status_of: Callable[[str, str], int]) -> None:
    """Let the clusters answer with one job, and with the status for (cluster, method)."""

    def ask(cluster: str, asked: dict[str, Any], _body: Any = None) -> Answer:
        return Answer(status_of(cluster, asked["REQUEST_METHOD"]), b'{"jobs":[{"id":1}]}')

    monkeypatch.setattr(router, "ask", ask)


def test_an_error_of_a_cluster_is_not_taken_for_an_empty_answer(
    router: Router, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """South has jobs of the queue, but does not know the caller's token yet."""
    answer_with(router, monkeypatch, lambda cluster, _method: 401 if cluster == "south" else 200)
    router.queues.learn("south", "s", frozenset([mark_of("mail")]))
    with pytest.raises(Unavailable) as raised:
        router.ask_others(environ("/jobs/left"), ("mail",))
    assert str(raised.value) == wording
    with pytest.raises(Unavailable) as raised:
        router._set_queue("north", "/queues/mail", environ("/queues/mail/pause"))
    assert str(raised.value) == wording
    assert router.ask_others(environ("/jobs/left"), ("news",)) == []


def test_jobs_of_one_cluster_are_delivered_although_the_next_refuses(
    router: Router, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They are leased already."""
    answer_with(router, monkeypatch, lambda cluster, _method: 401 if cluster == "south" else 200)
    wanted = Receiving(Dequeue(5, queues=("mail", "s-mail")), lambda *_: {}, 0)
    assert receive_jobs(router, environ("/jobs/dequeue"), wanted).status.startswith("200")


def test_what_cannot_be_divided_is_refused(router: Router, wording) -> None:
    """The error names the clusters."""
    for request in (jobs("mail", "s-mail"), Update([5], Changes(queue="s-mail"))):
        with pytest.raises(Refused) as raised:
            router.check(environ(), request)
        assert str(raised.value).replace("south, north", "north, south") == wording


def test_a_chosen_cluster_refuses_jobs_that_belong_to_another(router: Router, wording) -> None:
    """New ones and those with ids; but it shows what it has of any queue."""
    chosen = environ(**{FORWARDED: CHOSEN})
    for request in (jobs("s-mail"), GetJob(SOUTH), Update([5], Changes(queue="s-mail"))):
        with pytest.raises(Refused) as raised:
            router.check(chosen, request)
        assert str(raised.value) == wording
    router.check(chosen, ListJobs(queue="s-mail"))


@pytest.mark.parametrize(
    ("path", "query", "cluster", "left"),
    [
        ("/queues", "cluster=south", "south", ""),
        ("/queues", "limit=1&cluster=south&cursor=a%2Bb", "south", "limit=1&cursor=a%2Bb"),
        ("/queues", "limit=1", None, "limit=1"),
        ("/jobs/5", "cluster=south&wait=1", None, "wait=1"),
        ("/jobs/conclude/5", "cluster=south", None, ""),
        ("/tickets", "cluster=south", None, ""),
        ("/events", "queue=s-mail", "south", "queue=s-mail"),
        ("/events", f"job={SOUTH}&cluster=north", "south", f"job={SOUTH}"),
    ],
)
def test_the_query_chooses_a_cluster_where_no_id_does(
    router: Router, path: str, query: str, cluster: str | None, left: str
) -> None:
    """The other parameters stay as they are."""
    asked = environ(path, query)
    assert (router._choice(asked), asked["QUERY_STRING"]) == (cluster, left)


def test_a_forwarded_request_has_the_address_of_its_client() -> None:
    """Whatever the client said about that. Its other headers arrive unchanged."""
    more = {"REMOTE_ADDR": "10.0.0.9", "HTTP_X_FORWARDED_FOR": "10.1.1.1", "HTTP_CONSUMER_ID": "a", BODY: b""}
    lines = request_of(environ("/jobs/a b", "x=%2B", **more)).decode().split("\r\n")
    assert lines[0] == "POST /jobs/a%20b?x=%2B HTTP/1.1"
    assert [line for line in lines if line.startswith(("X-Forwarded", "CONSUMER"))] == [
        "CONSUMER-ID: a",
        "X-Forwarded-For: 10.0.0.9",
    ]


@pytest.mark.parametrize("is_there", [True, False])
def test_jobs_of_another_cluster_that_do_not_reach_their_client_are_released(router: Router, *, is_there: bool) -> None:
    """At once, if it has left already; else when the answer cannot be written. The client sees no trace of that."""
    asked: list[bytes] = []

    def answer(request: bytes, _client: object) -> Answer:
        asked.append(request)
        handed = ((HANDED, '[{"id":7,"lease_token":5}]'),) if len(asked) == 1 else ()
        return Answer(200, b'{"id":7}', 3, handed)

    router.links["south"] = [cast("NodeLink", SimpleNamespace(is_open=True, ask=answer))]
    client = RemoteClient()
    if not is_there:
        client.leave()
    found = router.ask("south", environ("/jobs/dequeue", **{CLIENT: client, BODY: b"{}"}))
    assert found.lines == "Content-Type: application/json\r\nContent-Length: 9\r\n"
    if is_there:
        assert (len(asked), found.on_lost is None) == (1, False)
        give_back(SimpleNamespace(value=found))
    gevent.sleep(0)
    assert asked[1].startswith(b"POST /jobs/release ")
    assert asked[1].endswith(b'\r\n\r\n{"jobs":[{"id":7,"lease_token":5}]}')


# -- jobs of a queue in other clusters than its home --------------------------------------------------


def test_a_cluster_with_older_jobs_of_a_queue_is_asked_before_its_home(router: Router) -> None:
    """As long as one of its nodes says that it has some."""
    queues = router.queues
    assert queues.holders("mail") == ("north",)
    queues.learn("south", "http://127.0.0.1:2", frozenset([mark_of("mail")]))
    assert queues.holders("mail") == ("south", "north")
    queues.learn("south", "http://127.0.0.1:2", frozenset())
    assert queues.holders("mail") == ("north",)


def test_a_node_reads_the_marks_that_another_one_sends(router: Router) -> None:
    """In one line."""
    sent = router.queues._own = News("north", router.clusters.digest, frozenset([mark_of("a")]), frozenset([1, 2]))
    assert msgspec.json.decode(next(router.queues.news()), type=News) == sent


def test_new_jobs_elsewhere_interrupt_the_waits_of_their_consumers_alone(router: Router) -> None:
    """And each only once, as they stay there."""
    link = cast("StandInLink", router.link)
    for number, queue in enumerate(("mail", "news")):
        client = RemoteClient()
        client.wanted = (queue,)
        link.waiting.append((number, client, 0.0))
    for _ in range(2):
        router.queues.learn("south", "http://127.0.0.1:2", frozenset([mark_of("mail")]))
    assert link.stopped == [0]


def test_queues_are_asked_in_their_order_or_by_weight() -> None:
    """Neighbours of the same cluster at once. With weights, each cluster gives its share, and then what is missing."""

    def holders(queue: str) -> Iterable[str]:
        return ["south" if queue.startswith("s") else "north"]

    def parts(turn: int = 0, **more: Any) -> list[tuple[str, list[str], int]]:
        return _parts(Dequeue(6, queues=("a", "b", "s", "c"), **more), holders, turn, is_keyed=False)

    assert parts() == [("north", ["a", "b"], 6), ("south", ["s"], 6), ("north", ["c"], 6)]
    assert parts(weights=(1, 1, 3, 1))[:2] == [("north", ["a", "b", "c"], 3), ("south", ["s"], 3)]


OWN_KEY = {"HTTP_IDEMPOTENCY_KEY": '"mine"'}
SESSION_KEY = OWN_KEY | {"HTTP_IDEMPOTENCY_AWAITED": "1"}


@pytest.mark.parametrize(
    ("fields", "status", "index", "counts"),
    [
        ({}, 200, 7, False),
        (OWN_KEY, 200, 7, True),
        (OWN_KEY, 409, 7, False),
        (SESSION_KEY, 409, 7, True),
        (SESSION_KEY, 401, None, False),
        (SESSION_KEY, 503, None, False),
        ({"REQUEST_METHOD": "GET"}, 404, None, True),
    ],
)
def test_after_an_unknown_outcome_of_a_change_only_a_success_or_a_stored_refusal_counts(
    router, fields, status, index, counts
):
    def lose(_request, _client):
        raise OutcomeUnknown("the connection broke")

    answer, request = Answer(status, b"{}", index), environ("/queues/s-mail/pause", **fields)
    router.links["south"] = [SimpleNamespace(is_open=True, ask=ask) for ask in (lose, lambda *_: answer)]
    if counts:
        assert router.ask("south", request) is answer
    else:
        with pytest.raises(OutcomeUnknown):
            router.ask("south", request)
