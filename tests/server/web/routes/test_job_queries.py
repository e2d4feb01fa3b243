"""Queries for jobs over HTTP: single jobs, counts, and lists with filters, pages and cursors."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote, urlencode

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import STATUSES
from cqueue.server.node import ipc
from cqueue.server.web.schemas.queues import EVENTS
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web
from tests.support import eventually

PATHS = ["/jobs/1", "/jobs/1/history", "/jobs/1/explain", "/jobs/1/parents", "/jobs/1/graph", "/jobs/stats"]
ALWAYS = {"id", "type", "status", "queue", "priority", "payload", "created_at", "attempt", "max_attempts"}


def test_a_job_shows_the_fields_of_its_status(web: Web, replica: StandInReplica) -> None:
    """QUEUED, then IN_PROGRESS until each lease expires, and DEAD after the last attempt."""
    web.given_jobs()
    assert web.send("GET", "/jobs/1").json.keys() == ALWAYS
    for attempt in range(1, constants.ATTEMPTS_MAX_DEFAULT + 1):
        web.send("POST", "/jobs/dequeue", {"lease_seconds": 1}, consumer_id="c")
        job = web.send("GET", "/jobs/1").json
        assert job["attempt"] == attempt
        errors = {"errors", "tries"} if attempt > 1 else set()
        assert job.keys() == ALWAYS | {"lease_token", "lease_expires_at", "consumer"} | errors
        replica.clock_ahead_ms += 1_000
    assert web.send("POST", "/jobs/dequeue").status == 204
    job = web.send("GET", "/jobs/1").json
    assert job["status"] == "DEAD"
    assert job.keys() == ALWAYS | {"finished_at", "errors", "tries"}


def test_a_concluded_job_shows_its_result(web: Web) -> None:
    """And the time at which it finished."""
    web.given_job_in_progress()
    web.send("POST", "/jobs/1/conclude", {"result": 1})
    assert web.send("GET", "/jobs/1").json.keys() == ALWAYS | {"finished_at", "result"}


def test_an_unknown_job_is_not_found(web: Web) -> None:
    """404 with the index the answer reflects."""
    reply = web.send("GET", "/jobs/1")
    assert (reply.status, reply.json["code"], reply.index) == (404, "not_found", 0)


@pytest.mark.parametrize(
    "job_id", ["0", "-1", "01", "1.0", "x", "9223372036854775808", "9" * 40, "%31%00", "¹", "1\u0662"]
)
def test_an_invalid_id_is_not_found(web: Web, job_id: str) -> None:
    """404 without a request to the replica."""
    reply = web.send("GET", f"/jobs/{job_id}")
    assert (reply.status, reply.json["code"]) == (404, "not_found")
    assert web.replica.kinds == []


def test_head_answers_like_get_without_the_body(web: Web) -> None:
    """With the same status and the same Content-Length."""
    web.given_jobs()
    length = len(web.send("GET", "/jobs/1").body)
    reply = web.send("HEAD", "/jobs/1")
    assert (reply.status, reply.body, reply.headers["Content-Length"]) == (200, b"", str(length))


def test_stats_of_an_empty_queue_are_zeros(web: Web) -> None:
    """Every status is included."""
    zeros = dict.fromkeys(STATUSES, 0)
    reply = web.send("GET", "/jobs/stats")
    assert reply.json == {
        "jobs": zeros,
        "total": 0,
        "queues": {"default": zeros},
        "totals": dict.fromkeys(EVENTS, 0),
    }
    assert reply.index == 0


def test_stats_count_jobs_by_status(web: Web) -> None:
    """Over all queues and by queue."""
    web.given_jobs(4)
    web.send("POST", "/jobs/dequeue", {"count": 3})
    web.send("POST", "/jobs/1/conclude")
    counts = dict.fromkeys(STATUSES, 0) | {"QUEUED": 1, "IN_PROGRESS": 2, "CONCLUDED": 1}
    stats = web.send("GET", "/jobs/stats").json
    assert (stats["jobs"], stats["total"], stats["queues"]) == (counts, 4, {"default": counts})
    assert (stats["totals"]["enqueued"], stats["totals"]["dequeued"], stats["totals"]["concluded"]) == (4, 3, 1)
    assert stats["oldest_created_at"] == web.send("GET", "/jobs/4").json["created_at"]
    assert stats["oldest_ready_at"] == stats["oldest_created_at"]


def test_stats_may_omit_the_queues(web: Web) -> None:
    """There may be many of them."""
    web.given_jobs(2)
    stats = web.send("GET", "/jobs/stats?by_queue=false").json
    assert (stats["total"], stats["queues"]) == (2, {})


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(
    ("query", "kind"),
    [("", ipc.QUERY), ("?consistency=linearizable", ipc.QUERY), ("?consistency=stale", ipc.PEEK)],
)
def test_the_consistency_parameter_selects_the_kind_of_query(web: Web, path: str, query: str, kind: int) -> None:
    """It is linearizable by default."""
    web.given_jobs()
    web.replica.kinds.clear()
    assert web.send("GET", path + query).status == 200
    assert web.replica.kinds == [kind]


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(("consistency", "kind"), [("linearizable", ipc.QUERY), ("stale", ipc.PEEK)])
def test_a_query_with_min_index_waits_for_that_index_first(web: Web, path: str, consistency: str, kind: int) -> None:
    """The replica gets AWAIT before the query."""
    web.given_jobs()
    index = web.send("GET", "/jobs/stats").index
    web.replica.kinds.clear()
    reply = web.send("GET", f"{path}?consistency={consistency}&min_index={index}")
    assert (reply.status, reply.index) == (200, index)
    assert web.replica.kinds == [ipc.AWAIT, kind]


def test_an_index_that_is_not_reached_in_time_is_answered_503(web: Web) -> None:
    """With Retry-After and the current index of the node; the query itself is not sent."""
    web.given_jobs()
    web.replica.kinds.clear()
    reply = web.send("GET", "/jobs/1?min_index=9223372036854775807")
    assert (reply.status, reply.json["code"], reply.index) == (503, "index_not_reached", 1)
    assert reply.headers["Retry-After"] == "1"
    assert web.replica.kinds == [ipc.AWAIT]


@pytest.mark.parametrize("value", ["", "-1", "x", "1.5", "9223372036854775808", "1" * 40, "%D9%A1"])
def test_an_invalid_min_index_is_refused(web: Web, value: str, wording) -> None:
    """422 that names the parameter."""
    reply = web.send("GET", f"/jobs/stats?min_index={value}")
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert reply.json["detail"] == wording


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(
    "query", ["consistency=eventual", "consistency=", "consistency", "stale=1", "consistency=stale&x=1"]
)
def test_unknown_parameters_and_values_are_refused(web: Web, path: str, query: str, wording) -> None:
    """422 invalid_field."""
    reply = web.send("GET", f"{path}?{query}")
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert reply.json["detail"] == wording


# -- history, explain --------------------------------------------------------------------------------


def test_a_history_has_every_change_with_its_index(web: Web, replica: StandInReplica) -> None:
    """Oldest first: the event, the new status, the time, and the consumer."""
    web.given_jobs(delay_seconds=5)
    replica.clock_ahead_ms += 5_000
    web.send("POST", "/jobs/dequeue", consumer_id="c1")
    web.send("POST", "/jobs/1/fail", {"error": "boom", "retry_in_seconds": 0})
    web.send("POST", "/jobs/dequeue", consumer_id="c2")
    web.send("POST", "/jobs/1/cancel")
    web.send("POST", "/jobs/1/conclude")
    reply = web.send("GET", "/jobs/1/history")
    history = reply.json
    assert (history["id"], reply.index) == (1, 6)
    assert "forgotten" not in history
    times = [change.pop("at") for change in history["changes"]]
    assert times == sorted(times)
    first = {"attempt": 1, "lease_token": 1, "consumer": "c1"}
    second = {"attempt": 2, "lease_token": 2, "consumer": "c2"}
    assert history["changes"] == [
        {"event": "enqueue", "status": "SCHEDULED", "index": 1},
        {"event": "become_due", "status": "QUEUED", "index": 2},
        {"event": "hand_out", "status": "IN_PROGRESS", "index": 2, **first},
        {"event": "retry_now", "status": "QUEUED", "index": 3, **first, "error": "boom"},
        {"event": "hand_out", "status": "IN_PROGRESS", "index": 4, **second},
        {"event": "request_cancel", "status": "IN_PROGRESS", "index": 5, **second},
        {"event": "cancel", "status": "CANCELLED", "index": 6, **second},
    ]


def test_a_long_history_has_the_number_of_omitted_changes(web: Web) -> None:
    """The newest changes are kept."""
    web.given_jobs(max_attempts=1000)
    for _ in range(constants.CHANGES_KEPT_MAX):
        web.send("POST", "/jobs/dequeue")
        web.send("POST", "/jobs/1/fail", {"retry_in_seconds": 0})
    history = web.send("GET", "/jobs/1/history").json
    assert history["forgotten"] == constants.CHANGES_KEPT_MAX
    assert history["changes"][-1]["attempt"] == constants.CHANGES_KEPT_MAX


def test_explain_gives_the_reasons_why_a_job_is_not_running(web: Web, replica: StandInReplica) -> None:
    """Also for a job in progress, which is held, and for a finished one."""
    web.given_jobs(2)

    def explained(job_id: int) -> dict[str, object]:
        answer: dict[str, object] = web.send("GET", f"/jobs/{job_id}/explain").json
        assert answer.pop("id") == job_id
        return answer

    assert explained(1) == {"status": "QUEUED", "reasons": ["next", "no_consumer"]}
    assert explained(2) == {"status": "QUEUED", "reasons": ["behind", "no_consumer"], "ahead": 1}
    web.send("POST", "/queues/default/pause")
    assert explained(2)["reasons"] == ["behind", "queue_paused"]
    web.send("POST", "/queues/default/resume")
    job = web.send("POST", "/jobs/dequeue").json
    assert explained(1) == {"status": "IN_PROGRESS", "reasons": ["held"], "until": job["lease_expires_at"]}
    web.send("POST", "/jobs/1/cancel")
    assert explained(1)["reasons"] == ["held", "cancel_requested"]
    web.send("POST", "/jobs/1/release")
    assert explained(1) == {"status": "CANCELLED", "reasons": ["finished"]}
    web.send("POST", "/jobs/dequeue")
    run_at = web.send("POST", "/jobs/2/fail").json["run_at"]
    assert explained(2) == {"status": "SCHEDULED", "reasons": ["backing_off"], "until": run_at}
    web.given_jobs()
    assert explained(3)["reasons"] == ["next"]
    web.given_jobs(delay_seconds=60)
    assert explained(4)["reasons"] == ["delayed"]


@pytest.mark.parametrize("path", ["/jobs/7/history", "/jobs/7/log", "/jobs/7/explain", "/jobs/7?wait=1"])
def test_queries_about_an_unknown_job_are_not_found(web: Web, path: str) -> None:
    """404 at once, also with `wait`."""
    reply = web.send("GET", path)
    assert (reply.status, reply.json["code"]) == (404, "not_found")


# -- waiting for the result --------------------------------------------------------------------------


@pytest.mark.parametrize("more", ["", "&consistency=stale"])
def test_a_client_may_wait_for_the_result(web: Web, replica: StandInReplica, more: str) -> None:
    """The response comes when the job is finished, not at an earlier change."""
    web.given_job_in_progress()
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(web.send, "GET", f"/jobs/1?wait=60&until=finished{more}")
        eventually(lambda: replica.parked == 1)
        web.send("POST", "/jobs/1/progress", {"percent": 50})
        assert not waiting.done()
        web.send("POST", "/jobs/1/conclude", {"result": 42})
        job = waiting.result().json
    assert (job["status"], job["result"]) == ("CONCLUDED", 42)


def test_a_client_may_wait_until_its_job_has_failed(web: Web, replica: StandInReplica) -> None:
    """In a dead-letter queue others decide what becomes of it. Without `until` the wait goes on."""
    web.send("PATCH", "/queues/default", {"dead_letter_queue": "dead"})
    web.given_job_in_progress()
    with ThreadPoolExecutor(2) as threads:
        until_failed = threads.submit(web.send, "GET", "/jobs/1?wait=60&until=finished")
        until_finished = threads.submit(web.send, "GET", "/jobs/1?wait=60")
        eventually(lambda: replica.parked == 2)
        web.send("POST", "/jobs/1/fail", {"retryable": False})
        assert until_failed.result().json["dead_letter_source"] == "default"
        assert web.send("GET", "/jobs/1?wait=60&until=finished").json["status"] == "QUEUED"
        assert not until_finished.done()
        web.send("POST", "/jobs/1/cancel")
        assert until_finished.result().json["status"] == "CANCELLED"


def test_a_wait_that_times_out_returns_the_unfinished_job(web: Web) -> None:
    """200 with its current status."""
    web.given_jobs()
    reply = web.send("GET", "/jobs/1?wait=0.05")
    assert (reply.status, reply.json["status"]) == (200, "QUEUED")


def test_a_finished_job_is_returned_without_waiting(web: Web, replica: StandInReplica) -> None:
    """Whatever the `wait` is."""
    web.given_jobs()
    web.send("POST", "/jobs/1/cancel")
    assert web.send("GET", "/jobs/1?wait=60").json["status"] == "CANCELLED"
    assert replica.parked == 0


@pytest.mark.parametrize(
    "query",
    ["wait=-1", "wait=60.1", "wait=", "wait=nan", "wait=1e9", "wait=1&until=dead", "until=finished", "wait=1&wait=2"],
)
def test_an_invalid_wait_is_refused(web: Web, query: str, wording) -> None:
    """422 that names the parameter."""
    reply = web.send("GET", f"/jobs/1?{query}")
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert reply.json["detail"] == wording


# -- `GET /jobs` -----------------------------------------------------------------------------------


def _ids(answer: Any) -> list[int]:
    return [job["id"] for job in answer["jobs"]]


def test_jobs_are_listed_oldest_first(web: Web) -> None:
    """Without a filter all of them, each with the same fields as in `GET /jobs/{id}`."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue")
    reply = web.send("GET", "/jobs")
    assert reply.json == {"jobs": [web.send("GET", f"/jobs/{job_id}").json for job_id in (1, 2, 3)], "next": None}
    assert reply.index == 2


