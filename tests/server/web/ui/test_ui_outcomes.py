"""The page says beforehand what an action will do, and afterwards what it has done, even if a response is lost."""

import pytest
from playwright.sync_api import expect

from cqueue import Client
from tests.cli.orders import given_a_failed_step, given_orders, statuses
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import open_dialog, submit

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)


def given_dead_jobs(q, count):
    for _ in range(count):
        q.enqueue()
        q.fail(q.dequeue(), error="no route", retryable=False)


def answer_with_losses(q, open_page, lost):
    """Send an answer whose first `lost` responses never arrive. Returns the dialog, and the keys of the requests."""
    q.enqueue()
    q.release(q.dequeue(), wait_for="approval")
    page = open_page(f"http://{q.address}/ui#/jobs/1")
    keys = []

    def lose(route):
        keys.append(route.request.headers["idempotency-key"])
        response = route.fetch()
        if len(keys) <= lost:
            route.abort()
        else:
            route.fulfill(response=response)

    page.route("**/answer", lose)
    dialog = open_dialog(page, "Answer…")
    dialog.get_by_label("Value").fill("true")
    submit(dialog)
    return dialog, keys


def test_a_request_whose_response_is_lost_is_repeated_with_the_same_key(q, open_page):
    dialog, keys = answer_with_losses(q, open_page, lost=1)
    expect(dialog.page.locator(".toast")).to_contain_text("was sent to job 1")
    assert keys == [keys[0]] * 2
    assert [step.name for step in q.get(1).steps] == ["approval"]


def test_the_outcome_is_called_unknown_if_every_response_is_lost(q, open_page):
    dialog, _ = answer_with_losses(q, open_page, lost=99)
    expect(dialog.get_by_role("alert")).to_contain_text("The outcome of “Answer” is unknown")
    expect(dialog.get_by_role("alert")).not_to_contain_text("failed")
    assert q.get(1).status == "QUEUED"


def test_an_action_is_not_repeated_after_any_node_has_waited_for_a_leader(start_cluster, open_page):
    page = open_page(f"{start_cluster().leader().url}/ui#/jobs")
    dialog = open_dialog(page, "Enqueue")
    asked = []

    def refuse(route):
        asked.append(route.request.url)
        code = {1: "not_ready", 2: "no_leader"}.get(len(asked))
        if code is None:
            route.abort()
        else:
            route.fulfill(status=503, json={"code": code, "detail": code})

    page.route("**/jobs/enqueue", refuse)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("is unknown")
    assert len(asked) == 3


def test_an_action_takes_effect_once_if_the_leader_dies_before_it_responds(start_cluster, open_page):
    cluster = start_cluster(patient=False)
    leader = cluster.leader()
    page = open_page(f"{leader.url}/ui#/jobs")
    dialog = open_dialog(page, "Enqueue")
    expect(dialog).to_be_visible()

    def die(route):
        assert route.fetch().ok
        leader.kill()
        cluster.leader(cluster.others(leader))
        route.abort()

    page.route("**/jobs/enqueue", die, times=1)
    submit(dialog)
    expect(page.locator("#toasts")).to_contain_text("Job 1 is enqueued")
    with Client(cluster.others(leader)[0].url) as client:
        assert client.stats().total == 1


def test_the_button_counts_only_the_jobs_that_will_run(q, open_page):
    given_orders(q)
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/queues/default"), "Redrive…")
    send = dialog.locator("[type=submit]")
    expect(send).to_have_text("Redrive 1 dead job")
    dialog.get_by_label("Handled jobs").select_option("include")
    expect(send).to_have_text("Redrive 2 dead jobs")
    send.click()
    expect(dialog).to_have_count(0)
    assert statuses(q, 2, 4, 6) == ["DEAD", "QUEUED", "QUEUED"]


def test_no_button_counts_a_selected_job_that_will_be_skipped(q, open_page):
    given_orders(q)
    page = open_page(f"http://{q.address}/ui#/jobs?status=DEAD")
    for job_id in (4, 6):
        page.get_by_label(f"Select job {job_id}").check()
    dialog = open_dialog(page, "Redrive selected…")
    dialog.get_by_label("Handled jobs").select_option("skip")
    expect(dialog.locator("[type=submit]")).to_have_text("Redrive 1 job")
    submit(dialog)
    expect(page.locator(".toast")).to_contain_text("1 job is queued again")
    assert statuses(q, 4, 6) == ["DEAD", "QUEUED"]


