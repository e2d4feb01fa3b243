"""A refusal that an operator can fix kills no job, and repeats no finished handler."""

import json
import re
import signal
from functools import partial
from types import SimpleNamespace

import pytest

from cqueue import Client, Worker
from cqueue.server.web.http.problems import KINDS
from cqueue.worker.engine.refusals import BEYOND_MAX_DEPTH, REFUSALS, REMEDIES
from cqueue.worker.steps.stored_steps import UNSENT_REPORT
from tests.docs.examples import DOCS
from tests.server.web.callers import Callers
from tests.worker.languages import command_of, in_both_languages
from tests.worker.running import eventually
from tools.pages import section_at

REMEDY = REMEDIES["insufficient_scope"]


def test_the_table_has_every_code_of_the_routes_for_reports():
    paths = json.loads((DOCS / "openapi.json").read_text())["paths"]
    routes = [each for path, each in paths.items() if re.search("/(conclude|fail|release|progress|children)$", path)]
    responses = json.dumps([method["responses"] for route in routes for method in route.values()])
    assert {*re.findall(r"\w+", responses), "shutting_down"} & KINDS.keys() == REFUSALS.keys() - {BEYOND_MAX_DEPTH}


def test_the_reference_has_the_same_table():
    section = section_at((DOCS / "contributing/refused-requests.md").read_text(), "a-node-refuses-a-report")
    rows = [re.findall(r"`(\w+)`", row.split("|")[2]) for row in section.splitlines() if "| `" in row]
    kinds = dict.fromkeys(REFUSALS.values())
    assert rows == [[code for code in REFUSALS if REFUSALS[code] == kind] for kind in kinds]


@pytest.fixture
def shop(start_node, start_command, tmp_path, tmp_path_factory):
    """A node with a token that lacks the role `producer`, and one that has all roles."""
    callers, ledger = Callers(tmp_path), tmp_path / "ledger"
    tokens = {"admin": callers.add("admin", "admin"), "worker": callers.add("worker", "consumer")}
    node = start_node(tokens=str(callers.path), workers=1)

    def start(language, token="worker"):  # noqa: S107 - the name of a token
        return start_command([*command_of("shop", language, tmp_path_factory), node.url, tokens[token], str(ledger)])

    def add_role():
        callers.path.write_text(callers.path.read_text().replace('"consumer"', '"consumer", "producer"'))
        node.send_signal(signal.SIGHUP)

    with Client(node.url, token=tokens["admin"]) as client:
        yield SimpleNamespace(client=client, start=start, add_role=add_role, ledger=ledger)


def assert_shipped_once(shop, ids):
    assert [shop.client.result(job_id) for job_id in ids] == [{"shipped": job_id} for job_id in ids]
    assert sorted(job.payload for job in shop.client.iter_jobs(queue="mail")) == ids
    assert sorted(map(int, shop.ledger.read_text().split())) == ids


@in_both_languages
def test_jobs_wait_for_a_missing_role_and_hold_up_no_other_job(shop, language):
    client = shop.client
    client.enqueue_many([{"type": kind, "max_attempts": 1} for kind in ["order"] * 5 + ["newsletter"] * 5 + ["page"]])
    worker = shop.start(language)
    assert client.result(11) == "printed"
    eventually(lambda: sum(bool(job.parked and REMEDY in job.parked.reason) for job in client.iter_jobs()) == 8)
    assert REMEDY in worker.log
    shop.add_role()
    assert_shipped_once(shop, [1, 2, 3, 4, 5])
    assert [client.result(job_id) for job_id in range(6, 11)] == [["printed"]] * 5


@in_both_languages
def test_a_held_report_survives_its_worker_and_a_held_job_can_be_cancelled(shop, language):
    client = shop.client
    client.enqueue_many([{"type": kind, "max_attempts": 1} for kind in ("order", "newsletter")])
    worker = shop.start(language)
    assert eventually(lambda: (job := client.get(1)).steps and job).status == "IN_PROGRESS"
    client.cancel(2)
    eventually(lambda: client.get(2).status == "CANCELLED")
    worker.stop()
    assert client.get(1).parked
    shop.start("py", "admin")
    assert_shipped_once(shop, [1])


@in_both_languages
def test_a_full_queue_repeats_no_handler(shop, language):
    client = shop.client
    client.configure_queue("mail", max_depth=1)
    client.enqueue_many([{"type": "order"}] * 2)
    shop.start(language, "admin")
    eventually(lambda: list(client.iter_jobs(status="SCHEDULED")))
    client.configure_queue("mail", max_depth=2)
    client.update_where({"status": "SCHEDULED"}, delay_seconds=0)
    assert_shipped_once(shop, [1, 2])


@in_both_languages
@pytest.mark.usefixtures("still_clock")
def test_the_pause_of_a_finished_job_grows_to_a_minute(q, start_command, tmp_path_factory, language):
    q.configure_queue("mail", max_depth=1)
    q.enqueue_many([{"type": "order"}, {"queue": "mail"}])
    ledger = tmp_path_factory.mktemp("shop") / "ledger"
    start_command([*command_of("shop", language, tmp_path_factory), q.address, "any", str(ledger)])

    def pause_s(releases):
        changes = [each for each in q.history(1).changes if each.event == "release_later"]
        return len(changes) == releases and round((q.get(1).run_at - changes[-1].at).total_seconds())

    for releases, expected_s in enumerate([5, 5, 10, 20, 40, 60, 60], 1):
        assert eventually(partial(pause_s, releases)) == expected_s
        q.advance(expected_s)
    assert ledger.read_text().split() == ["1"]


def test_more_next_jobs_than_a_queue_holds_wait_for_a_higher_limit(q):
    q.configure_queue("mail", max_depth=2)
    worker, runs, job = Worker(q.address), [], q.enqueue()
    worker.job()(lambda _job, context: runs.append(context.enqueue_next([{"queue": "mail"}] * 3)))
    q.run_due(worker)
    assert REMEDIES[BEYOND_MAX_DEPTH] in q.get(job).parked.reason
    q.configure_queue("mail", max_depth=3)
    q.advance(3600)
    q.run_due(worker)
    assert (q.get(job).status, len(runs), len(list(q.iter_jobs(queue="mail")))) == ("CONCLUDED", 1, 3)


def test_an_answer_cannot_pose_as_a_report(q):
    q.answer(q.enqueue(), UNSENT_REPORT, {"jobs": ["{}"]})
    worker = Worker(q.address)
    worker.job()(lambda _job, _context: "ran")
    worker.run(until_empty=True)
    assert [job.result for job in q.iter_jobs()] == ["ran"]
