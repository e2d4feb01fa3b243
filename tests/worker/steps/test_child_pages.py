"""A replay reads the children of its gathers together."""

from __future__ import annotations

import pytest

from cqueue import ChildFailed, Dead
from cqueue.client.requests import queries
from cqueue.worker.steps import child_pages
from tests.worker.steps.running import resume, run


@pytest.mark.parametrize(("page_size", "requests"), [(1_000, 1), (5, 3)])
def test_a_replay_needs_one_request_for_each_page(q, monkeypatch, page_size, requests):
    def handler(job, context):
        if job.payload == 3:
            raise Dead("three")
        if job.parent_id:
            return job.payload
        results = []
        for at in range(0, 12, 2):
            results += context.gather(f"from {at}", [{"payload": at}, {"payload": at + 1}], return_errors=True)
        context.wait_for("go")
        return [None if isinstance(each, ChildFailed) else each for each in results]

    monkeypatch.setattr(child_pages, "REPORT_JOBS_MAX", page_size)
    q.answer(run(q, handler), "go", 1)
    sent, children = [], queries.children
    monkeypatch.setattr(queries, "children", lambda *which, **how: sent.append(which) or children(*which, **how))
    assert (resume(q, handler).result, len(sent)) == ([0, 1, 2, None, *range(4, 12)], requests)
