"""The page shows the name of a job's task, and finds jobs by that name."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.server.web.ui.pages import HOSTILE, PLACE

pytestmark = pytest.mark.browser

NAME = "send_order_confirmation_to_all_customers"


def test_the_search_finds_a_task_whose_name_fits_at_both_widths(cqueue_queue, open_page):
    cqueue_queue.enqueue_many([{"type": NAME}, {"type": "other"}])
    page = open_page(f"http://{cqueue_queue.address}/ui#/jobs")
    page.get_by_role("searchbox").fill("order_conf")
    page.get_by_role("searchbox").press("Enter")
    expect(page.locator("td.task")).to_have_text([NAME])
    for width in (1_440, 390):
        page.set_viewport_size({"width": width, "height": 900})
        name, age = (page.locator(each).bounding_box() for each in ("td.task a", "td time"))
        assert name["height"] < 2 * age["height"]
        assert name["x"] + name["width"] <= age["x"] or name["y"] + name["height"] <= age["y"]
    page.get_by_role("link", name="#1").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"{NAME} #1")
    expect(page.locator("dd a wbr")).to_have_count(NAME.count("_"))


def test_the_name_of_a_task_leads_to_its_page_from_every_view(q, open_page):
    name = HOSTILE[:60]
    q.configure_queue("default", priorities={name: 7})
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": name})
    first = q.enqueue(type=name)
    second = q.enqueue(type="next", depends_on=[first.id])
    page = open_page(f"http://{q.address}/ui#/cluster")
    title = page.get_by_role("heading", level=1)
    places = {
        f"#/jobs/{first.id}": ".callout",
        f"#/jobs/{second.id}": ".graph",
        "#/jobs": "td.task",
        "#/queues/default": ".facts",
        "#/schedules": "td",
        "#/schedules/nightly": ".facts",
    }
    for place, part in places.items():
        page.evaluate(PLACE, place)
        expect(title).not_to_have_text(name)
        page.locator(part).get_by_role("link").filter(has_text=name).click(position={"x": 5, "y": 5})
        expect(title).to_have_text(name)

    q.enqueue_many([{"queue": "broken", "type": name, "max_attempts": 1}] * 5)
    q.fail_many(q.dequeue_many(5, queue="broken"))
    page.evaluate(PLACE, "#/")
    # After some seconds, a second line says that no worker takes this type, and links to a job.
    page.locator(".trouble-line a.name").filter(has_text=name).press("Enter")
    expect(title).to_have_text(name)

    page.evaluate(PLACE, f"#/jobs/{second.id}")
    page.locator(".graph-box", has_text=name).click(position={"x": 190, "y": 45})
    expect(title).to_have_text(f"{name} #{first.id}")
    assert page.evaluate("window.hit") is None
