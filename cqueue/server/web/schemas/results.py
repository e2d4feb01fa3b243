"""The request and the response of `POST /jobs/results`, which reads the results of many jobs by their ids."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import CONCLUDED
from cqueue.server.core.types.queries import ListJobs
from cqueue.server.core.types.results import Page
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import fields, parameters

_encode: Final = msgspec.json.Encoder().encode


class ResultsBody(NullableBody):
    """The jobs whose results are wanted.

    ids: The ids of the jobs, in any order. They must belong to one cluster.
    """

    ids: Annotated[list[fields.Id], Meta(min_length=1, max_length=constants.PAGE_JOBS_MAX, examples=[[1, 2]])]
    cursor: fields.Cursor | UnsetType = UNSET


class ConcludedAnswer(Struct, gc=False):
    """The result of one job.

    result: The job's result, or null if it has concluded without one.
    """

    id: int
    result: Any


class ResultPageAnswer(Struct):
    """One page of results. A job that is in neither list has failed, is deleted, or is not yours to read.

    concluded: The jobs on this page that have concluded, by ascending id.
    unfinished: The ids of the jobs on this page that may still conclude.
    """

    concluded: list[ConcludedAnswer]
    unfinished: list[int]
    next: str | None


def query_of(body: ResultsBody) -> ListJobs:
    """The query for the next page of the jobs in `body`."""
    after = parameters.cursor_id(body.cursor)
    return ListJobs(after, max(body.ids), constants.PAGE_JOBS_MAX, show="result", ids=tuple(body.ids))


def page_json(page: Page) -> bytes:
    """Encode the page that the query of `query_of` has found."""
    jobs = [job for job in page.jobs if job.status == CONCLUDED]
    concluded = [ConcludedAnswer(job.id, Raw(job.result or b"null")) for job in jobs]
    unfinished = [job.id for job in page.jobs if job.status != CONCLUDED]
    return _encode(ResultPageAnswer(concluded, unfinished, parameters.cursor_of(page.next)))