def test_a_list_without_matches_is_empty(web: Web) -> None:
    """200 without a next page."""
    reply = web.send("GET", "/jobs?status=DEAD")
    assert (reply.status, reply.json) == (200, {"jobs": [], "next": None})


@pytest.mark.parametrize(
    ("query", "ids"),
    [
        ("queue=mail", [2, 5]),
        ("queue=none", []),
        ("type=A", [1, 5]),
        ("type=A&type=B", [1, 3, 5]),
        ("order=newest&type=A&type=B", [5, 3, 1]),
        ("status=IN_PROGRESS", [1]),
        ("status=QUEUED&status=SCHEDULED&queue=default", [3, 4]),
        ("tag=to:ada", [3, 5]),
        ("tag=to:ada&tag=from:bob", [5]),
        ("tag=to:", []),
        ("tag=url:http://x", [4]),
        ("type=A&queue=mail&status=QUEUED&tag=to:ada", [5]),
        ("created_from=2001-01-01T00:00:00Z", [1, 2, 3, 4, 5]),
        ("created_from=9998-01-01T00:00:00Z", []),
        ("created_before=2001-01-01T00:00:00.5%2B02:00", []),
        ("created_from=1901-01-01T00:00:00Z&created_before=9998-01-01T00:00:00-12:00", [1, 2, 3, 4, 5]),
        ("text=ORDER%204711", [2]),
        ("text=gr%C3%B6%C3%9Fe&type=A", [5]),
        ("tag_value=ada", [3, 5]),
        ("consumer=mailer-1", [1]),
        ("consumer=mailer-1&status=QUEUED", []),
        ("failure=0123456789abcdef", []),
    ],
)
@pytest.mark.parametrize("limit", [1, 100])
def test_a_list_may_be_filtered(web: Web, query: str, ids: list[int], limit: int) -> None:
    """By queue, statuses, types, tags, time, text and consumer, with any page size."""
    web.given_jobs(type="A")
    web.given_jobs(queue="mail", payload="Order 4711")
    web.given_jobs(type="B", tags={"to": "ada"})
    web.given_jobs(delay_seconds=5, tags={"url": "http://x"})
    web.given_jobs(type="A", queue="mail", tags={"to": "ada", "from": "bob"}, payload="Größe")
    web.send("POST", "/jobs/dequeue", {"type": "A"}, consumer_id="mailer-1")
    found: list[int] = []
    cursor = ""
    while True:
        answer = web.send("GET", f"/jobs?{query}&limit={limit}{cursor}").json
        assert len(answer["jobs"]) <= limit
        found += _ids(answer)
        if answer["next"] is None:
            break
        cursor = f"&cursor={answer['next']}"
    assert found == ids


