"""The status is critical only if a person has to act now. A few jobs that keep failing are a steady warning."""

from __future__ import annotations

import json
import random
import re
from itertools import groupby

import pytest
import urllib3

from cqueue.server.web.replica import failed_jobs
from tests.docs.monitoring import PROMETHEUS, PROMTOOL, promtool

pytestmark = pytest.mark.usefixtures("still_clock")


def problems(q):
    return {each.code: each for each in q.status().problems}


def work(q, broken=(), **how):
    """Run the ready jobs. Those with the payload "bad" fail, and so do the types in `broken`."""
    jobs = q.dequeue_many(1_000)
    bad = [job for job in jobs if job.payload == "bad" or job.type in broken]
    if bad:
        q.fail_many(bad, error="550 no such mailbox", **how)
    if len(bad) < len(jobs):
        q.conclude_many([job for job in jobs if job not in bad])


def work_for(q, minutes, **how):
    for _ in range(minutes):
        q.advance(60)
        work(q, **how)


def add(q, bad=0, good=0, **options):
    payloads = ["bad"] * bad + ["good"] * good
    q.enqueue_many([{"type": "mail", "payload": each, "max_attempts": 25, **options} for each in payloads])


def live(q, chance, minutes, per_hour, broken=()):
    """Send mails, of which 3 % have a bad address and a tenth are invoices. Yields the problems of each minute."""
    for minute in range(minutes):
        count = (minute + 1) * per_hour // 60 - minute * per_hour // 60
        kinds = chance.choices(("mail", "invoice"), (9, 1), k=count)
        news = [{"type": kind, "payload": "bad" if chance.random() < 0.03 else "good"} for kind in kinds]
        if news:
            q.enqueue_many([{**new, "max_attempts": 25} for new in news])
        work(q, broken)
        yield problems(q)
        q.advance(60)


def check_day(q, chance, per_hour):
    day = list(live(q, chance, 24 * 60, per_hour))
    assert {each.severity for found in day for each in found.values()} == {"warning"}
    # The timer of docs/production/monitoring.md sends a message at its start, and at each change.
    messages = [codes for codes, _ in groupby(map(sorted, day))]
    assert messages == [[], ["jobs_retrying"], ["jobs_dead", "jobs_retrying"]]


@pytest.mark.long
def test_a_day_with_few_mails_and_some_bad_addresses_is_quiet(q):
    check_day(q, random.Random(1), per_hour=4)  # noqa: S311 - reproducible


