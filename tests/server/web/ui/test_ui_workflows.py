"""The tree of a workflow, and what the other views say about workflows."""

import re

import pytest
import urllib3
from playwright.sync_api import expect

from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE, PLACE, findings

pytestmark = [pytest.mark.browser, pytest.mark.usefixtures("still_clock")]

expect.set_options(timeout=PATIENCE_MS)


def post(q, path, **body):
    response = urllib3.request(
        "POST", f"http://{q.address}{path}", json=body, headers={"Consumer-Knows": "step-errors"}
    )
    assert response.status == 200
    return response.json()


def fail_step(q, name):
    job_id = post(q, "/jobs/dequeue")["id"]
    q.advance(2)
    error = {"class": "builtins:OSError", "message": HOSTILE}
    post(q, f"/jobs/{job_id}/progress", step_errors=[{"name": name, "error": error, "will_retry": True}])
    post(q, f"/jobs/{job_id}/release", wait_for=name, delay_seconds=10)


@pytest.mark.parametrize(("scheme", "width"), [("light", 1440), ("dark", 390)])
def test_keys_unfold_a_child_and_show_the_error_and_tries_of_its_step(q, browser, scheme, width):
    q.enqueue(type="order")
    q.release(q.dequeue(), children="first", enqueue=[{"type": "pack"}])
    q.conclude(q.dequeue(), result=HOSTILE)
    job = q.progress(q.dequeue(), steps={"first#gathered": None})
    q.release(job, children="second", enqueue=[{"type": "ship"}])
    fail_step(q, HOSTILE)
    q.advance(10)
    fail_step(q, HOSTILE)
    with browser.new_context(viewport={"width": width, "height": 900}, color_scheme=scheme) as context:
        page = context.new_page()
        page.goto(f"http://{q.address}/ui#/jobs/1")
        rows, details = page.get_by_role("treeitem"), page.get_by_role("region", name="Selected row")
        expect(page.locator(".lane-name")).to_have_text(["order #1", "first", "pack #2", "second", "ship #3"])
        expect(rows.last.locator("rect[data-status=DEAD]")).to_have_count(2)
        assert page.locator(".lane-axis text").count() > 1
        rows.nth(2).click()
        expect(details.locator("pre")).to_contain_text("<script>")
        for key in ("End", "ArrowRight", "ArrowDown"):
            page.keyboard.press(key)
        expect(details.locator("pre")).to_have_text(f"OSError: {HOSTILE}")
        expect(details.get_by_role("listitem")).to_have_text([re.compile(f"Try {n} failed.* 2 s") for n in (1, 2)])
        assert findings(page) == []
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth && !window.hit")
        for key in ("Escape", "ArrowLeft", "ArrowLeft"):
            page.keyboard.press(key)
        expect(details).to_have_count(0)
        expect(rows).to_have_count(5)
        expect(rows.last).to_be_focused()


def test_each_of_a_thousand_steps_is_two_clicks_away(q, open_page):
    q.enqueue()
    job = q.dequeue()
    for first in range(1, 1_001, 100):
        q.advance(1)
        q.progress(job, steps={f"page {number}": -number for number in range(first, first + 100)})
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    rows = page.get_by_role("treeitem")
    expect(rows).to_have_count(21)
    rows.filter(has_text="Steps 501 to 600").click()
    rows.filter(has_text="page 555").click()
    expect(page.get_by_role("region", name="Selected row").locator("pre")).to_have_text("-555")


def test_the_failing_one_of_ten_thousand_children_comes_first(q, open_page):
    q.enqueue()
    job = q.dequeue()
    for offset in range(0, 9_000, 1_000):
        q.progress(job, children="parts", offset=offset, enqueue=[{}] * 1_000)
    q.release(job, children="parts", offset=9_000, enqueue=[*[{}] * 999, {"type": "last", "priority": 0}])
    fail_step(q, "send")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    rows = page.get_by_role("treeitem")
    expect(rows.nth(2)).to_contain_text("last #10001")
    for children in (10, 50, 200):
        expect(rows).to_have_count(children + 3)
        rows.last.click()
    expect(page).to_have_url(re.compile("parent_id=1&gather=parts"))


def test_a_job_links_its_successor(q, open_page):
    q.enqueue(type="chat", unique_key="ann")
    q.conclude(q.dequeue(), enqueue=[{"type": "chat", "unique_key": "ann"}])
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.locator("dt:text-is('Continued by') + dd a")).to_have_attribute("href", "#/jobs/2")


def test_the_buttons_of_a_group_spare_the_workflows_that_have_recovered(q, open_page):
    q.enqueue(type="refund")
    q.fail(q.dequeue(), error=f"OSError: {HOSTILE}", retry_in_seconds=0)
    q.release(q.dequeue(), wait_for="approval")
    q.enqueue(type="refund")
    fail_step(q, "look up")
    page = open_page(f"http://{q.address}/ui#/failures")
    expect(page.locator(".failure .badge")).to_have_text(["1 retrying"])
    for button, submit, status in (("Run now…", "Run 1", "QUEUED"), ("Cancel…", "Cancel 1", "CANCELLED")):
        page.get_by_role("button", name=button).click()
        page.get_by_role("button", name=submit).click()
        expect(page.get_by_role("dialog")).to_have_count(0)
        assert (q.get(1).waiting_for, q.get(2).status) == ("approval", status)


def test_deleted_jobs_and_skipped_runs_are_not_green(q, open_page):
    q.set_schedule("invoices", every_seconds=30 * 86_400, job={"type": "invoices"})
    q.run_schedule("invoices")
    q.fail(q.dequeue(), error="no space", retryable=False)
    q.purge(1)
    q.set_schedule("sync", every_seconds=60, overlap="skip", job={})
    for _ in range(2):
        q.advance(60)
    page = open_page(f"http://{q.address}/ui#/schedules")
    expect(page.locator("td:nth-child(3) .badge")).to_have_text(["Last outcome unknown", "Skips its runs"])
    page.evaluate(PLACE, "#/tasks/invoices")
    expect(page.locator(".failure .badge")).to_contain_text("1 died")
    page.locator(".tile", has_text="Died").click()
    expect(page).to_have_url(re.compile("died_from="))
    expect(page.locator(".foot-note")).to_contain_text("retention")


def test_the_tree_has_messages_true_durations_and_the_step_in_trouble(q, browser):
    for _ in range(2):
        q.send("say", HOSTILE, start={"unique_key": "ann"})
    job = q.dequeue()
    for name, pause_s, seconds in (("tax", 4, 4), ("fraud", 1, 5)):
        q.advance(pause_s)
        post(q, "/jobs/1/progress", steps=[{"name": name, "value": 1}], step_times=[{"name": name, "seconds": seconds}])
    post(q, "/jobs/1/progress", running_steps=[{"name": "bill", "seconds": 2}], answers_read=[{"name": "say"}])
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"http://{q.address}/ui#/jobs/1")
        rows = page.get_by_role("treeitem")
        expect(rows).to_contain_text(["#1", "Message", "Unread message", "4 s", "5 s", "Running for"])
        q.fail(job, error="no route", retry_in_seconds=600)
        expect(rows.last).to_contain_text(re.compile("bill.*Failed 1 time"))
        rows.last.click()
        expect(page.get_by_role("region", name="Selected row").locator("pre")).to_have_text("no route")
        assert findings(page) == []
