"""The dialog for an answer addresses exactly the wait that it shows, and says what a value will do."""

import asyncio
import re

import pytest
from playwright.sync_api import expect

from cqueue import App, Client, context
from tests.client.encrypted import encryption
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import open_dialog, submit

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

ANSWER = re.compile("[Aa]nswer…$")


def start(q, open_page, workflow):
    """Run a workflow until it waits. Returns its app, and the dialog for an answer."""
    app = App()
    app.task(workflow).enqueue()
    q.run_due(app)
    return app, open_dialog(open_page(f"http://{q.address}/ui#/jobs/1"), ANSWER)


def send(dialog, value):
    dialog.get_by_role("textbox", name="Value").fill(value)
    submit(dialog)


def pay_twice() -> list[bool]:
    return [context().wait_for("approval"), context().wait_for("approval")]


def decide_twice() -> list[str]:
    return [context().wait_for_any(["approved", "rejected"])[0] for _ in range(2)]


@pytest.mark.gate("nodes")
def test_an_answer_to_a_question_that_was_answered_meanwhile_is_refused(q, open_page):
    app, dialog = start(q, open_page, pay_twice)
    q.answer(1, "approval", False)
    q.run_due(app)
    send(dialog, "true")
    expect(dialog.get_by_role("alert")).to_contain_text("has ended")
    assert [step.value for step in q.get(1).steps] == [False]


def test_the_node_refuses_an_answer_that_another_one_has_overtaken_on_its_way(q, open_page):
    app, dialog = start(q, open_page, pay_twice)
    held = []
    dialog.page.route("**/answer", lambda route: held.append(route))  # noqa: PLW0108 - Playwright needs a signature
    with dialog.page.expect_request("**/answer"):
        send(dialog, "true")
    q.answer(1, "approval", False)
    q.run_due(app)
    dialog.page.evaluate("0")  # Playwright calls the handler of a route only within one of its own calls.
    held[0].continue_()
    expect(dialog.get_by_role("alert")).to_contain_text("has ended")
    assert [step.value for step in q.get(1).steps] == [False]


def test_the_dialog_does_not_open_over_a_page_to_which_the_user_has_moved_on(q, open_page):
    app, held = App(), []

    @app.task
    def ask() -> bool:
        context().progress(note="Pay 10 euros?")
        return context().wait_for("approval")

    ask.enqueue()
    q.run_due(app)
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.get_by_role("button", name=ANSWER).first).to_be_visible()
    page.route("**/history*", lambda route: held.append(route))  # noqa: PLW0108 - Playwright needs a signature
    with page.expect_request("**/history*"):
        dialog = open_dialog(page, ANSWER)
    page.get_by_role("link", name="Schedules").click()
    with page.expect_response("**/history*"):  # Chromium may report a body that is read as a stream as aborted.
        for route in held:
            route.continue_()
    page.get_by_role("link", name="Jobs", exact=True).click(trial=True)  # A dialog would cover the link.
    expect(dialog).to_have_count(0)


def test_each_name_of_a_wait_is_offered_and_none_is_chosen(q, open_page):
    app, dialog = start(q, open_page, decide_twice)
    expect(dialog.get_by_label("Name").locator("option")).to_have_text(["choose…", "approved", "rejected"])
    expect(dialog.page.get_by_role("main")).to_contain_text("waits for the answer approved or rejected until")
    send(dialog, "false")
    expect(dialog.get_by_label("Name")).to_be_focused()
    for name in ("rejected", "approved"):
        dialog.get_by_label("Name").select_option(name)
        send(dialog, "true")
        expect(dialog).to_have_count(0)
        q.run_due(app)
        if name == "rejected":
            dialog.page.reload()
            open_dialog(dialog.page, ANSWER)
    assert q.get(1).result == ["rejected", "approved"]


def test_a_wait_that_another_of_its_names_has_ended_takes_no_answer(q, open_page):
    app, dialog = start(q, open_page, decide_twice)
    q.answer(1, "rejected", True)
    q.run_due(app)
    dialog.get_by_label("Name").select_option("approved")
    send(dialog, "true")
    expect(dialog.get_by_role("alert")).to_contain_text("has ended")
    assert [step.name for step in q.get(1).steps] == ["rejected"]


def test_each_of_several_parallel_waits_can_be_answered(q, open_page):
    async def refunds() -> None:
        await asyncio.gather(context().wait_for_async("teapot"), context().wait_for_async("kettle"))

    _, dialog = start(q, open_page, refunds)
    expect(dialog.page.get_by_role("main")).to_contain_text("waits for teapot, and for kettle.")
    dialog.get_by_label("Name").select_option("kettle")
    send(dialog, "true")
    expect(dialog).to_have_count(0)
    assert [step.name for step in q.get(1).steps] == ["kettle"]


