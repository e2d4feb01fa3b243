"""From the overview, one click shows what is retried, what runs, and which task is slow."""

import pytest
from playwright.sync_api import expect

from tests.server.web.ui.conftest import PATIENCE_MS

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def test_retries_are_counted_and_run_without_the_reminders(q, open_page):
    q.enqueue_many([{"backoff": {"seconds": 1_800}}] * 8)
    q.fail_many(q.dequeue_many(8), error="OSError: no route")
    q.enqueue_many([{"delay_seconds": 86_400}] * 120)
    page = open_page(f"http://{q.address}/ui")
    page.get_by_role("link", name="Retrying 8").click()
    expect(page.locator("td .state")).to_have_text(["OSError: no route"] * 8)
    expect(page.locator("td time").first).to_contain_text("in 2")
    expect(page.locator("[data-of=SCHEDULED], [data-of=failing]")).to_have_text(["128", "8"])
    expect(page.get_by_label("Fairness key")).to_be_hidden()
    page.get_by_label("Select job 3").check()
    for button, left in (("Run selected now…", "127"), ("Run now…", "120")):
        page.get_by_role("button", name=button).click()
        page.locator("dialog [type=submit]").click()
        expect(page.locator("[data-of=SCHEDULED]")).to_have_text(left)
    assert [job.id for job in q.iter_jobs(status="QUEUED")] == list(range(1, 9))
    page.locator(".chip", has_text="Queued").click()
    expect(page.locator("td .badge")).to_have_text(["Queued"] * 8)


def test_a_running_job_shows_its_start_and_progress_but_fills_no_activity(q, open_page):
    page = open_page("about:blank")
    with page.expect_response("**/events*"):
        page.goto(f"http://{q.address}/ui")
    q.enqueue()
    job = q.dequeue(consumer="encoder")
    q.extend(job)
    q.progress(job, percent=40, note="sound")
    q.enqueue(queue="celeryev.transient")  # a heartbeat of a Celery worker
    q.enqueue()
    expect(page.locator(".activity a")).to_have_text(["#3", "#1", "#1"])
    page.get_by_role("link", name="In progress").click()
    expect(page.locator("td .state")).to_have_text("40 % · held by encoder · sound")
    started_at = q.history(job).changes[1].at.isoformat(timespec="milliseconds")
    expect(page.locator("td time")).to_have_attribute("datetime", started_at.replace("+00:00", "Z"))


@pytest.mark.parametrize("width", [1_440, 390])
def test_all_types_are_listed_with_the_slowest_first(q, open_page, width):
    q.enqueue_many([{"type": f"task-{number:02}"} for number in range(40)])
    jobs = q.dequeue_many(40)
    slow = jobs.pop(27)
    q.conclude_many(jobs)
    q.advance(50)
    q.conclude(slow)
    page = open_page(f"http://{q.address}/ui")
    page.set_viewport_size({"width": width, "height": 900})
    page.get_by_role("link", name="By task").click()
    page.get_by_label("Order").select_option("slowest")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(40)
    expect(rows.first).to_contain_text(slow.type)
    expect(rows.first.locator("td").nth(6)).to_be_in_viewport()
    page.get_by_role("button", name="Task").click()
    page.reload()
    expect(rows.first).to_contain_text("task-00")
