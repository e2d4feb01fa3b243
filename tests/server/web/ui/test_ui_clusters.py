"""The selector of the web page for several clusters."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.processes import Ports
from tests.server.web.clusters.two_clusters import OLD_FILE, Two
from tests.server.web.ui.conftest import OpenPage
from tests.support import eventually

pytestmark = pytest.mark.browser


def problem_of(two: Two, name: str) -> str:
    """Why a cluster cannot serve requests, in the words of a node."""
    return next(each["problem"] for each in two.ask("GET", "/clusters")[1]["clusters"] if each["name"] == name)


def test_a_user_sees_the_queues_of_each_cluster_and_whether_it_is_well(
    ports: Ports, cleanup: ExitStack, tmp_path: Path, open_page: OpenPage
) -> None:
    """The views follow the chosen cluster; jobs and schedules open wherever they are."""
    two = Two(tmp_path, ports).started(cleanup)
    for queue in ("mail", "south-clicks"):
        eventually(lambda queue=queue: two.ask("PUT", "/jobs/enqueue", {"queue": queue})[0] == 201)

    page = open_page(f"{two.north.url}/ui#/queues")
    selector = page.get_by_label("Cluster", exact=True)
    page.get_by_role("link", name="mail").wait_for()
    assert selector.input_value() == "north"
    selector.select_option("south")
    page.get_by_role("link", name="south-clicks").first.wait_for()
    assert page.get_by_role("link", name="mail").count() == 0

    tick = {"every_seconds": 3600, "job": {"queue": "mail"}}
    assert two.ask("PUT", "/schedules/tick", tick)[0] == 200
    for place in ("#/jobs/1", "#/schedules/tick"):
        page.evaluate(f"location.hash = '{place}'")
        page.get_by_role("link", name="mail").first.wait_for()

    # The address has the choice, also after a reload; what a job links to is in its own cluster.
    page.evaluate("location.hash = '#/'")
    selector.select_option("south")
    eventually(
        lambda: two.ask("PUT", "/jobs/enqueue", {"queue": "south-clicks"}) and page.locator(".activity li").count()
    )
    page.reload()
    page.get_by_role("link", name="south-clicks").first.wait_for()
    page.evaluate("location.hash = '#/jobs/1'")
    page.get_by_role("link", name="mail").click()
    page.get_by_role("heading", name="mail").wait_for()
    page.get_by_role("region", name="Settings").wait_for()
    assert selector.input_value() == "north"
    selector.select_option("south")
    page.get_by_role("link", name="south-clicks").click()
    page.get_by_role("region", name="Settings").wait_for()
    page.evaluate("location.hash = '#/queues/mail'")
    page.get_by_role("region", name="Settings").wait_for()
    page.go_back()
    page.get_by_role("heading", name="south-clicks").first.wait_for()
    assert selector.input_value() == "south"

    # Each cluster has jobs of a queue that has moved: actions on jobs are for those shown, a pause is for all.
    for headers in ({}, OLD_FILE, OLD_FILE):
        assert two.ask("PUT", "/jobs/enqueue", {"queue": "moving-on"}, **headers)[0] == 201
    for cluster, jobs in (("north", 2), ("south", 1)):
        selector.select_option(cluster)
        page.get_by_role("link", name="moving-on").click()
        page.get_by_role("button", name="Purge…").click()
        page.get_by_role("dialog").get_by_label("Queued").check()
        page.get_by_role("button", name=f"Purge {jobs} job").wait_for()
        page.get_by_role("button", name="Close").click()
    page.get_by_role("button", name="Pause").click()
    page.get_by_role("button", name="Resume").wait_for()
    assert two.ask("POST", "/jobs/dequeue", {"queue": "moving-on"})[0] == 204

    assert two.south.stop() == 0
    page.get_by_role("option", name="south (down)").wait_for(state="attached")
    page.get_by_text(problem_of(two, "south")).first.wait_for()
    page.reload()
    page.locator(".health", has_text="Read-only").wait_for()


def test_a_search_leads_to_the_same_search_in_the_other_cluster(ports, cleanup, tmp_path, open_page):
    two = Two(tmp_path, ports).started(cleanup)
    two.ask("PUT", "/jobs/enqueue", {"queue": "south-cars", "payload": "B-555"})
    results = open_page(f"{two.north.url}/ui#/jobs?text=B-555").get_by_role("region", name="Results")
    results.get_by_role("link", name="south", exact=True).click()
    results.get_by_text("south-cars").first.wait_for()
