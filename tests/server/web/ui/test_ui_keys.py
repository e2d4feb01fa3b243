"""A queue's page shows its busiest keys, and pauses or limits one of them."""

import pytest
from playwright.sync_api import expect

from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import PLACE, findings

pytestmark = [pytest.mark.browser, pytest.mark.gate("nodes")]

expect.set_options(timeout=PATIENCE_MS)
KEY = "<b>ada</b>"


def test_the_busiest_customer_is_limited_paused_and_resumed(q, open_page):
    q.enqueue_many([{"limit_key": KEY, "fairness_key": KEY}] * 9)
    q.fail(q.dequeue_many(4)[0], error="timeout", retry_in_seconds=600)
    q.enqueue_many([{"fairness_key": f"customer-{number}"} for number in range(6)])
    page = open_page(f"http://{q.address}/ui#/queues/default")
    keys = page.get_by_role("region", name="Busiest keys")
    expect(keys.locator("tbody tr").first.get_by_role("link")).to_have_text([KEY, "3", "5", "1"])
    keys.get_by_role("button", name="Show all").click()
    expect(keys.locator("tbody tr")).to_have_count(7)

    keys.get_by_role("button", name="Limit").click()
    page.get_by_role("dialog").get_by_label("In progress").fill("2")
    page.get_by_role("button", name="Save").click()
    keys.get_by_role("button", name="Pause").click()
    expect(keys.locator(".badge")).to_have_count(1)
    found = q.list_keys("default").keys[0]
    assert (found.paused, found.max_in_progress, found.rate_per_second) == (True, 2, None)
    assert not findings(page)

    page.evaluate(PLACE, "#/jobs/9")
    page.get_by_role("link", name="queue's page").click()
    keys.get_by_role("button", name="Resume").click()
    expect(keys.get_by_role("button", name="Pause")).to_be_visible()
    assert not q.list_keys("default").keys[0].paused

    page.get_by_role("button", name="Change…").click()
    page.get_by_label("Fairness keys share").select_option("time")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert q.get_queue("default").settings.fairness_by == "time"
