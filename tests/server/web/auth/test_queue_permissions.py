"""Tokens for some queues: over HTTP, the jobs of other queues can be neither changed nor read."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cqueue.server.core.types.operations import Enqueue, NewJob, Scoped
from cqueue.server.web.auth.principal import QUEUES_BYTES_MAX, QUEUES_MAX, Principal, check_patterns, identity_of
from cqueue.server.web.schemas.settle import VERBS
from tests.server.web.callers import Callers, SecuredApp, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import NEEDED


@pytest.fixture
def secured(own_replica: StandInReplica, tmp_path: Path) -> Iterator[SecuredApp]:
    """Job 1 in mail-1 and job 2 in other, both in progress; `bob` is an operator of mail-* only."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    callers.add("eve", "operator")
    callers.add("bob", "operator", queues=("mail-*",))
    with given_secured_app_with_replica(callers, own_replica) as secured:
        for queue in ("mail-1", "other"):
            secured.call("ann", "PUT", "/jobs/enqueue", {"queue": queue, "payload": queue})
            secured.call("ann", "POST", "/jobs/dequeue", {"queue": queue})
        yield secured


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/jobs/enqueue", {"queue": "other"}),
        ("PUT", "/jobs/enqueue", {}),
        ("PUT", "/jobs/enqueue", [{"queue": "mail-1"}, {"queue": "other"}]),
        ("POST", "/jobs/dequeue", None),
        ("POST", "/jobs/dequeue", {"queues": ["mail-1", "other"]}),
        ("POST", "/jobs/1/conclude", {"next": {"queues": ["mail-1", "other"]}}),
        ("POST", "/jobs/conclude", {"ids": [1], "next": {}}),
        ("POST", "/jobs/1/conclude", {"lease_token": 1, "enqueue": [{"queue": "mail-1"}, {"queue": "other"}]}),
        ("POST", "/jobs/cancel", {"filter": {"queue": "other"}}),
        ("GET", "/jobs?queue=other", None),
        ("GET", "/events?queue=other", None),
        ("GET", "/queues/other", None),
        ("PATCH", "/queues/other", {"paused": True}),
        ("PATCH", "/queues/mail-1", {"dead_letter_queue": "other"}),
        ("POST", "/jobs/1/update", {"queue": "other"}),
        ("POST", "/jobs/update", {"ids": [1], "changes": {"queue": "other"}}),
        ("POST", "/jobs/update", {"filter": {"queue": "mail-1"}, "changes": {"queue": "other"}}),
        ("DELETE", "/queues/other", None),
        ("POST", "/queues/other/pause", None),
        ("GET", "/queues/other/keys", None),
        ("POST", "/queues/other/keys/pause", {"limit_key": "ada"}),
        ("POST", "/queues/other/resume", None),
        ("POST", "/queues/other/purge", None),
        ("POST", "/queues/other/redrive", None),
        ("PUT", "/schedules/hourly", {"every_seconds": 3600, "job": {"queue": "other"}}),
    ],
)
def test_naming_a_queue_without_permission_is_refused(secured: SecuredApp, method: str, path: str, body: Any) -> None:
    """403 with the name of the queue; permitted queues in the same request are not changed either."""
    before = secured.call("ann", "GET", "/jobs/stats").json

    reply = secured.call("bob", method, path, body)

    assert reply.status_code == 403
    assert reply.json is not None
    assert reply.json["code"] == "insufficient_scope"
    assert "'default'" in reply.json["detail"] or "'other'" in reply.json["detail"]
    assert secured.call("ann", "GET", "/jobs/stats").json == before


@pytest.mark.parametrize("verb", VERBS)
def test_a_job_of_another_queue_is_not_found(secured: SecuredApp, verb: str) -> None:
    """For every verb, by its id alone or in a batch; the other jobs of the batch are changed."""
    before = secured.call("ann", "GET", "/jobs/2").json

    needed = NEEDED.get(verb, {})
    alone = secured.call("bob", "POST", f"/jobs/2/{verb}", needed)
    more = {"changes": needed} if verb == "update" else needed
    many = secured.call("bob", "POST", f"/jobs/{verb}", {"ids": [2, 1]} | more)

    assert (alone.status_code, alone.json["code"]) == (404, "not_found")  # type: ignore[index]
    assert many.json is not None
    assert [result.get("code") == "not_found" for result in many.json["results"]] == [True, False]
    assert secured.call("ann", "GET", "/jobs/2").json == before


@pytest.mark.parametrize("path", ["/jobs/2", "/jobs/2/history", "/jobs/2/log", "/jobs/2/explain", "/jobs/2?wait=5"])
def test_a_job_of_another_queue_cannot_be_read(secured: SecuredApp, path: str) -> None:
    """Also not with `wait`."""
    reply = secured.call("bob", "GET", path)
    assert (reply.status_code, reply.json["code"]) == (404, "not_found")  # type: ignore[index]


