"""Random runs in which nearly every request meets a debounced job, compared with the model."""

from random import Random

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import DependsOn, Options, Unique
from tests.server.core.driver import LEASE_MS
from tests.simulation.compared import Compared
from tests.support import SEED


def new_job(rng, last_id):
    is_edit = rng.random() < 0.6
    options = Options(
        unique=Unique(rng.choice("kkl"), "unfinished" if is_edit else rng.choice(("unfinished", "queued"))),
        debounce_ms=0 if is_edit or rng.random() < 0.3 else None,
        follows_run=is_edit,
        shares_key=not is_edit and rng.random() < 0.3,
        delay_ms=rng.choice((0, 0, 0, 500)),
        expires_in_ms=rng.choice((0, 0, 0, 700)),
        max_attempts=rng.choice((0, 0, 1)),
        order_key=rng.choice(("", "", "", "", "", "o")),
        on_failure=rng.choice(("", "undo")),
        depends_on=DependsOn((last_id,)) if last_id and rng.random() < 0.05 else None,
    )
    return ops.NewJob(rng.choice(("index", "index", "render")), b"%d" % rng.randrange(99), options=options)


def next_operation(rng, queue, number):
    jobs = list(queue.machine.state.jobs)
    running = [job for job in jobs if job.status == "IN_PROGRESS"]
    last_id = jobs[-1].id if jobs else 0
    some_id = max(last_id - rng.randrange(4), 1)
    choices = [
        *[ops.Enqueue([new_job(rng, last_id) for _ in range(rng.choice((1, 1, 2)))])] * 4,
        *[ops.Dequeue(2, LEASE_MS, knows_step_errors=True)] * 3,
        ops.SendMessage("default", "k", "note", b"1", f"m{number}"),
        rng.choice((ops.Cancel, ops.Purge, ops.Redrive))([some_id]),
    ]
    if running:
        job = rng.choice(running)
        lease = job.id, job.lease_token
        choices += [
            ops.Conclude([ops.Conclusion(*lease)]),
            ops.Fail([ops.FailedAttempt(*lease, "e", retryable=rng.random() < 0.8)]),
            ops.Release([ops.Held(*lease, rng.choice((0, 300)))]),
            ops.Release([ops.Held(*lease, parked="unknown argument")]),
            ops.Progress([ops.Report(*lease, steps=(("a", b"1"),))]),
            ops.Progress([ops.Report(*lease, step_errors=(ops.StepError("b", b'"e"', will_retry=True),))]),
            ops.Spawn([ops.Spawning(*lease, [new_job(rng, 0)], conclusion=ops.Conclusion(job.id))]),
        ]
    return rng.choice(choices)


@pytest.mark.slow
@pytest.mark.parametrize("run", range(20))
def test_edits_do_what_the_model_says(run):
    rng, queue = Random(f"{SEED} {run}"), Compared()  # noqa: S311 - not for cryptography
    for number in range(60):
        queue.now_ms += rng.choice((0, 0, 0, 400, 400, LEASE_MS))
        queue.perform(next_operation(rng, queue, number))
        queue.compare()
