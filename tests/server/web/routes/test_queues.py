"""Queues and shared limits over HTTP: settings and state, pause and resume, purge and redrive."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import STATUSES
from cqueue.server.web.schemas.queues import EVENTS
from tests.server.web.callers import Callers, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Reply, Web

DEFAULTS = {
    "require_lease_token": False,
    "lease_seconds": 300,
    "max_attempts": 5,
    "backoff": {"kind": "exponential", "seconds": 1, "cap_seconds": 3600, "jitter": 10},
    "priorities": {"TIME_CRITICAL": 0},
    "max_depth": 0,
    "retention_jobs": 100_000,
    "retention_seconds": 604_800,
    "max_in_progress": 0,
    "rate_per_second": 0,
    "rate_burst": 0,
    "key_max_in_progress": 0,
    "key_rate_per_second": 0,
    "key_rate_burst": 0,
    **dict.fromkeys(("cost_per_second", "cost_burst", "key_cost_per_second", "key_cost_burst"), 0),
    "output_retention_seconds": 3_600,
    "max_steps_bytes": 16_777_216,
    "fairness_weights": {},
    "fairness_by": "jobs",
    "ageing_seconds": 0,
    "push_url": "",
    "push_timeout_seconds": 10,
    "push_concurrency": 10,
    "delay_seconds": 0,
    "expires_in_seconds": 0,
    "wait_seconds": 0,
    "accept_late_conclude": False,
    "dead_letter_queue": "",
    "labels": {},
}


def _refusal(reply: Reply) -> tuple[int, str]:
    return reply.status, reply.json["code"]


def test_a_queue_is_created_by_its_first_job(web: Web) -> None:
    """With default settings. It shows its counts and the age of its oldest job."""
    assert _refusal(web.send("GET", "/queues/mail")) == (404, "queue_not_found")
    web.given_jobs(2, queue="mail")
    web.given_jobs(queue="mail", delay_seconds=60)
    reply = web.send("GET", "/queues/mail")
    queue = reply.json
    assert reply.index == 2
    assert queue.pop("oldest_created_at") == web.send("GET", "/jobs/1").json["created_at"]
    assert 0 <= queue.pop("oldest_age_seconds") < 60
    assert queue.pop("totals") == dict.fromkeys(EVENTS, 0) | {"enqueued": 3}
    rates = queue.pop("rates")
    assert rates.keys() == EVENTS.keys()
    assert rates["enqueued"] > 0
    counts = dict.fromkeys(STATUSES, 0) | {"QUEUED": 2, "SCHEDULED": 1}
    assert queue.pop("runnable") == 3
    assert queue.pop("unset") == ["max_attempts", "backoff"]
    assert queue == {"name": "mail", "paused": False, "settings": DEFAULTS, "jobs": counts, "depth": 3, "bytes": 1151}


def test_the_age_of_the_oldest_job_grows_without_any_operation(web: Web, replica: StandInReplica) -> None:
    """So that an autoscaler detects that no consumer works."""
    web.given_jobs()
    replica.clock_ahead_ms += 3_600_000
    queue = web.send("GET", "/queues/default").json
    assert 3_600 <= queue["oldest_age_seconds"] < 3_700
    assert queue["rates"]["enqueued"] < 0.001


def test_totals_count_events(web: Web, replica: StandInReplica) -> None:
    """Under the names of the API."""
    web.given_jobs(4)
    jobs = web.send("POST", "/jobs/dequeue", {"count": 3, "lease_seconds": 1}).json["jobs"]
    web.send("POST", f"/jobs/{jobs[0]['id']}/conclude")
    web.send("POST", f"/jobs/{jobs[1]['id']}/fail", {"retryable": False})
    replica.clock_ahead_ms += 1_000
    web.send("POST", "/jobs/4/cancel")
    totals = web.send("GET", "/queues/default").json["totals"]
    happened = {"enqueued": 4, "dequeued": 3, "concluded": 1, "failed": 1, "died": 1, "leases_lost": 1, "cancelled": 1}
    assert totals == dict.fromkeys(EVENTS, 0) | happened


@pytest.mark.parametrize(
    ("said", "shown"),
    [
        ({"require_lease_token": True}, {"require_lease_token": True}),
        ({"lease_seconds": 30}, {"lease_seconds": 30}),
        ({"max_attempts": 1000}, {"max_attempts": 1000}),
        (
            {"backoff": {"kind": "linear", "seconds": 0.25}},
            {"backoff": {"kind": "linear", "seconds": 0.25, "cap_seconds": 3600, "jitter": 10}},
        ),
        (
            {"backoff": {"kind": "fixed", "seconds": 7200, "jitter": 0}},
            {"backoff": {"kind": "fixed", "seconds": 7200, "cap_seconds": 7200, "jitter": 0}},
        ),
        ({"priorities": {"MAIL": 1, "é": 1000}}, {"priorities": {"MAIL": 1, "é": 1000}}),
        ({"priorities": {}}, {"priorities": {}}),
        ({"max_depth": 5, "retention_jobs": 1}, {"max_depth": 5, "retention_jobs": 1}),
        ({"retention_seconds": 0.5}, {"retention_seconds": 0.5}),
        ({"max_in_progress": 3, "rate_burst": 7}, {"max_in_progress": 3, "rate_burst": 7}),
        ({"rate_per_second": 0.001}, {"rate_per_second": 0.001}),
        ({"key_max_in_progress": 3, "key_rate_burst": 7}, {"key_max_in_progress": 3, "key_rate_burst": 7}),
        ({"key_rate_per_second": 0.5}, {"key_rate_per_second": 0.5}),
        ({"cost_per_second": 0.5, "key_cost_burst": 7}, {"cost_per_second": 0.5, "key_cost_burst": 7}),
        ({"ageing_seconds": 0.5}, {"ageing_seconds": 0.5}),
        ({"fairness_weights": {"é 7": 1_000}}, {"fairness_weights": {"é 7": 1_000}}),
        ({"push_timeout_seconds": 1, "push_concurrency": 7}, {"push_timeout_seconds": 1, "push_concurrency": 7}),
        ({"rate_per_second": 1_000_000}, {"rate_per_second": 1_000_000}),
        ({"delay_seconds": 0.5, "expires_in_seconds": 60}, {"delay_seconds": 0.5, "expires_in_seconds": 60}),
        ({"wait_seconds": 60, "accept_late_conclude": True}, {"wait_seconds": 60, "accept_late_conclude": True}),
        ({"dead_letter_queue": "mail-dead"}, {"dead_letter_queue": "mail-dead"}),
        ({"labels": {"team": "ada\n", "é /": ""}}, {"labels": {"team": "ada\n", "é /": ""}}),
        ({}, {}),
    ],
)
def test_settings_can_be_changed_one_by_one(web: Web, said: dict[str, Any], shown: dict[str, Any]) -> None:
    """Omitted settings are kept. The response is the queue after the change."""
    web.given_jobs(queue="mail")
    queue = web.send("PATCH", "/queues/mail", said).json
    assert queue["settings"] == DEFAULTS | shown
    assert web.send("GET", "/queues/mail").json["settings"] == queue["settings"]


def test_a_queue_can_delay_its_jobs_and_let_them_expire(web: Web) -> None:
    """Jobs with a delay of their own have that one; 0 seconds mean none."""
    web.send("PATCH", "/queues/mail", {"delay_seconds": 10, "expires_in_seconds": 60})
    for fields in ({}, {"delay_seconds": 0}, {"run_at": "2001-01-01T00:00:00Z"}, {"expires_in_seconds": 5}):
        web.given_jobs(queue="mail", **fields)
    web.given_jobs()
    jobs = web.send("GET", "/jobs").json["jobs"]
    assert [job["status"] for job in jobs] == ["SCHEDULED", "QUEUED", "QUEUED", "SCHEDULED", "QUEUED"]
    expiries = [job.get("expires_at", "never") for job in jobs]
    assert expiries[3] < expiries[0] < expiries[4]


def test_labels_are_added_replaced_and_removed_one_by_one(web: Web) -> None:
    """`null` removes one. The others stay."""
    labels = {"team": "mail", "cost": "17"}
    assert web.send("PATCH", "/queues/mail", {"labels": labels}).json["settings"]["labels"] == labels
    changes = {"team": None, "cost": "18", "stage": "test", "none": None}
    queue = web.send("PATCH", "/queues/mail", {"labels": changes}).json
    assert queue["settings"]["labels"] == {"cost": "18", "stage": "test"}


def test_attributes_of_sqs_cannot_be_changed_as_labels(web: Web) -> None:
    """The SQS endpoint relies on their values."""
    reply = web.send("PATCH", "/queues/mail", {"labels": {"aws:MaximumMessageSize": "x"}})
    assert (reply.status, reply.json["pointer"]) == (422, "/labels/aws:MaximumMessageSize")


def test_the_labels_of_several_requests_have_a_limit_together(web: Web) -> None:
    """422, and the queue keeps those that it has."""
    for first in (0, 60):
        reply = web.send("PATCH", "/queues/mail", {"labels": {str(first + n): "" for n in range(60)}})
    assert _refusal(reply) == (422, "invalid_field")
    assert len(web.send("GET", "/queues/mail").json["settings"]["labels"]) == 60


def test_a_paused_queue_hands_out_no_jobs_until_it_is_resumed(web: Web) -> None:
    """It still accepts new jobs."""
    assert web.send("POST", "/queues/mail/pause").json["paused"] is True
    web.given_jobs(queue="mail")
    assert web.send("POST", "/jobs/dequeue", {"queue": "mail"}).status == 204
    assert web.send("GET", "/jobs/1/explain").json["reasons"] == ["next", "queue_paused"]
    assert web.send("POST", "/queues/mail/resume", {}).json["paused"] is False
    assert web.send("POST", "/jobs/dequeue", {"queue": "mail"}).json["id"] == 1


def test_a_purge_deletes_waiting_jobs_by_default(web: Web) -> None:
    """Finished ones only on request. Jobs of other queues are kept."""
    web.given_jobs(4, queue="mail")
    web.given_jobs(queue="other")
    web.send("POST", "/jobs/dequeue", {"queue": "mail", "count": 2})
    web.send("POST", "/jobs/1/conclude")
    assert web.send("POST", "/queues/mail/purge").json == {"matched": 2, "done": True}
    assert web.send("POST", "/queues/mail/purge", {"statuses": ["CONCLUDED"]}).json == {"matched": 1, "done": True}
    assert web.send("GET", "/queues/mail").json["jobs"]["IN_PROGRESS"] == 1
    assert web.send("GET", "/jobs/stats").json["total"] == 2


def test_a_forced_purge_also_deletes_jobs_in_progress(web: Web) -> None:
    """And may name their status. Finished jobs still have to be named."""
    web.given_jobs(4, queue="mail")
    web.send("POST", "/jobs/dequeue", {"queue": "mail", "count": 2})
    web.send("POST", "/jobs/1/conclude")
    chosen = {"statuses": ["IN_PROGRESS"], "force": True}
    assert web.send("POST", "/queues/mail/purge", chosen).json == {"matched": 1, "done": True}
    assert _refusal(web.send("POST", "/jobs/2/conclude")) == (410, "gone")
    web.send("POST", "/jobs/dequeue", {"queue": "mail"})
    assert web.send("POST", "/queues/mail/purge", {"force": True}).json == {"matched": 2, "done": True}
    assert [job["status"] for job in web.send("GET", "/jobs").json["jobs"]] == ["CONCLUDED"]


def test_all_dead_jobs_of_a_queue_are_redriven(web: Web) -> None:
    """Those of other queues are not."""
    for queue in ("mail", "other"):
        web.given_jobs(2, queue=queue)
        web.send("POST", "/jobs/dequeue", {"queue": queue, "count": 2})
    web.send("POST", "/jobs/fail", {"jobs": [{"id": job_id, "retryable": False} for job_id in (1, 2, 3, 4)]})
    assert web.send("POST", "/queues/mail/redrive").json == {"matched": 2, "done": True}
    counts = web.send("GET", "/jobs/stats").json["queues"]
    assert (counts["mail"]["QUEUED"], counts["other"]["DEAD"]) == (2, 2)


def test_a_queue_without_unfinished_jobs_can_be_deleted(web: Web) -> None:
    """204; its finished jobs are deleted as well."""
    web.send("PATCH", "/queues/mail", {"max_depth": 5})
    web.given_jobs(queue="mail")
    assert _refusal(web.send("DELETE", "/queues/mail")) == (409, "queue_not_empty")
    web.send("POST", "/jobs/1/cancel")
    reply = web.send("DELETE", "/queues/mail")
    assert (reply.status, reply.body) == (204, b"")
    assert _refusal(web.send("DELETE", "/queues/mail")) == (404, "queue_not_found")
    assert _refusal(web.send("GET", "/jobs/1")) == (410, "gone")


def test_a_queue_may_have_a_maximum_depth(web: Web) -> None:
    """503 queue_full beyond it; other queues still accept jobs."""
    web.send("PATCH", "/queues/mail", {"max_depth": 1})
    web.given_jobs(queue="mail")
    reply = web.send("PUT", "/jobs/enqueue", {"queue": "mail"})
    assert _refusal(reply) == (503, "queue_full")
    assert int(reply.headers["Retry-After"]) > 0
    assert web.send("PUT", "/jobs/enqueue", {"queue": "other"}).status == 201


def test_the_number_of_queues_is_limited(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    """409 too_many_queues, both for a new job and for new settings."""
    monkeypatch.setattr(constants, "QUEUES_MAX", 1)
    web.given_jobs(queue="one")
    assert _refusal(web.send("PUT", "/jobs/enqueue", {"queue": "two"})) == (409, "too_many_queues")
    assert _refusal(web.send("PATCH", "/queues/two", {"paused": True})) == (409, "too_many_queues")


@pytest.mark.parametrize("name", ["a b", "zoë", "x" * constants.QUEUE_CHARS_MAX, "a:b?c#d%", "stats", "\U0001f4e6"])
def test_a_name_in_the_path_is_percent_decoded(web: Web, name: str) -> None:
    """So every queue name can be used."""
    web.given_jobs(queue=name)
    assert web.send("GET", f"/queues/{quote(name, safe='')}").json["name"] == name


@pytest.mark.parametrize(
    ("name", "status"),
    [("$own", 422), ("a%0Ab", 422), ("x" * 129, 422), ("%E2%80%8B", 422), ("a%2Fb", 404), ("", 404)],
)
@pytest.mark.parametrize("method", ["GET", "PATCH", "DELETE"])
def test_an_invalid_name_is_refused(web: Web, method: str, name: str, status: int, wording) -> None:
    """422 with a detail about the path. With a slash the path is another one, and unknown."""
    reply = web.send(method, f"/queues/{name}")
    assert reply.status == status
    if status == 422:
        assert reply.json["detail"] == wording
    assert web.replica.kinds == []


def test_queues_are_listed_by_name_in_pages(web: Web) -> None:
    """Each once, even if queues are added between the pages."""
    for name in ("b", "d", "a", "é", "c"):
        web.given_jobs(queue=name)
    first = web.send("GET", "/queues?limit=2").json
    assert [queue["name"] for queue in first["queues"]] == ["a", "b"]
    web.given_jobs(queue="aa")
    second = web.send("GET", f"/queues?limit=2&cursor={first['next']}").json
    assert [queue["name"] for queue in second["queues"]] == ["c", "d"]
    third = web.send("GET", f"/queues?cursor={second['next']}").json
    assert [queue["name"] for queue in third["queues"]] == ["é"]
    assert third["next"] is None
    stale = web.send("GET", "/queues?consistency=stale").json["queues"]
    assert [queue["name"] for queue in stale] == ["a", "aa", "b", "c", "d", "é"]


# -- shared limits over HTTP -----------------------------------------------------------------------


def test_a_limit_is_created_changed_and_deleted(web: Web) -> None:
    """Settings that a request does not name are off."""
    created = web.send("PUT", "/limits/api", {"max_in_progress": 3, "rate_per_second": 0.5, "rate_burst": 7})
    expected = {"name": "api", "max_in_progress": 3, "rate_per_second": 0.5, "rate_burst": 7, "in_use": 0}
    assert (created.status, created.json) == (200, expected)
    assert web.send("PUT", "/limits/api", {"max_in_progress": 2}).json == expected | {
        "max_in_progress": 2,
        "rate_per_second": 0,
        "rate_burst": 0,
    }
    assert web.send("DELETE", "/limits/api").status == 204
    for method in ("GET", "DELETE"):
        gone = web.send(method, "/limits/api")
        assert (gone.status, gone.json["code"]) == (404, "limit_not_found")


def test_a_limit_shows_its_units_in_use_and_until_when_it_waits(web: Web) -> None:
    """`waiting_until` is missing while its rate allows another unit."""
    web.send("PUT", "/limits/api", {"rate_per_second": 0.001, "rate_burst": 3})
    web.given_jobs(2, queue="a", shared_limit="api", limit_weight=2)
    web.send("POST", "/jobs/dequeue", {"queue": "a"})
    assert "waiting_until" not in web.send("GET", "/limits/api").json
    web.given_jobs(queue="b", shared_limit="api")
    assert web.send("POST", "/jobs/dequeue", {"queue": "b"}).json["id"] == 3
    limit = web.send("GET", "/limits/api").json
    assert limit["in_use"] == 3
    explained = web.send("GET", "/jobs/2/explain").json
    assert explained["reasons"] == ["next", "shared_rate_limit"]
    assert limit["waiting_until"] < explained["until"]


def test_limits_are_listed_in_pages(web: Web) -> None:
    """By name."""
    for name in ("b", "a", "é"):
        web.send("PUT", f"/limits/{'%C3%A9' if name == 'é' else name}")
    first = web.send("GET", "/limits?limit=2").json
    second = web.send("GET", f"/limits?cursor={first['next']}").json
    assert [limit["name"] for page in (first, second) for limit in page["limits"]] == ["a", "b", "é"]
    assert second["next"] is None


def test_a_job_shows_its_shared_limit(web: Web) -> None:
    """And how many units it uses; so does the job of a schedule."""
    web.send("PUT", "/jobs/enqueue", [{"shared_limit": "api"}, {"shared_limit": "api", "limit_weight": 1_000}])
    jobs = web.send("GET", "/jobs").json["jobs"]
    assert [(job["shared_limit"], job["limit_weight"]) for job in jobs] == [("api", 1), ("api", 1_000)]
    body = {"every_seconds": 60, "job": {"shared_limit": "api", "limit_weight": 2, "fairness_key": "ann"}}
    job = web.send("PUT", "/schedules/often", body).json["job"]
    assert (job["shared_limit"], job["limit_weight"], job["fairness_key"]) == ("api", 2, "ann")


@pytest.mark.parametrize(
    ("path", "body", "pointer"),
    [
        ("/jobs/enqueue", {"shared_limit": "api", "limit_key": "k"}, "/shared_limit"),
        ("/jobs/enqueue", [{}, {"shared_limit": "a/b"}], "/1/shared_limit"),
        ("/jobs/enqueue", {"shared_limit": ""}, "/shared_limit"),
        ("/jobs/enqueue", {"shared_limit": "a" * 129}, "/shared_limit"),
        ("/jobs/enqueue", {"shared_limit": "api", "limit_weight": 0}, "/limit_weight"),
        ("/jobs/enqueue", {"shared_limit": "api", "limit_weight": 1_001}, "/limit_weight"),
        ("/jobs/enqueue", {"limit_weight": 2}, "/limit_weight"),
        ("/schedules/often", {"every_seconds": 60, "job": {"limit_weight": 2}}, "/job/limit_weight"),
        ("/limits/api", {"max_in_progress": -1}, "/max_in_progress"),
        ("/limits/api", {"max_in_progress": 1_000_000_001}, "/max_in_progress"),
        ("/limits/api", {"rate_per_second": 0.0004}, "/rate_per_second"),
        ("/limits/api", {"rate_per_second": 1_000_001}, "/rate_per_second"),
        ("/limits/api", {"rate_burst": 1.5}, "/rate_burst"),
        ("/limits/api", {"name": "b"}, "/name"),
    ],
)
def test_an_invalid_field_is_refused(web: Web, path: str, body: Any, pointer: str) -> None:
    """422 with a pointer to it, and nothing is logged."""
    refused = web.send("PUT", path, body)
    assert (refused.status, refused.json["code"], refused.json["pointer"]) == (422, "invalid_field", pointer)
    assert web.replica.kinds == []


@pytest.mark.parametrize("name", ["%24x", "..%2Fx", "a%00", "x" * 129])
def test_an_invalid_name_in_the_path_is_refused(web: Web, name: str) -> None:
    """The rules are those for queues."""
    assert web.send("PUT", f"/limits/{name}").status in {404, 422}
    assert web.replica.kinds == []


def test_a_token_for_some_queues_uses_limits_but_does_not_change_them(
    own_replica: StandInReplica, tmp_path: Path
) -> None:
    """They also hold back jobs of other queues."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    callers.add("bob", "operator", queues=("mail-*",))
    with given_secured_app_with_replica(callers, own_replica) as secured:
        assert secured.call("ann", "PUT", "/limits/api", {"max_in_progress": 1}).status_code == 200
        for method in ("PUT", "DELETE"):
            refused = secured.call("bob", method, "/limits/api", {})
            assert (refused.status_code, refused.json["code"]) == (403, "insufficient_scope")  # type: ignore[index]
        for _ in range(2):
            secured.call("bob", "PUT", "/jobs/enqueue", {"queue": "mail-1", "shared_limit": "api"})
        taken = secured.call("bob", "POST", "/jobs/dequeue", {"queue": "mail-1", "count": 9}).json
        assert taken is not None
        assert [job["id"] for job in taken["jobs"]] == [1]
        assert secured.call("bob", "GET", "/limits/api").json == secured.call("ann", "GET", "/limits/api").json
        assert len((secured.call("bob", "GET", "/limits").json or {})["limits"]) == 1


def test_a_limit_that_jobs_name_but_that_does_not_exist_is_shown(own_replica: StandInReplica, tmp_path: Path) -> None:
    """In lists and explanations, to callers who may use the queue of such a job."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    callers.add("bob", "operator", queues=("mail-*",))
    with given_secured_app_with_replica(callers, own_replica) as secured:

        def unset(caller: str) -> list[str]:
            found: Any = secured.call(caller, "GET", "/limits").json
            return [limit["name"] for limit in found["limits"] if limit.get("unset")]

        secured.call("ann", "PUT", "/limits/api", {"max_in_progress": 1})
        secured.call(
            "ann", "PUT", "/jobs/enqueue", [{"queue": "mail-1", "shared_limit": "apl"}, {"shared_limit": "apj"}]
        )
        assert (unset("ann"), unset("bob")) == (["apj", "apl"], ["apl"])
        explained: Any = secured.call("bob", "GET", "/jobs/1/explain").json
        assert explained["unset_limit"] == "apl"
        secured.call("ann", "PUT", "/limits/apl", {})
        assert (unset("ann"), unset("bob")) == (["apj"], [])
        assert "unset_limit" not in (secured.call("ann", "GET", "/jobs/1/explain").json or {})
