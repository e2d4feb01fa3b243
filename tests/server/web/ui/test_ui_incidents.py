"""The page at `/ui` during an incident: each task takes at most four clicks, or the keyboard, at two widths."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, Route, expect

from cqueue import testing
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.processes import Node
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.support import eventually

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

CLICKS_MAX = 4
DEAD = 500
FRAMES = "\n".join(f'  File "/app/mail.py", line {line}, in send\n    send(order)' for line in range(40))
TRACEBACK = f"Traceback (most recent call last):\n{FRAMES}\nKeyError: 'address'"
PLACE = "place => { location.hash = place; }"


class User:
    """A person in front of the page, whose clicks are counted."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self.clicks = 0

    def click(self, target: Locator) -> None:
        """Click something that is visible."""
        target.click()
        self.clicks += 1
        assert self.clicks <= CLICKS_MAX

    def click_link(self, name: str) -> None:
        """Click a link by its name."""
        self.click(self.page.get_by_role("link", name=name, exact=True).first)

    def press(self, *keys: str) -> None:
        """Press keys, or type a text."""
        for key in keys:
            if len(key) == 1 or key in {"Enter", "Tab", "Escape"}:
                self.page.keyboard.press(key)
            else:
                self.page.keyboard.type(key)


@pytest.fixture(params=[1440, 390])
def user(request: pytest.FixtureRequest, browser: Browser) -> Iterator[User]:
    """A user with a wide screen, and one with a phone."""
    size: Any = {"width": request.param, "height": 844}
    with browser.new_context(viewport=size, timezone_id="UTC") as context:
        context.set_default_timeout(PATIENCE_MS)
        yield User(context.new_page())


def open_ui(page: Page, node: Node, place: str = "#/") -> None:
    """Open a view, and wait until it is shown."""
    page.goto(f"{node.url}/ui{place}")
    page.wait_for_selector("h1")


def given_dead_jobs(node: Node, count: int, error: str, **fields: Any) -> None:
    """Enqueue jobs whose only attempt fails."""
    node.call("PUT", "/jobs/enqueue", [{"max_attempts": 1, **fields}] * count)
    while jobs := node.call("POST", "/jobs/dequeue", {"queue": fields["queue"], "count": 100}).body["jobs"]:
        results = node.call("POST", "/jobs/fail", {"jobs": [{"id": job["id"], "error": error} for job in jobs]}).body
        assert {result["status"] for result in results["results"]} == {"DEAD"}


# -- the first question ---------------------------------------------------------------------------------


