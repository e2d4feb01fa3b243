"""A redrive with failed steps asks before it repeats a step for which the job has used a fallback."""

import pytest
from playwright.sync_api import expect

from cqueue import App, context
from tests.cli.fallbacks import CASES, given_a_dead_job
from tests.server.web.ui.conftest import PATIENCE_MS

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def given_a_payment_with_a_fallback(q):
    """Job 1 has paid with its second provider, and has died of its mail."""
    app = App()

    def refuse():
        raise ConnectionError("down")

    @app.task(max_attempts=1)
    def order() -> None:
        try:
            context().retrying(1).step("first provider", refuse)
        except ConnectionError:
            context().step("second provider", lambda: "paid")
        try:
            context().retrying(1).step("mail", refuse)
        finally:
            context().step("note", lambda: "no mail")

    order.enqueue()
    q.run_due(app)
    assert q.get(1).status == "DEAD"


@pytest.mark.parametrize("view", ["jobs/1", "queues/default"])
def test_the_dialog_names_the_step_that_had_a_fallback_and_asks(q, open_page, view):
    given_a_payment_with_a_fallback(q)
    page = open_page(f"http://{q.address}/ui#/{view}")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Redrive…").click()
    if view != "jobs/1":
        dialog.get_by_label("Handled jobs").select_option("include")
    dialog.get_by_label("Run the failed steps again").check()
    question = dialog.get_by_label("Run first provider again all the same")
    expect(question).not_to_be_checked()
    dialog.locator("[type=submit]").click()
    expect(question).to_be_focused()
    assert q.get(1).status == "DEAD"

    question.check()
    dialog.locator("[type=submit]").click()
    expect(dialog).to_have_count(0)
    assert (q.get(1).status, q.get(1).step_errors) == ("QUEUED", ())


@pytest.mark.parametrize(("names", "asks"), CASES)
def test_the_dialog_asks_about_the_same_steps_as_the_command(q, open_page, names, asks):
    given_a_dead_job(q, *names)
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Redrive…").click()
    dialog.get_by_label("Run the failed steps again").check()
    if asks:
        dialog.get_by_label("Run failing card again all the same").check()
    dialog.locator("[type=submit]").click()
    expect(dialog).to_have_count(0)
    assert q.get(1).status == "QUEUED"
