"""The routes about the last hour and day, and `GET /status`: what fails now, and what else needs attention."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cqueue.server.core.types.results import Finding
from cqueue.server.web.schemas import statistics
from cqueue.server.web.schemas.statistics import Failing
from tests.server.web.callers import Callers, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import ANSWER_S, Web
from tests.support import eventually

COUNTS = ("enqueued", "concluded", "failed", "dead", "depth")


def counts(row: dict[str, Any]) -> list[int]:
    """The counts of a period or series."""
    return [row[name] for name in COUNTS]


def fail(web: Web, error: str, **job: Any) -> int:
    """Enqueue a job, dequeue and fail it for good; its id."""
    [job_id] = web.given_jobs(**job)
    web.send("POST", "/jobs/dequeue", {"queue": job.get("queue", "default")})
    web.send("POST", f"/jobs/{job_id}/fail", {"error": error, "retryable": False})
    return job_id


def test_the_history_has_a_period_for_each_minute_or_half_hour(web: Web) -> None:
    """The last one has what just happened."""
    web.given_jobs(3, queue="mail", type="receipt")
    web.send("POST", "/jobs/dequeue", {"queue": "mail"})
    web.send("POST", "/jobs/1/conclude")
    fail(web, "broken", queue="scans")
    for over, seconds, periods in (("hour", 60, 60), ("day", 1_800, 48)):
        history = web.send("GET", f"/history?range={over}").json
        assert (history["range"], history["step_seconds"], len(history["buckets"])) == (over, seconds, periods)
        last = history["buckets"][-1]
        assert counts(last) == [4, 1, 1, 1, 2]
        assert last["run_seconds"]["median"] <= last["run_seconds"]["p95"] < 60
        assert "wait_seconds" not in history["buckets"][0]
        assert "series" not in history
        assert last["at"] > history["buckets"][-2]["at"]
    only = web.send("GET", "/history?queue=mail&type=receipt").json
    assert counts(only["buckets"][-1]) == [3, 1, 0, 0, 2]


def test_the_series_of_a_history_begin_with_the_worst(web: Web) -> None:
    """By queue or by type."""
    web.given_jobs(2, queue="mail", type="receipt")
    fail(web, "broken", queue="scans", type="scan")
    for by, names in (("queue", ["scans", "mail"]), ("type", ["scan", "receipt"])):
        series = web.send("GET", f"/history?by={by}").json["series"]
        assert [each[by] for each in series] == names
        assert [counts(each) for each in series] == [[1, 0, 1, 1, 0], [2, 0, 0, 0, 2]]


def test_failures_are_grouped_by_type_and_error(web: Web) -> None:
    """With the newest error and jobs. Lists have pages."""
    for number in (4711, 12):
        fail(web, f"Traceback (most recent call last):\n  …\nKeyError: order {number}", type="receipt")
    last = fail(web, "no such file", type="scan")
    first = web.send("GET", "/failures?limit=1").json
    assert [each["jobs"] for each in first["failures"]] == [[last]]
    rest = web.send("GET", f"/failures?cursor={first['next']}").json
    assert rest["next"] is None
    [group] = rest["failures"]
    assert (group["type"], group["error"], group["jobs"]) == ("receipt", "KeyError: order 12", [2, 1])
    assert (group["attempts"], group["dead"], group["queues"]) == (2, 2, ["default"])
    assert group["first_at"] <= group["last_at"]
    assert web.send("GET", "/failures?order=frequent").json["failures"][0] == group
    assert web.send("GET", "/failures?type=receipt&queue=default").json["failures"] == [group]
    refused = web.send("GET", "/failures?cursor=MTIz")
    assert (refused.status, refused.json["code"]) == (422, "invalid_field")


def test_consumers_are_listed_with_the_jobs_that_they_hold(web: Web) -> None:
    """One without a name stands for all that give none."""
    web.given_jobs(3)
    web.request("POST", "/jobs/dequeue", headers={"Consumer-Id": "mailer-1"})
    web.send("POST", "/jobs/dequeue")
    web.send("POST", "/jobs/2/conclude")
    [holding, idle] = web.send("GET", "/consumers").json["consumers"]
    assert (holding["name"], holding["in_progress"], holding["queues"]) == ("mailer-1", 1, ["default"])
    assert holding["since"] <= holding["last_seen_at"]
    assert (idle["name"], idle["in_progress"], idle["concluded"]) == (None, 0, 1)
    assert "since" not in idle


def test_consumers_that_wait_are_listed_before_their_first_job(web: Web) -> None:
    """With the queues that they ask for, whether these exist or not."""
    web.given_jobs()
    web.request("POST", "/jobs/dequeue", headers={"Consumer-Id": "holding"})
    with ThreadPoolExecutor() as threads:
        wish = b'{"queues": ["mail", "scans"], "wait": 60}'
        json = {"Content-Type": "application/json", "Consumer-Id": "new"}
        waiting = threads.submit(web.request, "POST", "/jobs/dequeue", wish, json)
        eventually(lambda: len(web.send("GET", "/consumers").json["consumers"]) == 2)
        [holding, new] = web.send("GET", "/consumers").json["consumers"]
        web.given_jobs(queue="scans")
        assert waiting.result(ANSWER_S).status == 200
    assert (holding["name"], "waits_in" in holding) == ("holding", False)
    assert (new["name"], new["in_progress"], new["queues"], new["waits_in"]) == ("new", 0, [], ["mail", "scans"])


def test_a_caller_sees_the_statistics_of_its_queues(own_replica: StandInReplica, tmp_path: Path) -> None:
    """And may not ask for those of others."""
    callers = Callers(tmp_path)
    callers.add("ann", "admin")
    callers.add("bob", "operator", queues=("mail-*",))
    with given_secured_app_with_replica(callers, own_replica) as secured:

        def read(path: str) -> Any:
            return secured.call("bob", "GET", path).json

        for queue in ("mail-1", "scans"):
            secured.call("ann", "PUT", "/jobs/enqueue", {"queue": queue})
            job = secured.call("ann", "POST", "/jobs/dequeue", {"queue": queue}, {"Consumer-Id": queue}).json
            assert job is not None
            secured.call("ann", "POST", f"/jobs/{job['id']}/fail", {"error": queue, "retryable": False})
        assert counts(read("/history")["buckets"][-1]) == [1, 0, 1, 1, 0]
        assert [each["queue"] for each in read("/history?by=queue")["series"]] == ["mail-1"]
        assert [each["queues"] for each in read("/failures")["failures"]] == [["mail-1"]]
        assert [each["name"] for each in read("/consumers")["consumers"]] == ["mail-1"]
        for path in ("/history?queue=scans", "/failures?queue=scans"):
            assert secured.call("bob", "GET", path).status_code == 403


# -- `GET /status` and the jobs behind failures ----------------------------------------------------


MINUTE_MS = 60_000
NOW = 1_000_000


def run_jobs(web: Web, count: int, error: str | None = None, **job: Any) -> None:
    """Enqueue and dequeue jobs, and conclude them, or fail them for good."""
    web.given_jobs(count, **job)
    for _ in range(count):
        held = web.send("POST", "/jobs/dequeue", {"queue": job["queue"]}).json
        report = {"lease_token": held["lease_token"]}
        failure = {"error": error, "retryable": False}
        verb = "conclude" if error is None else "fail"
        web.send("POST", f"/jobs/{held['id']}/{verb}", report | ({} if error is None else failure))


def test_the_status_names_the_queue_that_fails_and_what_its_jobs_share(web: Web) -> None:
    """A tag that the concluded jobs have as well says nothing."""
    run_jobs(web, 3, queue="payments", tags={"release": "2.40", "env": "prod"})
    run_jobs(web, 4, "card 4711 declined", queue="payments", tags={"release": "2.41", "env": "prod"})
    run_jobs(web, 2, queue="mail")
    status = web.send("GET", "/status").json
    [failing] = status["failing"]
    assert (failing["queue"], failing["jobs"], failing["dead"]) == ("payments", 4, 4)
    assert (failing["tags"], failing["ratio"]) == ({"release:2.41": 4}, pytest.approx(4 / 7, abs=0.001))
    assert failing["error"] == "card 4711 declined"
    assert failing["per_second"] > 0
    assert (status["attention"], status["total"]) == ([], 2)
    assert web.send("GET", f"/jobs/count?failure={failing['failure']}").json["matched"] == 4


@pytest.mark.parametrize("consistency", ["stale", "linearizable"])
def test_a_node_without_a_leader_reports_only_the_problems_of_the_members(web: Web, consistency: str) -> None:
    """What failed last may have healed long ago."""
    run_jobs(web, 4, "card 4711 declined", queue="payments")
    findings = [Finding("member_down", "b:4000", 1), Finding("no_leader", "a:4000", 1)]
    web.replica.status = msgspec.structs.replace(web.replica.status, leader=None, findings=findings)
    status = web.send("GET", f"/status?consistency={consistency}").json
    assert [each["code"] for each in status["problems"]] == ["no_leader", "member_down"]
    assert (status["failing"], status["is_partial"]) == ([], True)


def test_a_healed_queue_is_well(web: Web) -> None:
    """Redriven jobs are not dead any more, although the group of failures counts their deaths."""
    run_jobs(web, 2, "no card", queue="payments")
    [group] = web.send("GET", "/failures?now=true").json["failures"]
    assert (group["dead"], group["now"]["dead"], sum(group["now"]["minutes"])) == (2, 2, 2)
    web.send("POST", "/jobs/redrive", {"filter": {"queue": "payments"}})
    for _ in range(2):
        job = web.send("POST", "/jobs/dequeue", {"queue": "payments"}).json
        web.send("POST", f"/jobs/{job['id']}/conclude")
    run_jobs(web, 60, queue="payments")
    [group] = web.send("GET", "/failures?now=true").json["failures"]
    assert (group["dead"], group["now"]["dead"], group["now"]["jobs"]) == (2, 0, 0)
    assert "now" not in web.send("GET", "/failures").json["failures"][0]
    status = web.send("GET", "/status").json
    assert (status["failing"], status["attention"]) == ([], [])


def test_a_transient_queue_needs_no_consumer(web: Web) -> None:
    """Jobs that expire there are no trouble, unlike those of other queues."""
    for queue in ("mail", "mail.transient"):
        web.given_jobs(1, queue=queue, expires_in_seconds=1)
        web.given_jobs(1, queue=queue)
    web.replica.clock_ahead_ms += 10 * MINUTE_MS
    web.given_jobs(1, queue="new")
    attention = web.send("GET", "/status").json["attention"]
    assert [(each["queue"], each["reasons"]) for each in attention] == [("mail", ["expired", "late", "no_consumer"])]


def test_paused_and_full_queues_need_attention(web: Web) -> None:
    """Those that are full come first."""
    web.given_jobs(2, queue="mail")
    web.given_jobs(3, queue="scans")
    web.send("POST", "/queues/mail/pause")
    web.send("PATCH", "/queues/scans", {"max_depth": 3})
    attention = web.send("GET", "/status").json["attention"]
    assert [(each["queue"], each["reasons"], each["depth"]) for each in attention] == [
        ("scans", ["full"], 3),
        ("mail", ["paused"], 2),
    ]


def test_dead_letters_count_for_the_queue_in_which_they_died(web: Web) -> None:
    """They can be selected by that queue, and moved back."""
    web.send("PATCH", "/queues/mail", {"dead_letter_queue": "letters"})
    run_jobs(web, 2, "no such address", queue="mail")
    web.given_jobs(1, queue="letters")
    status = web.send("GET", "/status").json
    assert [(each["queue"], each["dead"]) for each in status["failing"]] == [("mail", 2)]
    [group] = web.send("GET", "/failures?now=true").json["failures"]
    assert (group["now"]["dead"], group["now"]["dead_letters"]) == (0, 2)
    letters = {"dead_letter_source": "mail"}
    assert web.send("GET", "/jobs/count?dead_letter_source=mail").json["matched"] == 2
    moved = web.send("POST", "/jobs/update", {"filter": letters, "changes": {"queue": "mail"}}).json
    assert (moved["matched"], moved["done"]) == (2, True)
    assert web.send("GET", "/queues/mail").json["depth"] == 2


def test_a_page_may_get_a_result_that_is_some_seconds_old(own_web: Web) -> None:
    """But never one from before its own changes."""
    run_jobs(own_web, 1, "no card", queue="payments")
    path = "/failures?now=true&consistency=stale&min_index="
    index = own_web.send("GET", "/jobs/1").index
    assert own_web.send("GET", f"{path}{index}").json["failures"][0]["now"]["dead"] == 1
    index = own_web.send("POST", "/jobs/1/redrive").index
    assert own_web.send("GET", f"{path}{index}").json["failures"][0]["now"]["dead"] == 0


@pytest.mark.parametrize(
    ("minutes", "expected"),
    [
        ({}, None),
        ({0: (0, 9)}, None),
        ({0: (3, 100)}, None),
        ({0: (3, 30)}, (0, 3)),
        # A minute that has just begun does not hide the one before.
        ({0: (0, 1), 1: (30, 30)}, (1, 30)),
        ({0: (1, 1), 1: (9, 9), 4: (5, 5), 5: (0, 9), 6: (9, 9)}, (4, 10)),
        # A queue without attempts fails for a while as it did before.
        ({7: (2, 2), 8: (1, 1)}, (8, 2)),
        ({10: (2, 2)}, None),
    ],
)
def test_failures_begin_after_the_last_minute_that_was_fine(
    minutes: dict[int, tuple[int, int]], expected: tuple[int, int] | None
) -> None:
    """By minutes ago: failed attempts, and all that ended."""
    found = statistics.failing("mail", {NOW - ago: ended for ago, ended in minutes.items()}, NOW * MINUTE_MS + 500)
    assert (found and (NOW - found.since_ms // MINUTE_MS, found.failed)) == expected


def test_failures_of_more_than_an_hour_have_a_start_as_well() -> None:
    """To the half hour, from the figures of a day."""
    now_ms = NOW // 30 * 30 * MINUTE_MS
    found = Failing("mail", now_ms - 59 * MINUTE_MS, 9, 9, MINUTE_MS)
    assert statistics.is_from_before(found, now_ms)
    half_hour = now_ms // (30 * MINUTE_MS)
    ended = {half_hour - ago: (0, 9) if ago == 5 else (9, 9) for ago in range(9)}
    since_ms = statistics.since_yesterday(found, ended).since_ms
    assert since_ms == now_ms - 4 * 30 * MINUTE_MS


def test_an_sqs_action_by_get_is_refused(web):
    reply = web.send("GET", "/?Action=SendMessage&MessageBody=hello")
    assert (reply.status, "POST" in reply.json["detail"]) == (422, True)