def test_created_from_is_inclusive_and_created_before_exclusive(web: Web, replica: StandInReplica) -> None:
    """To the millisecond."""
    web.given_jobs()
    replica.clock_ahead_ms += 1_000
    web.given_jobs()
    first, second = (job["created_at"] for job in web.send("GET", "/jobs").json["jobs"])
    assert _ids(web.send("GET", "/jobs?" + urlencode({"created_from": first, "created_before": second})).json) == [1]
    assert _ids(web.send("GET", "/jobs?" + urlencode({"created_from": second.lower()})).json) == [2]


def test_a_rare_match_is_found_in_one_request(web: Web) -> None:
    """The node searches until the page is full or no jobs are left."""
    for _ in range(3):
        web.given_jobs(constants.ENQUEUE_JOBS_MAX)
    web.given_jobs(queue="rare")
    answer = web.send("GET", "/jobs?queue=rare").json
    assert _ids(answer) == [3 * constants.ENQUEUE_JOBS_MAX + 1]
    assert answer["next"] is None


def test_the_size_of_the_payloads_in_a_page_is_limited(web: Web) -> None:
    """The page then has fewer jobs than `limit`, and a cursor for the others."""
    payload = "x" * (200 * 1024)
    for _ in range(50):
        web.send("PUT", "/jobs/enqueue", {"payload": payload})
    answer = web.send("GET", "/jobs?limit=1000").json
    count = len(answer["jobs"])
    assert count == constants.DEQUEUE_PAYLOAD_BYTES_MAX // (len(payload) + 2)
    assert _ids(web.send("GET", f"/jobs?limit=1000&cursor={answer['next']}").json) == list(range(count + 1, 51))


