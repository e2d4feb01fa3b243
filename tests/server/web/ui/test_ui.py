"""The page at `/ui` in a browser: jobs, failover, hostile payloads, roles and accessibility."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pytest
from playwright.sync_api import Browser, Page, expect

from cqueue import testing
from cqueue.server.web.ui import FILES
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.processes import Node
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS, OpenPage
from tests.server.web.ui.pages import HOSTILE, PLACE, enqueue_by_hand, findings, open_ui

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

BIG = "12345678901234567890123"
VIEWS = (
    "#/",
    "#/tasks",
    "#/tasks/NOT_TIME_CRITICAL",
    "#/failures",
    "#/consumers",
    "#/queues",
    "#/queues/mail",
    "#/jobs",
    "#/jobs/1",
    "#/jobs/99",
    "#/schedules",
    "#/schedules/nightly",
    "#/schedules/none",
    "#/cluster",
    "#/nowhere",
)
EVENTS = re.compile("/events")
IS_AT_END = """element => {
  const { bottom } = element.getBoundingClientRect();
  const range = document.createRange();
  range.selectNodeContents(element);
  return element.scrollHeight > element.clientHeight && range.getBoundingClientRect().bottom <= bottom;
}"""
"""Whether an element that scrolls shows the end of its content."""
HAS_SCRIPTS = (
    "count => performance.getEntriesByType('resource').filter(({ name }) => name.endsWith('.js')).length >= count"
)
"""Whether the page has loaded this many scripts."""


def errors_of(page: Page) -> list[str]:
    """A list that collects all errors in the browser's console from now on."""
    complaints: list[str] = []
    page.on("console", lambda message: complaints.append(message.text) if message.type == "error" else None)
    page.on("pageerror", lambda error: complaints.append(str(error)))
    return complaints


def expect_status(page: Page, status: str) -> None:
    """Wait until the shown job has this status."""
    expect(page.locator(".head .badge")).to_have_text(status)


# -- jobs, queues and schedules ------------------------------------------------------------------------


@pytest.mark.gate("nodes")
def test_the_page_follows_a_job_from_its_enqueue_to_its_redrive(start_node: StartNode, open_page: OpenPage) -> None:
    """Changes by other clients appear as they happen, without a reload."""
    node = start_node()
    page = open_ui(open_page, node)
    complaints = errors_of(page)
    page.evaluate("window.sameDocument = true")
    enqueue_by_hand(page, "mail", f'{{"order": {BIG}, "to": "ada"}}')
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)1$"))
    expect_status(page, "Queued")
    # A number that JavaScript cannot hold is sent and shown as it was typed.
    expect(page.get_by_role("region", name="Payload").locator("pre")).to_contain_text(BIG)
    assert BIG.encode() in node.call("GET", "/jobs/1").data
    node.call("PATCH", "/queues/mail", {"max_attempts": 3})

    job = node.call("POST", "/jobs/dequeue", {"queue": "mail"}).body
    expect_status(page, "In progress")
    said = {"lease_token": job["lease_token"], "retryable": False, "error": "the printer is on fire"}
    node.call("POST", "/jobs/1/fail", said)
    expect_status(page, "Dead")
    expect(page.get_by_role("region", name="Errors")).to_contain_text("the printer is on fire")
    history = page.get_by_role("region", name="History").get_by_role("listitem")
    expect(history).to_have_count(3)

    page.get_by_role("button", name="Redrive").click()
    expect_status(page, "Queued")
    assert node.call("GET", "/jobs/1").body["status"] == "QUEUED"
    expect(history).to_have_count(4)
    assert page.evaluate("window.sameDocument")
    assert complaints == []


def test_a_waiting_job_can_be_changed(start_node: StartNode, open_page: OpenPage) -> None:
    """Fields that the user leaves alone keep their value. A delayed job can run now."""
    node = start_node()
    tags = {"to": "ada, and all", "by": "x:y"}
    node.call("PUT", "/jobs/enqueue", {"delay_seconds": 3_600, "tags": tags, "max_attempts": 3, "payload": 1})
    page = open_ui(open_page, node, "#/jobs/1")
    expect_status(page, "Delayed")
    page.get_by_role("button", name="Change…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Priority").fill("7")
    dialog.get_by_label("Delay").fill("7200")
    dialog.get_by_label("Tags").fill(dialog.get_by_label("Tags").input_value() + "\nfor:me")
    dialog.get_by_role("button", name="Save").click()
    expect(page.get_by_role("region", name="About")).to_contain_text("Priority7")
    job = node.call("GET", "/jobs/1").body
    assert (job["priority"], job["tags"], job["max_attempts"]) == (7, {**tags, "for": "me"}, 3)
    page.get_by_role("button", name="Run now").click()
    expect_status(page, "Queued")
    expect(page.get_by_role("button", name="Run now")).to_have_count(0)
    expect(page.get_by_role("region", name="History")).to_contain_text("Changed")
    node.call("POST", "/jobs/dequeue")
    expect_status(page, "In progress")
    expect(page.get_by_role("button", name="Change…")).to_have_count(0)


