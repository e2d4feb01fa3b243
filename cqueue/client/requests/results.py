"""Builds the request that reads the results of many jobs."""

from collections.abc import Sequence
from typing import Any, Final

from msgspec import Raw, Struct

from cqueue.client.codecs import Codecs
from cqueue.client.job_reader import CodecError, value_of
from cqueue.client.requests.request import Request, reader, without_none
from cqueue.client.values.values import encode

IDS_MAX: Final = 1_000
"""Source: docs/reference/api/jobs.md#post-jobsresults."""


class ResultPage(Struct):
    """The `results` by job id, the ids of the `unfinished` jobs, and the cursor of the `next` page.

    A job is missing if it has failed or is gone, or if its result cannot be decoded. Reading that job alone says why.
    """

    results: dict[int, Any]
    unfinished: list[int]
    next: str | None


class _Concluded(Struct):
    id: int
    result: Raw


class _Response(Struct):
    concluded: list[_Concluded]
    unfinished: list[int]
    next: str | None


def read_results(ids: Sequence[int], cursor: str | None = None) -> Request[ResultPage]:
    """Read one page of the results of up to `IDS_MAX` jobs of one cluster."""
    body = encode(without_none({"ids": ids, "cursor": cursor}))
    return Request("POST", "/jobs/results", _read, body, finish=_decoded)


def _read(body: bytes) -> ResultPage:
    response = reader(_Response)(body)
    return ResultPage({job.id: value_of(job.result) for job in response.concluded}, response.unfinished, response.next)


def _decoded(page: ResultPage, codecs: Codecs) -> ResultPage:
    results = {}
    for job_id, stored in page.results.items():
        result = codecs.decode(stored, "a result")
        if not isinstance(result, Raw | CodecError):
            results[job_id] = result
    return ResultPage(results, page.unfinished, page.next)
