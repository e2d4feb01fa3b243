"""Enqueue over HTTP: the fields of jobs, the responses, and payloads that stay unchanged."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.core.types import constants
from cqueue.server.web.http.request_body import NESTING_LEVELS_MAX
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web

json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(st.text(st.characters(exclude_categories=["Cs"]), max_size=8), inner, max_size=4)
    ),
    max_leaves=20,
)

ATTRIBUTES = {
    "language": {"data_type": "String", "value": ""},
    "price": {"data_type": "Number.euro", "value": "-1.5e2"},
    "é key": {"data_type": "Binary", "value": "AP8="},
}


def test_enqueue_returns_the_id_and_the_location_of_the_job(web: Web) -> None:
    """201 for a single object."""
    reply = web.send("PUT", "/jobs/enqueue", {"type": "MAIL"})
    assert (reply.status, reply.json) == (201, {"id": 1})
    assert reply.headers["Location"] == "/jobs/1"
    assert reply.headers["Content-Type"] == "application/json"
    assert reply.index == 1


def test_ids_are_consecutive_from_one(web: Web) -> None:
    """Single jobs and batches share one sequence."""
    assert web.send("PUT", "/jobs/enqueue", {}).json == {"id": 1}
    assert web.send("PUT", "/jobs/enqueue", [{}, {}, {}]).json == {"ids": [2, 3, 4]}
    assert web.send("PUT", "/jobs/enqueue", {}).json == {"id": 5}


def test_an_array_of_one_job_returns_an_array_of_ids(web: Web) -> None:
    """The response has the form of the request, whatever the number of jobs."""
    reply = web.send("PUT", "/jobs/enqueue", [{}])
    assert (reply.status, reply.json) == (201, {"ids": [1]})
    assert "Location" not in reply.headers


def test_the_largest_batch_is_accepted(web: Web) -> None:
    """ENQUEUE_JOBS_MAX jobs in one request."""
    body = b"[" + b",".join([b"{}"] * constants.ENQUEUE_JOBS_MAX) + b"]"
    reply = web.request("PUT", "/jobs/enqueue", body, {"Content-Type": "application/json"})
    assert reply.json["ids"] == list(range(1, constants.ENQUEUE_JOBS_MAX + 1))


def test_a_batch_with_an_invalid_job_adds_no_job(web: Web) -> None:
    """Nor does it use up ids."""
    assert web.send("PUT", "/jobs/enqueue", [{}, {"type": ""}, {}]).json["pointer"] == "/1/type"
    assert web.send("GET", "/jobs/stats").json["total"] == 0
    assert web.send("PUT", "/jobs/enqueue", {}).json == {"id": 1}


@pytest.mark.parametrize("headers", [{}, {"Content-Type": "application/json"}, {"Content-Type": "text/plain"}])
def test_enqueue_without_a_body_adds_a_job_with_defaults(web: Web, headers: dict[str, str]) -> None:
    """Every field is optional."""
    assert web.request("PUT", "/jobs/enqueue", None, headers).status == 201
    job = web.send("GET", "/jobs/1").json
    assert (job["type"], job["payload"], job["priority"]) == ("NOT_TIME_CRITICAL", None, 500)


def test_the_original_spelling_of_type_is_accepted(web: Web) -> None:
    """Requests may have `Type`; responses always have `type`."""
    web.send("PUT", "/jobs/enqueue", {"Type": "TIME_CRITICAL"})
    job = web.send("GET", "/jobs/1").json
    assert (job["type"], job["priority"]) == ("TIME_CRITICAL", 0)
    assert "Type" not in job


@pytest.mark.parametrize("name", ["x", "é" * constants.TYPE_CHARS_MAX, "with space", "\U0001f4e6"])
def test_a_type_of_1_to_128_characters_is_accepted(web: Web, name: str) -> None:
    """Characters are counted, not bytes."""
    assert web.send("PUT", "/jobs/enqueue", {"type": name}).status == 201
    assert web.send("GET", "/jobs/1").json["type"] == name


@pytest.mark.parametrize(
    "content_type",
    ["application/json", "Application/JSON", "application/json; charset=utf-8", 'application/json;charset="UTF-8"'],
)
def test_json_content_types_are_accepted(web: Web, content_type: str) -> None:
    """In upper and lower case, with the charset UTF-8 or without one."""
    assert web.request("PUT", "/jobs/enqueue", b"{}", {"Content-Type": content_type}).status == 201


def test_a_chunked_body_is_accepted(running_web: Web) -> None:
    """The client need not know the length of the body in advance. Only a greenlet can answer such a request."""
    running_web.replica.reset()
    answer = running_web.pool.request(
        "PUT", "/jobs/enqueue", body=iter([b'{"type":', b'"MAIL"}']), headers={"Content-Type": "application/json"}
    )
    assert answer.status == 201
    assert running_web.send("GET", f"/jobs/{answer.json()['id']}").json["type"] == "MAIL"


@pytest.mark.parametrize(
    "payload",
    [
        b"null",
        b"123456789012345678901234567890",
        b"1.0000000000000000000000001",
        b"1e400",
        b'"\\ud83d\\ude00 \\u0000 \xc3\xa9"',
        b'{"a":{"b":[1,[2,[3,{}]]]},"a":2}',
        b"[ 1 ,\n2 ]",
        b"[" * NESTING_LEVELS_MAX + b"]" * NESTING_LEVELS_MAX,
    ],
)
def test_a_payload_is_returned_byte_for_byte(web: Web, payload: bytes) -> None:
    """Numbers keep their digits, strings their escapes, objects their order."""
    body = b'{"payload": ' + payload + b" }"
    assert web.request("PUT", "/jobs/enqueue", body, {"Content-Type": "application/json"}).status == 201
    assert b'"payload":' + payload + b"," in web.send("POST", "/jobs/dequeue").body
    assert b'"payload":' + payload + b"," in web.send("GET", "/jobs/1").body


@given(payload=json_values, result=json_values)
def test_payload_and_result_keep_their_values(running_web: Web, payload: Any, result: Any) -> None:
    """For any JSON value, from enqueue to conclude."""
    running_web.replica.reset()
    job_id = running_web.send("PUT", "/jobs/enqueue", {"type": "TIME_CRITICAL", "payload": payload}).json["id"]
    job = running_web.send("POST", "/jobs/dequeue").json
    assert (job["id"], job["payload"]) == (job_id, payload)
    done = running_web.send("POST", f"/jobs/{job_id}/conclude", {"result": result}).json
    assert (done["payload"], done["result"]) == (payload, result)
    assert json.loads(running_web.send("GET", f"/jobs/{job_id}").body) == done


# -- the other fields of a job -----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({"queue": "mail"}, {"queue": "mail"}),
        ({"priority": 0}, {"priority": 0}),
        ({"type": "TIME_CRITICAL", "priority": 1000}, {"priority": 1000}),
        ({"max_attempts": 1}, {"max_attempts": 1}),
        ({"tags": {"to": "ada", "é": ""}}, {"tags": {"to": "ada", "é": ""}}),
        ({"unique_key": "k"}, {"unique_key": "k"}),
        ({"fairness_key": "ann"}, {"fairness_key": "ann"}),
        ({"order_key": "é" * 128}, {"order_key": "é" * 128, "status": "QUEUED"}),
        ({"attributes": ATTRIBUTES}, {"attributes": ATTRIBUTES}),
        ({"attributes": {}}, {"status": "QUEUED"}),
        ({"limit_key": "é" * 128, "fairness_key": "ann"}, {"limit_key": "é" * 128, "fairness_key": "ann"}),
        ({"delay_seconds": 0}, {"status": "QUEUED"}),
        ({"run_at": "2001-01-01T00:00:00Z"}, {"status": "QUEUED"}),
        ({"run_at": "1901-01-01T00:00:00+14:00"}, {"status": "QUEUED"}),
        ({"run_at": "9000-01-02T03:04:05.678+02:00"}, {"status": "SCHEDULED", "run_at": "9000-01-02T01:04:05.678Z"}),
        ({"backoff": {}}, {"status": "QUEUED"}),
        ({"lease_seconds": 5}, {"status": "QUEUED"}),
    ],
)
@pytest.mark.parametrize("many", [False, True])
def test_a_job_shows_the_fields_of_its_request(
    web: Web, fields: dict[str, Any], shown: dict[str, Any], *, many: bool
) -> None:
    """Alone, and in an array beside a job without these fields."""
    web.send("PUT", "/jobs/enqueue", [{}, fields] if many else fields)
    job = web.send("GET", f"/jobs/{2 if many else 1}").json
    assert {name: job[name] for name in shown} == shown
    if many:
        plain = web.send("GET", "/jobs/1").json
        assert not {"tags", "unique_key", "run_at", "attributes"} & plain.keys()


@pytest.mark.parametrize("shared", [{}, {"max_attempts": 3}])
def test_jobs_of_an_array_that_differ_only_in_tags_keep_their_own(web: Web, shared: dict[str, Any]) -> None:
    """Their other options are checked only once."""
    given_tags = [{"a": "1", "b": "2"}, {"b": "2", "a": "1"}, {}, None, {"a": "3"}]
    web.send("PUT", "/jobs/enqueue", [shared if tags is None else {**shared, "tags": tags} for tags in given_tags])
    for job_id, tags in enumerate(given_tags, 1):
        job = web.send("GET", f"/jobs/{job_id}").json
        assert list(job.get("tags", {}).items()) == list((tags or {}).items())
        assert job.items() >= shared.items()
    refused = web.send("PUT", "/jobs/enqueue", [{**shared, "tags": {name: ""}} for name in ("a", "b:")])
    assert refused.json["pointer"] == "/1/tags/b:"


def test_a_delayed_job_is_handed_out_after_its_delay(web: Web, replica: StandInReplica) -> None:
    """Until then it is SCHEDULED, to the millisecond."""
    web.given_jobs(delay_seconds=0.25)
    assert web.send("GET", "/jobs/1").json["status"] == "SCHEDULED"
    assert web.send("POST", "/jobs/dequeue").status == 204
    replica.clock_ahead_ms += 250
    job = web.send("POST", "/jobs/dequeue").json
    assert job["id"] == 1
    assert "run_at" not in job


def test_a_job_that_is_not_started_in_time_expires(web: Web, replica: StandInReplica) -> None:
    """It shows `expires_at` until it is EXPIRED."""
    web.given_jobs(expires_in_seconds=2)
    job = web.send("GET", "/jobs/1").json
    assert job["expires_at"] > job["created_at"]
    replica.clock_ahead_ms += 2_000
    assert web.send("POST", "/jobs/dequeue").status == 204
    job = web.send("GET", "/jobs/1").json
    assert job["status"] == "EXPIRED"
    assert "expires_at" not in job


def test_the_lease_time_of_a_job_applies_if_the_consumer_sets_none(web: Web, replica: StandInReplica) -> None:
    """`lease_seconds` of a dequeue takes precedence."""
    web.given_jobs(2, lease_seconds=5)
    own, other = (web.send("POST", "/jobs/dequeue", body).json for body in ({}, {"lease_seconds": 9}))
    assert other["lease_expires_at"] > own["lease_expires_at"]
    replica.clock_ahead_ms += 5_000
    assert web.send("POST", "/jobs/dequeue").json["id"] == own["id"]


def test_a_duplicate_unique_key_returns_the_existing_job(web: Web) -> None:
    """200 with its id and location. The key is unique within its queue, until the job is finished."""
    web.send("PUT", "/jobs/enqueue", {"unique_key": "order-1"})
    reply = web.send("PUT", "/jobs/enqueue", {"unique_key": "order-1", "payload": 2})
    assert (reply.status, reply.json, reply.headers["Location"]) == (200, {"id": 1, "duplicate": True}, "/jobs/1")
    assert web.send("PUT", "/jobs/enqueue", {"unique_key": "order-1", "queue": "other"}).status == 201
    web.send("POST", "/jobs/dequeue")
    web.send("POST", "/jobs/1/conclude")
    assert web.send("PUT", "/jobs/enqueue", {"unique_key": "order-1"}).json == {"id": 3}


def test_duplicates_in_a_batch_are_reported_by_position(web: Web) -> None:
    """201 if at least one job is new, otherwise 200."""
    keys = [{"unique_key": "a"}, {}, {"unique_key": "a"}, {"unique_key": "b"}]
    reply = web.send("PUT", "/jobs/enqueue", keys)
    assert (reply.status, reply.json) == (201, {"ids": [1, 2, 1, 3], "duplicates": [2]})
    reply = web.send("PUT", "/jobs/enqueue", [{"unique_key": "b"}, {"unique_key": "a"}])
    assert (reply.status, reply.json) == (200, {"ids": [3, 1], "duplicates": [0, 1]})


@pytest.mark.parametrize(
    ("scope", "free_after"),
    [
        ({"unique_scope": "queued"}, "dequeue"),
        ({"unique_scope": "unfinished"}, "conclude"),
        ({}, "conclude"),
        ({"unique_seconds": 60}, "minute"),
    ],
)
def test_the_scope_sets_how_long_a_unique_key_is_held(
    web: Web, replica: StandInReplica, scope: dict[str, Any], free_after: str
) -> None:
    """While the job is queued, until it is finished, or for a fixed time whatever its status."""
    job = {"unique_key": "k"} | scope
    statuses = {"enqueue": web.send("PUT", "/jobs/enqueue", job).status}
    web.send("POST", "/jobs/dequeue")
    steps = {
        "dequeue": lambda: None,
        "conclude": lambda: web.send("POST", "/jobs/1/conclude"),
        "minute": lambda: setattr(replica, "clock_ahead_ms", 60_000),
    }
    for step, take in steps.items():
        take()
        statuses[step] = web.send("PUT", "/jobs/enqueue", job).status
        if statuses[step] == 201:
            break
    assert [step for step, status in statuses.items() if status == 201] == ["enqueue", free_after]


# -- debounce ------------------------------------------------------------------------------------------


def test_a_duplicate_can_replace_the_payload_and_delay_of_a_waiting_job(web: Web, replica: StandInReplica) -> None:
    """The job runs when no such request has come for its delay, with the last payload."""
    body = {"unique_key": "index", "unique_scope": "queued", "unique_replace": True, "delay_seconds": 10}
    assert web.send("PUT", "/jobs/enqueue", body | {"payload": 1}).json == {"id": 1}
    replica.clock_ahead_ms += 6_000
    reply = web.send("PUT", "/jobs/enqueue", body | {"payload": 2})
    assert (reply.status, reply.json) == (200, {"id": 1, "duplicate": True, "replaced": True})
    replica.clock_ahead_ms += 6_000
    assert web.send("POST", "/jobs/dequeue").status == 204
    replica.clock_ahead_ms += 4_000
    assert web.send("POST", "/jobs/dequeue").json["payload"] == 2
    assert web.send("PUT", "/jobs/enqueue", body | {"payload": 3}).json == {"id": 2}


def test_a_replaced_job_waits_no_longer_than_its_maximum(web: Web, replica: StandInReplica) -> None:
    """Counted from its creation, however many requests follow."""
    body = {"unique_key": "k", "unique_replace": True, "unique_max_wait_seconds": 15, "delay_seconds": 10}
    for payload in range(3):
        web.send("PUT", "/jobs/enqueue", body | {"payload": payload})
        replica.clock_ahead_ms += 5_000
    assert web.send("POST", "/jobs/dequeue").json["payload"] == 2


def test_a_job_in_progress_is_not_replaced(web: Web) -> None:
    """With an explicit scope it keeps its key, and the new job is dropped. A batch has the positions of both kinds."""
    body = {"unique_key": "k", "unique_replace": True, "unique_scope": "unfinished"}
    web.send("PUT", "/jobs/enqueue", body | {"payload": 1})
    web.send("POST", "/jobs/dequeue")
    assert web.send("PUT", "/jobs/enqueue", body | {"payload": 2}).json == {"id": 1, "duplicate": True}
    other = {"unique_key": "other"}
    web.send("PUT", "/jobs/enqueue", other)
    reply = web.send("PUT", "/jobs/enqueue", [body, {}, other | {"unique_replace": True}, other])
    assert reply.json == {"ids": [1, 3, 2, 2], "duplicates": [0, 2, 3], "replaced": [2]}