def test_a_job_shows_its_log_and_whose_turn_it_is(start_node: StartNode, open_page: OpenPage) -> None:
    """New lines appear as they are logged, and the newest is in view. Of a traceback the end is."""
    node = start_node()
    page = open_ui(open_page, node)
    page.get_by_role("button", name="Enqueue", exact=True).first.click()
    page.get_by_text("More").click()
    page.get_by_label("Order key").fill("account-7")
    page.get_by_role("dialog").get_by_role("button", name="Enqueue", exact=True).click()
    expect_status(page, "Queued")
    node.call("PUT", "/jobs/enqueue", {"order_key": "account-7"})
    page.evaluate(PLACE, "#/jobs/2")
    expect(page.locator(".callout")).to_contain_text("this job waits for job 1.")
    page.locator(".callout").get_by_role("link", name="1").click()

    node.call("POST", "/jobs/dequeue")
    log = page.get_by_role("region", name="Log")
    for first in (0, 50):
        node.call("POST", "/jobs/1/progress", {"percent": 40, "log": [f"line {first + at}" for at in range(50)]})
        expect(log.get_by_role("listitem")).to_have_count(first + 50)
        assert page.get_by_label("Lines").evaluate(IS_AT_END)
    expect(page.get_by_role("region", name="About")).to_contain_text("Progress 40 %")
    lines = [f'  File "x.py", line {at}, in f' for at in range(40)]
    error = "\n".join(("Traceback (most recent call last):", *lines, "KeyError: 1"))
    node.call("POST", "/jobs/1/fail", {"error": error, "retry_in_seconds": 0})
    expect(page.locator(".timeline-error")).to_have_text("KeyError: 1")
    assert page.get_by_label("Error of attempt 1").evaluate(IS_AT_END)
    expect(page.locator(".error-line")).to_have_text("KeyError: 1")


@pytest.mark.gate("nodes")
@pytest.mark.usefixtures("still_clock")
def test_a_job_shows_its_steps_and_takes_the_answer_that_it_waits_for(open_page: OpenPage) -> None:
    """With how long each step took. Long names are wrapped, long values folded, and digits of numbers kept."""
    awaited = f"approval-{'x' * 119}"
    with testing.queue() as queue:
        queue.enqueue()
        job = queue.dequeue()
        assert job
        queue.advance(12)
        queue.progress(job, steps={"charge": {"id": "ch_3"}})
        queue.release(job, wait_for="cooling-off", delay_seconds=86_400)
        queue.advance(86_400)
        job = queue.dequeue()
        assert job
        queue.progress(job, steps={"reserve": list(range(100))})
        queue.release(job, wait_for=awaited, delay_seconds=1_209_600)
        page = open_page(f"http://{queue.address}/ui#/jobs/1")
        expect(page.locator(".callout")).to_have_text(
            re.compile(f"This job waits for the step {awaited} until .*, in 1[45] d.*")
        )
        expect(page.locator(".lane-name")).to_have_text([re.compile("#1"), "charge", "cooling-off", "reserve", awaited])
        expect(page.locator(".lane-note")).to_contain_text(["12 s", "1 d"])
        page.get_by_role("treeitem", name="reserve").press("Escape")  # draws the rows anew
        page.keyboard.press("Enter")
        expect(page.get_by_role("region", name="Selected row").locator("pre")).to_contain_text("99")

        page.get_by_role("button", name="Answer…").press("Enter")
        dialog = page.get_by_role("dialog")
        page.set_viewport_size({"width": 390, "height": 844})
        for shown in (page.locator("html"), dialog):
            assert shown.evaluate("element => element.scrollWidth <= element.clientWidth")
        dialog.get_by_label("Value").fill("yes")
        dialog.get_by_role("button", name="Answer").click()
        expect(dialog.get_by_role("alert")).to_contain_text("Value: the text is not valid JSON")
        dialog.get_by_label("Value").fill(f'{{"by": {BIG}}}')
        dialog.get_by_role("button", name="Answer").click()
        expect_status(page, "Queued")
        page.get_by_role("treeitem").last.press("Enter")
        expect(page.get_by_role("region", name="Selected row")).to_contain_text(f'"by": {BIG}')
        expect(page.get_by_role("button", name="Answer…", exact=True)).to_have_count(0)
        assert BIG.encode() in queue.get(1).steps[3].value_json


def test_a_job_goes_on_from_a_chosen_step(open_page: OpenPage) -> None:
    """When it is redriven, and while it waits. Otherwise its steps stay."""

    def names() -> list[str]:
        return [step.name for step in queue.get(1).steps]

    with testing.queue() as queue:
        queue.enqueue(max_attempts=1)
        job = queue.dequeue()
        assert job
        queue.progress(job, steps={"charge": 1, "pack": 2, "ship": 3, "thank": 4})
        queue.fail(job, error="out of stamps")
        page = open_page(f"http://{queue.address}/ui#/jobs/1")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Redrive…").click()
        dialog.get_by_label("Continue from").select_option("thank")
        dialog.get_by_role("button", name="Redrive").click()
        expect_status(page, "Queued")
        assert names() == ["charge", "pack", "ship"]
        page.get_by_role("button", name="Change…").click()
        dialog.get_by_label("Continue from").select_option("pack")
        dialog.get_by_role("button", name="Save").click()
        expect(page.get_by_role("treeitem", level=2)).to_have_count(1)
        page.get_by_role("button", name="Cancel…").click()
        page.get_by_role("button", name="Cancel the job").click()
        page.get_by_role("button", name="Redrive…").click()
        dialog.get_by_role("button", name="Redrive").click()
        expect_status(page, "Queued")
        assert names() == ["charge"]


