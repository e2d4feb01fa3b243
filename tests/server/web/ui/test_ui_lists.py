"""Lists stay where the user has left them, and fit into narrow windows."""

from contextlib import suppress

import pytest
from playwright.sync_api import expect

from cqueue import App, context
from tests.server.web.ui.conftest import PATIENCE_MS

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

NO_SLOW_REFRESHES = """const set = setTimeout;
window.setTimeout = (act, ms, ...more) => set(act, [5_000, 10_000].includes(ms) ? 1e9 : ms, ...more);"""
"""Takes away the timers with which the overview reads the status and the list of queues."""


def given_busy_keys(q, open_page):
    q.enqueue_many([{"limit_key": "ada"}] * 2 + [{"limit_key": "grace"}])
    page = open_page(f"http://{q.address}/ui#/queues/default")
    keys = page.get_by_role("region", name="Keys", exact=True)
    expect(keys.locator(".name")).to_have_text(["ada", "grace"])
    return page, keys


@pytest.mark.parametrize("means", ["hover", "focus"])
def test_rows_with_actions_stay_in_place_while_the_user_is_in_their_table(q, open_page, means):
    page, keys = given_busy_keys(q, open_page)
    getattr(keys.get_by_role("button", name="Pause ada"), means)()
    q.enqueue_many([{"limit_key": "grace"}] * 76 + [{"limit_key": "alan"}] * 9)
    expect(keys).to_contain_text("77")
    assert keys.locator(".name").all_inner_texts() == ["ada", "grace", "alan"]
    assert page.locator(f"button:{means}").get_attribute("aria-label") == "Pause ada"

    page.get_by_role("heading", level=1).click()
    expect(keys.locator(".name")).to_have_text(["grace", "alan", "ada"])


def test_a_row_that_is_gone_keeps_its_place_but_not_its_actions(q, open_page):
    _, keys = given_busy_keys(q, open_page)
    pause = keys.get_by_role("button", name="Pause ada")
    pause.focus()
    q.purge_many([1, 2])
    expect(pause).to_be_disabled()
    expect(keys.locator(".name")).to_have_text(["ada", "grace"])


def test_a_deleted_queue_keeps_its_row_but_not_the_button_that_would_create_it_again(q, open_page):
    q.configure_queue("mail", max_depth=9)
    page = open_page(f"http://{q.address}/ui#/queues")
    pause = page.get_by_role("button", name="Pause mail")
    expect(pause).to_be_visible()
    q.delete_queue("mail")
    expect(pause).to_have_count(0)
    expect(page.get_by_role("link", name="mail")).to_be_visible()


@pytest.mark.parametrize("means", ["hover", "focus"])
def test_problems_with_actions_stay_in_place_while_the_user_is_in_their_list(q, open_page, means):
    for name, jobs in (("mail", 1), ("reports", 2)):
        q.enqueue_many([{"queue": name}] * jobs)
        q.pause_queue(name)
    page = open_page(f"http://{q.address}/ui")
    problems = page.get_by_role("list", name="Problems").get_by_role("listitem")
    expect(problems).to_have_count(2)
    first, second = problems.locator(".trouble-line .name").all_inner_texts()
    getattr(page.get_by_role("button", name=f"Resume {first}"), means)()
    q.purge_queue(first, statuses=["QUEUED"])
    q.resume_queue(first)
    expect(page.locator(f"button:{means}")).to_be_disabled()
    expect(problems.locator(".trouble-line .name")).to_have_text([first, second])

    page.get_by_role("heading", level=1).click()
    expect(problems.locator(".trouble-line .name")).to_have_text([second])


def test_a_new_problem_is_listed_below_many_solved_ones(q, open_page):
    solved = {"mail": 1, "reports": 2, "exports": 3}
    for name, jobs in solved.items():
        q.enqueue_many([{"queue": name}] * jobs)
        q.pause_queue(name)
    page = open_page(f"http://{q.address}/ui")
    problems = page.get_by_role("list", name="Problems")
    expect(problems.get_by_role("listitem")).to_have_count(3)
    page.get_by_role("button", name="Resume mail").focus()
    q.enqueue_many([{"queue": "payments"}] * 4)
    for name in solved:
        q.purge_queue(name, statuses=["QUEUED"])
    q.pause_queue("payments")
    for name in solved:
        q.resume_queue(name)
    expect(problems.locator(".gone")).to_have_count(3)
    q.enqueue_many([{"queue": "refunds"}] * 5)
    q.purge_queue("payments", statuses=["QUEUED"])
    q.pause_queue("refunds")
    q.resume_queue("payments")
    expect(problems.get_by_role("button", name="Resume refunds")).to_be_visible()


@pytest.mark.parametrize("width", [390, 1_000])
def test_the_busiest_keys_have_names_in_a_narrow_window(q, open_page, width):
    page, keys = given_busy_keys(q, open_page)
    page.set_viewport_size({"width": width, "height": 900})
    expect(keys.get_by_role("link", name="ada")).to_be_visible()


def test_a_shared_limit_does_not_widen_the_page_of_a_phone(q, open_page):
    q.set_limit("payment-provider", max_in_progress=5)
    page = open_page(f"http://{q.address}/ui#/queues")
    page.set_viewport_size({"width": 390, "height": 844})
    expect(page.get_by_text("payment-provider")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_a_reload_keeps_the_loaded_jobs_and_the_position(q, open_page):
    q.enqueue_many([{}] * 160)
    page = open_page(f"http://{q.address}/ui#/jobs")
    for rows in (100, 150):
        page.get_by_role("button", name="Show more").click()
        expect(page.locator("tbody tr")).to_have_count(rows)
    job = page.get_by_role("link", name="#40", exact=True)
    job.evaluate("link => new Promise(settle => { onscrollend = settle; link.scrollIntoView({block: 'center'}); })")
    page.reload()
    expect(page.locator("tbody tr")).to_have_count(150)
    expect(job).to_be_in_viewport()


def test_removing_a_filter_keeps_the_order(q, open_page):
    q.enqueue_many([{"queue": "mail"}, {}])
    page = open_page(f"http://{q.address}/ui#/jobs?queue=mail&order=oldest")
    page.get_by_role("link", name="Remove this filter").click()
    expect(page.locator("td .id")).to_have_text(["#1", "#2"])


def test_a_search_finds_the_error_of_a_step_that_has_failed_for_good(q, open_page):
    app = App()

    def charge() -> None:
        raise ValueError("the card has expired")

    @app.task(step_tries=1)
    def order() -> None:
        with suppress(ValueError):
            context().step("charge", charge)
        context().wait_for("another card")

    order.enqueue()
    q.run_due(app)
    q.enqueue()
    page = open_page(f"http://{q.address}/ui#/jobs")
    expect(page.locator("td .id")).to_have_text(["#2", "#1"])
    search = page.get_by_role("searchbox", name="Search")
    search.fill("card has expired")
    search.press("Enter")
    expect(page.locator("td .id")).to_have_text(["#1"])
    assert [error.will_retry for error in q.get(1).step_errors] == [False]


def test_the_overview_knows_of_the_first_queue_as_soon_as_it_counts_the_first_job(q, open_page):
    page = open_page("about:blank")
    page.add_init_script(NO_SLOW_REFRESHES)
    page.goto(f"http://{q.address}/ui")
    expect(page.get_by_role("heading", level=1)).to_have_text("No queues yet")
    expect(page.get_by_role("heading", name="Add your first job")).to_be_visible()
    q.enqueue(queue="mail")
    expect(page.get_by_role("heading", level=1)).not_to_have_text("No queues yet")
    expect(page.locator(".series")).to_contain_text("mail")
