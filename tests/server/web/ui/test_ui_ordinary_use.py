"""The dashboard on a phone, after Back or a reload, and with a token for some queues."""

import re

import pytest
from playwright.sync_api import expect

from cqueue import Client
from cqueue.client.requests.request import Request
from cqueue.client.values.values import encode
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE, PLACE, findings, open_dialog

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

PHONE = {"width": 390, "height": 800}


def open_view(q, open_page, view):
    return open_page(f"http://{q.address}/ui#/{view}")


def scroll_to(row):
    """Scroll a row to the middle, and return its distance from the top of the window."""
    row.evaluate(
        "row => new Promise(done => { addEventListener('scrollend', done); row.scrollIntoView({block: 'center'}); })"
    )
    return row.bounding_box()["y"]


def expect_at(row, y):
    expect(row).to_be_in_viewport()
    assert row.bounding_box()["y"] == pytest.approx(y, abs=2)


def test_a_running_job_shows_where_it_is_and_no_limit_of_attempts_that_may_be_wrong(q, open_page):
    q.enqueue()
    job = q.dequeue(lease_seconds=600)
    q.advance(12)
    item = {"id": 1, "lease_token": job.lease_token, "frames": f"  File {HOSTILE}, line 3, in pay", "held_seconds": 0}
    q.run(Request("POST", "/consumers/check-in", bytes, encode({"jobs": [item]})))
    page = open_view(q, open_page, "jobs/1")
    expect(page.get_by_role("region", name="Where it is")).to_contain_text(re.compile(r"s ago.*<img.*line 3, in pay"))
    attempt = page.locator(".facts > div", has_text="Attempt").locator("dd")
    expect(attempt).to_have_text("1")
    assert not findings(page)
    q.fail(job, error="declined")
    expect(attempt).to_have_text("1 of 5")


def given_customers(q):
    """Eight small customers have a running job each, and the one with the backlog has none."""
    q.enqueue_many([{"limit_key": f"small-{number}"} for number in range(8)])
    q.dequeue_many(8, lease_seconds=600)
    q.enqueue_many([{"limit_key": "large"}] * 50 + [{"fairness_key": "fair"}] * 5)


def test_the_key_with_the_most_jobs_comes_first_although_none_of_them_runs(q, open_page):
    given_customers(q)
    rows = open_view(q, open_page, "queues/default").get_by_role("region", name="Keys", exact=True).locator("tbody tr")
    expect(rows.first).to_contain_text("large")
    expect(rows.nth(1)).to_contain_text("only a limit key can be paused")


def test_on_a_touch_screen_the_keys_move_only_on_request(q, browser):
    given_customers(q)
    with browser.new_context(has_touch=True, viewport=PHONE) as profile:
        page = profile.new_page()
        page.goto(f"http://{q.address}/ui#/queues/default")
        names = page.get_by_role("region", name="Keys", exact=True).locator("tbody .name")
        expect(names.first).to_have_text("large")
        q.enqueue_many([{"limit_key": "larger"}] * 99)
        expect(names.last).to_have_text("larger")
        expect(names.first).to_have_text("large")
        page.get_by_role("button", name="Sort again").tap()
        expect(names.first).to_have_text("larger")


def test_back_and_a_reload_keep_the_children_the_selection_and_the_position_of_a_timeline(q, open_page):
    q.enqueue()
    q.release(q.dequeue(), enqueue=[{"type": "part"}] * 60, children="parts")
    page = open_view(q, open_page, "jobs/1")
    page.get_by_role("treeitem", name="Show more").click()
    row = page.get_by_role("treeitem", name="part #30")
    row.click()
    y = scroll_to(row)
    page.evaluate(PLACE, "#/jobs/30")
    expect(page.locator("h1")).to_contain_text("#30")
    for come_back in (page.go_back, page.reload):
        come_back()
        expect(row).to_have_attribute("aria-selected", "true")
        expect_at(row, y)


def test_a_reload_keeps_the_rows_and_the_position_of_the_failures(q, open_page):
    q.enqueue_many([{"type": f"task-{number}"} for number in range(120)])
    q.fail_many(q.dequeue_many(120), error="declined", retryable=False)
    page = open_view(q, open_page, "failures")
    page.get_by_role("button", name="Show 20 more").click()
    row = page.locator(".failure").nth(110)
    y = scroll_to(row)
    page.reload()
    expect(page.locator(".failure")).to_have_count(120)
    expect_at(row, y)