def test_a_failed_job_is_found_in_the_dead_letter_queue_and_moved_back(
    start_node: StartNode, open_page: OpenPage
) -> None:
    """With its attributes. The queue shows its labels, and where its dead jobs go."""
    node = start_node()
    page = open_ui(open_page, node, "#/queues/mail")
    node.call("PATCH", "/queues/mail", {"max_attempts": 1, "labels": {"team": "ada"}})
    settings = page.get_by_role("region", name="Settings")
    expect(settings).to_contain_text("team:ada")
    page.get_by_role("button", name="Change…").click()
    page.get_by_label("Dead-letter queue").fill("mail-dead")
    page.get_by_role("button", name="Save").click()
    expect(settings.get_by_role("link", name="mail-dead")).to_be_visible()
    attributes = {"language": {"data_type": "String", "value": "de"}}
    node.call("PUT", "/jobs/enqueue", {"queue": "mail", "attributes": attributes})
    node.call("POST", "/jobs/dequeue", {"queue": "mail"})
    node.call("POST", "/jobs/1/fail")
    page.evaluate(PLACE, "#/jobs/1")
    expect(page.get_by_role("region", name="Attributes")).to_contain_text("languagede String")
    about = page.get_by_role("region", name="About")
    expect(about).to_contain_text("Queuemail-dead")
    expect(about).to_contain_text("Moved frommail")
    page.get_by_role("button", name="Change…").click()
    page.get_by_role("dialog").get_by_label("Queue").fill("mail")
    page.get_by_role("dialog").get_by_role("button", name="Save").click()
    expect(about).to_contain_text(re.compile("Queuemail(?!-dead)"))
    assert node.call("GET", "/jobs/1").body["queue"] == "mail"


def test_the_settings_tell_retries_that_are_set_from_those_that_are_not(start_node, open_page):
    node = start_node()
    node.call("PATCH", "/queues/mail", {"max_depth": 9})
    page = open_ui(open_page, node, "#/queues/mail")
    settings = page.get_by_role("region", name="Settings")
    for attempts, backoff, unset in (("5", "Exponential", []), ("", "Not set", ["max_attempts", "backoff"])):
        page.get_by_role("button", name="Change…").click()
        page.get_by_role("dialog").get_by_label("Attempts").first.fill(attempts)
        page.get_by_role("dialog").get_by_label("Backoff").select_option(label=backoff)
        page.get_by_role("button", name="Save").click()
        expect(settings.get_by_text("not set")).to_have_count(len(unset))
        assert node.call("GET", "/queues/mail").body.get("unset", []) == unset


def test_a_job_in_progress_can_be_purged(start_node: StartNode, open_page: OpenPage) -> None:
    """On its page, and with all others of its queue."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 2)
    node.call("POST", "/jobs/dequeue", {"queue": "mail", "count": 2})
    page = open_ui(open_page, node, "#/jobs/1")
    page.get_by_role("button", name="Purge…").click()
    expect(page.get_by_role("dialog")).to_contain_text("a consumer holds it")
    page.get_by_role("button", name="Purge the job").click()
    expect(page.get_by_text("Job 1 is purged")).to_be_visible()
    page.evaluate(PLACE, "#/queues/mail")
    page.get_by_role("button", name="Purge…").click()
    page.get_by_role("dialog").get_by_label("In progress").check()
    page.get_by_role("button", name="Purge 1 job").click()
    expect(page.get_by_text("1 job is purged")).to_be_visible()


def test_cancelling_a_job_needs_confirmation(start_node: StartNode, open_page: OpenPage) -> None:
    """Escape closes the dialog, and the job stays queued."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", {"queue": "mail"})
    page = open_ui(open_page, node, "#/jobs/1")
    page.get_by_role("button", name="Cancel…").click()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert node.call("GET", "/jobs/1").body["status"] == "QUEUED"
    page.get_by_role("button", name="Cancel…").click()
    page.get_by_role("button", name="Cancel the job").click()
    expect_status(page, "Cancelled")


def test_jobs_can_be_filtered(start_node: StartNode, open_page: OpenPage) -> None:
    """By status, type and tag; the URL has the filter, and Back restores it. A job can also be opened by its id."""
    node = start_node()
    node.call(
        "PUT", "/jobs/enqueue", [{"type": "a"}, {"type": "b", "queue": "mail", "tags": {"to": "ada"}}, {"type": "a"}]
    )
    node.call("POST", "/jobs/1/cancel")
    page = open_ui(open_page, node, "#/jobs")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(3)
    expect(rows.first).to_contain_text("#3")
    page.get_by_text("Cancelled", exact=True).first.click()
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("#1")
    assert "status=CANCELLED" in page.url
    page.get_by_role("button", name="Clear").click()
    expect(rows).to_have_count(3)
    page.get_by_text("More filters").click()
    page.get_by_label("Tag").fill("to:ada")
    page.get_by_label("Tag").press("Enter")
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("#2")
    page.get_by_label("Tag").fill("")
    page.get_by_label("Type").fill("a")
    page.get_by_role("button", name="Search", exact=True).click()
    expect(rows).to_have_count(2)
    page.go_back()
    expect(rows).to_have_count(1)
    expect(page.get_by_label("Type")).to_have_value("")
    expect(page.get_by_label("Tag")).to_have_value("to:ada")
    page.get_by_role("searchbox").fill("#2")
    page.get_by_role("searchbox").press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)2$"))


