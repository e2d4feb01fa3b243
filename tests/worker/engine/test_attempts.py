"""The worker's record of its jobs, and what the lease keeper reads of them."""

from __future__ import annotations

import asyncio
import math

import pytest

from cqueue import Codec
from cqueue.client.codecs import Codecs, MissingKey
from cqueue.worker.context import run_of
from cqueue.worker.engine import attempts
from cqueue.worker.engine.attempts import Attempts
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.link import NoWorker, made_up_job
from cqueue.worker.plan import Batching, Entry, Plan
from cqueue.worker.processes.held_jobs import KeeperNotice
from cqueue.worker.settings import Settings
from tests.worker.simulation import NoKeeper
from tests.worker.timeline import played, work

GRACE_S = 20
BATCHING = Batching(print, False, 2, 1, BatchContext)


def hold(entry=(), job=(), kind=None, **settings):
    """Returns the held jobs of a worker, and the attempt for its first job."""
    entries = {kind: Entry(**{"handler": print, "is_async": False, "timeout_s": None, **dict(entry)})}
    plan = Plan(
        {},
        Settings(lease_seconds=30, concurrency=1, prefetch=0, grace_s=GRACE_S, cleanup_s=2),
        entries=entries,
        **settings,
    )
    held = Attempts(plan, NoKeeper(plan).held)
    return held, held.add(made_up_job(type="mail", **dict(job)), NoWorker(), 100)


@pytest.mark.parametrize(
    ("job", "stored"),
    [({}, 9), ({"max_attempts": 3}, 0), ({"own_values": ("max_attempts",)}, 0), ({"dead_letter_source": "mail"}, 0)],
)
def test_the_attempts_of_a_worker_apply_only_to_a_job_without_a_number(job, stored):
    held, attempt = hold({"max_attempts": 9}, job)
    assert (attempt.unstored_attempts, held.table.max_attempts[attempt.row]) == (stored, stored)


@pytest.mark.parametrize("kind", [None, "mail"])
def test_a_dead_letter_that_was_cleaned_up_reaches_only_a_handler_of_all_types(monkeypatch, kind):
    monkeypatch.setattr(attempts, "is_undone", lambda _job: True)
    _, attempt = hold(job={"dead_letter_source": "mail"}, kind=kind)
    assert (attempt.entry.handler is print) == (kind is None)


@pytest.mark.parametrize(("event", "begins"), [("ended", False), ("claim", False), ("claim of an earlier job", True)])
def test_a_job_does_not_begin_once_it_is_on_its_way_back(event, begins):
    held, attempt = hold()
    if event == "ended":
        held.move(attempt, "ended")
    else:
        held.table.answer(attempt.row, attempt.job.lease_token + begins, KeeperNotice.CLAIMED)
    assert held.begin(attempt, 101) == begins


def test_the_engine_gets_each_notice_of_the_keeper_once():
    held, attempt = hold()
    held.table.answer(attempt.row, attempt.job.lease_token, KeeperNotice.LOST)
    assert [held.notices(), held.notices()] == [[(attempt, KeeperNotice.LOST)], []]


@pytest.mark.parametrize(
    ("entry", "due_s", "ends_at_cancel"),
    [
        ({}, 0, False),
        ({"timeout_s": 5}, 101 + 5 + GRACE_S, False),
        ({"interrupt": "always"}, math.inf, True),
        ({"interrupt": "always", "batching": BATCHING}, math.inf, False),
    ],
)
def test_the_keeper_learns_when_it_may_end_an_attempt(entry, due_s, ends_at_cancel):
    held, attempt = hold(entry)
    held.begin(attempt, 101)
    assert (held.table.due_s[attempt.row], held.table.ends_at_cancel[attempt.row]) == (due_s, ends_at_cancel)


def test_a_job_of_a_batch_is_called_off_only_with_its_batch():
    _, attempt = hold({"interrupt": "always", "batching": BATCHING})
    attempt.batch = run_of(BatchContext([attempt.context]))
    attempt.context.stop("cancelled")
    assert not attempt.is_called_off
    attempt.batch.stop("cancelled")
    assert attempt.is_called_off


class WithoutKey(Codec):
    name = "vault"

    def __init__(self, *, blocks):
        self.blocks = blocks

    def encode(self, _data, _owner):
        raise MissingKey("mail")

    def decode(self, _key, data):
        return data


@pytest.mark.parametrize("blocks", [False, True])
def test_a_job_whose_results_could_not_be_encoded_is_parked_with_a_warning(blocks, caplog):
    """Only a codec that does not block is left to the handler, which may run in an event loop."""
    held, attempt = hold(codecs=Codecs(WithoutKey(blocks=blocks), is_for_worker=True))
    held.decode(attempt)
    assert ("parked" in attempt.instead.fields, caplog.text.count("job_parked")) == (True, 1)
    assert (attempt.run.codecs is None) == blocks


@played()
async def test_the_handler_of_a_parked_job_is_not_called(line):
    line.add(0)
    line.start(work, codecs=Codecs(WithoutKey(blocks=False), is_for_worker=True))
    assert await line.stop_after(0.1) == ["SCHEDULED"]


def test_a_wait_for_the_last_job_outlasts_other_changes():
    async def run():
        held, attempt = hold()
        held.changed.set()
        asyncio.get_running_loop().call_soon(held.move, attempt, "lost")
        await held.until_none()
        assert not held

    asyncio.run(run())
