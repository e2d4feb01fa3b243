"""The earlier errors of steps never cost a job the room for its work."""

from __future__ import annotations

from contextlib import suppress

import pytest

from cqueue.worker.steps.error_records import read_record
from tests.worker.steps.failing import failing
from tests.worker.steps.running import Effects, run


@pytest.mark.parametrize(
    ("result_bytes", "status", "kept"), [(0, "CONCLUDED", "hgfe"), (5_000, "CONCLUDED", "hg"), (9_000, "DEAD", "h")]
)
@pytest.mark.parametrize("sleeps", [False, True])
def test_the_oldest_errors_make_room(q, result_bytes, status, kept, sleeps):
    effects, errors = Effects(), [OSError(letter * 1_000) for letter in "abcdefgh"]
    q.configure_queue("default", max_steps_bytes=10_000)

    def handler(_job, context):
        for _ in range(len(errors) + 1):
            with suppress(OSError):
                context.step("upload", failing, effects, "upload", *errors)
        if sleeps:
            context.sleep("pause", 0)
        context.step("report", lambda: "x" * result_bytes)

    job = run(q, handler, step_tries=1)
    history = read_record(job.step_errors[0].error).history()
    assert (job.status, "".join(each.message[0] for each in history), len(effects)) == (status, kept, 9)