@pytest.mark.gate("nodes")
def test_a_queue_can_be_paused_changed_and_purged(start_node: StartNode, open_page: OpenPage) -> None:
    """Purging needs confirmation."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 3)
    page = open_ui(open_page, node, "#/queues/mail")
    page.get_by_role("button", name="Pause").click()
    expect(page.locator(".head .badge")).to_have_text("Paused")
    assert node.call("GET", "/queues/mail").body["paused"]
    page.get_by_role("button", name="Change…").click()
    page.get_by_label("In progress at most").fill("7")
    page.get_by_label("Expiry").fill("60")
    page.get_by_label("Jobs can be concluded after their lease").check()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("region", name="Settings")).to_contain_text("7 jobs")
    settings = node.call("GET", "/queues/mail").body["settings"]
    assert settings["max_in_progress"] == 7
    assert (settings["expires_in_seconds"], settings["accept_late_conclude"]) == (60, True)
    page.get_by_role("button", name="Purge…").click()
    dialog = page.get_by_role("dialog")
    # Dead jobs are suggested; there are none.
    expect(dialog.get_by_label("Dead")).to_be_checked()
    expect(dialog.get_by_role("heading")).to_have_text("Purge 0 jobs?")
    expect(dialog.get_by_role("button", name="Purge 0 jobs")).to_be_disabled()
    dialog.get_by_label("Queued").check()
    expect(dialog.get_by_role("heading")).to_have_text("Purge 3 jobs?")
    dialog.get_by_role("button", name="Purge 3 jobs").click()
    expect(page.get_by_text("3 jobs are purged")).to_be_visible()
    assert node.call("GET", "/jobs/stats").body["total"] == 0


@pytest.mark.gate("nodes")
def test_a_schedule_can_be_created_run_paused_changed_and_deleted(start_node: StartNode, open_page: OpenPage) -> None:
    """Settings that the user does not change are kept, and deleting needs confirmation."""
    node = start_node()
    page = open_ui(open_page, node, "#/schedules")
    expect(page.get_by_text("cqueue schedule set")).to_be_visible()
    page.get_by_role("button", name="Create the first schedule").click()
    page.get_by_label("Name", exact=True).fill("nightly")
    page.get_by_label("Cron").fill("0 25 * * *")
    page.get_by_label("Time zone").fill("Europe/Berlin")
    page.get_by_label("Job", exact=True).fill(f'{{"queue": "reports", "payload": {BIG}, "max_attempts": 2}}')
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("cron")
    page.get_by_label("Cron").fill("0 3 * * *")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("nightly")
    expect(page.get_by_role("region", name="Next runs").locator("tbody tr")).to_have_count(10)

    complaints = errors_of(page)
    page.get_by_role("button", name="Run now").click()
    settings = page.get_by_role("region", name="Settings")
    expect(settings).to_contain_text("Queued")
    settings.get_by_role("link", name="#1").click()
    page.get_by_role("region", name="About").get_by_role("link", name="nightly", exact=True).click()
    page.get_by_role("button", name="Pause").click()
    expect(page.locator(".head .badge")).to_have_text("Paused")
    page.get_by_role("button", name="Change…").click()
    page.get_by_text("More").click()
    page.get_by_label("While the last job is unfinished").select_option("skip")
    page.get_by_role("button", name="Save").click()
    expect(settings).to_contain_text("skip the run")
    changed = node.call("GET", "/schedules/nightly")
    assert (changed.body["cron"], changed.body["paused"], changed.body["job"]["max_attempts"]) == ("0 3 * * *", True, 2)
    assert BIG.encode() in changed.data
    assert complaints == []

    page.get_by_role("button", name="Delete…").click()
    page.keyboard.press("Escape")
    assert node.ask("GET", "/schedules/nightly").status == 200
    page.get_by_role("button", name="Delete…").click()
    page.get_by_role("button", name="Delete", exact=True).click()
    expect(page.get_by_text("No schedules yet")).to_be_visible()
    assert node.ask("GET", "/schedules/nightly").status == 404


def test_a_thousand_queues_can_be_sorted_and_searched(start_node: StartNode, open_page: OpenPage) -> None:
    """Those in trouble come first. Rows keep their place while their figures change."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": f"mail-{number:03}"} for number in range(1_000)])
    node.call("POST", "/jobs/dequeue", {"queue": "mail-777"})
    node.call("POST", "/jobs/778/fail", {"retryable": False})
    page = open_ui(open_page, node, "#/queues")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(100)
    expect(rows.first).to_contain_text("mail-777")
    page.get_by_role("button", name="Show 100 more").click()
    expect(rows).to_have_count(200)
    page.get_by_role("button", name="Queue", exact=True).click()
    expect(rows.first).to_contain_text("mail-000")
    page.keyboard.press("/")
    page.keyboard.type("-99")
    expect(rows).to_have_count(10)
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail-995"}] * 6 + [{"queue": "mail-99a"}])
    expect(page.get_by_role("button", name="1 new")).to_be_visible()
    expect(rows.nth(5)).to_contain_text(re.compile("mail-995.*7"))
    expect(rows).to_have_count(10)
    page.get_by_role("button", name="1 new").click()
    expect(rows).to_have_count(11)
    # Back restores the search.
    rows.first.get_by_role("link").first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text("mail-990")
    page.go_back()
    expect(rows).to_have_count(11)
    expect(page.get_by_label("Search queues")).to_have_value("-99")


