"""`POST /jobs/results` reads the results of many jobs by their ids."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue import Client
from cqueue.client.requests.results import read_results
from tests.server.web.web import Web


def given_ended(web: Web, verb: str, report: dict[str, Any]) -> int:
    job = web.given_job_in_progress()
    assert web.send("POST", f"/jobs/{job['id']}/{verb}", report).status == 200
    return int(job["id"])


def test_a_page_has_results_and_unfinished_ids_but_no_failed_or_unknown_jobs(web: Web) -> None:
    with_result = given_ended(web, "conclude", {"result": {"sent": True}})
    without_result = given_ended(web, "conclude", {})
    given_ended(web, "conclude", {"result": "not asked for"})
    dead = given_ended(web, "fail", {"retryable": False})
    [waiting] = web.given_jobs()
    ids = [waiting, 99, dead, without_result, with_result, with_result]
    assert web.send("POST", "/jobs/results", {"ids": ids}).json == {
        "concluded": [{"id": with_result, "result": {"sent": True}}, {"id": without_result, "result": None}],
        "unfinished": [waiting],
        "next": None,
    }


def test_a_dead_letter_is_not_unfinished(web: Web) -> None:
    web.send("PATCH", "/queues/default", {"dead_letter_queue": "failed"})
    letter = given_ended(web, "fail", {"retryable": False})
    assert web.send("GET", f"/jobs/{letter}").json["status"] == "QUEUED"
    assert web.send("POST", "/jobs/results", {"ids": [letter]}).json["unfinished"] == []


def test_the_most_ids_fit_on_one_page(web: Web) -> None:
    *ids, _newer = web.given_jobs(1_001)
    page = web.send("POST", "/jobs/results", {"ids": ids}).json
    assert (page["unfinished"], page["next"]) == (ids, None)


@pytest.mark.parametrize("ids", [[], [0], ["1"], [1] * 1_001], ids=["none", "zero", "string", "too many"])
def test_wrong_ids_are_rejected(web: Web, ids: list[Any]) -> None:
    assert web.send("POST", "/jobs/results", {"ids": ids}).status == 422


def test_a_real_node_sends_large_results_whole_and_in_pages(start_node) -> None:
    results = {number: f'{number} "é"' * 100_000 for number in range(1, 31)}
    with Client(start_node().url) as client:
        for result in results.values():
            client.enqueue()
            client.conclude(client.dequeue(), result=result)
        pages = [client.run(read_results(list(results)))]
        while pages[-1].next:
            pages.append(client.run(read_results(list(results), pages[-1].next)))
    assert len(pages) > 1
    assert {job_id: result for page in pages for job_id, result in page.results.items()} == results