def test_alternative_paths_of_verbs_have_the_same_limits(secured: SecuredApp) -> None:
    """`POST /jobs/conclude/{id}` and `DELETE /jobs/{id}`."""
    assert secured.call("bob", "POST", "/jobs/conclude/2").status_code == 404
    assert secured.call("bob", "DELETE", "/jobs/2").status_code == 404
    assert secured.call("bob", "POST", "/jobs/conclude/1").status_code == 200


def test_lists_and_counts_omit_other_queues(secured: SecuredApp) -> None:
    """Totals include only the caller's queues."""
    jobs, counts, queues = (secured.call("bob", "GET", path).json for path in ("/jobs", "/jobs/stats", "/queues"))

    assert jobs is not None
    assert counts is not None
    assert queues is not None
    assert [job["id"] for job in jobs["jobs"]] == [1]
    assert (counts["total"], list(counts["queues"])) == (1, ["mail-1"])
    assert [queue["name"] for queue in queues["queues"]] == ["mail-1"]
    for query in ("", "?text=MAIL"):
        assert secured.call("bob", "GET", f"/jobs/count{query}").json == {"matched": 1, "next": None}
    assert secured.call("bob", "GET", "/jobs/count?queue=other").status_code == 403


def test_a_filter_without_a_queue_is_limited_to_the_callers_queues(secured: SecuredApp) -> None:
    """Jobs of other queues are unchanged."""
    reply = secured.call("bob", "POST", "/jobs/cancel", {"filter": {"status": "IN_PROGRESS"}})

    assert reply.json == {"matched": 1, "done": True}
    assert "cancel_requested" not in (secured.call("ann", "GET", "/jobs/2").json or {})


def test_an_idempotency_key_belongs_to_its_caller(secured: SecuredApp) -> None:
    """Callers who send the same request with the same key add and dequeue different jobs."""
    names, queue = ("ann", "bob", "eve", "ann", "bob", "eve"), {"queue": "mail-2"}

    added = [secured.call(name, "PUT", "/jobs/enqueue", queue, {"Idempotency-Key": "k"}).json for name in names]
    taken = [secured.call(name, "POST", "/jobs/dequeue", queue, {"Idempotency-Key": "l"}).json for name in names]

    assert [job and job["id"] for job in added] == [3, 4, 5, 3, 4, 5]
    assert [job and job["id"] for job in taken] == [3, 4, 5, 3, 4, 5]


def test_a_key_cannot_name_the_next_jobs_of_another_caller(secured: SecuredApp) -> None:
    """The second key of a request with `next` is made from the first, and is no key of another caller."""
    queue = {"queue": "mail-2"}
    secured.call("ann", "PUT", "/jobs/enqueue", queue)
    held = secured.call("ann", "POST", "/jobs/dequeue", queue, {"Idempotency-Key": "next"}).json
    assert held is not None
    for caller in (identity_of("token", "ann"), "ann"):
        reply = secured.call("bob", "POST", "/jobs/conclude", {"ids": [9], "next": queue}, {"Idempotency-Key": caller})
        assert reply.json == {"results": [{"id": 9, "code": "not_found"}], "next": None}
    assert secured.call("ann", "POST", "/jobs/dequeue", queue, {"Idempotency-Key": "next"}).json == held


def test_a_stored_response_is_not_returned_to_another_caller(secured: SecuredApp) -> None:
    """Otherwise the same request with the same key would reveal the job."""
    key = {"Idempotency-Key": "k"}
    assert secured.call("ann", "POST", "/jobs/2/conclude", headers=key).status_code == 200

    reply = secured.call("bob", "POST", "/jobs/2/conclude", headers=key)

    assert (reply.status_code, reply.json["code"]) == (404, "not_found")  # type: ignore[index]


def test_permitted_queues_work_as_usual(secured: SecuredApp) -> None:
    """A job is enqueued, dequeued and concluded."""
    assert secured.call("bob", "PUT", "/jobs/enqueue", {"queue": "mail-2", "payload": 7}).json == {"id": 3}
    job = secured.call("bob", "POST", "/jobs/dequeue", {"queue": "mail-2"}).json
    assert job is not None
    assert (job["id"], job["payload"]) == (3, 7)
    done = secured.call("bob", "POST", "/jobs/3/conclude", {"lease_token": job["lease_token"], "result": 8})
    assert done.json is not None
    assert (done.json["status"], done.json["result"]) == ("CONCLUDED", 8)
    assert secured.call("bob", "GET", "/queues/mail-2").status_code == 200


