"""What a person sees of a workflow before answering: the values of its steps, and its note."""

import asyncio
import re

import pytest
from playwright.sync_api import expect

from cqueue import App, Client, context
from tests.client.encrypted import encryption
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE, findings

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def answer_dialog(page, first="Value"):
    page.get_by_role("button", name="Answer…", exact=True).click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label(first)).to_be_focused()
    return dialog


@pytest.mark.parametrize(("scheme", "width"), [("light", 1440), ("dark", 390)])
def test_each_row_shows_the_start_of_its_value_as_text(q, browser, scheme, width):
    q.enqueue()
    steps = {"look": {"total": 2**70}, "nothing": None, "zero": 0, "page": "<b>x</b>" * 5_000}
    job = q.progress(q.dequeue(), steps=steps)
    q.answer(job.id, "approval", False)
    with browser.new_context(viewport={"width": width, "height": 900}, color_scheme=scheme) as window:
        page = window.new_page()
        page.goto(f"http://{q.address}/ui#/jobs/1")
        start = ('"' + steps["page"])[:240] + "…"
        expect(page.locator(".lane-value")).to_have_text([f'{{"total":{2**70}}}', "0", start, "false"])
        assert findings(page) == []
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_a_row_does_not_show_an_encrypted_value(start_node, open_page):
    node = start_node()
    with Client(node.url, codec=encryption()) as client:
        client.enqueue()
        client.progress(client.dequeue(), steps={"short": "secret", "long": "secret" * 1_000})
    page = open_page(f"{node.url}/ui#/jobs/1")
    expect(page.locator(".lane-value")).to_have_text([re.compile(r"^\(encrypted, key [\w-]+\)$")] * 2)


def test_the_dialog_for_an_answer_shows_the_note_as_text(q, open_page):
    q.enqueue()
    q.release(q.progress(q.dequeue(), note=HOSTILE), wait_for="approval")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    dialog = answer_dialog(page)
    expect(dialog.locator(":text-is('Latest note') + p")).to_have_text(HOSTILE)
    assert findings(page) == []
    assert page.evaluate("!window.hit")


def test_a_cleared_note_is_not_shown(q, open_page):
    q.enqueue()
    job = q.progress(q.dequeue(), note="Refund the kettle?")
    q.release(q.progress(job, note=""), wait_for="approval")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(answer_dialog(page)).not_to_contain_text("Latest note")
    expect(page.get_by_role("region", name="About")).not_to_contain_text("Progress")


def test_the_note_is_not_shown_if_it_might_belong_to_another_wait(q, open_page):
    app = App()

    @app.task
    async def refunds() -> None:
        context().progress(note="Refund the kettle?")
        await asyncio.gather(context().wait_for_async("teapot"), context().wait_for_async("kettle"))

    refunds.enqueue()
    q.run_due(app)
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    expect(page.get_by_role("region", name="About")).to_contain_text("Refund the kettle?")
    expect(answer_dialog(page, first="Name")).not_to_contain_text("Latest note")
