"""With `Prefer: return=minimal`, a response leaves out the job or its steps."""

import json

import pytest

from cqueue.client.requests.request import Request


def test_a_minimal_response_to_an_action_has_only_the_outcome(q):
    q.enqueue()
    message = Request("POST", "/jobs/1/answer", json.loads, b'{"name": "say", "value": 1, "message_id": "a"}')
    assert q.run(message._replace(prefer="return=minimal")) == {"id": 1, "status": "QUEUED"}
    assert len(q.run(message)["steps"]) == 1


@pytest.mark.parametrize(
    ("prefer", "waiting", "failed", "concluded"),
    [
        ("wait=1", 2, 2, 2),
        ("return=minimal", 0, 0, 0),
        ('wait=1, Return = "minimal"; message=%C3%BC%3B, other', 1, 1, 1),
        ("return=minimal; steps-if=failed", 0, 2, 0),
        ("return=minimal; steps-if=no-result; message=a", 2, 2, 1),
        ("return=minimal; steps-if=later", 2, 2, 2),
        ("return=minimalist", 2, 2, 2),
    ],
)
def test_a_read_has_only_the_steps_that_its_client_prefers(q, prefer, waiting, failed, concluded):
    def count_steps():
        return len(q.run(Request("GET", "/jobs/1", json.loads, prefer=prefer)).get("steps", []))

    job = q.enqueue()
    for message_id in ("a", "ü;"):
        q.send("say", 1, job=job, message_id=message_id)
    assert count_steps() == waiting
    q.cancel(job)
    assert count_steps() == failed
    q.redrive(job)
    q.conclude(q.dequeue())
    assert count_steps() == concluded
    assert len(q.get(job).steps) == 2
