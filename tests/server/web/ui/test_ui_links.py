"""In an incident over two clusters, each link of the overview leads to exactly the jobs that it counts."""

from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from cqueue import testing
from tests.harness.processes import Node, Ports
from tests.server.web.clusters.two_clusters import Two
from tests.server.web.ui.conftest import PATIENCE_MS, OpenPage
from tests.support import eventually

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

FAILED = {"payments": 5, "invoices": 7, "south-clicks": 4}
"""How many jobs of each queue die, with the name of the queue as their error."""
TILES = {"Waiting": 12, "In progress": 1, "Dead": 12, "Concluded": 8}
TROUBLES = [2, 3, 4, 5, 6, 7, 9]
LINKS = """() => [...document.querySelectorAll("main a[href]")].map((a) => [
    (a.querySelector(".tile-value") ?? a).textContent, a.href, a.dataset.key ?? a.closest(".troubles")?.tagName])"""


def run_jobs(node: Node, queue: str, count: int, verb: str, **fields: Any) -> None:
    """Enqueue and dequeue jobs, and report on them."""
    node.call("PUT", "/jobs/enqueue", [{"queue": queue, "max_attempts": 1}] * count)
    jobs = node.call("POST", "/jobs/dequeue", {"queue": queue, "count": count}).body["jobs"]
    node.call("POST", f"/jobs/{verb}", {"jobs": [{"id": job["id"], **fields} for job in jobs]})


def stage_an_incident(node: Node) -> None:
    """Jobs die, become dead letters and expire. One queue is paused, one is full, and one is blocked."""
    node.call("PATCH", "/queues/invoices", {"dead_letter_queue": "letters"})
    node.call("PATCH", "/queues/mail", {"paused": True})
    node.call("PATCH", "/queues/scans", {"max_depth": 2})
    node.call("PUT", "/jobs/enqueue", [{"queue": "codes", "expires_in_seconds": 0.001}] * 6)
    node.call("PUT", "/jobs/enqueue", [{"queue": "mail", "delay_seconds": delay} for delay in (0, 0, 3600)])
    node.call("PUT", "/jobs/enqueue", [{"queue": "scans", "delay_seconds": 3600}] * 2)
    parent = node.call("PUT", "/jobs/enqueue", {"queue": "south-reports"}).body["id"]
    children = [{"queue": "south-reports", "depends_on": [parent], "on_parent_failure": "block"}] * 9
    node.call("PUT", "/jobs/enqueue", children)
    node.call("POST", f"/jobs/{parent}/cancel")
    run_jobs(node, "payments", 8, "conclude")
    run_jobs(node, "videos", 1, "extend", lease_seconds=3600)
    for queue, count in FAILED.items():
        run_jobs(node, queue, count, "fail", error=queue)
    eventually(lambda: node.call("GET", "/jobs/count?status=EXPIRED").body["matched"] == 6)


def follow(page: Page, text: str, address: str) -> None:
    """Open a link, and compare the view with the text of the link."""
    page.evaluate("document.querySelector('main').replaceChildren()")
    page.goto(address)
    if "#/jobs?" in address:
        jobs = FAILED.get(text) or int(text.split(maxsplit=1)[0])
        expect(page.locator(".news")).to_have_text(f"{jobs} job{'s' * (jobs != 1)}")
        expect(page.locator("tbody tr")).to_have_count(jobs)
    elif "#/queues/" in address:
        expect(page.get_by_role("heading", level=1)).to_contain_text(text)
        expect(page.get_by_role("region", name="Settings")).to_be_visible()
    else:
        expect(page.get_by_role("heading", level=1)).to_be_visible()


def test_every_link_of_the_overview_leads_to_what_it_names(
    ports: Ports, cleanup: ExitStack, tmp_path: Path, open_page: OpenPage
) -> None:
    """The tiles count the jobs of north, and the troubles those of both clusters."""
    two = Two(tmp_path, ports)
    for node in (two.north, two.south):
        cleanup.callback(node.close)
    two.start_ready()
    stage_an_incident(two.north)
    page = open_page(f"{two.north.url}/ui")
    page.get_by_role("button", name="Show 1 more").click()
    expect(page.locator(".trouble")).to_have_count(7)
    expect(page.locator(".tile[data-key=Dead]")).to_contain_text("7 in dead-letter queues")
    page.get_by_role("table", name="Worst first").wait_for()
    expect(page.locator(".tile[data-key=Retrying] .tile-value")).to_have_text("0")

    links = page.evaluate(LINKS)
    assert {place: int(text) for text, _, place in links if place in TILES} == TILES
    numbers = [re.match(r"\d+", text) for text, _, place in links if place == "OL"]
    assert sorted(int(number[0]) for number in numbers if number) == TROUBLES
    for text, address in {(text, address): None for text, address, _ in links if address.startswith(two.north.url)}:
        if address != page.url:
            follow(page, text, address)


def test_the_link_of_a_backlog_without_a_consumer_lists_the_ready_jobs(open_page: OpenPage) -> None:
    """This trouble begins only after a minute."""
    with testing.queue() as queue:
        queue.enqueue_many([{}, {}, {"delay_seconds": 3600}])
        queue.advance(90)
        page = open_page(f"http://{queue.address}/ui")
        page.get_by_role("link", name="2 jobs are ready").click()
        expect(page.locator(".news")).to_have_text("2 jobs")


def test_a_redrive_of_the_jobs_that_died_returns_the_dead_letters(start_node: Any, open_page: OpenPage) -> None:
    """Other jobs of the dead-letter queue stay there."""
    node = start_node()
    node.call("PATCH", "/queues/invoices", {"dead_letter_queue": "letters"})
    run_jobs(node, "invoices", 3, "fail")
    node.call("PUT", "/jobs/enqueue", {"queue": "letters"})
    page = open_page(f"{node.url}/ui")
    page.get_by_role("link", name="3 in dead-letter queues").click()
    page.get_by_role("button", name="Redrive…").click()
    page.get_by_role("button", name="Redrive 3 jobs").click()
    expect(page.get_by_text("3 jobs are queued again")).to_be_visible()
    assert [node.call("GET", f"/queues/{name}").body["depth"] for name in ("invoices", "letters")] == [3, 1]


def test_the_jobs_that_wait_for_an_answer_can_be_listed(start_node: Any, open_page: OpenPage) -> None:
    """All of them, and those that wait under one name."""
    node = start_node()
    for name in ("approval", "approval", "signature"):
        run_jobs(node, "orders", 1, "release", wait_for=name)
    run_jobs(node, "orders", 1, "release", delay_seconds=3600)
    page = open_page(f"{node.url}/ui#/jobs")
    expect(page.locator("tbody tr")).to_have_count(4)
    page.locator(".chip", has_text="Waiting at a step").click()
    expect(page.locator("tbody tr")).to_have_count(3)
    page.get_by_role("link", name="waits for approval").first.click()
    expect(page.locator("tbody tr")).to_have_count(2)
