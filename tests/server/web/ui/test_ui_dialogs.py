"""One rule for every dialog: an action is refused if what the dialog showed has changed meanwhile.

`CASES` has each dialog, and a test fails if the page gets a dialog that is missing there.
"""

import json
import re
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest
from playwright.sync_api import expect

from cqueue.server.web import ui
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.server.web.ui.pages import findings, open_dialog, submit
from tests.support import eventually

expect.set_options(timeout=PATIENCE_MS)


def die(q, **steps):
    job = q.dequeue()
    if steps:
        q.progress(job, steps=steps)
    q.fail(job, error="declined", retryable=False)


def dead(q):
    q.enqueue({"amount": 100, "iban": "bad"})
    die(q)


def died_in_charge(q):
    q.enqueue()
    die(q, quote=100)


def charge_and_die(q):
    q.redrive(1)
    die(q, charge="paid")


def correct_the_amount(q):
    q.redrive(1, payload={"amount": 10, "iban": "bad"})
    die(q)


def retrying(q):
    q.enqueue({"amount": 100, "iban": "bad"})
    fail_once_more(q)


def fail_once_more(q):
    q.update(1, run_now=True)
    q.fail(q.dequeue(), error="declined", retry_in_seconds=600)


def awaiting_approval(q):
    q.enqueue()
    q.progress(job := q.dequeue(), steps={"quote": 100})
    q.release(job, wait_for="approval")


def approve_and_pay(q):
    q.answer(1, "approval", True)
    q.progress(job := q.dequeue(), steps={"pay": "paid"})
    q.release(job, wait_for="receipt")


def approved(q):
    awaiting_approval(q)
    q.answer(1, "approval", True)


def running(q):
    q.enqueue()
    q.dequeue(consumer="first")


def run_elsewhere(q):
    q.release(1)
    q.dequeue(consumer="second")


def two_dead(q):
    dead(q)
    dead(q)


def fall_asleep(q):
    q.update(1, run_now=True)
    q.release(q.dequeue(), wait_for="tomorrow", delay_seconds=600)


def with_key(q):
    q.enqueue(limit_key="ada")


def with_settings(q):
    q.configure_queue("default", fairness_weights={"ada": 2}, backoff={"kind": "fixed", "seconds": 5})


def nightly(q, cron="0 3 1 1 *"):
    q.set_schedule("nightly", cron=cron, job={"type": "backup"})


def stored(q):
    """All that a dialog can change."""
    queues = {each.name: each.settings for each in q.list_queues().queues}
    keys = [[(key.key, key.max_in_progress) for key in q.list_keys(name).keys] for name in queues]
    jobs = [q.get(job) for job in q.iter_jobs()]
    return jobs, queues, keys, q.list_limits().limits, [each.cron for each in q.iter_schedules()]


class Case(NamedTuple):
    """A dialog that stays open while another client does `meanwhile`.

    opened_in: the file and function that call `openDialog`. typed: {label: the user's input}.
    refusal: what the refusal shows of the new state; None if the action has to work all the same.
    """

    opened_in: str
    given: Callable
    view: str
    button: str
    typed: dict[str, str]
    meanwhile: Callable
    refusal: str | None


