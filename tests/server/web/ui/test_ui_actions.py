"""An action does what the user has seen and confirmed, once, and the page soon shows its outcome."""

import re

import pytest
from playwright.sync_api import expect

from tests.server.web.ui.conftest import PATIENCE_MS

pytestmark = [pytest.mark.browser, pytest.mark.gate("nodes")]

expect.set_options(timeout=PATIENCE_MS)


def let_die(q, count=1, error="no route"):
    for job in q.dequeue_many(count):
        q.fail(job, error=error, retryable=False)


def ids_of(q, status):
    return [job.id for job in q.iter_jobs(status=status)]


@pytest.mark.parametrize(
    ("place", "verb"),
    [("jobs?text=route", "Purge"), ("failures", "Redrive"), ("queues/default", "Purge")],
)
def test_a_bulk_action_spares_old_and_new_jobs_that_die_after_the_count(q, open_page, place, verb):
    q.enqueue_many([{}] * 3)
    let_die(q, 2)
    page = open_page(f"http://{q.address}/ui#/{place}")
    page.get_by_role("button", name=f"{verb}…").click()
    send = page.locator("dialog [type=submit]")
    expect(send).to_contain_text(f"{verb} 2")
    q.advance(1)
    q.enqueue()
    let_die(q, 2)
    send.click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert ids_of(q, "DEAD") == [3, 4]


def test_a_bulk_action_asks_again_if_a_sibling_dies_and_spares_needed_children(q, open_page):
    q.enqueue()
    q.release(q.dequeue(), children="pack", enqueue=[{}] * 3)
    let_die(q)
    q.advance(1)
    q.enqueue(queue="other")
    q.fail(q.dequeue(queue="other"), retryable=False)
    page = open_page(f"http://{q.address}/ui#/jobs?status=DEAD")
    page.get_by_role("button", name="Purge…").click()
    send = page.locator("dialog [type=submit]")
    expect(send).to_contain_text("Purge 1")
    let_die(q)
    send.click()
    expect(page.get_by_role("alert")).to_contain_text("more jobs match now")
    expect(page.get_by_role("dialog")).to_contain_text("Will be skipped: 2 jobs")
    send.click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert ids_of(q, "DEAD") == [2, 3]


def test_a_schedule_is_found_by_a_part_of_its_name_and_a_double_click_runs_it_once(q, open_page):
    for name in ("nightly-backup", "report"):
        q.set_schedule(name, cron="0 3 1 1 *", job={"type": "backup"})
    page = open_page(f"http://{q.address}/ui#/schedules")
    page.get_by_label("Schedule name").fill("Backup")
    page.keyboard.press("Enter")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.get_by_role("link", name="nightly-backup").click()
    run = page.get_by_role("button", name="Run now")
    run.click()
    expect(page.get_by_role("region", name="List of recent runs").locator(".id")).to_have_count(1)
    expect(run).not_to_have_attribute("aria-busy", "true")
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    expect(run).not_to_have_attribute("aria-busy", "true")
    assert ids_of(q, "QUEUED") == [1]


def test_a_search_follows_a_corrected_job_to_its_end(q, open_page):
    q.enqueue("grace")
    let_die(q)
    page = open_page(f"http://{q.address}/ui#/jobs?text=grace")
    page.get_by_role("button", name="Correct…").click()
    expect(page.get_by_role("dialog").get_by_label("Payload")).to_be_focused()
    page.locator("dialog [type=submit]").click()
    expect(page.locator("td .badge")).to_have_text("Queued")
    q.conclude(q.dequeue())
    expect(page.locator("td .badge")).to_have_text("Concluded")
    expect(page.locator("td .state")).to_have_text(re.compile(r"\w: no route"))


def test_a_job_that_has_left_a_list_shows_how_it_ended(q, open_page):
    q.enqueue()
    job = q.dequeue(consumer="mailer")
    page = open_page(f"http://{q.address}/ui#/jobs?status=IN_PROGRESS")
    page.get_by_label("Select job 1").check()
    q.conclude(job)
    expect(page.locator("td .badge")).to_have_text("Concluded")
    expect(page.locator("tbody")).not_to_contain_text("mailer")


def test_typed_text_is_cleared_or_searched_for_before_a_bulk_action(q, open_page):
    q.enqueue_many([{"payload": "ada"}, {"payload": "grace"}])
    page = open_page(f"http://{q.address}/ui#/jobs")
    text = page.locator("main [name=text]")
    text.fill("grace")
    page.get_by_role("button", name="Clear").click()
    expect(text).to_have_value("")
    text.fill("grace")
    page.get_by_role("button", name="Cancel…").click()
    expect(page.locator("td .id")).to_have_text(["#2"])
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_the_buttons_of_a_long_form_are_in_sight(q, open_page):
    q.enqueue()
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    page.get_by_role("button", name="Enqueue another").click()
    expect(page.locator("dialog [type=submit]")).to_be_in_viewport(ratio=1)


def test_the_page_of_a_job_names_the_command_that_resumes_a_paused_cluster(q, open_page):
    q.enqueue()

    def as_paused(route):
        route.fulfill(json=route.fetch().json() | {"reasons": ["queue_paused"]})

    page = open_page("about:blank")
    page.route("**/jobs/1/explain*", as_paused)
    page.goto(f"http://{q.address}/ui#/jobs/1")
    expect(page.locator(".callout code")).to_contain_text("cluster resume")
    expect(page.get_by_role("button", name="Resume")).to_have_count(0)


def test_failures_that_go_on_come_before_those_with_more_dead_jobs(q, open_page):
    q.enqueue_many([{"backoff": {"seconds": 1_800}}] * 2)
    q.fail_many(q.dequeue_many(2), error="ongoing")
    q.enqueue_many([{}] * 2)
    let_die(q, 2, "dead")
    q.enqueue()
    q.advance(1)
    let_die(q, error="repaired")
    q.redrive(5)
    q.conclude(q.dequeue())
    page = open_page(f"http://{q.address}/ui#/failures")
    expect(page.locator(".failure > .error-line")).to_have_text(["ongoing", "dead", "repaired"])