def test_the_list_of_schedules_is_paginated(start_node: StartNode, open_page: OpenPage) -> None:
    """Each row has the next slot and a button to pause. A schedule can also be opened by its name."""
    node = start_node()
    for number in range(51):
        node.call("PUT", f"/schedules/poll-{number:02}", {"every_seconds": 3_600, "job": {"queue": "polls"}})
    page = open_ui(open_page, node, "#/schedules")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    expect(rows.first).to_contain_text(re.compile(r"poll-00.*every 1 h.*Active.* in \d+ .*polls"))
    page.get_by_role("button", name="Pause poll-00").click()
    expect(rows.first).to_contain_text("Paused")
    page.get_by_role("link", name="Next page").click()
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("poll-50")
    page.get_by_label("Schedule name").fill("poll-07")
    page.get_by_role("button", name="Go", exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_have_text("poll-07")


# -- dependencies -----------------------------------------------------------------------------------------


def test_a_job_shows_its_dependency_graph(start_node: StartNode, open_page: OpenPage) -> None:
    """Each job is to the right of those it depends on. Statuses are updated, and links work with the keyboard."""
    node = start_node()
    before = ([], [0], [0], [1, 2], [])
    jobs = [{"type": f"step-{at}", "depends_on": [{"position": one} for one in of]} for at, of in enumerate(before)]
    node.call("PUT", "/jobs/enqueue", jobs)
    page = open_ui(open_page, node, "#/jobs/4")
    complaints = errors_of(page)
    boxes = page.get_by_role("region", name="Dependencies").get_by_role("listitem")
    links = boxes.get_by_role("link", name="#")
    expect(links).to_have_count(4)
    expect(links.and_(page.locator("[aria-current]"))).to_contain_text("#4")
    expect(links.filter(has_text="#4")).to_have_accessible_description(re.compile("depends on jobs 2, 3"))
    lefts = [links.filter(has_text=f"#{number}").bounding_box()["x"] for number in (1, 2, 3, 4)]  # type: ignore[index]
    assert lefts[0] < lefts[1] == lefts[2] < lefts[3]

    job = node.call("POST", "/jobs/dequeue").body
    node.call("POST", "/jobs/1/conclude", {"lease_token": job["lease_token"]})
    expect(boxes.filter(has_text="#1")).to_contain_text("Concluded")
    links.filter(has_text="#2").press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)2$"))
    expect(links.and_(page.locator("[aria-current]"))).to_contain_text("#2")
    page.evaluate(PLACE, "#/jobs/5")
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)5$"))
    page.wait_for_selector(".timeline")
    expect(page.get_by_role("region", name="Dependencies")).to_have_count(0)
    assert complaints == []


def test_a_parent_and_its_children_link_to_each_other(start_node: StartNode, open_page: OpenPage) -> None:
    """The parent shows how far they are."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", {"type": "whole"})
    node.call("POST", "/jobs/dequeue")
    node.call("POST", "/jobs/1/release", {"lease_token": 1, "enqueue": [{"type": "part"}] * 3, "children": "parts"})
    node.call("POST", "/jobs/dequeue", {"count": 2})
    node.call("POST", "/jobs/2/conclude")
    node.call("POST", "/jobs/3/fail", {"retryable": False})
    page = open_ui(open_page, node, "#/jobs/1")
    group = page.get_by_role("region", name="Timeline")
    expect(group).to_contain_text("1 of 3 done, 1 failed")
    expect(group.get_by_role("treeitem", level=3)).to_contain_text(["#2", "#3", "#4"])
    expect(page.get_by_role("button", name="Answer…")).to_have_count(0)
    group.get_by_role("treeitem", name="parts").click()
    group.get_by_role("link", name="1 of 3 done").click()
    expect(page.locator("tbody tr")).to_have_count(3)
    page.go_back()
    group.get_by_role("treeitem", name="#3").click()
    group.get_by_role("link", name="#3").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("part #3")
    page.get_by_role("region", name="About").get_by_role("link", name="#1", exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)1$"))


def test_only_the_nearest_jobs_of_a_large_graph_are_shown(start_node: StartNode, open_page: OpenPage) -> None:
    """With the number of all jobs."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{}, *([{"depends_on": [{"position": 0}]}] * 300)])
    page = open_ui(open_page, node, "#/jobs/301")
    graph = page.get_by_role("region", name="Dependencies")
    expect(graph).to_contain_text("The nearest 200 of 301 jobs")
    expect(graph.get_by_role("listitem")).to_have_count(200)
    expect(graph.locator("[aria-current]")).to_be_in_viewport()