def test_the_page_begins_with_what_fails(start_node: StartNode, user: User) -> None:
    """Since when, and what the jobs share. The tab shows it, too, and neither does once the jobs have succeeded."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 3)
    node.call("POST", "/queues/mail/pause")
    given_dead_jobs(node, 5, "card 4711 declined", queue="payments", tags={"release": "2.41.0"})
    page = user.page
    open_ui(page, node)
    status = node.call("GET", "/status").body
    assert [problem["subject"] for problem in status["problems"]] == ["payments", "mail"]
    expect(page.get_by_role("heading", level=1)).to_have_text(status["summary"])
    troubles = page.get_by_role("list", name="Problems").get_by_role("listitem")
    expect(troubles.first).to_contain_text(re.compile(r"payments .*release:2.41.0.*Critical since \d\d:\d\d [A-Z]+"))
    expect(troubles.nth(1)).to_contain_text(status["problems"][1]["message"])
    expect(page).to_have_title(re.compile("^.*payments.* . Overview . cqueue$"))
    expect(page.locator("#icon")).to_have_attribute("href", "ui/icon-alarm.svg")
    user.click(troubles.nth(1).get_by_role("button", name="Resume"))
    page.get_by_role("heading", level=1).click()  # A solved problem keeps its place while the user is in the list.
    expect(troubles).to_have_count(1)
    node.call("POST", "/jobs/dequeue", {"queue": "mail", "lease_seconds": 3600})
    node.call("POST", "/jobs/redrive", {"filter": {"queue": "payments"}})
    node.call("PUT", "/jobs/enqueue", [{"queue": "payments"}] * 100)
    while jobs := node.call("POST", "/jobs/dequeue", {"queue": "payments", "count": 200}).body["jobs"]:
        node.call("POST", "/jobs/conclude", {"jobs": [{"id": job["id"]} for job in jobs]})
    eventually(lambda: not node.call("GET", "/status").body.get("problems"))
    expect(page.get_by_role("heading", level=1)).to_have_text(node.call("GET", "/status").body["summary"])
    expect(page).to_have_title(re.compile("^Overview . cqueue$"))


def test_a_queue_begins_with_what_is_wrong_with_it(user: User) -> None:
    """That no consumer takes its jobs; once one does, with which error they fail."""
    page = user.page
    with testing.queue() as queue:
        queue.enqueue_many([{"queue": "payments", "max_attempts": 1}] * 5)
        queue.advance(360)
        page.goto(f"http://{queue.address}/ui#/queues/payments")
        troubles = page.get_by_role("list", name="Problems").get_by_role("listitem")
        (problem,) = queue.status().problems
        assert problem.code == "no_consumer"
        expect(troubles).to_have_text([re.compile(re.escape(problem.message))])
        for job in queue.dequeue_many(5, queue="payments"):
            queue.fail(job, error="card 4711 declined")
        expect(troubles).to_have_text([re.compile(r"5 .*card 4711 declined")])
        user.click_link("card 4711 declined")
        expect(page.locator("tbody tr")).to_have_count(5)


def test_dead_letters_are_moved_back_to_their_queue(start_node: StartNode, user: User) -> None:
    """From the group of their failure, from either queue, and with their number."""
    node = start_node()
    node.call("PATCH", "/queues/invoices", {"dead_letter_queue": "dead", "max_attempts": 1})
    node.call("PUT", "/jobs/enqueue", [{"queue": "invoices"}] * 13)
    jobs = node.call("POST", "/jobs/dequeue", {"queue": "invoices", "count": 13}).body["jobs"]
    node.call("POST", "/jobs/fail", {"jobs": [{"id": job["id"], "error": "no address"} for job in jobs]})
    page = user.page
    for place in ("#/queues/dead", "#/queues/invoices", "#/failures"):
        open_ui(page, node, place)
        expect(page.get_by_role("button", name="Move back to invoices…")).to_be_visible()
    user.click(page.get_by_role("button", name="Move back to invoices…"))
    user.click(page.get_by_role("button", name="Move 13 jobs back to invoices"))
    expect(page.get_by_text("13 jobs are moved back")).to_be_visible()
    assert node.call("GET", "/queues/invoices").body["depth"] == 13


def test_the_lease_of_a_consumer_that_is_gone_can_be_ended(start_node: StartNode, user: User) -> None:
    """The job is queued again, although the lease would last for a day."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", {"backoff": {"seconds": 0}})
    node.ask("POST", "/jobs/dequeue", {"lease_seconds": 86_400}, {"Consumer-Id": "gone-1"})
    page = user.page
    open_ui(page, node, "#/jobs/1")
    user.click(page.get_by_role("button", name="End lease…"))
    expect(page.get_by_role("dialog")).to_contain_text("gone-1 is gone")
    user.click(page.get_by_role("button", name="End the lease"))
    expect(page.locator(".head .badge")).to_have_text("Queued")
    about = page.get_by_role("region", name="About")
    expect(about).to_contain_text("Ran")
    expect(about).not_to_contain_text("Runs for")


def test_a_shared_limit_can_be_raised(start_node: StartNode, user: User) -> None:
    """Below the queues; other settings of the limit stay."""
    node = start_node()
    node.call("PUT", "/limits/payment-api", {"max_in_progress": 4, "rate_per_second": 9})
    page = user.page
    open_ui(page, node, "#/queues")
    limits = page.get_by_role("region", name="Shared limits").first
    expect(limits).to_contain_text("0 of 4")
    user.click(page.get_by_role("button", name="Change payment-api"))
    page.get_by_label("In progress at most").fill("8")
    user.click(page.get_by_role("button", name="Save"))
    expect(limits).to_contain_text("0 of 8")
    limit = node.call("GET", "/limits/payment-api").body
    assert (limit["max_in_progress"], limit["rate_per_second"]) == (8, 9)


# -- tasks --------------------------------------------------------------------------------------------