def test_a_redrive_asks_before_it_leaves_a_step_failed_and_offers_no_internal_names(q, open_page):
    given_a_failed_step(q)
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/jobs/1"), "Redrive…")
    question = dialog.get_by_label("Redrive without running page 1 again")
    expect(question).to_be_visible()
    assert sorted(dialog.locator("option").all_inner_texts()) == ["page 1", "page 2", "where it stopped"]
    submit(dialog)
    expect(question).to_be_focused()
    assert q.get(1).status == "DEAD"
    dialog.get_by_label("Run the failed steps again").check()
    expect(question).to_have_count(0)


def test_a_late_dry_run_for_other_statuses_does_not_count(q, open_page):
    given_dead_jobs(q, 1)
    q.enqueue_many([{}] * 40)
    page = open_page(f"http://{q.address}/ui#/jobs?queue=default")
    dry_runs, counts = [], []
    page.route("**/jobs/purge", lambda route: dry_runs.append(route))  # noqa: PLW0108 - Playwright needs a signature
    dialog = open_dialog(page, "Purge…")
    expect(dialog.get_by_role("group")).not_to_contain_text("…")
    page.route("**/jobs/count?*", lambda route: counts.append(route))  # noqa: PLW0108
    dialog.locator("[value=QUEUED]").check()
    with page.expect_request_finished(lambda request: request.url.endswith("/jobs/purge")):
        dry_runs[0].continue_()
    with page.expect_request("**/jobs/purge"):
        page.route("**/jobs/count?*", lambda route: route.continue_())
        for route in counts:
            route.continue_()
    send = dialog.locator("[type=submit]")
    assert send.is_disabled()
    dry_runs[1].continue_()
    expect(send).to_have_text("Purge 41 jobs")


def test_a_late_dry_run_does_not_enable_the_button_of_a_request_that_is_under_way(q, open_page):
    given_dead_jobs(q, 1)
    page = open_page(f"http://{q.address}/ui#/jobs")
    held = []
    page.route("**/jobs/redrive", lambda route: held.append(route))  # noqa: PLW0108 - Playwright needs a signature
    page.get_by_label("Select job 1").check()
    dialog = open_dialog(page, "Redrive selected…")
    submit(dialog)
    held[0].continue_()
    expect(dialog.locator("[type=submit]")).to_have_text("Redrive 1 job")
    assert dialog.locator("[type=submit]").is_disabled()


def test_a_purge_of_selected_jobs_is_refused_if_one_was_redriven_meanwhile(q, open_page):
    given_dead_jobs(q, 3)
    page = open_page(f"http://{q.address}/ui#/jobs?status=DEAD")
    for job_id in (1, 2):
        page.get_by_label(f"Select job {job_id}").check()
    dialog = open_dialog(page, "Purge selected…")
    expect(dialog.locator("[type=submit]")).to_have_text("Purge 2 jobs")
    q.redrive(2)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Job 2: Unfinished")
    assert statuses(q, 1, 2) == ["DEAD", "QUEUED"]
    q.purge(2)
    submit(dialog)
    expect(page.locator(".toast")).to_contain_text("1 job is purged")


def test_a_purge_of_a_job_and_its_dead_clean_up_spares_the_job_as_the_dialog_has_said(q, open_page):
    q.enqueue(on_failure="undo")
    for _ in range(2):
        q.fail(q.dequeue(), error="the bank is down", retryable=False)
    page = open_page(f"http://{q.address}/ui#/jobs?status=DEAD")
    for job_id in (2, 1):
        page.get_by_label(f"Select job {job_id}").check()
    dialog = open_dialog(page, "Purge selected…")
    expect(dialog.locator("[type=submit]")).to_have_text("Purge 1 job")
    submit(dialog)
    expect(page.locator(".toast")).to_contain_text("1 job is purged")
    assert statuses(q, 1) == ["DEAD"]


def test_a_purge_of_a_dead_job_is_refused_if_it_was_redriven_meanwhile(q, open_page):
    given_dead_jobs(q, 1)
    dialog = open_dialog(open_page(f"http://{q.address}/ui#/jobs/1"), "Purge…")
    q.redrive(1)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Status: Unfinished")
    assert q.get(1).status == "QUEUED"