def test_the_job_in_view_stays_there_although_new_jobs_have_arrived(q, open_page):
    q.enqueue_many([{}] * 120)
    page = open_view(q, open_page, "jobs")
    page.get_by_role("button", name="Show more").click()
    row = page.locator('tr[data-key="40"]')
    y = scroll_to(row)
    q.advance(1)
    q.enqueue_many([{}] * 30)
    page.reload()
    expect_at(row, y)
    expect(page.get_by_role("button", name="30 new")).to_be_attached()
    row.get_by_role("link", name="#40").click()
    expect(page.locator("h1")).to_have_text("Job 40")
    page.reload()
    page.go_back()
    expect_at(row, y)
    scroll_to(page.locator("h1"))
    page.reload()
    expect(page.locator("tbody tr").first).to_contain_text("#150")


@pytest.mark.parametrize("view", ["queues/default", "queues", "jobs/1", ""])
def test_a_throttled_queue_can_be_resumed(q, open_page, view):
    q.enqueue()
    q.release(q.dequeue(), pause_seconds=1800)
    assert q.dequeue() is None
    page = open_view(q, open_page, view)
    page.get_by_role("button", name="Resume").click()
    expect(page.locator(".toast")).to_contain_text("default is resumed")
    assert q.dequeue().id == 1


def test_children_that_wait_for_their_turn_or_are_cancelled_say_so(q, open_page):
    q.enqueue()
    q.release(q.dequeue(), enqueue=[{"type": "part"}] * 4, children="parts", at_once=1)
    q.cancel(4)
    page = open_view(q, open_page, "jobs/1")
    expect(page.get_by_role("treeitem", name="part #5")).to_contain_text("Waiting for its turn")
    expect(page.get_by_role("treeitem", name="parts").locator(".lane-note")).to_have_text("0 of 4 done, 1 cancelled")
    page.evaluate(PLACE, "#/jobs")
    expect(page.locator('tr[data-key="5"]')).to_contain_text("at_once")
    assert (q.explain(1).children.failed, q.explain(1).children.cancelled) == (1, 1)


def test_a_phone_has_room_for_a_long_error_a_shared_limit_and_a_long_search(q, open_page):
    q.enqueue("x" * 200)
    q.fail(q.dequeue(), error="😀" * 20_000, retryable=False)
    q.set_limit("payments-of-the-shop", max_in_progress=1_000, cost_per_second=1_000_000)
    page = open_view(q, open_page, "jobs/1")
    page.set_viewport_size(PHONE)
    assert page.get_by_role("region", name="Errors").bounding_box()["height"] < PHONE["height"]
    assert page.evaluate("document.documentElement.scrollHeight") < 4 * PHONE["height"]
    page.evaluate(PLACE, "#/queues")
    box = page.get_by_role("button", name="Change payments").bounding_box()
    assert box["x"] + box["width"] <= PHONE["width"]
    page.evaluate(PLACE, f"#/jobs?text={'x' * 200}")
    body = open_dialog(page, "Purge…").locator(".dialog-body")
    assert body.evaluate("body => body.scrollWidth <= body.clientWidth")


def test_a_token_for_some_queues_is_offered_only_what_it_may_use(start_node, open_page, tmp_path):
    callers = Callers(tmp_path)
    admin, token = callers.add("admin", "admin"), callers.add("mail", "operator", queues=("mail-*", "post"))
    node = start_node(tokens=str(callers.path))
    with Client(node.url, token=admin) as client:
        client.set_limit("smtp", max_in_progress=1)
        client.enqueue_many([{"queue": "mail-eu", "shared_limit": "smtp"}, {"queue": "bills"}])
    page = open_page(f"{node.url}/ui#/queues")
    page.get_by_label("Token").fill(token)
    page.get_by_label("Token").press("Enter")
    expect(page.get_by_role("button", name="Pause mail-eu")).to_be_visible()
    expect(page.get_by_role("cell", name="smtp", exact=True)).to_be_visible()
    expect(page.get_by_role("button", name="Change smtp")).to_have_count(0)
    page.evaluate(PLACE, "#/queues/bills")
    expect(page.get_by_text("Your token does not allow access to this queue.")).to_be_visible()
    page.evaluate(PLACE, "#/schedules")
    expect(open_dialog(page, "New schedule").get_by_label("Job", exact=True)).to_have_value(
        re.compile('"queue": "post"')
    )
    page.evaluate(PLACE, "#/jobs")
    expect(open_dialog(page, "Enqueue").get_by_label("Queue")).to_have_value("post")