def test_why_jobs_of_one_type_fail_and_how_to_run_all_of_them_again(start_node: StartNode, user: User) -> None:
    """The page with failures names the exception, and redrives 500 dead jobs after a confirmation with their number."""
    node = start_node()
    given_dead_jobs(node, DEAD, TRACEBACK, queue="mail", type="receipt")
    given_dead_jobs(node, 3, "the printer is on fire", queue="letters", type="print")
    page = user.page
    open_ui(page, node)
    user.click_link("Failures")
    failure = page.get_by_role("listitem").filter(has_text="receipt")
    expect(failure).to_contain_text("KeyError: 'address'")
    expect(failure).to_contain_text("500 dead")
    user.click(failure.get_by_role("button", name="Redrive…"))
    expect(page.get_by_role("dialog")).to_contain_text("Redrive 500 dead jobs?")
    user.click(page.get_by_role("button", name="Redrive 500 dead jobs"))
    expect(page.get_by_text("500 jobs are queued again")).to_be_visible()
    counts = node.call("GET", "/jobs/stats").body["jobs"]
    assert (counts["QUEUED"], counts["DEAD"]) == (DEAD, 3)


def test_the_job_of_an_order_and_the_consumer_that_holds_it_are_found_with_the_keyboard(
    start_node: StartNode, user: User
) -> None:
    """By a number in its payload."""
    node = start_node()
    node.call(
        "PUT", "/jobs/enqueue", [{"queue": "mail", "payload": {"order": number}} for number in range(4_700, 4_720)]
    )
    node.ask("POST", "/jobs/dequeue", {"queue": "mail", "count": 15}, {"Consumer-Id": "worker-7"})
    page = user.page
    open_ui(page, node)
    user.press("/")
    expect(page.get_by_role("searchbox")).to_be_focused()
    user.press("4711", "Enter")
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(page.locator("tbody tr")).to_contain_text("held by worker-7")
    page.get_by_role("heading", level=1).focus()
    user.press("j", "Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)12$"))
    expect(page.locator(".callout")).to_contain_text("Consumer worker-7 holds this job")
    expect(page.get_by_role("region", name="Payload")).to_contain_text("4711")


def test_the_header_shows_whether_the_cluster_can_be_written(start_cluster: StartCluster, user: User) -> None:
    """Without a click. Without a leader there is advice, which moves nothing, and a lost action names itself."""
    cluster = start_cluster(durable=True, patient=False)
    leader = cluster.leader()
    kept, other = cluster.others(leader)
    kept.call("PUT", "/jobs/enqueue", {"queue": "mail"})
    page = user.page
    open_ui(page, kept, "#/queues/mail")
    health = page.get_by_role("banner").locator(".health")
    expect(health).to_contain_text("Writable")
    other.kill()
    expect(health).to_contain_text("Degraded")
    pause = page.get_by_role("button", name="Pause")
    before = pause.bounding_box()
    leader.kill()
    expect(health).to_contain_text("Read-only")
    notice = page.locator("#notice")
    expect(notice).to_contain_text("1 of 3 nodes is connected, and 2 are needed. Start ")
    assert pause.bounding_box() == before
    user.click(pause)
    expect(page.locator(".toast")).to_contain_text("The outcome of “Pause mail” is unknown")
    page.evaluate("location.hash = '#/'")
    oldest = page.locator(".tile", has_text="Oldest waiting")
    expect(oldest).to_contain_text("not known without a leader")
    other.start_ready()
    expect(oldest).to_contain_text("since it became ready")
    expect(health).to_contain_text("Degraded")
    expect(notice).to_be_empty()


def test_the_slowest_hour_of_yesterday_is_one_click_away(start_node: StartNode, user: User) -> None:
    """Below the chart of run times; the nodes keep the figures of a day."""
    midnight = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    times = [midnight + timedelta(minutes=30 * step) for step in range(-24, 24)]
    figures = {"enqueued": 9, "concluded": 9, "failed": 0, "dead": 0, "depth": 1}
    slow = midnight - timedelta(hours=2)

    def answer(route: Route) -> None:
        buckets = [
            figures | {"at": at.isoformat(), "run_seconds": {"median": 1, "p95": 95 if at == slow else 2}}
            for at in times
        ]
        route.fulfill(json={"range": "day", "step_seconds": 1_800, "buckets": buckets, "series": []})

    node = start_node()
    page = user.page
    page.route(re.compile(r"/history\?.*range=day"), answer)
    open_ui(page, node)
    user.click_link("Day")
    chart = page.get_by_role("figure").filter(has_text="Run time")
    expect(chart).to_contain_text("Slowest hour: yesterday, 22:00 to 23:00 UTC, 95 % within 1 min 35 s")


