"""The retry policy without a network: which node gets a request, how often, and with which key."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from cqueue.client import cluster, jobs, sessions
from cqueue.client.request import Request
from cqueue.client.retry import Attempts, Lost, NotSent, Pause, Response, RetryPolicy, Send, SendOutcome
from cqueue.client.streams import StreamProtocol
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable

ADDED = Response(201, {"x-cqueue-index": "7"}, b'{"id":1}')
GONE = NotSent("connection refused")
BROKEN = Lost("connection reset")


def problem(status: int, code: str, **headers: str) -> Response:
    """An error response of a node; `retry_after=` sets `Retry-After`."""
    body = {"detail": "so it is", "code": code, "request_id": "r1", "pointer": "/type"}
    lines = {name.replace("_", "-"): value for name, value in headers.items()}
    return Response(status, lines, json.dumps(body).encode())


NO_LEADER = problem(503, "no_leader", retry_after="1")
UNKNOWN = problem(504, "outcome_unknown")


class Drive:
    """Runs a policy with scripted replies, on a clock that only pauses and lost connections advance."""

    def __init__(self, *nodes: str, **settings: Any) -> None:
        self.now_s = 0.0
        self.policy = RetryPolicy(nodes or ("a", "b", "c"), clock=lambda: self.now_s, **settings)
        self.sent: list[Send] = []
        self.pauses_s: list[float] = []

    def run(self, call: Request[Any], reply_to: Callable[[Send], SendOutcome] | list[SendOutcome]) -> Any:
        """The result of the request; `reply_to` gives the reply to each attempt."""
        script = iter(reply_to) if isinstance(reply_to, list) else None
        steps: Attempts[Any] = self.policy.attempts(call)
        reply: SendOutcome | None = None
        while True:
            try:
                step = steps.send(reply)
            except StopIteration as done:
                return done.value
            if isinstance(step, Pause):
                self.pauses_s.append(step.seconds)
                self.now_s += step.seconds
                reply = None
            else:
                self.sent.append(step)
                reply = next(script) if script else reply_to(step)  # type: ignore[operator]

    @property
    def nodes(self) -> list[str]:
        """The host of each attempt."""
        return [sent.node.removeprefix("http://") for sent in self.sent]

    @property
    def keys(self) -> list[str | None]:
        """The idempotency key of each attempt."""
        return [sent.headers.get("Idempotency-Key") for sent in self.sent]


@pytest.fixture
def still_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process has no idle sessions at first, and their clock stands still."""
    monkeypatch.setattr(sessions, "_idle", [])
    monkeypatch.setattr(sessions, "time", SimpleNamespace(time=lambda: 0.0))


@pytest.mark.parametrize("failure", [GONE, BROKEN, NO_LEADER, UNKNOWN, problem(500, "internal")])
def test_the_next_node_is_tried_at_once(failure: SendOutcome) -> None:
    """Another node may be able to serve the request."""
    drive = Drive()
    assert drive.run(jobs.enqueue(), [failure, ADDED]).id == 1
    assert drive.nodes == ["a", "b"]
    assert drive.pauses_s == []


def test_the_node_that_responded_last_is_tried_first() -> None:
    """A dead node delays one request, not all."""
    drive = Drive()
    drive.run(jobs.enqueue(), [GONE, ADDED])
    drive.run(jobs.enqueue(), [ADDED])
    assert drive.nodes == ["a", "b", "b"]


@pytest.mark.parametrize("failure", [BROKEN, UNKNOWN])
def test_all_attempts_of_a_request_have_the_same_key(failure: SendOutcome) -> None:
    """It lets a node recognise a retry. The next request has another key."""
    drive = Drive()
    drive.run(jobs.enqueue(), [failure, failure, ADDED])
    drive.run(jobs.enqueue(), [ADDED])
    assert len(set(drive.keys[:3])) == 1
    assert len(set(drive.keys)) == 2
    assert None not in drive.keys


@pytest.mark.usefixtures("still_sessions")
def test_requests_in_a_row_share_a_session_even_with_new_clients() -> None:
    """Each says that no earlier answer is awaited."""
    drives = [Drive(), Drive()]
    for drive in drives:
        drive.run(jobs.enqueue(), [ADDED])
    name = (drives[0].keys[0] or "").partition(".")[0]
    assert [drive.keys for drive in drives] == [[f'{name}.1"'], [f'{name}.2"']]
    assert [drive.sent[0].headers["Idempotency-Awaited"] for drive in drives] == ["1", "2"]