def test_the_size_of_the_errors_in_a_page_is_limited(web: Web) -> None:
    """Also without payloads: the node reads each error to find the line that names it."""
    jobs = web.given_jobs(150)
    held = web.send("POST", "/jobs/dequeue", {"count": 150}).json["jobs"]
    error = "x" * constants.ERROR_CHARS_MAX
    for start in range(0, 150, 3):
        failed = [{"id": job["id"], "error": error, "retryable": False} for job in held[start : start + 3]]
        web.send("POST", "/jobs/fail", {"jobs": failed})
    answer = web.send("GET", "/jobs?payload=false&limit=1000").json
    count = len(answer["jobs"])
    assert count == constants.DEQUEUE_PAYLOAD_BYTES_MAX // (len(error) + len("null"))
    rest = web.send("GET", f"/jobs?payload=false&limit=1000&cursor={answer['next']}").json
    assert _ids(answer) + _ids(rest) == jobs


def test_a_page_without_payloads_has_the_last_line_of_errors(web: Web) -> None:
    """So it is short however long payloads, results and errors are."""
    web.given_jobs(payload="long", attributes={"a": {"data_type": "String", "value": "b"}}, tags={"to": "ada"})
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue", {"count": 3})
    error = 'Traceback (most recent call last):\n  File "a.py", line 3\nValueError: blank address\n'
    web.send("POST", "/jobs/1/fail", {"error": error, "retryable": False})
    web.send("POST", "/jobs/2/end-lease")
    web.send("POST", "/jobs/3/conclude", {"result": "long"})

    [dead, lost, concluded] = web.send("GET", "/jobs?payload=false").json["jobs"]

    whole = web.send("GET", "/jobs/1").json
    assert (whole.pop("errors")[0]["error"], whole.pop("attributes").keys()) == (error, {"a"})
    assert whole["created_at"] <= dead.pop("started_at") <= whole["finished_at"]
    assert dead == whole | {"payload": None, "last_error": "ValueError: blank address"}
    assert lost["last_error"] == ""
    assert concluded.keys() == lost.keys() - {"last_error", "tries"} | {"started_at", "finished_at"}