# -- errors ---------------------------------------------------------------------------------------------


def test_a_job_shows_the_newest_error_in_full_and_equal_ones_once(start_node: StartNode, user: User) -> None:
    """The exception is visible without scrolling, and earlier attempts are folded."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", {"max_attempts": 4, "type": "receipt"})
    for error in ("out of paper", TRACEBACK, TRACEBACK, TRACEBACK):
        node.call("POST", "/jobs/dequeue")
        node.call("POST", "/jobs/1/fail", {"error": error, "retry_in_seconds": 0})
    page = user.page
    open_ui(page, node, "#/jobs/1")
    errors = page.get_by_role("region", name="Errors")
    expect(errors.get_by_text("KeyError: 'address'", exact=True)).to_be_in_viewport()
    expect(errors).to_contain_text("Attempts 2, 3, 4 with the same error")
    expect(errors.locator("pre")).to_have_count(1)
    expect(errors.locator("pre")).to_contain_text(FRAMES)
    expect(errors.get_by_role("group")).to_contain_text("Attempt 1 out of paper")
    assert page.get_by_role("region", name="History").evaluate("element => element.clientHeight") < 1_000
    page.evaluate(PLACE, "#/jobs?status=DEAD")
    expect(page.locator("tbody tr").get_by_text("KeyError: 'address'", exact=True)).to_be_visible()


# -- lists ----------------------------------------------------------------------------------------------


def test_rows_stay_in_place_and_back_restores_the_position(start_node: StartNode, user: User) -> None:
    """Later jobs are counted above the list until the user wants to see them."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 120)
    page = user.page
    open_ui(page, node, "#/jobs")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    page.get_by_role("button", name="Show more").click()
    expect(rows).to_have_count(100)
    row = rows.nth(60)
    expect(row).to_contain_text("#60")
    row.scroll_into_view_if_needed()
    before = row.bounding_box()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 12)
    node.call("POST", "/jobs/60/cancel")
    expect(row).to_contain_text("Cancelled")
    expect(page.get_by_role("button", name="12 new")).to_have_count(1)
    assert row.bounding_box() == before
    row.get_by_role("link").first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)60$"))
    page.go_back()
    expect(row).to_contain_text("#60")
    expect(row).to_be_in_viewport()
    assert row.bounding_box() == pytest.approx(before, abs=1)
    page.get_by_role("button", name="12 new").click()
    expect(rows.first).to_contain_text("#132")


def test_a_tag_is_found_by_its_value(start_node: StartNode, user: User) -> None:
    """Without its name. Tags and types are links to the jobs that have them, also with a comma."""
    node = start_node()
    jobs = [{"tags": {"tenant": f"tenant-{number}", "to": "ada, and all"}, "type": "a, b"} for number in range(9)]
    node.call("PUT", "/jobs/enqueue", [*jobs, {"type": "a"}])
    page = user.page
    open_ui(page, node, "#/jobs")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(10)
    if not page.get_by_label("Tag").is_visible():
        page.get_by_text("More filters").click()
    page.get_by_label("Tag").fill("tenant-7")
    page.get_by_label("Tag").press("Enter")
    expect(rows).to_have_count(1)
    rows.get_by_role("link").first.click()
    about = page.get_by_role("region", name="About")
    about.get_by_role("link", name="to:ada, and all").click()
    expect(rows).to_have_count(9)
    rows.first.get_by_role("link", name="a, b").click()
    page.get_by_role("link", name="All jobs").click()
    expect(page).to_have_url(re.compile("type=a%2C"))
    page.get_by_role("button", name="Search", exact=True).click()
    expect(rows).to_have_count(9)


