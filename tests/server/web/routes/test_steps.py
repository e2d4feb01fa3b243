"""Steps over HTTP: named values that a job keeps, waits for them, and answers."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types import constants
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Reply, Web


def _say(web: Web, verb: str, job_id: int = 1, **said: Any) -> Reply:
    return web.send("POST", f"/jobs/{job_id}/{verb}", said)


def _given_held_job(web: Web) -> dict[str, Any]:
    web.given_jobs()
    job: dict[str, Any] = web.send("POST", "/jobs/dequeue").json
    return job


def test_steps_come_with_the_job_until_it_ends(web: Web, replica: StandInReplica) -> None:
    """Lists without payloads leave them out."""
    job = _given_held_job(web)
    assert "steps" not in job
    reported = _say(web, "progress", lease_token=job["lease_token"], steps=[{"name": "charge", "value": {"id": 3}}])
    assert reported.status == 200
    _say(web, "answer", name="approval", value=None)
    replica.clock_ahead_ms += 400_000
    found = web.send("POST", "/jobs/dequeue").json
    first, second = found["steps"]
    assert first == {"name": "charge", "value": {"id": 3}, "at": first["at"], "attempt": 1}
    assert second == {"name": "approval", "value": None, "at": second["at"]}
    assert _say(web, "conclude").json["steps"] == found["steps"]
    assert web.send("GET", "/jobs").json["jobs"][0]["steps"] == found["steps"]
    assert "steps" not in web.send("GET", "/jobs?payload=false").json["jobs"][0]


def test_values_keep_the_text_that_the_client_sent(web: Web) -> None:
    """Numbers of any precision among them."""
    _given_held_job(web)
    text = '{"price": 1.10,  "id": 12345678901234567890}'
    web.request("POST", "/jobs/1/progress", f'{{"steps": [{{"name": "a", "value": {text} }}]}}'.encode())
    web.request("POST", "/jobs/1/answer", f'{{"value":{text},"name":"b"}}'.encode())
    assert web.send("GET", "/jobs/1").body.decode().count(f'"value":{text}') == 2


def test_a_released_job_waits_for_a_step(web: Web) -> None:
    """Without a delay, it waits for the longest time. An answer that came before ends the wait at once."""
    job = _given_held_job(web)
    token = job["lease_token"]
    waiting = _say(web, "release", lease_token=token, wait_for="approval", delay_seconds=60).json
    assert (waiting["status"], waiting["waiting_for"], waiting["attempt"]) == ("SCHEDULED", "approval", 0)
    assert web.send("GET", "/jobs/1/explain").json["reasons"] == ["asleep"]
    answered = _say(web, "answer", name="approval", value=True).json
    assert (answered["status"], "waiting_for" in answered) == ("QUEUED", False)
    assert web.send("POST", "/jobs/dequeue").json["attempt"] == 1
    assert _say(web, "release", wait_for="approval").json["status"] == "QUEUED"
    web.send("POST", "/jobs/dequeue")
    lasting = web.send("POST", "/jobs/release", {"jobs": [{"id": 1, "wait_for": "never"}]}).json["results"]
    assert lasting == [{"id": 1, "status": "SCHEDULED"}]
    assert web.send("GET", "/jobs/1").json["waiting_for"] == "never"


def test_a_job_shows_for_which_step_it_waits_behind_others(web: Web) -> None:
    """As an answer may come before its turn."""
    web.send("PUT", "/jobs/enqueue", [{"queue": "new", "order_key": "ann"}, {"order_key": "ann"}])
    web.send("POST", "/jobs/dequeue")
    _say(web, "release", job_id=2, wait_for="approval")
    moved = _say(web, "update", job_id=2, queue="new").json
    assert (moved["status"], moved["waiting_for"]) == ("BLOCKED", "approval")


def test_another_value_is_refused(web: Web) -> None:
    """By a consumer and by an answer; and so is an answer to a job that has ended."""
    _given_held_job(web)
    _say(web, "answer", name="approval", value=True)
    for reply in (
        _say(web, "answer", name="approval", value=False),
        _say(web, "progress", steps=[{"name": "approval", "value": False}]),
    ):
        assert (reply.status, reply.json["code"]) == (409, "step_exists")
    _say(web, "conclude")
    assert _say(web, "answer", name="approval", value=True).status == 200
    late = _say(web, "answer", name="more", value=True)
    assert (late.status, late.json["code"]) == (409, "already_finished")


def test_a_job_has_a_limited_number_of_steps(web: Web) -> None:
    """And of bytes in their values."""
    _given_held_job(web)
    web.send("PATCH", "/queues/default", {"max_steps_bytes": constants.STEPS_BYTES_MAX})
    text = "x" * (constants.STEPS_BYTES_MAX // 4 - 4_000)
    assert [_say(web, "answer", name=f"large {at}", value=text).status for at in range(5)] == [200] * 4 + [409]
    named = [{"name": str(at), "value": at} for at in range(4, constants.STEPS_MAX)]
    assert _say(web, "progress", steps=named).status == 200
    for reply in (_say(web, "answer", name="more", value=1), _say(web, "release", wait_for="more")):
        assert (reply.status, reply.json["code"]) == (409, "steps_full")


def test_a_job_forgets_its_steps_from_one_on(web: Web) -> None:
    """An update and a redrive can name it, also those of many jobs."""
    _given_held_job(web)
    _say(web, "progress", steps=[{"name": name, "value": 1} for name in "abcd"])
    _say(web, "fail", retryable=False)
    assert [step["name"] for step in _say(web, "redrive", from_step="d").json["steps"]] == ["a", "b", "c"]
    assert [step["name"] for step in _say(web, "update", from_step="c").json["steps"]] == ["a", "b"]
    _say(web, "cancel")
    missing = web.send("POST", "/jobs/redrive", {"filter": {"status": "CANCELLED"}, "from_step": "c"}).json
    assert missing == {"matched": 0, "done": True, "refused": {"step_not_found": 1}}
    assert web.send("POST", "/jobs/redrive", {"ids": [1], "from_step": "b"}).json["results"][0]["status"] == "QUEUED"
    assert [step["name"] for step in web.send("GET", "/jobs/1").json["steps"]] == ["a"]


DEEP = "[" * 129 + "]" * 129


@pytest.mark.parametrize(
    ("verb", "body", "pointer"),
    [
        ("progress", '{"steps": [{"name": "a"}]}', "/steps/0/value"),
        ("progress", '{"steps": [{"name": "a", "value": 1}, {"value": 1}]}', "/steps/1/name"),
        ("progress", '{"steps": [{"name": "a", "value": 1}, {"name": "a", "value": 1}]}', "/steps/1/name"),
        ("progress", '{"steps": [{"name": "a\\n", "value": 1}]}', "/steps/0/name"),
        ("progress", f'{{"steps": [{{"name": "a", "value": {DEEP}}}]}}', "/steps/0/value"),
        (
            "progress",
            '{"steps": [{"name": "a", "value": 1}], "step_errors": [{"name": "a", "error": 1}]}',
            "/step_errors/0/name",
        ),
        ("progress", f'{{"step_errors": [{{"name": "a", "error": {DEEP}}}]}}', "/step_errors/0/error"),
        ("release", '{"waits": [{"names": ["a"]}], "delay_seconds": 1}', "/waits"),
        ("release", '{"waits": [{"names": ["a", "\\t"]}]}', "/waits/0/names/1"),
        ("release", '{"wait_for": ""}', "/wait_for"),
        ("release", '{"wait_for": "\\u007f"}', "/wait_for"),
        ("answer", '{"value": 1}', "/name"),
        ("answer", '{"name": "a"}', "/value"),
        ("answer", f'{{"name": "{"a" * 129}", "value": 1}}', "/name"),
        ("answer", f'{{"name": "a", "value": {DEEP}}}', "/value"),
        ("redrive", '{"from_step": "\\t"}', "/from_step"),
        ("update", '{"from_step": "\\t"}', "/from_step"),
    ],
)
def test_an_error_names_the_place(web: Web, verb: str, body: str, pointer: str) -> None:
    """Also within an array of jobs."""
    _given_held_job(web)
    reply = web.request("POST", f"/jobs/1/{verb}", body.encode())
    assert (reply.status, reply.json["pointer"]) == (422 if "[[" not in body else 400, pointer)
    if verb in {"progress", "release"}:
        many = web.request("POST", f"/jobs/{verb}", f'{{"jobs": [{{"id": 1, {body[1:]}]}}'.encode())
        assert many.json["pointer"] == f"/jobs/0{pointer}"


def test_a_job_with_errors_of_steps_goes_to_consumers_that_know_them(web: Web) -> None:
    """The errors are no entries of `steps`."""
    _given_held_job(web)
    _say(web, "progress", steps=[{"name": "mail", "value": 1}], step_errors=[{"name": "card", "error": "declined"}])
    _say(web, "release")
    assert web.send("POST", "/jobs/dequeue").status == 204
    job = web.send("POST", "/jobs/dequeue", Consumer_Knows="other, step-errors").json
    assert [(step["name"], step["with_errors"]) for step in job["steps"]] == [("mail", True)]
    assert [(each["name"], each["error"]) for each in job["step_errors"]] == [("card", "declined")]
    assert "step_errors" not in _say(web, "progress", step_errors=[{"name": "card", "error": None}]).json


def test_a_job_shows_its_waits_and_their_timeouts(web: Web) -> None:
    """Lists find it by each name."""
    _given_held_job(web)
    job = _say(web, "release", waits=[{"names": ["paid", "withdrawn"]}, {"names": ["nap"], "seconds": 0}]).json
    assert [wait["names"] for wait in job["waits"]] == [["paid", "withdrawn"]]
    assert [(step["name"], step["value"], step["timed_out"]) for step in job["steps"]] == [("nap", None, True)]
    counts = [web.send("GET", f"/jobs/count?waiting_for={name}").json["matched"] for name in ("withdrawn", "nap")]
    assert counts == [1, 0]


def test_an_answer_finds_jobs_by_a_key_or_a_filter(web: Web) -> None:
    """By its key, a concluded job says whether it has this answer."""

    def answer(value: int = 1, **which: Any) -> Any:
        return web.send("POST", "/jobs/answer", {"name": "paid", "value": value, **which}).json

    for key in ("order-1", "order-2"):
        web.given_jobs(unique_key=key)
    assert [answer(unique_key=key)["matched"] for key in ("order-1", "order-3")] == [1, 0]
    _say(web, "conclude", web.send("POST", "/jobs/dequeue").json["id"])
    repeated = answer(queue="default", unique_key="order-1")
    assert repeated == {"matched": 1, "done": True, "repeated_answers": 1, "receivers": 1}
    assert answer(2, unique_key="order-1")["refused"] == {"already_finished": 1}
    assert answer(2, filter={"queue": "default"}) == {"matched": 1, "done": True, "receivers": 1}
    wrong = ({}, {"ids": [1], "unique_key": "k"}, {"ids": [1], "queue": "q"}, {"ids": [1], "after": 1})
    assert [answer(**which)["pointer"] for which in wrong] == ["", "", "/queue", "/after"]


def test_an_update_by_a_filter_skips_jobs_that_wait(web: Web) -> None:
    """Unless the filter asks for them, or the update only moves them."""
    _given_held_job(web)
    _say(web, "release", wait_for="approval")
    assert web.send("POST", "/jobs/update", {"filter": {"queue": "default"}, "changes": {"queue": "b"}}).json["matched"]
    answers = [
        web.send("POST", "/jobs/update", {"filter": which, "changes": {"delay_seconds": 0}}).json
        for which in ({"status": "SCHEDULED"}, {"waiting_for": "approval"})
    ]
    assert answers == [{"matched": 0, "done": True, "refused": {"asleep": 1}}, {"matched": 1, "done": True}]


def test_run_now_refuses_a_sleeping_job_with_a_conflict(web: Web) -> None:
    _given_held_job(web)
    _say(web, "release", wait_for="approval")
    answer = web.send("POST", "/jobs/1/update", {"run_now": True})
    assert (answer.status, answer.json["code"]) == (409, "asleep")
    assert web.send("POST", "/jobs/1/update", {"delay_seconds": 0}).json["status"] == "QUEUED"