@pytest.mark.parametrize(("query", "matched"), [("", 5), ("status=QUEUED", 4), ("queue=mail&text=BIG", 2)])
def test_matching_jobs_can_be_counted(web: Web, query: str, matched: int) -> None:
    """With the parameters of the list; `limit` and `payload` make no difference."""
    web.given_jobs(3)
    web.given_jobs(2, queue="mail", payload="big")
    web.send("POST", "/jobs/dequeue")
    reply = web.send("GET", f"/jobs/count?{query}&limit=1&payload=false&order=newest")
    assert (reply.status, reply.json, reply.index) == (200, {"matched": matched, "next": None}, 3)


def test_a_count_continues_where_the_last_one_stopped(web: Web) -> None:
    """The cursors are those of the list."""
    web.given_jobs(5)
    cursor = web.send("GET", "/jobs?limit=2").json["next"]
    assert web.send("GET", f"/jobs/count?cursor={cursor}").json == {"matched": 3, "next": None}


WRONG = {
    "limit=0": "limit",
    "limit=1001": "limit",
    "limit=ten": "limit",
    "limit=": "limit",
    "limit=1&limit=2": "limit",
    "limit=%D9%A1": "limit",
    "cursor=5": "cursor",
    "cursor=%FF": "cursor",
    "cursor=LTE": "cursor",
    "cursor=MA": "cursor",
    "cursor=OTk5OTk5OTk5OTk5OTk5OTk5OQ": "cursor",
    "queue=a%2Fb": "queue",
    "queue=": "queue",
    "queue=a&queue=b": "queue",
    "status=DONE": "status",
    "status=waiting": "status",
    "type=": "type",
    "type=%0A": "type",
    "&".join(f"type=t{number}" for number in range(65)): "type",
    "tag=to": "tag",
    "tag=:x": "tag",
    "tag=a:1&tag=a:2": "tag",
    "tag=a:%0A": "tag",
    "&".join(f"tag=t{number}:" for number in range(17)): "tag",
    "created_from=yesterday": "created_from",
    "created_from=2026-01-02": "created_from",
    "created_from=2026-01-02T03:04:05": "created_from",
    "created_from=2026-01-02T03:04:05+01:00": "%2B",
    "created_before=9999-12-31T23:59:59Z": "created_before",
    "created_before=1e9": "created_before",
    "text=": "text",
    f"text={'x' * 201}": "text",
    "consumer=": "consumer",
    "consumer=%0A": "consumer",
    "tag_value=%0A": "tag_value",
    "failure=9F2C": "failure",
    "payload=no": "payload",
    "consistency=none": "consistency",
    "page=2": "'page'",
    "wait=5": "'wait'",
}


