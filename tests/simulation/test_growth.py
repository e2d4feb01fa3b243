"""The work of one log entry or query does not grow with the stored state, whatever the shape of that state.

Each *shape* is built in two sizes, and each *story* of requests runs on both. Add a shape for each new kind of state,
and a story for each new kind of request. Work inside C, such as `sorted` without a key, is not measured.
"""

import pytest

from cqueue.server.core.handlers import diagnosis
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures import (
    fair_queue,
    id_sets,
    keyed_jobs,
    searches,
    selections,
    timers,
)
from cqueue.server.core.types import constants, queries
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Options, Unique
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import START_MS
from tests.simulation.work import TYPES, Node

SIZES = (100, 600)
HOUR_MS = 3_600_000
EU = {"region": "eu"}

EXCEPTIONS = {
    "Totals, the status and each new minute visit every queue once. There are at most 10,000 queues.": {
        "queues": ["totals", "status", "page", "hours later", "weeks later"],
        "queues in full memory": ["totals", "status", "page", "hours later", "weeks later"],
    },
    "An erasure lists all children of a job. There are at most 10,000.": {"large family": ["erase"]},
    "The first eviction sorts the queues whose finished jobs have changed. Later evictions reuse that order.": {
        "queues in full memory": ["enqueue"],
    },
    "The list sorts the names of all shared limits, and an entry checks each due limit. There are at most 10,000.": {
        "used shared rates": ["totals", "weeks later"],
        "lines at shared rates": ["totals", "two pools", "hours later", "weeks later"],
    },
    "After a change of ageing, the next dequeue sorts at most 1,000 priorities and 10,000 shared limits once.": {
        "ageing": ["new ageing"],
        "used shared rates": ["new ageing", "new expiry"],
    },
    "A search for the next job passes each shared limit that is reached once. There are at most 10,000.": {
        "lines at shared rates": ["status", "new ageing", "pause and resume"],
    },
}
"""{reason: {shape: the stories whose work may grow}}."""


def keys(fairness="", limit="", shared="", **more):
    return Options(group_keys=GroupKeys(str(fairness), str(limit), str(shared)), **more)


def backlog(options, then=lambda _: None, **settings):
    """A shape with these queue settings, whose jobs have `options(number)`. `then` may process the jobs."""

    def build(node, size):
        node.set_queue(**settings)
        node.fill(size, options)
        then(node)
        node.fill(20)

    return build


def plain(_at):
    return None


def conclude(node):
    node.conclude_all(node.take_all())


def fail_twice(node):
    for _ in range(2):
        node.fail_all(node.take_all(), retry_in_ms=60_000)
        node.wait(61_000)


def lose_twice(node):
    for _ in range(2):
        node.take_all()
        node.wait(30_000)