@pytest.mark.parametrize(
    ("queues", "roles"),
    [
        (["mail"], {"admin"}),
        (["a"] * (QUEUES_MAX + 1), {"viewer"}),
        (["é" * (QUEUES_BYTES_MAX // 2), "a"], {"viewer"}),
        ([""], {"viewer"}),
        (["a\n"], {"viewer"}),
    ],
)
def test_queue_patterns_have_limits(queues: list[str], roles: Any, wording) -> None:
    """For their number, their size and their characters; an admin always has all queues."""
    with pytest.raises(ValueError) as raised:
        check_patterns(queues, frozenset(roles))
    assert str(raised.value) == wording


def test_every_enqueue_is_checked_against_the_share_of_queues() -> None:
    """Also a repeated one: the first may have been refused, or the queue may have ended since."""
    bob, enqueue = Principal("bob", frozenset(("producer",)), ("mail-*",)), Enqueue([NewJob("", b"1", "mail-1")])
    assert [bob.scope_operation(enqueue) for _ in range(2)] == [Scoped(("mail-*",), enqueue)] * 2


def test_a_star_among_the_patterns_stands_for_all_queues() -> None:
    """None means all queues, so that requests need no check."""
    assert check_patterns(["mail", "*"], frozenset(("admin",))) is None
    assert check_patterns(["mail", "mail"], frozenset(("viewer",))) == ("mail",)
    assert check_patterns([], frozenset(("viewer",))) == ()


def test_schedules_of_other_queues_are_neither_shown_nor_changed(secured: SecuredApp) -> None:
    """A new schedule cannot have the name of one of them either."""
    for name, queue in (("theirs", "other"), ("mine", "mail-1")):
        secured.call("ann", "PUT", f"/schedules/{name}", {"every_seconds": 3600, "job": {"queue": queue}})
    before = secured.call("ann", "GET", "/schedules/theirs").json
    said = {"every_seconds": 60, "job": {"queue": "mail-1"}}
    assert secured.call("bob", "PUT", "/schedules/theirs", said).status_code == 403
    for method, path in (("GET", ""), ("DELETE", ""), ("POST", "/pause"), ("POST", "/resume"), ("POST", "/run")):
        assert secured.call("bob", method, f"/schedules/theirs{path}").status_code == 404
    assert secured.call("ann", "GET", "/schedules/theirs").json == before
    shown = secured.call("bob", "GET", "/schedules").json
    assert [schedule["name"] for schedule in shown["schedules"]] == ["mine"]
    assert secured.call("bob", "PUT", "/schedules/mine", said).status_code == 200


@pytest.mark.parametrize(
    ("method", "path", "said", "refused"),
    [
        ("PUT", "", {"every_seconds": 60, "job": {"queue": "mail-1"}}, (403, "insufficient_scope")),
        ("POST", "/pause", None, (404, "schedule_not_found")),
        ("POST", "/resume", None, (404, "schedule_not_found")),
    ],
)
def test_a_repeated_request_does_not_show_a_schedule_that_moved_to_another_queue(
    secured: SecuredApp, method: str, path: str, said: Any, refused: tuple[int, str]
) -> None:
    """The response would show the current schedule, so the request is refused like a new one."""
    key = {"Idempotency-Key": "k"}
    secured.call("bob", "PUT", "/schedules/hourly", {"every_seconds": 60, "job": {"queue": "mail-1"}})
    assert secured.call("bob", method, f"/schedules/hourly{path}", said, key).status_code == 200
    secured.call(
        "ann", "PUT", "/schedules/hourly", {"every_seconds": 60, "job": {"queue": "other", "payload": "secret"}}
    )

    again, fresh = (secured.call("bob", method, f"/schedules/hourly{path}", said, headers) for headers in (key, None))

    assert "secret" not in again.text
    for reply in (again, fresh):
        assert (reply.status_code, reply.json["code"]) == refused  # type: ignore[index]
    assert again.json["detail"] == fresh.json["detail"]  # type: ignore[index]


@pytest.mark.parametrize(("source", "letters"), [("mail-1", "other"), ("other", "mail-1")])
def test_a_dead_letter_returns_only_for_callers_with_both_queues(
    secured: SecuredApp, source: str, letters: str
) -> None:
    """For others, none matches."""
    secured.call("ann", "PATCH", f"/queues/{source}", {"dead_letter_queue": letters})
    job_id = 1 if source == "mail-1" else 2
    secured.call("ann", "POST", f"/jobs/{job_id}/fail", {"retryable": False})
    assert secured.call("bob", "POST", "/queues/mail-1/redrive").json == {"matched": 0, "done": True}
    assert secured.call("ann", "POST", "/queues/mail-1/redrive").json == {"matched": 1, "done": True}


@pytest.mark.parametrize(("roles", "status"), [(("consumer",), 403), (("consumer", "producer"), 200)])
def test_a_report_brings_jobs_only_for_a_producer(
    own_replica: StandInReplica, tmp_path: Path, roles: tuple[Any, ...], status: int
) -> None:
    """Otherwise every consumer could add jobs."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    callers.add("worker", *roles, queues=("default",))
    with given_secured_app_with_replica(callers, own_replica) as secured:
        secured.call("ann", "PUT", "/jobs/enqueue", {})
        secured.call("worker", "POST", "/jobs/dequeue")
        report = {"lease_token": 1, "enqueue": [{}], "children": "parts"}
        assert secured.call("worker", "POST", "/jobs/1/release", report).status_code == status
