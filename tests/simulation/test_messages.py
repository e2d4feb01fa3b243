"""The state machine treats the messages of one busy unique key as the model does. Simulated clusters have few."""

from random import Random

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Options, Unique
from tests.server.core.driver import Driver, is_sound
from tests.support import SEED
from tools.simulation.model import Model, show

CHAT = ops.NewJob("chat", b"0", options=Options(unique=Unique("ann")))


def operation_on(job, rng):
    name, message_id = rng.choice("ab"), str(rng.randrange(300))
    stored = [name, *(job.details.steps or ())]
    lease = job.id, job.lease_token
    read = ((rng.choice(stored), rng.choice(stored)),)
    wait = ops.NewWait(rng.choice((("a",), ("a", "b"))), rng.choice((0, 900)), rng.randrange(6))
    renewal = ops.Spawning(*lease, [CHAT], conclusion=ops.Conclusion(*lease), if_unread=rng.choice(((), (name,))))
    weighted = [
        (4, ops.SendMessage("default", "ann", name, b"1", message_id)),
        (1, ops.AnswerStep([job.id], name, b"1", message_id=rng.choice(("", message_id)))),
        (4, ops.Dequeue(1)),
        (4, ops.Progress([ops.Report(*lease, steps=((f"reply {message_id}", b"1"),), answers_read=read)])),
        (3, ops.Release([ops.Held(*lease, waits=(wait,), answers_read=read)])),
        (2, ops.Redrive([job.id], rng.choice(stored), drop_answers=rng.random() < 0.2)),
        (1, ops.Spawn([renewal])),
        (1, ops.Enqueue([CHAT])),
        (0.3, ops.Cancel([job.id])),
    ]
    weights, operations = zip(*weighted, strict=True)
    return rng.choices(operations, weights)[0]


@pytest.mark.slow
def test_sends_reads_renewals_and_rewinds_agree_with_the_model(monkeypatch):
    monkeypatch.setattr(constants, "MESSAGES_MAX", 4)
    rng = Random(SEED)  # noqa: S311 - it has to be repeatable
    for _ in range(10):
        queue, model = Driver(), Model()
        operation = ops.Enqueue([CHAT])
        for _ in range(300):
            [result] = queue.perform(operation)
            assert model.apply(len(queue.log), queue.log[-1]) == [show(result)], operation
            queue.now_ms += rng.choice((0, 300, 9_000))
            operation = operation_on(queue.job(queue.machine.state.next_id - 1), rng)
        assert is_sound(queue)
