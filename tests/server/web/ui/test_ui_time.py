"""A job's timeline, the periods of charts, the cluster's clock, and the outcomes of schedules."""

import re
from datetime import timedelta

import pytest
from playwright.sync_api import expect

from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def test_a_timeline_shows_short_steps_beside_a_long_sleep_and_the_child_that_fails(q, open_page):
    q.enqueue(type="order")
    job = q.dequeue()
    q.advance(5)
    q.progress(job, steps={HOSTILE: 1})
    q.release(job, wait_for="trial", delay_seconds=timedelta(days=30))
    q.advance(timedelta(days=30, seconds=1))
    q.release(q.dequeue(), children="parts", enqueue=[{"type": "pack", "backoff": {"seconds": 1_800}}] * 1_000)
    *good, bad = q.dequeue_many(1_000)
    q.conclude_many(good)
    q.fail(bad, error=HOSTILE)

    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.locator(".head .badge")).to_have_text("Waiting for children")
    expect(page.locator(".callout.bad")).to_contain_text(f"#{bad.id} (pack), attempt 1: {HOSTILE}")
    rows = page.locator(".lanes li")
    expect(rows).to_have_count(15)
    expect(rows.filter(has_text=f"#{bad.id}")).to_contain_text("Retrying")
    expect(rows.filter(has_text="trial").last).to_contain_text("30 d")
    expect(rows.filter(has_text="Show more")).to_contain_text("990")
    expect(rows.first).to_contain_text("Waiting for children")
    step = rows.filter(has_text=HOSTILE).locator("rect:not(.cut)")
    assert step.bounding_box()["width"] > 20
    assert page.evaluate("window.hit") is None


def test_a_timeline_gives_no_duration_to_steps_whose_history_is_gone(q, open_page):
    q.enqueue()
    for number in range(18):
        q.release(q.dequeue(), wait_for=f"nap {number}", delay_seconds=60)
        q.advance(61)
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.locator('.lanes [data-key="step 1 nap 0"] .lane-note')).to_have_text("\N{EN DASH}")
    expect(page.locator('.lanes [data-key="step 1 nap 17"] .lane-note')).to_contain_text("1 min")
    expect(page.get_by_role("region", name="Timeline")).to_contain_text("not kept")


def test_a_chart_lists_the_jobs_of_a_period_under_an_address_of_its_own(q, open_page):
    for name in ("early", "early", "late"):
        q.enqueue(type=name)
        q.fail(q.dequeue(), error="refused", retryable=False)
        q.advance(10 * 60)
    q.enqueue(type="now")
    page = open_page(f"http://{q.address}/ui")
    expect(page.locator(".chart h2").first).to_have_text("Jobs per minute")
    chart = page.locator(".u-over").first
    chart.scroll_into_view_if_needed()
    box = chart.bounding_box()
    page.mouse.move(box["x"] + 0.5 * box["width"], box["y"] + 50)
    page.mouse.down()
    page.mouse.move(box["x"] + 0.85 * box["width"], box["y"] + 50, steps=3)
    page.mouse.up()
    expect(page.locator("td.task")).to_have_text(["late"])
    page.locator(".chip", has_text="Has failed").click()
    expect(page).to_have_url(re.compile("failed=true.*changed_from="))

    shared = open_page(page.url)
    expect(shared.locator("td.task")).to_have_text(["late"])
    expect(shared.locator("td time")).to_have_text("10 min ago")  # by the cluster's clock, which is ahead
    expect(shared.locator("td time")).to_have_attribute("title", re.compile(r"\d\d:\d\d:\d\d [A-Z]+"))
    shared.evaluate("location.hash = '#/'")
    chart = shared.locator(".u-over").first
    chart.click(position={"x": 1, "y": 50})
    expect(shared.locator("td .id")).to_have_text(["#1"])


def test_a_schedule_shows_how_its_runs_have_ended(q, open_page):
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": "backup"})
    q.run_schedule("nightly")
    q.conclude(q.dequeue())
    q.run_schedule("nightly")
    q.fail(q.dequeue(), error="OSError: no space", retryable=False)
    page = open_page(f"http://{q.address}/ui#/schedules")
    expect(page.locator("td .badge")).to_have_text(["Last run failed", "Dead"])
    page.get_by_role("link", name="nightly").click()
    runs = page.get_by_role("region", name="Recent runs", exact=True)
    expect(runs.locator(".badge")).to_have_text(["Dead", "Concluded"])
    expect(runs).to_contain_text("OSError: no space")
