"""An application records what it really does. The status, statistics, groups and bulk actions must agree with that."""

import asyncio
import random
from collections import Counter, defaultdict
from dataclasses import dataclass

import pytest

from cqueue import App, Dead, Refused, Retry, context
from cqueue.server.web.schemas import reports
from tests.cli.running import run
from tests.support import SEED

pytestmark = pytest.mark.usefixtures("still_clock")

BACKOFF = {"kind": "fixed", "seconds": 900, "jitter": 0}
ERRORS = ("404 Not Found", "429 Too Many Requests", "503 Service Unavailable")
KINDS = ("step", "retried", "retried", "sleep", "children", "approval", "fatal")
FOR_EVER = 99


@dataclass
class Did:
    """What one job has done. `error` and `failures` are about its tries since its last progress."""

    state: str = "unfinished"
    error: str = ""
    failures: int = 0
    has_failed: bool = False
    run_s: int = 0


class Shop:
    """Runs plans: lists of (kind of part, how often it fails, its error, the plans of its children)."""

    def __init__(self, q):
        self.q, self.app = q, App()
        self.jobs = defaultdict(Did)
        self.calls, self.tries, self.runs_ms = Counter(), Counter(), Counter()
        self.is_repaired = False

        @self.app.task(name="order", max_attempts=FOR_EVER, backoff=BACKOFF)
        def order(plan: list):
            for number, part in enumerate(plan):
                self.run(f"part {number}", *part)
            self.note(state="concluded", error="", failures=0)

        self.order = order

    def note(self, **values):
        vars(self.jobs[context().job.id]).update(values)

    def run(self, name, kind, failures, error, plans):
        steps = context()
        if kind in {"step", "retried", "fatal"}:
            runner = steps.retrying(FOR_EVER, backoff=BACKOFF) if kind == "retried" else steps
            runner.step(name, self.work, name, kind, failures, error)
        elif kind == "sleep":
            steps.sleep(name, 600)
        elif kind == "children":
            steps.gather(name, [self.order.call(plan) for plan in plans])
        else:
            self.note(state="awaits approval")
            steps.wait_for("approval")

    def work(self, name, kind, failures, error):
        job = context().job
        did = self.jobs[job.id]
        self.q.advance(1)
        did.run_s += 1
        self.runs_ms[job.lease_token] += 1_000
        self.calls[job.id, name] += 1
        if self.is_repaired or self.calls[job.id, name] > failures:
            return self.note(error="", failures=0)
        error = "410 Gone" if kind == "fatal" else error
        self.note(error=error, failures=did.failures + 1, has_failed=True)
        self.tries[error, kind] += 1
        if kind == "fatal":
            did.state = "dead"
        raise (Dead if kind == "fatal" else OSError)(f"Client error '{error}' for url 'https://shop.test/{job.id}'")

    def ids(self, state, errors=None):
        return {key for key, did in self.jobs.items() if did.state == state and (errors is None or did.error in errors)}


def plan_of(chance, kinds):
    def part(kind):
        plans = [plan_of(chance, KINDS[:4]) for _ in range(2 * (kind == "children"))]
        return kind, chance.choice((0, 0, 1, 1, 2, FOR_EVER)), chance.choice(ERRORS), plans

    return [part(kind) for kind in chance.choices(kinds, k=3)]


def listed(q, **which):
    return {job.id for job in q.list_jobs(limit=1_000, **which).jobs}


def compare_groups(q, shop):
    groups = {group.error.split("'")[1]: group for group in q.failures(now=True).failures}
    assert groups.keys() == {error for error, _ in shop.tries}
    for error, group in groups.items():
        retrying, dead = shop.ids("unfinished", [error]), shop.ids("dead", [error])
        fatal, of_job, of_step = (shop.tries[error, kind] for kind in ("fatal", "step", "retried"))
        assert (group.dead, group.attempts, group.step_tries) == (fatal, fatal + of_job, of_step)
        assert (group.current.jobs, group.current.dead) == (len(retrying | dead), len(dead))
        assert listed(q, failing_with=group.id) == retrying | dead
        which = {"failing_with": group.id, "dry_run": True}
        assert q.cancel_where(**which).matched == len(retrying)
        assert q.update_where({"failing_with": group.id}, run_now=True, dry_run=True).matched == len(retrying)
        assert q.redrive_where(**which).matched == len(dead)
        purged = q.purge_where(**which)
        assert purged.matched + purged.refused.get("needed_by_parent", 0) == len(retrying | dead)