def test_selected_jobs_are_cancelled_and_the_whole_row_is_a_link(start_node: StartNode, user: User) -> None:
    """With the keyboard, too. The others stay."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 5)
    page = user.page
    open_ui(page, node, "#/jobs")
    for number in (2, 4):
        page.get_by_label(f"Select job {number}").press("Space")
    page.get_by_role("button", name="Cancel selected…").press("Enter")
    page.get_by_role("dialog").get_by_role("button", name="Cancel 2 jobs").press("Enter")
    expect(page.get_by_text("2 jobs are cancelled")).to_be_visible()
    assert node.call("GET", "/jobs/stats").body["jobs"]["QUEUED"] == 3
    row = page.locator("tbody tr").nth(2)
    box = row.bounding_box()
    assert box is not None
    page.mouse.click(box["x"] + box["width"] - 5, box["y"] + 5)
    expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)3$"))


def test_jobs_are_found_by_time_and_by_text_that_the_page_shows(start_node: StartNode, user: User) -> None:
    """The page shows white space that the payload does not have. Fields suggest the names that exist."""
    node = start_node()
    for number in (98, 99):
        node.call(
            "PUT", "/jobs/enqueue", {"queue": "mail", "tags": {"to": "ada"}, "payload": {"ticket": f"T-{number}"}}
        )
    page = user.page
    open_ui(page, node, "#/jobs")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(2)
    page.get_by_role("searchbox").fill('"ticket": "T-99"')
    page.get_by_role("searchbox").press("Enter")
    expect(rows).to_have_count(1)
    page.get_by_role("button", name="Clear").click()
    expect(rows).to_have_count(2)
    if not page.get_by_label("Created before").is_visible():
        page.get_by_text("More filters").click()
    for kind, name in (("queue", "mail"), ("tag", "to:ada"), ("type", "NOT_TIME_CRITICAL")):
        expect(page.locator(f"#{kind}-names option")).to_have_attribute("value", name)
    page.get_by_label("Created before").fill("2026-01-01T00:00")
    expect(page.get_by_text("No job matches")).to_be_visible()
    expect(page).to_have_url(re.compile("created_before=2026-01-01T00%3A00%3A00.000Z"))


def test_all_jobs_of_a_search_can_be_cancelled(start_node: StartNode, user: User) -> None:
    """The dialog has their number, and the jobs of other types stay."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"type": "a"}] * 70 + [{"type": "b"}] * 5)
    page = user.page
    open_ui(page, node, "#/jobs?type=a")
    expect(page.locator("tbody tr")).to_have_count(50)
    page.get_by_role("button", name="Cancel…").click()
    expect(page.get_by_role("dialog")).to_contain_text("Cancel 70 jobs?")
    expect(page.get_by_role("dialog").get_by_role("button")).to_have_text(["Close", "Cancel 70 jobs"])
    page.get_by_role("button", name="Cancel 70 jobs").click()
    expect(page.get_by_text("70 jobs are cancelled")).to_be_visible()
    expect(page.locator("tbody tr").first).to_contain_text("Cancelled")
    assert node.call("GET", "/jobs/stats").body["jobs"]["QUEUED"] == 5


# -- one job and one queue --------------------------------------------------------------------------------


def test_another_job_like_this_one_keeps_every_option(start_node: StartNode, browser: Browser) -> None:
    """With the form, and with the copied command in a shell."""
    node = start_node()
    options = {
        "queue": "mail",
        "type": "receipt",
        "priority": 7,
        "max_attempts": 2,
        "tags": {"to": "ada, and all"},
        "order_key": "account-7",
        "fairness_key": "customer-7",
        "limit_key": "host-7",
        "attributes": {"language": {"data_type": "String", "value": "de"}},
        "payload": {"it's": '$HOME `id` \\ "quoted"'},
    }
    node.call("PUT", "/jobs/enqueue", options)
    with browser.new_context(permissions=["clipboard-read", "clipboard-write"]) as context:
        page = context.new_page()
        open_ui(page, node, "#/jobs/1")
        page.get_by_role("button", name="Enqueue another").click()
        page.get_by_role("dialog").get_by_role("button", name="Enqueue", exact=True).click()
        expect(page.get_by_role("heading", level=1)).to_have_text(re.compile(r"(^Job | #)2$"))
        page.get_by_role("button", name="Copy as curl").click()
        expect(page.get_by_text("Copied")).to_be_visible()
        command = page.evaluate("navigator.clipboard.readText()")
    subprocess.run(["bash", "-c", command], check=True, capture_output=True, timeout=60)
    for number in (2, 3):
        job = node.call("GET", f"/jobs/{number}").body
        assert {name: job[name] for name in options} == options