# -- failover and leadership -----------------------------------------------------------------------------


def test_the_page_continues_with_another_node_if_its_own_is_killed(
    start_cluster: StartCluster, open_page: OpenPage
) -> None:
    """Here it is the leader. Events and new jobs go through the other node, without a reload."""
    cluster = start_cluster(patient=False)
    leader = cluster.leader()
    page = open_ui(open_page, leader)
    enqueue_by_hand(page, "mail", "1")
    expect_status(page, "Queued")
    page.evaluate("window.sameDocument = true")
    page.wait_for_function(HAS_SCRIPTS, arg=sum(name.endswith(".js") for name in FILES))

    leader.kill()
    others = cluster.others(leader)
    new = cluster.leader(others)
    expect(page.locator(".node")).to_have_text(re.compile("|".join(f":{node.port}$" for node in others)))
    expect(page.locator(".toast")).to_have_count(1)
    expect(page.locator(".toast")).to_contain_text("Connected to")
    job = new.call("POST", "/jobs/dequeue", {"queue": "mail"}).body
    expect_status(page, "In progress")
    new.call("POST", "/jobs/1/conclude", {"lease_token": job["lease_token"]})
    expect_status(page, "Concluded")

    page.get_by_role("link", name="Cluster").click()
    expect(page.locator("tbody .badge[data-status=LEADER]")).to_have_count(1)
    expect(page.locator("tbody .badge[data-status=DISCONNECTED]")).to_have_count(1)
    page.get_by_role("link", name="Overview").click()
    enqueue_by_hand(page, "mail", "2")
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)2$"))
    expect_status(page, "Queued")
    assert page.evaluate("window.sameDocument")
    assert new.call("GET", "/jobs/2").body["payload"] == 2


def test_leadership_can_be_transferred(start_cluster: StartCluster, open_page: OpenPage) -> None:
    """To the node of that row, after confirmation."""
    cluster = start_cluster()
    leader = cluster.leader()
    chosen = str(cluster.others(leader)[0].settings["raft_addr"])
    page = open_ui(open_page, cluster.nodes[0], "#/cluster")
    expect(page.locator("tbody tr")).to_have_count(3)
    page.get_by_role("button", name=f"Make {chosen} the leader").click()
    page.get_by_role("button", name="Transfer", exact=True).click()
    expect(page.locator("tbody tr", has=page.locator("[data-status=LEADER]"))).to_contain_text(chosen)
    assert cluster.leader().settings["raft_addr"] == chosen


def test_the_page_recovers_when_a_single_node_restarts(start_node: StartNode, open_page: OpenPage) -> None:
    """Until then it shows that the node does not answer."""
    node = start_node()
    page = open_ui(open_page, node)
    expect(page.locator(".tile-value").first).to_have_text("0")
    node.kill()
    expect(page.locator("#notice")).to_contain_text("does not respond")
    expect(page.locator(".health")).to_have_text("Unreachable")
    node.start_ready()
    node.call("PUT", "/jobs/enqueue", [{}] * 5)
    expect(page.locator("#notice")).to_be_empty()
    expect(page.locator(".tile-value").first).to_have_text("5")


# -- hostile payloads ------------------------------------------------------------------------------------


@pytest.mark.gate("nodes")
def test_no_field_of_a_job_is_interpreted_as_html(start_node: StartNode, open_page: OpenPage) -> None:
    """Payload, result, steps, type, queue, tags, consumer, errors, unique key and events are shown as text."""
    node = start_node()
    new = {
        "queue": HOSTILE.replace("/", "|"),
        "type": HOSTILE,
        "payload": {HOSTILE: HOSTILE},
        "tags": {HOSTILE.replace(":", ";"): HOSTILE},
        "unique_key": HOSTILE,
        "order_key": HOSTILE,
        "attributes": {HOSTILE: {"data_type": f"String.{HOSTILE}", "value": HOSTILE}},
    }
    page = open_page("about:blank")
    with page.expect_response(EVENTS):
        page.goto(f"{node.url}/ui")
    labels = {"labels": {HOSTILE: HOSTILE}}
    node.call("PUT", "/jobs/enqueue", [new, {**new, "unique_key": "other"}])
    node.call("PATCH", f"/queues/{quote(new['queue'], safe='')}", labels)
    headers = {"Consumer-Id": HOSTILE}
    for _ in range(2):
        job = node.ask("POST", "/jobs/dequeue", {"queue": new["queue"]}, headers).body
        token = {"lease_token": job["lease_token"]}
        node.call(
            "POST",
            f"/jobs/{job['id']}/progress",
            {**token, "log": [HOSTILE], "steps": [{"name": HOSTILE, "value": {HOSTILE: 1}}]},
        )
        if job["id"] == 1:
            node.call("POST", "/jobs/1/fail", {**token, "retryable": False, "error": HOSTILE})
        else:
            node.call("POST", "/jobs/2/conclude", {**token, "result": HOSTILE})
    expect(page.locator(".activity")).to_contain_text("<img src=x")
    queue = page.evaluate("encodeURIComponent", new["queue"])
    lists = ("#/", "#/failures", "#/consumers", "#/queues", "#/jobs")
    for place in (*lists, f"#/queues/{queue}", "#/jobs/1", "#/jobs/2", f"#/{queue}"):
        page.evaluate(PLACE, place)
        page.wait_for_selector("h1")
        if place != f"#/{queue}":
            expect(page.locator("main")).to_contain_text("<img src=x")
        assert page.evaluate("[window.hit, document.querySelectorAll('main b img, main img').length]") == [None, 0]


