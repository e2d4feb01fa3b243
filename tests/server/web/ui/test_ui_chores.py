"""Everyday chores take few clicks, and the page shows the state of now."""

import pytest
from playwright.sync_api import expect

from cqueue import Client
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE, PLACE, findings
from tests.support import eventually

pytestmark = [pytest.mark.browser, pytest.mark.gate("nodes")]

expect.set_options(timeout=PATIENCE_MS)


def given_a_failed_receipt(q, *, retryable=False):
    q.enqueue({"order": 48_900, "to": "grace"}, type="receipt", backoff={"seconds": 1_800})
    q.fail(q.dequeue(consumer="mailer"), error=HOSTILE, retryable=retryable)


def find(page, text):
    page.get_by_label("Find a job").fill(text)
    page.keyboard.press("Enter")


@pytest.mark.parametrize("retryable", [False, True])
def test_a_job_is_found_corrected_and_retried_in_three_actions(q, open_page, retryable):
    given_a_failed_receipt(q, retryable=retryable)
    page = open_page(f"http://{q.address}/ui")
    find(page, "48900")
    page.get_by_role("button", name="Correct…").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text(f"receipt: {HOSTILE}")
    dialog.get_by_label("Payload").fill('{"order": 48900, "to": "ada"}')
    dialog.locator("[type=submit]").click()
    expect(page.locator("td .badge")).to_have_text("Queued")
    job = q.dequeue(consumer="mailer")
    assert job.payload == {"order": 48_900, "to": "ada"}

    q.conclude(job)
    page.evaluate(PLACE, "#/jobs/1")
    expect(page.locator("details.error")).to_contain_text(HOSTILE)
    expect(page.locator(".error-line")).to_have_count(0)
    expect(page.get_by_role("region", name="History").locator("li", has_text="Changed")).not_to_contain_text("mailer")


def test_an_operator_of_one_queue_corrects_a_job_and_resumes_the_queue(start_node, open_page, tmp_path):
    callers = Callers(tmp_path)
    token = callers.add("shop", "operator", queues=("default",))
    node = start_node(tokens=str(callers.path))
    with Client(node.url, token=token) as client:
        given_a_failed_receipt(client)
        client.pause_queue("default")
        page = open_page(f"{node.url}/ui")
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_role("button", name="Sign out")).to_be_visible()

        find(page, "48900")
        page.get_by_role("button", name="Correct…").click()
        page.get_by_role("dialog").get_by_label("Payload").fill('{"order": 48900, "to": "ada"}')
        page.get_by_role("dialog").locator("[type=submit]").click()
        expect(page.locator("td .badge")).to_have_text("Queued")
        page.evaluate(PLACE, "#/queues/default")
        page.get_by_role("button", name="Resume").first.click()
        assert eventually(client.dequeue).payload == {"order": 48_900, "to": "ada"}


def test_a_search_that_finds_nothing_offers_its_words_and_no_action(q, open_page):
    given_a_failed_receipt(q)
    page = open_page(f"http://{q.address}/ui#/queues")
    find(page, "order 48900")
    expect(page.locator(".parts a")).to_have_count(2)
    expect(page.get_by_role("button", name="…")).to_have_count(0)
    page.get_by_role("link", name="48900").click()
    expect(page.locator("td .id")).to_have_text(["#1"])


def test_a_group_of_failures_shows_a_payload_and_calms_down_after_the_repair(q, open_page):
    given_a_failed_receipt(q)
    page = open_page(f"http://{q.address}/ui#/failures")
    expect(page.get_by_role("region", name="Payload")).to_contain_text("grace")
    expect(page.get_by_role("button", name="Correct…")).to_have_count(1)
    page.get_by_role("button", name="Redrive…").click()
    expect(page.get_by_role("dialog")).to_contain_text(f"receipt: {HOSTILE}")
    page.get_by_role("button", name="Redrive 1").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    q.conclude(q.dequeue())
    expect(page.locator(".failure.over > .actions")).to_be_empty()


def test_the_overview_names_a_failed_schedule_and_a_slower_task(q, open_page):
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": "backup"})
    q.run_schedule("nightly")
    q.fail(q.dequeue(), error=HOSTILE, retryable=False)
    for seconds in (1, 1, 1, 1, 1, 9, 9, 9):
        q.enqueue_many([{"type": "resize"}] * 10)
        jobs = q.dequeue_many(10)
        q.advance(seconds)
        q.conclude_many(jobs)
        q.advance(60)
    for queue in ("mail", "scans"):
        q.enqueue(queue=queue)
        q.fail(q.dequeue(queue=queue), error=queue, retryable=False)
    page = open_page("about:blank")
    page.set_viewport_size({"width": 1_440, "height": 900})
    page.goto(f"http://{q.address}/ui")
    expect(page.locator(".notice .name")).to_have_text(["nightly", "resize"])
    expect(page.locator(".trouble")).to_have_count(5)
    expect(page.locator(".error-line", has_text=HOSTILE)).to_have_count(1)
    expect(page.locator(".chart").first).to_be_in_viewport(ratio=1)
    assert findings(page) == []
    page.set_viewport_size({"width": 390, "height": 900})
    for view in ("Overview", "Cluster"):
        expect(page.locator("#nav").get_by_role("link", name=view)).to_be_in_viewport(ratio=1)


def test_the_page_of_a_job_resumes_its_paused_queue(q, open_page):
    q.enqueue(queue="exports")
    q.pause_queue("exports")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.locator(".callout a")).to_have_text("exports")
    page.get_by_role("button", name="Resume").click()
    expect(page.get_by_role("button", name="Resume")).to_have_count(0)
    assert q.dequeue(queue="exports").id == 1


def test_a_link_to_dead_jobs_keeps_the_fields_folded_and_shows_when_the_jobs_ended(q, open_page):
    q.enqueue(queue="mail")
    q.advance(3_600)
    q.fail(q.dequeue(queue="mail"), retryable=False)
    q.advance(600)
    page = open_page(f"http://{q.address}/ui#/jobs?queue=mail&status=DEAD")
    expect(page.locator("td time")).to_have_text("10 min ago")
    expect(page.locator(".list-bar .tag")).to_contain_text("mail")
    expect(page.get_by_label("Fairness key")).to_be_hidden()


def test_a_step_whose_child_fails_is_not_shown_as_done(q, open_page):
    q.enqueue()
    q.release(q.dequeue(), children="pack", enqueue=[{"backoff": {"seconds": 1_800}}])
    q.fail(q.dequeue(), error="no bin")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.get_by_role("treeitem", level=2).locator("i")).to_have_attribute("data-status", "RETRYING")
    expect(page.locator(".lane-key [data-status=RETRYING]")).to_be_visible()


def test_a_task_lists_only_the_workers_of_its_queues(q, open_page):
    q.enqueue(type="resize", queue="images", delay_seconds=3_600)
    consumers = [{"name": queue, "waits_in": [queue]} for queue in ("images", "mail")]
    page = open_page("about:blank")
    page.route("**/consumers?*", lambda route: route.fulfill(json={"consumers": consumers}))
    page.goto(f"http://{q.address}/ui#/tasks/resize")
    expect(page.get_by_role("region", name="Workers").locator("dt")).to_have_text(["images"])
