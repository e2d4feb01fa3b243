"""The retry policy without a network, on a clock of its own. both_languages/ has what all clients have in common."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace

import pytest

from cqueue.client.requests import jobs
from cqueue.client.transport import per_process, sessions
from cqueue.client.transport.retry import RetryPolicy
from cqueue.client.transport.sends import Response, SendOutcome
from cqueue.client.transport.streams import StreamProtocol
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable
from tests.client.transport.driven_policy import ADDED, BROKEN, GONE, NO_LEADER, Drive, problem


@pytest.fixture
def still_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process has no idle sessions at first, and their clock stands still."""
    monkeypatch.setattr(sessions, "_idle", per_process.PerProcess(list))
    monkeypatch.setattr(sessions, "time", SimpleNamespace(time=lambda: 0.0))


@pytest.mark.usefixtures("still_sessions")
def test_a_forked_process_gets_a_new_session(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its parent may use the old one."""
    drive = Drive("a")
    drive.run(jobs.enqueue(), [ADDED])
    monkeypatch.setattr(per_process, "os", SimpleNamespace(getpid=lambda: 0))
    drive.run(jobs.enqueue(), [ADDED])
    assert len({(key or "").partition(".")[0] for key in drive.keys}) == 2


def test_without_an_address_the_node_is_on_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty variable counts as none. A scheme holds only within one argument."""
    monkeypatch.setenv("CQUEUE_NODE", "")
    assert RetryPolicy(()).nodes == ["http://localhost:3000"]
    assert RetryPolicy(("https://a, b,", "c")).nodes == ["https://a", "https://b", "http://c"]


def test_log_lines_for_many_jobs_are_sent_once_without_keys() -> None:
    """A second request would add them again."""
    with pytest.raises(OutcomeUnknown):
        Drive(keys=False).run(jobs.progress_many([{"id": 1, "lease_token": 4, "log": ["once"]}]), [BROKEN])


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


def test_pauses_between_rounds_grow_up_to_a_limit() -> None:
    """If no node gives a `Retry-After`."""
    drive = Drive("a", timeout_s=30)
    with pytest.raises(Unavailable) as caught:
        drive.run(jobs.enqueue(), lambda _: GONE)
    assert caught.value.code == "unreachable"
    assert drive.pauses_s[0] < 0.2
    assert max(drive.pauses_s) <= 2.0
    assert 25 < drive.now_s <= 30


def test_a_refusal_counts_although_the_nodes_put_the_request_off_in_an_earlier_round() -> None:
    """Otherwise a call that has met an election would retry until its deadline, and then hide the refusal."""
    drive, unknown_job = Drive(), problem(404, "not_found")
    with pytest.raises(Refused):
        drive.run(jobs.cancel(1), lambda _: unknown_job if drive.pauses_s else NO_LEADER)
    assert len(drive.pauses_s) == 1


def test_one_node_that_refuses_in_every_round_is_no_majority() -> None:
    """The call goes on until a node responds that knows the token."""
    one_round = [problem(401, "unauthenticated"), BROKEN, BROKEN]
    drive = Drive()
    assert drive.run(jobs.enqueue(), [*one_round, *one_round, ADDED]).id == 1


def test_a_stream_reconnects_after_an_error_of_a_proxy() -> None:
    """If the node itself refuses the stream, it fails permanently."""
    stream = StreamProtocol(RetryPolicy(("a",)), 1, {})
    for status in (408, 429, 500, 502, 503):
        stream.handshake_refused(Response(status, {}, b"<html>"))
    assert stream.failure is None
    stream.handshake_refused(problem(401, "unauthenticated"))
    assert isinstance(stream.failure, Refused)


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


def test_durations_may_be_timedeltas() -> None:
    """In the client's arguments and in those of its methods."""
    drive = Drive("a", timeout_s=timedelta(minutes=1), answer_s=timedelta(seconds=4))
    drive.run(jobs.dequeue(wait=timedelta(seconds=20)), [Response(204, {}, b"")])
    assert drive.sent[0].answer_s == 24


def test_all_errors_have_one_base_class() -> None:
    """One `except` can catch them all."""
    for kind in (Refused, Unavailable, OutcomeUnknown):
        assert issubclass(kind, CqueueError)