GOOD_IBAN = {"Payload": '{"amount": 100, "iban": "good"}'}
FROM_QUOTE = {"Continue from": "quote"}
RESTART, EDIT, SETTINGS = "job-actions.js restart", "job-actions.js edit", "queue-settings.js configure"
SELECTED, QUEUE = "bulk.js askSelected", "queues/default"
# fmt: off
CASES = {
    "redrive": Case(RESTART, died_in_charge, "jobs/1", "Redrive…", FROM_QUOTE, charge_and_die, "Steps: quote, charge"),
    "correct": Case(RESTART, dead, "jobs/1", "Correct…", GOOD_IBAN, correct_the_amount, '"amount": 10,'),
    "correct a retry": Case(RESTART, retrying, "jobs", "Correct…", GOOD_IBAN,
        lambda q: q.update(1, payload={"amount": 10}), '"amount": 10'),
    "correct after another try": Case(RESTART, retrying, "jobs", "Correct…", GOOD_IBAN, fail_once_more, None),
    "change": Case(EDIT, awaiting_approval, "jobs/1", "Change…", FROM_QUOTE, approve_and_pay, "quote, approval, pay"),
    "change the same field": Case(EDIT, retrying, "jobs/1", "Change…", {"Priority": "1"},
        lambda q: q.update(1, priority=7), "Priority: 7"),
    "change another field": Case(EDIT, awaiting_approval, "jobs/1", "Change…", {"Priority": "1"}, approve_and_pay,
        None),
    "delay a job that now sleeps": Case(EDIT, retrying, "jobs/1", "Change…", {"Delay": "0"}, fall_asleep,
        "Waits for: tomorrow"),
    "delay after another try": Case(EDIT, retrying, "jobs/1", "Change…", {"Delay": "0"}, fail_once_more, None),
    "attempts after the first failure": Case(EDIT, with_key, "jobs/1", "Change…", {"Attempts": "9"}, fail_once_more,
        None),
    "attempts of another client": Case(EDIT, with_key, "jobs/1", "Change…", {"Attempts": "9"},
        lambda q: q.update(1, max_attempts=3), "Attempts: 3"),
    "answer": Case("answers.js ask", awaiting_approval, "jobs/1", "nswer…", {"Value": "false"}, approve_and_pay,
        "has ended"),
    "replace an answer": Case("answers.js replaceAnswer", approved, "jobs/1", "Replace an answer…", {"Value": "1"},
        lambda q: q.answer(1, "approval", "no", replace=True), 'Its value: "no"'),
    "end a lease": Case("job-actions.js endLease", running, "jobs/1", "End lease…", {}, run_elsewhere, "second"),
    "end a lease after progress": Case("job-actions.js endLease", running, "jobs/1", "End lease…", {},
        lambda q: q.progress(1, percent=50), None),
    "cancel": Case("job-actions.js cancel", awaiting_approval, "jobs/1", "Cancel…", {}, approve_and_pay, None),
    "purge": Case("job-actions.js purge", dead, "jobs/1", "Purge…", {},
        lambda q: (q.redrive(1), q.conclude(q.dequeue())), "Status: Concluded"),
    "purge selected": Case(SELECTED, two_dead, "jobs", "Purge selected…", {}, lambda q: q.redrive(1),
        "Job 1: Unfinished"),
    "run selected now": Case(SELECTED, retrying, "jobs", "Run selected now…", {}, fall_asleep, "waits for tomorrow"),
    "redrive a cancelled one": Case(SELECTED, two_dead, "jobs", "Redrive selected…", {},
        lambda q: (q.redrive(1), q.cancel(1)), "Job 1: Cancelled"),
    "redrive a redriven one": Case(SELECTED, two_dead, "jobs", "Redrive selected…", {}, lambda q: q.redrive(1), None),
    "cancel selected": Case(SELECTED, awaiting_approval, "jobs", "Cancel selected…", {}, approve_and_pay, None),
    "purge all": Case("bulk.js ask", two_dead, QUEUE, "Purge…", {}, dead, None),
    "weights": Case(SETTINGS, with_settings, QUEUE, "Change…", {"Weights": "ada: 2\nbob: 3"},
        lambda q: q.configure_queue("default", fairness_weights={"ada": 2, "eve": 4}), "eve: 4"),
    "priorities": Case(SETTINGS, with_settings, QUEUE, "Change…", {"Priorities": "mail: 1"},
        lambda q: q.configure_queue("default", priorities={"bill": 2}), "bill: 2"),
    "backoff": Case(SETTINGS, with_settings, QUEUE, "Change…", {"Jitter": "33"},
        lambda q: q.configure_queue("default", backoff={"kind": "linear", "seconds": 7}), "Backoff: linear, 7"),
    "the same label": Case(SETTINGS, with_settings, QUEUE, "Change…", {"Labels": '{"team": "mail"}'},
        lambda q: q.configure_queue("default", labels={"team": "shop"}), '"team": "shop"'),
    "another label": Case(SETTINGS, with_settings, QUEUE, "Change…", {"Labels": '{"team": "mail"}'},
        lambda q: q.configure_queue("default", labels={"site": "eu"}), None),
    "another setting": Case(SETTINGS, with_settings, QUEUE, "Change…", {"Jitter": "33"},
        lambda q: q.configure_queue("default", max_depth=9), None),
    "delete a queue": Case("queue.js remove", with_settings, QUEUE, "Delete…", {}, dead, None),
    "key": Case("busiest-keys.js edit", with_key, QUEUE, "Limit ada", {"In progress at most": "3"},
        lambda q: q.set_key_limits("default", "ada", max_in_progress=1), "In progress at most: 1"),
    "shared limit": Case("limits.js edit", lambda q: q.set_limit("bank", max_in_progress=5), "queues", "Change bank",
        {"In progress at most": "3"}, lambda q: q.set_limit("bank", max_in_progress=1), "In progress at most: 1"),
    "schedule": Case("set-schedule.js changeSchedule", nightly, "schedules/nightly", "Change…",
        {"Time zone": "Asia/Tokyo"}, lambda q: nightly(q, "0 5 1 1 *"), "Cron: 0 5 1 1 *"),
    "new schedule": Case("set-schedule.js make", dead, "schedules", "New schedule", {"Name": "x", "Cron": "0 3 1 1 *"},
        nightly, None),
    "delete a schedule": Case("schedule.js remove", nightly, "schedules/nightly", "Delete…", {},
        lambda q: nightly(q, "0 5 1 1 *"), None),
    "enqueue": Case("enqueue.js open", dead, QUEUE, "Enqueue", {"Payload": "1"}, dead, None),
}
# fmt: on
WITH_OWN_TEST = ["cluster.js transfer"]
WITHOUT_STATE = ["keys.js showKeys", "session.js askUser"]
IN_GATE = {"redrive", "correct", "weights"}