@pytest.mark.parametrize("reason", ["in doubt", "under way", "fork", "idle"])
@pytest.mark.usefixtures("still_sessions")
def test_a_request_gets_a_new_session(monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
    """If the last request of the old one may still be sent, or a copy of this process may use the old one."""
    drive = Drive("a", timeout_s=0.01)
    if reason == "in doubt":
        with pytest.raises(OutcomeUnknown):
            drive.run(jobs.enqueue(), [BROKEN])
    elif reason == "under way":
        steps = drive.policy.attempts(jobs.enqueue())
        drive.sent.append(next(steps))
    else:
        drive.run(jobs.enqueue(), [ADDED])
    if reason == "fork":
        monkeypatch.setattr(sessions, "os", SimpleNamespace(getpid=lambda: 0, urandom=os.urandom))
    if reason == "idle":
        monkeypatch.setattr(sessions.time, "time", lambda: sessions.IDLE_S_MAX + 1)
    drive.run(jobs.enqueue(), [ADDED])
    assert len({(key or "").partition(".")[0] for key in drive.keys}) == 2


def test_a_key_of_the_caller_is_sent() -> None:
    """In quotes, as RFC 8941 requires."""
    drive = Drive()
    drive.run(jobs.enqueue(key="order-1017"), [BROKEN, ADDED])
    assert drive.keys == ['"order-1017"', '"order-1017"']


def test_a_refused_request_is_not_retried() -> None:
    """The error has the details of the response."""
    drive = Drive()
    with pytest.raises(Refused) as caught:
        drive.run(jobs.enqueue(), [problem(422, "invalid_field")])
    error = caught.value
    assert (error.code, error.pointer, error.request_id, error.detail) == ("invalid_field", "/type", "r1", "so it is")


@pytest.mark.parametrize(
    "call",
    [
        jobs.enqueue(),
        jobs.enqueue_many([{}]),
        jobs.fail(1),
        jobs.fail_many([1]),
        jobs.release(1),
        jobs.conclude(1),
        jobs.conclude_many([1]),
        jobs.extend(1),
        jobs.progress(1),
        jobs.progress(1, lease_token=4, log=["once"]),
        jobs.progress_many([{"id": 1, "lease_token": 4, "log": ["once"]}]),
        jobs.end_lease(1, lease_token=4),
        jobs.update(1, priority=1),
        jobs.redrive(1),
        jobs.purge(1),
    ],
    ids=lambda call: call.target,
)
def test_without_keys_a_request_that_is_not_idempotent_is_sent_once(call: Request[Any]) -> None:
    """The caller gets `OutcomeUnknown`, and decides."""
    drive = Drive(keys=False)
    with pytest.raises(OutcomeUnknown):
        drive.run(call, [BROKEN])
    assert drive.keys == [None]


def test_a_request_may_be_useless_until_a_node_is_upgraded() -> None:
    """Then it can ask for the error at once, instead of retries for a minute."""
    not_upgraded = problem(503, "not_upgraded", retry_after="5")
    call = jobs.progress(1, lease_token=4, log=["a line"])
    drive = Drive(timeout_s=30)
    for request, count in ((call, 18), (call._replace(final_code="not_upgraded"), 1)):
        drive.sent.clear()
        with pytest.raises(Unavailable):
            drive.run(request, lambda _: not_upgraded)
        assert len(drive.sent) == count


def test_a_leadership_transfer_is_sent_once() -> None:
    """A retry would transfer it again."""
    with pytest.raises(OutcomeUnknown):
        Drive().run(cluster.transfer_leadership(), [UNKNOWN])


def test_a_request_with_a_lease_token_needs_no_key() -> None:
    """It is idempotent, so nodes need not remember a key for each job."""
    drive = Drive()
    done = Response(200, {}, b'{"id":1,"type":"t","status":"CONCLUDED","queue":"q","priority":0,"payload":null,'
                  b'"created_at":"2026-01-02T03:04:05.678Z","attempt":1,"max_attempts":5}')  # fmt: skip
    drive.run(jobs.conclude(1, lease_token=4), [BROKEN, done])
    assert drive.keys == [None, None]


def test_the_shortest_retry_after_of_all_nodes_is_waited_for() -> None:
    """If all nodes are unavailable."""
    drive = Drive("a", "b")
    drive.run(jobs.enqueue(), [problem(503, "queue_full", retry_after="5"), NO_LEADER, ADDED])
    assert drive.pauses_s == [1]


def test_pauses_between_rounds_grow_up_to_a_limit() -> None:
    """If no node gives a `Retry-After`."""
    drive = Drive("a", timeout_s=30)
    with pytest.raises(Unavailable) as caught:
        drive.run(jobs.enqueue(), lambda _: GONE)
    assert caught.value.code == "unreachable"
    assert drive.pauses_s[0] < 0.2
    assert max(drive.pauses_s) <= 2.0
    assert 25 < drive.now_s <= 30


@pytest.mark.parametrize(("first", "then"), [(BROKEN, GONE), (UNKNOWN, NO_LEADER)])
def test_an_unknown_outcome_is_raised_although_later_attempts_did_nothing(
    first: SendOutcome, then: SendOutcome
) -> None:
    """The first attempt may have taken effect."""
    drive = Drive("a")
    replies = iter([first])
    with pytest.raises(OutcomeUnknown):
        drive.run(jobs.enqueue(), lambda _: next(replies, then))


def test_answer_s_limits_the_time_for_a_response() -> None:
    """A requested wait is added to that time."""
    drive = Drive(answer_s=4)
    drive.run(jobs.dequeue(wait=20), [Response(204, {}, b"")])
    assert drive.sent[0].answer_s == 24


@pytest.mark.parametrize("status", [408, 425, 429])
def test_a_request_that_a_proxy_did_not_forward_is_retried(status: int) -> None:
    """Even without keys, because nothing was done."""
    drive = Drive("a", keys=False)
    drive.run(jobs.enqueue(), [Response(status, {}, b"<html>"), ADDED])
    assert drive.pauses_s == [1]


def test_a_retry_after_with_a_date_counts_as_one_second() -> None:
    """`Retry-After` may have either form (RFC 9110, 10.2.3)."""
    drive = Drive("a")
    drive.run(jobs.enqueue(), [Response(503, {"retry-after": "Wed, 21 Oct 2026 07:28:00 GMT"}, b"<html>"), ADDED])
    assert drive.pauses_s == [1]


@pytest.mark.parametrize("status", [200, 404])
def test_a_misrouting_proxy_is_retried_once_it_has_reached_a_node(status: int) -> None:
    """Before that, the address is wrong."""
    page = Response(status, {"content-type": "text/html"}, b"<html>")
    drive = Drive("a")
    with pytest.raises(Refused, match="unlike a cqueue node"):
        drive.run(jobs.enqueue(), [page])
    drive.run(jobs.enqueue(), [ADDED])
    drive.run(jobs.enqueue(), [page, page, ADDED])
    assert len(set(drive.keys[2:])) == 1


def test_a_stream_reconnects_after_an_error_of_a_proxy() -> None:
    """If the node itself refuses the stream, it fails permanently."""
    stream = StreamProtocol(RetryPolicy(("a",)), 1, {})
    for status in (408, 429, 500, 502, 503):
        stream.handshake_refused(Response(status, {}, b"<html>"))
    assert stream.failure is None
    stream.handshake_refused(problem(401, "unauthenticated"))
    assert isinstance(stream.failure, Refused)


@pytest.mark.parametrize("status", [400, 404, 414, 431, 301])
def test_a_client_error_from_another_server_is_refused(status: int) -> None:
    """The error code contains the status."""
    with pytest.raises(Refused) as caught:
        Drive().run(jobs.enqueue(), [Response(status, {"x-request-id": "r2"}, b"<html>")])
    assert (caught.value.code, caught.value.request_id) == (f"http_{status}", "r2")


@pytest.mark.parametrize("status", [502, 503])
def test_a_server_error_of_a_proxy_leaves_the_outcome_unknown(status: int) -> None:
    """It has no `Retry-After`, which a node would send."""
    drive = Drive(keys=False)
    with pytest.raises(OutcomeUnknown):
        drive.run(jobs.enqueue(), [Response(status, {}, b"bad gateway")])


def test_an_operation_by_filter_is_repeated_until_done() -> None:
    """The counts are added up."""
    drive = Drive()
    swept = drive.run(
        jobs.cancel_where(queue="mail"),
        [
            Response(200, {}, b'{"matched":500,"done":false,"refused":{"in_progress":2}}'),
            Response(200, {}, b'{"matched":20,"done":true,"refused":{"in_progress":1}}'),
        ],
    )
    assert (swept.matched, swept.done, swept.refused) == (520, True, {"in_progress": 3})


def test_the_highest_index_is_kept() -> None:
    """Stale reads can pass it as `min_index`."""
    drive = Drive()
    drive.run(jobs.enqueue(), [ADDED])
    drive.run(jobs.enqueue(), [Response(201, {"x-cqueue-index": "3"}, b'{"id":2}')])
    assert drive.policy.index == 7


def test_token_and_consumer_are_sent() -> None:
    """The consumer of the request overrides that of the client."""
    drive = Drive(token="cqueue_1", consumer="one")  # noqa: S106 - not a real token
    nothing = Response(204, {}, b"")
    drive.run(jobs.dequeue(), [nothing])
    drive.run(jobs.dequeue(consumer="two"), [nothing])
    assert [sent.headers["Consumer-Id"] for sent in drive.sent] == ["one", "two"]
    assert {sent.headers["Authorization"] for sent in drive.sent} == {"Bearer cqueue_1"}


@pytest.mark.parametrize(
    ("nodes", "urls"),
    [
        (("a:3000,b:3000",), ["http://a:3000", "http://b:3000"]),
        (("https://a, b,", "c"), ["https://a", "https://b", "http://c"]),
        ((), ["http://localhost:3000"]),
    ],
)
def test_nodes_may_be_one_string_with_commas(nodes: tuple[str, ...], urls: list[str]) -> None:
    """As in `CQUEUE_NODE`; a scheme also applies to the addresses after it."""
    assert RetryPolicy(nodes).nodes == urls


def test_without_nodes_those_of_the_environment_are_used(monkeypatch: pytest.MonkeyPatch) -> None:
    """As by the command line."""
    monkeypatch.setenv("CQUEUE_NODE", "a:1,b:1")
    assert RetryPolicy(()).nodes == ["http://a:1", "http://b:1"]
    assert RetryPolicy(("c:1",)).nodes == ["http://c:1"]
    monkeypatch.setenv("CQUEUE_NODE", "")
    assert RetryPolicy(()).nodes == ["http://localhost:3000"]


def test_a_second_without_an_answer_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """Until a node has answered. One that answers with an error can be reached."""
    drive = Drive("a")

    def warnings_during(why: SendOutcome, seconds: float) -> int:
        caplog.clear()
        until_s = drive.now_s + seconds
        drive.run(jobs.enqueue(), lambda _: ADDED if drive.now_s > until_s else why)
        return len(caplog.messages)

    assert warnings_during(GONE, 0.3) == 0
    assert warnings_during(NO_LEADER, 20) == 0
    assert warnings_during(GONE, 20) == 1
    assert warnings_during(BROKEN, 20) == 1
    for _ in range(2):
        with pytest.raises(Unavailable):
            drive.run(jobs.enqueue(), lambda _: GONE)
    assert len(caplog.messages) == 2


@pytest.mark.parametrize("node", ["", "ftp://a", "http://a/path", "http://", "http://a?b"])
def test_an_invalid_address_is_named_in_the_error(node: str) -> None:
    """It is raised before any request."""
    with pytest.raises(ValueError, match="not the address of a node"):
        RetryPolicy((node,))


def test_durations_may_be_timedeltas() -> None:
    """In the client's arguments and in those of its methods."""
    drive = Drive("a", timeout_s=timedelta(minutes=1), answer_s=timedelta(seconds=4))
    drive.run(jobs.dequeue(wait=timedelta(seconds=20)), [Response(204, {}, b"")])
    assert drive.sent[0].answer_s == 24


@pytest.mark.parametrize("settings", [{"timeout_s": 0}, {"timeout_s": 301}, {"answer_s": 0}])
def test_a_setting_out_of_range_is_named(settings: dict[str, float]) -> None:
    """With a longer timeout, a retry could outlive its key."""
    with pytest.raises(ValueError, match=next(iter(settings))):
        RetryPolicy((), **settings)  # type: ignore[arg-type]


def test_all_errors_have_one_base_class() -> None:
    """One `except` can catch them all."""
    for kind in (Refused, Unavailable, OutcomeUnknown):
        assert issubclass(kind, CqueueError)
