"""Repairs on the web page: the operator sees what a change would do, has to choose, and can correct jobs."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from cqueue import testing
from tests.cli.orders import given_a_failed_step, given_an_approved_quote, given_orders, statuses
from tests.server.web.ui.conftest import PATIENCE_MS, OpenPage

pytestmark = [pytest.mark.browser, pytest.mark.gate("nodes")]

expect.set_options(timeout=PATIENCE_MS)


def test_a_redrive_of_many_jobs_shows_what_it_skips_and_asks_about_handled_children(open_page: OpenPage) -> None:
    with testing.queue() as queue:
        given_orders(queue)
        page = open_page(f"http://{queue.address}/ui#/queues/default")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Redrive…").click()
        expect(dialog).to_contain_text("given up")
        dialog.get_by_role("button", name="Redrive").click()
        expect(dialog.get_by_label("Handled jobs")).to_be_focused()
        dialog.get_by_label("Handled jobs").select_option("skip")
        dialog.get_by_role("button", name="Redrive").click()
        expect(dialog).to_have_count(0)
        assert statuses(queue, 2, 4, 6) == ["DEAD", "DEAD", "QUEUED"]


@pytest.mark.parametrize("view", ["jobs/1", "queues/default"])
def test_a_redrive_can_run_only_the_failed_steps_again(open_page: OpenPage, view: str) -> None:
    with testing.queue() as queue:
        given_a_failed_step(queue)
        page = open_page(f"http://{queue.address}/ui#/{view}")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Redrive…").click()
        dialog.get_by_label("Run the failed steps again").check()
        expect(dialog).to_contain_text("Steps that will run again: page 1.")
        expect(dialog).to_contain_text("fallback")
        if view != "jobs/1":
            dialog.get_by_label("Handled jobs").select_option("include")
        dialog.get_by_role("button", name="Redrive").click()
        expect(dialog).to_have_count(0)
        assert (queue.get(1).status, queue.get(1).step_errors, len(queue.get(1).steps)) == ("QUEUED", (), 2)


def test_an_answer_is_replaced_and_then_dropped_by_a_redrive_with_another_payload(open_page: OpenPage) -> None:
    with testing.queue() as queue:
        given_an_approved_quote(queue)
        queue.cancel(1)
        page = open_page(f"http://{queue.address}/ui#/jobs/1")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Replace an answer…").click()
        dialog.get_by_label("Value").fill("false")
        dialog.get_by_role("button", name="Replace").click()
        expect(dialog).to_have_count(0)
        assert queue.get(1).steps[-1].value is False

        page.get_by_role("button", name="Redrive…").click()
        dialog.get_by_label("Continue from").select_option("quote")
        dialog.get_by_label("Later answers").select_option("drop")
        dialog.get_by_label("Payload").fill("9000")
        dialog.get_by_role("button", name="Redrive").click()
        expect(dialog).to_have_count(0)
        assert (queue.get(1).status, queue.get(1).payload, queue.get(1).steps) == ("QUEUED", 9_000, ())


def test_a_dead_job_without_steps_gets_another_payload(open_page: OpenPage) -> None:
    with testing.queue() as queue:
        queue.enqueue("19.90")
        queue.fail(queue.dequeue(), retryable=False)
        page = open_page(f"http://{queue.address}/ui#/jobs/1")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Correct…").click()
        dialog.get_by_label("Payload").fill("1990")
        dialog.get_by_role("button", name="Redrive").click()
        expect(dialog).to_have_count(0)
        assert (queue.get(1).status, queue.get(1).payload) == ("QUEUED", 1_990)