def test_every_dialog_has_a_case():
    found = Counter()
    for path in (Path(ui.__file__).parent / "static").glob("*.js"):
        found[path.name] = len(re.findall(r"(?<!function )\bopenDialog\(", path.read_text()))
    known = {case.opened_in for case in CASES.values()}.union(WITH_OWN_TEST, WITHOUT_STATE)
    assert +found == Counter(each.split()[0] for each in known)


def opened(q, open_page, case):
    """Open the dialog of a case, and enter the user's input."""
    case.given(q)
    page = open_page(f"http://{q.address}/ui#/{case.view}")
    for job in q.iter_jobs() if case.opened_in == SELECTED else ():
        page.get_by_label(f"Select job {job.id}").check()
    dialog = open_dialog(page, case.button)
    for label, value in case.typed.items():
        field = dialog.get_by_label(label, exact=True)
        (field.select_option if label == "Continue from" else field.fill)(value)
    if case.typed == FROM_QUOTE:
        expect(dialog).to_contain_text("Steps that will run again: quote.")
    expect(dialog.locator("[type=submit]")).to_be_enabled()
    return dialog


@pytest.mark.browser
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.gate("nodes")] * (name in IN_GATE)) for name in CASES]
)
def test_a_dialog_acts_only_on_what_it_has_shown(q, open_page, name):
    case = CASES[name]
    dialog = opened(q, open_page, case)
    case.meanwhile(q)
    before = stored(q)
    submit(dialog)
    if case.refusal is None:
        expect(dialog).to_have_count(0)
        assert stored(q) != before
        return
    expect(
        dialog.get_by_role("alert").filter(has_text=re.compile(".")).or_(dialog.page.locator(".toast"))
    ).to_be_visible()
    assert stored(q) == before
    expect(dialog.get_by_role("alert")).to_contain_text(case.refusal)
    for label, value in case.typed.items():
        kept = dialog.get_by_label(label, exact=True).input_value()
        assert all(line.strip("{}") in kept for line in value.split("\n"))