def test_scripts_of_the_page_cannot_create_html_from_text(start_node: StartNode, open_page: OpenPage) -> None:
    """Its Content-Security-Policy requires trusted types."""
    page = open_ui(open_page, start_node())
    attempt = (
        "() => { try { document.body.innerHTML = '<b>x</b>'; return 'done'; } catch (error) { return error.name; } }"
    )
    assert page.evaluate(attempt) == "TypeError"


# -- authentication and roles -----------------------------------------------------------------------------


def given_tokens(start_node: StartNode, directory: Path) -> tuple[Node, Callers]:
    """A node that requires authentication, and a token for each role."""
    callers = Callers(directory)
    for role in ("producer", "viewer", "operator", "admin"):
        callers.add(role, role)  # type: ignore[arg-type]
    return start_node(tokens=str(callers.path)), callers


def sign_in(page: Page, secret: str) -> None:
    """Sign in with the dialog."""
    page.get_by_label("Token").fill(secret)
    page.get_by_role("button", name="Sign in").click()


@pytest.mark.gate("nodes")
def test_the_page_asks_for_a_token_and_keeps_it_until_the_last_tab_is_closed(
    start_node: StartNode, open_page: OpenPage, tmp_path: Path
) -> None:
    """A wrong token is refused. A new tab gets the one of an open tab, and signing out applies to all."""
    node, callers = given_tokens(start_node, tmp_path)
    page = open_page(f"{node.url}/ui")
    sign_in(page, "wrong")
    expect(page.get_by_text("This token is not valid")).to_be_visible()
    page.keyboard.press("Escape")
    with page.expect_response(EVENTS):
        sign_in(page, callers.secrets["operator"])
    status = partial(node.ask, "GET", "/status", headers=callers.header("operator"))
    expect(page.get_by_role("heading", level=1)).to_have_text(status().body["summary"])
    node.ask("PUT", "/jobs/enqueue", {"queue": "mail"}, callers.header("operator"))
    # The stream of events is authenticated with a ticket.
    expect(page.locator(".activity")).to_contain_text("mail")
    page.reload()
    expect(page.get_by_role("heading", level=1)).to_have_text(status().body["summary"])
    assert page.evaluate("[Object.values(sessionStorage).length, Object.keys(localStorage)]") == [1, []]
    other = open_page(f"{node.url}/ui#/queues")
    expect(other.locator("tbody tr")).to_contain_text("mail")
    page.get_by_role("button", name="Sign out").click()
    for tab in (page, other):
        expect(tab.get_by_label("Token")).to_be_visible()
        assert tab.evaluate("sessionStorage.length") == 0


def test_the_page_offers_only_what_the_role_allows(start_node: StartNode, open_page: OpenPage, tmp_path: Path) -> None:
    """A viewer gets no buttons that change anything, and a producer gets no lists."""
    node, callers = given_tokens(start_node, tmp_path)
    node.ask("PUT", "/jobs/enqueue", {"queue": "mail"}, callers.header("admin"))
    node.ask("POST", "/jobs/dequeue", {"queue": "mail"}, callers.header("admin"))
    node.ask("POST", "/jobs/1/release", {"wait_for": "approval"}, callers.header("admin"))
    node.ask("PUT", "/schedules/nightly", {"cron": "0 3 * * *"}, callers.header("admin"))
    acts = re.compile(r"^(Answer|Enqueue|Pause|Purge|Delete|Change|Redrive|Cancel|Transfer|Make|Create|Run|New)\b")

    page = open_page(f"{node.url}/ui")
    sign_in(page, callers.secrets["viewer"])
    for place, sign in (
        ("#/", ".tile"),
        ("#/queues", "tbody tr"),
        ("#/queues/mail", ".facts"),
        ("#/jobs/1", ".facts"),
        ("#/schedules", "tbody tr"),
        ("#/schedules/nightly", ".facts"),
    ):
        page.evaluate(PLACE, place)
        page.wait_for_selector(sign)
        expect(page.get_by_role("button", name=acts)).to_have_count(0)

    page.get_by_role("button", name="Sign out").click()
    page.evaluate(PLACE, "#/jobs")
    sign_in(page, callers.secrets["producer"])
    expect(page.get_by_role("button", name="Enqueue")).to_be_visible()
    expect(page.get_by_role("navigation", name="Views").get_by_role("link")).to_have_text(["Jobs"])
    page.get_by_label("Job id").fill("1")
    page.get_by_role("button", name="Go", exact=True).click()
    expect_status(page, "Waiting for an answer")
    expect(page.get_by_role("button", name="Answer")).to_be_visible()
    expect(page.get_by_role("button", name="Cancel")).to_have_count(0)

    page.get_by_role("button", name="Sign out").click()
    page.evaluate(PLACE, "#/queues/mail")
    sign_in(page, callers.secrets["operator"])
    for name in ("Enqueue", "Pause", "Purge…", "Delete…", "Change…"):
        expect(page.get_by_role("button", name=name)).to_be_visible()