def test_each_question_shows_its_own_note_and_never_an_earlier_one(q, open_page):
    def pay_three_times() -> None:
        for euros in (10, 5_000):
            context().progress(note=f"Pay {euros} euros?")
            context().wait_for("approval")
        context().wait_for("approval")

    app, dialog = start(q, open_page, pay_three_times)
    expect(dialog.locator(".latest-note")).to_have_text("Pay 10 euros?")
    for number, notes in ((2, ["Pay 5000 euros?"]), (3, [])):
        q.answer(1, f"approval#{number - 1}", False)
        q.run_due(app)
        dialog.page.reload()
        expect(open_dialog(dialog.page, ANSWER)).to_contain_text(f"approval ({number})")
        expect(dialog.locator(".latest-note")).to_have_text(notes)


def test_a_job_that_was_cancelled_meanwhile_gets_no_answer(q, open_page):
    _, dialog = start(q, open_page, pay_twice)
    q.cancel(1)
    send(dialog, "true")
    expect(dialog.get_by_role("alert")).to_contain_text("was cancelled")
    assert not q.get(1).steps


def test_the_page_says_so_if_a_cancellation_has_overtaken_the_answer(q, open_page):
    _, dialog = start(q, open_page, pay_twice)

    def cancel_first(route):
        q.cancel(1)
        route.continue_()

    dialog.page.route("**/answer", cancel_first)
    send(dialog, "true")
    expect(dialog.page.locator(".toast")).to_contain_text("that job has ended. A redrive would use the value")


def test_a_new_payload_outdates_the_open_dialog_and_the_note(q, open_page):
    q.enqueue(10)
    job = q.dequeue()
    q.progress(job, note="Pay 10 euros?")
    q.release(job, wait_for="approval")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    dialog = open_dialog(page, ANSWER)
    expect(dialog).to_contain_text("Pay 10 euros?")
    q.update(1, payload=5_000)
    send(dialog, "true")
    expect(dialog.get_by_role("alert")).to_contain_text("Payload: 5000")
    assert not q.get(1).steps
    page.reload()
    expect(open_dialog(page, ANSWER)).to_contain_text("The job was changed after its note")
    expect(dialog).not_to_contain_text("Pay 10 euros?")


def test_the_dialog_says_that_any_value_ends_a_sleep(q, open_page):
    def cool_off() -> None:
        context().sleep("cooling-off", 86_400)

    _, dialog = start(q, open_page, cool_off)
    expect(dialog).to_contain_text("any value ends it now")
    expect(dialog.locator("[type=submit]")).to_have_text("Wake or answer")
    expect(dialog).not_to_contain_text("is waiting for an answer")


def test_an_operator_of_one_queue_answers_its_job_and_cannot_move_it_beyond(start_node, open_page, tmp_path):
    callers = Callers(tmp_path)
    token = callers.add("shop", "operator", queues=("default",))
    node = start_node(tokens=str(callers.path))
    with Client(node.url, token=token) as client:
        client.enqueue()
        client.release(client.dequeue(), wait_for="approval")
        page = open_page(f"{node.url}/ui#/jobs/1")
        page.get_by_label("Token").fill(token)
        submit(page.get_by_role("dialog"))
        dialog = open_dialog(page, ANSWER)
        send(dialog, "true")
        expect(page.locator(".head .badge")).to_have_text("Queued")
        open_dialog(page, "Change…").get_by_label("Queue").fill("payroll")
        submit(dialog)
        expect(dialog.get_by_role("alert")).to_contain_text("payroll")
        assert (client.get(1).queue, client.get(1).steps[0].name) == ("default", "approval")


def test_the_first_wait_of_an_encrypted_job_keeps_the_answer_that_came_first(start_node, open_page):
    node = start_node()
    with Client(node.url, codec=encryption()) as client:
        client.enqueue("secret")
        client.release(client.dequeue(), wait_for="approval")
        page = open_page(f"{node.url}/ui#/jobs/1")
        dialog = open_dialog(page, ANSWER)
        client.answer(1, "approval#1", "refused")
        assert client.answer(1, "approval#1", "refused").repeated_answers == 1
        dialog.get_by_role("checkbox").check()
        send(dialog, '"granted"')
        expect(dialog.get_by_role("alert")).to_contain_text("has ended")
        expect(page.locator("body")).not_to_contain_text("secret")
        assert [(step.name, step.value) for step in client.get(1).steps] == [("approval", "refused")]
