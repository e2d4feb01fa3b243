"""A form shows each of its errors at once, in the words of its labels, and acts only on what still exists."""

import pytest
from playwright.sync_api import expect

from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import PLACE, enqueue_by_hand, findings, open_dialog, submit

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

PHONE = {"width": 390, "height": 844}
IS_UNCOVERED = """() => {
  const { left, top, width, height } = document.activeElement.getBoundingClientRect();
  return document.elementFromPoint(left + width / 2, top + Math.min(height / 2, 16)) === document.activeElement;
}"""


def settings(q, open_page):
    q.enqueue()
    return open_dialog(open_page(f"http://{q.address}/ui#/queues/default"), "Change…")


@pytest.mark.parametrize("window", [PHONE, {"width": 1_280, "height": 720}], ids=["phone", "desktop"])
def test_a_refusal_of_the_node_is_in_sight_and_has_the_label_of_its_field(q, open_page, window):
    dialog = settings(q, open_page)
    dialog.page.set_viewport_size(window)
    dialog.get_by_label("Delivered per second").fill("0.0005")
    dialog.get_by_label("Labels").focus()
    dialog.get_by_label("Burst", exact=True).press("Enter")
    alert = dialog.get_by_role("alert")
    expect(alert).to_be_in_viewport(ratio=1)
    expect(alert).to_contain_text("Delivered per second: ")
    expect(alert).not_to_contain_text("rate_per_second")
    expect(dialog.get_by_label("Delivered per second")).to_be_focused()
    assert findings(dialog.page) == []


def test_no_focused_field_hides_behind_the_buttons(q, open_page):
    dialog = settings(q, open_page)
    dialog.page.set_viewport_size(PHONE)
    dialog.get_by_label("In progress at most").focus()
    for _ in range(dialog.locator("input, select, textarea").count()):
        dialog.page.keyboard.press("Tab")
        assert dialog.page.evaluate(IS_UNCOVERED)


@pytest.mark.parametrize(("label", "text"), [("Priority", "5000"), ("Tags", "spring"), ("Other fields", '{"x": 1}')])
def test_an_invalid_field_unfolds_its_section(q, open_page, label, text):
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/jobs"), "Enqueue")
    dialog.get_by_text("More", exact=True).click()
    dialog.get_by_label(label).fill(text)
    dialog.get_by_text("More", exact=True).click()
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text(label)
    expect(dialog.get_by_label(label)).to_be_focused()
    expect(dialog.get_by_label(label)).to_be_in_viewport()


@pytest.mark.parametrize("labels", ["null", '["a"]', '"a"'])
def test_labels_have_to_be_an_object(q, open_page, labels):
    dialog = settings(q, open_page)
    dialog.get_by_label("Labels").fill(labels)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Labels: expected a JSON object")


def test_the_name_of_a_schedule_has_no_slash(q, open_page):
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/schedules"), "New schedule")
    dialog.get_by_label("Name").fill("a/b")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Name: a name must not contain “/”")


def test_spaces_around_the_name_of_a_queue_are_dropped(q, open_page):
    page = open_page(f"http://{q.address}/ui#/jobs")
    enqueue_by_hand(page, " mail ", "1")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert q.get(1).queue == "mail"


def test_saving_does_not_bring_back_a_schedule_that_was_deleted_meanwhile(q, open_page):
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": "backup"})
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/schedules/nightly"), "Change…")
    q.delete_schedule("nightly")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("was deleted meanwhile")
    assert not list(q.iter_schedules())


@pytest.mark.parametrize("button", ["Change…", "Limit ada"])
def test_saving_does_not_bring_back_a_queue_that_was_deleted_meanwhile(q, open_page, button):
    q.configure_queue("default", max_depth=9)
    q.enqueue(limit_key="ada")
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/queues/default"), button)
    dialog.get_by_label("In progress at most").fill("3")
    q.purge(1)
    q.delete_queue("default")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Save failed")
    assert not q.list_queues().queues


def test_saving_does_not_bring_back_a_shared_limit_that_was_deleted_meanwhile(q, open_page):
    q.set_limit("payments", max_in_progress=5)
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/queues"), "Change payments")
    q.delete_limit("payments")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Save failed")
    assert not q.list_limits().limits


def test_saving_does_not_undo_a_change_of_the_schedule_from_elsewhere(q, open_page):
    q.set_schedule("nightly", cron="0 3 1 1 *", job={"type": "backup"})
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/schedules/nightly"), "Change…")
    q.set_schedule("nightly", cron="0 3 1 1 *", time_zone="Asia/Tokyo", job={"type": "backup"})
    dialog.get_by_label("Cron").fill("0 4 1 1 *")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("was changed meanwhile")
    assert [each.time_zone for each in q.iter_schedules()] == ["Asia/Tokyo"]


def test_saving_a_shared_limit_changes_only_the_edited_fields(q, open_page):
    q.set_limit("payments", max_in_progress=5)
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/queues"), "Change payments")
    q.set_limit("payments", max_in_progress=1)
    dialog.get_by_label("Delivered per second").fill("3")
    submit(dialog)
    expect(dialog).to_have_count(0)
    assert [(each.max_in_progress, each.rate_per_second) for each in q.list_limits().limits] == [(1, 3)]


def test_saving_the_limits_of_a_key_changes_only_the_edited_fields(q, open_page):
    q.enqueue(limit_key="ada")
    page = open_page(f"http://{q.address}/ui#/queues/default")
    dialog = open_dialog(page, "Limit ada")
    page.request.post(f"http://{q.address}/queues/default/keys/limit", data={"limit_key": "ada", "max_in_progress": 1})
    dialog.get_by_label("Delivered per second").fill("3")
    submit(dialog)
    expect(page.get_by_role("region", name="Keys", exact=True)).to_contain_text("1 at a time, 3 a second")


def test_a_dialog_closes_when_the_user_goes_back(q, open_page):
    q.enqueue()
    page = open_page(f"http://{q.address}/ui#/queues")
    page.get_by_role("link", name="default").click()
    dialog = open_dialog(page, "Delete…")
    expect(dialog).to_be_visible()
    page.go_back()
    expect(dialog).to_have_count(0)


def test_a_long_error_leaves_the_dialog_for_a_redrive_short(q, open_page):
    q.enqueue()
    q.fail(q.dequeue(), error="no route " * 333, retryable=False)
    page = open_page(f"http://{q.address}/ui")
    page.set_viewport_size(PHONE)
    page.evaluate(PLACE, "#/jobs/1")
    dialog = open_dialog(page, "Correct…")
    for part in (dialog.get_by_role("heading"), dialog.get_by_label("Payload")):
        expect(part).to_be_in_viewport(ratio=1)


def test_a_token_with_foreign_characters_is_named_and_a_producer_starts_at_a_permitted_view(
    start_node, open_page, tmp_path
):
    callers = Callers(tmp_path)
    token = callers.add("shop", "producer")
    page = open_page(f"{start_node(tokens=str(callers.path)).url}/ui")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_be_visible()
    page.evaluate("token => sessionStorage.setItem('cqueue.token', token)", f"“{token}”")
    page.reload()
    for wrong, code in ((f"“{token}”", "U+201C"), (f"{token}\u200b", "U+200B")):
        dialog.get_by_label("Token").fill(wrong)
        submit(dialog)
        expect(dialog.get_by_role("alert")).to_contain_text(code)
    dialog.get_by_label("Token").fill(token)
    submit(dialog)
    expect(page.get_by_role("heading", level=1)).to_have_text("Jobs")
    expect(page.get_by_role("button", name="Enqueue")).to_be_visible()