@pytest.mark.parametrize(("query", "named"), WRONG.items(), ids=[query[:40] for query in WRONG])
def test_an_invalid_parameter_is_refused_by_name(web: Web, query: str, named: str) -> None:
    """422 invalid_field without a pointer, since pointers refer to the body."""
    reply = web.send("GET", f"/jobs?{query}")
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert named in reply.json["detail"]
    assert "pointer" not in reply.json
    assert web.replica.kinds == []


@pytest.mark.parametrize("query", ["cursor=%24%24", "limit=0", "queue=a"])
def test_the_list_of_queues_refuses_invalid_parameters(web: Web, query: str) -> None:
    """Also `queue`, which only the list of jobs has."""
    assert web.send("GET", f"/queues?{query}").status == 422


def test_names_in_the_query_string_are_percent_decoded(web: Web) -> None:
    """Those of queues, types and tags."""
    web.given_jobs(queue="a&b=c", type="x y+z", tags={"é": "100%"})
    query = urlencode({"queue": "a&b=c", "type": "x y+z", "tag": "é:100%"}, quote_via=quote)
    assert _ids(web.send("GET", f"/jobs?{query}").json) == [1]


def test_times_after_the_year_9999_are_shown_as_its_end(web: Web) -> None:
    """A delay and an expiry can add up to one."""
    web.send("PATCH", "/queues/default", {"expires_in_seconds": 31_622_400})
    web.given_jobs(run_at="9998-12-31T23:59:59Z")
    assert web.send("GET", "/jobs").json["jobs"][0]["expires_at"].startswith("9999-12-31T23:59:59")