def shared_rates(node, size):
    node.perform(*[ops.SetLimit(str(at), LimitSettings(rate_milli=100)) for at in range(size // 5)])
    node.fill(size, lambda at: keys(shared=at % (size // 5)))
    conclude(node)


def lines_at_shared_rates(node, size):
    shared_rates(node, size)
    while len(node.machine.state.waitlists.by_limit) < size // 5:
        conclude(node)


def rates_used_in_one_round(node, size):
    node.set_queue(key_rate_milli=100)
    node.fill(size, lambda at: keys(limit=at % (size // 5)))
    node.conclude_all(node.take(size // 5))


def one_shared_limit(node, size):
    node.perform(ops.SetLimit("api", LimitSettings(2)))
    node.fill(size, lambda at: keys(at // 5, shared="api"))


def dependents(node, size):
    node.fill(20)
    node.fill(size, lambda _: Options(depends_on=DependsOn((1,))))


def chain(node, size):
    node.fill(1)
    for job_id in range(1, size):
        node.enqueue("mail", depends_on=DependsOn((job_id,)))


def families(node, count, children):
    node.perform(ops.SetQuota("*", 1 << 32))
    node.fill(count, queue=lambda _: "parents")
    for job in node.take_all(queues=("parents",)):
        held = ops.Held(job.id, job.lease_token, 9 * HOUR_MS, "parts")
        news = [ops.NewJob("mail", b"1")] * children
        node.perform(ops.Spawn([ops.Spawning(job.id, job.lease_token, news, "parts", held=held)]))


def at_retention(node, size):
    backlog(plain, conclude, retention_jobs=size)(node, size)


def many_queues(node, size):
    node.fill(20)
    node.fill(size, queue=lambda at: f"q{at // 5}")


def many_queues_in_full_memory(node, size):
    many_queues(node, size)
    for at in range(size // 5):
        node.conclude_all(node.take_all(queues=(f"q{at}",)))
    node.perform(ops.SetBounds(5_000_000, node.machine.state.taken_bytes))


SHAPES = {
    "plain": backlog(plain),
    "ageing": backlog(
        lambda at: Options(priority=at % 5, delay_ms=at % 2 * 500), lambda node: node.wait(1_000), ageing_ms=1_000
    ),
    "tenants": backlog(lambda at: keys(at // 5)),
    "limited tenants": backlog(lambda at: keys(at // 5, at // 5), key_max_in_progress=2),
    "tenants and hosts": backlog(lambda at: keys(at % 10, at // 40), key_max_in_progress=2),
    "hosts": backlog(lambda at: keys(limit=at // 5), key_max_in_progress=2),
    "used rates of keys": backlog(lambda at: keys(limit=at // 5), conclude, key_rate_milli=100),
    "rates used in one round": rates_used_in_one_round,
    "one shared limit": one_shared_limit,
    "used shared rates": shared_rates,
    "lines at shared rates": lines_at_shared_rates,
    "order keys": backlog(lambda at: Options(order_key=str(at % 10 if at % 2 else at))),
    "tags": backlog(lambda at: Options(tags={**EU, "order": str(at)})),
    "tags and tenants": backlog(lambda at: keys(at % 5, tags=EU)),
    "own expiry": backlog(lambda _: Options(expires_in_ms=HOUR_MS)),
    "queue's expiry": backlog(plain, expires_in_ms=HOUR_MS),
    "expiry and tenants": backlog(lambda at: keys(at % 5), expires_in_ms=HOUR_MS),
    "spread delays": backlog(lambda at: Options(delay_ms=HOUR_MS + at * 1_000)),
    "one run_at": backlog(lambda _: Options(run_at_ms=START_MS + HOUR_MS)),
    "returned": backlog(plain, fail_twice),
    "returned tenants": backlog(lambda at: keys(at % 2, priority=at % 3), fail_twice, ageing_ms=1_000),
    "lost twice": backlog(plain, lose_twice),
    "running": backlog(plain, lambda node: node.take_all(lease_ms=HOUR_MS)),
    "dead": backlog(plain, lambda node: node.fail_all(node.take_all(), retryable=False)),
    "at retention": at_retention,
    "unique windows": backlog(
        lambda at: Options(unique=Unique(str(at), "window", HOUR_MS)), conclude, retention_jobs=5
    ),
    "dependents of one": dependents,
    "chain": chain,
    "small families": lambda node, size: families(node, size // 5, 4),
    "large family": lambda node, size: families(node, 1, size),
    "queues": many_queues,
    "queues in full memory": many_queues_in_full_memory,
}


def work(node, **more):
    for _ in range(2):
        node.conclude_all(node.take(**more))


def failing_types(node, **more):
    for left_out in (0, 1, 2):
        node.fail_all(node.take(types=TYPES[left_out:], **more))


def two_pools(node):
    for types in (TYPES[:1], TYPES[1:]):
        work(node, types=types)
        node.wait(10_000, 2)


def delayed_job(node):
    for _ in range(2):
        node.enqueue("mail", queue="other", delay_ms=100)
        node.wait(200, 2)


def some_ids(node):
    last = node.machine.state.next_id - 1
    return [1, last // 2, last]


def cancel_and_redrive(node):
    node.perform(ops.Cancel(some_ids(node)))
    node.wait(0, 2)
    node.perform(ops.Redrive(some_ids(node)))


def update_and_purge(node):
    node.perform(ops.Update(some_ids(node), ops.Changes(priority=1)))
    node.perform(ops.Purge(some_ids(node)))


def erase(node):
    node.ask(queries.TraceJobs([1]))
    node.perform(ops.Erase([1]))


def work_after(wait_ms, *changes):
    def story(node):
        node.wait(wait_ms, 2)
        for settings in changes:
            node.set_queue(**settings)
        work(node)

    return story


def new_ageing(node):
    work_after(0, {"ageing_ms": 5_000})(node)
    while "age_order" in node.machine.state.queues["default"].unreached:
        node.ask(queries.Diagnose(), queries.Explain(1), queries.GetStats())
        node.pass_time(0)
    work(node)


LISTS = [queries.ListJobs(**each) for each in ({"statuses": ("DEAD",)}, {"tags": {"a": "b"}}, {"is_retrying": True})]
READS = {
    "totals": lambda node: node.ask(queries.GetStats(), queries.ListQueues(count=5), queries.ListLimits(count=5)),
    "status": lambda node: node.ask(queries.Diagnose()),
    "page": lambda node: node.ask(queries.GetFigures(by_series=True), queries.ListFailures(), queries.ListConsumers()),
    "explain": lambda node: node.ask(*map(queries.Explain, some_ids(node))),
    "graph": lambda node: node.ask(queries.GetGraph(1)),
    "lists": lambda node: node.ask(*LISTS),
    "count left": lambda node: node.ask(queries.CountLeft(ops.Dequeue(1, types=TYPES, tags=EU))),
}
STORIES = [
    {
        **READS,
        "enqueue": lambda node: node.fill(1),
        "depend": lambda node: node.enqueue("mail", depends_on=DependsOn((some_ids(node)[2],))),
        "drop a queue": lambda node: node.perform(ops.SetQueue("empty", max_attempts=2), ops.DropQueue("empty")),
        "delayed job": delayed_job,
        "cancel and redrive": cancel_and_redrive,
        "worker": work,
        "update and purge": update_and_purge,
        "weeks later": lambda node: node.wait(400 * HOUR_MS, 2),
    },
    {
        "worker with a tag": lambda node: failing_types(node, tags=EU),
        "failing types": failing_types,
        "give back": lambda node: node.perform(ops.Release.of_unbegun(node.take())),
        "hours later": work_after(2 * HOUR_MS),
    },
    {
        "weights": lambda node: work(node, queues=("default", "q1"), weights=(2, 1), by_priority=True),
        "new ageing": new_ageing,
        "new expiry": work_after(5_000, {"expires_in_ms": 1_000}),
    },
    {"pause and resume": work_after(0, {"paused": True}, {"paused": False}), "two pools": two_pools},
    {"erase": erase},
]
"""The stories of one dict run in turn. Each further dict starts from a snapshot of the shape."""


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    """Lower the sizes of steps and the thresholds of indexes, so that the small state reaches them."""
    for module, names, value in (
        (constants, ["LOOK_JOBS_MAX", "GRAPH_IDS_MAX"], 40),
        (constants, ["SWEEP_JOBS_MAX", "SORTED_JOBS_MAX"], 4),
        (fair_queue, ["_CLOSED_ROWS_MAX"], 20),
        (id_sets, ["OWN_MAX", "FEW_MAX"], 2),
        (diagnosis, ["SAMPLE_JOBS", "VISITS_MAX"], 10),
        (keyed_jobs, ["_NEAR_MAX"], 2),
        (searches, ["_FILL_JOBS"], 20),
        (selections, ["_FILL_JOBS"], 10),
        (timers, ["_UNSORTED_MAX"], 20),
    ):
        for name in names:
            monkeypatch.setattr(module, name, value)


def longest_steps(shape, size):
    """The work of the longest entry or query of each story."""
    node, longest = Node(), {}
    SHAPES[shape](node, size)
    snapshot, now_ms = node.machine.snapshot(), node.now_ms
    for stories in STORIES:
        if longest:
            node.machine, node.now_ms = StateMachine.restore(snapshot), now_ms
        for name, story in stories.items():
            node.work = []
            story(node)
            longest[name] = max(node.work)
    return longest


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_the_work_of_no_story_grows_with_the_state(shape):
    """Six times the state takes less than twice the work, or only a few hundred lines."""
    small, large = (longest_steps(shape, size) for size in SIZES)
    grown = {story: (small[story], lines) for story, lines in large.items() if lines > max(2 * small[story], 600)}
    allowed = {story for cells in EXCEPTIONS.values() for story in cells.get(shape, ())}
    assert {story: lines for story, lines in grown.items() if story not in allowed} == {}
    assert [story for story in allowed if large[story] < 1.2 * small[story]] == [], "needless exceptions"