def test_every_setting_of_a_queue_can_be_changed(start_node: StartNode, user: User) -> None:
    """Those that the user leaves alone are not sent."""
    node = start_node()
    before = node.call("PATCH", "/queues/mail", {"labels": {"a": "1", "b": "2"}}).body["settings"]
    page = user.page
    open_ui(page, node, "#/queues/mail")
    page.get_by_role("button", name="Change…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Backoff").select_option("linear")
    dialog.get_by_label("First wait").fill("5")
    dialog.get_by_label("Priorities").fill("receipt: 100\nurn:x:y: 3")
    dialog.get_by_label("Weights").fill("customer-7: 3")
    dialog.get_by_label("Ageing").fill("60")
    dialog.get_by_label("Concurrency").fill("4")
    dialog.get_by_label("Labels").fill('{"b": "3"}')
    dialog.get_by_role("button", name="Save").click()
    expect(page.get_by_text("The settings of mail are saved")).to_be_visible()
    after = node.call("GET", "/queues/mail").body["settings"]
    changed = {
        "backoff": before["backoff"] | {"kind": "linear", "seconds": 5},
        "priorities": {"receipt": 100, "urn:x:y": 3},
        "fairness_weights": {"customer-7": 3},
        "ageing_seconds": 60,
        "push_concurrency": 4,
        "labels": {"b": "3"},
    }
    assert after == before | changed


def test_consumers_are_listed_with_their_jobs(start_node: StartNode, user: User) -> None:
    """With links to the jobs that they hold."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * 9)
    for name, count in (("worker-1", 2), ("worker-2", 5)):
        node.ask("POST", "/jobs/dequeue", {"queue": "mail", "count": count}, {"Consumer-Id": name})
    page = user.page
    open_ui(page, node, "#/consumers")
    row = page.locator("tbody tr").filter(has_text="worker-2")
    expect(row).to_contain_text("5")
    row.get_by_role("link", name="5", exact=True).click()
    expect(page.locator("tbody tr")).to_have_count(5)


def test_a_consumer_is_listed_while_it_waits_for_its_first_job(start_node: StartNode, user: User) -> None:
    """With the queue that it asks for, where its jobs may be missing."""
    node = start_node()
    page = user.page
    open_ui(page, node, "#/consumers")
    with ThreadPoolExecutor() as threads:
        wish = {"queue": "mial", "wait": 60}
        waiting = threads.submit(node.ask, "POST", "/jobs/dequeue", wish, {"Consumer-Id": "worker-1"})
        expect(page.locator("tbody tr").filter(has_text="worker-1")).to_contain_text("mial")
        node.call("PUT", "/jobs/enqueue", {"queue": "mial"})
        waiting.result()


def test_a_job_says_first_that_it_lacks_a_consumer(start_node: StartNode, user: User) -> None:
    """Not that others are before it, as in a long queue. The type of jobs without one is explained."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{}, {}])
    open_ui(user.page, node, "#/jobs/2")
    expect(user.page.locator(".callout")).to_have_text(
        "No consumer takes the type NOT_TIME_CRITICAL (the default type) from the queue default. "
        "Start a worker that does. 1 job will be delivered before it."
    )


# -- slow connections ---------------------------------------------------------------------------------------


def test_the_page_works_over_a_slow_connection(start_node: StartNode, browser: Browser) -> None:
    """An answer that takes longer than a dead node is given arrives in full, and no message calls the node dead."""
    node = start_node()
    text = "".join(Random(7).choices("0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_", k=900_000))  # noqa: S311 - no secret
    node.call("PUT", "/jobs/enqueue", {"payload": text})
    with browser.new_context() as context:
        page = context.new_page()
        session = context.new_cdp_session(page)
        slow = {"offline": False, "latency": 400, "downloadThroughput": 50_000, "uploadThroughput": 50_000}
        session.send("Network.enable")
        session.send("Network.emulateNetworkConditions", slow)
        seen: list[str] = []
        page.expose_function("tell", lambda text: seen.append(text))  # noqa: PLW0108 - Playwright inspects it
        page.goto(f"{node.url}/ui#/jobs", timeout=4 * PATIENCE_MS)
        expect(page.locator("tbody tr")).to_have_count(1)
        page.evaluate(
            "new MutationObserver(() => tell(document.querySelector('.health').textContent))"
            ".observe(document.getElementById('health'), { childList: true, subtree: true, characterData: true })"
        )
        page.get_by_role("link", name="#1").click()
        expect(page.get_by_role("region", name="Payload").locator("pre")).to_contain_text(
            "of 900,002 characters", timeout=4 * PATIENCE_MS
        )
        assert not any("Unreachable" in text for text in seen)