@pytest.mark.long
@pytest.mark.timeout(1_800)
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")
def test_a_busy_day_is_quiet_until_a_task_breaks(q, tmp_path, monkeypatch):
    monkeypatch.setattr(failed_jobs, "READ_S_MAX", 60)  # On a busy machine, a partial status would lack the dead jobs.
    chance = random.Random(1)  # noqa: S311 - reproducible
    check_day(q, chance, per_hour=6_000)
    scrapes = [scrape(q) for _ in live(q, chance, 6, 6_000)]
    for minute, found in enumerate(live(q, chance, 8, 6_000, broken=["invoice"]), 1):
        assert minute < 2 or found["failing"].severity == "critical"
        scrapes.append(scrape(q))
    series = [{"series": name, "values": " ".join(each.get(name, "_") for each in scrapes)} for name in scrapes[-1]]
    checks = [
        {
            "expr": 'count by (code, queue) (ALERTS{alertname="CqueueProblem", alertstate="firing"})',
            "eval_time": at,
            "exp_samples": [{"labels": f'{{code="{code}", queue="default"}}', "value": 1} for code in codes],
        }
        for at, codes in {"5m": ["jobs_retrying"], "12m": ["jobs_retrying", "failing"]}.items()
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    file = tmp_path / "day.yml"
    file.write_text(json.dumps({"rule_files": [str(PROMETHEUS / "cqueue.rules.yml")], "tests": [test]}))
    promtool("test", "rules", str(file))


def scrape(q):
    text = urllib3.request("GET", f"http://{q.address}/metrics").data.decode()
    return dict(re.findall(r"(cqueue_\w*problems\{.*\}) (\d+)", text))


@pytest.mark.parametrize(("bad", "good"), [(5, 0), (8, 12), (24, 76)])
def test_a_type_is_broken_if_a_fifth_of_its_jobs_fail_and_four_more(q, bad, good, wording):
    add(q, good=200, type="other")
    add(q, bad - 1, good)
    work(q)
    assert "failing" not in problems(q)
    add(q, 1)
    work(q)
    assert problems(q)["failing"].message == wording


def test_a_type_stays_broken_between_its_retries_until_new_jobs_succeed(q):
    add(q, 50, backoff={"seconds": 3_000})
    for _ in range(4):
        work(q)
        q.advance(2_000)
        assert "failing" in problems(q)
    add(q, good=20)
    work(q)
    q.advance(120)
    assert "failing" not in problems(q)


def test_the_retries_after_a_mailing_are_one_warning_that_counts_the_jobs_behind(q, wording):
    add(q, 9, 300)
    add(q, 1, 3, order_key="ada")
    work_for(q, 5)
    assert {code: each.message for code, each in problems(q).items()} == wording
    q.advance(60)
    assert (len(q.dequeue_many(20)), list(problems(q))) == (10, ["jobs_retrying"])


@pytest.mark.parametrize(("tags", "codes"), [({}, []), ({"task_id": "of-celery"}, ["failing", "jobs_retrying"])])
def test_polling_is_no_problem(q, tags, codes):
    add(q, 10, tags=tags)
    work_for(q, 6, retry_in_seconds=30)
    assert list(problems(q)) == codes


@pytest.mark.parametrize("attempts", [1, 25])
def test_a_scheduled_task_is_critical_from_its_fifth_failure_until_it_succeeds(q, attempts, wording):
    q.set_schedule("sync", every_seconds=60, overlap="skip", job={"type": "sync", "max_attempts": attempts})
    work_for(q, 2)
    work_for(q, 4, broken=["sync"])
    assert "failing" not in problems(q)
    for _ in range(6):
        work_for(q, 1, broken=["sync"])
        found = problems(q)["failing"]
    assert found.message == wording
    work_for(q, 2)
    assert "failing" not in problems(q)


def test_the_failures_of_replaced_scheduled_jobs_add_up(q):
    q.set_schedule("sync", every_seconds=60, overlap="replace", job={"type": "sync"})
    for minutes, broken, is_critical in ((2, [], False), (4, ["sync"], False), (1, ["sync"], True), (1, [], False)):
        work_for(q, minutes, broken=broken)
        assert ("failing" in problems(q)) == is_critical


def test_the_status_names_the_job_that_keeps_losing_its_worker(q, wording):
    add(q, good=8)
    for count, codes in ((8, []), (8, ["worker_lost"]), (1, ["worker_lost"])):
        q.dequeue_many(count, lease_seconds=5)
        q.advance(6)
        assert list(problems(q)) == codes
    found = problems(q)["worker_lost"]
    assert (found.job_id, found.message) == (1, wording)
    work(q)
    assert not problems(q)


@pytest.mark.parametrize(("age_s", "is_reported"), [(0, True), (7_200, False)])
@pytest.mark.parametrize("read_s", [0, 60])
def test_a_recent_death_is_reported_once_also_if_the_scan_is_partial(q, monkeypatch, read_s, age_s, is_reported):
    monkeypatch.setattr(failed_jobs, "READ_S_MAX", read_s)
    monkeypatch.setattr(failed_jobs, "LAST_DEATHS_S_MAX", 60)
    q.enqueue_many([{"queue": "payouts", "max_attempts": 1}] * 3)
    first, second, redriven = q.dequeue_many(3, queues=["payouts"])
    q.fail(second, error="long ago")
    q.redrive(q.fail(redriven, error="redriven").id)
    q.extend(first, lease_seconds=10_000)
    q.advance(7_200)
    q.fail(first, error="declined")
    q.redrive(q.fail(q.dequeue(queues=["payouts"]), error="redriven").id)
    q.advance(age_s)
    status = q.status()
    assert status.is_partial == (read_s == 0)
    assert [each.error for each in status.problems if each.code == "jobs_dead"] == ["declined"] * is_reported
    assert sum(each.dead for each in (*status.attention, *status.failing)) == is_reported