def compare_statistics(q, shop):
    [series] = q.queue_history(range="day", by="type").series
    sums_s = sorted(shop.jobs[key].run_s for key in shop.ids("concluded"))
    assert (series.concluded, series.failed + series.step_tries) == (len(sums_s), shop.tries.total())
    assert series.failed_jobs == sum(did.has_failed for did in shop.jobs.values())
    # Histograms are condensed, and their buckets are a quarter wide. The sum of each job is exact.
    assert not sums_s or 0.75 * sums_s[len(sums_s) // 2] <= series.total_run_seconds.p95 <= 1.25 * sums_s[-1]
    for job in filter(lambda job: job.tries, q.list_jobs(limit=1_000, payload=False).jobs):
        did = shop.jobs[job.id]
        assert (job.tries.run_seconds, job.tries.failures) == (did.run_s, 0 if job.is_finished else did.failures)


def compare(q, shop):
    compare_groups(q, shop)
    compare_statistics(q, shop)
    failing, status = shop.ids("unfinished", ERRORS), q.status()
    assert listed(q, failing=True) == failing
    assert listed(q, waiting_for="approval") == shop.ids("awaits approval")
    assert status.dead == len(shop.ids("dead"))
    keeps_failing = any(shop.jobs[key].failures >= 5 for key in failing)
    assert ("jobs_retrying" in {each.code for each in status.problems}) == keeps_failing
    for parent_id in {q.get(key).parent_id for key in failing} - {None}:
        assert q.explain(parent_id).failing_child.id in failing


@pytest.mark.slow
def test_the_nodes_agree_with_the_record_of_an_application(q, monkeypatch):
    shop, chance = Shop(q), random.Random(SEED)  # noqa: S311 - not for cryptography
    # The worker measures real time, while the application's work moves only the clock of the queue.
    monkeypatch.setattr(reports, "_run_ms", lambda body: shop.runs_ms[body.lease_token])
    q.configure_queue("default", lease_seconds=3_600, retention_seconds=6 * 3_600)
    for kind, failures in (("retried", FOR_EVER), ("step", 1), ("fatal", 1)):
        shop.order.enqueue([(kind, failures, ERRORS[0], []), ("approval", 0, "", [])])
    for _ in range(6):
        for _ in range(5):
            shop.order.enqueue(plan_of(chance, KINDS))
        q.advance(900)
        q.run_due(shop.app)
        compare(q, shop)

    shop.is_repaired = True
    assert q.update_where({"queue": "default"}, run_now=True).refused["asleep"] > 0
    q.run_due(shop.app)
    assert not shop.ids("unfinished", ERRORS)
    compare(q, shop)

    q.advance(7 * 3_600)
    for key in shop.ids("dead"):
        shop.jobs[key].state = "deleted"
    compare(q, shop)


@pytest.mark.parametrize(
    ("error", "codes"), [(OSError("down"), ["failing", "jobs_retrying"]), (Retry(in_seconds=60), [])]
)
def test_a_step_that_keeps_failing_is_a_problem_unless_it_polls(q, error, codes):
    app = App()

    def ask():
        raise error

    @app.task
    def summarize():
        context().retrying(9, backoff=BACKOFF).step("ask", ask)

    for _ in range(5):
        summarize.enqueue()
    for _ in range(5):
        q.advance(900)
        q.run_due(app)
    assert [each.code for each in q.status().problems] == codes


def test_run_now_takes_no_delay(q):
    with pytest.raises(Refused) as refusal:
        q.update(q.enqueue(), run_now=True, delay_seconds=5)
    assert refusal.value.code == "invalid_field"


@pytest.mark.parametrize("other", ["approval", "children"])
def test_a_retry_beside_another_wait_is_failing_and_can_run_now(q, other):
    app, calls = App(), []

    async def ship():
        calls.append("ship")
        raise OSError("down")

    @app.task
    def pack():
        context().sleep("dry", 600)

    @app.task
    async def order():
        steps = context()
        wait = steps.wait_for_async("ok", 600) if other == "approval" else steps.gather_async("all", [pack.call()])
        await asyncio.gather(steps.retrying(9, backoff=BACKOFF).step_async("ship", ship), wait)

    job_id = order.enqueue().id
    q.run_due(app)
    q.update_where({"failing": True}, run_now=True)
    q.run_due(app)
    assert (len(calls), listed(q, failing=True)) == (2, {job_id})
    assert other == "children" or listed(q, waiting_for="ok") == {job_id}
    assert "step ship" in run("explain", job_id, node=q.address).stdout


@pytest.mark.parametrize(("asleep", "codes"), [(0, ["failing"]), (10, [])])
def test_jobs_that_sleep_count_as_successes_of_their_type(q, asleep, codes):
    app = App()

    @app.task(backoff=BACKOFF)
    def order(number: int):
        if number >= asleep:
            raise OSError("declined")
        context().sleep("cool", 86_400)

    for number in range(asleep + 5):
        order.enqueue(number)
    q.run_due(app)
    assert [each.code for each in q.status().problems] == codes
    assert q.queue_history(by="type").series[0].suspended == asleep