def refused_once(q, open_page, name):
    dialog = opened(q, open_page, CASES[name])
    CASES[name].meanwhile(q)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("changed meanwhile")
    return dialog


def confirm_again(dialog):
    submit(dialog)
    expect(dialog).to_have_count(0)


@pytest.mark.browser
def test_after_a_refusal_the_preview_is_new_and_the_user_may_confirm_it(q, open_page):
    dialog = refused_once(q, open_page, "redrive")
    expect(dialog).to_contain_text("Steps that will run again: quote, charge.")
    assert not findings(dialog.page)
    confirm_again(dialog)
    assert (q.get(1).status, q.get(1).steps) == ("QUEUED", ())


@pytest.mark.browser
def test_after_a_refusal_both_changes_of_a_setting_are_saved(q, open_page):
    confirm_again(refused_once(q, open_page, "weights"))
    assert q.get_queue("default").settings.fairness_weights == {"ada": 2, "bob": 3, "eve": 4}
    confirm_again(refused_once(q, open_page, "backoff"))
    backoff = q.get_queue("default").settings.backoff
    assert (backoff.kind, backoff.seconds, backoff.jitter) == ("linear", 7, 33)


@pytest.mark.browser
def test_a_chosen_step_that_is_gone_has_to_be_chosen_again(q, open_page):
    dialog = opened(q, open_page, CASES["redrive"])
    q.redrive(1, from_step="quote")
    die(q, estimate=90)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Steps: estimate")
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("choose again")
    assert q.get(1).status == "DEAD"


@pytest.mark.browser
def test_a_job_that_has_concluded_meanwhile_is_not_redriven_at_the_second_try_either(q, open_page):
    dialog = opened(q, open_page, CASES["correct"])
    q.redrive(1)
    q.conclude(q.dequeue())
    for words in ("no longer possible: the job is concluded now", "failed: the job is concluded now"):
        submit(dialog)
        expect(dialog.get_by_role("alert")).to_contain_text(words)
    assert json.loads(dialog.get_by_label("Payload", exact=True).input_value())["iban"] == "good"


@pytest.mark.browser
def test_a_redrive_of_selected_jobs_asks_about_a_failure_that_was_handled_meanwhile(q, open_page):
    q.enqueue(queue="orders")
    q.release(q.dequeue(queue="orders"), enqueue=[{"queue": "default"}], children="parts")
    die(q)
    page = open_page(f"http://{q.address}/ui#/jobs?queue=default")
    page.get_by_label("Select job 2").check()
    dialog = open_dialog(page, "Redrive selected…")
    expect(dialog.get_by_role("button", name="Redrive 1 job")).to_be_enabled()
    q.conclude(q.dequeue(queue="orders"))
    submit(dialog)
    expect(dialog.get_by_label("Handled jobs")).to_be_visible()
    assert q.get(2).status == "DEAD"


@pytest.mark.browser
def test_pause_does_not_bring_back_a_deleted_queue(q, open_page):
    with_settings(q)
    page = open_page(f"http://{q.address}/ui#/queues")
    pause = page.get_by_role("button", name="Pause default")
    expect(pause).to_be_visible()
    page.route(re.compile(r"/queues\?"), lambda route: route.fulfill(status=500))  # The list stays as it is.
    q.delete_queue("default")
    pause.click()
    expect(page.locator(".toast", has_text="default")).to_be_visible()
    assert not q.list_queues().queues
    expect(page.locator(".toast", has_text="default")).to_contain_text("was deleted meanwhile")


@pytest.mark.browser
def test_the_leadership_is_not_taken_from_a_new_leader(start_cluster, open_page):
    node = start_cluster().nodes[0]
    page = open_page(f"{node.url}/ui#/cluster")
    dialog = open_dialog(page, "Transfer leadership…")
    leader = page.request.post(f"{node.url}/cluster/transfer", data={}).json()["leader"]
    eventually(lambda: node.status()["leader"] == leader)
    submit(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text(f"Leader: {leader}")
    assert node.status()["leader"] == leader