def test_results_of_celery_need_their_queue_or_the_flag_transient(web: Web) -> None:
    """In lists, counts and changes. Other transient queues are ordinary."""
    results = "shop-celery-results.transient"
    [own], [result] = web.given_jobs(queue="mail.transient"), web.given_jobs(queue=results)
    for query, ids in {"": [own], "transient=true": [own, result], f"queue={results}": [result]}.items():
        assert _ids(web.send("GET", f"/jobs?{query}").json) == ids
        assert web.send("GET", f"/jobs/count?{query}").json["matched"] == len(ids)
    for more in ({}, {"transient": True}):
        assert web.send("POST", "/jobs/cancel", {"filter": {"status": "QUEUED", **more}}).json["matched"] == 1


def test_a_lookup_lists_the_jobs_that_hold_unique_keys(web: Web) -> None:
    ids = [web.given_jobs(queue="mail", unique_key=key)[0] for key in "abc"]
    web.send("POST", f"/jobs/{ids[0]}/cancel")
    found = web.send("POST", "/queues/mail/lookup", {"unique_keys": ["a", "c", "x"]}).json
    assert (_ids(found), found["next"]) == ([ids[2]], None)
    assert web.send("POST", "/queues/mail/lookup", {"unique_keys": ["a\n"]}).status == 422


def test_a_dequeue_can_put_the_priority_before_the_queue(web: Web) -> None:
    web.given_jobs(queue="first")
    [urgent] = web.given_jobs(queue="second", priority=1)
    assert web.send("POST", "/jobs/dequeue", {"queues": ["first", "second"], "by_priority": True}).json["id"] == urgent