# -- accessibility ----------------------------------------------------------------------------------------


def test_the_page_works_with_the_keyboard(start_node: StartNode, open_page: OpenPage) -> None:
    """A dialog takes the focus, a new view focuses its heading, and updates do not move the focus."""
    node = start_node()
    page = open_ui(open_page, node)
    focused = "document.activeElement.textContent || document.activeElement.tagName"
    page.keyboard.press("Tab")
    assert page.evaluate(focused) == "Skip to content"
    page.keyboard.press("Enter")
    assert page.evaluate("document.activeElement.id") == "main"
    expect(page.get_by_role("heading", level=1)).to_have_text(node.call("GET", "/status").body["summary"])
    page.keyboard.press("Tab")
    assert page.evaluate(focused) == "Enqueue"
    page.keyboard.press("Enter")
    page.get_by_role("dialog").wait_for()
    page.keyboard.press("ControlOrMeta+A")
    page.keyboard.type('{"by": "keys"}')
    page.keyboard.press("Tab")
    page.keyboard.press("Tab")
    page.keyboard.press("Tab")
    assert page.evaluate(focused) == "Enqueue"
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)1$"))
    assert node.call("GET", "/jobs/1").body["payload"] == {"by": "keys"}
    page.get_by_role("link", name="Queues", exact=True).first.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_be_focused()
    expect(page.get_by_role("heading", level=1)).to_have_text("Queues")
    expect(page).to_have_title(re.compile("^Queues .* cqueue$"))
    # The table is updated every few seconds, and its buttons keep the focus.
    page.get_by_role("button", name="Pause default").focus()
    node.call("PUT", "/jobs/enqueue", [{}] * 6)
    expect(page.locator("tbody tr").first).to_contain_text("7")
    expect(page.get_by_role("button", name="Pause default")).to_be_focused()


def test_colours_follow_the_system_unless_the_user_chooses(start_node: StartNode, open_page: OpenPage) -> None:
    """The choice survives a reload."""
    page = open_ui(open_page, start_node())
    shown = page.locator("html")
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        expect(shown).to_have_attribute("data-theme", scheme)
    page.get_by_role("button", name="Colours: auto").click()
    page.get_by_role("button", name="Colours: light").click()
    expect(page.get_by_role("button", name="Colours: dark")).to_be_visible()
    page.reload()
    expect(shown).to_have_attribute("data-theme", "dark")


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1440, 768, 390])
def test_every_view_is_accessible(start_node: StartNode, browser: Browser, scheme: str, width: int) -> None:
    """axe-core finds no violation in any view or dialog, and no view is wider than the window."""
    node = start_node()
    node.call(
        "PUT", "/jobs/enqueue", [{"queue": "mail", "tags": {"to": "ada"}}, {"queue": "mail", "delay_seconds": 60}]
    )
    job = node.call("POST", "/jobs/dequeue", {"queue": "mail"}).body
    steps = [{"name": "read", "value": True}, {"name": "scan", "value": "page " * 100}]
    log = ["page 1", "page 2"]
    node.call("POST", "/jobs/1/progress", {"lease_token": job["lease_token"], "log": log, "steps": steps})
    node.call("POST", "/jobs/1/fail", {"lease_token": job["lease_token"], "error": "out of paper", "retryable": False})
    node.call("POST", "/queues/mail/pause")
    node.call("PUT", "/jobs/enqueue", [{"queue": "films"}, {"queue": "films", "depends_on": [{"position": 0}]}])
    node.call("PUT", "/schedules/nightly", {"cron": "0 3 * * *", "time_zone": "Europe/Berlin"})
    with browser.new_context(viewport={"width": width, "height": 900}, color_scheme=scheme) as context:  # type: ignore[arg-type]
        page = context.new_page()
        page.goto(f"{node.url}/ui")
        page.locator(".tile").first.wait_for()
        for place in VIEWS:
            page.evaluate(PLACE, place)
            page.locator("tbody tr, .tile, .lanes, .failure, .empty").first.wait_for()
            assert findings(page) == []
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), place
        page.evaluate(PLACE, "#/failures")
        page.get_by_role("region", name="Errors of job 1").wait_for()
        assert findings(page) == []
        page.evaluate(PLACE, "#/queues/mail")
        for name in ("Enqueue", "Change…", "Purge…"):
            page.get_by_role("button", name=name).first.click()
            assert findings(page) == []
            page.keyboard.press("Escape")
        page.evaluate(PLACE, "#/jobs/1")
        page.get_by_role("treeitem").last.click()
        assert findings(page) == []
        page.get_by_role("button", name="Redrive…").click()
        assert findings(page) == []
        page.keyboard.press("Escape")
        page.evaluate(PLACE, "#/jobs/2")
        page.get_by_role("button", name="Change…").click()
        assert findings(page) == []
        page.keyboard.press("Escape")
        page.evaluate(PLACE, "#/schedules")
        page.get_by_role("button", name="New schedule").click()
        assert findings(page) == []
        page.keyboard.press("Escape")
        page.evaluate(PLACE, "#/jobs/4")
        page.locator(".graph").wait_for()
        assert findings(page) == []
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
