"""What a process passes on about types that fail slowly. tests/worker/fleet has the rules in whole workers."""

from __future__ import annotations

from cqueue.worker.engine.slow_failures import SLOW_S, SlowFailures
from cqueue.worker.link import made_up_job
from cqueue.worker.plan import Plan
from cqueue.worker.processes.shared_note import BYTES_MAX, SharedNote
from cqueue.worker.settings import Settings

HOOK = made_up_job(type="hook")


def test_a_new_process_knows_the_types_that_fail_slowly():
    plan = Plan({"queues": ["default"]}, Settings(concurrency=1, processes=2), shared_note=SharedNote())

    def types_of_new_process():
        return SlowFailures(plan, list).choose(1, ["hook", "mail"], 1, 11).types

    SlowFailures(plan, list).note_failure(HOOK, 10, SLOW_S / 2)
    assert types_of_new_process() is None
    SlowFailures(plan, list).note_failure(HOOK, 10, 2)
    assert types_of_new_process() == ["mail"]
    SlowFailures(plan, list).note_success(HOOK, 11, 0)
    assert types_of_new_process() is None


def test_a_note_that_is_too_long_or_half_written_is_not_read():
    note = SharedNote()
    note.write(b"first")
    note.write(bytes(BYTES_MAX + 1))
    assert note.read() == b"first"
    note._memory[9] = 0
    assert note.read() == b""
