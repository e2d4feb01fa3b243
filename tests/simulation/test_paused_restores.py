"""Random operations have the results of the naive model, from a paused restore through its resume."""

from random import Random

import pytest

from cqueue.server.archive.moments import pause_all
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.queries import GetJob, ListJobs
from tests.simulation.compared import Compared, differences, fail_if
from tools.simulation.model import show
from tools.simulation.model.responses import answer
from tools.simulation.workload import OperationGenerator


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 8, 15, 17])  # two of them postpone a gather, and two the expiry of a queue
def test_the_queue_equals_the_model_during_and_after_the_pause(seed):
    rng, queue = Random(seed), Compared()  # noqa: S311 - a seed has to repeat its log
    generator = OperationGenerator(rng)

    def work(entries):
        for _ in range(entries):
            queue.now_ms += rng.choice((0, 1, 20, 100))
            generator.learn(*queue.perform(generator.operation(len(queue.log) + 1)))
            generator.learn(queue.machine.query(ListJobs(count=12, newest_first=True)))
        for query in [GetJob(job["id"]) for job in queue.model.jobs]:
            fail_if(differences(show(queue.machine.query(query)), answer(queue.model, query), f"{query}"))

    work(100)
    pause_all(queue.machine.state)
    queue.model.paused_ms = queue.model.now_ms
    queue.restart()
    queue.now_ms += rng.choice((10, 500, 5_000))
    queue.perform(ops.Outage(queue.now_ms, 10))
    next_token = queue.machine.state.next_token
    work(30)
    assert queue.machine.state.next_token == next_token
    queue.perform(ops.ResumeAll())
    queue.compare()
    work(30)
    queue.compare()
