"""The page asks before it stores a plain value in an encrypted job."""

import pytest

from cqueue import Client
from tests.client.encrypted import encryption
from tests.support import eventually

pytestmark = pytest.mark.browser


@pytest.mark.parametrize(("action", "field"), [("Answer…", "Value"), ("Change…", "Payload")])
def test_a_plain_value_needs_consent(start_node, open_page, action, field):
    node = start_node()
    with Client(node.url, codec=encryption()) as client:
        client.enqueue()
        client.release(client.dequeue(), wait_for="account")
    page = open_page(f"{node.url}/ui#/jobs/1")
    page.get_by_role("button", name=action).click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("textbox", name=field).fill('"1234-5678"')
    assert not dialog.locator("form").evaluate("form => form.checkValidity()")
    dialog.get_by_role("checkbox").check()
    dialog.locator("[type=submit]").click()
    eventually(lambda: b"1234-5678" in node.call("GET", "/jobs/1").data)
