"""The list of tasks marks what has changed, and a task's page shows everything about that task."""

import re

import pytest
from playwright.sync_api import expect

from cqueue.server.core.types import constants
from cqueue.server.web.routes import job_queries
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

MARKED = """async ({ jobs, share, seconds, from = 0, to = 0, tasks }) => {
  const { changesOf } = await import("./ui/changes.js");
  let seed = 1;
  const random = () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647;
  const normal = () => Math.sqrt(-2 * Math.log(random())) * Math.cos(2 * Math.PI * random());
  const marked = { failing: 0, slower: 0 };
  for (let task = 0; task < tasks; task++) {
    const trend = { concluded: [], failed_jobs: [], total_run_seconds: [] };
    for (let at = 0; at < 48; at++) {
      const changed = Number(at >= from && at < to);
      const runs = Array.from({ length: Math.round(2 * jobs * random()) }, () => seconds[changed] * Math.exp(normal()));
      const good = runs.filter(() => random() >= share[changed]).sort((one, other) => one - other);
      trend.concluded.push(good.length);
      trend.failed_jobs.push(runs.length - good.length);
      trend.total_run_seconds.push(good[good.length >> 1] ?? 0);
    }
    for (const { kind } of changesOf({ trend })) marked[kind]++;
  }
  return [marked.failing, marked.slower];
}"""
"""How many tasks with random run times and failures are marked. They change from the half hour `from` up to `to`."""


def test_a_lasting_change_is_marked_and_chance_is_not(q, open_page):
    page = open_page(f"http://{q.address}/ui")
    steady = {"share": [0.1], "seconds": [1], "tasks": 1_000}
    for jobs in (0.5, 2, 20):
        assert page.evaluate(MARKED, steady | {"jobs": jobs}) == [0, 0]
    worse = {"jobs": 20, "share": [0.02, 0.5], "seconds": [1, 5], "tasks": 20}
    assert page.evaluate(MARKED, worse | {"from": 40, "to": 48}) == [20, 20]
    assert page.evaluate(MARKED, worse | {"from": 20, "to": 30}) == [0, 0]


def test_a_task_that_began_to_fail_comes_first_and_has_a_page(q, open_page):
    name = HOSTILE[:60]
    q.set_schedule("hourly", every_seconds=86_400, job={"type": name})
    q.enqueue_many([{"type": name}] * 30 + [{"type": "always"}] * 60)
    *fast, slow = q.dequeue_many(30, types=[name])
    q.conclude_many(fast)
    q.fail_many(q.dequeue_many(60), error="old", retryable=False)
    q.advance(20)
    q.conclude(slow)
    q.advance(120)
    q.enqueue_many([{"type": name, "backoff": {"seconds": 1_800}}] * 21)
    q.fail_many(q.dequeue_many(20), error=HOSTILE)
    q.dequeue(consumer="packer")

    page = open_page(f"http://{q.address}/ui#/tasks")
    expect(page.locator("tbody .name")).to_have_text([name, "always"])
    expect(page.locator(".change")).to_have_text([re.compile(r"Fails more from 0 % to 100 %, since ")])
    page.get_by_role("link", name=name).click()
    expect(page.get_by_role("heading", level=1)).to_have_text(name)
    expect(page.locator(".error-line")).to_have_text(HOSTILE)
    expect(page.get_by_role("region", name="Slowest jobs", exact=True).locator(".id").first).to_have_text(f"#{slow.id}")
    expect(page.get_by_role("region", name="Recent jobs", exact=True)).to_contain_text("Retrying")
    expect(page.get_by_role("region", name="Schedules")).to_contain_text("hourly")
    expect(page.get_by_role("region", name="Workers")).to_contain_text("packer")
    page.get_by_role("button", name="Run now…").click()
    page.get_by_role("dialog").get_by_role("button", name="20").click()
    expect(page.locator(".toast")).to_contain_text("20 jobs")
    assert q.count_jobs(status="QUEUED") == 20
    assert page.evaluate("window.hit") is None


def test_a_long_search_shows_its_first_jobs_and_goes_on(q, open_page, monkeypatch):
    """Here each request reads two jobs, and the test holds back all but the first."""
    monkeypatch.setattr(constants, "LOOK_JOBS_MAX", 2)
    monkeypatch.setattr(job_queries, "LIST_TIME_S_MAX", 0)
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": "backup"})
    q.run_schedule("nightly")
    q.enqueue_many([{}] * 2)
    q.run_schedule("nightly")
    held = []

    def hold(route):
        held.append(route)

    for place in ("#/jobs?type=backup", "#/tasks/backup", "#/schedules/nightly"):
        page = open_page("about:blank")
        held.clear()
        page.add_init_script("performance.now = () => 0")  # The search must not run out of time.
        page.route(re.compile(r"/jobs\?(?!.*status=).*cursor="), hold)
        page.goto(f"http://{q.address}/ui{place}")
        expect(page.locator("tbody .id")).to_have_text(["#4"])
        while not held:
            page.evaluate("new Promise(requestAnimationFrame)")
        held[0].continue_()
        expect(page.locator("tbody .id")).to_have_text(["#4", "#1"])


def test_a_token_for_some_queues_sees_no_task_of_the_others(start_node, open_page, tmp_path):
    callers = Callers(tmp_path)
    callers.add("admin", "admin")
    callers.add("ann", "viewer", queues=("mail",))
    node, admin = start_node(tokens=str(callers.path)), callers.header("admin")
    jobs = [{"queue": "pay", "type": "send", "payload": "secret"}, {"queue": "pay", "type": "secret"}]
    node.ask("PUT", "/jobs/enqueue", [*jobs, {"queue": "mail", "type": "send"}], admin)
    node.ask("PUT", "/schedules/secret", {"cron": "0 3 * * *", "job": jobs[0]}, admin)
    node.ask("POST", "/jobs/dequeue", {"queue": "pay"}, admin | {"Consumer-Id": "secret"})
    node.ask("POST", "/jobs/1/fail", {"error": "secret"}, admin)

    page = open_page(f"{node.url}/ui#/tasks")
    page.get_by_label("Token").fill(callers.secrets["ann"])
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("tbody .name")).to_have_text(["send"])
    page.get_by_role("link", name="send").click()
    expect(page.locator("main section.card")).to_have_count(5)
    expect(page.locator(".tile-value")).to_have_text(["0", "0", "0", "1"])
    expect(page.locator("tbody .id")).to_have_text(["#3"])
    expect(page.locator("main")).not_to_contain_text("secret")
