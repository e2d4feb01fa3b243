"""Large results refer to their values, and large pages are shortened."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest

from cqueue.server.core.types.jobs import QUEUED, Change, Details, Job, Step
from cqueue.server.core.types.queries import GetChildren, GetJob, ListJobs
from cqueue.server.core.types.results import Dequeued, Found, Page
from cqueue.server.node import ipc, spool
from cqueue.server.replica.pins import Pin, assemble
from cqueue.server.replica.requests import Request


def job(job_id, payload=b"1", error=None, steps=None):
    changes = (Change("retry", QUEUED, 0, 0, 1, 1, None, error),) * 2 if error else ()
    details = Details(changes=changes, steps=steps) if error or steps else None
    return Job(job_id, "a", QUEUED, "a", 0, payload, 0, 0, 0, 0, details=details)


def encoded(result, query=None):
    pin = Pin(())
    return pin, pin.encode(result, Request(ipc.QUERY, query, lambda *_: None, 1, 0.0))


def test_a_batch_of_small_jobs_is_copied():
    result = Dequeued([job(number, b"1" * 1_000) for number in range(1_000)])
    pin, body = encoded(result)
    assert (pin.values, body) == ({}, ipc.encode(result))


def test_many_values_of_medium_size_are_copied_because_their_references_would_cost_more():
    steps = {f"step {number}": Step(b"1" * 400, 0, 1) for number in range(900)}
    for result in (Found(job(1, steps=steps)), Dequeued([job(number, b"1" * 20_000) for number in range(100)])):
        assert encoded(result)[0].values == {}


def test_without_a_disk_no_further_copies_wait_in_the_replica(monkeypatch):
    monkeypatch.setattr(spool, "of_process", spool.Spool(budget_bytes=1_000))
    pin = Pin([spool.Spooled(b"1" * 2_000)])
    result = Dequeued([job(number, b"1" * 1_000) for number in range(1_000)])
    assert len(pin.encode(result, Request(ipc.OPERATE, None, lambda *_: None, 1, 0.0))) < len(ipc.encode(result)) // 8


@pytest.mark.parametrize("large", [{"payload": b"1" * 60_000}, {"error": "e" * 60_000}])
def test_the_reply_for_large_jobs_is_small_and_leaves_the_state_alone(large):
    result = Dequeued([job(number, **large) for number in range(50)])
    before = ipc.encode(result)
    assert len(encoded(result)[1]) < len(before) // 100
    assert ipc.encode(result) == before


def test_values_can_be_fetched_in_parts_until_their_pin_is_gone():
    value = b"1234567890" * 100_000
    pin, _ = encoded(Found(job(1, steps={"a": Step(value, 0, 1)})), GetJob(1))
    template = ipc.encode([b"[", (7, 0, 12, 15), b"]"])
    assert (assemble(template, {7: pin}), assemble(template, {})) == (b"[345]", None)


def test_only_a_stalled_reader_loses_values_and_only_those_of_deleted_jobs():
    deleted, stored = job(1, b"1" * 500_000), job(2, b"2" * 500_000)
    state = SimpleNamespace(jobs=SimpleNamespace(find=lambda ids: [{2: stored}.get(each) for each in ids]))
    pin, _ = encoded(Dequeued([deleted, stored]))

    def fetch(number):
        return assemble(ipc.encode([(7, number, 0, 3)]), {7: pin})

    for _ in range(2):
        pin.drop_unread(state)
        assert fetch(0) == b"111"
    pin.drop_unread(state)
    pin.drop_unread(state)
    assert (fetch(0), fetch(1)) == (None, b"222")


def test_a_page_of_summaries_keeps_its_errors_and_is_shortened():
    jobs = [job(number, error="e" * 60_000) for number in range(1, 51)]
    pin, body = encoded(Page(jobs, None), ListJobs(show="summary"))
    page = msgspec.msgpack.decode(body, type=Page)
    assert (pin.values, page.jobs, page.next) == ({}, jobs[:17], 17)


def test_a_shortened_page_of_children_leaves_the_later_deleted_children_to_the_next_page():
    steps = {f"step {number}": Step(b"1", 0, 1) for number in range(1_000)}
    found = Page([job(number, steps=steps) for number in range(2, 40)], None, gone=[1, 40], erased=[40])
    page = msgspec.msgpack.decode(encoded(found, GetChildren(100, "", 0, 1_000))[1], type=Page)
    assert (page.next, page.gone, page.erased) == (page.jobs[-1].id, [1], [])
