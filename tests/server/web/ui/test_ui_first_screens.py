"""What a newcomer sees first, and that neither problems nor large texts crowd out the rest."""

import subprocess
import sys

import pytest
from msgspec import to_builtins
from playwright.sync_api import expect

from cqueue.status_problems import problem, with_slot_holder
from tests.server.web.ui.conftest import PATIENCE_MS

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def test_an_empty_node_shows_programs_that_add_a_first_job(q, open_page):
    page = open_page(f"http://{q.address}/ui")
    expect(page.locator(".first-job pre")).to_have_count(3)
    curl, python, _ = page.locator(".first-job pre").all_inner_texts()
    for command in (["sh", "-c", curl], [sys.executable, "-c", python]):
        subprocess.run(command, check=True, capture_output=True)
    assert [(job.type, job.payload) for job in q.iter_jobs()] == [("greet", {"name": "Ada"})] * 2
    expect(page.locator(".first-job")).to_have_count(0)


def test_each_cause_takes_one_line_so_that_a_chart_stays_visible(q, open_page):
    errors = {
        "mail": "refused by host 4711",
        "news": "refused by host 4712",
        "pay": "no funds " * 30,
        "scans": "no paper",
    }
    for queue, error in errors.items():
        q.enqueue(queue=queue)
        q.fail(q.dequeue(queue=queue), error=error, retryable=False)
    page = open_page("about:blank")
    page.set_viewport_size({"width": 1_440, "height": 900})
    page.goto(f"http://{q.address}/ui")
    expect(page.locator(".trouble")).to_have_count(3)
    expect(page.locator(".chart").first).to_be_in_viewport(ratio=1)
    both = page.locator(".trouble", has_text="refused by host")
    expect(both.locator(".trouble-line .name")).to_have_count(2)
    expect(both.get_by_text("Fix the cause").first).to_be_hidden()
    both.get_by_text("Details").click()
    expect(both.get_by_text("Fix the cause").first).to_be_visible()


def test_only_the_start_of_a_large_payload_is_laid_out(q, open_page):
    q.enqueue({"html": "<p>Hello wörld 世界</p>\n" * 20_000})
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    payload = page.get_by_role("region", name="Payload").locator("pre")
    expect(payload).to_contain_text("the first 10,000 of 460,016 characters")
    assert len(payload.inner_text()) < 10_100


@pytest.mark.parametrize(("action", "submit"), [("Change…", "Save"), ("Enqueue another", "Enqueue")])
def test_a_large_payload_is_edited_whole(q, open_page, action, submit):
    html = "<p>Hello wörld 世界</p>\n" * 20_000
    q.enqueue({"html": html})
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    page.get_by_role("button", name=action).click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Payload").press("ControlOrMeta+Home")
    page.keyboard.press("ArrowRight")
    page.keyboard.insert_text('"to": "Ada",')
    dialog.get_by_role("button", name=submit).click()
    expect(page.get_by_role("region", name="Payload")).to_contain_text("Ada")
    assert q.list_jobs(order="newest", limit=1).jobs[0].payload == {"to": "Ada", "html": html}


@pytest.mark.parametrize("code", ["queue_full", "queue_nearly_full", "jobs_expired"])
def test_more_consumers_are_not_advised_if_a_failing_task_holds_their_slots(q, open_page, code):
    usual = problem(code, "mail", q.now, {"status": ["QUEUED"]}, count="9 jobs are", detail="9 jobs")
    with_holder = with_slot_holder(usual, "scan")
    page = open_page(f"http://{q.address}/ui")
    text_of = "one => import('./ui/status.js').then(({ problemRow }) => problemRow([one]).textContent)"
    shown, held = (page.evaluate(text_of, to_builtins(each)) for each in (usual, with_holder))
    assert usual.advice not in shown  # The page names its own buttons instead of a command.
    assert with_holder.advice.replace("`", "") in held


def test_the_page_of_the_api_begins_with_the_life_of_a_job(q, open_page):
    page = open_page(f"http://{q.address}/docs")
    routes = page.locator(".opblock-summary-path")
    for at, path in enumerate(("/jobs/enqueue", "/jobs/dequeue", "/jobs/{id}/conclude")):
        expect(routes.nth(at)).to_have_attribute("data-path", path)
