"""Schedules over HTTP: their fields, invalid requests, and what can be done with them."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types import constants
from tests.server.web.web import Reply, Web

NIGHTLY = {"cron": "0 3 * * *", "time_zone": "Europe/Berlin"}
PLAIN = {"queue": "default", "type": "NOT_TIME_CRITICAL", "payload": None, "tags": {"schedule": "nightly"}}

LONG = {"a": {"data_type": "String", "value": "x" * constants.SCHEDULE_PAYLOAD_BYTES_MAX}}


def _refusal(reply: Reply) -> tuple[int, str]:
    return reply.status, reply.json["code"]


def test_a_schedule_is_shown_with_its_next_ten_slots(web: Web) -> None:
    """In the response to PUT and to GET."""
    reply = web.send("PUT", "/schedules/nightly", NIGHTLY)
    shown = reply.json
    assert (reply.status, reply.index) == (200, 1)
    slots = shown["next"]
    assert len(slots) == 10
    assert slots == sorted(set(slots))
    assert {slot[11:] for slot in slots} <= {"01:00:00.000Z", "02:00:00.000Z"}
    assert web.send("GET", "/schedules/nightly").json == shown
    del shown["next"]
    assert shown == {"name": "nightly", "paused": False, "job": PLAIN, "missed": "once", "overlap": "start", **NIGHTLY}


def test_a_schedule_keeps_all_fields_of_its_job(web: Web) -> None:
    """They can be sent again as they are shown."""
    job = {
        "queue": "reports",
        "type": "report",
        "payload": {"n": 12345678901234567890},
        "priority": 3,
        "expires_in_seconds": 60,
        "lease_seconds": 30,
        "max_attempts": 2,
        "backoff": {"kind": "fixed", "seconds": 5, "cap_seconds": 5, "jitter": 0},
        "unique_key": "k",
        "unique_scope": "queued",
        "fairness_key": "ann",
        "limit_key": "smtp",
        "order_key": "ann",
        "attributes": {"language": {"data_type": "String", "value": "de"}},
        "tags": {"shop": "north"},
    }
    said = {"every_seconds": 900, "job": job, "missed": "all", "missed_max": 7, "overlap": "replace"}
    shown = web.send("PUT", "/schedules/nightly", said).json
    assert shown["job"] == job | {"tags": {"shop": "north", "schedule": "nightly"}}
    assert {name: shown[name] for name in said if name != "job"} == {name: said[name] for name in said if name != "job"}
    again = {name: shown[name] for name in said}
    assert web.send("PUT", "/schedules/nightly", again).json["job"] == shown["job"]
    window = {"every_seconds": 900, "job": {"unique_key": "k", "unique_seconds": 60}}
    assert web.send("PUT", "/schedules/nightly", window).json["job"]["unique_seconds"] == 60


@pytest.mark.parametrize(
    ("said", "pointer"),
    [
        ({}, "/cron"),
        ({"cron": "0 3 * *"}, "/cron"),
        ({"cron": "0 25 * * *"}, "/cron"),
        ({"cron": "0 0 30 2 *"}, "/cron"),
        ({"cron": 5}, "/cron"),
        ({"cron": "0 3 * * *", "time_zone": "Berlin"}, "/time_zone"),
        ({"cron": "0 3 * * *", "every_seconds": 5}, "/cron"),
        ({"time_zone": "UTC", "every_seconds": 5}, "/time_zone"),
        ({"every_seconds": 0.5}, "/every_seconds"),
        ({**NIGHTLY, "missed": "never"}, "/missed"),
        ({**NIGHTLY, "missed_max": 5}, "/missed_max"),
        ({**NIGHTLY, "missed": "all", "missed_max": 1_001}, "/missed_max"),
        ({**NIGHTLY, "overlap": "wait"}, "/overlap"),
        ({**NIGHTLY, "paused": True}, "/paused"),
        ({**NIGHTLY, "job": {"run_at": "2026-01-02T03:04:05Z"}}, "/job/run_at"),
        ({**NIGHTLY, "job": {"unique_key": "k", "unique_replace": True}}, "/job/unique_replace"),
        ({**NIGHTLY, "job": {"type": "a\u0000"}}, "/job/type"),
        ({**NIGHTLY, "job": {"queue": "a/b"}}, "/job/queue"),
        ({**NIGHTLY, "job": {"unique_scope": "queued"}}, "/job/unique_scope"),
        ({**NIGHTLY, "job": {"tags": {"schedule": "another"}}}, "/job/tags/schedule"),
        ({**NIGHTLY, "job": {"tags": {str(n): "" for n in range(16)}}}, "/job/tags"),
        ({**NIGHTLY, "job": {"attributes": LONG}}, "/job/attributes"),
        ({**NIGHTLY, "job": {"payload": "x" * constants.SCHEDULE_PAYLOAD_BYTES_MAX}}, "/job/payload"),
    ],
)
def test_an_invalid_schedule_is_refused_with_a_pointer(web: Web, said: Any, pointer: str) -> None:
    """422, and no schedule is created."""
    reply = web.send("PUT", "/schedules/nightly", said)
    assert _refusal(reply) == (422, "invalid_field")
    assert reply.json["pointer"] == pointer
    assert web.send("GET", "/schedules").json == {"schedules": [], "next": None}


def test_the_name_of_a_schedule_follows_the_rules_for_queues(web: Web) -> None:
    """It is part of a path."""
    assert _refusal(web.send("PUT", "/schedules/$own", NIGHTLY)) == (422, "invalid_field")
    assert web.send("PUT", "/schedules/n%20%26", NIGHTLY).json["name"] == "n &"


def test_a_schedule_can_be_paused_run_resumed_and_deleted(web: Web) -> None:
    """With `overlap` skip it cannot be run while its last job is unfinished."""
    web.send("PUT", "/schedules/nightly", NIGHTLY | {"overlap": "skip"})
    for _ in range(2):
        paused = web.send("POST", "/schedules/nightly/pause").json
        assert (paused["paused"], paused["next"]) == (True, [])
    started = web.send("POST", "/schedules/nightly/run", Idempotency_Key="k")
    assert (started.status, started.json, started.headers["Location"]) == (201, {"id": 1}, "/jobs/1")
    assert web.send("POST", "/schedules/nightly/run", Idempotency_Key="k").json == {"id": 1}
    assert _refusal(web.send("POST", "/schedules/nightly/run")) == (409, "last_unfinished")
    assert web.send("GET", "/jobs/1").json["tags"] == {"schedule": "nightly"}
    resumed = web.send("POST", "/schedules/nightly/resume").json
    assert (resumed["paused"], len(resumed["next"]), resumed["last"]) == (False, 10, {"id": 1})
    assert web.send("DELETE", "/schedules/nightly").status == 204
    for method, path in (("GET", ""), ("DELETE", ""), ("POST", "/pause"), ("POST", "/resume"), ("POST", "/run")):
        assert _refusal(web.send(method, f"/schedules/nightly{path}")) == (404, "schedule_not_found")
    assert web.send("GET", "/jobs/1").status == 200


def test_schedules_are_listed_by_name_in_pages(web: Web) -> None:
    """Each with its next slot."""
    for name in "cab":
        web.send("PUT", f"/schedules/{name}", NIGHTLY)
    first = web.send("GET", "/schedules?limit=2").json
    assert [(each["name"], len(each["next"])) for each in first["schedules"]] == [("a", 1), ("b", 1)]
    second = web.send("GET", f"/schedules?cursor={first['next']}").json
    assert ([each["name"] for each in second["schedules"]], second["next"]) == (["c"], None)


def test_the_number_of_schedules_is_limited(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    """409 too_many_schedules. The replica runs in this process, so the changed limit applies to it."""
    monkeypatch.setattr(constants, "SCHEDULES_MAX", 1)
    web.send("PUT", "/schedules/a", NIGHTLY)
    assert _refusal(web.send("PUT", "/schedules/b", NIGHTLY)) == (409, "too_many_schedules")
