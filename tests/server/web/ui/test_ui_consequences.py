"""A dialog says all that it will do, and ignores no input."""

import pytest
from playwright.sync_api import expect

from cqueue import App, context
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import open_dialog, submit

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def test_a_redrive_says_which_children_run_again(q, open_page):
    app, runs = App(), []

    @app.task(max_attempts=1)
    def page_of(number: int) -> None:
        runs.append(number)
        assert number > 1

    @app.task
    def book() -> None:
        context().gather("pages", [page_of.call(number) for number in range(5)])

    book.enqueue()
    q.run_due(app)
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    for step, words, repeated in (
        ("", "Only the failed children of pages run again: 2 of 5.", 2),
        ("pages", "All children of pages run again: 5, of which 3 have succeeded.", 5),
    ):
        dialog = open_dialog(page, "Redrive…")
        dialog.get_by_label("Continue from").select_option(step)
        expect(dialog).to_contain_text(words)
        runs.clear()
        submit(dialog)
        expect(dialog).to_have_count(0)
        q.run_due(app)
        assert len(runs) == repeated
        page.reload()


@pytest.mark.parametrize("button", ["Cancel…", "Purge…"])
def test_ending_a_grandparent_counts_all_descendants(q, open_page, button):
    q.enqueue()
    q.release(q.dequeue(), enqueue=[{}] * 2, children="parts")
    for child in q.dequeue_many(2):
        q.release(child, enqueue=[{}] * 5, children="parts")
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/jobs/1"), button)
    expect(dialog).to_contain_text("12 descendants will be cancelled as well.")


def test_the_form_of_a_declared_schedule_says_that_the_next_worker_resets_it(q, open_page):
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": "backup", "tags": {"app": "shop"}})
    page = open_page(f"http://{q.address}/ui#/schedules/nightly")
    dialog = open_dialog(page, "Change…")
    expect(dialog).to_contain_text("the next worker that starts resets these settings")
    submit(dialog)
    expect(page.locator(".toast")).to_contain_text("until the next worker starts")
    expect(open_dialog(page, "Delete…")).to_contain_text("creates the schedule again")


def test_an_interval_takes_no_time_zone(q, open_page):
    q.set_schedule("nightly", cron="0 3 1 1 *", time_zone="Europe/Berlin", job={"type": "backup"})
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/schedules/nightly"), "Change…")
    dialog.get_by_label("Cron").fill("")
    dialog.get_by_label("Or every").fill("86400")
    expect(dialog.get_by_label("Time zone")).to_have_value("")
    dialog.get_by_label("Time zone").fill("Asia/Tokyo")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Time zone: it applies only to a cron expression")
    dialog.get_by_label("Time zone").fill("")
    submit(dialog)
    expect(dialog).to_have_count(0)
    assert [each.every_seconds for each in q.iter_schedules()] == [86400]


def test_other_fields_may_not_repeat_a_field_of_the_form(q, open_page):
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/jobs"), "Enqueue")
    dialog.get_by_text("More").click()
    for name in ("payload", "queue"):
        dialog.get_by_label("Other fields").fill(f'{{"{name}": "x"}}')
        submit(dialog)
        expect(dialog.get_by_role("alert")).to_contain_text(f"“{name.title()}” has its own field")
    assert not q.count_jobs()


@pytest.mark.parametrize(
    ("label", "value", "words"),
    [
        ("Labels", '{"team": 1}', "expected a string or null"),
        ("Longest wait", "0.5", "must not be less than “First wait”"),
        ("Secret", "short", "Secret: expected “whsec_” and then a key"),
    ],
)
def test_a_mistake_in_the_settings_is_named_in_the_words_of_the_form(q, open_page, label, value, words):
    q.enqueue()
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/queues/default"), "Change…")
    dialog.get_by_label(label, exact=True).fill(value)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text(words)
    expect(dialog.get_by_role("alert")).not_to_contain_text("`")


def test_emptying_a_limit_removes_it(q, open_page):
    q.configure_queue("default", rate_per_second=5)
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/queues/default"), "Change…")
    dialog.get_by_label("Delivered per second").fill("")
    submit(dialog)
    expect(dialog).to_have_count(0)
    assert q.get_queue("default").settings.rate_per_second == 0
