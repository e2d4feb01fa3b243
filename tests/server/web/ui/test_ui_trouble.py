"""The views of an application in trouble are accessible, keep text as text, and show a token only its own queues."""

import pytest
from playwright.sync_api import expect

from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import HOSTILE, PLACE, findings

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

NAME = "<img src=x onerror=window.hit=1>"
PERIOD = "changed_from=2020-01-01T00:00:00Z&changed_before=2100-01-01T00:00:00Z"


def given_trouble(q):
    """Job 1 waits for its child 2, which is retried. The child's task has begun to fail, also in a schedule's run."""
    q.enqueue(type="order")
    job = q.dequeue()
    q.progress(job, steps={HOSTILE: 1})
    failing = {"type": NAME, "payload": HOSTILE, "backoff": {"seconds": 1_800}}
    q.release(job, children=NAME, enqueue=[failing])
    q.fail(q.dequeue(), error=HOSTILE)
    q.enqueue_many([failing] * 60)
    q.conclude_many(q.dequeue_many(60))
    q.advance(120)
    q.set_schedule("nightly", cron="0 3 1 1 *", job=failing)
    q.run_schedule("nightly")
    q.enqueue_many([failing] * 21)
    q.fail_many(q.dequeue_many(21), error=HOSTILE)
    q.dequeue(consumer=NAME, lease_seconds=3_600)


@pytest.mark.parametrize(("scheme", "width"), [("light", 1_440), ("dark", 1_440), ("light", 390), ("dark", 390)])
def test_the_views_of_trouble_are_accessible_and_keep_text_as_text(q, open_page, scheme, width):
    page = open_page("about:blank")
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 900})
    page.goto(f"http://{q.address}/ui")
    page.locator(".first-job").wait_for()
    assert findings(page) == []

    given_trouble(q)
    last_parts = {
        "#/tasks": [".change"],
        f"#/tasks/{NAME}": [".change", ".failure", "[aria-label='Slowest jobs'] td", "[aria-label=Workers] dt"],
        "#/jobs/1": [".lanes", ".callout.bad"],
        "#/jobs/2": [".graph", ".lanes"],
        f"#/jobs?failed=true&{PERIOD}": ["td.task"],
        "#/failures": [".failure"],
        "#/schedules": ["td .badge"],
        "#/schedules/nightly": ["[aria-label='Recent runs'] td", ".facts"],
        "#/": [".trouble", ".u-over"],
    }
    for place, parts in last_parts.items():
        page.evaluate(PLACE, "#/nowhere")
        page.get_by_text("does not exist").wait_for()
        page.evaluate(PLACE, place)
        for part in parts:
            page.locator(part).first.wait_for()
        expect(page.locator("main")).to_contain_text(NAME)
        assert findings(page) == []
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), place
        expect(page.locator("main img, main script")).to_have_count(0)
    assert page.evaluate("window.hit") is None

    page.evaluate(PLACE, "#/jobs/2")
    parent = page.locator(".graph-box", has_text="Waiting for children")
    assert parent.locator(".graph-name").evaluate("name => name.clientHeight >= name.scrollHeight")
    assert parent.evaluate("box => box.clientWidth >= box.scrollWidth")


def test_a_token_for_some_queues_sees_no_trouble_of_the_others(start_node, open_page, tmp_path):
    """The task `send` fails only in `pay`. There it has a run of a schedule, and a child of the visible job 1."""
    callers = Callers(tmp_path)
    callers.add("admin", "admin")
    callers.add("ann", "viewer", queues=("mail",))
    node, admin = start_node(tokens=str(callers.path)), callers.header("admin")
    hidden = {"queue": "pay", "type": "send", "payload": "secret", "backoff": {"seconds": 1_800}}
    node.ask("PUT", "/jobs/enqueue", {"queue": "mail", "type": "send"}, admin)
    lease_token = node.ask("POST", "/jobs/dequeue", {"queue": "mail"}, admin).body["lease_token"]
    children = [hidden | {"type": "secret"}, *[hidden] * 8]
    node.ask("POST", "/jobs/1/release", {"lease_token": lease_token, "children": "parts", "enqueue": children}, admin)
    node.ask("PUT", "/schedules/secret", {"cron": "0 3 1 1 *", "job": hidden}, admin)
    node.ask("POST", "/schedules/secret/run", None, admin)
    for job_id in range(2, 12):
        node.ask("POST", "/jobs/dequeue", {"queue": "pay"}, admin | {"Consumer-Id": "secret"})
        node.ask("POST", f"/jobs/{job_id}/fail", {"error": "secret"}, admin)
    assert node.ask("GET", "/jobs/1/explain", None, admin).body["failing_child"]["error"] == "secret"

    page = open_page(f"{node.url}/ui#/tasks")
    page.get_by_label("Token").fill(callers.secrets["ann"])
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("tbody .name")).to_have_text(["send"])
    # The marks are computed from the trend alone.
    [task] = page.evaluate("import('./ui/tasks.js').then(({ tasksOf }) => tasksOf('hour'))")
    assert (task["enqueued"], set(task["trend"]["failed"])) == (1, {0})
    last_parts = {
        "#/jobs/1": ".lanes",
        f"#/jobs?failed=true&{PERIOD}": "text=No job matches",
        "#/failures": ".empty",
        "#/schedules": "text=No schedules yet",
        "#/": "tbody tr",
    }
    for place, part in last_parts.items():
        page.evaluate(PLACE, "#/nowhere")
        page.get_by_text("does not exist").wait_for()
        page.evaluate(PLACE, place)
        page.locator(part).first.wait_for()
        assert "secret" not in page.content(), place
        expect(page.get_by_role("link", name="pay", exact=True)).to_have_count(0)
